"""Finds out by repeated polls whether the members store the leader's entries.

`await_last_entry` waits until they have stored one entry. `ProgressSampler` measures how long entries wait for each
member. A member's *position* is the index up to which it has stored the log, and a *sample* records the positions at
one poll.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from raft_engine.common.entry_waits import EntryWaits, stalled_members
from raft_engine.common.limits import STALL_TIMEOUT_MS
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.deadline import Deadline

_POLL_EVERY_S: Final = 0.05
_LONGEST_WAIT_S: Final = 2 * STALL_TIMEOUT_MS / 1000
"""Within this time, a member that stores nothing is found to be stalled."""
_LEAST_WAIT_S: Final = 1.0
"""A shorter wait cannot tell a stalled member from a busy one."""


def await_last_entry(observed: Observation, observe: Callable[[], Observation], limit_s: float = 30.0) -> Observation:
    """Poll until every member that is up has stored the last entry of `observed`, and return the last poll.

    A member that is reported as stalled does not count as up. A member that still lacks the entry after `limit_s`
    is added to the stalled members of the result.

    A new leader may have replaced the entry. So in each term, the awaited entry is the leader's last one at the
    first poll of that term.
    """
    limit = Deadline(limit_s)
    awaited_by_term: dict[int, int] = {}
    lacking: list[int] = []
    while True:
        leader = observed.leader
        if leader is not None:  # during an election, `lacking` stays as it was at the last poll with a leader
            awaited = awaited_by_term.setdefault(leader.term, index_of(leader.last_log))
            lacking = [node for node, position in leader.positions.items() if position < awaited and observed.is_up(node)]
        has_or_can_elect_leader = leader is not None or observed.quorum.reached
        if not lacking or not has_or_can_elect_leader:
            break
        has_time_left = limit.again(_POLL_EVERY_S)  # sleeps until the next poll
        if not has_time_left:
            break
        observed = observe()
    return _with_stalled(observed, lacking)


def _with_stalled(observed: Observation, nodes: list[int]) -> Observation:
    """Return the poll with `nodes` added to the leader's stalled members, if there is a leader."""
    leader = observed.leader
    if leader is None:
        return observed
    return observed.with_leader(stalled_members=(*leader.stalled_members, *nodes))


class ProgressSampler:
    """Measures `waiting_ms` and `stalled_members` for the leader of etcd, which does not report them."""

    def __init__(self, deadline: Deadline) -> None:
        self._deadline = deadline
        self._waits: defaultdict[tuple[str, int], EntryWaits] = defaultdict(EntryWaits)
        """The samples so far, by cluster id and term."""

    def observe(self, poll: Callable[[], Observation]) -> Observation:
        """Poll, and fill in both fields if the leader does not report them."""
        if self._waits:  # earlier samples exist, so one more poll shows the progress since then
            return self._poll_and_sample(poll)
        first = self._poll_and_sample(poll)
        if not self._waits:  # no sample was needed
            return first
        return self._sample_until_stored(first, poll)

    def _sample_until_stored(self, first: Observation, poll: Callable[[], Observation]) -> Observation:
        """Go on polling while a member lacks the last entry, because the first sample alone cannot show progress."""
        limit_s = self._deadline.server_wait_s(_LONGEST_WAIT_S)  # leaves time for the rest of the command
        if limit_s < _LEAST_WAIT_S:
            return first
        return await_last_entry(first, lambda: self._poll_and_sample(poll), limit_s)

    def _poll_and_sample(self, poll: Callable[[], Observation]) -> Observation:
        """Poll once. If there is a leader that does not report the two fields, record a sample and fill them in."""
        begun_ms = time.monotonic() * 1000
        observed = poll()
        leader = observed.leader
        if leader is None:
            return observed
        reports_waits_itself = bool(leader.waiting_ms)
        if reports_waits_itself:
            return observed
        waits = self._waits[leader.cluster_id, leader.term]
        # A reply may date from any moment of the poll. So waits are measured up to the poll's start, and new entries
        # are dated at its end. A slow poll then cannot make a member look stalled.
        waiting_ms = waits.waiting_ms(leader.positions, begun_ms)
        waits.sample(leader.positions, index_of(leader.last_log), time.monotonic() * 1000)
        stalled = stalled_members(waiting_ms, STALL_TIMEOUT_MS, leader.node_id, serves=not leader.out_of_service)
        return observed.with_leader(waiting_ms={node: round(ms) for node, ms in waiting_ms.items()}, stalled_members=stalled)
