"""The public client for asyncio."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Self

from msgspec import UNSET, UnsetType

from raftctl.keys.awaited_blocks import AsyncLock, locked
from raftctl.keys.base import BaseKeys
from raftctl.keys.batches import encode_batch
from raftctl.keys.blocks import AsyncBlock, registered
from raftctl.keys.errors import public_errors
from raftctl.keys.following import Follower, Update
from raftctl.keys.items import AsyncItems, new_listing
from raftctl.keys.retries import Call
from raftctl.keys.slots import acquire_slot
from raftctl.keys.tasks import AsyncioDriver
from raftctl.keys.values import Check, Delete, Item, Put, as_bytes, as_text, check_seconds


class AsyncKeys(BaseKeys):
    """A client of the key-value store for asyncio, with the arguments, the calls and the errors of `Keys`.

    It may be made at import, and used on any event loop. A write that is cancelled may still take effect.
    """

    _new_driver = AsyncioDriver

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the idle connections of this event loop, and stop following the members.

        This is optional, and a later call resumes both.
        """
        self._search.stop()
        self._store.driver.disconnect()

    def _acquire_slot(self, timeout_s: float | None) -> AbstractAsyncContextManager[Call]:
        return acquire_slot(self._store.driver, self._call(timeout_s))

    async def get(self, key: str | bytes, *, timeout_s: float | None = None) -> Item | None:
        """Return a key with its value and revision, or None if there is no such key. The read is linearizable.

        Args:
            key: The key.
            timeout_s: Replaces the client's timeout.
        """
        stored_key = as_bytes(key)
        with public_errors(is_read=True):
            async with self._acquire_slot(timeout_s) as call:
                found = await self._store.get(stored_key, call)
        return None if found is None else Item(as_text(stored_key), found.value, found.revision)

    async def put(
        self,
        key: str | bytes,
        value: str | bytes,
        *,
        if_revision: int | UnsetType | None = UNSET,
        if_absent: bool = False,
        ttl_s: float | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Write a key.

        Args:
            key: The key, of up to 1,024 bytes.
            value: The value, of up to 1 MiB.
            if_revision: Write only if the key has this revision. With None, the key must be absent.
            if_absent: Write only if the key does not exist.
            ttl_s: Delete the key after this time, from 1 s to 24 h. Without it, the key is permanent.
            timeout_s: Replaces the client's timeout.

        Returns:
            The key's new revision.

        Raises:
            PreconditionFailed: The condition does not hold, and nothing was written.
            OutcomeUnknown: The write may have taken effect.
        """
        with public_errors():
            async with self._acquire_slot(timeout_s) as call:
                return await self._store.put(
                    as_bytes(key), as_bytes(value, "value"), call, revision=if_revision, create=if_absent, ttl_s=ttl_s
                )

    async def delete(
        self, key: str | bytes, *, if_revision: int | UnsetType | None = UNSET, timeout_s: float | None = None
    ) -> None:
        """Delete a key. Without a condition, a key that does not exist is no error.

        Args:
            key: The key.
            if_revision: Delete only if the key has this revision. With None, the key must be absent.
            timeout_s: Replaces the client's timeout.

        Raises:
            PreconditionFailed: The condition does not hold, and nothing was deleted.
            OutcomeUnknown: The deletion may have taken effect.
        """
        with public_errors():
            async with self._acquire_slot(timeout_s) as call:
                await self._store.delete(as_bytes(key), call, revision=if_revision)

    async def batch(self, operations: Iterable[Put | Delete | Check], *, timeout_s: float | None = None) -> int:
        """Carry out all operations or none.

        Args:
            operations: From 1 to 4,096 operations, of up to 8 MiB in base64.
            timeout_s: Replaces the client's timeout.

        Returns:
            The revision that the operations share.

        Raises:
            PreconditionFailed: A `Check` does not hold, and nothing was changed.
            OutcomeUnknown: The batch may have taken effect.
        """
        with public_errors():
            batch = encode_batch(operations)
            async with self._acquire_slot(timeout_s) as call:
                return await self._store.batch(batch, call)

    def follow(self, prefix: str | bytes, *, outage_s: float = math.inf) -> AsyncIterator[Update]:
        """Return an iterator over the keys that begin with a prefix. It can go on after an error or a cancellation.

        Args:
            prefix: The beginning of the keys.
            outage_s: How long to look for a working node after the first update.
        """
        check_seconds("outage_s", outage_s)
        return Follower(self._store, as_bytes(prefix, "prefix"), outage_s)

    def register(self, key: str | bytes, value: str | bytes, *, ttl_s: float = 15.0) -> AbstractAsyncContextManager[None]:
        """Return an `async with` block that writes a key, keeps it from expiring, and deletes it at the end.

        Args:
            key: The key, which is overwritten if it exists.
            value: The value, such as the address of this process.
            ttl_s: How long the key outlives a process that dies or is cut off, from 1 s to 24 h.
        """
        return AsyncBlock("register", registered(self._store, as_bytes(key), as_bytes(value, "value"), ttl_s))

    def lock(
        self, key: str | bytes, *, ttl_s: float = 15.0, wait_s: float | None = None
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Return an `async with` block that holds a lock. A loss cancels the block, which then raises `LockLost`.

        The event loop renews the lock, so the block must not hold up the loop.

        Args:
            key: The key that exists while the lock is held.
            ttl_s: How long the lock outlives its holder, from 5 s to 24 h.
            wait_s: How long to wait for other holders before `LockBusy` is raised. None waits without limit.
        """
        return AsyncBlock("lock", locked(self._store, as_bytes(key), ttl_s, wait_s))

    def list(self, prefix: str | bytes = "", *, timeout_s: float | None = None) -> AsyncItems:
        """Return an iterator over the keys that begin with a prefix, in the order of their bytes.

        All items are of one moment, whose revision the iterator names. A long list waits in a private temporary file.

        Args:
            prefix: The beginning of the keys.
            timeout_s: Replaces the client's timeout, which applies to each request.

        Raises:
            Unavailable: The first step could not have the keys at one moment.
        """
        return AsyncItems(new_listing(self._store, as_bytes(prefix, "prefix"), partial(self._call, timeout_s)), self._store)
