"""What is measured, beside whom, and what is wanted: one function a row.

A row runs its systems in turns, several rounds, and gives for each system its samples; the ratio is
made round by round, so that a machine that drifts drifts for both. Under a closed loop the
processes of the other systems stand still. Goals are ratios inside one run, because shared machines
are only comparable with themselves.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from load import Gap, Load, h2load, open_loop, spread, wrk
from surroundings import version_of
from systems import (
    NO_TLS,
    ROOT,
    BenchError,
    Etcd,
    Ours,
    System,
    UpperBound,
    etcd_binaries,
    importing,
    installed_build,
    tree_of,
)

HERE = Path(__file__).resolve().parent
PLAIN = "ours, plain Python"
GRPC = "best etcd gRPC"
SETTLES_WITHIN_S = 30
MEMORY_GOAL = "80 MiB"
STALL_GOAL = "50 ms"
TRANSFER = "planned transfer of leadership"
ABOVE_IDLE_MS = 10
ONE_PUT = "one put"


@dataclass
class Options:
    rounds: int
    seconds: float
    repetitions: int
    tls: str = NO_TLS
    beside: str = ""
    """A commit of ours that is measured as a further peer."""
    sizes: Sequence[str] = ("keys", "bytes")
    systems: Sequence[str] = ("ours", "etcd")
    """What the groups `operations` and `rejoin` measure."""
    is_quick: bool = False
    """Whether the run only shows that it works, so that `everyday` does not raise the number of rounds."""
    listed_keys: int = 100_000
    usage_keys: int = 1_000_000
    expiring_keys: int = 100_000
    remembered_keys: int = 65_536
    """How many idempotency keys `secured` uses up beforehand, so that each further one displaces the oldest."""
    crowds: Sequence[tuple[int, int]] = ((500, 64), (5000, 128))
    """Each number of watchers for `watcher-memory`, with its goal in MiB."""


Group = Callable[[Options], Iterator["Row"]]


@dataclass
class Row:
    """`samples[name]`: one number a round. `ours` is compared with each peer: `goal` is the least
    (or, `below`: the most) ratio.
    """

    name: str
    unit: str
    goals: dict[str, float]
    below: bool = False
    samples: dict[str, list[float]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    enough: float = 0.0
    """A figure of ours below this meets every goal."""
    is_count: bool = False
    """Whether zero is a good result. Such a row has a ratio only to the constant in its goal."""

    def add(self, name: str, value: float) -> None:
        self.samples.setdefault(name, []).append(value)

    def add_rate(self, name: str, seen: Load, per_request: int = 1) -> None:
        self.add(name, seen.per_s * per_request)
        if seen.bad:
            self.notes.append(f"{name}: {seen.bad} answers were no success")

    def has_ratio(self, name: str) -> bool:
        return name != "ours" and name in (self.goals if self.is_count else self.samples)

    def ratios(self, peer: str) -> list[float]:
        pairs = zip(self.samples["ours"], self.samples[peer], strict=False)
        return [ours / theirs for ours, theirs in pairs if theirs]

    def ratio(self, peer: str) -> float:
        ratios = self.ratios(peer)
        if not ratios:
            raise BenchError(f"{self.name}: {peer} answered nothing in any round")
        return statistics.median(ratios)

    def is_met(self, peer: str) -> bool:
        ratio, goal = self.ratio(peer), self.goals[peer]
        return statistics.median(self.samples["ours"]) < self.enough or (ratio <= goal if self.below else ratio >= goal)


def turns(systems: list[str], rounds: int) -> Iterator[str]:
    """Yield whose turn it is: every round has each system once, each time another one first. A
    terminal shows how far it is.
    """
    for number in range(rounds):
        shift = number % len(systems)
        for name in systems[shift:] + systems[:shift]:
            if sys.stderr.isatty():
                print(f"\r\x1b[K   round {number + 1} of {rounds}: {name}", end="", file=sys.stderr, flush=True)
            yield name
    if sys.stderr.isatty():
        print("\r\x1b[K", end="", file=sys.stderr, flush=True)


@contextmanager
def alone(systems: dict[str, System], name: str) -> Iterator[System]:
    """Have one system run and the others stand still: their heartbeats and compactions would be
    charged to it.
    """
    for other, system in systems.items():
        if other != name:
            system.pause()
    chosen = systems[name]
    chosen.go_on()
    try:
        until = time.monotonic() + SETTLES_WITHIN_S
        chosen.leader()
        while wrk(chosen, 16, 1).bad:  # standing still it lost its leader
            if time.monotonic() > until:
                raise BenchError(f"{name} does not take writes {SETTLES_WITHIN_S} s after it stood still")
        yield chosen
    finally:
        for system in systems.values():
            system.go_on()


def trees_of(options: Options, *, plain: bool = False) -> dict[str, Path]:
    """Return our code by its name in the rows: the build that an installation gets, the plain
    source if it is asked for and differs, and the commit to compare with.
    """
    trees = {"ours": installed_build()}
    if plain and trees["ours"] != ROOT:
        trees[PLAIN] = ROOT
    if options.beside:
        trees[options.beside] = tree_of(options.beside)
    return trees


def trees_since(version: tuple[int, int], options: Options) -> dict[str, Path]:
    """Return the trees for the rows of a feature that came with `version`."""
    trees = trees_of(options)
    return {name: tree for name, tree in trees.items() if tuple(map(int, version_of(tree).split(".")[:2])) >= version}


def _peers(stack: ExitStack, trees: dict[str, Path], timeouts: tuple[int, int] | None = None) -> dict[str, System]:
    """Start a cluster of each tree, and of every etcd there is."""
    binaries = etcd_binaries()
    if not binaries:
        raise BenchError("there is no etcd (Debian: apt-get install etcd-server; or sh benchmarks/install.sh)")
    systems: dict[str, System] = {name: stack.enter_context(Ours(timeouts, tree=tree)) for name, tree in trees.items()}
    for version, binary in binaries.items():
        systems[f"etcd {version}"] = stack.enter_context(Etcd(binary, timeouts))
    return systems


def add_best(row: Row, names: list[str], *, most: bool = True) -> None:
    """Add the samples of the better etcd of each round, for each interface that was measured."""
    pick = max if most else min
    for best, suffix in (("best etcd", ""), (GRPC, " gRPC")):
        if rounds := list(zip(*(row.samples.get(name + suffix, ()) for name in names), strict=False)):
            row.samples[best] = list(map(pick, rounds))


def puts(options: Options) -> Iterator[Row]:
    """PUT over HTTP at 1, 16, 64 and 256 connections: rate, 99th percentile, memory."""
    goals = {1: 2.2, 16: 4.4, 64: 5.5, 256: 6.0}
    latency = Row("p99 of a PUT at 64 connections", "ms", {"best etcd": 0.5}, below=True)
    share = Row("PUT/s at 64 connections beside an upper bound without Raft", "1/s", {"upper bound": 0.5})
    with ExitStack() as stack:
        systems = _peers(stack, trees_of(options, plain=True))
        systems["upper bound"] = stack.enter_context(UpperBound())
        etcds = [name for name in systems if name.startswith("etcd")]
        for connections, goal in goals.items():
            row = Row(f"PUT/s over HTTP, {connections} connection{'s' * (connections > 1)}", "1/s", {"best etcd": goal})
            for name in turns(list(systems), options.rounds):
                with alone(systems, name) as system:
                    loads = {name: wrk(system, connections, options.seconds)}
                    if name in etcds:
                        loads[f"{name} gRPC"] = h2load(system, "Put", connections, options.seconds)
                for label, seen in loads.items():
                    row.add_rate(label, seen)
                    if connections == 64 and name != "upper bound":
                        latency.add(label, seen.p99_ms)
                if connections == 64 and name in {"ours", "upper bound"}:
                    share.add(name, loads[name].per_s)
            add_best(row, etcds)
            row.goals[GRPC] = {64: 2.3, 256: 2.8}.get(connections, 1.0)
            yield row
        add_best(latency, etcds, most=False)
        yield latency
        yield share
        memory = Row("memory of a node after these loads (largest of three)", "MiB", {MEMORY_GOAL: 1.0}, below=True)
        memory.add(MEMORY_GOAL, 80.0)
        for name, system in systems.items():
            if name != "upper bound":
                memory.add(name, max(system.rss_mib()))
        yield memory


def forwarded_puts(options: Options) -> Iterator[Row]:
    """PUT at a follower, which passes it to the leader, at 1 and 64 connections."""
    with ExitStack() as stack:
        systems = _peers(stack, {})
        etcds = list(systems)
        systems["ours"] = stack.enter_context(Ours(settings="[kv]\nforward_writes = true", tree=installed_build()))
        for connections, label in ((1, "1 connection"), (64, "64 connections")):
            row = Row(f"PUT/s at a follower, {label}", "1/s", {"best etcd": 1.0, GRPC: 1.0})
            for name in turns(list(systems), options.rounds):
                with alone(systems, name) as system:
                    follower = system.urls[(system.leader() + 1) % 3]
                    row.add_rate(name, wrk(system, connections, options.seconds, url=follower))
                    if name in etcds:
                        row.add_rate(f"{name} gRPC", h2load(system, "Put", connections, options.seconds, url=follower))
            add_best(row, etcds)
            yield row


def batch_cost(options: Options) -> Iterator[Row]:
    """The fixed cost of a batch: what a PUT costs each node when it is alone in its batch."""
    leader = Row("processor time of the leader outside the kernel for a lone PUT", "µs", {}, below=True)
    follower = Row("the same of a follower (mean of both)", "µs", {}, below=True)
    with ExitStack() as stack:
        # polling would count as work
        systems: dict[str, System] = {
            name: stack.enter_context(Ours(settings="busy_poll_us = 0", tree=tree))
            for name, tree in trees_of(options).items()
        }
        systems["upper bound"] = stack.enter_context(UpperBound())
        for name in turns(list(systems), 2 * options.rounds):  # the kernel only samples these times
            with alone(systems, name) as system:
                before = system.cpu_parts_s()
                count = wrk(system, 1, options.seconds).per_s * options.seconds
                spent = [1e6 * (now[0] - then[0]) / count for then, now in zip(before, system.cpu_parts_s(), strict=True)]
                leader.add(name, spent.pop(system.leader()))
                follower.add(name, statistics.mean(spent))
    yield leader
    yield follower


def batches(options: Options) -> Iterator[Row]:
    """100 puts in one atomic request, 8 requests under way."""
    row = Row("puts/s in atomic batches of 100, 8 outstanding", "1/s", {"best etcd": 1.5, GRPC: 1.0})
    with ExitStack() as stack:
        systems = _peers(stack, trees_of(options))
        for name in turns(list(systems), options.rounds):
            with alone(systems, name) as system:
                row.add_rate(name, wrk(system, 8, options.seconds, BATCH=100), 100)
                if isinstance(system, Etcd):
                    row.add_rate(f"{name} gRPC", h2load(system, "Txn", 8, options.seconds), 100)
        add_best(row, [name for name in systems if name.startswith("etcd")])
    row.notes.append("besides the ratio 80,000 puts/s are wanted")
    yield row


def reads(options: Options) -> Iterator[Row]:
    """Linearizable GET, 64 connections, on the leader, on a follower, and spread over all nodes."""
    with ExitStack() as stack:
        systems = _peers(stack, trees_of(options))
        for system in systems.values():
            for _ in range(2):  # random keys: nearly all of 1,000 are there after twice 1 s
                wrk(system, 64, 1.0, KEYS=1000)
            wrk(system, 1, 1.0, KEYS=1)  # the key that h2load reads
        for where, offsets, goal in (
            ("on the leader", [0], 4.0),
            ("on a follower", [1], 4.0),
            ("spread over all nodes", [0, 1, 2], 3.0),
        ):
            row = Row(f"linearizable GET/s, 64 connections, {where}", "1/s", {"best etcd": goal, GRPC: 1.0})
            for name in turns(list(systems), options.rounds):
                with alone(systems, name) as system:
                    urls = [system.urls[(system.leader() + offset) % 3] for offset in offsets]
                    row.add_rate(
                        name, spread(urls, 64, partial(wrk, system, seconds=options.seconds, ACTION="get", KEYS=1000))
                    )
                    if isinstance(system, Etcd):
                        row.add_rate(
                            f"{name} gRPC", spread(urls, 64, partial(h2load, system, "Range", seconds=options.seconds))
                        )
            add_best(row, [name for name in systems if name.startswith("etcd")])
            yield row


TIMEOUTS = (20, 200)
"""Heartbeat and election timeout in ms, the same for both sides."""


def failover(options: Options) -> Iterator[Row]:
    """kill -9 of the leader: how long no write succeeds, seen by an open loop at the two other
    nodes.
    """
    gaps: dict[str, list[Gap]] = {}
    with _warm_peers(options) as systems:
        for name in turns(list(systems), options.repetitions):
            system = systems[name]
            leader = system.leader()
            alive = [number for number in range(3) if number != leader]
            gaps.setdefault(name, []).append(open_loop(system, partial(system.kill, leader), seconds=2.5, alive=alive))
            system.restart(leader)
            wait_for_all(system)
    yield from _gap_rows("kill -9 of the leader", gaps, {"best etcd": 0.8})


def transfer(options: Options) -> Iterator[Row]:
    """Leadership handed over on request, seen by an open loop at all nodes: the pause, and the lost puts."""
    gaps: dict[str, list[Gap]] = {}
    idle: dict[str, list[Gap]] = {}
    with _warm_peers(options) as systems:
        for name in turns(list(systems), options.repetitions):
            system = systems[name]
            # Long after a transfer, the longest gap would be a pause of the machine.
            observe = partial(open_loop, system, seconds=1, alive=[0, 1, 2])
            idle.setdefault(name, []).append(observe(lambda: None))
            gaps.setdefault(name, []).append(observe(partial(system.transfer, (system.leader() + 1) % 3)))
    yield from transfer_rows(gaps, idle)


def transfer_rows(gaps: dict[str, list[Gap]], idle: dict[str, list[Gap]]) -> Iterator[Row]:
    """Yield the rows for what each system's open loop saw with a transfer (`gaps`), and without one (`idle`)."""
    goal = f"{ABOVE_IDLE_MS} ms above ours without a transfer"
    pause, worst = _gap_rows(TRANSFER, gaps, {goal: 1.0})
    quiet = Row(f"{TRANSFER}: the same without a transfer (median)", "ms", {}, below=True)
    lost = Row(f"{TRANSFER}: puts that failed or got no answer", "puts", {ONE_PUT: 0.0}, below=True, is_count=True)
    for name, seen in gaps.items():
        quiet.samples[name] = [gap.gap_ms for gap in idle[name]]
        lost.add(name, sum(gap.lost for gap in seen))
        lost.notes.append(
            f"{name}: of {sum(gap.sent for gap in seen)} puts in {len(seen)} transfers;"
            f" {sum(gap.lost for gap in idle[name])} without a transfer"
        )
    _add_best_median(quiet)
    _add_best_median(lost)
    pause.samples[goal] = [statistics.median(quiet.samples["ours"]) + ABOVE_IDLE_MS] * len(gaps["ours"])
    lost.add(ONE_PUT, 1)
    yield from (pause, worst, quiet, lost)


@contextmanager
def _warm_peers(options: Options) -> Iterator[dict[str, System]]:
    """Run all systems with the same timeouts."""
    with ExitStack() as stack:
        systems = _peers(stack, trees_of(options), TIMEOUTS)
        for system in systems.values():  # the first round would measure the start of the others
            open_loop(system, lambda: None, seconds=1, alive=[0, 1, 2])
        yield systems


def _gap_rows(what: str, gaps: dict[str, list[Gap]], goals: dict[str, float]) -> tuple[Row, Row]:
    """Return the rows for the median and for the 99th percentile."""
    row = Row(f"{what}: time without a successful write (median)", "ms", goals, below=True)
    worst = Row(f"{what}: the same, 99th percentile", "ms", {}, below=True)
    for name, seen_by in gaps.items():
        row.samples[name] = [gap.gap_ms for gap in seen_by]
        times = sorted(row.samples[name])
        worst.add(name, times[min(len(times) - 1, int(0.99 * len(times)))])
        refused, hung = sum(gap.failed for gap in seen_by), sum(gap.hung for gap in seen_by)
        sent = sum(gap.sent for gap in seen_by)
        row.notes.append(f"{name}: of {sent} requests {refused} were refused or broken, {hung} took over 1 s")
    _add_best_median(row)
    row.notes.append(f"timeouts of both sides: heartbeat {TIMEOUTS[0]} ms, election {TIMEOUTS[1]} ms")
    return row, worst


def _add_best_median(row: Row) -> None:
    """Add the etcd with the lowest median. Gaps are drawn by chance, so the smaller of two draws would belong to neither."""
    etcds = [samples for name, samples in row.samples.items() if name.startswith("etcd")]
    row.samples["best etcd"] = list(min(etcds, key=statistics.median))


def wait_for_all(system: System) -> None:
    """Return when every node answers again."""
    until = time.monotonic() + 30
    for number in range(len(system.urls)):
        while time.monotonic() < until:
            try:
                system.status(number)
                break
            except OSError:
                time.sleep(0.05)
    time.sleep(0.5)


def library(options: Options) -> Iterator[Row]:
    """`client_write` in a program of one's own, beside PySyncObj, which does not fsync."""
    goals = {"PySyncObj tuned": 1.5, "PySyncObj defaults": 10.0}
    row = Row("library writes/s, 256 outstanding, the engine on its own thread", "1/s", goals)
    trees = trees_of(options)
    programs = {
        "ours": (trees["ours"], "ours"),
        "ours on the caller's loop": (trees["ours"], "ours-one-loop"),
        "PySyncObj tuned": (ROOT, "pysyncobj-tuned"),
        "PySyncObj defaults": (ROOT, "pysyncobj"),
    }
    if options.beside:
        programs[options.beside] = (trees[options.beside], "ours-one-loop")
        row.notes.append(f"{options.beside} runs on the caller's loop, which every version can")
    for name in turns(list(programs), options.rounds):
        row.add(name, _library_rate(*programs[name], options.seconds))
    row.notes.append("PySyncObj flushes its journal once a second and never calls fsync; ours has every write on two disks")
    yield row
    forwarded = Row("library writes/s on a follower, one after the other", "1/s", {})
    for name in turns(["ours"], options.rounds):
        forwarded.add(name, _library_rate(trees[name], "ours-forwarded", options.seconds))
    yield forwarded


def _library_rate(tree: Path, program: str, seconds: float) -> float:
    words = [sys.executable, str(HERE / "library_writes.py"), program, "--seconds", f"{seconds:g}"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=seconds + 120, check=False, env=importing(tree))
    if done.returncode != 0:
        raise BenchError(f"{program} failed: {done.stderr.strip().splitlines()[-1:] or done.stdout}")
    return float(done.stdout.split()[-1])


def snapshot_stall(options: Options) -> Iterator[Row]:
    """A snapshot of a `Shared` with a million items, on three nodes at once."""
    stall = Row("longest stall of the event loop during a snapshot of a million items", "ms", {STALL_GOAL: 1.0}, below=True)
    words, tree, elections = [sys.executable, str(HERE / "snapshot_stall.py")], trees_of(options)["ours"], 0
    for name in turns(["ours"], 1):  # three nodes give three samples of the longest stall
        done = subprocess.run(words, capture_output=True, text=True, timeout=900, check=False, env=importing(tree))
        if done.returncode != 0:
            raise BenchError(f"snapshot_stall.py failed: {done.stderr.strip().splitlines()[-1:]}")
        found = json.loads(done.stdout)
        stall.add(name, found["stall_ms"])
        stall.add(STALL_GOAL, 50)
        elections += found["elections"]
    stall.notes.append(f"{elections} elections during these snapshots; the goal is none")
    yield stall


ENGINE_GROUPS: dict[str, Group] = {
    "puts": puts,
    "forwarded-puts": forwarded_puts,
    "batch-cost": batch_cost,
    "batches": batches,
    "reads": reads,
    "failover": failover,
    "transfer": transfer,
    "library": library,
    "snapshot-stall": snapshot_stall,
}
