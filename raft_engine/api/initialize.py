"""Writes the first entry of a cluster whose application provides its own stores.

    if initialize(log, me, members):
        print("a new cluster")
    raft = await Raft.start(config, me, log=log, …)

Every initial member calls `initialize` with the same members before its engine first starts. The
application must ensure that all nodes pass the same members. (`open_raft` and `raft-engine serve`
ensure this themselves: they ask all members first, and store the answer.) Source: openraft
`raft/api/management.rs` (`initialize`); docs/internals/design.md.
"""

from __future__ import annotations

from collections.abc import Mapping

from raft_engine.api.arguments import peer_addresses
from raft_engine.errors import NotAllowed, NotInMembers
from raft_engine.storage.interface import LogStorage
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import NOBODY, LogIndex, PeerId, Term
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.membership import NodeAddress, encode_membership, uniform


def initialize(log: LogStorage, me: PeerId, members: Mapping[PeerId, NodeAddress]) -> bool:
    """Form a new cluster by writing its first membership into an empty log.

    Every initial member calls this before its first `Raft.start`. Calling it again does no harm.

    Args:
        log: This node's log store.
        me: The id and incarnation of this node.
        members: The initial voters and their addresses. They must be identical on every node, and
            nothing checks that they are.

    Returns:
        True if the log was empty and the entry is durable, False if the log was initialised before.

    Raises:
        NotInMembers: This node is not in `members`.
        NotAllowed: This node has voted already, or its log begins with other members.
        StorageError: The log cannot be read or written.
    """
    members = peer_addresses("members", members)
    if me not in members:
        raise NotInMembers(f"node {me} is not among the members {', '.join(map(str, sorted(members)))}")
    addresses = {peer.node_id: address for peer, address in members.items()}
    membership = uniform(voters=members, nodes=addresses)  # one voter set, and no learner
    data = encode_membership(membership)
    entry = make_entry(Term(0), NOBODY, LogIndex(1), EntryKind.MEMBERSHIP, data)
    state = log.state()
    if state.last == BEFORE_LOG:
        if log.hard_state() != HardState():
            raise NotAllowed(f"node {me} has voted ({log.hard_state().vote}), so it belongs to a cluster already")
        log.append([entry])
        log.sync()
        return True
    if state.purged == BEFORE_LOG:  # otherwise the first entry is gone, and cannot be compared
        after, upto, bytes_max = LogIndex(0), LogIndex(1), len(entry.record)
        first_entries = log.read(after, upto, bytes_max)
        if first_entries != [entry]:
            raise NotAllowed(f"the log of node {me} begins with other members than those given, and ends with {state.last}")
    return False
