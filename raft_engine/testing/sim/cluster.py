"""A simulated cluster without its actors: virtual time, the nodes, their links and the trace."""

from __future__ import annotations

import hashlib
import heapq
import random
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Container
from typing import Final

from raft_engine.config import Config
from raft_engine.core.commands import Command
from raft_engine.core.events import MessageReceived, PeerConnected, PeerLost, PeerReplaced
from raft_engine.testing.sim.faults import Chaos, Faults, Part, Way
from raft_engine.testing.sim.handshake import Process
from raft_engine.testing.sim.invariants import Checks
from raft_engine.testing.sim.network import SimNetwork
from raft_engine.testing.sim.node import Died, Machines, Notice, SimNode
from raft_engine.types.entry import Entry
from raft_engine.types.ids import Lineage, NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.messages import RESPONSES, AppendRequest, Message, SnapshotChunk

TRACE_LINES: Final = 400
BLOCKED_MS: Final = 5000.0
"""How long a direction of a link stays blocked after it has dropped a large packet. TCP repeats that packet,
and delivers nothing after it, until it gives up the connection.
"""


class SimCluster(ABC):
    """The cluster that clients, operators and faults act on. `Simulation` adds these actors, and
    the nodes.

    `chaos` supplies the random streams, and numbers and counts the faults. It leaves out the faults whose
    numbers (*serials*) are in `without`. A node's `engine` is None while the node is down.

    In the handshake of a connection, a process reports its lineage, and its peer may refuse it (`sim/handshake.py`). A
    node's `handshakes` is None while the node is down, and always if `Faults.exchanges_starts` is off. A running node
    without handshakes accepts every peer and every message, and answers no probe of its address.
    """

    def __init__(
        self, seed: int, config: Config, faults: Faults, without: Container[int], workload: Machines | None
    ) -> None:
        self.seed = seed
        self.config = config
        self.faults = faults
        self.workload = workload
        self.now = 0.0
        self.trace: deque[str] = deque(maxlen=TRACE_LINES)
        self.trace_hash = hashlib.sha256()
        self.counters: dict[str, int] = {}
        self.chaos = Chaos(seed, without, lambda: self.now)
        self.network = SimNetwork(self.chaos, lambda: self.now, self.at)
        self.checks = Checks(self)
        self.addresses: dict[NodeId, NodeAddress] = {}
        self.nodes: dict[NodeId, SimNode] = {}
        """The machine at each node's address."""
        self.clones: list[SimNode] = []
        """Second processes of nodes, at other addresses."""
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._scheduled_count = 0
        """Breaks ties in the queue, so that actions of the same time run in the order of their scheduling."""
        self._violation = ""
        self._leases_void_until = float("-inf")

    @property
    def committed(self) -> list[Entry]:
        """The committed log from index 1, as far as it was seen."""
        return self.checks.committed

    def at(self, delay_ms: float, action: Callable[[], None]) -> None:
        """Do `action` after `delay_ms` of virtual time."""
        self._scheduled_count += 1
        heapq.heappush(self._queue, (self.now + delay_ms, self._scheduled_count, action))

    def repeat(self, name: str, rate: float, action: Callable[[], None]) -> None:
        """Run `action` about `rate` times a second until the faults end, at times from the random stream `name`."""
        times = self.chaos.stream(name)

        def happen() -> None:
            if not self.chaos.is_over:
                self.at(times.expovariate(rate) * 1000, happen)
                action()

        if rate > 0:
            self.at(times.expovariate(rate) * 1000, happen)

    def _advance(self, until: float) -> None:
        """Run the scheduled actions up to the time `until`."""
        queue = self._queue
        while queue and queue[0][0] <= until:
            self.now, _, action = heapq.heappop(queue)
            action()
            assert not self._violation, self._violation
        self.now = until

    # -- records -----------------------------------------------------------------------------------

    def note(self, what: str, detail: str) -> None:
        """Add a line to the trace, and count it under `what`."""
        line = f"{self.now:10.2f} {what} {detail}"
        self.trace.append(line)
        self.trace_hash.update(line.encode())
        self.counters[what] = self.counters.get(what, 0) + 1

    def note_fault(self, serial: int, kind: str, *parts: Part, lasts_ms: float = 0.0) -> None:
        """Tell `chaos` about a fault that has happened, and add the fault to the trace."""
        self.note(kind, self.chaos.note(serial, kind, *parts, lasts_ms=lasts_ms).detail)

    def note_loss(self, node: SimNode, way: Way) -> None:
        """Add to the trace that a node has lost its data."""
        self.note("lost_data", f"{node.me} {way}")

    @abstractmethod
    def record(self, node: SimNode, event: Notice, commands: list[Command]) -> None:
        """Record what a node did with an event."""

    def violated(self, what: str) -> None:
        """Record a broken guarantee, for callers whose exceptions would be swallowed.

        The first violation is raised when the current action has returned.
        """
        self._violation = self._violation or what

    def void_leases(self) -> None:
        """Ignore lease reads for a while, because a clock has jumped and leases need clocks that
        run at the same rate.
        """
        self._leases_void_until = self.now + 3 * self.config.election_timeout_max_ms

    def lease_is_void(self, since: float | None = None) -> bool:
        """Return whether a clock jump excuses a lease read that began at `since` (by default now)."""
        return (self.now if since is None else since) < self._leases_void_until

    # -- nodes -------------------------------------------------------------------------------------

    def leader(self) -> SimNode | None:
        """Return the leader of the highest term."""
        leading = [node for node in self.nodes.values() if node.engine is not None and node.engine.is_leader]
        return max(leading, key=lambda node: node.state.term, default=None)

    def any_node(self, dice: random.Random) -> SimNode:
        return self.nodes[NodeId(dice.randint(1, len(self.nodes)))]

    def choose_node(self, last_leader: NodeId, dice: random.Random) -> SimNode:
        """Return the node that a client asks: the last leader that it knows, or a random node."""
        anybody = self.any_node(dice)  # drawn in either case, so that both use the random stream alike
        return self.nodes[last_leader] if dice.random() < 0.5 else anybody

    def boot(self, node: SimNode) -> None:
        """Start a process on the node's disk. If the start fails, the node stays down."""
        restored = node.start()
        if restored is None:
            if node.broken:
                self.note("refuses_to_start", f"{node.me} {node.broken}")
            return
        self.note("boot", f"{node.me} {restored.hard_state.vote} last {restored.last}")
        node.begin(restored)
        self.reconnect_all()

    def restart(self, node: SimNode) -> None:
        """Start a node that is down, unless an operator is working on it or it refuses to start."""
        if node.engine is None and not node.under_repair and not node.broken:
            self.boot(node)

    def crash(self, node: SimNode, *, power: bool, how: str = "") -> None:
        """End a process at once. With `power`, any part of the unsynced data is lost as well.

        Args:
            how: The cause for the trace, by default `power` or `killed`. A node passes `crash_at_disk_call`
                when it dies in a call to its disk. Only after that kind of crash is a restart scheduled here.
        """
        if how == "crash_at_disk_call":
            self._crash_at_disk_call(node, power=power)
        elif power:
            self._lose_power(node)
            self._end(node, how or "power")
        else:
            self._end(node, how or "killed")

    def _crash_at_disk_call(self, node: SimNode, *, power: bool) -> None:
        """End a process that has died in a call to its disk, and restart it within a second."""
        if power:
            self._lose_power(node)
            # `sim/nemesis` counted this fault as `crash_at_disk_call` when it scheduled it. Count the power loss too.
            self.chaos.count("power_loss")
        self._end(node, "crash_at_disk_call")
        if not node.under_repair:
            self.at(node.dice.random() * 1000, lambda: self.restart(node))

    def _lose_power(self, node: SimNode) -> None:
        has_torn_write = node.lose_power(node.dice)
        if has_torn_write:
            self.chaos.count("torn_write")

    def crash_for(self, node: SimNode, down_ms: float, *, power: bool) -> None:
        """Crash the node, and start it again after `down_ms`."""
        self.crash(node, power=power)
        self.at(down_ms, lambda: self.restart(node))

    def stop(self, node: SimNode) -> None:
        """End a process as an operator does."""
        self._end(node, "stopped")

    def failed(self, node: SimNode, reason: str) -> None:
        """End the process of an engine that has failed, and restart it soon unless an operator is working on it."""
        self.note("engine_failed", f"{node.me} {reason}")
        self._end(node, "failed")
        if not node.under_repair:
            self.at(200 + node.dice.random() * 1500, lambda: self.restart(node))

    def _end(self, node: SimNode, how: str) -> None:
        was_running = node.engine is not None
        node.end()
        self.note("end", f"{node.me} {how}")
        if was_running:
            self.record(node, Died(how), [])
        for other in self.nodes.values():
            other.feed(PeerLost(node.me, "connection reset"))

    # -- links -------------------------------------------------------------------------------------

    def _dial(self) -> None:
        """Keep redialing unreachable nodes, as transports do, and find out which node answers."""
        self.reconnect_all()
        self.at(float(self.config.reconnect_backoff_max_ms), self._dial)

    def reconnect_all(self) -> None:
        """Tell every node which of its peers it can reach."""
        for node in (*self.nodes.values(), *self.clones):
            if node.engine is not None:
                self._reconnect(node)

    def _reconnect(self, node: SimNode) -> None:
        """Tell `node` which peers it can reach."""
        for peer in _peers_to_dial(node):
            if self._can_reach(node, self.nodes[peer.node_id]):
                self._connect(node, peer)
                if node.engine is None:  # it has died while it handled the connection
                    return

    def _can_reach(self, node: SimNode, other: SimNode) -> bool:
        """Return whether `node` can open a connection to a running process of another node."""
        if node.node_id == other.node_id or other.engine is None:
            return False
        return self.network.linked(node.node_id, other.node_id) and node.can_connect and other.can_connect

    def _connect(self, node: SimNode, peer: PeerId) -> None:
        """Connect `node` to a reachable peer, or tell it that another incarnation runs at the peer's address."""
        at_address = self.nodes[peer.node_id]
        if at_address.me != peer:
            node.feed(PeerReplaced(peer, at_address.me.incarnation))
            return
        if peer in node.state.connected:
            return
        is_accepted = node.handshakes is None or node.handshakes.dial(at_address)
        if is_accepted:
            node.feed(PeerConnected(peer))

    def answers_at_address(self, node_id: NodeId, asker: SimNode) -> tuple[PeerId, Lineage, bool] | None:
        """Return what `asker` learns when it probes the address of `node_id`, or None if no process answers.

        Returns:
            The peer that runs there, its lineage, and whether it runs on a copy of a data directory that
            is not confirmed yet.
        """
        node = self.nodes[node_id]
        is_paused = self.now < node.paused_until
        if node.handshakes is None or is_paused:
            return None
        is_reachable = self.network.linked(asker.node_id, node_id) and node.can_connect and asker.can_connect
        if not is_reachable:
            return None
        boots = node.handshakes.boots
        if asker.handshakes is not None:
            node.handshakes.remind(asker.me, asker.handshakes.boots.held_against(node_id))
        return node.me, boots.mine, boots.is_unconfirmed()

    def send(self, node: SimNode, target: PeerId, message: Message) -> None:
        """Send a message to one incarnation of a node. Drop the message if another incarnation runs there."""
        recipient = self._recipient(node, target, message)
        if recipient.me != target or recipient.engine is None:
            return
        start_number_when_sent = recipient.start_number
        event = MessageReceived(node.me, message)
        lineage = node.handshakes.boots.mine if node.handshakes is not None else ()
        opens_connection = node.handshakes is not None and not isinstance(message, RESPONSES)
        reports = node.handshakes.boots.held_against(target.node_id) if node.handshakes and opens_connection else ()

        def arrive() -> None:
            if recipient.start_number != start_number_when_sent:
                return  # the process has ended, and its connections with it
            if recipient.handshakes is not None:
                recipient.handshakes.remind_once(node.me, lineage, reports)
            if recipient.handshakes is None or recipient.handshakes.accepts_message(node, lineage, message):
                recipient.feed(event)

        if _is_large(message) and self._link_drops_large_packets(node, self.nodes[target.node_id]):
            self._block_direction(node.node_id, target.node_id)
        self.network.send(self.faults, node.node_id, target.node_id, arrive, message)

    def _recipient(self, sender: SimNode, target: PeerId, message: Message) -> Process:
        """Return the process that gets a message.

        A request goes to the target's address. A response goes to the process that connected to the
        sender, which may be a clone at another address.
        """
        at_address = self.nodes[target.node_id]
        if sender.handshakes is not None and isinstance(message, RESPONSES):
            return sender.handshakes.accepted_from.get(target, at_address)
        return at_address

    def _link_drops_large_packets(self, one: SimNode, other: SimNode) -> bool:
        return self.now < max(one.drops_large_until, other.drops_large_until)

    def _block_direction(self, sender: NodeId, target: NodeId) -> None:
        """Cut one direction of a link for `BLOCKED_MS`, unless it is cut already."""
        direction = (sender, target)
        if direction not in self.network.cut:
            reopen = self.network.close([direction])
            self.at(BLOCKED_MS, reopen)


def _peers_to_dial(node: SimNode) -> list[PeerId]:
    """Return the members. A wiped node knows no members, and dials the peers that it has met."""
    members = node.state.membership.members()
    if not members and node.handshakes is not None:
        return sorted(node.handshakes.boots.known)
    return sorted(members)


def _is_large(message: Message) -> bool:
    if isinstance(message, AppendRequest):
        return bool(message.entries)
    return isinstance(message, SnapshotChunk)
