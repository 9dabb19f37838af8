"""The one place that records damage to the data of a store, whichever read has found it."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from raft_engine.errors import Damaged, StorageFailed, is_unreadable


class KnownDamage:
    """What is known to be wrong with the data of one store. Thread-safe.

    Attributes:
        reason: The first finding since the record was cleared. The text is empty if nothing was
            found. Proven damage takes the place of a failed read.
        is_proven: Whether the data were found altered. A failed read says nothing about the data.
        count: The number of findings so far. This number never decreases.
    """

    def __init__(self) -> None:
        self.reason = ""
        self.is_proven = False
        self.count = 0
        self._lock = threading.Lock()
        self._watchers: list[Callable[[], None]] = []

    def watch(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` after each change of `reason`.

        The call is made in any thread, possibly with the store's lock held, and must not block.
        """
        self._watchers.append(on_change)

    def record(self, reason: str, *, is_proven: bool = True) -> None:
        """Record a finding."""
        with self._lock:
            self.count += 1
            is_new = not self.reason or (is_proven and not self.is_proven)
            if is_new:
                self.reason = reason
                self.is_proven = is_proven
        if is_new:
            self._notify()

    def record_error(self, error: BaseException) -> None:
        """Record an error if it shows that the data are altered or cannot be read."""
        if isinstance(error, Damaged | StorageFailed) and is_unreadable(error):
            self.record(error.message, is_proven=isinstance(error, Damaged))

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
            has_newer_finding = count is not None and count != self.count
            is_cleared = bool(self.reason) and not has_newer_finding
            if is_cleared:
                self.reason = ""
                self.is_proven = False
        if is_cleared:
            self._notify()

    def _notify(self) -> None:
        for on_change in tuple(self._watchers):
            on_change()
