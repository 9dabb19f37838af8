"""Runs many simulated clusters, one for each seed: the campaign command.

    python -m tests.simulation.simulate --seeds 1..500 --seconds 20
    python -m tests.simulation.simulate --hours 2 --jobs 2

Each seed determines its own faults (`fault_profile`).
The report of a failure has the broken guarantee, the shortest schedule of faults that breaks it, a
chart of the last steps, and the command that repeats exactly this run (`failure_report`).

The last lines list how often each kind of fault occurred, and the pairs of kinds that occurred
together least.
The exit code is 1 if any seed failed.

In the profile `stalls`, a healthy majority must resume writes within `stall_timeout_ms` plus 7 seconds.

`--without` and `--only` select faults by their numbers, `--minimise S` searches for S seconds, and
`--rows N` sets the length of the chart.

Source: TigerBeetle VOPR; FoundationDB simulation.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count

from raft_engine.testing.failure_report import BUDGET_S, explain
from raft_engine.testing.minimising import Runner, Schedule
from raft_engine.testing.sim.failure import SimulationFailed
from raft_engine.testing.sim.faults import AllBut
from raft_engine.testing.sim.node import Watch
from raft_engine.testing.sim.sequence_chart import ROWS
from raft_engine.testing.simulator import Simulation
from tests.simulation.campaign import Setting, Tally, missing, progress, repeat, report, tallies, tally_of
from tests.simulation.fault_profile import FAULT_PROFILES, simulate
from tests.simulation.rejoin_tracking import WAYS
from tests.simulation.serials import parse_numbers, parse_range, selection

_PROGRAM = "python -m tests.simulation.simulate"
_PROGRESS_EVERY_S = 10


def parse_seeds(text: str) -> range:
    """Return the seeds that `A..B` (both inclusive) or a single number names."""
    return parse_range(text)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the campaign. Return the exit code."""
    options = _parser().parse_args(arguments)
    if options.seed is not None:
        return _one(options)
    setting = _setting(options)
    total = _campaign(setting, options)
    print(report(total))  # noqa: T201 (this is a command)
    if total.failed:
        return 1
    complaints = missing(total, options.virtual_hours, every_kind=options.every_kind)
    if options.twice:
        seeds_to_repeat = sorted(total.hashes)[: options.twice]
        complaints += repeat(seeds_to_repeat, setting, total)
    for complaint in complaints:
        print(complaint, file=sys.stderr)  # noqa: T201
    return 1 if complaints else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=_PROGRAM, description=(__doc__ or "").split("\n")[0])
    add = parser.add_argument
    add("--seeds", type=parse_seeds, metavar="A..B", help="inclusive; default 1..100")
    add("--seconds", type=float, default=20.0, help="virtual seconds of faults per seed (default 20)")
    add("--nodes", type=int, help="size of every cluster; default: chosen per seed")
    profile_help = "rejoins: nodes are constantly wiped, lost and set back; stalls: disks hang; mixed: all profiles in turn"
    add("--profile", choices=FAULT_PROFILES, default="any", help=profile_help)
    rejoins_help = "use the fault profile `rejoins` until N nodes have returned, some in each way"
    add("--rejoins", type=int, default=0, metavar="N", help=rejoins_help)
    add("--hours", type=float, help="run new seeds for this many hours of real time")
    add("--jobs", type=int, default=1, help="processes that run seeds (default 1)")
    add("--keep-going", action="store_true", help="do not stop at the first seed that fails")
    add("--every-kind", action="store_true", help="fail unless every kind and every pair of faults occurred")
    add("--virtual-hours", type=float, default=0.0, help="fail unless this many hours of cluster time were simulated")
    add("--twice", type=int, default=0, metavar="N", help="run the first N seeds again in a new process")
    add("--minimise", type=float, metavar="S", help=f"search S seconds for a shorter schedule (default {BUDGET_S:g})")
    add("--rows", type=int, default=ROWS, help=f"rows of a failure's chart (default {ROWS})")
    one = parser.add_argument_group("one exact run, as in the last line of a failure report")
    one.add_argument("--seed", type=int, metavar="N", help="run this seed alone")
    one.add_argument("--without", type=parse_numbers, metavar="A,B..C", help="serials of faults to leave out")
    one.add_argument("--only", type=parse_numbers, metavar="A,B..C", help="keep only the faults with these serials")
    one.add_argument("--no-heal", action="store_true", help="stop with the faults, without repairing the cluster")
    return parser


def _one(options: argparse.Namespace) -> int:
    """Run one seed, or only some of its faults. Explain the failure if it fails."""
    schedule = Schedule(options.seed, options.seconds, heal=not options.no_heal, without=_faults_left_out(options))
    # These options come from the command in a failure report, whose schedule is minimised already.
    is_from_report = options.without is not None or options.only is not None or options.no_heal
    explanation = _explained(schedule, options, default_budget_s=0.0 if is_from_report else BUDGET_S)
    print(explanation or f"seed {options.seed} passes")  # noqa: T201
    return 1 if explanation else 0


def _faults_left_out(options: argparse.Namespace) -> frozenset[int] | AllBut:
    """Return the serial numbers of the faults to leave out. `--only` overrides `--without`."""
    if options.only is not None:
        return AllBut(options.only)
    without: frozenset[int] | None = options.without
    return without or frozenset()


def _explained(schedule: Schedule, options: argparse.Namespace, default_budget_s: float) -> str:
    """Run a schedule, and return the report of its failure, or "" if it passes.

    The search for a shorter schedule may take `default_budget_s`, unless `--minimise` gives another time.
    """
    budget_s = default_budget_s if options.minimise is None else options.minimise
    setting = _setting(options)
    command = partial(command_line, setting)
    explanation = explain(runner(setting), schedule, budget_s=budget_s, rows=options.rows, command=command)
    return "" if explanation is None else str(explanation)


def _setting(options: argparse.Namespace) -> Setting:
    return Setting(options.seconds, options.nodes, "rejoins" if options.rejoins else options.profile)


def runner(setting: Setting) -> Runner:
    """Return a function that runs a schedule with the fault profile of its seed."""

    with_setting = partial(simulate, nodes=setting.nodes, profile=setting.profile)

    def run(schedule: Schedule, watch: Watch | None) -> Simulation:
        return with_setting(schedule.seed, schedule.seconds, heal=schedule.heal, watch=watch, without=schedule.without)

    return run


def command_line(setting: Setting, schedule: Schedule, failure: SimulationFailed) -> str:
    """Return the command line that repeats exactly `schedule`, which failed."""
    parts = [_PROGRAM, f"--seed {schedule.seed}", f"--seconds {schedule.seconds!r}"]
    if setting.nodes:
        parts.append(f"--nodes {setting.nodes}")
    if setting.profile != "any":
        parts.append(f"--profile {setting.profile}")
    if not schedule.heal:
        parts.append("--no-heal")
    return " ".join([*parts, selection(schedule, failure)]).rstrip()


def _seeds(options: argparse.Namespace) -> Iterator[int]:
    """Yield the seeds to run. With `--hours` or `--rejoins`, `--seeds` gives only the first seed."""
    seeds: range | None = options.seeds
    if options.hours is None and not options.rejoins:
        yield from seeds or range(1, 101)
        return
    end = time.monotonic() + options.hours * 3600 if options.hours is not None else float("inf")
    for seed in count(seeds.start if seeds else 1):
        if time.monotonic() >= end:
            return
        yield seed


def _has_enough_rejoins(total: Tally, wanted: int) -> bool:
    """Return whether `wanted` nodes have returned to their clusters, at least one in each way."""
    return total.returns.total() >= wanted and all(total.returns[way] for way in WAYS)


def _campaign(setting: Setting, options: argparse.Namespace) -> Tally:
    """Run the seeds, print their failures and the progress, and return the sum of their tallies."""
    started = printed_at = time.monotonic()
    total = Tally()
    for tally in tallies(_seeds(options), partial(tally_of, setting=setting), options.jobs):
        total.add(tally)
        if tally.failure:
            _print_failure(tally, options)
            if not options.keep_going:
                break
        if options.rejoins and _has_enough_rejoins(total, options.rejoins):
            break
        if time.monotonic() - printed_at >= _PROGRESS_EVERY_S:
            printed_at = time.monotonic()
            print(f"{progress(total)}, {printed_at - started:.0f} s", flush=True)  # noqa: T201
    print(f"{progress(total)}, {time.monotonic() - started:.0f} s")  # noqa: T201
    return total


def _print_failure(tally: Tally, options: argparse.Namespace) -> None:
    """Print the failure of one seed at once, then run the seed again to explain the failure."""
    print(f"FAILED {tally.failure}", file=sys.stderr, flush=True)  # noqa: T201
    explanation = _explained(Schedule(tally.failed[0], options.seconds), options, BUDGET_S)
    print(explanation or "the seed failed only once, so it does not give the same run twice", file=sys.stderr)  # noqa: T201


if __name__ == "__main__":
    sys.exit(main())
