"""Pauses in long work of a thread, so that writers on the same machine have the processor and the
disk in between.
"""

from __future__ import annotations

import time
from typing import Final

STEP_BYTES: Final = 512 * 1024
"""The number of bytes that are processed, or written and synced, between two pauses."""
PAUSE_MAX_S: Final = 0.005


class Throttle:
    """Counts processed bytes and pauses after each step for as long as the step took: the work has
    half of a core.
    """

    def __init__(self) -> None:
        self._size = 0
        self._begun = time.monotonic()

    def after(self, size: int) -> None:
        """Count these bytes, and pause if a step is complete. Blocks."""
        self._size += size
        if self._size >= STEP_BYTES:
            time.sleep(min(time.monotonic() - self._begun, PAUSE_MAX_S))
            self._size, self._begun = 0, time.monotonic()
