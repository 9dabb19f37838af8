"""Writes every published figure, and every sentence that depends on one, from the results of the benchmarks.

They stand in docs/performance.md and its plot, in the README, and in benchmarks/README.md.
"""

from __future__ import annotations

import json
import operator
import re
import statistics
import textwrap
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from scripts.generated_blocks import filled, table
from scripts.performance_plot import plot
from scripts.published_results import (
    AT_LEADER,
    BUSY_LOAD,
    BUSY_REBUILD,
    BYTES,
    CONNECT,
    COORDINATION,
    EQUAL_WITHIN,
    ETCD_VERSION,
    EVERYDAY,
    KEYS,
    OUTAGE,
    SECURED,
    TRANSFER,
    ZOOKEEPER,
    Row,
    Rows,
    Run,
    below,
    caveats,
    read,
)

PAGE: Final = Path("docs/performance.md")
README: Final = Path("README.md")
DEVELOPERS_PAGE: Final = Path("benchmarks/README.md")
PUT_COST: Final = Path("benchmarks/results/put_cost.json")
PLOT: Final = Path("docs/images/etcd.svg")

_SIZES: Final = {"a million small keys": KEYS, "1 GiB of large values": BYTES}
_REJOIN: Final = "rejoin, "
_TERMS: Final = "terms during all operations; 1 means no election"
_STALL: Final = "longest stall of the event loop during a snapshot of a million items"
_PUTS: Final = "PUT/s over HTTP, "
_PLAIN: Final = "ours, plain Python"
_RATES: Final = {
    "PUT/s over HTTP, 1 connection": "PUT, 1 connection",
    "PUT/s over HTTP, 16 connections": "PUT, 16 connections",
    "PUT/s over HTTP, 64 connections": "PUT, 64 connections",
    "PUT/s over HTTP, 256 connections": "PUT, 256 connections",
    "PUT/s at a follower, 1 connection": "PUT forwarded by a follower, 1 connection",
    "PUT/s at a follower, 64 connections": "PUT forwarded by a follower, 64 connections",
    "p99 of a PUT at 64 connections": "99th percentile of a PUT, 64 connections",
    "puts/s in atomic batches of 100, 8 outstanding": "puts in atomic batches of 100",
    "linearizable GET/s, 64 connections, on the leader": "linearizable GET on the leader",
    "linearizable GET/s, 64 connections, on a follower": "linearizable GET on a follower",
    "linearizable GET/s, 64 connections, spread over all nodes": "linearizable GET on all nodes",
    "memory of a node after these loads (largest of three)": "memory of a node after the puts",
}
"""The rows without security: the name of each in the results, and on the page."""
_OUTAGES: Final = {
    f"kill -9 of the leader: {OUTAGE}": "write outage after kill -9 of the leader",
    f"frozen disk of the leader: {OUTAGE}": "write outage under a frozen disk",
    TRANSFER + OUTAGE: "write outage in a planned transfer",
    f"{TRANSFER}the same, 99th percentile": "write outage in the worst of these transfers",
    f"{TRANSFER}puts that failed or got no answer": "puts that failed or got no answer within 1 s, in all these transfers",
    f"{TRANSFER}the same without a transfer (median)": "longest pause between writes without a transfer",
}
_HEADLINE: Final = {
    **{
        title: SECURED + title
        for title in (
            "PUT",
            "PUT with an `Idempotency-Key`",
            "PUT with an `Idempotency-Key` and a condition",
            "linearizable GET",
        )
    },
    "rebuild and verify a node with 1 GiB, at 500 puts/s": BUSY_REBUILD,
    "time without failure tolerance in that rebuild": f"{BYTES}{_REJOIN}without failure tolerance, at 500 puts/s, with TLS",
}
_MACHINE_LIMITS: Final = {"backup": "copy, SHA-256 and sync", "verify a backup": "SHA-256 of the bytes"}
_CPU_TIMES: Final = {
    "processor time of the leader outside the kernel for a lone PUT": "user CPU time of the leader for a single PUT",
    "the same of a follower (mean of both)": "user CPU time of a follower for a single PUT",
}


def pages() -> dict[Path, str]:
    """Return the text of each page, and of the plot."""
    rows = read()
    sections = _sections(rows)
    return {
        PAGE: filled(PAGE, _blocks_for_users(rows, sections)),
        README: filled(README, {"headline": _headline(rows, sections)}),
        DEVELOPERS_PAGE: filled(DEVELOPERS_PAGE, _blocks_for_developers(rows)),
        PLOT: plot(rows),
    }


def _sections(rows: Rows) -> dict[str, Rows]:
    """Return the rows of the manual's page, by the name of their block and then by their titles."""
    sized = {f"{name} ({size})": row for size, prefix in _SIZES.items() for name, row in below(rows, prefix).items()}
    return {
        "secured": below(rows, SECURED),
        "outages": _titled(rows, _OUTAGES),
        "slow": _matching(below(rows, "slow: "), "write outage"),
        "coordination": dict(_with_cost_of_watchers(below(rows, COORDINATION))),
        "connect": below(rows, CONNECT),
        "operations": _matching(sized, f"(?!{_REJOIN}|{_TERMS})"),
        "rejoin": dict(sorted(below(sized, _REJOIN).items())),
        "command-line": _matching(rows, "raftctl "),
        "everyday": below(rows, EVERYDAY),
        "library": _matching(rows, "library writes|longest stall"),
    }


def _titled(rows: Rows, titles: dict[str, str]) -> Rows:
    return {title: rows[name] for name, title in titles.items()}


def _matching(rows: Rows, pattern: str) -> Rows:
    return {
        name.removesuffix(": start to end").replace("writes/s", "writes"): row
        for name, row in rows.items()
        if re.match(pattern, name)
    }


def _with_cost_of_watchers(rows: Rows) -> Iterator[tuple[str, Row]]:
    for title, row in rows.items():
        yield title, row
        shares = {
            system: list(map(operator.truediv, rates, row.samples[unwatched], strict=False))
            for system, rates in row.samples.items()
            if (unwatched := f"{system} without watchers") in row.samples
        }
        if shares:
            data = row.data | {"unit": "times", "samples": shares, "ratios": {}}
            yield "that rate ÷ the rate without watchers", replace(row, data=data)


# -- docs/performance.md ---------------------------------------------------------------------------


def _blocks_for_users(rows: Rows, sections: dict[str, Rows]) -> dict[str, str]:
    return {
        "runs": _runs(sections),
        "spread": _spread(sections),
        "secured": _beside_etcd(sections["secured"]),
        "outages": _with_interfaces(sections["outages"]),
        "slow": _beside_etcd(sections["slow"]),
        "coordination": _beside_etcd(sections["coordination"]),
        "connect": table(
            ("calls", "ours", "kazoo at a follower", "ratio", "kazoo at the leader", "ratio", "rounds"),
            ([title, *row.cells(ZOOKEEPER, AT_LEADER), row.rounds] for title, row in sections["connect"].items()),
        ),
        "operations": _operations(rows) + _note(_etcd_versions(sections["operations"]), _elections(rows)),
        "rejoin": _beside_etcd(sections["rejoin"]),
        "command-line": _with_peers(sections["command-line"], "patronictl|pip|kv list"),
        "everyday": _everyday(sections["everyday"]),
        "library": _with_peers(sections["library"], "PySyncObj") + _note(_elections_in_snapshots(rows[_STALL])),
        "compiled": _gain_of_compiling(below(rows, _PUTS)),
    }


def _runs(sections: dict[str, Rows]) -> str:
    """Return the machines behind the page, each with a table of what was measured on it."""
    runs = sorted((row.run for rows in sections.values() for row in rows.values()), key=lambda run: run.about["date"])
    parts = []
    for machine in dict.fromkeys(run.about["machine"] for run in runs):
        parts.append(_paragraph(f"These rows were measured on {machine}:"))
        parts.append(_versions_table(sections, [run for run in runs if run.about["machine"] == machine]))
    notes = []
    if any(run.footnote for run in runs):
        notes.append("In the tables below, † marks the rows of the runs that have it here.")
    if any(run.was_busy for run in runs):
        notes.append(f"A load above {BUSY_LOAD} counts as busy. Other programs may have disturbed such a run.")
    return "\n\n".join(parts) + _note(*notes)


def _versions_table(sections: dict[str, Rows], runs: list[Run]) -> str:
    """Return a table with one line for the runs of each version. Busy runs have a line of their own."""
    groups: dict[tuple[str, bool], list[Run]] = {}
    for run in runs:
        groups.setdefault((run.about["version"] + run.footnote, run.was_busy), []).append(run)
    lines = []
    for (version, was_busy), group in groups.items():
        load = max(group, key=lambda run: run.load_figure).load + (", **busy**" if was_busy else "")
        lines.append((_measured_by(group, sections), version, load))
    return table(("tables", "version", "highest load before a run"), lines)


def _measured_by(runs: list[Run], sections: dict[str, Rows]) -> str:
    """Return the headings of the tables that have rows from these runs."""
    counts = {block: sum(row.run in runs for row in rows.values()) for block, rows in sections.items()}
    if all(counts[block] == len(rows) for block, rows in sections.items()):
        return "all"
    headings = _headings()
    return "; ".join(
        headings[block] + ("" if counts[block] == len(rows) else f" ({counts[block]} of {len(rows)} rows)")
        for block, rows in sections.items()
        if counts[block]
    )


def _headings() -> dict[str, str]:
    """Return the heading above each generated block of the page."""
    parts = re.split(r"^## (.+)$", PAGE.read_text("utf-8"), flags=re.MULTILINE)
    return {
        block: heading
        for heading, text in zip(parts[1::2], parts[2::2], strict=True)
        for block in re.findall(r"<!-- generated: (\S+) -->", text)
    }


def _spread(sections: dict[str, Rows]) -> str:
    rates = [row.samples["ours"] for rows in sections.values() for row in rows.values() if row.data["unit"] == "1/s"]
    factors = [max(rounds) / min(rounds) for rounds in rates if len(rounds) > 1 and min(rounds)]
    return _paragraph(
        f"Of our {len(factors)} rates with several rounds, half have a best round that is at most",
        f"{statistics.median(factors):.2f} times their worst. The largest such factor is {max(factors):.1f}.",
    )


def _with_interfaces(rows: Rows) -> str:
    transfers = _OUTAGES[TRANSFER + OUTAGE]  # the row that has a sample for each transfer
    lines = (
        [title, *row.cells(), row.interface, rows[transfers].rounds if row.name.startswith(TRANSFER) else row.rounds]
        for title, row in rows.items()
    )
    return table(("measurement", "ours", "etcd", "÷ etcd", "etcd's interface", "rounds"), lines) + _note(
        _etcd_versions(rows)
    )


def _beside_etcd(rows: Rows) -> str:
    lines = ([title, *row.cells(), row.rounds] for title, row in rows.items())
    return table(("measurement", "ours", "etcd", "÷ etcd", "rounds"), lines) + _note(_etcd_versions(rows))


def _etcd_versions(rows: Rows) -> str:
    versions = sorted({found[1] for row in rows.values() for found in map(ETCD_VERSION.match, row.samples) if found})
    return f"The peer is etcd {' or '.join(versions)}{', whichever did better' if len(versions) > 1 else ''}."


def _operations(rows: Rows) -> str:
    lines = []
    for name, row in _matching(below(rows, KEYS), f"(?!{_REJOIN}|{_TERMS})").items():
        title = name.replace("beside nothing", "alone").replace("beside", "during")
        lines.append([title, *row.cells(), *(rows[BYTES + name].cells() if BYTES + name in rows else [""] * 3)])
    return table(("operation", "a million keys: ours", "etcd", "÷ etcd", "1 GiB: ours", "etcd", "÷ etcd"), lines)


def _elections(rows: Rows) -> str:
    count = sum(rows[size + _TERMS].samples["ours"][0] - 1 for size in _SIZES.values())
    return f"Elections in our clusters during the operations before the puts: {count:g}."


def _elections_in_snapshots(row: Row) -> str:
    (count,) = (note.split()[0] for note in row.notes if "elections" in note)
    return f"Elections during that snapshot: {count}."


def _with_peers(rows: Rows, pattern: str) -> str:
    lines = []
    for title, row in rows.items():
        ratios = "; ".join(f"{row.ratio(peer)} ({peer})" for peer in row.data["ratios"] if re.match(pattern, peer))
        lines.append((title, row.cells()[0], ratios, row.rounds))
    return table(("measurement", "ours", "÷ peer", "rounds"), lines)


def _everyday(rows: Rows) -> str:
    if not rows:
        return "These rows have not been published yet."
    lines = []
    for title, row in rows.items():
        peer = row.best_peer or next(iter(row.data["goals"]))
        ours, theirs, ratio = row.cells(peer)
        lines.append((title.removeprefix("CPU time of "), ours, peer, theirs, ratio, row.rounds))
    return table(("CPU time of", "ours", "peer", "the peer's", "÷ peer", "rounds"), lines)


def _gain_of_compiling(rows: Rows) -> str:
    gains = [f"{row.ratio(_PLAIN)} with {connections}" for connections, row in rows.items()]
    return _paragraph(f"The compiled build's rate of puts, divided by that of plain Python, is {_listed(gains)}.")


# -- the README ------------------------------------------------------------------------------------


def _headline(rows: Rows, sections: dict[str, Rows]) -> str:
    shown = {title: rows[name] for title, name in _HEADLINE.items()}
    version = next(iter(shown.values())).run.version
    processors = " or ".join(sorted({row.run.about["machine"].partition(" of ")[0] for row in shown.values()}))
    heading = _paragraph(
        f"The table compares the [compiled build](docs/raft-engine.md#the-compiled-build) of {version} with etcd. Both use",
        f"fsync, and TLS on both ports. Three nodes and their clients share {processors}. The rates are for 64 concurrent",
        "requests with a token for one prefix, and the rebuild uses no tokens. etcd has no idempotency keys, so its requests",
        "lack them.",
        *caveats(shown.values()),
    )
    lines = (
        (
            title + row.sign_of_rounds + ("" if row.run.version == version else f" ({row.run.version})"),
            row.figure(),
            row.figure(row.best_peer) + (row.interface and f" ({row.interface})"),
        )
        for title, row in shown.items()
    )
    worst = _worst_loss(sections | {"unsecured": _titled(rows, _RATES)})
    return f"{heading}\n\n{table(('measurement', 'raft_engine', 'etcd'), lines)}" + _note(worst)


def _worst_loss(sections: dict[str, Rows]) -> str:
    """Return the sentences about the lost row with the worst ratio."""
    losses = [(title, row) for rows in sections.values() for title, row in rows.items() if row.is_loss]
    with_ratio = [(title, row) for title, row in losses if row.best_peer in row.data["ratios"]]
    if not with_ratio:
        return ""
    title, row = min(with_ratio, key=lambda loss: loss[1].advantage(loss[1].best_peer))
    if _REJOIN in row.name:
        title = f"rebuild a node, {title}"
    elif row.name.startswith(CONNECT):
        title += ", through `connect`"
    rounds = "a single round" if row.is_single_round else f"{len(row.samples['ours'])} rounds"
    return (
        f"etcd or ZooKeeper is more than {100 * (EQUAL_WITHIN - 1):.0f} % better in {len(losses)} of the published "
        f"measurements, which include clusters without TLS. The worst ratio is {1 / row.advantage(row.best_peer):.2f}, for "
        f'"{title}": {row.figure()} against {row.figure(row.best_peer)} ({row.peer_title}), in {rounds} of {row.run.version}.'
    )


# -- benchmarks/README.md --------------------------------------------------------------------------


def _blocks_for_developers(rows: Rows) -> dict[str, str]:
    bounded = {_RATES[_PUTS + name]: row for name, row in below(rows, _PUTS).items()}
    bounded |= {title: rows[name] for name, title in _CPU_TIMES.items()}
    limits = (
        [f"{name} ({size})", limit, *rows[prefix + name].cells(limit)]
        for size, prefix in _SIZES.items()
        for name, limit in _MACHINE_LIMITS.items()
    )
    return {
        "unsecured": _unsecured(_titled(rows, _RATES)),
        "upper-bound": _beside("upper bound", bounded),
        "put-cost": _put_cost(),
        "machine-limits": table(("operation", "limit", "ours", "the limit's time", "ratio"), limits),
        "narrow-links": _beside_etcd(_matching(below(rows, "slow: "), "bytes sent")),
        "results": _beside("the plain form", _matching(rows, "a result of")),
        "start": _beside("minimal Typer program", _matching(rows, "raftctl status")),
        "earlier": _beside_earlier(_sections(rows)["rejoin"]),
    }


def _unsecured(rows: Rows) -> str:
    runs = sorted({f"{row.run.version}{row.run.footnote} on {row.run.about['machine']}" for row in rows.values()})
    return _with_interfaces(rows) + _note(f"The figures are those of {_listed(runs)}.")


def _put_cost() -> str:
    run = json.loads(PUT_COST.read_text("utf-8"))
    lines = ([name, f"{ours:,}", f"{theirs:,}", f"{ours / theirs:.3f}"] for name, (ours, theirs) in run["rows"].items())
    titles = ("measurement", run["about"]["version"], run["earlier_version"], "ratio")
    return table(titles, lines) + _note(f"The machine had {run['about']['machine']}.")


def _beside(peer: str, rows: Rows) -> str:
    lines = ([title, *row.cells(peer), row.rounds] for title, row in rows.items())
    return table(("measurement", "ours", peer, "ratio", "rounds"), lines)


def _beside_earlier(rows: Rows) -> str:
    lines = [
        [title, version, *row.cells(commit), row.rounds]
        for title, row in rows.items()
        for version, commit in row.earlier.items()
    ]
    if not lines:
        return "The published rows were measured without an earlier version."
    return table(("measurement", "earlier version", "ours", "that version", "ratio", "rounds"), lines)


# -- sentences -------------------------------------------------------------------------------------


def _listed(items: Iterable[str]) -> str:
    *others, last = items
    return f"{', '.join(others)}, and {last}" if others else last


def _paragraph(*sentences: str) -> str:
    return textwrap.fill(" ".join(filter(None, sentences)), 120, break_long_words=False, break_on_hyphens=False)


def _note(*sentences: str) -> str:
    """Return a paragraph to append to a table."""
    return f"\n\n{_paragraph(*sentences)}"
