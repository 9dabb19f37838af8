"""One line of a terminal's stderr that is overwritten as work goes on. It needs no escape sequence."""

from __future__ import annotations

import sys


class StatusLine:
    """The line on which the cursor stands. Call `keep` or `erase` before any other output."""

    def __init__(self) -> None:
        self._shown = ""

    @property
    def is_shown(self) -> bool:
        return bool(self._shown)

    def show(self, text: str, columns: int) -> None:
        """Replace the line. Long text is cut, because a carriage return cannot undo a wrap."""
        self.erase()
        self._shown = text[: max(1, columns - 1)]
        sys.stderr.write(self._shown)
        sys.stderr.flush()

    def keep(self) -> None:
        """Leave the line on the screen, so that the next message appears below the work that it is about."""
        self._end("\n")

    def erase(self) -> None:
        self._end(f"\r{' ' * len(self._shown)}\r")

    def _end(self, ending: str) -> None:
        if self._shown:
            self._shown = ""
            sys.stderr.write(ending)
            sys.stderr.flush()
