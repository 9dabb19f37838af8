"""Exclude this node while it runs on an outdated copy of its data directory, and readmit it.

Rules:
1. From the moment it is excluded, the node sends no vote or acknowledgement that is still pending,
   and answers every caller that waits.
2. It participates again with the hard state that the other voters have confirmed. That state is
   durable before the node acts on it.
`participation` defines what exclusion means; `copy_confirmation` decides when a copy is confirmed.
"""

from __future__ import annotations

from collections import deque

from raft_engine.core.events import CopyConfirmed, Excluded
from raft_engine.core.outbox import Outbox
from raft_engine.core.participation import end_recovery
from raft_engine.core.replication import refuse_held_writes
from raft_engine.core.state import OwnVoteFlushed, RaftState, RespondWhenFlushed, SendWhenFlushed
from raft_engine.core.unknown_outcomes import answer_unfinished
from raft_engine.core.voting import save, step_down
from raft_engine.types.ids import Millis
from raft_engine.types.outcomes import TriggerOutcome


def on_excluded(state: RaftState, event: Excluded, now: Millis, out: Outbox) -> None:
    """Exclude this node: it runs on an older copy of its data directory."""
    if state.me not in state.excluded:
        step_down(state, event.why, now, out)
        refuse_held_writes(state, event.why, out)
        state.handed_over = None
        answer_unfinished(state, event.why, out)
        state.pending_io = deque(
            (io_id, action) for io_id, action in state.pending_io if not isinstance(action, SendWhenFlushed | OwnVoteFlushed)
        )
        out.report("excluded", event.why, state.me.node_id, warning=True)
    state.excluded[state.me] = event.why


def on_copy_confirmed(state: RaftState, event: CopyConfirmed, now: Millis, out: Outbox) -> None:
    """Let this node participate again with the confirmed hard state."""
    was_excluded = state.excluded.pop(state.me, None) is not None
    if was_excluded:
        state.recovery = event.hard_state.recovery
        save(state, event.hard_state.vote, out)
        state.known_leader = None
        # As after a start, the lost state may have held a promise to a leader that lasts this long.
        state.promised_until = now + state.config.leader_lease_ms
        state.election_deadline = now + state.election_timeout()
        end_recovery(state, out)
    detail = f"node {state.me.node_id} participates"
    state.when_flushed(RespondWhenFlushed(event.ticket, TriggerOutcome(was_excluded, True, detail)))
