"""Paces long work in a thread: snapshots, digests, backups, scans and deletions.

Such work competes with clients for the GIL, the CPUs and the disk. The work runs at full speed
while no engine of this process serves clients, for example on an idle node, during a restore, or in
a program without an engine. Otherwise the work pauses after each step. The pauses grow while the
engines report delays, and shrink while they report none. Source: CockroachDB paces its backups by
the measured delay of its scheduler.

A delay is a timer or a sync of the log that is more than 4 ms late. Stale reads bypass the engine,
so the pacer does not see them.

If there has been no report for 50 ms, the work does not pause. Otherwise each step is followed by a
pause of 0.25 to 9 times the step's duration. Each report of a late timer or sync doubles that
factor, and each report without such a delay reduces the factor by a tenth.

A read of the whole state pauses for no longer than it works (`ReadPacer`). While a caller waits for it (`awaited`), it
pauses only after a step that has read from the disk, because a saturated disk would stall the writes. Such a read also
shows that it makes progress (`is_reading`), so that a client can tell a large state from a node that hangs.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import ClassVar, Final

from raft_engine.common.system.durable import blocks_read

IDLE_AFTER_S: Final = 0.05
"""After this time without a write or a read, the node counts as idle."""
DELAY_S: Final = 0.004
"""A timer or a sync that is later than this counts as delayed. Timers are exact to 1 ms."""
STEP_MIN_S: Final = 0.001
"""Shorter steps are added up, because a pause has its own cost."""
PAUSE_MAX_S: Final = 0.05
FACTOR_MIN: Final = 0.25
FACTOR_MAX: Final = 9.0
"""The pause in multiples of the step's duration: the work gets at least a tenth of the time."""
READ_FACTOR_MAX: Final = 1.0
"""The same for a read of the whole state, which gets at least half of the time."""
LONG_READ_S: Final = 5.0
"""A shorter read is not reported, so the frequent scrubs of a small state do not hide that a node is stuck."""
READ_STEP_MAX_S: Final = 15.0
"""A long read counts as making progress for this time after each step."""
_RECOVERY: Final = 0.9
"""A report without a delay multiplies the pause factor by this number."""


class Demand:
    """How much the clients of this process need the machine, according to its engines.

    The class needs no lock. One of two concurrent reports may be lost, but the next report follows
    in a moment.
    """

    def __init__(self) -> None:
        self._factor = 1.0
        self._until = 0.0

    def report(self, delay_s: float, next_in_s: float) -> None:
        """Record that clients were served since the last report.

        Args:
            delay_s: How late the event loop or the log was meanwhile.
            next_in_s: When the next report is due, if clients are still served then.
        """
        factor = self._factor * (2 if delay_s > DELAY_S else _RECOVERY)
        self._factor = min(max(factor, FACTOR_MIN), FACTOR_MAX)
        self._until = time.monotonic() + max(IDLE_AFTER_S, 2 * next_in_s)

    @property
    def factor(self) -> float:
        """The pause that a step needs now, as a multiple of the step's duration. It is 0 if no
        clients are being served.
        """
        return self._factor if time.monotonic() < self._until else 0.0


DEMAND: Final = Demand()
"""One object for the whole process, because all engines of a process share the GIL."""
_is_awaited: Final[ContextVar[Callable[[], bool]]] = ContextVar("is_awaited", default=lambda: False)


class Pacer:
    """Paces one piece of work. Only one thread may use it at a time.

    Args:
        hurry: While this event is set there are no pauses, for example because a caller waits for
            the work.
        factor_max: The longest pause, as a multiple of the step's duration.
    """

    def __init__(self, hurry: threading.Event | None = None, factor_max: float = FACTOR_MAX) -> None:
        self._factor_max = factor_max
        self._hurry = hurry or threading.Event()
        self.begin_step()

    @property
    def factor(self) -> float:
        """The pause after a step that ends now, as a multiple of the step's duration."""
        return min(DEMAND.factor, self._factor_max)

    def begin_step(self) -> None:
        """Do not count the time since the last step, in which the work had to wait anyway."""
        self._begun = time.monotonic()

    def pause(self) -> None:
        """End a step, and pause if clients are being served. Blocks."""
        took_s = time.monotonic() - self._begun
        if took_s >= STEP_MIN_S:
            pause_s = took_s * self.factor
            if pause_s > 0:
                self._hurry.wait(min(pause_s, PAUSE_MAX_S))
            self.begin_step()


class ReadPacer(Pacer):
    """Paces a read of the whole state, for a digest, a backup, a snapshot or a transfer.

    Long pauses would not help the clients, because their changes pile up behind the read's view, and have to be
    written when the read ends.
    """

    progressed_at: ClassVar[float] = -math.inf
    """When any long read of this process last ended a step."""

    def __init__(self, hurry: threading.Event | None = None) -> None:
        super().__init__(hurry, READ_FACTOR_MAX)
        self._is_long_from = time.monotonic() + LONG_READ_S

    @property
    def factor(self) -> float:
        return 0.0 if _is_awaited.get()() and blocks_read() == self._blocks_before else super().factor

    def begin_step(self) -> None:
        super().begin_step()
        self._blocks_before = blocks_read()

    def note_progress(self) -> None:
        """Record a step for `is_reading`, without a pause."""
        now = time.monotonic()
        if now >= self._is_long_from:
            ReadPacer.progressed_at = now

    def pause(self) -> None:
        self.note_progress()
        super().pause()


@contextmanager
def awaited(condition: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Let the reads of this thread pause only for the disk while `condition` holds, because a caller waits for them."""
    token = _is_awaited.set(condition)
    try:
        yield
    finally:
        _is_awaited.reset(token)


def is_reading() -> bool:
    """Return whether a long read is making progress in this process. Any read counts, because reads wait for each other."""
    return time.monotonic() - ReadPacer.progressed_at < READ_STEP_MAX_S


def paced[T](steps: Iterable[T], pacer: Pacer | None = None) -> Iterator[T]:
    """Yield `steps`, with a pacer between them, by default a `ReadPacer`. A step includes the work of the consumer."""
    pacer = pacer or ReadPacer()
    for step in steps:
        yield step
        pacer.pause()
