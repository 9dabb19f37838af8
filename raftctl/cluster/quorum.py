"""Quorum arithmetic, for the present state and for hypothetical ones: which voters are up, could be
elected, hold an entry.

The module does no I/O. Its input is an observation, the nodes to leave out, and the voters to assume.
Source: Raft paper 5.4.1 (the longer log wins), 5.4.2; dissertation 4.3 (joint consensus: a majority
of each set).
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from raftctl.cluster.majority import majority
from raftctl.cluster.models import BEFORE_LOG, LogId, index_of
from raftctl.cluster.observation import Absence, Observation
from raftctl.text import node_list

Ids = Collection[int]


class Count(msgspec.Struct, frozen=True):
    """The numbers of one voter set: how many voters it has, how many a quorum needs, and how many are up.

    `failure_tolerance` is how many more voters may fail before writes stop. A negative value is the number of
    voters that a quorum lacks.
    """

    voters: int
    needed: int
    up: int
    failure_tolerance: int


class Candidate(msgspec.Struct, frozen=True):
    """Whether a voter could win the next election.

    `votes` has the voters that would support the candidate, and `why` gives the reason as text.
    """

    node: int
    can_win: bool
    votes: tuple[int, ...]
    why: str


def count(observed: Observation, *, voters: Ids | None = None, without: Ids = (), joining: Ids = ()) -> Count:
    """Return the numbers of the voter set that tolerates the fewest failures.

    Args:
        voters: A voter set to use in place of the present sets.
        without: Nodes that are assumed to have failed.
        joining: Nodes that are assumed to be up.
    """
    return _weakest(observed, observed.membership.configs if voters is None else (voters,), without, joining)


def joint_count(observed: Observation, voters: Ids, *, without: Ids = ()) -> Count:
    """Return the result of `count` for a joint configuration of the present voter sets and `voters`."""
    return _weakest(observed, (*observed.membership.configs, voters), without, ())


def is_quorum(nodes: Ids, sets: Collection[Ids]) -> bool:
    """Return whether these nodes are a majority of every voter set. Without a voter set, they are not."""
    return bool(sets) and all(len(set(config).intersection(nodes)) >= majority(len(config)) for config in sets)


def _weakest(observed: Observation, sets: Collection[Ids], without: Ids, joining: Ids) -> Count:
    counts = []
    for config in sets:
        remaining = [node for node in config if node not in without]
        up = sum(1 for node in remaining if node in joining or observed.is_up(node))
        needed = majority(len(config))
        counts.append(Count(voters=len(config), needed=needed, up=up, failure_tolerance=up - needed))
    return min(counts, key=lambda one: one.failure_tolerance, default=Count(0, 0, 0, 0))


def next_to_fail(observed: Observation, *, voters: Ids | None = None, without: Ids = ()) -> int | None:
    """Return the voter whose failure would be worst once `without` has failed: the leader, otherwise any
    voter that is up.
    """
    chosen = observed.membership.voters if voters is None else voters
    up = [node for node in sorted(chosen) if node not in without and observed.is_up(node)]
    if observed.leader_id in up:
        return observed.leader_id
    return up[0] if up else None


def candidates(observed: Observation, *, voters: Ids | None = None, without: Ids = ()) -> list[Candidate]:
    """Return for each voter except `without` whether it could win the next election.

    A recovering node votes, but does not campaign.

    Args:
        voters: A voter set to use in place of the present sets.
    """
    sets = observed.membership.configs if voters is None else (tuple(voters),)
    everybody = sorted({node for config in sets for node in config} - set(without))
    electors = [node for node in everybody if observed.absence(node) in {None, Absence.RECOVERING}]
    return [_candidate(observed, node, sets, electors) for node in everybody]


def _candidate(observed: Observation, node: int, sets: Collection[Ids], electors: Ids) -> Candidate:
    status = observed.status(node)
    absence = observed.absence(node)
    if absence is Absence.RECOVERING:
        return Candidate(node, False, (), "is recovering, and does not campaign until it has caught up")
    if status is None or absence is not None:
        return Candidate(node, False, (), str(absence))
    log_end = status.last_log or BEFORE_LOG
    votes = tuple(elector for elector in electors if elector == node or _log_needed_for_vote(observed, elector) <= log_end)
    can_win = is_quorum(votes, sets)
    why = f"log up to {index_of(log_end)}"
    if not can_win:
        why += ", too few votes"
        if refusing := [elector for elector in electors if elector not in votes]:
            why += f"; longer logs: {node_list(refusing)}"
    elif not status.runtime_config.enable_elect:
        why += "; its automatic elections are switched off, so it campaigns only on request"
    return Candidate(node, can_win, votes, why)


def _log_needed_for_vote(observed: Observation, node: int) -> LogId:
    """Return the last entry that a candidate's log must have to get the vote of this node.

    A recovering node votes as if it already held the entry up to which it is recovering.
    """
    status = observed.status(node)
    if status is None:
        return BEFORE_LOG
    end = status.last_log or BEFORE_LOG
    until = status.recovering.until if status.recovering is not None else None
    return max(end, until) if until is not None else end


def holders(observed: Observation, *, without: Ids = ()) -> tuple[int, list[int]]:
    """Return the committed index of the leader, and the voters except `without` that are known to hold that
    entry on disk.
    """
    leader = observed.leader
    if leader is None:
        return 0, []
    committed = index_of(leader.committed)
    followers = [node for node, replication in observed.targets.items() if index_of(replication.matching) >= committed]
    voters = [node for node in (leader.node_id, *followers) if node in observed.membership.voters and node not in without]
    return committed, sorted(voters)
