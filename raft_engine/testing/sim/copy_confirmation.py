"""Excludes a simulated node that runs on a copy of its directory, until the other voters confirm the copy.

The confirmation takes two rounds of questions. The first round only asks the other voters what they
know. If their answers suffice, the second round asks again and claims this boot. A voter stores the claim before it
answers, and from then on refuses the original directory.

`CopiedDirectory` decides why a node is excluded, and how to answer and judge, as in a real node.
The asking is simulated here, so that any fault may happen between two answers. Unlike a real node, a
simulated node with a wiped log does not ask the peers that it has met who the voters are.

Source: docs/internals/design.md; `lifecycle/copied_directory`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from raft_engine.config import Config
from raft_engine.core.copy_confirmation import others_to_tell, voters_to_ask
from raft_engine.core.events import CopyConfirmed, Excluded
from raft_engine.errors import TransportError
from raft_engine.lifecycle.copied_directory import ALONE_S, ASK_AGAIN_S, CopiedDirectory
from raft_engine.runtime.tickets import Tickets
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.sim.faults import Faults
from raft_engine.testing.sim.handshake import Process
from raft_engine.testing.sim.network import SimNetwork
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest, Recollection
from raft_engine.types.ids import Boot, NodeId, PeerId
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import Outcome
from raft_engine.types.synced import Synced

ANSWER_MS: Final = 500.0
"""How long the node waits for a voter's answer."""
OnAnswer = Callable[[PeerId, Recollection | None], None]
"""Gets a peer's answer, or None when the time for the answer is over."""


class Surroundings(Protocol):
    """What the confirmation needs of the simulated cluster."""

    now: float
    config: Config
    faults: Faults
    network: SimNetwork

    @property
    def nodes(self) -> Mapping[NodeId, ConfirmingNode]: ...
    def note(self, what: str, detail: str) -> None: ...
    def violated(self, what: str) -> None: ...


class ConfirmingNode(Process, Protocol):
    """What the confirmation needs of a simulated node."""

    confirming: Confirming | None
    tickets: Tickets
    takes_no_part: bool
    set_back_as: PeerId | None

    @property
    def simulation(self) -> Surroundings: ...
    def clock(self) -> float: ...
    def guarded[T](self, action: Callable[[], T]) -> T | None: ...
    def forget_copy(self) -> None: ...


@dataclass
class _Round:
    """One round of questions.

    Attributes:
        own_metrics: The state of the asking node when the round began.
        claimed_boot: None in the first round, and the boot of the asking node in the second.
        learners: The learners that are asked besides the voters.
        awaited: The asked peers that have neither answered nor timed out.
    """

    own_metrics: RaftMetrics
    claimed_boot: Boot | None
    learners: set[PeerId] = field(default_factory=set)
    asked: set[PeerId] = field(default_factory=set)
    awaited: set[PeerId] = field(default_factory=set)
    answers: dict[PeerId, Recollection] = field(default_factory=dict)


class Confirming:
    """Excludes one simulated process while its directory may lack acknowledged data."""

    def __init__(self, node: ConfirmingNode, data_dir: DataDir, boots: Boots) -> None:
        self.directory = CopiedDirectory(data_dir, boots, _never_called, AddressBook())
        self.since = node.simulation.now
        """When this process started."""
        self.needs_a_person = False
        """Whether the copy cannot be confirmed without an operator."""
        self._node = node
        self._data_dir = data_dir
        boots.on_refused = lambda _peer, why: node.later(0.0, lambda: self._fence(why))
        boots.on_reminded = self._on_reminded
        boots.allows_reversion = lambda: node.simulation.config.allow_log_reversion

    @property
    def is_fenced(self) -> bool:
        return bool(self._data_dir.identity.fenced)

    @property
    def is_excluded(self) -> bool:
        return bool(self.directory.excluded)

    def begin(self) -> None:
        """Ask the other voters if this directory is a copy."""
        if self.is_excluded and not self.is_fenced:
            self._node.later(0.0, self._begin_round)

    def recollect(self, asker: PeerId) -> Recollection:
        """Return this node's answer to a question. Its engine must run."""
        node = self._node
        assert node.engine is not None
        return self.directory.recollect(asker, node.engine.metrics(node.clock()), node.simulation.config)

    def _on_reminded(self, witness: PeerId, reports: tuple[Synced, ...]) -> None:
        """Exclude the node if it lacks what it once reported. Only a node whose disk was set back may find that."""
        node = self._node
        if node.engine is None:
            return
        metrics = node.engine.metrics(node.clock())
        if not node.guarded(lambda: self.directory.notice_image(witness, reports, metrics)):
            return
        why = self.directory.excluded
        if node.set_back_as != node.me:
            node.simulation.violated(f"only an image is taken for one: {node.me} finds that {why}")
        node.simulation.note("image_noticed", f"{node.me} {why}")
        node.takes_no_part = True
        self.since = node.simulation.now
        node.feed(Excluded(why))
        self.begin()

    def _begin_round(self, claimed_boot: Boot | None = None) -> None:
        """Begin a round, in which each voter is asked once.

        Args:
            claimed_boot: None in the first round, and this node's boot in the second.
        """
        node = self._node
        if node.engine is None or not self.is_excluded or self.is_fenced:
            return
        this_round = _Round(node.engine.metrics(node.clock()), claimed_boot)
        if claimed_boot is not None:
            # Learners may become voters, so they must store the claim too.
            this_round.learners = others_to_tell(node.me, self.directory.configurations(this_round.own_metrics))
        self._continue_round(this_round)

    def _continue_round(self, this_round: _Round) -> None:
        """Ask the peers that were not asked yet, or end the round if no peer is left.

        This is repeated after each batch of answers, which may name a newer configuration with further voters.
        """
        own_configurations = self.directory.configurations(this_round.own_metrics)
        voters = voters_to_ask(self._node.me, own_configurations, this_round.answers)
        unasked = (voters | this_round.learners) - this_round.asked
        if not unasked:
            self._end_round(this_round)
            return
        this_round.asked.update(unasked)
        this_round.awaited.update(unasked)
        for peer in sorted(unasked):
            self._ask(peer, this_round.claimed_boot, partial(self._record_answer, this_round))

    def _record_answer(self, this_round: _Round, peer: PeerId, answer: Recollection | None) -> None:
        """Record an answer or a timeout (None), and continue the round if it was the last one awaited."""
        if peer not in this_round.awaited:
            return  # a duplicate, a late answer, or the timeout after an answer
        this_round.awaited.remove(peer)
        if answer is not None:
            this_round.answers[peer] = answer
        if not this_round.awaited:
            self._continue_round(this_round)

    def _ask(self, peer: PeerId, claimed_boot: Boot | None, on_answer: OnAnswer) -> None:
        """Send one question through the network, and pass its answer or its timeout to `on_answer`.

        `receive_question` and `answer` run in the peer's process, and then `receive_answer` runs in this one.
        The timeout is never cancelled, so `on_answer` gets it even after an answer.
        """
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
            recollection = other.confirming.recollect(node.me)
            simulation.network.send(simulation.faults, other.node_id, node.node_id, lambda: receive_answer(recollection))

        def receive_answer(recollection: Recollection) -> None:
            if node.start_number == start_number:  # the process that asked still runs
                node.later(0.0, lambda: on_answer(peer, recollection))

        simulation.network.send(simulation.faults, node.node_id, other.node_id, lambda: other.later(0.0, receive_question))
        node.later(ANSWER_MS, lambda: on_answer(peer, None))

    def _end_round(self, this_round: _Round) -> None:
        """Act on the answers, unless the node knows no other voter and must wait.

        Such a node waits for `ALONE_S`, in case a member connects.
        """
        node = self._node
        is_alone = not this_round.asked
        if is_alone and node.simulation.now < self.since + ALONE_S * 1000:
            self._begin_again_later()
        elif is_alone and node.handshakes is not None and node.handshakes.accepted_from:
            self.needs_a_person = True  # members that this copy does not know have connected to the node
        else:
            self._act_on_answers(this_round)

    def _act_on_answers(self, this_round: _Round) -> None:
        """Fence the node, begin again later, begin the second round, or confirm the copy."""
        node = self._node
        is_first_round = this_round.claimed_boot is None
        verdict = self.directory.judge(this_round.own_metrics, this_round.answers)
        if verdict.outdated:
            self._fence(verdict.outdated)
        elif verdict.hard_state is None:  # the answers do not suffice yet
            self._begin_again_later()
        elif is_first_round and this_round.asked:  # without peers, no claim is needed
            own_boot = self._data_dir.identity.boots[0]
            self._begin_round(claimed_boot=own_boot)
        else:
            node.feed(CopyConfirmed(node.tickets.open(self._confirmed), verdict.hard_state))

    def _begin_again_later(self) -> None:
        self._node.later(ASK_AGAIN_S * 1000, self._begin_round)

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
