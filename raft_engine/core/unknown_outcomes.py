"""Answers the pending writes whose outcome this node will never learn.

`state.writes` has the callers that wait until their entry is applied, and `state.commit_waiters` those that
wait until it is committed. Both hold pairs of (index, ticket), in the order of the log.
"""

from __future__ import annotations

from raft_engine.core.outbox import Outbox
from raft_engine.core.state import RaftState
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Refusal, RefusalCode


def answer_writes_after(state: RaftState, after: int, why: str, out: Outbox) -> None:
    """Answer the writes after the index `after`. A copy of their entries on another node may still be committed."""
    unknown = Refusal(
        RefusalCode.OUTCOME_UNKNOWN, why, state.known_leader, hint="check whether the write took effect before you retry"
    )
    for waiting in (state.writes, state.commit_waiters):
        while waiting and waiting[-1][0] > after:
            out.respond(waiting.pop()[1], unknown)


def answer_covered_writes(state: RaftState, upto: LogId, out: Outbox) -> None:
    """Answer the writes that a snapshot covers. An entry was committed at each of their indexes,
    but it may be a different entry, so the outcome of these writes is unknown.
    """
    detail = f"a snapshot up to entry {upto.index} replaced the log, so the outcome of the write is unknown"
    unknown = Refusal(RefusalCode.OUTCOME_UNKNOWN, detail, hint="check whether the write took effect before you retry")
    for waiting in (state.writes, state.commit_waiters):
        while waiting and waiting[0][0] <= upto.index:
            out.respond(waiting.popleft()[1], unknown)


def answer_unfinished(state: RaftState, why: str, out: Outbox) -> None:
    """Answer the writes and membership changes in the log when the node stops. Other nodes may
    still commit them.
    """
    tickets = [ticket for _, ticket in (*state.writes, *state.commit_waiters)]
    if state.leader is not None:
        tickets += [change.ticket for change in state.leader.changes]
    state.writes.clear()
    state.commit_waiters.clear()
    unknown = Refusal(
        RefusalCode.OUTCOME_UNKNOWN,
        f"{why}; the write may still be committed",
        hint="check whether the write took effect before you retry",
    )
    for ticket in tickets:
        out.respond(ticket, unknown)
