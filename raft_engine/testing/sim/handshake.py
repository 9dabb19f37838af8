"""Decides which process of a node the other nodes accept, by applying the transport's rule to every
simulated message.

A process reports its lineage. Suppose that a node knows boot 6a of a peer:

    the peer reports    the node
    6a, 5a, ...         accepts the boot, which is *known*
    7a, 6a, ...         accepts and learns the boot, if the same boot answers at the peer's address
    6b, 5a, ...         refuses the boot as stale, because it runs on a copy from before 6a

`Boots` in `transport/rollback_detection` makes these comparisons. As in a real node, the known boots reach the
disk a little later, so a crash may lose them.

A boot on a copied directory is *unconfirmed* until the other voters have confirmed the copy. Only then does it
*take part* in the cluster. Until it does, the original directory may be put back and is not stale.

Source: docs/internals/design.md, rules 2 and 3; `transport/listener`, `transport/dialing`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from raft_engine.core.engine import Engine
from raft_engine.core.events import Event, PeerRolledBack
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.sim.disk import SimFiles
from raft_engine.transport.dialing import STALE_COUNT
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.ids import Boot, Lineage, NodeId, PeerId
from raft_engine.types.messages import RESPONSES, Message, VoteRequest
from raft_engine.types.synced import Synced


class Process(Protocol):
    """What the handshake needs of a simulated node."""

    me: PeerId
    node_id: NodeId
    start_number: int
    engine: Engine | None
    files: SimFiles
    handshakes: Handshakes | None

    def feed(self, event: Event) -> None: ...
    def later(self, delay_ms: float, action: Callable[[], None]) -> None: ...
    def disk_delay(self) -> float: ...
    def ask_address(self, node_id: NodeId) -> tuple[PeerId, Lineage, bool] | None:
        """Return the peer that answers at a node's address, its lineage, and whether its boot is unconfirmed.
        Return None if nothing answers.
        """


class Handshakes:
    """The boots that one process reports for itself, and the boots that it knows of other nodes."""

    def __init__(self, node: Process, data_dir: DataDir) -> None:
        data_dir.name_boot(f"{node.files.random_bits(64):016x}")
        known = {item.peer: item.boot for item in data_dir.identity.known}
        took_part = {item.peer: item.took_part for item in data_dir.identity.known if item.took_part is not None}
        self.lineage: Lineage = data_dir.identity.boots
        """The boots that this process reports for itself."""
        self.boots = Boots(lambda: self.lineage, known, self.save_soon, took_part=took_part, synced=data_dir.identity.synced)
        """What this process knows about the boots of its peers."""
        self.accepted_from: dict[PeerId, Process] = {}
        """For each peer, the process that connected last. Answers go back to that process."""
        self._node = node
        self._data_dir = data_dir
        self._is_save_scheduled = False
        self._reminded_by: set[Boot] = set()
        """The boots of peers that have sent a hello with reports."""
        self._stale_counts: dict[PeerId, int] = {}
        """For each peer, how many dials in a row have found a stale boot at its address."""

    # -- this node dials ---------------------------------------------------------------------------

    def dial(self, other: Process) -> bool:
        """Connect to the process at another member's address. Return whether both sides accept each other."""
        listener = other.handshakes
        assert listener is not None
        listener.remind(self._node.me, self.boots.held_against(other.node_id))
        is_welcome = other.handshakes is listener and listener.on_hello(self._node, self.boots)
        if not is_welcome:
            return False
        return self._on_welcome(other.me, listener)

    def _on_welcome(self, peer: PeerId, listener: Handshakes) -> bool:
        """Learn the boot of `peer`, which has accepted this node's dial. Return False if that boot is stale."""
        why_stale = self.boots.learn_unless_stale(peer, listener.lineage, is_unconfirmed=listener.boots.is_unconfirmed())
        if why_stale:
            self._count_stale_dial(peer, why_stale)
            return False
        self._stale_counts.pop(peer, None)
        self.boots.accepted(peer)  # forgets that the peer has refused this node before
        return True

    def _count_stale_dial(self, peer: PeerId, why_stale: str) -> None:
        """Count a dial that found a stale boot, and tell the core if `STALE_COUNT` dials in a row have found one."""
        self._stale_counts[peer] = self._stale_counts.get(peer, 0) + 1
        if self._stale_counts[peer] >= STALE_COUNT:
            self._node.feed(PeerRolledBack(peer, why_stale))

    # -- this node listens -------------------------------------------------------------------------

    def remind(self, witness: PeerId, reports: tuple[Synced, ...]) -> None:
        """Handle what a hello says of this node's earlier progress. The process may die meanwhile."""
        if reports:
            self.boots.on_reminded(witness, reports)

    def remind_once(self, witness: PeerId, lineage: Lineage, reports: tuple[Synced, ...]) -> None:
        """Handle the hello that precedes a real process's first request. A simulated one sends without dialing."""
        if reports and lineage[0] not in self._reminded_by:
            self._reminded_by.add(lineage[0])
            self.remind(witness, reports)

    def on_hello(self, dialer: Process, dialer_boots: Boots) -> bool:
        """Return whether a dial is accepted. An accepted boot takes part from here on, unless it is unconfirmed."""
        lineage = dialer_boots.mine
        if not self.admit(dialer, lineage):
            return False
        if not dialer_boots.is_unconfirmed():
            self.boots.takes_part(dialer.me, lineage[0])
        return True

    def accepts_message(self, sender: Process, lineage: Lineage, message: Message) -> bool:
        """Return whether a message from this boot of the sender is accepted.

        An answer must come from a known boot, which is one that this node has seen at the sender's address. A request
        is accepted if its connection is, with one exception. A wiped node lets an unknown boot connect when nothing
        answers at the address, but it must not vote for such a boot.
        """
        if isinstance(message, RESPONSES):
            return self.boots.is_known(sender.me, lineage)
        if not self.admit(sender, lineage):
            return False
        if self._is_wiped and isinstance(message, VoteRequest):
            return self.boots.is_known(sender.me, lineage)
        return True

    def admit(self, dialer: Process, lineage: Lineage) -> bool:
        """Return whether a connection is accepted: the dialer must pass `_check_address`, and must not be stale."""
        peer = dialer.me
        if not self._check_address(peer, lineage):
            return False
        why_stale = self.boots.why_stale(peer, lineage)
        if why_stale:
            self._tell_refused(dialer, lineage, why_stale)
            return False
        self.accepted_from[peer] = dialer
        return True

    def _check_address(self, peer: PeerId, lineage: Lineage) -> bool:
        """Return whether the dialer counts as the process at the peer's address.

        A new boot that answers at that address becomes known, unless it is stale.
        """
        if not self._is_member(peer):
            return True  # only a member has an address to check
        if self.boots.is_known(peer, lineage):
            return True  # this boot has answered there before
        answer = self._node.ask_address(peer.node_id)
        if answer is None:
            return self._is_wiped  # a wiped node may have an outdated address, so it trusts the dialer
        answering_peer, answering_lineage, is_unconfirmed = answer
        return self.boots.learn_if_at_its_address(peer, lineage, answering_peer, answering_lineage, is_unconfirmed)

    def _tell_refused(self, dialer: Process, lineage: Lineage, why: str) -> None:
        """Tell the process that reported `lineage` why it is refused.

        If this node is itself excluded from the cluster, it is muted, and gives no reason. It may run on an
        older copy of its own directory, so the boots that it knows may be outdated.
        """
        dialer_handshakes = dialer.handshakes
        if dialer_handshakes is None or dialer_handshakes.boots.mine != lineage:
            return  # the process that sent the message has ended since
        if not self.boots.is_muted():
            dialer_handshakes.boots.refused(self._node.me, why)

    @property
    def _is_wiped(self) -> bool:
        engine = self._node.engine
        return engine is not None and engine.state.membership.is_empty

    def _is_member(self, peer: PeerId) -> bool:
        """Return whether `peer` is a member. A wiped node has no configuration, and counts the peers that it has met."""
        if self._is_wiped:
            return peer in self.boots.known
        engine = self._node.engine
        return engine is not None and engine.state.membership.is_member(peer)

    # -- the known boots on disk -------------------------------------------------------------------

    def let_take_part(self, peer: PeerId, boot: Boot, then: Callable[[], None]) -> None:
        """Record that `peer` takes part with `boot`, and call `then` when that is durable.

        If that boot runs on a copy of a directory, the original is outdated from here on, and is refused.
        """

        def save_and_continue() -> None:
            self._save()
            then()

        self.boots.takes_part(peer, boot)
        self._node.later(self._node.disk_delay(), save_and_continue)

    def save_soon(self) -> None:
        if not self._is_save_scheduled:
            self._is_save_scheduled = True
            self._node.later(self._node.disk_delay(), self._save)

    def _save(self) -> None:
        self._is_save_scheduled = False
        self._data_dir.keep_known_boots(self.boots.known, took_part=self.boots.took_part, synced=self.boots.synced)
