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
    for key, found in keys.items():
        search = _Search(found, work_max)
        if not search.succeeds():
            return Verdict(False, search.undecided, key, search.explain(key))
    return Verdict(True)


# -- one key ---------------------------------------------------------------------------------------


@dataclass(slots=True)
class _Choice:
    """An operation that was placed, and the alternatives that remain to be tried."""

    number: int
    before: Hashable
    others: Iterator[int]


class _Search:
    """Places the operations of one key one after the other. Backtracks where none fits."""

    def __init__(self, operations: Sequence[Operation], work_max: int) -> None:
        answered = [item for item in operations if item.returned is not None]
        self.known = sorted(answered, key=lambda item: item.called)
        self.open = sorted(_that_matter(operations, answered), key=lambda item: item.called)
        self.all = [*self.known, *self.open]
        self.compared = {item.expected for item in self.open if item.action == "cas"}
        self.called = [item.called for item in self.known]
        self.work_max = work_max
        self.work = 0
        self.undecided = False
        self.placed = bytearray(len(self.all))
        self.done = 0
        self.bits = 0
        self.first = 0
        """Every answered operation before this position is placed."""
        self.returns = [(_end(item), number) for number, item in enumerate(self.known)]
        heapq.heapify(self.returns)
        self.best: list[int] = []
        self.stuck: list[Operation] = []
        self.state: Hashable = ABSENT

    def succeeds(self) -> bool:
        seen: set[tuple[int, Hashable]] = set()
        path: list[_Choice] = []
        candidates = iter(self._candidates())
        while self.done < len(self.known):
            self.work += 1
            if self.work > self.work_max:
                self.undecided = True
                return False
            number = next(candidates, None)
            if number is None:
                if len(path) >= len(self.best):
                    self.best = [choice.number for choice in path]
                    self.stuck = [self.known[number] for number in self._answered_candidates()]
                if not path:
                    return False
                choice = path.pop()
                self._take_back(choice.number)
                self.state = choice.before
                candidates = choice.others
                continue
            after = _step(self.state, self.all[number])
            if after is _IMPOSSIBLE or (self.bits | 1 << number, after) in seen:
                continue
            path.append(_Choice(number, self.state, candidates))
            self._place(number)
            self.state = after
            seen.add((self.bits, after))
            candidates = iter(self._candidates())
        return True

    def _place(self, number: int) -> None:
        self.placed[number] = 1
        self.bits |= 1 << number
        if number < len(self.known):
            self.done += 1

    def _take_back(self, number: int) -> None:
        self.placed[number] = 0
        self.bits &= ~(1 << number)
        if number < len(self.known):
            self.done -= 1
            self.first = min(self.first, number)
            heapq.heappush(self.returns, (_end(self.known[number]), number))

    def _first_return(self) -> float:
        """Return when the first unplaced answered operation returned. The next operation to place
        must have been called before that time.
        """
        while self.returns and self.placed[self.returns[0][1]]:
            heapq.heappop(self.returns)
        return self.returns[0][0]

    def _answered_candidates(self) -> list[int]:
        while self.first < len(self.known) and self.placed[self.first]:
            self.first += 1
        end = bisect_right(self.called, self._first_return())
        return [number for number in range(self.first, end) if not self.placed[number]]

    def _candidates(self) -> list[int]:
        """Return the operations that may come next: first the answered operations, then the
        unanswered operations that an answered operation could observe.
        """
        if self.done == len(self.known):
            return []
        found = self._answered_candidates()
        if not self.open:
            return found
        upto = self._first_return()
        looking = [self.known[number] for number in found]
        wanted = {item.result for item in looking if item.action == "get"}
        any_change = any(map(_reads_and_writes, looking))
        for number in range(len(self.known), len(self.all)):
            item = self.all[number]
            if item.called > upto:
                break
            leaves = _written_by(item)
            # An unanswered write that no read observes before the next write need not have
            # happened.
            if not self.placed[number] and (any_change or leaves in wanted or leaves in self.compared):
                found.append(number)
        return found

    def explain(self, key: Hashable) -> str:
        if self.undecided:
            return f"key {key!r}: undecided after {self.work_max} steps ({len(self.known)} operations answered, {len(self.open)} open)"
        state: Hashable = ABSENT
        for number in self.best:
            state = _step(state, self.all[number])
        last = [f"  {self.all[number]}" for number in self.best[-5:]]
        next_ones = [f"  {item}" for item in self.stuck[:8]]
        placed = sum(number < len(self.known) for number in self.best)
        verdict = (
            f"key {key!r} is not linearizable: at most {placed} of {len(self.known)} answered operations can be ordered"
        )
        ordered = ["the last of them:", *last] if last else []
        stuck = f"then the register holds {state!r}, and one of these would have to be next:"
        return "\n".join([verdict, *ordered, stuck, *next_ones])


_IMPOSSIBLE: Final = object()
"""The state after an operation that cannot take effect."""


def _end(operation: Operation) -> float:
    assert operation.returned is not None
    return operation.returned


def _step(state: Hashable, operation: Operation) -> Hashable:
    """Return what the register holds afterwards, or `_IMPOSSIBLE`."""
    action = operation.action
    answered = operation.returned is not None
    if action == "put":
        return operation.argument
    if action == "get":
        return state if operation.result == state else _IMPOSSIBLE
    if action == "delete":
        looked = answered and operation.result is not None
        existed = state is not ABSENT
        return _IMPOSSIBLE if looked and operation.result != existed else ABSENT
    writes = state == operation.expected
    if not answered:
        # without effect, the operation does not matter
        return operation.argument if writes else _IMPOSSIBLE
    if writes != operation.result:
        return _IMPOSSIBLE
    return operation.argument if writes else state


def _that_matter(operations: Sequence[Operation], answered: Sequence[Operation]) -> list[Operation]:
    """Return the unanswered operations that can influence an answer.

    An unanswered read has no influence. If all answered operations are reads, a write that no read
    saw need not have happened.
    """
    found = [item for item in operations if item.returned is None and item.action != "get"]
    if any(map(_reads_and_writes, answered)):
        return found
    compared = {item.expected for item in found if item.action == "cas"}
    seen = {item.result for item in answered if item.action == "get"} | compared
    return [item for item in found if _written_by(item) in seen]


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
    at: dict[Hashable, tuple[list[int], list[Hashable]]] = {}
    for index, key, value in writes:
        indexes, values = at.setdefault(key, ([], []))
        indexes.append(index)
        values.append(value)
    latest: dict[Hashable, int] = {}
    for read in reads:
        before = latest.get(read.reader, 0)
        if read.index < before:
            return Verdict(False, key=read.key, why=f"{read.reader} went back from index {before}: {read}")
        latest[read.reader] = read.index
        indexes, values = at.get(read.key, ([], []))
        position = bisect_right(indexes, read.index)
        value = values[position - 1] if position else ABSENT
        if value != read.value:
            return Verdict(False, key=read.key, why=f"at index {read.index} the log says {value!r}: {read}")
    return Verdict(True)
