"""Excludes a simulated node that runs on a copy of its directory, until the other voters confirm the copy.

The confirmation takes two rounds of questions. The first round only asks the other voters what they
know. If their answers suffice, the second round asks again and *claims* this boot (this start of the
node). A voter stores the claim before it answers, and from then on refuses the original directory.

`CopiedDirectory` decides why a node is excluded, and how to answer and judge, as in a real node.
The asking is simulated here, so that any fault may happen between two answers. Unlike a real node, a
simulated node with a wiped log does not ask the peers that it has met who the voters are.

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
OnAnswer = Callable[[PeerId, Recollection | None], None]
"""Gets a peer's answer, or None when the time for the answer is over."""


class Surroundings(Protocol):
    """What the confirmation needs of the simulated cluster."""

    now: float
    faults: Faults
    network: SimNetwork

    @property
    def nodes(self) -> Mapping[NodeId, ConfirmingNode]: ...
    def note(self, what: str, detail: str) -> None: ...


class ConfirmingNode(Process, Protocol):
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

    def __init__(self, node: ConfirmingNode, data_dir: DataDir, boots: Boots) -> None:
        self.directory = CopiedDirectory(data_dir, boots, _never_called)
        self.since = node.simulation.now
        """When this process started."""
        self.needs_a_person = False
        """Whether the copy cannot be confirmed without an operator."""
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

    def _ask_all(self, claimed_boot: Boot | None = None) -> None:
        """Run one round: ask each voter once, and then judge the answers.

        An answer may name a newer configuration with further voters. So the questions go out in batches,
        until no voter is left to ask.

        Args:
            claimed_boot: None in the first round, and this node's boot in the second.
        """
        node = self._node
        if node.engine is None or not self.is_excluded or self.is_fenced:
            return
        own_metrics = node.engine.metrics(node.clock())
        answers: dict[PeerId, Recollection] = {}
        asked: set[PeerId] = set()
        awaited: set[PeerId] = set()
        has_claimed = claimed_boot is not None
        # Learners may become voters, so they must store the claim too.
        learners = others_to_tell(node.me, self.directory.configurations(own_metrics)) if has_claimed else set()

        def ask_next_batch() -> None:
            voters = voters_to_ask(node.me, self.directory.configurations(own_metrics), answers)
            batch = (voters | learners) - asked
            if not batch:
                self._judge(own_metrics, answers, is_alone=not asked, has_claimed=has_claimed)
                return
            asked.update(batch)
            awaited.update(batch)
            for peer in sorted(batch):
                self._ask(peer, claimed_boot, on_answer)

        def on_answer(peer: PeerId, answer: Recollection | None) -> None:
            if peer not in awaited:
                return  # a duplicate, a late answer, or the timeout after an answer
            awaited.remove(peer)
            if answer is not None:
                answers[peer] = answer
            if not awaited:
                ask_next_batch()

        ask_next_batch()

    def _ask(self, peer: PeerId, claimed_boot: Boot | None, on_answer: OnAnswer) -> None:
        """Send one question through the network, and pass its answer or its timeout to `on_answer`."""
        simulation = self._node.simulation
        node = self._node
        other = simulation.nodes[peer.node_id]
        start_number = node.start_number

        def receive_question() -> None:
            if other.handshakes is None or claimed_boot is None:
                answer()
            else:
                other.handshakes.let_take_part(node.me, claimed_boot, answer)  # stores the claim, then answers

        def answer() -> None:
            if other.engine is None or other.me != peer or other.confirming is None:
                return
            recollection = other.confirming.directory.recollect(node.me, other.engine.metrics(other.clock()))
            simulation.network.send(simulation.faults, other.node_id, node.node_id, lambda: receive_answer(recollection))

        def receive_answer(recollection: Recollection) -> None:
            if node.start_number == start_number:
                node.later(0.0, lambda: on_answer(peer, recollection))

        simulation.network.send(simulation.faults, node.node_id, other.node_id, lambda: other.later(0.0, receive_question))
        node.later(ANSWER_MS, lambda: on_answer(peer, None))

    def _judge(
        self, own_metrics: RaftMetrics, answers: dict[PeerId, Recollection], *, is_alone: bool, has_claimed: bool
    ) -> None:
        """End a round: fence the node, begin again later, begin the second round, or confirm the copy.

        Args:
            is_alone: The copy knows no other voter. It then waits for `ALONE_S`, in case one connects.
        """
        node = self._node
        if is_alone and node.simulation.now < self.since + ALONE_S * 1000:
            node.later(ASK_AGAIN_S * 1000, self._ask_all)
            return
        if is_alone and node.handshakes is not None and node.handshakes.accepted_from:
            self.needs_a_person = True  # members that this copy does not know have connected to the node
            return
        verdict = self.directory.judge(own_metrics, answers)
        if verdict.outdated:
            self._fence(verdict.outdated)
        elif verdict.hard_state is None:  # the answers do not suffice yet
            node.later(ASK_AGAIN_S * 1000, self._ask_all)
        elif not is_alone and not has_claimed:  # a node that is alone has nobody to send a claim to
            self._ask_all(claimed_boot=self._data_dir.identity.boots[0])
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


async def _never_called(address: str, request: BootstrapRequest) -> BootstrapReply:
    """Stand in for the transport of `CopiedDirectory`, which is not used because `Confirming` does the asking."""
    raise TransportError(f"{address} is not asked for {request} by this way: see `Confirming`")
