"""The effective configuration, which is the newest configuration in the log, whether committed or not.

A configuration takes effect when its entry is appended, and loses effect when that entry is
truncated.
Source: dissertation 4.1; openraft `membership/effective_membership.rs`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.core.commands import SetPeers
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import RaftState
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.membership import Membership, StoredMembership, decode_membership

_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)
"""The kind of a membership entry as a plain number. It is compared with every entry, and comparing
numbers takes half as long as comparing enumeration members.
"""


def adopt(state: RaftState, entries: Sequence[Entry], out: Outbox) -> bool:
    """Put the configurations among newly appended `entries` into effect. Return whether there were
    any.

    Raises:
        ValueError: An entry of that kind does not hold a configuration.
    """
    found = False
    for entry in entries:
        if entry.kind == _MEMBERSHIP:
            try:
                membership = decode_membership(entry.data)
            except msgspec.MsgspecError as error:
                raise ValueError(f"entry {entry} does not hold a configuration: {error}") from error
            state.memberships.append(StoredMembership(entry.log_id, membership))
            found = True
    if found:
        set_peers(state, out)
    return found


def take_back(state: RaftState, after: int, out: Outbox) -> None:
    """Return to the previous configuration, if truncating the log after `after` has removed the
    effective configuration.
    """
    kept = [stored for stored in state.memberships if stored.log_id.index <= after]
    if len(kept) < len(state.memberships):
        state.memberships = kept or [StoredMembership()]
        set_peers(state, out)
        out.report("membership_taken_back", f"{state.effective.log_id} {state.membership} is in effect again")


def forget_superseded(state: RaftState, out: Outbox) -> None:
    """Drop the configurations that a newer committed configuration has replaced."""
    while len(state.memberships) > 1 and state.memberships[1].log_id.index <= state.committed:
        old = state.memberships.pop(0).membership
        new = state.memberships[0]
        is_last_step_of_upgrade = new.membership != old == msgspec.structs.replace(new.membership, level=old.level)
        if not old.is_empty and not new.membership.is_joint and not is_last_step_of_upgrade:
            out.report("membership_committed", f"{new.log_id} {new.membership}", facts=_change(old, new))


def _change(old: Membership, stored: StoredMembership) -> dict[str, object]:
    """Describe a completed membership change. `old` may be the joint configuration of that change."""
    new = stored.membership
    before = {**old.learners, **old.configs[0]}
    after = {**new.learners, **new.configs[0]}
    kept = sorted(before.keys() & after.keys())
    return {
        "term": stored.log_id.term,
        "index": stored.log_id.index,
        "leader": stored.log_id.node_id,
        "voters": new.voter_ids(),
        "learners": sorted(new.learners),
        "voters_before": sorted(old.configs[0]),
        "learners_before": sorted(set(before) - set(old.configs[0])),
        "moved": [node for node in kept if old.nodes.get(node) != new.nodes.get(node)],
        "readmitted": [node for node in kept if before[node] != after[node]],  # it has another incarnation
    }


def set_peers(state: RaftState, out: Outbox) -> None:
    """Let the transport keep connections to all other members."""
    membership = state.membership
    peers = {peer: membership.nodes[peer.node_id] for peer in sorted(membership.members()) if peer != state.me}
    out.push(SetPeers(peers))
