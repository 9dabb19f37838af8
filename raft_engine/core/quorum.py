"""Majorities of one or two voter sets: pure arithmetic.

A joint configuration needs a majority in each of its sets.
Source: Raft paper 5.3, 6; dissertation 4.3; etcd `quorum/`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet

from raft_engine.types.ids import Incarnation, NodeId, PeerId

VoterSet = dict[NodeId, Incarnation]


def majority(count: int) -> int:
    """Return how many of `count` voters are a quorum."""
    return count // 2 + 1


def highest_agreed(reached: Iterable[Sequence[float]]) -> float:
    """Return the highest value that a majority of every voter set has reached.

    Args:
        reached: one sequence per voter set, with the value of each voter (an index or a time; 0 for
            none) in any order. At least one voter set, none of them empty.
    """
    agreed = []
    for values in reached:
        assert values, "a voter set must not be empty"
        # The k-th highest value has been reached by at least k voters. Of 3, 7 and 9, a majority has reached 7.
        agreed.append(sorted(values)[-majority(len(values))])
    assert agreed, "a quorum needs at least one voter set"
    return min(agreed)


def has_quorum(configs: Iterable[VoterSet], yes: AbstractSet[PeerId]) -> bool:
    """Return whether `yes` holds a majority of every voter set. False without a voter set."""
    sets = list(configs)
    return bool(sets) and all(_count(config, yes) >= majority(len(config)) for config in sets)


def is_lost(configs: Iterable[VoterSet], no: AbstractSet[PeerId]) -> bool:
    """Return whether `no` makes a majority impossible in some voter set."""
    return any(len(config) - _count(config, no) < majority(len(config)) for config in configs)


def holds_without(configs: Iterable[VoterSet], holders: AbstractSet[PeerId], excluded: AbstractSet[NodeId]) -> bool:
    """Return whether every future quorum must include one of `holders` outside `excluded`, even if
    the excluded nodes lose everything.

    That takes n - q + 1 holders in each voter set of n with quorum q: any q voters then include one
    of them. Without excluded nodes a full quorum is required.
    """
    counted = {peer for peer in holders if peer.node_id not in excluded}
    return all(_count(config, counted) >= holders_needed(config, excluded) for config in configs)


def holders_needed(config: VoterSet, excluded: AbstractSet[NodeId]) -> int:
    """Return how many holders `holds_without` requires in this voter set."""
    quorum = majority(len(config))
    return len(config) - quorum + 1 if excluded & config.keys() else quorum


def _count(config: VoterSet, peers: AbstractSet[PeerId]) -> int:
    return sum(PeerId(*voter) in peers for voter in config.items())
