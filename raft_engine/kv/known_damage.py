"""The one place that records damage to the data of a store, whichever read has found it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raft_engine.errors import Damaged, StorageFailed

_READ_ERRORS: Final = ("SQLITE_IOERR_READ", "SQLITE_IOERR_SHORT_READ", "SQLITE_IOERR_CORRUPTFS")


class KnownDamage:
    """What is known to be wrong with the data of one store. Thread-safe.

    Attributes:
        reason: The first finding since the record was cleared. The text is empty if nothing was
            found.
        count: The number of findings so far. This number never decreases.
    """

    def __init__(self) -> None:
        self.reason = ""
        self.count = 0
        self._lock = threading.Lock()
        self._watchers: list[Callable[[], None]] = []

    def watch(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` after each change of `reason`.

        The call is made in any thread, possibly with the store's lock held, and must not block.
        """
        self._watchers.append(on_change)

    def record(self, reason: str) -> None:
        """Record a finding."""
        with self._lock:
            self.count += 1
            is_first = not self.reason
            self.reason = self.reason or reason
        if is_first:
            self._notify()

    def record_error(self, error: BaseException) -> None:
        """Record an error if it shows that the data are altered or cannot be read."""
        if isinstance(error, Damaged):
            self.record(error.message)
        elif isinstance(error, StorageFailed) and (error.error_name or "").startswith(_READ_ERRORS):
            self.record(str(error))

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Pass the error of a `with` block to `record_error`, and raise the error again."""
        try:
            yield
        except (Damaged, StorageFailed) as error:
            self.record_error(error)
            raise

    def clear(self, count: int | None = None) -> None:
        """Forget the damage, because the data were replaced or a complete check found nothing.

        Args:
            count: The value of `count` when that check began. Damage that was found since then stays.
        """
        with self._lock:
            is_cleared = bool(self.reason) and count in (None, self.count)
            if is_cleared:
                self.reason = ""
        if is_cleared:
            self._notify()

    def _notify(self) -> None:
        for on_change in tuple(self._watchers):
            on_change()
