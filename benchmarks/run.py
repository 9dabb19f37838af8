"""The benchmarks: every row beside its peers in one run, each when it is measured and all in one
table at the end.

    python benchmarks/run.py                      all groups
    python benchmarks/run.py puts reads           some of them
    python benchmarks/run.py --quick              one short round of each: does it run?
    python benchmarks/run.py --tls all            what TLS costs, beside etcd with TLS
    python benchmarks/run.py --beside COMMIT      has any row become worse than in that commit?
    python benchmarks/run.py operations --sizes keys --systems ours
    python benchmarks/run.py rejoin --beside COMMIT --rounds 2 --publish
    python benchmarks/run.py --no-publish         all groups, even on a busy machine
    python benchmarks/run.py --list

Results are kept in benchmarks/results/: one JSON file a run, with date, commit and machine, the
table, and a plot of the ratios. A complete run without options also replaces published.json there,
from which the manual takes its figures. With `--publish`, a run replaces only the rows of the groups that it
has completed. A run that would publish does not begin on a busy machine, or without the compiled build.

Exit code 1: a group was not measured, or the results could not be kept; 2: the run was refused; 130: interrupted.
What was measured before is kept. A missed goal is a result, not an error.
"""

from __future__ import annotations

import argparse
import datetime as dt
import json
import os
import shutil
import signal
import statistics
import sys
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import FrameType

sys.path.insert(0, str(Path(__file__).resolve().parent))

from command_line import COMMAND_GROUPS
from connect_rows import CONNECT_GROUPS
from coordination_rows import COORDINATION_GROUPS
from everyday import everyday
from frozen_disk import frozen_disk
from operations import OPERATION_GROUPS, size_of
from rejoin_rows import rejoin, rejoin_with_tls
from result_rows import results
from rows import ENGINE_GROUPS, Group, Options, Row
from secured_rows import secured
from slow_rejoin import rejoin_on_slow_disks
from slow_rows import SLOW_GROUPS
from surroundings import ROOT, about, at_least_one, busy_processors, end_on_sigterm, stem_for
from systems import NO_TLS, TLS_MODES, BenchError, is_compiled
from tls_rows import TLS_GROUPS

GROUPS = (
    {"secured": secured}
    | ENGINE_GROUPS
    | {"frozen-disk": frozen_disk}
    | SLOW_GROUPS
    | COORDINATION_GROUPS
    | CONNECT_GROUPS
    | {"results": results}
    | COMMAND_GROUPS
    | {"everyday": everyday}
    | OPERATION_GROUPS
    | {"rejoin": rejoin, "rejoin-tls": rejoin_with_tls, "rejoin-slow": rejoin_on_slow_disks}
)
PUBLISHED = "published.json"
ROUNDS_MIN = 3
WORSE_MAX = 0.05
QUICK_TLS_S = 4.0
"""In one second, a busy machine may not get beyond the handshakes."""
QUICK_SIZES = ("2000x100",)
QUICK_EXPIRING_KEYS = 2000
QUICK_USAGE_KEYS = 2000
QUICK_LISTED_KEYS = 2000
QUICK_CROWDS = ((50, 64),)
BUSY_PROCESSORS = 0.5
"""If other programs use more processors than this, the machine is busy."""
WATCHED_S = 10
"""How long the machine is watched before a run that publishes. Other runs watch it for one second."""
STEADY = 1.5
"""Rates of rounds on an otherwise idle machine differ by no more than this factor."""
TICKS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        description=(__doc__ or "").split("\n", maxsplit=1)[0],
        epilog="exit code 1: something was not measured or not kept; 2: wrong words, or nothing can be kept or published; "
        "130: interrupted; a missed goal is a result, no error",
    )
    parser.add_argument("groups", nargs="*", metavar="GROUP", help="what to measure; default: everything")
    parser.add_argument(
        "--rounds",
        type=at_least_one,
        default=3,
        help="rounds of each row (default 3; command-line: 15 at least; everyday: 5)",
    )
    parser.add_argument("--seconds", type=float, default=3.0, help="of each closed loop (default 3)")
    parser.add_argument("--repetitions", type=at_least_one, default=11, help="of each fail-over and transfer (default 11)")
    parser.add_argument("--quick", action="store_true", help="one short round of each, to see that it runs")
    parser.add_argument(
        "--tls",
        choices=TLS_MODES,
        default=NO_TLS,
        help="who speaks TLS, with us and with etcd: nobody (default), nodes with each other, or clients as well",
    )
    parser.add_argument(
        "--beside",
        default="",
        metavar="COMMIT",
        help="also measure this commit, with the same build; no row may be 5 %% worse",
    )
    parser.add_argument(
        "--sizes", default="", help='of operations and rejoin: "keys bytes" (default), or keys x bytes like 50000x100'
    )
    parser.add_argument(
        "--systems",
        default="",
        help='of operations: "ours etcd" (default); one takes the other from its last run. rejoin: "ours" leaves out etcd',
    )
    parser.add_argument(
        "--publish",
        action=argparse.BooleanOptionalAction,
        help="replace the measured rows in the manual's results (default: only after a complete run without options)",
    )
    parser.add_argument("--list", action="store_true", help="name the groups and what they measure")
    parser.add_argument("--name", default=None, help="of the files in benchmarks/results (default: date and commit)")
    options = parser.parse_args(arguments)
    groups = GROUPS if options.tls == NO_TLS else TLS_GROUPS
    unknown = [name for name in options.groups if name not in groups]
    if unknown:
        with_tls = "" if options.tls == NO_TLS else " with TLS"
        parser.error(f"no group{with_tls} is called {unknown[0]!r}; there are: {', '.join(groups)}")
    if options.beside and options.tls != NO_TLS:
        parser.error("--beside measures without TLS; benchmarks/pairs.py --tls compares two clones with it")
    if options.publish and (options.quick or options.tls != NO_TLS or options.systems):
        parser.error(
            "--publish needs full rounds of all systems as each group sets them up; leave out --quick, --systems and --tls"
        )
    sizes, systems = options.sizes.split() or (QUICK_SIZES if options.quick else Options.sizes), options.systems.split()
    try:
        list(map(size_of, sizes))
    except ValueError as error:
        parser.error(f"--sizes: {error} is not keys, bytes, or keys x bytes like 50000x100")
    if not set(systems) <= set(Options.systems):
        parser.error("--systems takes ours, etcd or both")
    chosen = {name: groups[name] for name in options.groups or groups}
    if options.list:
        for name, group in chosen.items():
            print(f"{name:14} {_first_line(group)}")
        return 0
    stem = stem_for(options.name, parser)
    end_on_sigterm()
    signal.signal(signal.SIGINT, _interrupted)
    is_whole = options == parser.parse_args([])
    busy_before = _check_fit_to_publish(parser) if is_whole or options.publish else _warn_if_busy()
    how = (
        Options(
            1,
            1.0 if options.tls == NO_TLS else QUICK_TLS_S,
            2,
            options.tls,
            options.beside,
            expiring_keys=QUICK_EXPIRING_KEYS,
            is_quick=True,
            listed_keys=QUICK_LISTED_KEYS,
            usage_keys=QUICK_USAGE_KEYS,
            remembered_keys=0,
            crowds=QUICK_CROWDS,
        )
        if options.quick
        else Options(options.rounds, options.seconds, options.repetitions, options.tls, options.beside)
    )
    how.sizes, how.systems = sizes, systems or how.systems
    rows, complete, trouble, is_interrupted = _measured(chosen, how)
    if rows and (problem := write(rows, how, stem, busy_before)):
        trouble.append(problem)
    elif is_whole and not trouble:
        print(f"published: {shutil.copyfile(f'{stem}.json', stem.with_name(PUBLISHED)).relative_to(ROOT)}")
    elif options.publish and complete:
        _publish_rows(Path(f"{stem}.json"), complete, stem.with_name(PUBLISHED))
    _show_goals(rows)
    for each in trouble:
        print(f"  not measured, not all of it, or not kept: {each}")
    return 130 if is_interrupted else 1 if trouble else 0


def _check_fit_to_publish(parser: argparse.ArgumentParser) -> float:
    """End the program unless the figures of this run would be fit for the manual. Return the number of busy processors."""
    otherwise = "To measure without publishing: make bench PUBLISH=0, or run.py --no-publish"
    if not is_compiled():
        problem = "the manual's figures are those of the compiled build, which is missing"
        parser.exit(2, f"error: {problem}\nInstall gcc and python3-dev, and run make bench again.\n{otherwise}\n")
    os.sync()  # or the files of the set-up would be written meanwhile
    print(f"watching the machine for {WATCHED_S} s, because this run will be published", flush=True)
    if (busy := busy_processors(WATCHED_S)) > BUSY_PROCESSORS:
        problem = f"other programs keep {busy:.2f} processors busy; a published run allows {BUSY_PROCESSORS}"
        parser.exit(2, f"error: {problem}\nEnd those programs (top lists them), and start again.\n{otherwise}\n")
    return busy


def _warn_if_busy() -> float:
    """Return the number of busy processors."""
    if (busy := busy_processors(1)) > BUSY_PROCESSORS:
        print(f"warning: other programs keep {busy:.1f} processors busy, so the figures will differ", file=sys.stderr)
    return busy


def _publish_rows(results: Path, names: set[str], published: Path) -> None:
    """Put the named rows of a run into the published results. Each of them says where it was measured."""
    run, document = (json.loads(path.read_text("utf-8")) for path in (results, published))
    rows = {row["name"]: row for row in document["rows"]}
    rows |= {row["name"]: row | {"about": run["about"]} for row in run["rows"] if row["name"] in names}
    published.write_text(json.dumps(document | {"rows": list(rows.values())}, indent=1, ensure_ascii=False) + "\n", "utf-8")
    print(f"published: {len(names)} rows in {published.relative_to(ROOT)}; make fix puts them into the manual")


def _show_goals(rows: list[Row]) -> None:
    met = [(row, peer, row.is_met(peer)) for row in rows for peer in row.goals if peer in row.samples]
    if met:
        print(f"{sum(ok for *_, ok in met)} of {len(met)} goals met")
    for row, peer, ok in met:
        if not ok:
            bound = "at most" if row.below else "at least"
            print(f"  missed: {row.name}: {row.ratio(peer):.2f} times {peer}, wanted {bound} {row.goals[peer]:g}")


def _measured(groups: Mapping[str, Group], how: Options) -> tuple[list[Row], set[str], list[str], bool]:
    """Measure groups; return the rows, the names of those whose group is complete, what could not be
    measured and why, and whether the run was interrupted.
    """
    rows: list[Row] = []
    complete: set[str] = set()
    trouble: list[str] = []
    for position, (name, group) in enumerate(groups.items()):
        print(f"-- {name} ({position + 1} of {len(groups)}): {_first_line(group)}", flush=True)
        first = len(rows)
        try:
            for row in group(how):
                if how.beside in row.samples and not row.is_count:
                    row.goals.setdefault(how.beside, 1 + WORSE_MAX if row.below else 1 - WORSE_MAX)
                print(as_text(row), flush=True)
                rows.append(row)
            complete.update(row.name for row in rows[first:])
        except BenchError as error:
            trouble.append(f"{name}: {error}")
            print(f"{name}: not measured: {error}", file=sys.stderr, flush=True)
        except KeyboardInterrupt:
            return rows, complete, trouble + [f"{left}: interrupted" for left in list(groups)[position:]], True
    return rows, complete, trouble, False


def _first_line(group: Group) -> str:
    return (group.__doc__ or "").splitlines()[0]


def _interrupted(_number: int, _frame: FrameType | None) -> None:
    print("\ninterrupted: ending what was started, which takes some seconds …", file=sys.stderr, flush=True)
    raise KeyboardInterrupt


def as_text(row: Row) -> str:
    """One row for people: medians, spread, ratios."""
    lines = [row.name]
    for name, values in row.samples.items():
        middle = statistics.median(values)
        line = f"  {name:28} {middle:12,.1f} {row.unit:5} ({min(values):,.1f} to {max(values):,.1f}, {len(values)} rounds)"
        if row.has_ratio(name):
            line += f"  median of the ratios: {row.ratio(name):.2f}"
        if name in row.goals:
            line += f", wanted {'≤' if row.below else '≥'} {row.goals[name]:g}: {'met' if row.is_met(name) else 'MISSED'}"
        lines.append(line)
    return "\n".join([*lines, *(f"  note: {note}" for note in (*row.notes, *_doubts(row)))])


def _doubts(row: Row) -> list[str]:
    """Say whose rounds differ by more than a quiet machine has them differ. Gaps and starts differ
    by chance.
    """
    uneven = [
        name
        for name, values in row.samples.items()
        if row.unit == "1/s" and min(values) > 0 and max(values) > STEADY * min(values)
    ]
    return (
        [f"rounds differ by more than {STEADY:g} times ({', '.join(uneven)}): was something else running?"] if uneven else []
    )


def as_markdown(rows: list[Row], title: str) -> str:
    """All rows as a table for a document: medians with least and most, and the median of the ratios
    round by round.
    """
    counts = sorted({len(row.samples["ours"]) for row in rows})
    rounds = f"{counts[0]} to {counts[-1]}" if len(counts) > 1 else f"{counts[0]}"
    lines = [f"{title}; {rounds} rounds a row{'' if counts[-1] >= ROUNDS_MIN else ', too few to mean anything'}.", ""]
    lines += ["| row | ours | peer | peer's | ours ÷ peer's | wanted |", "|---|---|---|---|---|---|"]
    for row in rows:
        ours = f"{_with_spread(row.samples['ours'])} {row.unit}"
        for peer in [name for name in row.samples if name != "ours"] or [""]:
            theirs = _with_spread(row.samples[peer]) if peer else ""
            ratio = f"{row.ratio(peer):.2f}" if row.has_ratio(peer) else ""
            wanted = ""
            if peer in row.goals:
                met = "" if row.is_met(peer) else " (missed)"
                wanted = f"{'≤' if row.below else '≥'} {row.goals[peer]:g}{met}"
            lines.append(f"| {row.name} | {ours} | {peer} | {theirs} | {ratio} | {wanted} |")
    return "\n".join(lines) + "\n"


def _with_spread(values: list[float]) -> str:
    spread = f" ({min(values):,.1f} to {max(values):,.1f})" if len(values) > 1 else ""
    return f"{statistics.median(values):,.1f}{spread}"


def write(rows: list[Row], how: Options, stem: Path, busy_before: float) -> str:
    """Print the table and keep it, as `stem` with several suffixes; return why that was not
    possible, or nothing.
    """
    now = dt.datetime.now(dt.UTC)
    where = {
        **about(),
        "busy_before": round(busy_before, 2),
        "rounds": how.rounds,
        "seconds": how.seconds,
        "repetitions": how.repetitions,
        "tls": how.tls,
    }
    document = {
        "about": where,
        "rows": [
            {
                "name": row.name,
                "unit": row.unit,
                "samples": {name: [round(value, 3) for value in values] for name, values in row.samples.items()},
                "ratios": {peer: round(row.ratio(peer), 3) for peer in row.samples if row.has_ratio(peer)},
                "goals": row.goals,
                "goal_is_at_most": row.below,
                "notes": row.notes,
            }
            for row in rows
        ],
    }
    title = f"{now:%Y-%m-%d}, {where['commit']}, {where['machine']}, {busy_before:.1f} processors busy before"
    table = as_markdown(rows, title)
    print(f"\n{table}")
    try:
        Path(f"{stem}.json").write_text(json.dumps(document, indent=1, ensure_ascii=False) + "\n")
        Path(f"{stem}.md").write_text(table)
        plot(rows, stem, title)
    except OSError as error:
        return f"the results: {error}"
    except ImportError as error:
        return f"the plot: {error} (sh benchmarks/install.sh)"
    print(f"written: {stem.relative_to(ROOT)}.json, .md, .png, .svg")
    return ""


def plot(rows: list[Row], stem: Path, title: str) -> None:
    """Draw, for every row with a goal, the ratio round by round beside the goal. The logarithmic scale suits no count."""
    import matplotlib as mpl

    mpl.use("Agg")
    from matplotlib import pyplot as plt

    shown = [(row, peer) for row in rows for peer in row.goals if peer in row.samples and not row.is_count]
    if not shown:
        return
    figure, axes = plt.subplots(figsize=(11, 0.5 * len(shown) + 1.6))
    for position, (row, peer) in enumerate(reversed(shown)):
        good = row.is_met(peer)
        axes.plot(row.ratios(peer), [position] * len(row.ratios(peer)), "o", color="0.7", markersize=4)
        axes.plot([row.ratio(peer)], [position], "D", color="tab:green" if good else "tab:red", markersize=8)
        axes.plot([row.goals[peer]], [position], "|", color="black", markersize=18)
    axes.set_yticks(range(len(shown)), [f"{row.name}\nbeside {peer}" for row, peer in reversed(shown)], fontsize=7)
    axes.set_xscale("log")
    axes.axvline(1.0, color="0.8", linewidth=1)
    axes.set_xticks(TICKS, [f"{tick:g}" for tick in TICKS])
    axes.minorticks_off()
    axes.set_xlabel(
        "ours ÷ theirs: dots are rounds, diamonds medians (green: goal met), bars goals (for rates at least, for times at most)",
        fontsize=8,
    )
    axes.set_title("\n".join(textwrap.wrap(title, 120)), fontsize=8)
    figure.tight_layout()
    figure.savefig(f"{stem}.png", dpi=130)
    figure.savefig(f"{stem}.svg")


if __name__ == "__main__":
    sys.exit(main())
