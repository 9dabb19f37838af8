"""Progress on stderr: a bar on a terminal, otherwise a line every few seconds."""

from __future__ import annotations

import sys
import time
from collections import deque
from types import TracebackType
from typing import Final, Self

lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TextColumn
lazy from rich.table import Column

from raft_engine.common.texts.quantities import human_bytes, human_seconds

_LINE_EVERY_S: Final = 2.0
_RATE_OVER_S: Final = 5.0
"""The rate is measured over the last seconds, so that the estimate follows changes."""


class ProgressBar:
    """A progress bar that is shown inside a `with` block, unless it is `quiet`.

    Work may have several phases. Each fills a further part of the same bar, which never moves back.
    A *share* is a fraction of the whole bar, from 0 to 1. The time left is that of the phase which the text names,
    because the speed of one phase says nothing about the next.
    """

    def __init__(self, *, quiet: bool, color: bool, title: str = "catching up", stays: bool = True) -> None:
        self._stays = stays
        self._quiet = quiet
        self._title = title
        self._bar: Progress | None = None
        self._color = color
        self._recent_fractions: deque[tuple[float, float]] = deque()
        """The time and the fraction of the phase at each update within the last `_RATE_OVER_S`."""
        self._unit = ""
        self._share = self._share_before_phase = 0.0
        self._printed_at: float | None = None

    def __enter__(self) -> Self:
        if sys.stderr.isatty() and not self._quiet:
            console = Console(stderr=True, no_color=not self._color, highlight=False)
            bar = BarColumn(bar_width=16, complete_style="green", finished_style="green")
            room = max(1, console.width - 26)  # an echoed ^C must fit behind the text, or the wrong line is erased
            text = TextColumn("{task.description}", table_column=Column(max_width=room, no_wrap=True))
            # The bar covers all phases and the text only one, so a percentage beside the text would seem to contradict it.
            columns = (TextColumn(" " * 5), bar, text)
            self._bar = Progress(*columns, console=console, transient=True)
            self._bar.add_task(self._title)
            try:
                self._bar.start()
            except KeyboardInterrupt:  # `__exit__` is not called then
                self._bar.stop()
                raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._bar is not None:
            self._bar.stop()

    def update(self, done: int, total: int, unit: str, *, until: float = 1.0) -> None:
        """Show the progress of the current phase.

        Args:
            done: How much of the phase is done.
            total: The size of the phase.
            unit: `bytes` or a plural such as `entries`, optionally with a participle (`bytes
                sent`). A different unit begins a new phase.
            until: The share of the bar that is full when the phase ends.
        """
        if unit != self._unit:
            self._unit = unit
            self._share_before_phase = self._share
            self._recent_fractions.clear()
        start = self._share_before_phase
        fraction_of_phase = min(1.0, done / max(total, 1))
        self._share = max(self._share, start + (until - start) * fraction_of_phase)
        amount = f"{done:,} of {total:,} {unit}"
        if unit.startswith("bytes"):
            amount = f"{human_bytes(done)} of {human_bytes(total)}{unit.removeprefix('bytes')}"
        is_due = self._printed_at is None or time.monotonic() - self._printed_at >= _LINE_EVERY_S
        self._record(fraction_of_phase)
        percent = min(99, int(self._share * 100))  # only `finish` shows 100 %
        self._show(percent, amount + self._time_left(), as_line=is_due)

    def finish(self) -> None:
        """Show 100 %, and leave the bar on the screen if it `stays`."""
        self._show(100, "done", as_line=self._printed_at is not None)
        if self._bar is not None:
            self._bar.live.transient = not self._stays

    def _show(self, percent: int, text: str, *, as_line: bool) -> None:
        if self._bar is not None:
            self._bar.update(self._bar.task_ids[0], completed=percent, description=text)
        elif as_line and not self._quiet:
            self._printed_at = time.monotonic()
            sys.stderr.write(f"      {self._title}: {percent} %, {text}\n")
            sys.stderr.flush()

    def _record(self, fraction_of_phase: float) -> None:
        now = time.monotonic()
        self._recent_fractions.append((now, fraction_of_phase))
        while now - self._recent_fractions[0][0] > _RATE_OVER_S:
            self._recent_fractions.popleft()

    def _time_left(self) -> str:
        """Return a clause such as `, 3.4 s left`, or "" while the rate is unknown or the next phase has yet to report."""
        oldest_at, oldest = self._recent_fractions[0]
        newest_at, newest = self._recent_fractions[-1]
        elapsed_s = newest_at - oldest_at
        gained = newest - oldest
        if elapsed_s <= 0.2 or gained <= 0 or newest == 1:
            return ""
        return f", {human_seconds((1 - newest) * elapsed_s / gained)} left"
