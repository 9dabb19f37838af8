"""Keeps a copy of the keys with a prefix, and lists them again when changes were missed."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, Self

from raft_engine.errors import ConfigError
from raftctl.cluster.models import KeyChange
from raftctl.error_codes import Trait
from raftctl.errors import CtlError
from raftctl.keys.cursor import Cursor
from raftctl.keys.errors import public_errors
from raftctl.keys.listing import rows_to_follow
from raftctl.keys.retries import Call
from raftctl.keys.store import Store
from raftctl.keys.threads import run
from raftctl.keys.values import as_text

LIST_AGAIN_S: Final = 1.0
"""The pause after changes were missed during a list."""
_logger: Final = logging.getLogger("raftctl.keys")


@dataclass(frozen=True, slots=True)
class Change:
    """A write or a deletion of a key.

    Attributes:
        key: The key.
        value: The new value, or None if the key was deleted or has expired. A deleted key need not have existed.
        revision: The revision of the change. All changes of a batch have the same one.
    """

    key: str
    value: bytes | None
    revision: int


@dataclass(frozen=True, slots=True)
class Update:
    """The keys with a prefix at one revision, and what has changed since the previous update.

    Attributes:
        values: All these keys with their values. Each update has its own dictionary, which you may keep or change.
        revision: The revision at which the store had exactly these values.
        changes: The changes since the previous update, in order. There are none at first, or with `started_over`.
        started_over: Whether changes may have been missed since the previous update, so that the keys were listed again.
    """

    values: dict[str, bytes]
    revision: int
    changes: tuple[Change, ...] = ()
    started_over: bool = False


class Follower:
    """Makes the updates of a prefix. A step that fails or is cancelled loses no change."""

    def __init__(self, store: Store, prefix: bytes, outage_s: float) -> None:
        if not outage_s > 0:
            raise ConfigError(f"outage_s is {outage_s:g}; it must be above 0")
        self.is_closed = False
        self._store = store
        self._prefix = prefix
        self._outage_s = outage_s
        self._cursor: Cursor | None = None
        """None while the keys have to be listed."""
        self._cluster = ""
        """The cluster from which to list them, or an empty string for any that the client accepts."""
        self._values: dict[str, bytes] = {}
        self._has_begun = False
        self._in_step = threading.Lock()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Update:
        if not self._in_step.acquire(blocking=False):
            raise RuntimeError("another task or thread is waiting for this update; call follow() once for each of them")
        try:
            with public_errors(is_read=True):
                return await self._next_update()
        finally:
            self._in_step.release()

    async def _next_update(self) -> Update:
        while True:
            cursor = self._cursor or Cursor(self._store, self._prefix, self._new_call, is_prefix=True, cluster=self._cluster)
            try:
                if self._cursor is None:
                    return await self._list(cursor)
                if changes := await cursor.advance():
                    applied = self._apply(changes)
                    return Update(dict(self._values), cursor.revision, applied)
            except CtlError as error:
                is_refused_from_start = error.code == "other_cluster" and not cursor.cluster  # by a context's `cluster-id`
                if not error.meaning.has(Trait.GAP) or is_refused_from_start:
                    raise
                await self._start_over(cursor, error)

    async def _start_over(self, cursor: Cursor, gap: CtlError) -> None:
        _logger.warning("listing the keys with the prefix %r again: %s", as_text(self._prefix), gap.message)
        self._cluster = "" if gap.code == "other_cluster" else cursor.cluster
        if self._cursor is None:
            await self._store.driver.sleep(LIST_AGAIN_S)
        self._cursor = None

    async def _list(self, cursor: Cursor) -> Update:
        self._values = {}
        async with aclosing(rows_to_follow(self._store, cursor)) as pages:
            async for rows in pages:
                self._values.update((as_text(key), value) for key, value, _revision in rows)
                await self._store.driver.sleep(0)
        update = Update(dict(self._values), cursor.revision, started_over=self._has_begun)
        self._cursor = cursor
        self._has_begun = True
        return update

    def _apply(self, reported: Iterable[KeyChange]) -> tuple[Change, ...]:
        changes = tuple(Change(as_text(one.key_bytes), one.value_base64, one.revision) for one in reported)
        for change in changes:
            if change.value is None:
                self._values.pop(change.key, None)
            else:
                self._values[change.key] = change.value
        return changes

    def _new_call(self) -> Call:
        """Return a call that ends with `close`, and logs an outage once it has lasted for the client's timeout."""
        store = self._store
        failing_since: float | None = None
        is_logged = False

        def on_retry(error: CtlError) -> None:
            nonlocal failing_since, is_logged
            self._check_open()
            if failing_since is None:
                failing_since = store.driver.now()
            if not is_logged and store.driver.now() - failing_since >= store.timeout_s:
                is_logged = True
                _logger.warning("the keys with the prefix %r may be outdated: %s", as_text(self._prefix), error.message)

        self._check_open()
        return Call(self._outage_s if self._has_begun else store.timeout_s, on_retry=on_retry, persists=self._has_begun)

    def _check_open(self) -> None:
        if self.is_closed:
            raise _ClosedError


class _ClosedError(Exception):
    """Ends the step of an iterator that another thread has closed."""


class Updates:
    """The iterator that `Keys.follow` returns, for one thread at a time.

    You can continue with it after a `RaftError`. It holds no connection between two steps, so it need not be closed.
    """

    def __init__(self, follower: Follower) -> None:
        self._follower = follower

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Update:
        try:
            return run(anext(self._follower))
        except _ClosedError:
            raise StopIteration from None

    def close(self) -> None:
        """End the iteration after its present request, which normally waits for up to 5 s. Any thread may call this."""
        self._follower.is_closed = True
