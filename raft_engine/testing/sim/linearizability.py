"""Checks whether a history of operations on a key-value store is linearizable.

Every operation has the time of its call and, if it was answered, the time of its return.
A history is linearizable if each operation can take effect at one moment between the two, so that
the answers are those of a single register.
An operation without an answer may have taken effect at any moment after its call, or never.
Keys are independent of each other, so each is checked alone (locality, Herlihy and Wing).

The search is bounded. A history that needs more work than allowed is `undecided`, which is not
`ok`.
Times may be wall clock, virtual, or a counter, as long as all come from one clock. Operations that
touch at one instant count as concurrent.

Source: Wing and Gong 1993; Lowe, "Testing for linearizability", 2017; the memo of (operations done,
state) is Lowe's.
"""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

Action = Literal["put", "get", "delete", "cas"]
ABSENT: Final = None
"""The value of a register that was never written, or was deleted."""
WORK_MAX: Final = 2_000_000
"""Steps of the search for each key: some seconds."""


@dataclass(slots=True)
class Operation:
    """One call of a client.

    Attributes:
        argument: The value that "put" and "cas" write.
        expected: The value that "cas" compares with.
        returned: When the answer came, or None if there was no answer.
        result: For "get", the value read, or None if the key did not exist. For "cas", whether it
            wrote. For "delete", whether the key existed, or None if that is unknown.
    """

    process: Hashable
    action: Action
    key: Hashable
    called: float
    returned: float | None = None
    argument: Hashable = None
    expected: Hashable = None
    result: Hashable = None

    def __str__(self) -> str:
        arguments = {"put": f" {self.argument!r}", "cas": f" {self.expected!r} -> {self.argument!r}"}
        what = self.action + arguments.get(self.action, "")
        answer = "never answered" if self.returned is None else f"answered {self.result!r} at {self.returned:g}"
        return f"{self.process}: {what}, called at {self.called:g}, {answer}"


@dataclass(frozen=True)
class Verdict:
    """Whether every key's history is linearizable. If not, `why` names the key and the place."""

    ok: bool
    undecided: bool = False
    key: Hashable = None
    why: str = ""

    def __str__(self) -> str:
        return "linearizable" if self.ok else self.why


def remove_latest[T](operations: list[T], operation: T) -> None:
    """Remove this very object, not an equal one. The search begins with the newest operation."""
    for position in reversed(range(len(operations))):
        if operations[position] is operation:
            del operations[position]
            return


def check(operations: Iterable[Operation], work_max: int = WORK_MAX) -> Verdict:
    """Return whether the history is linearizable. At most `work_max` steps are spent on each
    key.
    """
    keys: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        keys.setdefault(operation.key, []).append(operation)
    for key, of_key in keys.items():
        verdict = _Search(key, of_key).run(work_max)
        if not verdict.ok:
            return verdict
    return Verdict(True)


# -- one key ---------------------------------------------------------------------------------------


_IMPOSSIBLE: Final = object()
"""The register's value after an operation that cannot take effect."""


class _Level(NamedTuple):
    """A point that the search has reached by putting some operations in order.

    Attributes:
        placed_bits: Bit n is set if operation number n is in the order.
        value: What the register holds after these operations.
        untried: The numbers of the operations that are still to be tried as the next one.
    """

    placed_bits: int
    value: Hashable
    untried: Iterator[int]


class _DeadEnd(NamedTuple):
    """An `order` that leaves `value` in the register, and that none of its answered `candidates` can continue."""

    order: list[int]
    value: Hashable
    candidates: list[int]


class _Search:
    """Searches, depth first, for an order in which the operations of one key can have taken effect.

    To place an operation is to append it to that order. The search succeeds when all answered operations
    are placed, and backtracks where no operation fits. An operation's *number* is its position in `_all`,
    so the answered operations have the lowest numbers.

    An operation can be placed next if it fits in two ways:
    - In time: no unplaced operation had returned before it was called. Such operations are the *candidates*.
    - In value: its answer agrees with what the register holds (`_value_after`).
    """

    def __init__(self, key: Hashable, operations: Sequence[Operation]) -> None:
        answered = [item for item in operations if item.returned is not None]
        self._key = key
        self._answered = sorted(answered, key=lambda item: item.called)
        self._unanswered = sorted(_relevant_unanswered(operations, answered), key=lambda item: item.called)
        self._all = [*self._answered, *self._unanswered]
        self._expected_by_unanswered_cas = {item.expected for item in self._unanswered if item.action == "cas"}
        self._remaining = _Remaining(self._answered)
        self._order: list[int] = []
        self._levels = [_Level(0, ABSENT, iter(self._candidates(placed_bits=0)))]
        """One level for the empty order, and one for each placed operation. Python's own stack would be too small."""
        self._explored: set[tuple[int, Hashable]] = set()
        """The `placed_bits` and `value` of each level so far. What can follow depends only on these two,
        so another order that leads to the same pair need not be tried.
        """

    def run(self, work_max: int) -> Verdict:
        """Search for at most `work_max` steps. Each step tries one candidate, or backtracks if none is left."""
        longest = _DeadEnd([], ABSENT, [])
        steps = 0
        while self._remaining.count > 0:
            steps += 1
            if steps > work_max:
                return self._undecided(work_max)
            level = self._levels[-1]
            number = next(level.untried, None)
            if number is not None:
                self._try_to_place(number, level)
                continue
            if len(self._order) >= len(longest.order):
                longest = _DeadEnd(self._order.copy(), level.value, self._remaining.candidates())
            if not self._order:
                return self._not_linearizable(longest)
            self._backtrack()
        return Verdict(True)

    def _try_to_place(self, number: int, level: _Level) -> None:
        """Place an operation and go one level deeper, if it fits the register's value and leads somewhere new."""
        value = _value_after(level.value, self._all[number])
        if value is _IMPOSSIBLE:
            return
        placed_bits = level.placed_bits | (1 << number)
        if (placed_bits, value) in self._explored:
            return
        self._explored.add((placed_bits, value))
        self._order.append(number)
        if self._is_answered(number):
            self._remaining.remove(number)
        self._levels.append(_Level(placed_bits, value, iter(self._candidates(placed_bits))))

    def _backtrack(self) -> None:
        """Undo the placement of the last operation."""
        self._levels.pop()
        number = self._order.pop()
        if self._is_answered(number):
            self._remaining.put_back(number)

    def _is_answered(self, number: int) -> bool:
        return number < len(self._answered)

    def _candidates(self, placed_bits: int) -> list[int]:
        """Return the operations that may come next, the answered ones first."""
        if self._remaining.count == 0:
            return []
        answered = self._remaining.candidates()
        if not self._unanswered:
            return answered
        observers = [self._all[number] for number in answered]
        return answered + self._unanswered_candidates(observers, placed_bits)

    def _unanswered_candidates(self, observers: Sequence[Operation], placed_bits: int) -> list[int]:
        """Return the unplaced unanswered writes that fit in time, and that the next operation could observe.

        A write that nothing observes before the next write need not have happened, so it is not tried.
        The next operation is one of `observers` (the answered candidates) or an unanswered cas:
        - A get observes a write of the value that it has returned.
        - An answered cas, or a delete that reports whether the key existed, may observe any write.
        - An unanswered cas observes a write of the value that it expects.
        """
        first_return = self._remaining.first_return()
        values_read = {item.result for item in observers if item.action == "get"}
        any_write_matters = any(map(_reads_and_writes, observers))
        candidates: list[int] = []
        for number, write in enumerate(self._unanswered, start=len(self._answered)):
            if write.called > first_return:
                break
            value = _written_by(write)
            may_be_observed = any_write_matters or value in values_read or value in self._expected_by_unanswered_cas
            if not may_be_observed:
                continue
            is_placed = (placed_bits >> number) & 1
            if not is_placed:
                candidates.append(number)
        return candidates

    def _undecided(self, work_max: int) -> Verdict:
        counts = f"{len(self._answered)} operations answered, {len(self._unanswered)} open"
        why = f"key {self._key!r}: undecided after {work_max} steps ({counts})"
        return Verdict(False, undecided=True, key=self._key, why=why)

    def _not_linearizable(self, longest: _DeadEnd) -> Verdict:
        ordered = sum(map(self._is_answered, longest.order))
        total = len(self._answered)
        lines = [f"key {self._key!r} is not linearizable: at most {ordered} of {total} answered operations can be ordered"]
        if longest.order:
            lines.append("the last of them:")
            lines += [f"  {self._all[number]}" for number in longest.order[-5:]]
        lines.append(f"then the register holds {longest.value!r}, and one of these would have to be next:")
        lines += [f"  {self._all[number]}" for number in longest.candidates[:8]]
        return Verdict(False, key=self._key, why="\n".join(lines))


class _Remaining:
    """The set of the answered operations that are not placed yet, by number. Numbers are in the order of the calls."""

    def __init__(self, answered: Sequence[Operation]) -> None:
        self.count = len(answered)
        self._remains = [True] * len(answered)
        self._lowest_number = 0
        self._call_times = [item.called for item in answered]
        self._return_times = [_return_time(item) for item in answered]
        self._returns = sorted((time, number) for number, time in enumerate(self._return_times))
        """A heap whose top is a remaining operation. Below the top, it may have removed operations and duplicates."""

    def first_return(self) -> float:
        """Return the earliest time at which a remaining operation returned."""
        time, _number = self._returns[0]
        return time

    def candidates(self) -> list[int]:
        """Return the remaining operations that were called no later than `first_return`."""
        end = bisect_right(self._call_times, self.first_return())
        return [number for number in range(self._lowest_number, end) if self._remains[number]]

    def remove(self, number: int) -> None:
        self._remains[number] = False
        self.count -= 1
        while self._lowest_number < len(self._remains) and not self._remains[self._lowest_number]:
            self._lowest_number += 1
        while self._returns:
            _time, top = self._returns[0]
            if self._remains[top]:
                break
            heapq.heappop(self._returns)

    def put_back(self, number: int) -> None:
        self._remains[number] = True
        self.count += 1
        self._lowest_number = min(self._lowest_number, number)
        heapq.heappush(self._returns, (self._return_times[number], number))


def _return_time(operation: Operation) -> float:
    assert operation.returned is not None
    return operation.returned


def _value_after(value: Hashable, operation: Operation) -> Hashable:
    """Return what the register holds afterwards, or `_IMPOSSIBLE`."""
    action = operation.action
    is_answered = operation.returned is not None
    if action == "put":
        return operation.argument
    if action == "get":
        return value if operation.result == value else _IMPOSSIBLE
    if action == "delete":
        reports_existence = is_answered and operation.result is not None
        existed = value is not ABSENT
        return _IMPOSSIBLE if reports_existence and operation.result != existed else ABSENT
    # The operation is a cas.
    does_write = value == operation.expected
    if not is_answered:
        # An unanswered cas that does not write has no effect, so placing it here would gain nothing.
        return operation.argument if does_write else _IMPOSSIBLE
    if does_write != operation.result:
        return _IMPOSSIBLE
    return operation.argument if does_write else value


def _relevant_unanswered(operations: Sequence[Operation], answered: Sequence[Operation]) -> list[Operation]:
    """Return the unanswered operations that can influence an answer.

    An unanswered read has no influence. An unanswered write has influence only if a read saw its value
    or an unanswered cas expects it. But if some answered write depends on the previous value, all
    unanswered writes are kept.
    """
    writes = [item for item in operations if item.returned is None and item.action != "get"]
    if any(map(_reads_and_writes, answered)):
        return writes
    compared = {item.expected for item in writes if item.action == "cas"}
    observed = {item.result for item in answered if item.action == "get"} | compared
    return [item for item in writes if _written_by(item) in observed]


def _reads_and_writes(operation: Operation) -> bool:
    """Return whether an operation is a write whose answer depends on the value before it."""
    return operation.action == "cas" or (operation.action == "delete" and operation.result is not None)


def _written_by(operation: Operation) -> Hashable:
    return ABSENT if operation.action == "delete" else operation.argument


# -- stale reads -----------------------------------------------------------------------------------


@dataclass(frozen=True)
class StaleRead:
    """A read of the state that one node had applied. The state may be old, but the cluster must
    have had it.

    Attributes:
        reader: One run of one node, during which the state never goes back.
        index: The last entry that was applied.
    """

    reader: Hashable
    key: Hashable
    value: Hashable
    index: int


def check_stale(reads: Iterable[StaleRead], writes: Sequence[tuple[int, Hashable, Hashable]]) -> Verdict:
    """Return whether every read saw the state after a prefix of the log, and no reader saw an
    earlier state than before.

    Args:
        reads: In the order in which each reader answered.
        writes: (index, key, value) of the committed entries, in order; value None is a deletion.
    """
    writes_by_key: dict[Hashable, tuple[list[int], list[Hashable]]] = {}
    for index, key, value in writes:
        indexes, values = writes_by_key.setdefault(key, ([], []))
        indexes.append(index)
        values.append(value)
    last_index_of_reader: dict[Hashable, int] = {}
    for read in reads:
        previous_index = last_index_of_reader.get(read.reader, 0)
        if read.index < previous_index:
            return Verdict(False, key=read.key, why=f"{read.reader} went back from index {previous_index}: {read}")
        last_index_of_reader[read.reader] = read.index
        indexes, values = writes_by_key.get(read.key, ([], []))
        writes_applied = bisect_right(indexes, read.index)
        value_in_log = values[writes_applied - 1] if writes_applied else ABSENT
        if value_in_log != read.value:
            return Verdict(False, key=read.key, why=f"at index {read.index} the log says {value_in_log!r}: {read}")
    return Verdict(True)
