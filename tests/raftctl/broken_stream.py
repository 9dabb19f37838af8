"""An output stream whose writes fail."""

from __future__ import annotations

import io
import os


class Broken(io.StringIO):
    """Takes so many lines, and then no more."""

    def __init__(self, trouble: int, lines: int = 0) -> None:
        super().__init__()
        self.trouble = trouble
        self.lines = lines
        self.refused = 0

    def write(self, text: str) -> int:
        if self.lines <= 0:
            self.refused += 1
            raise OSError(self.trouble, os.strerror(self.trouble))
        self.lines -= text.count("\n")
        return super().write(text)
