"""Detects that the memory of this process was restored to an earlier moment.

A process knows the last entry up to which it led a term. If another node holds a later entry that
this node proposed in that term, this node's memory was restored meanwhile. This node then lacks
entries, and may have written other entries with the same indexes. A leader detects this at the
first answer of a follower (`replication`). A former leader detects it when it first sees such a
later entry of its own. This is rule 6 under "Copied directories" in docs/internals/design.md.
"""

from __future__ import annotations

from raft_engine.core.state import RaftState
from raft_engine.errors import RolledBack
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import LogId


def check_own_entries(state: RaftState, holder: PeerId, held: LogId) -> None:
    """Stop if `holder` has an entry of this node that this node never wrote.

    Raises:
        RolledBack: The disk or memory of this node was restored from an older state.
    """
    led = state.log.last if state.leader is not None else state.led_upto
    is_of_own_term = held.node_id == state.me.node_id and held.node_id == led.node_id and held.term == led.term
    if not is_of_own_term or held.index <= led.index:
        return
    raise RolledBack(
        f"node {holder.node_id} holds {held}, but node {state.me.node_id} led term {held.term} up to {led}: "
        f"the disk or memory of node {state.me.node_id} was restored from an older state"
    )
