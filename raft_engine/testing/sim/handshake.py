"""Decides which process of a node the other nodes accept, by applying the transport's rule to every
simulated message.

Each start of a node (a boot) has an identity. A node accepts an unknown boot only after the same
boot has answered at the member's address. It refuses a boot that does not descend from the newest
known boot (`transport/rollback_detection`). As in a real node, the known boots reach the disk a
little later, so a crash may lose them. Source: docs/internals/design.md, rules 2
and 3; `transport/listener`, `transport/dialing`.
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
        self.boots = Boots(lambda: self.lineage, known, self._keep, took_part=took_part)
        self.accepted_from: dict[PeerId, Process] = {}
        """For each peer, the process that connected last. Answers go back to that process."""
        self._node = node
        self._data_dir = data_dir
        self._is_keeping = False
        self._stale_counts: dict[PeerId, int] = {}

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
        stale = self.boots.why_stale(other.me, theirs.mine, is_unconfirmed=theirs.is_unconfirmed())
        if not stale:
            self._stale_counts.pop(other.me, None)
            self.boots.accepted(other.me)
            return True
        self._stale_counts[other.me] = self._stale_counts.get(other.me, 0) + 1
        if self._stale_counts[other.me] >= STALE_COUNT:
            node.feed(PeerRolledBack(other.me, stale))
        return False

    def accepts(self, dialer: Process, lineage: Lineage) -> bool:
        """Return whether this node accepts a process that reports these starts."""
        peer = dialer.me
        engine = self._node.engine
        is_wiped = engine is not None and engine.state.membership.is_empty
        is_member = engine is not None and (
            peer in self.boots.known if is_wiped else engine.state.membership.is_member(peer)
        )
        if is_member and not self.boots.is_known(peer, lineage):
            found = self._node.ask_address(peer.node_id)
            is_confirmed = is_wiped if found is None else self.boots.is_at_its_address(peer, lineage, *found)
            if not is_confirmed:
                return False
        stale = self.boots.why_stale(peer, lineage, learn=False)
        if stale:
            if dialer.handshakes is not None and dialer.handshakes.boots.mine == lineage and not self.boots.is_muted():
                dialer.handshakes.boots.refused(self._node.me, stale)
            return False
        self.accepted_from[peer] = dialer
        return True

    def accepts_message(self, sender: Process, lineage: Lineage, message: Message) -> bool:
        """Return whether a message from this start of the sender is accepted. Answers must come
        from a process to which this node has connected.
        """
        if isinstance(message, RESPONSES):
            return self.boots.is_known(sender.me, lineage)
        if not self.accepts(sender, lineage):
            return False
        engine = self._node.engine
        is_wiped = engine is not None and engine.state.membership.is_empty
        return not (is_wiped and isinstance(message, VoteRequest)) or self.boots.is_known(sender.me, lineage)

    def let_take_part(self, peer: PeerId, start: Boot, then: Callable[[], None]) -> None:
        """Refuse the directory from which this start of `peer` was copied. Continue with `then`
        when that is durable.
        """

        def keep() -> None:
            self._save()
            then()

        self.boots.takes_part(peer, start)
        self._node.later(self._node.disk_delay(), keep)

    def _keep(self) -> None:
        if not self._is_keeping:
            self._is_keeping = True
            self._node.later(self._node.disk_delay(), self._save)

    def _save(self) -> None:
        self._is_keeping = False
        self._data_dir.keep_known_boots(self.boots.known, took_part=self.boots.took_part)
