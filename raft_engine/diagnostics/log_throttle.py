"""Keeps a client that repeats a mistake every second from filling the log."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

REMEMBERED_S: Final = 60.0
KEPT_MAX: Final = 1024


class Recent:
    """Remembers for a minute what was logged. If too many messages are new, the rest are treated as
    already logged.
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._until: dict[str, float] = {}
        """The time until which each message is remembered, the oldest message first."""

    def is_new(self, what: str) -> bool:
        """Return whether the message `what` is new, and so should be logged. A new message is remembered."""
        now = self._now()
        while self._until and next(iter(self._until.values())) <= now:
            del self._until[next(iter(self._until))]
        if what in self._until or len(self._until) >= KEPT_MAX:
            return False
        self._until[what] = now + REMEMBERED_S
        return True
