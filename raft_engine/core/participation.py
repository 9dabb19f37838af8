"""Decides which processes count for votes, acknowledgements, reads, leases and barriers.

Rules:
1. Only the incarnation that the configuration names counts (`Membership.is_voter`, checked wherever
   answers are counted).
2. A process that is known to run on an older copy of its data directory is excluded: its messages
   are ignored, and its earlier answers no longer count. Every node keeps track of this, not only
   the leader.
3. A node excludes itself if a peer reports that the node runs on an older copy, or if it cannot
   know whether its directory is a copy. The node then does not participate.
4. A node that lost entries or votes it had acknowledged is recovering: it votes only for candidates
   that hold those entries, and neither leads nor serves reads before it holds those entries again.
   Its new acknowledgements count.
5. A leader excludes a target that lacks acknowledged entries until an operator allows the loss
   (`Progress.counts`).
Source: docs/internals/design.md; incarnations and crash vectors as in Viewstamped Replication
Revisited, 4.3.
"""

from __future__ import annotations

from raft_engine.core.commands import SaveHardState
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import RaftState
from raft_engine.core.voting import drop_candidacy
from raft_engine.types.hard_state import Recovery
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import RefusalCode


def is_heard(state: RaftState, sender: PeerId) -> bool:
    """Return whether messages of `sender` are processed, which they are unless either node is excluded."""
    return sender not in state.excluded and state.me not in state.excluded


def exclude(state: RaftState, peer: PeerId, why: str) -> None:
    """Exclude `peer`, which runs on an older copy of its data directory, and discard its vote for a
    running candidacy.
    """
    state.excluded[peer] = why
    if state.candidate is not None:
        state.candidate.granted.discard(peer)


def admit(state: RaftState, peer: PeerId) -> None:
    """Readmit `peer`, because the process that answers is the process that the cluster knows."""
    state.excluded.pop(peer, None)


def recover_upto(state: RaftState, until: LogId, reason: str, out: Outbox) -> None:
    """Mark this node as recovering, durably: it lost acknowledged entries up to `until`."""
    if state.recovery is not None and state.recovery.until >= until:
        return
    state.recovery = Recovery(until, reason)
    drop_candidacy(state, RefusalCode.RECOVERING, reason, out)
    out.push(SaveHardState(state.next_io(), state.hard_state()))
    out.report("recovering", f"until the log holds {until}: {reason}", state.me.node_id, warning=True)


def end_recovery(state: RaftState, out: Outbox) -> None:
    """End the recovery of this node once it durably holds what it had lost.

    The node had lost the entries up to `until`. Any one of these facts ends the recovery:

    - A snapshot covers the index of `until`.
    - The log durably holds a committed entry of a later term. The leader of that term had every entry that
      was committed earlier. This case is needed because `until` may have been overwritten, if it was never committed.
    - The log durably holds `until` itself.
    """
    recovery = state.recovery
    if recovery is None:
        return
    until = recovery.until
    # If the purge ends exactly at `until`, the log still knows that id, and `has` compares it below.
    is_in_snapshot = state.snapshot.last_log_id.index >= until.index or state.log.purged.index > until.index
    durably_committed = min(state.committed, state.flushed)
    has_committed_later_term = (
        durably_committed > state.log.purged.index and state.log.at(durably_committed).term > until.term
    )
    if is_in_snapshot or has_committed_later_term or (state.flushed >= until.index and state.log.has(until)):
        state.recovery = None
        out.push(SaveHardState(state.next_io(), state.hard_state()))
        out.report("recovered", f"the log holds {until}", state.me.node_id)
