"""The fault profile of a seed: the size and settings of its cluster, and the rates of its faults.

Each seed has its own profile, so a campaign covers combinations that fixed settings would miss. A
fault that always happens hides the bugs that appear only without that fault. Source: "Swarm
testing" (Groce et al., ISSTA 2012).

Each seed selects three to seven nodes, some settings, and some of these faults:

- Network: Messages are lost, duplicated, delayed and reordered. Links are cut in one direction, between
  some nodes, or around one node.
- Processes: A process is killed (also during a disk call), is paused, or runs out of file descriptors.
- Disks: The power fails and keeps any part of the unsynced data, torn at sectors. Disks return EIO or
  ENOSPC, fail syncs, slow down, corrupt data, or return to an older image.
- Stalls: For many seconds, a disk hangs, one or all disks take seconds for each call, or a node's links
  drop large packets.
- Slowness: Every sync takes hundreds of milliseconds, and links are long or have a limited rate.
- Clocks: Clocks run fast or slow, or jump. The time of day also jumps backwards.
- Operators: Operators start elections, transfers, snapshots, purges and membership changes. They wipe
  nodes and lose directories.
- Copies: Directories are copied and put back, clusters move to copies, and clones run next to their
  originals. Wipes are undone, machines are suspended, and a leader's memory is restored.

Some faults and settings need a `--profile`:

- `copies` enables the faults under "Copies". Nodes then exchange the history of their starts, as they
  do over TCP.
- `points` lets all or most nodes keep their state in a file on the simulated disk, and take checkpoint
  snapshots.
- `stalls` enables the faults under "Stalls".
- `slow` enables the faults under "Slowness".
- `restarts` lets a leader restart and lead again while a follower installs its snapshot.
- `images` adds images of disks to the profiles `any`, `rejoins`, `copies` and `points`. The nodes must notice each image,
  and must take nothing else for one.
- `mixed` uses `rejoins`, `copies`, `stalls`, `slow` and `restarts` for one seed in ten each, and `points` for two.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import NamedTuple

import msgspec

from raft_engine.config import Config
from raft_engine.testing.sim.node import Watch
from raft_engine.testing.simulator import CALM, Faults
from tests.simulation.rejoin_tracking import TrackedSimulation


@dataclass(frozen=True)
class FaultProfile:
    """The cluster of one seed, with its faults."""

    nodes: int
    spares: int
    faults: Faults
    config: Config


class _Timers(NamedTuple):
    """The settings that time elections and heartbeats."""

    election_min_ms: int
    election_max_ms: int
    heartbeat_ms: int


_RATES: dict[str, Sequence[float]] = {
    "drop": [0.02, 0.1],
    "double": [0.02, 0.2],
    "late": [0.02],
    "crashes_per_s": [0.15, 0.7, 2.0],
    "power_losses_per_s": [0.15, 0.7],
    "disk_crashes_per_s": [0.15, 0.7],
    "disk_errors_per_s": [0.1, 0.5],
    "slow_disks_per_s": [0.2, 0.5],
    "rot_per_s": [0.1, 0.3],
    "rollbacks_per_s": [0.3, 1.0],
    "partitions_per_s": [0.2, 1.0, 3.0],
    "slow_links_per_s": [0.2, 0.5],
    "pauses_per_s": [0.05, 0.5],
    "skews_per_s": [0.2, 0.5],
    "jumps_per_s": [0.1, 0.5],
    "triggers_per_s": [0.2, 1.0, 5.0],
    "contests_per_s": [0.5, 2.0],
    "coups_per_s": [0.3, 1.0],
    "ambush": [0.1, 0.4],
    "rejoins_per_s": [0.1, 0.5, 1.0],
    "losses_per_s": [0.1, 0.3],
    "changes_per_s": [0.3, 0.5],
}
"""Each kind of fault, with its possible rates from the lowest to the highest.

The keys are fields of `Faults`, which explains them. `CALM` is the `Faults` to which a profile adds its rates.
"""

_COPY_RATES: dict[str, Sequence[float]] = {
    "copies_per_s": [0.3, 0.7],
    "moves_per_s": [0.03, 0.06],
    "clones_per_s": [0.3, 1.0],
    "undone_wipes_per_s": [0.5, 2.0],
    "suspensions_per_s": [0.1, 0.3],
}
"""What operators do to directories and machines."""

_RESET_RATES = (0.0, 0.3, 1.5)
"""The possible rates of connection resets. Every seed draws one, unless its mode has a calm network."""
_MEMBERSHIP_KINDS = {"losses_per_s", "changes_per_s"}
"""The kinds that change the membership. Half of the seeds leave them out."""
_TARGETED_KINDS = [
    "contests_per_s",
    "coups_per_s",
    "ambush",
    "rejoins_per_s",
    "crashes_per_s",
    "power_losses_per_s",
    "disk_crashes_per_s",
    "rot_per_s",
    "partitions_per_s",
    "triggers_per_s",
]
"""The kinds of which a seed in the mode `_FOCUS` (below) has exactly one."""
_LARGE_SIZES = {2: 6, 12: 7}
"""The sizes of the large clusters, by the seed modulo 20. Only few seeds get one, because they run slowly."""
_FAST_TIMERS = _Timers(150, 300, 50)
_ETCD_TIMERS = _Timers(1000, 2000, 100)
"""etcd's defaults, in which the longest election timeout is twice the shortest."""
_TIMERS = [_FAST_TIMERS, _Timers(150, 200, 50), _ETCD_TIMERS]


class _Mode(NamedTuple):
    """How many kinds of faults a seed combines, and how strong they are.

    Attributes:
        choose_kinds: Draws the kinds of a run, given the candidates.
        only_high_rates: Each kind has one of its two highest rates.
        has_calm_network: Messages have the shortest delay, and connections are not reset.
    """

    choose_kinds: Callable[[random.Random, list[str]], list[str]]
    only_high_rates: bool
    has_calm_network: bool


def _most_kinds(chance: random.Random, candidates: list[str]) -> list[str]:
    return [kind for kind in candidates if chance.random() < 0.7]


def _four_kinds(chance: random.Random, candidates: list[str]) -> list[str]:
    return chance.sample(candidates, 4)


def _one_targeted_kind(chance: random.Random, _candidates: list[str]) -> list[str]:
    """Return a single kind, because other faults can hide its effects."""
    return [chance.choice(_TARGETED_KINDS)]


_STORM = _Mode(_most_kinds, only_high_rates=False, has_calm_network=False)
_FEW = _Mode(_four_kinds, only_high_rates=True, has_calm_network=False)
_FOCUS = _Mode(_one_targeted_kind, only_high_rates=True, has_calm_network=True)


def _stream(name: str, seed: int) -> random.Random:
    """Return the random numbers for one purpose. A new draw gets its own stream, so that every seed keeps its other draws.

    The name is a part of the stream's seed, so it must not change. In these names, "weather" means the mix of faults.
    """
    return random.Random(f"{name} {seed}")


def profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return the fault profile of `seed`. `nodes` fixes the size of the cluster.

    Depending on the seed, the profile has most kinds of faults at once, four kinds, or a single kind.
    """
    chance = _stream("weather", seed)
    # All of these draws share one stream, so another order would give every seed another profile.
    mode = chance.choice([_STORM, _STORM, _FEW, _FOCUS, _FOCUS])
    kinds = _draw_kinds(chance, mode)
    timers = chance.choice(_TIMERS)
    faults = _draw_faults(seed, chance, mode, kinds)
    config = _draw_config(seed, chance, timers)
    if nodes is None and seed % 20 in _LARGE_SIZES:
        size = _LARGE_SIZES[seed % 20]
    else:
        size = nodes or chance.choice([3, 3, 3, 4, 5])
    spares = 2 if "changes_per_s" in kinds else 0
    return FaultProfile(size, spares, faults, config)


def _draw_kinds(chance: random.Random, mode: _Mode) -> list[str]:
    """Return the kinds of faults that occur in a run."""
    omitted: set[str] = _MEMBERSHIP_KINDS if chance.random() < 0.5 else set()
    candidates = sorted(_RATES.keys() - omitted)
    return mode.choose_kinds(chance, candidates)


def _possible_rates(kind: str, mode: _Mode) -> Sequence[float]:
    rates = _RATES[kind]
    return rates[-2:] if mode.only_high_rates else rates


def _lowest_rate(kind: str) -> float:
    return _RATES[kind][0]


def _draw_faults(seed: int, chance: random.Random, mode: _Mode, kinds: Sequence[str]) -> Faults:
    """Return a rate for each of `kinds`, together with the delays and the load of the clients."""
    choose = chance.choice
    rates = {kind: choose(_possible_rates(kind, mode)) for kind in kinds}
    return replace(
        CALM,
        **rates,
        delay_ms_max=3.0 if mode.has_calm_network else choose([3.0, 20.0, 60.0]),
        fsync_ms_max=choose([1.0, 8.0, 40.0, 150.0]),
        writes_per_s=choose([5.0, 20.0, 60.0]),
        reads_per_s=choose([5.0, 30.0]),
        resets_per_s=0.0 if mode.has_calm_network else _stream("resets", seed).choice(_RESET_RATES),
        starvations_per_s=_stream("starvations", seed).choice([0.0, 0.0, 0.0, 1.0]),
    )


def _draw_config(seed: int, chance: random.Random, timers: _Timers) -> Config:
    """Return the settings of the nodes."""
    choose = chance.choice
    snapshot_after_bytes, kept_bytes = _log_bounds_of(seed)
    return Config(
        election_timeout_min_ms=timers.election_min_ms,
        election_timeout_max_ms=timers.election_max_ms,
        heartbeat_interval_ms=timers.heartbeat_ms,
        enable_pre_vote=choose([True, True, False]),
        max_payload_entries=choose([1, 3, 7, 300]),
        max_inflight_requests=choose([1, 4, 64]),
        snapshot_logs_since_last=choose([0, 20, 60, 200]),
        max_in_snapshot_log_to_keep=choose([0, 10]),
        snapshot_max_chunk_size_bytes=choose([500, 4000, 1 << 20]),
        snapshot_log_bytes_since_last=snapshot_after_bytes,
        max_in_snapshot_log_bytes_to_keep=kept_bytes,
        # Simulated clients are slow, so only a long linger combines many requests.
        replication_linger_ms=_stream("linger", seed).choice([0, 5, 40]),
    )


def _log_bounds_of(seed: int) -> tuple[int, int]:
    """Return the bytes of log after which a snapshot is taken, and the bytes that are kept. In some
    runs, both are small enough to matter.
    """
    chance = _stream("log bounds", seed)
    if chance.random() < 0.3:
        return chance.choice([500, 5000]), 0
    return 1 << 26, 1 << 26


def rejoin_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return a fault profile in which nodes are constantly wiped, lost and set back, with many
    other faults.
    """
    profile = profile_of(seed, nodes)
    chance = _stream("rejoin weather", seed)
    rates: dict[str, float] = {}
    for kind, choices in sorted(_RATES.items()):
        lowest_rates = choices[:2]
        rates[kind] = chance.choice(lowest_rates) if chance.random() < 0.5 else 0.0
    rates |= {"rejoins_per_s": 1.0, "losses_per_s": 0.7, "rollbacks_per_s": 2.0}
    rates["changes_per_s"] /= 3  # rare, because no node is wiped during a membership change
    spares = 2 if rates["changes_per_s"] > 0 else 0
    return replace(profile, spares=spares, faults=replace(profile.faults, **rates))


def copies_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return a fault profile in which directories are copied and restored, and machines are cloned,
    moved and suspended.

    A copy is harmless unless something was written after it was made. So the cluster is fast and
    other faults are rare, which lets many writes succeed.
    """
    profile = profile_of(seed, nodes)
    rates = _copies_rates_of(seed)
    rates |= {"writes_per_s": 30.0, "fsync_ms_max": 8.0, "delay_ms_max": min(profile.faults.delay_ms_max, 20.0)}
    config = msgspec.structs.replace(
        profile.config,
        election_timeout_min_ms=_FAST_TIMERS.election_min_ms,
        election_timeout_max_ms=_FAST_TIMERS.election_max_ms,
        heartbeat_interval_ms=_FAST_TIMERS.heartbeat_ms,
    )
    spares = 2 if rates["changes_per_s"] > 0 else 0
    return FaultProfile(profile.nodes, spares, replace(profile.faults, **rates), config)


def _copies_rates_of(seed: int) -> dict[str, float]:
    """Return rates for most of the faults in `_COPY_RATES`, and the lowest rates for a few ordinary faults."""
    chance = _stream("copies weather", seed)
    rates = {kind: _lowest_rate(kind) if chance.random() < 0.25 else 0.0 for kind in sorted(_RATES)}
    for kind, choices in sorted(_COPY_RATES.items()):
        rates[kind] = chance.choice(choices) if chance.random() < 0.7 else 0.0
    rates["rejoins_per_s"] = 0.5 if rates["undone_wipes_per_s"] else 0.0  # a wipe must happen before it can be undone
    rates["changes_per_s"] /= 3  # rare, because no node is wiped during a membership change
    rates["resumes_per_s"] = _stream("resumes", seed).choice([0.0, 0.5])
    return rates


def points_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return a fault profile with power failures, in which all or most nodes keep their state on
    disk, take checkpoint snapshots often, and send their files.
    """
    profile = rejoin_profile_of(seed, nodes) if seed % 3 == 0 else profile_of(seed, nodes)
    chance = _stream("points weather", seed)
    rates = {kind: chance.choice(_RATES[kind]) for kind in ("power_losses_per_s", "disk_crashes_per_s")}
    faults = replace(profile.faults, durable_share=chance.choice([1.0, 1.0, 0.6]), **rates)
    config = msgspec.structs.replace(profile.config, snapshot_logs_since_last=chance.choice([10, 20, 60]))
    return replace(profile, faults=faults, config=config)


def stalls_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return a fault profile in which disks hang or crawl, and links drop large packets. Other faults
    are mild and the timers are the defaults, because writes must resume in time.
    """
    profile = profile_of(seed, nodes)
    mild = ("drop", "double", "late", "crashes_per_s", "power_losses_per_s", "skews_per_s", "triggers_per_s")
    rates = {kind: min(getattr(profile.faults, kind), _lowest_rate(kind)) for kind in mild}
    config = Config(snapshot_logs_since_last=profile.config.snapshot_logs_since_last, max_in_snapshot_log_to_keep=10)
    return FaultProfile(profile.nodes, 0, replace(CALM, stalls_per_s=1.0, writes_per_s=20.0, **rates), config)


def slow_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return a fault profile with lasting slowness. A third of the seeds add it to their ordinary
    faults, to test safety. The others have no other fault and the default timers, to test progress.
    """
    profile = profile_of(seed, nodes)
    if seed % 3 == 0:
        return replace(profile, faults=replace(profile.faults, slowdowns_per_s=1.0))
    chance = _stream("slow weather", seed)
    config = Config(
        enable_pre_vote=profile.config.enable_pre_vote,
        max_payload_entries=chance.choice([3, 7, 300]),
        snapshot_logs_since_last=chance.choice([0, 10, 60]),
        max_in_snapshot_log_to_keep=2,
        snapshot_max_chunk_size_bytes=chance.choice([500, 4000]),
        install_snapshot_timeout_ms=chance.choice([200, 2000]),
    )
    faults = replace(CALM, slowdowns_per_s=1.0, delay_ms_max=3.0, durable_share=chance.choice([0.0, 1.0]))
    return FaultProfile(profile.nodes, 0, faults, config)


def restarts_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return a fault profile in which answers outlive the leader's process. A third of the seeds add that to
    their ordinary faults. The others have no other fault, because the episode has many steps that must succeed.
    """
    profile = profile_of(seed, nodes)
    if seed % 3 == 0:
        return replace(profile, faults=replace(profile.faults, leader_restarts_per_s=1.0))
    chance = _stream("restarts weather", seed)
    config = Config(max_in_snapshot_log_to_keep=0, snapshot_max_chunk_size_bytes=chance.choice([500, 1 << 20]))
    faults = replace(
        CALM, leader_restarts_per_s=1.0, delay_ms_max=3.0, writes_per_s=20.0, durable_share=chance.choice([0.0, 1.0])
    )
    return FaultProfile(profile.nodes, 0, faults, config)


def images_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return one of the other fault profiles, in which machines also get back images of their disks."""
    base = (profile_of, rejoin_profile_of, copies_profile_of, points_profile_of)[seed % 4](seed, nodes)
    return replace(base, faults=replace(base.faults, images_per_s=1.0))


def mixed_profile_of(seed: int, nodes: int | None = None) -> FaultProfile:
    """Return an ordinary fault profile or, for some seeds, a profile with many rejoins, stalls, slowness,
    copies, checkpoints or restarts of the leader, which are rare or absent otherwise.
    """
    by_last_digit = {
        0: rejoin_profile_of,
        1: restarts_profile_of,
        3: stalls_profile_of,
        5: copies_profile_of,
        7: points_profile_of,
        8: points_profile_of,
        9: slow_profile_of,
    }
    return by_last_digit.get(seed % 10, profile_of)(seed, nodes)


FAULT_PROFILES = {
    "any": profile_of,
    "rejoins": rejoin_profile_of,
    "copies": copies_profile_of,
    "points": points_profile_of,
    "stalls": stalls_profile_of,
    "slow": slow_profile_of,
    "restarts": restarts_profile_of,
    "images": images_profile_of,
    "mixed": mixed_profile_of,
}
"""The values of `--profile`."""


def simulate(
    seed: int,
    seconds: float,
    nodes: int | None = None,
    *,
    profile: str = "any",
    heal: bool = True,
    watch: Watch | None = None,
    without: Container[int] = frozenset(),
) -> TrackedSimulation:
    """Run `seconds` of virtual time with the fault profile of `seed`. Return the simulation.

    Args:
        profile: A key of `FAULT_PROFILES`.
        without: The serial numbers of faults to leave out.

    Raises:
        SimulationFailed: A guarantee is broken; the message has the seed and the last steps.
    """
    chosen = FAULT_PROFILES[profile](seed, nodes)
    simulation = TrackedSimulation(
        seed, chosen.nodes, chosen.config, chosen.faults, chosen.spares, watch=watch, without=without
    )
    with quiet():
        simulation.run(seconds, heal=heal)
    return simulation


@contextmanager
def quiet() -> Iterator[None]:
    """Suppress the log output of the simulated nodes."""
    logger = logging.getLogger("raft_engine")
    before = logger.level
    logger.setLevel(logging.CRITICAL + 1)
    try:
        yield
    finally:
        logger.setLevel(before)
