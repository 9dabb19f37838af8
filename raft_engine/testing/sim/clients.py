"""Simulated clients, which write and read a few keys and record the answers.

The history is what a linearizability checker needs: when each operation was called, when it was
answered, and with what result. An operation without an answer may have taken effect at any time, or
never. A refused operation had no effect, and is removed from the history.

A client sometimes sends a write with an unknown outcome again, with the same idempotency key, until
the outcome is known.
Source: Jepsen (histories); dissertation 6.3 (idempotency) and 6.4 (reads).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Protocol, cast

from raft_engine.core.events import ClientWrite, ClientWritesRequested, ReadsRequested
from raft_engine.kv.commands import Applied, Condition, ConditionFailed, encode_delete, encode_put
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.linearizability import Action, Operation, StaleRead, check, check_stale, remove_latest
from raft_engine.testing.sim.node import SimNode
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, RefusalCode, WriteOutcome

CLIENTS: Final = 8
KEYS: Final = tuple(f"k{number}" for number in range(5))
READ_WAIT_MS: Final = 1000.0
_WORK_MAX: Final = 20_000
"""Steps of the checker for each key: a fraction of a second of real time."""
_NOT_DONE: Final = {
    RefusalCode.NOT_LEADER,
    RefusalCode.NO_LEADER,
    RefusalCode.NO_QUORUM,
    RefusalCode.OVERLOADED,
    RefusalCode.TRANSFER_IN_PROGRESS,
}
"""A write that was refused with one of these codes was never appended."""
_TRIES_MAX: Final = 4


@dataclass(slots=True)
class ClientOperation:
    """One call of a client.

    Attributes:
        kind: `put`, `get`, `delete` or `cas`.
        mode: For a read, `index`, `lease` or `stale`.
        expected: The value that a cas compares with. None means that the key must not exist.
        result: For a get, the value or None. For a cas, whether it wrote. Otherwise True.
        returned_at: When the answer came, or None if there was no answer.
        index: The revision of a write, or the applied index of a read.
        start_number: Which start of its node served a read.
    """

    client: int
    kind: str
    key: str
    value: str | None
    expected: str | None
    invoked_at: float
    node: NodeId
    mode: str = ""
    returned_at: float | None = None
    result: str | bool | None = None
    index: int = 0
    start_number: int = 0


class Users(Protocol):
    """All clients of the cluster."""

    acknowledged: dict[int, LogId]
    """The position in the log of each acknowledged write, by the write's number."""
    reads: int

    def write(self, node: SimNode | None = None) -> None:
        """Send a write to `node`, or to the node that a client would choose."""

    def read(self, node: SimNode | None = None) -> None:
        """Send a read."""

    def check(self) -> None:
        """Check all answers together.

        Raises:
            AssertionError: The answers contradict each other.
        """


class Clients:
    """All clients of the cluster."""

    def __init__(self, simulation: SimCluster) -> None:
        self.history: list[ClientOperation] = []
        self.acknowledged: dict[int, LogId] = {}
        """The position in the log of each acknowledged write, by the write's number."""
        self.acknowledged_index = 0
        self.reads = 0
        self._simulation = simulation
        self._writing = simulation.chaos.stream("writes")
        self._reading = simulation.chaos.stream("reads")
        self._retrying = simulation.chaos.stream("retries")
        self._numbers = 0
        self._leader = NodeId(1)
        self._last_read: dict[str, tuple[str, int] | None] = {}

    # -- writing -----------------------------------------------------------------------------------

    def write(self, node: SimNode | None = None) -> None:
        chance = self._writing
        key = chance.choice(KEYS)
        client = chance.randrange(CLIENTS)
        roll = chance.random()
        node = node or self._simulation.choose_node(self._leader, chance)
        self._numbers += 1
        number = self._numbers
        value = f"v{number}"
        identity = f"w{number}".encode() if chance.random() < 0.5 else None
        kind = "put"
        expected = None
        known = self._last_read.get(key)
        if roll < 0.08:
            kind = "delete"
            data = encode_delete(key.encode(), None, identity)
        elif roll < 0.25 and key in self._last_read:
            kind = "cas"
            expected = known[0] if known is not None else None
            condition = Condition(known[1]) if known is not None else Condition(absent=True)
            data = encode_put(key.encode(), value.encode(), condition, identity)
        else:
            data = encode_put(key.encode(), value.encode(), None, identity)
        now = self._simulation.now
        operation = ClientOperation(client, kind, key, None if kind == "delete" else value, expected, now, node.node_id)
        self.history.append(operation)
        self._submit(operation, number, data, node, 0 if identity is not None else _TRIES_MAX)

    def _submit(self, operation: ClientOperation, number: int, data: bytes, node: SimNode, tried: int) -> None:
        """Send a write that was already sent `tried` times. At `_TRIES_MAX`, the write is not retried."""
        is_first = tried in {0, _TRIES_MAX}
        if node.engine is None:
            if is_first:
                remove_latest(self.history, operation)
            return

        def answered(outcome: WriteOutcome | Refusal) -> None:
            if isinstance(outcome, WriteOutcome):
                self._done(operation, number, outcome)
            elif is_first and outcome.code in _NOT_DONE:
                remove_latest(self.history, operation)
                if outcome.leader is not None:
                    self._leader = outcome.leader
            elif tried + 1 < _TRIES_MAX:
                chance = self._retrying
                again = self._simulation.choose_node(self._leader, chance)
                self._simulation.at(chance.random() * 300.0, lambda: self._submit(operation, number, data, again, tried + 1))

        ticket = node.tickets.open_write(answered)
        node.feed(ClientWritesRequested([ClientWrite(ticket, data)]))

    def _done(self, operation: ClientOperation, number: int, outcome: WriteOutcome) -> None:
        if operation.returned_at is not None:
            return
        result = outcome.result
        operation.returned_at = self._simulation.now
        operation.index = result.revision if isinstance(result, Applied) else outcome.log_id.index
        self.acknowledged[number] = outcome.log_id
        self.acknowledged_index = max(self.acknowledged_index, outcome.log_id.index)
        if isinstance(result, ConditionFailed) and result.duplicate:
            # The cas failed at its first position in the log, and the answer does not name that
            # position.
            operation.index = 0
        is_cas = operation.kind == "cas"
        operation.result = isinstance(result, Applied) or not is_cas
        if not (isinstance(result, Applied) or (is_cas and isinstance(result, ConditionFailed))):
            self._simulation.violated(f"client history: a {operation.kind} was answered with {result}")

    # -- reading -----------------------------------------------------------------------------------

    def read(self, node: SimNode | None = None) -> None:
        chance = self._reading
        key = chance.choice(KEYS)
        client = chance.randrange(CLIENTS)
        roll = chance.random()
        node = node or self._simulation.choose_node(self._leader, chance)
        if node.engine is None:
            return
        if roll < 0.45:
            mode = "lease"
        elif roll < 0.9:
            mode = "index"
        else:
            mode = "stale"
        operation = ClientOperation(client, "get", key, None, None, self._simulation.now, node.node_id, mode)
        if mode == "stale":
            self._see(operation, node)
            return
        floor = self.acknowledged_index
        asked_at = self._simulation.now

        def answered(outcome: Outcome) -> None:
            if not isinstance(outcome, ReadOutcome):
                return
            if mode == "lease" and self._simulation.lease_is_void(asked_at):
                return  # a clock has jumped, so the lease guarantees nothing
            self.reads += 1
            if outcome.index < floor:
                self._simulation.violated(
                    f"client history: a read by {mode} saw {outcome.index} after {floor} was acknowledged"
                )
            self._see(operation, node)

        ticket = node.tickets.open(answered)
        node.feed(ReadsRequested([ticket], mode == "lease", READ_WAIT_MS))

    def _see(self, operation: ClientOperation, node: SimNode) -> None:
        """Answer a read from the node's store, and add it to the history."""
        store = node.machine.inner
        assert isinstance(store, MemoryStore)
        item = store.get(operation.key.encode())
        operation.result = None if item is None else item[0].decode()
        operation.index = node.machine.last_applied.index
        operation.start_number = node.start_number
        operation.returned_at = self._simulation.now
        self.history.append(operation)
        if operation.mode != "stale":
            self._last_read[operation.key] = None if item is None else (item[0].decode(), item[1])

    # -- their replies, as a whole -----------------------------------------------------------------

    def check(self) -> None:
        """Check that the answers fit one register for each key, and that every read saw a state of
        the cluster.

        The log gives the order of the writes. All answers must fit this order in real time (strict
        serializability, over all keys at once).

        Then a checker that does not know the log tests each key for linearizability. That checker
        may give up if there are too many orders to try, because the order of the log has already
        been tested.

        Raises:
            AssertionError: The answers contradict each other or the log.
        """
        writes = [
            (index, key.decode(), None if value is None else value.decode())
            for index, key, value in self._simulation.checks.writes()
        ]
        self._fit_the_log()
        stale = []
        other = []
        for number, item in enumerate(self.history):
            if item.mode == "stale":
                stale.append(StaleRead(("stale", item.node, item.start_number), item.key, item.result, item.index))
            elif item.kind == "get":
                other.append(StaleRead(("other", number), item.key, item.result, item.index))
        for reads in (stale, other):
            verdict = check_stale(reads, writes)
            assert verdict.ok, f"client history: {verdict}"
        answered = [_as_operation(item) for item in self.history if item.mode != "stale"]
        verdict = check(answered, _WORK_MAX)
        assert verdict.ok or verdict.undecided, f"client history: {verdict}"

    def _fit_the_log(self) -> None:
        """Check that an operation which was answered before another operation was called has taken
        effect before that other operation.
        """
        floor = 0
        last = None
        calls = [(item.invoked_at, 1, number) for number, item in enumerate(self.history) if _is_placed(item)]
        ends = [(item.returned_at or 0.0, 0, number) for number, item in enumerate(self.history) if _is_placed(item)]
        # Operations that touch at one instant are concurrent: an end at the time of a call counts
        # after the call.
        floors: dict[int, tuple[int, ClientOperation | None]] = {}
        for _time, is_call, number in sorted([*calls, *ends], key=lambda event: (event[0], -event[1], event[2])):
            item = self.history[number]
            if is_call:
                floors[number] = floor, last
                continue
            before, other = floors[number]
            least = before if item.kind == "get" else before + 1
            assert item.index >= least, (
                f"client history: {item} took effect before {other}, which was over when it was called"
            )
            if item.index > floor:
                floor = item.index
                last = item


def _is_placed(operation: ClientOperation) -> bool:
    """Return whether the operation's place in the log is known."""
    return (
        operation.returned_at is not None and operation.mode != "stale" and (operation.index > 0 or operation.kind == "get")
    )


def _as_operation(operation: ClientOperation) -> Operation:
    action: Action = cast("Action", operation.kind)
    result = operation.result if action in {"get", "cas"} else None
    times = (operation.invoked_at, operation.returned_at)
    return Operation(operation.client, action, operation.key, *times, operation.value, operation.expected, result)
