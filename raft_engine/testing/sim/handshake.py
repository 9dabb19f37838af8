"""Decides which process of a node the other nodes accept, by applying the transport's rule to every
simulated message.

Each start of a node is a *boot*, and has an identity. A process reports its *lineage*: its own boot,
followed by the earlier boots of its directory. A node accepts an unknown boot only after the same
boot has answered at the member's address. It refuses a *stale* boot, which is one that does not
descend from the newest known boot (`transport/rollback_detection`). As in a real node, the known boots
reach the disk a little later, so a crash may lose them.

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
    def ask_address(self, node_id: NodeId) -> tuple[PeerId, Lineage, bool] | None: ...


class Handshakes:
    """The boots that one process reports for itself, and the boots that it knows of other nodes."""

    def __init__(self, node: Process, data_dir: DataDir) -> None:
        data_dir.name_boot(f"{node.files.random_bits(64):016x}")
        known = {item.peer: item.boot for item in data_dir.identity.known}
        took_part = {item.peer: item.took_part for item in data_dir.identity.known if item.took_part is not None}
        self.lineage: Lineage = data_dir.identity.boots
        """The boots that this process reports for itself."""
        self.boots = Boots(lambda: self.lineage, known, self._save_soon, took_part=took_part)
        self.accepted_from: dict[PeerId, Process] = {}
        """For each peer, the process that connected last. Answers go back to that process."""
        self._node = node
        self._data_dir = data_dir
        self._is_save_scheduled = False
        self._stale_counts: dict[PeerId, int] = {}
        """For each peer, how many dials in a row have found a stale boot at its address."""

    def dial(self, other: Process) -> bool:
        """Connect to the process at another member's address. Return whether both sides accept each
        other.
        """
        node = self._node
        assert other.handshakes is not None
        if not other.handshakes.accepts(node, self.boots.mine):
            return False
        if not self.boots.is_unconfirmed():
            other.handshakes.boots.takes_part(node.me, self.boots.mine[0])
        theirs = other.handshakes.boots
        stale = self.boots.learn_unless_stale(other.me, theirs.mine, is_unconfirmed=theirs.is_unconfirmed())
        if not stale:
            self._stale_counts.pop(other.me, None)
            self.boots.accepted(other.me)
            return True
        self._stale_counts[other.me] = self._stale_counts.get(other.me, 0) + 1
        if self._stale_counts[other.me] >= STALE_COUNT:
            node.feed(PeerRolledBack(other.me, stale))
        return False

    def accepts(self, dialer: Process, lineage: Lineage) -> bool:
        """Accept or refuse a connection from a process that reports `lineage`. Return whether it is accepted.

        An accepted process is recorded in `accepted_from`, and a stale process is told why it is refused.
        """
        peer = dialer.me
        is_unknown_boot_of_member = self._is_member(peer) and not self.boots.is_known(peer, lineage)
        if is_unknown_boot_of_member and not self._is_at_its_address(peer, lineage):
            return False
        stale = self.boots.why_stale(peer, lineage)
        if stale:
            self._tell_refused(dialer, lineage, stale)
            return False
        self.accepted_from[peer] = dialer
        return True

    def _tell_refused(self, dialer: Process, lineage: Lineage, why: str) -> None:
        """Tell the process that reported `lineage` why it is refused.

        An excluded node is muted and tells nothing, because its own knowledge may come from an older copy.
        """
        theirs = dialer.handshakes
        if theirs is None or theirs.boots.mine != lineage:
            return  # the process that sent the message has ended since
        if not self.boots.is_muted():
            theirs.boots.refused(self._node.me, why)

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

    def _is_at_its_address(self, peer: PeerId, lineage: Lineage) -> bool:
        """Probe the peer's address, and return whether this boot answers there. If nothing answers,
        only a wiped node lets the boot pass.
        """
        answer = self._node.ask_address(peer.node_id)
        if answer is None:
            return self._is_wiped
        return self.boots.learn_if_at_its_address(peer, lineage, *answer)

    def accepts_message(self, sender: Process, lineage: Lineage, message: Message) -> bool:
        """Return whether a message from this start of the sender is accepted. Answers must come
        from a process to which this node has connected.
        """
        if isinstance(message, RESPONSES):
            return self.boots.is_known(sender.me, lineage)
        if not self.accepts(sender, lineage):
            return False
        if self._is_wiped and isinstance(message, VoteRequest):
            return self.boots.is_known(sender.me, lineage)
        return True

    def let_take_part(self, peer: PeerId, start: Boot, then: Callable[[], None]) -> None:
        """Record that `peer` participates with the boot `start`, and call `then` when that is durable.
        From now on, the directory from which that boot was copied is refused.
        """

        def save_and_continue() -> None:
            self._save()
            then()

        self.boots.takes_part(peer, start)
        self._node.later(self._node.disk_delay(), save_and_continue)

    def _save_soon(self) -> None:
        if not self._is_save_scheduled:
            self._is_save_scheduled = True
            self._node.later(self._node.disk_delay(), self._save)

    def _save(self) -> None:
        self._is_save_scheduled = False
        self._data_dir.keep_known_boots(self.boots.known, took_part=self.boots.took_part)
