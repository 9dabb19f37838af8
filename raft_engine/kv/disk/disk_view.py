"""A view of the key-value store on disk at one moment, for a snapshot or a digest.

The writing thread opens the view when that thread has written exactly the changes up to that
moment.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress

from raft_engine.errors import RaftError
from raft_engine.kv.blocks import Block
from raft_engine.kv.known_damage import KnownDamage
from raft_engine.kv.sqlite.database import Database, Pinned
from raft_engine.kv.views import Remembered
from raft_engine.types.log_id import LogId


class DiskView:
    """A `View` of the database. The first read waits until the view is open.

    Args:
        damage: Records the damage that a read finds.
        checks_structure: Whether `blocks` also verifies the structure of the whole file, after the rows.
    """

    def __init__(self, last_applied: LogId, damage: KnownDamage, *, checks_structure: bool = False) -> None:
        self.damage = damage
        self.checks_structure = checks_structure
        self.before_rows: Callable[[DiskView], None] | None = None
        """Further work of the view's reader, which `blocks` does before it reads the first row."""
        self.last_applied = last_applied
        self._pinned: Future[Pinned] = Future()
        """The read transaction. The future is pending until `open` or `fail`, and is cancelled if the view is
        closed before that.
        """
        self._finalizer = weakref.finalize(self, _release, self._pinned)
        """Releases the view once: in `close`, or when the view is garbage-collected."""
        self._finalizer.atexit = False

    @property
    def key_count(self) -> int:
        return self.pinned.key_count

    @property
    def pinned(self) -> Pinned:
        return self._pinned.result()

    @property
    def remembered_count(self) -> int:
        return self.pinned.remembered_count

    @property
    def has_long_window(self) -> bool:
        return self.pinned.has_long_window

    @property
    def share_read(self) -> float:
        """The share of the keys that `blocks` has yielded."""
        if not self._pinned.done() or self._pinned.cancelled() or self._pinned.exception():
            return 0.0
        return self.pinned.read_count / max(1, self.key_count)

    @property
    def is_open(self) -> bool:
        """Whether the view has not been closed. It may still be waiting for `open`."""
        return self._finalizer.alive

    def blocks(self) -> Iterator[Block]:
        if self.before_rows is not None:
            self.before_rows(self)
        with self.damage.recording():
            yield from self.pinned.blocks()
            if self.checks_structure:
                self.pinned.check_structure()

    def remembered(self) -> Iterator[Remembered]:
        with self.damage.recording():
            yield from self.pinned.remembered()

    def close(self) -> None:
        self._finalizer()

    def revoke(self, why: str) -> None:
        """Close the view from any thread, if the view has been opened. The view's reader then fails
        with `why`.
        """
        if self._pinned.done() and self.is_open and self._pinned.exception() is None:
            self._pinned.result().close(why)
            self.close()

    def open(self, database: Database) -> None:
        """Open a read transaction on the current database, unless the view was released."""
        if self._pinned.set_running_or_notify_cancel():
            try:
                self._pinned.set_result(database.pinned())
            except RaftError as error:
                self.damage.record_error(error)
                self._pinned.set_exception(error)

    def fail(self, error: RaftError) -> None:
        with suppress(InvalidStateError):  # the view is already open or released
            self._pinned.set_exception(error)


def open_view(reference: weakref.ref[DiskView], database: Database) -> None:
    if (view := reference()) is not None:
        view.open(database)


def _release(pinned: Future[Pinned]) -> None:
    """Keep a view from being opened or, if it is too late for that, close it as soon as it is open."""
    if not pinned.cancel():
        pinned.add_done_callback(_close_if_opened)


def _close_if_opened(pinned: Future[Pinned]) -> None:
    if pinned.exception() is None:
        pinned.result().close()
