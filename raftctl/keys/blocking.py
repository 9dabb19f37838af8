"""The public client for threads."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable
from contextlib import AbstractContextManager
from functools import partial
from typing import Self

from msgspec import UNSET, UnsetType

from raftctl.keys.base import BaseKeys
from raftctl.keys.batches import encode_batch
from raftctl.keys.blocks import AsyncBlock, Lock, locked, registered
from raftctl.keys.errors import public_errors
from raftctl.keys.following import Follower, Updates
from raftctl.keys.items import Items, new_listing
from raftctl.keys.retries import Call
from raftctl.keys.slots import acquire_slot
from raftctl.keys.threads import ThreadDriver, entered, run
from raftctl.keys.values import Check, Delete, Item, Put, as_bytes, as_text, check_seconds


class Keys(BaseKeys):
    """A client of the key-value store, whose calls block.

    It connects at its first call, so it may be made at import and before a fork. Threads may share it. Each call is
    retried at one endpoint after another, and a write takes effect at most once unless it raises `OutcomeUnknown`.
    A call that no node has served in time raises `Unavailable`. Keys and values that are text are stored as UTF-8.

    Args:
        endpoints: The URLs of nodes or balancers, as a list or separated by commas. One that is reachable is enough.
        token: A token with the role `write`, or `read` for a client that only reads.
        token_file: A file with such a token. All files are read at the first call, and again when they have changed.
        ca_file: The CA that signed the nodes' certificates. None uses the CAs of the system.
        cert_file: This client's certificate, if the nodes ask for one.
        key_file: The key of that certificate, unless the key is in `cert_file`.
        timeout_s: How long a call may take, including its retries. Each call can set its own.
        insecure_allow_plaintext: Allow sending the token to other machines without encryption.

    Raises:
        ConfigError: An endpoint or another argument is invalid.
    """

    _new_driver = ThreadDriver

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the idle connections, and stop following the members. This is optional, and a later call resumes both."""
        self._search.stop()
        self._store.driver.disconnect()

    def _acquire_slot(self, timeout_s: float | None) -> AbstractContextManager[Call]:
        return entered(acquire_slot(self._store.driver, self._call(timeout_s)))

    def get(self, key: str | bytes, *, timeout_s: float | None = None) -> Item | None:
        """Return a key with its value and revision, or None if there is no such key. The read is linearizable.

        Args:
            key: The key.
            timeout_s: Replaces the client's timeout.
        """
        stored_key = as_bytes(key)
        with public_errors(is_read=True), self._acquire_slot(timeout_s) as call:
            found = run(self._store.get(stored_key, call))
        return None if found is None else Item(as_text(stored_key), found.value, found.revision)

    def put(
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
        with public_errors(), self._acquire_slot(timeout_s) as call:
            return run(
                self._store.put(
                    as_bytes(key), as_bytes(value, "value"), call, revision=if_revision, create=if_absent, ttl_s=ttl_s
                )
            )

    def delete(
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
        with public_errors(), self._acquire_slot(timeout_s) as call:
            run(self._store.delete(as_bytes(key), call, revision=if_revision))

    def batch(self, operations: Iterable[Put | Delete | Check], *, timeout_s: float | None = None) -> int:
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
            with self._acquire_slot(timeout_s) as call:
                return run(self._store.batch(batch, call))

    def follow(self, prefix: str | bytes, *, outage_s: float = math.inf) -> Updates:
        """Return an iterator over the keys that begin with a prefix: at first as they are, and then after each change.

        Every change is in exactly one update, unless an update has `started_over`. No batch is split.

        Args:
            prefix: The beginning of the keys. The iterator keeps all their values in memory.
            outage_s: How long to look for a working node after the first update. Before it, the client's timeout applies.

        Raises:
            Unavailable: A step has found no working node in that time.
            AccessDenied: The credential of a step was refused.
        """
        check_seconds("outage_s", outage_s)
        return Updates(Follower(self._store, as_bytes(prefix, "prefix"), outage_s))

    def register(self, key: str | bytes, value: str | bytes, *, ttl_s: float = 15.0) -> AbstractContextManager[None]:
        """Return a `with` block that writes a key, keeps it from expiring, and deletes it at the end.

        Only the first write can raise. Later failures are logged and retried, and a key that is gone or was changed is
        written again. So give each process a key of its own.

        Args:
            key: The key, which is overwritten if it exists.
            value: The value, such as the address of this process.
            ttl_s: How long the key outlives a process that dies or is cut off, from 1 s to 24 h.
        """
        return entered(AsyncBlock("register", registered(self._store, as_bytes(key), as_bytes(value, "value"), ttl_s)))

    def lock(self, key: str | bytes, *, ttl_s: float = 15.0, wait_s: float | None = None) -> AbstractContextManager[Lock]:
        """Return a `with` block that holds a lock. It excludes other such blocks and `raftctl lock`, and is not reentrant.

        Nothing interrupts the block, so it must check `Lock.is_held`.

        Args:
            key: The key that exists while the lock is held.
            ttl_s: How long the lock outlives its holder, from 5 s to 24 h. A holder survives an outage of half this time.
            wait_s: How long to wait for other holders. 0 does not wait. None waits without limit, also through outages,
                once the cluster has answered.

        Raises:
            LockBusy: The lock did not become free within `wait_s`.
            LockLost: The block has ended without another exception, but the lock was not held all the time.
        """
        block = locked(self._store, as_bytes(key), ttl_s, wait_s, Lock, caller=threading.get_ident)
        return entered(AsyncBlock("lock", block))

    def list(self, prefix: str | bytes = "", *, timeout_s: float | None = None) -> Items:
        """Return an iterator over the keys that begin with a prefix, in the order of their bytes.

        All items are of one moment, whose revision the iterator names. A long list waits in a private temporary file.

        Args:
            prefix: The beginning of the keys.
            timeout_s: Replaces the client's timeout, which applies to each request.

        Raises:
            Unavailable: The first step could not have the keys at one moment.
        """
        return Items(new_listing(self._store, as_bytes(prefix, "prefix"), partial(self._call, timeout_s)))
