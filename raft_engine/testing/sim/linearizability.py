"""Checks whether a history of operations on a key-value store is linearizable.

Every operation has the time of its call and, if it was answered, the time of its return.
A history is linearizable if each operation can take effect at one moment between the two, so that
the answers are those of a single register.
An operation without an answer may have taken effect at any moment after its call, or never.
Keys are independent of each other, so each is checked alone (locality, Herlihy and Wing).

    history = History()
    write = history.call("alice", "put", "k", now=1.0, argument="a")
    read = history.call("bob", "get", "k", now=1.5)
    history.done(read, now=2.0, result="a")
    verdict = history.check()         # the write has no answer yet: the read may see it
    assert verdict.ok, verdict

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
from dataclasses import dataclass, field
from typing import Final, Literal, TypeVar

T = TypeVar("T")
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


@dataclass
class History:
    """The operations of all clients, in the order of their calls."""

    operations: list[Operation] = field(default_factory=list)

    def call(
        self,
        process: Hashable,
        action: Action,
        key: Hashable,
        now: float,
        *,
        argument: Hashable = None,
        expected: Hashable = None,
    ) -> Operation:
        """Record a call. Without a later `done` or `refused`, it counts as never answered."""
        operation = Operation(process, action, key, now, None, argument, expected)
        self.operations.append(operation)
        return operation

    def done(self, operation: Operation, now: float, result: Hashable = None) -> None:
        """Record the answer of an operation."""
        operation.returned = now
        operation.result = result

    def refused(self, operation: Operation) -> None:
        """Remove an operation that certainly had no effect."""
        remove_latest(self.operations, operation)

    def check(self, work_max: int = WORK_MAX) -> Verdict:
        return check(self.operations, work_max)


def remove_latest(operations: list[T], operation: T) -> None:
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
        search = _Search(of_key, work_max)
        if not search.run():
            return Verdict(False, search.undecided, key, search.explain(key))
    return Verdict(True)


# -- one key ---------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Choice:
    """One step of the search's current path.

    Attributes:
        number: The operation that was placed.
        before: The register's value before that operation.
        others: The candidates that remain to be tried in its place.
    """

    number: int
    before: Hashable
    others: Iterator[int]


class _Search:
    """Searches, depth first, for an order in which the operations of one key can have taken effect.

    To *place* an operation is to append it to that order. The search succeeds when all answered operations
    are placed, and backtracks where no operation fits. An operation's *number* is its position in `all`,
    so the answered operations have the lowest numbers.

    An operation can be placed next if it fits in two ways:
    - In time: no unplaced operation had returned before it was called. Such operations are the *candidates*.
    - In value: its answer agrees with what the register holds (`_step`).

    So the state of the search is `placed` and `state`. `placed_bits`, `answered_placed`, `first_unplaced`
    and `returns` only save scans of `placed`. The last two are lazy: they skip the placed operations when
    they are read, and `_take_back` makes an operation visible in them again.
    """

    def __init__(self, operations: Sequence[Operation], work_max: int) -> None:
        answered = [item for item in operations if item.returned is not None]
        self.answered = sorted(answered, key=lambda item: item.called)
        self.unanswered = sorted(_relevant_unanswered(operations, answered), key=lambda item: item.called)
        self.all = [*self.answered, *self.unanswered]
        self.expected_by_unanswered_cas = {item.expected for item in self.unanswered if item.action == "cas"}
        """The values that an unanswered cas expects."""
        self.call_times = [item.called for item in self.answered]
        self.work_max = work_max
        self.work = 0
        self.undecided = False
        self.placed = bytearray(len(self.all))
        """For each number, 1 if that operation is placed."""
        self.placed_bits = 0
        """The same as `placed`, as an integer that can be kept in a set."""
        self.answered_placed = 0
        self.first_unplaced = 0
        """Every answered operation before this position is placed."""
        self.returns = [(_return_time(item), number) for number, item in enumerate(self.answered)]
        """A heap of (return time, number). Placed operations are removed only when they reach its top."""
        heapq.heapify(self.returns)
        self.best: list[int] = []
        """The longest order that has ended in a dead end, for `explain`."""
        self.stuck: list[Operation] = []
        """The answered operations that could have followed `best` in time, but do not fit."""
        self.state: Hashable = ABSENT
        """The register's value after the placed operations."""
        self.explored: set[tuple[int, Hashable]] = set()
        """Each (`placed_bits`, `state`) that the search has reached. What can follow depends only on these two,
        so another order that leads to the same pair need not be tried.
        """

    def run(self) -> bool:
        """Search, and return whether an order was found.

        This is a recursion with `path` as its stack, because a history may be too long for Python's stack.
        `candidates` has the operations that are still to be tried after `path`. Each turn tries one of them,
        and goes a level deeper if it fits. If none is left, the search continues one level up.
        """
        path: list[_Choice] = []
        candidates = iter(self._candidates())
        while self.answered_placed < len(self.answered):
            self.work += 1
            if self.work > self.work_max:
                self.undecided = True
                return False
            number = next(candidates, None)
            if number is None:
                self._note_dead_end(path)
                if not path:
                    return False
                last_choice = path.pop()
                self._take_back(last_choice)
                candidates = last_choice.others
                continue
            state_before = self.state
            if self._try_to_place(number):
                path.append(_Choice(number, state_before, candidates))
                candidates = iter(self._candidates())
        return True

    def _note_dead_end(self, path: Sequence[_Choice]) -> None:
        """Keep `path` for `explain`, unless an earlier dead end was longer."""
        if len(path) >= len(self.best):
            self.best = [choice.number for choice in path]
            self.stuck = [self.answered[number] for number in self._answered_candidates()]

    def _try_to_place(self, number: int) -> bool:
        """Place an operation if it fits the register's value and leads somewhere new. Return whether it was placed."""
        state_after = _step(self.state, self.all[number])
        if state_after is _IMPOSSIBLE:
            return False
        bits_after = self.placed_bits | (1 << number)
        if (bits_after, state_after) in self.explored:
            return False
        self.explored.add((bits_after, state_after))
        self.state = state_after
        self.placed[number] = 1
        self.placed_bits = bits_after
        if number < len(self.answered):
            self.answered_placed += 1
        return True

    def _take_back(self, choice: _Choice) -> None:
        """Undo the placement of the last operation."""
        number = choice.number
        self.state = choice.before
        self.placed[number] = 0
        self.placed_bits &= ~(1 << number)
        if number < len(self.answered):
            self.answered_placed -= 1
            self.first_unplaced = min(self.first_unplaced, number)
            # The heap may still have this item. That is harmless, because only its earliest time is used.
            heapq.heappush(self.returns, (_return_time(self.answered[number]), number))

    def _first_return(self) -> float:
        """Return the earliest time at which an unplaced operation returned.

        An operation that was called after that time must follow the one that returned, so it cannot come next.
        """
        while self.returns and self.placed[self.returns[0][1]]:
            heapq.heappop(self.returns)
        return_time, _number = self.returns[0]
        return return_time

    def _answered_candidates(self) -> list[int]:
        """Return the unplaced answered operations that were called no later than `_first_return`."""
        while self.first_unplaced < len(self.answered) and self.placed[self.first_unplaced]:
            self.first_unplaced += 1
        end = bisect_right(self.call_times, self._first_return())
        return [number for number in range(self.first_unplaced, end) if not self.placed[number]]

    def _candidates(self) -> list[int]:
        """Return the operations that may come next: first the answered operations, then the
        unanswered operations that an answered operation could observe.
        """
        if self.answered_placed == len(self.answered):
            return []
        candidates = self._answered_candidates()
        if not self.unanswered:
            return candidates
        observers = [self.answered[number] for number in candidates]
        return candidates + self._unanswered_candidates(observers)

    def _unanswered_candidates(self, observers: Sequence[Operation]) -> list[int]:
        """Return the unplaced unanswered writes that fit in time, and that the next operation could observe.

        A write that nothing observes before the next write need not have happened, so it is not tried.
        The next operation is one of `observers` (the answered candidates) or an unanswered cas:
        - A get observes a write of the value that it has returned.
        - An answered cas, or a delete that reports whether the key existed, may observe any write.
        - An unanswered cas observes a write of the value that it expects.
        """
        first_return = self._first_return()
        values_read = {item.result for item in observers if item.action == "get"}
        any_write_matters = any(map(_reads_and_writes, observers))
        candidates: list[int] = []
        for number, write in enumerate(self.unanswered, start=len(self.answered)):
            if write.called > first_return:
                break
            value = _written_by(write)
            may_be_observed = any_write_matters or value in values_read or value in self.expected_by_unanswered_cas
            if may_be_observed and not self.placed[number]:
                candidates.append(number)
        return candidates

    def explain(self, key: Hashable) -> str:
        """Return why `run` found no order: it ran out of steps, or even its longest order came to a dead end."""
        answered_count = len(self.answered)
        if self.undecided:
            counts = f"{answered_count} operations answered, {len(self.unanswered)} open"
            return f"key {key!r}: undecided after {self.work_max} steps ({counts})"
        state: Hashable = ABSENT
        for number in self.best:
            state = _step(state, self.all[number])
        ordered = sum(number < answered_count for number in self.best)
        lines = [
            f"key {key!r} is not linearizable: at most {ordered} of {answered_count} answered operations can be ordered"
        ]
        if self.best:
            lines.append("the last of them:")
            lines += [f"  {self.all[number]}" for number in self.best[-5:]]
        lines.append(f"then the register holds {state!r}, and one of these would have to be next:")
        lines += [f"  {operation}" for operation in self.stuck[:8]]
        return "\n".join(lines)


_IMPOSSIBLE: Final = object()
"""The state after an operation that cannot take effect."""


def _return_time(operation: Operation) -> float:
    assert operation.returned is not None
    return operation.returned


def _step(state: Hashable, operation: Operation) -> Hashable:
    """Return what the register holds afterwards, or `_IMPOSSIBLE`."""
    action = operation.action
    is_answered = operation.returned is not None
    if action == "put":
        return operation.argument
    if action == "get":
        return state if operation.result == state else _IMPOSSIBLE
    if action == "delete":
        reports_existence = is_answered and operation.result is not None
        existed = state is not ABSENT
        return _IMPOSSIBLE if reports_existence and operation.result != existed else ABSENT
    # The operation is a cas.
    does_write = state == operation.expected
    if not is_answered:
        # An unanswered cas that does not write has no effect, so placing it here would gain nothing.
        return operation.argument if does_write else _IMPOSSIBLE
    if does_write != operation.result:
        return _IMPOSSIBLE
    return operation.argument if does_write else state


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
