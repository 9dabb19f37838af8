"""A simulated node on a copy of its directory. It is excluded until the other voters have sent what
the copy may lack.

`CopiedDirectory` decides why a node is excluded, and how to answer and judge, as in a real node.
Here, questions and answers pass through the simulated network, so anything may happen between two
answers.
Source: docs/internals/design.md; `lifecycle/copied_directory`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Protocol

from raft_engine.core.copy_confirmation import others_to_tell, voters_to_ask
from raft_engine.core.events import CopyConfirmed, Excluded
from raft_engine.errors import TransportError
from raft_engine.lifecycle.copied_directory import ALONE_S, ASK_AGAIN_S, CopiedDirectory
from raft_engine.runtime.tickets import Tickets
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.sim.faults import Faults
from raft_engine.testing.sim.handshake import Process
from raft_engine.testing.sim.network import SimNetwork
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest, Recollection
from raft_engine.types.ids import Boot, NodeId, PeerId
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import Outcome

ANSWER_MS: Final = 500.0
"""How long the node waits for a voter's answer."""
Heard = Callable[[PeerId, Recollection | None], None]


class Surroundings(Protocol):
    """What the confirmation needs of the simulated cluster."""

    now: float
    faults: Faults
    network: SimNetwork

    @property
    def nodes(self) -> Mapping[NodeId, Host]: ...
    def note(self, what: str, detail: str) -> None: ...


class Host(Process, Protocol):
    """What the confirmation needs of a simulated node."""

    confirming: Confirming | None
    tickets: Tickets
    takes_no_part: bool

    @property
    def simulation(self) -> Surroundings: ...
    def clock(self) -> float: ...
    def forget_copy(self) -> None: ...


class Confirming:
    """Excludes one simulated process while its directory may lack acknowledged data."""

    def __init__(self, node: Host, data_dir: DataDir, boots: Boots) -> None:
        self.directory = CopiedDirectory(data_dir, boots, _travels_otherwise)
        self.since = node.simulation.now
        self.needs_a_person = False
        self._node = node
        self._data_dir = data_dir
        boots.on_refused = lambda _peer, why: node.later(0.0, lambda: self._fence(why))

    @property
    def is_fenced(self) -> bool:
        return bool(self._data_dir.identity.fenced)

    @property
    def is_excluded(self) -> bool:
        return bool(self.directory.excluded)

    def begin(self) -> None:
        """Ask the other voters if this directory is a copy."""
        if self.is_excluded and not self.is_fenced:
            self._node.later(0.0, self._ask_all)

    def _ask_all(self, claims: Boot | None = None) -> None:
        """Ask every voter in the known configurations once. `go_on` runs when a batch of questions
        is answered.

        Args:
            claims: The boot of this node, if the answers of the previous round were sufficient.
        """
        node = self._node
        if node.engine is None or not self.is_excluded or self.is_fenced:
            return
        seen = node.engine.metrics(node.clock())
        answers: dict[PeerId, Recollection] = {}
        asked: set[PeerId] = set()
        waiting: set[PeerId] = set()
        learners = others_to_tell(node.me, self.directory.known(seen)) if claims is not None else set()

        def go_on() -> None:
            whom = (voters_to_ask(node.me, self.directory.known(seen), answers) | learners) - asked
            asked.update(whom)
            waiting.update(whom)
            for peer in sorted(whom):
                self._ask(peer, claims, heard)
            if not whom:
                self._judge(seen, answers, is_alone=not asked, has_claimed=claims is not None)

        def heard(peer: PeerId, answer: Recollection | None) -> None:
            if peer in waiting:
                waiting.discard(peer)
                if answer is not None:
                    answers[peer] = answer
                if not waiting:
                    go_on()

        go_on()

    def _ask(self, peer: PeerId, claims: Boot | None, heard: Heard) -> None:
        simulation = self._node.simulation
        node = self._node
        other = simulation.nodes[peer.node_id]
        start_number = node.start_number

        def ask() -> None:
            if other.handshakes is None or claims is None:
                answer()
            else:
                other.handshakes.let_take_part(node.me, claims, answer)

        def answer() -> None:
            if other.engine is None or other.me != peer or other.confirming is None:
                return
            recollection = other.confirming.directory.recollect(node.me, other.engine.metrics(other.clock()))
            simulation.network.send(simulation.faults, other.node_id, node.node_id, lambda: arrive(recollection))

        def arrive(recollection: Recollection) -> None:
            if node.start_number == start_number:
                node.later(0.0, lambda: heard(peer, recollection))

        simulation.network.send(simulation.faults, node.node_id, other.node_id, lambda: other.later(0.0, ask))
        node.later(ANSWER_MS, lambda: heard(peer, None))

    def _judge(self, seen: RaftMetrics, answers: dict[PeerId, Recollection], *, is_alone: bool, has_claimed: bool) -> None:
        """Act on the answers."""
        node = self._node
        if is_alone and node.simulation.now < self.since + ALONE_S * 1000:
            node.later(ASK_AGAIN_S * 1000, self._ask_all)
            return
        if is_alone and node.handshakes is not None and node.handshakes.accepted_from:
            self.needs_a_person = True  # members that this copy does not know have connected to the node
            return
        verdict = self.directory.judge(seen, answers)
        if verdict.outdated:
            self._fence(verdict.outdated)
        elif verdict.hard_state is None:
            node.later(ASK_AGAIN_S * 1000, self._ask_all)
        elif not is_alone and not has_claimed:
            self._ask_all(self._data_dir.identity.boots[0])
        else:
            node.feed(CopyConfirmed(node.tickets.open(self._confirmed), verdict.hard_state))

    def _confirmed(self, _outcome: Outcome) -> None:
        """Let the node participate: the hard state from the other voters is durable."""
        node = self._node
        node.later(0.0, self._data_dir.confirm_copy)
        node.forget_copy()
        node.simulation.note("copy_confirmed", f"{node.me}")

    def _fence(self, why: str) -> None:
        """Fence this node: another node reported that it runs on an older copy."""
        if self._node.engine is not None and not self.is_fenced:
            self._node.feed(Excluded(why))
            self._data_dir.fence(why)
            self._node.takes_no_part = True
            self._node.simulation.note("fenced", f"{self._node.me} {why}")


async def _travels_otherwise(address: str, request: BootstrapRequest) -> BootstrapReply:
    raise TransportError(f"{address} is not asked for {request} by this way: see `Confirming`")
