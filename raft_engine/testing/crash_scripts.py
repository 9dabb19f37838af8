"""The parts of a crash test: a kind of store, a script of calls on it, and the states it may hold
at each moment.
`crash_points` runs them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from raft_engine.storage.files import Files
from raft_engine.testing.sim.disk import SimDisk, Step

DATA: Final = Path("/data")
"""Where a subject keeps its files. `/data` exists and is empty when the subject is opened for the
first time."""


@dataclass(frozen=True)
class Call[S, V]:
    """One call of a script.

    `S` is the type of an open store, and `V` that of a view: all that a store holds, as a value that can be compared.

    Attributes:
        do: Makes the call, and returns the store for the next call.
        stages: Takes the store's previous content, and returns in order what the store may hold if
            the call is interrupted. The last stage is the content after the call has returned.
        is_promise: Whether everything done so far must be durable once the call has returned.
    """

    name: str
    do: Callable[[S], S]
    stages: Callable[[V], Sequence[V]]
    is_promise: bool = False


@dataclass(frozen=True)
class Script[S, V]:
    """A sequence of calls. The store is opened on an empty directory, or on the files that
    `prepare` writes.
    """

    name: str
    calls: Sequence[Call[S, V]]
    prepare: Callable[[Files], None] | None = None
    before: V | None = None
    """What the store holds after `prepare`. None means the content of a store in an empty directory."""


@dataclass(frozen=True)
class Subject[S, V]:
    """A kind of store, and how to read it.

    Attributes:
        open: Starts the store, as after a crash. Whatever the store shows from then on must be
            durable.
        look: Returns everything that the store holds.
        blank: The content of a store in an empty directory.
        agrees: Compares a found state with an expected state.
        after_start: Takes the content of a store, and returns its content after a restart.
        is_checked: Returns whether the store must notice an altered byte in the file with this
            path.
        go_on: Returns further calls for a store with this content. After the last call, everything
            must be durable.
        refuses_after_failure: Whether the store must refuse all changes after one of its calls has
            failed. If so, one of the calls of `go_on` must then raise.
    """

    open: Callable[[Files], S]
    look: Callable[[S], V]
    close: Callable[[S], None]
    blank: V
    go_on: Callable[[V], Sequence[Call[S, V]]]
    agrees: Callable[[V, V], bool] = lambda found, expected: found == expected
    after_start: Callable[[V], V] = lambda held: held
    is_checked: Callable[[str], bool] = lambda _path: True
    refuses_after_failure: bool = True


@dataclass
class Recording[V]:
    """What a script did without a crash. The lists of calls count the opening of the store as call 0.

    Attributes:
        start: The disk before the first step of `journal`.
        journal: Every change and sync of the disk.
        ends: For each call, the length of the journal when the call had returned.
        stages: For each call, what the store may hold during it; see `Call.stages`.
        promises: For each call, its `Call.is_promise`.
        closed: The disk after the store was closed properly.
    """

    start: SimDisk
    journal: list[Step] = field(default_factory=list)
    ends: list[int] = field(default_factory=list)
    stages: list[Sequence[V]] = field(default_factory=list)
    promises: list[bool] = field(default_factory=list)
    closed: SimDisk = field(default_factory=SimDisk)

    @property
    def final(self) -> V:
        """The content of the store after the last recorded call."""
        return self.stages[-1][-1]

    def completed(self, steps_done: int) -> int:
        """Return how many calls have returned when `steps_done` steps of the journal are done."""
        return sum(end <= steps_done for end in self.ends)

    def legal(self, calls_returned: int, before: V) -> list[V]:
        """Return the states that are allowed when `calls_returned` calls have returned and the next one
        may have begun. `before` is the content before the opening.

        The oldest allowed state is that after the last promise. Every stage of a later call is allowed too.
        """
        last_promise = max((number for number in range(calls_returned) if self.promises[number]), default=None)
        if last_promise is None:
            views = [before]
            first_unpromised = 0
        else:
            views = [self.stages[last_promise][-1]]
            first_unpromised = last_promise + 1
        for stages in self.stages[first_unpromised : calls_returned + 1]:
            views += [stage for stage in stages if stage not in views]
        return views
