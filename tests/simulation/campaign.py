"""Runs many simulated clusters, one for each seed, and adds up the results."""

from __future__ import annotations

import multiprocessing
import multiprocessing.pool
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial

from raft_engine.testing.sim.failure import SimulationFailed
from raft_engine.testing.sim.faults import KINDS, RARE_KINDS, Way
from tests.simulation.fault_counts import PAIRS, kinds_in, pairs_in
from tests.simulation.fault_profile import simulate
from tests.simulation.rejoin_tracking import WAYS


@dataclass(frozen=True)
class Setting:
    """The settings that all seeds of a campaign share.

    Attributes:
        seconds: The virtual time with faults.
        nodes: The size of the cluster, or None to choose it from the seed.
        profile: The name of a fault profile (see `fault_profile`).
    """

    seconds: float
    nodes: int | None = None
    profile: str = "any"


@dataclass
class Tally:
    """The result of one seed, or the sum of all."""

    seeds: int = 0
    virtual_s: float = 0.0
    acknowledged: int = 0
    """The number of acknowledged writes."""
    reads: int = 0
    rejoins: int = 0
    """The rejoins that were begun: nodes that were wiped, lost or restored from a copy."""
    returns: Counter[str] = field(default_factory=Counter)
    """The rejoins that were completed: nodes that became full members again, counted by how they came back."""
    kinds: Counter[str] = field(default_factory=Counter)
    """How often each kind of fault occurred."""
    pairs: Counter[tuple[str, str]] = field(default_factory=Counter)
    """How often two kinds of faults occurred within two virtual seconds of each other."""
    failed: list[int] = field(default_factory=list)
    """The seeds that failed."""
    failure: str = ""
    """The message of a single seed's failure. A sum does not keep it."""
    hashes: dict[int, str] = field(default_factory=dict)
    """The hash of each seed's trace. Equal hashes mean equal runs."""

    def add(self, other: Tally) -> None:
        self.seeds += other.seeds
        self.virtual_s += other.virtual_s
        self.acknowledged += other.acknowledged
        self.reads += other.reads
        self.rejoins += other.rejoins
        self.returns.update(other.returns)
        self.kinds.update(other.kinds)
        self.pairs.update(other.pairs)
        self.failed += other.failed
        self.hashes.update(other.hashes)


def tally_of(seed: int, setting: Setting) -> Tally:
    """Run one seed."""
    try:
        simulation = simulate(seed, setting.seconds, setting.nodes, profile=setting.profile)
    except SimulationFailed as failure:
        return Tally(1, failed=[seed], failure=f"seed {seed}: {failure.what}")
    return Tally(
        seeds=1,
        virtual_s=simulation.now / 1000,
        acknowledged=len(simulation.acknowledged),
        reads=simulation.clients.reads,
        rejoins=simulation.returns.begun.total(),
        returns=simulation.returns.completed.copy(),
        kinds=kinds_in(simulation),
        pairs=pairs_in(simulation),
        hashes={seed: simulation.trace_hash.hexdigest()},
    )


def tallies(seeds: Iterator[int], run: Callable[[int], Tally], jobs: int) -> Iterator[Tally]:
    """Yield the result of each seed, in the order of the seeds."""
    if jobs == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        waiting: list[multiprocessing.pool.AsyncResult[Tally]] = []
        for seed in seeds:
            waiting.append(pool.apply_async(run, (seed,)))
            if len(waiting) >= 16 * jobs:  # a long seed must not leave the other jobs idle
                yield waiting.pop(0).get()
        for result in waiting:
            yield result.get()


def progress(total: Tally) -> str:
    """Return one line about the results so far."""
    hours = total.virtual_s / 3600
    return (
        f"{total.seeds} seeds, {hours:.2f} virtual cluster hours, {total.acknowledged} writes acknowledged, "
        f"{total.reads} reads, {total.rejoins} nodes wiped, lost or set back, {total.returns.total()} returned"
    )


def report(total: Tally) -> str:
    """Return a table of the faults that occurred."""
    lines = [f"  {kind:20} {total.kinds[kind]:9}" for kind in (*KINDS, *RARE_KINDS)]
    rarest = sorted(PAIRS, key=lambda pair: (total.pairs[pair], pair))[:5]
    lines += [f"  rarest pair: {one} + {other}: {total.pairs[one, other]}" for one, other in rarest]
    lines += [f"  back after: {way:28} {total.returns[way]}" for way in (*WAYS, Way.COPIED)]
    met = sum(total.pairs[pair] > 0 for pair in PAIRS)
    lines.append(f"  {met} of {len(PAIRS)} pairs occurred within two virtual seconds")
    lines.append(f"failed: {total.failed}" if total.failed else "no seed failed")
    return "\n".join(lines)


def missing(total: Tally, hours: float, *, every_kind: bool = True) -> list[str]:
    """Return what a campaign had to cover but did not: the virtual `hours` and, with `every_kind`, all
    kinds and pairs of faults.
    """
    complaints = []
    if every_kind:
        complaints += [f"no {kind} happened" for kind in KINDS if not total.kinds[kind]]
        complaints += [f"{one} and {other} did not occur together" for one, other in PAIRS if not total.pairs[one, other]]
    if total.virtual_s < hours * 3600:
        complaints.append(f"{total.virtual_s / 3600:.2f} virtual cluster hours were simulated, not {hours:g}")
    return complaints


def repeat(seeds: Iterable[int], setting: Setting, total: Tally) -> list[str]:
    """Run seeds again in a process with another hash seed, and print how many runs differ.

    Returns:
        A complaint for each seed whose run differs.
    """
    run = partial(tally_of, setting=setting)
    # a new process draws a new hash seed
    with multiprocessing.get_context("spawn").Pool(2) as pool:
        again = {seed: digest for tally in pool.map(run, seeds) for seed, digest in tally.hashes.items()}
    differing = [seed for seed, digest in again.items() if digest != total.hashes[seed]]
    print(f"{len(again)} seeds run twice, in two processes: {len(differing)} differ")  # noqa: T201
    return [f"seed {seed} gave a different run the second time" for seed in differing]
