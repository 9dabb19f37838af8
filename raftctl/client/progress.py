"""Finds out by repeated polls whether the members store the leader's entries."""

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
_LEAST_WAIT_S: Final = 1.0
"""A shorter wait cannot tell a stalled member from a busy one."""


def await_last_entry(observed: Observation, observe: Callable[[], Observation], limit_s: float = 30.0) -> Observation:
    """Poll until every member that is up has stored the last entry of `observed`, and return the last poll.

    A member that is reported as stalled is no longer awaited. A member that still lacks the entry after `limit_s`
    is added to the stalled members of the result.

    A new leader may have replaced the entry. So in each term, the awaited entry is the leader's last one at the
    first poll of that term.
    """
    limit = Deadline(limit_s)
    awaited_by_term: dict[int, int] = {}
    lacking: list[int] = []
    while True:
        if (leader := observed.leader) is not None:  # during an election, the same members are awaited
            awaited = awaited_by_term.setdefault(leader.term, index_of(leader.last_log))
            lacking = [node for node, index in leader.positions.items() if index < awaited and observed.is_up(node)]
        may_progress = leader is not None or observed.quorum.reached
        if not lacking or not may_progress or not limit.again(_POLL_EVERY_S):
            break
        observed = observe()
    if leader is None:
        return observed
    return observed.with_leader(stalled_members=(*leader.stalled_members, *lacking))


class ProgressSampler:
    """Measures `waiting_ms` and `stalled_members` for leaders that do not report them: etcd, and versions before 0.5."""

    def __init__(self, deadline: Deadline) -> None:
        self._deadline = deadline
        self._waits: defaultdict[tuple[str, int], EntryWaits] = defaultdict(EntryWaits)
        """The waits by cluster id and term."""

    def observe(self, poll: Callable[[], Observation]) -> Observation:
        """Poll, and fill in both fields if the leader does not report them.

        A single poll cannot show progress. So the first call goes on polling while a member lacks the last entry.
        """
        begun_ms = time.monotonic() * 1000
        is_first_sample = not self._waits  # false in the calls that `await_last_entry` makes, so they only poll
        observed = poll()
        leader = observed.leader
        if leader is None or leader.waiting_ms:
            return observed
        waits = self._waits[leader.cluster_id, leader.term]
        # The replies date from any moment of the poll, so its duration is not counted.
        waiting_ms = waits.waiting_ms(leader.positions, begun_ms)
        waits.sample(leader.positions, index_of(leader.last_log), time.monotonic() * 1000)
        stalled = stalled_members(waiting_ms, STALL_TIMEOUT_MS, leader.node_id, serves=not leader.out_of_service)
        observed = observed.with_leader(waiting_ms=waiting_ms, stalled_members=stalled)
        limit_s = self._deadline.server_wait_s(2 * STALL_TIMEOUT_MS / 1000)
        if is_first_sample and limit_s >= _LEAST_WAIT_S:
            return await_last_entry(observed, lambda: self.observe(poll), limit_s)
        return observed
