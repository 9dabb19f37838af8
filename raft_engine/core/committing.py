"""The commit index and the applied index: the only writer of `state.committed` and `state.applied`.

An entry is applied only when it is durable here, so the state machine is never ahead of its own log
after a crash.
Source: Raft paper 5.3, 5.4.2; openraft `engine/handler/following_handler`, `core/sm/`.
"""

from __future__ import annotations

from raft_engine.core.commands import Apply, RespondWrites
from raft_engine.core.configuring import forget_superseded
from raft_engine.core.outbox import Outbox
from raft_engine.core.participation import end_recovery
from raft_engine.core.state import RaftState
from raft_engine.types.ids import LogIndex, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import CommitOutcome, ReadOutcome


def commit_upto(state: RaftState, index: int, out: Outbox) -> bool:
    """Set the commit index to `index`. Return whether it rose."""
    if index <= state.committed:
        return False
    assert index <= state.log.last.index
    state.committed = index
    if state.commit_waiters:
        _answer_committed(state, out)
    if len(state.memberships) > 1:
        forget_superseded(state, out)
    apply_ready(state, out)
    if state.recovery is not None:
        end_recovery(state, out)
    return True


def _answer_committed(state: RaftState, out: Outbox) -> None:
    waiters = state.commit_waiters  # (index, ticket), in the order of the log
    while waiters and waiters[0][0] <= state.committed:
        index, ticket = waiters.popleft()
        out.respond(ticket, CommitOutcome(state.log.at(index)))


def apply_ready(state: RaftState, out: Outbox) -> None:
    """Issue `Apply` for entries that are committed and durable.

    At most `state_machine_channel_size` entries are submitted and not yet applied.
    """
    upto = min(state.committed, state.flushed)
    upto = min(upto, state.applied.index + state.config.state_machine_channel_size)
    if upto > state.apply_submitted and state.installing is None:
        out.push(Apply(LogIndex(state.apply_submitted), state.log.at(upto)))
        state.apply_submitted = upto


def on_applied(state: RaftState, upto: LogId, results: list[object], out: Outbox) -> None:
    """Advance the applied index to `upto`, apply further entries, and answer the applied writes.

    A leader also takes the applied entries off its count of unapplied bytes.
    `results` has one item for each entry of the batch, which ends at `upto`.
    """
    if upto.index <= state.applied.index:
        return  # these entries were applied before a snapshot replaced the state machine
    state.applied = upto
    leader = state.leader
    if leader is not None:
        # `unapplied` holds (last index, bytes), in the order of the log.
        while leader.unapplied and leader.unapplied[0][0] <= upto.index:
            _last_index, size = leader.unapplied.popleft()
            leader.unapplied_bytes -= size
    if state.apply_submitted < state.committed:
        apply_ready(state, out)

    writes = state.writes  # (index, ticket), in the order of the log
    if not writes or writes[0][0] > upto.index:
        return
    # `results` and `log_ids` both end at `upto`, but `log_ids` begins at the first write that has a waiting caller.
    results_begin_at = upto.index - len(results) + 1
    log_ids_begin_at = writes[0][0]
    log_ids = state.log.between(log_ids_begin_at, upto.index)
    answers: list[tuple[Ticket, LogId, object]] = []
    while writes and writes[0][0] <= upto.index:
        index, ticket = writes.popleft()
        answers.append((ticket, log_ids[index - log_ids_begin_at], results[index - results_begin_at]))
    out.push(RespondWrites(answers))


def serve_reads(state: RaftState, out: Outbox) -> None:
    """Answer the reads whose index is applied by now. A read has the index 0 until it gets its read index."""
    if not state.read_waiters:
        return
    ready = [number for number, read in state.read_waiters.items() if 0 < read.index <= state.applied.index]
    for number in ready:
        read = state.read_waiters.pop(number)
        out.respond_reads(read.tickets, ReadOutcome(state.applied.index))
