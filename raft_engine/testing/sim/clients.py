"""Simulated clients, which write and read a few keys and record the answers.

The history is what a linearizability checker needs: when each operation was called, when it was
answered, and with what result. An operation without an answer may have taken effect at any time, or
never. A refused operation had no effect, and is removed from the history.

A client sometimes sends a write with an unknown outcome again, with the same idempotency key, until
the outcome is known. It gives up after a few tries, or when a try reaches a stopped node.
Source: Jepsen (histories); dissertation 6.3 (idempotency) and 6.4 (reads).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, cast

from raft_engine.core.events import ClientWrite, ClientWritesRequested, ReadsRequested
from raft_engine.kv.commands import Applied, Condition, ConditionFailed, encode_delete, encode_put
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.linearizability import Action, Operation, StaleRead, check_stale, remove_latest
from raft_engine.testing.sim.linearizability import check as check_linearizable
from raft_engine.testing.sim.node import SimNode
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, RefusalCode, WriteOutcome

CLIENTS: Final = 8
KEYS: Final = tuple(f"k{number}" for number in range(5))
READ_WAIT_MS: Final = 1000.0
_WORK_MAX: Final = 20_000
"""Steps of the checker for each key: a fraction of a second of real time."""
_NEVER_APPENDED: Final = {
    RefusalCode.NOT_LEADER,
    RefusalCode.NO_LEADER,
    RefusalCode.NO_QUORUM,
    RefusalCode.OVERLOADED,
    RefusalCode.TRANSFER_IN_PROGRESS,
}
"""A write that was refused with one of these codes was never appended."""
_TRIES_MAX: Final = 4
_UNKNOWN_INDEX: Final = 0
"""The index of a write whose position in the log is unknown."""


@dataclass(slots=True)
class ClientOperation:
    """One call of a client.

    Attributes:
        kind: `put`, `get`, `delete` or `cas`.
        mode: For a read, `index`, `lease` or `stale`.
        expected: The value that a cas compares with. None means that the key must not exist.
        result: For a get, the value or None. For a cas, whether it wrote. Otherwise True.
        returned_at: When the answer came, or None if there was no answer.
        index: The position in the log at which a write was decided, or the applied index of a read.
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
    index: int = _UNKNOWN_INDEX
    start_number: int = 0


class _Stored(NamedTuple):
    """The value and revision of a key, as a read returned them."""

    value: str
    revision: int


class _Write(NamedTuple):
    """A write as the history describes it (see `ClientOperation`), and the encoded command as `data`."""

    kind: str
    data: bytes
    value: str | None = None
    expected: str | None = None


class _PendingWrite(NamedTuple):
    """A write that is in the history, with what each try to send it needs."""

    operation: ClientOperation
    number: int
    data: bytes
    tries_max: int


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
    """The `Users` of the bundled key-value store."""

    def __init__(self, simulation: SimCluster) -> None:
        self.history: list[ClientOperation] = []
        self.acknowledged: dict[int, LogId] = {}
        """The position in the log of each acknowledged write, by the write's number."""
        self.acknowledged_index = 0
        """The highest index of an acknowledged write."""
        self.reads = 0
        self._simulation = simulation
        self._write_chance = simulation.chaos.stream("writes")
        self._read_chance = simulation.chaos.stream("reads")
        self._retry_chance = simulation.chaos.stream("retries")
        self._write_count = 0
        self._leader = NodeId(1)
        """The leader that a refusal named last."""
        self._last_read: dict[str, _Stored | None] = {}
        """The last linearizable read of each key, which the next cas expects. None means that the key was absent."""

    # -- writing -----------------------------------------------------------------------------------

    def write(self, node: SimNode | None = None) -> None:
        chance = self._write_chance
        key = chance.choice(KEYS)
        client = chance.randrange(CLIENTS)
        roll = chance.random()
        node = node or self._simulation.choose_node(self._leader, chance)
        self._write_count += 1
        number = self._write_count
        idempotency_key = f"w{number}".encode() if chance.random() < 0.5 else None
        write = self._choose_write(roll, key, f"v{number}", idempotency_key)
        operation = ClientOperation(client, write.kind, key, write.value, write.expected, self._simulation.now, node.node_id)
        if node.engine is None:
            return
        self.history.append(operation)
        tries_max = 1 if idempotency_key is None else _TRIES_MAX
        self._send(_PendingWrite(operation, number, write.data, tries_max), node, try_number=1)

    def _choose_write(self, roll: float, key: str, value: str, idempotency_key: bytes | None) -> _Write:
        """Return a delete, a cas or a put, depending on `roll`. A cas expects the last read of its key."""
        if roll < 0.08:
            return _Write("delete", encode_delete(key.encode(), None, idempotency_key))
        if roll < 0.25 and key in self._last_read:
            stored = self._last_read[key]
            condition = Condition(absent=True) if stored is None else Condition(stored.revision)
            data = encode_put(key.encode(), value.encode(), condition, idempotency_key)
            return _Write("cas", data, value, expected=None if stored is None else stored.value)
        return _Write("put", encode_put(key.encode(), value.encode(), None, idempotency_key), value)

    def _send(self, write: _PendingWrite, node: SimNode, try_number: int) -> None:
        """Send a write to a running node. After a refusal, drop the write, try again, or leave its outcome unknown."""

        def answered(outcome: WriteOutcome | Refusal) -> None:
            if isinstance(outcome, WriteOutcome):
                self._record_acknowledgement(write.operation, write.number, outcome)
                return
            # The refusal of a later try proves nothing, because an earlier try may have taken effect.
            had_no_effect = try_number == 1 and outcome.code in _NEVER_APPENDED
            if had_no_effect:
                remove_latest(self.history, write.operation)
                if outcome.leader is not None:
                    self._leader = outcome.leader
            elif try_number < write.tries_max:
                self._schedule_retry(write, try_number + 1)

        ticket = node.tickets.open_write(answered)
        node.feed(ClientWritesRequested([ClientWrite(ticket, write.data)]))

    def _schedule_retry(self, write: _PendingWrite, try_number: int) -> None:
        chance = self._retry_chance
        node = self._simulation.choose_node(self._leader, chance)

        def retry() -> None:
            if node.engine is not None:
                self._send(write, node, try_number)

        self._simulation.at(chance.random() * 300.0, retry)

    def _record_acknowledgement(self, operation: ClientOperation, number: int, outcome: WriteOutcome) -> None:
        """Record the first answer to a write, and report an answer that this kind of write cannot have."""
        if operation.returned_at is not None:
            return
        result = outcome.result
        operation.returned_at = self._simulation.now
        operation.index = _index_of_write(outcome)
        self.acknowledged[number] = outcome.log_id
        self.acknowledged_index = max(self.acknowledged_index, outcome.log_id.index)
        if operation.kind == "cas":
            operation.result = isinstance(result, Applied)
            is_possible = isinstance(result, Applied | ConditionFailed)
        else:
            operation.result = True
            is_possible = isinstance(result, Applied)
        if not is_possible:
            self._simulation.violated(f"client history: a {operation.kind} was answered with {result}")

    # -- reading -----------------------------------------------------------------------------------

    def read(self, node: SimNode | None = None) -> None:
        chance = self._read_chance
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
            self._answer_read(operation, node)
            return
        acknowledged_before = self.acknowledged_index
        asked_at = self._simulation.now

        def answered(outcome: Outcome) -> None:
            if not isinstance(outcome, ReadOutcome):
                return
            if mode == "lease" and self._simulation.lease_is_void(asked_at):
                return  # a clock has jumped, so the lease guarantees nothing
            self.reads += 1
            if outcome.index < acknowledged_before:
                self._simulation.violated(
                    f"client history: a read by {mode} saw {outcome.index} after {acknowledged_before} was acknowledged"
                )
            self._answer_read(operation, node)

        ticket = node.tickets.open(answered)
        node.feed(ReadsRequested([ticket], mode == "lease", READ_WAIT_MS))

    def _answer_read(self, operation: ClientOperation, node: SimNode) -> None:
        """Answer a read from the node's store, and add it to the history."""
        store = node.machine.inner
        assert isinstance(store, MemoryStore)
        item = store.get(operation.key.encode())
        stored = None if item is None else _Stored(value=item[0].decode(), revision=item[1])
        operation.result = None if stored is None else stored.value
        operation.index = node.machine.last_applied.index
        operation.start_number = node.start_number
        operation.returned_at = self._simulation.now
        self.history.append(operation)
        if operation.mode != "stale":
            self._last_read[operation.key] = stored

    # -- checking the whole history ----------------------------------------------------------------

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
        self._check_real_time_order()
        self._check_reads_against_log(writes)
        operations = [_as_operation(item) for item in self.history if item.mode != "stale"]
        verdict = check_linearizable(operations, _WORK_MAX)
        assert verdict.ok or verdict.undecided, f"client history: {verdict}"

    def _check_real_time_order(self) -> None:
        """Check that no operation took effect before one that was over when it was called."""
        for operation, predecessor in _with_predecessors(self.history):
            predecessor_index = _index_or_zero(predecessor)
            # A read may see the same index as its predecessor, but a write needs a new one.
            least_index = predecessor_index if operation.kind == "get" else predecessor_index + 1
            assert operation.index >= least_index, (
                f"client history: {operation} took effect before {predecessor}, which was over when it was called"
            )

    def _check_reads_against_log(self, writes: list[tuple[int, str, str | None]]) -> None:
        """Check that each read returned the value that its key had at the read's index.

        `check_stale` checks that, so every read is passed to it as a `StaleRead`, even a linearizable one.
        It also demands that the reads with the same `reader` never go back to a lower index:
        - Stale reads have the same reader if the same process has served them.
        - Each linearizable read gets a reader of its own, which exempts it from that demand.
          `_check_real_time_order` checks the order of those reads.

        Args:
            writes: (index, key, value) of the applied writes, in order.
        """
        stale_reads = []
        linearizable_reads = []
        for number, operation in enumerate(self.history):
            if operation.mode == "stale":
                process = ("stale", operation.node, operation.start_number)
                stale_reads.append(StaleRead(process, operation.key, operation.result, operation.index))
            elif operation.kind == "get":
                linearizable_reads.append(StaleRead(("other", number), operation.key, operation.result, operation.index))
        for reads in (stale_reads, linearizable_reads):
            verdict = check_stale(reads, writes)
            assert verdict.ok, f"client history: {verdict}"


def _with_predecessors(history: list[ClientOperation]) -> Iterator[tuple[ClientOperation, ClientOperation | None]]:
    """Yield each operation that must fit the real-time order, with its predecessor, in the order of the answers.

    Of all operations that were answered before an operation was called, its predecessor has the highest index.
    An answer at the very instant of the call does not count as before it.
    """
    answered = sorted(filter(_must_fit_real_time_order, history), key=_answer_time)
    # Item n is the operation with the highest index among the first n of `answered`.
    highest_of_first: list[ClientOperation | None] = [None]
    for operation in answered:
        highest = highest_of_first[-1]
        highest_of_first.append(operation if operation.index > _index_or_zero(highest) else highest)
    for operation in answered:
        answers_before_call = bisect_left(answered, operation.invoked_at, key=_answer_time)
        yield operation, highest_of_first[answers_before_call]


def _answer_time(operation: ClientOperation) -> float:
    assert operation.returned_at is not None
    return operation.returned_at


def _index_or_zero(operation: ClientOperation | None) -> int:
    return 0 if operation is None else operation.index


def _index_of_write(outcome: WriteOutcome) -> int:
    """Return the position in the log at which a write was decided, or `_UNKNOWN_INDEX`."""
    result = outcome.result
    if isinstance(result, Applied):
        return result.revision
    if isinstance(result, ConditionFailed) and result.duplicate:
        return _UNKNOWN_INDEX  # this answers the retry of a cas that failed at an earlier position
    return outcome.log_id.index


def _must_fit_real_time_order(operation: ClientOperation) -> bool:
    """Return whether the operation is linearizable and its place in the log is known."""
    if operation.returned_at is None or operation.mode == "stale":
        return False
    return operation.kind == "get" or operation.index != _UNKNOWN_INDEX


def _as_operation(operation: ClientOperation) -> Operation:
    action: Action = cast("Action", operation.kind)
    result = operation.result if action in {"get", "cas"} else None
    return Operation(
        process=operation.client,
        action=action,
        key=operation.key,
        called=operation.invoked_at,
        returned=operation.returned_at,
        argument=operation.value,
        expected=operation.expected,
        result=result,
    )
