"""Reads the key-value store without blocking the event loop for a disk, as this would delay
heartbeats.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import NamedTuple, TypeVar

from raft_engine.api.raft import Raft
from raft_engine.common.backup_record import RECORD_KEY, decode_record
from raft_engine.common.run_record import LOCK_KEY, Holder, decode_holder
from raft_engine.errors import Damaged, RaftError
from raft_engine.kv.commands import Command, decode_command
from raft_engine.kv.store import KeyValueStore

T = TypeVar("T")


class Counts(NamedTuple):
    """What a status reports about the store. `lock` is the cluster lock of the runbooks."""

    keys: int
    data_bytes: int
    lock: Holder | None = None
    file_bytes: int = 0


async def ask(store: KeyValueStore, read: Callable[[], T]) -> T:
    """Return the result of `read`, which lists or counts keys."""
    return await asyncio.to_thread(read) if store.is_on_disk else read()


async def count_keys(store: KeyValueStore) -> Counts:
    return await ask(store, lambda: Counts(store.key_count, store.data_bytes, _lock(store), store.file_bytes))


def _lock(store: KeyValueStore) -> Holder | None:
    try:
        item = store.get(LOCK_KEY)
    except RaftError:
        return None  # the status itself reports the problem
    return None if item is None else decode_holder(item[0])


async def last_backup(store: KeyValueStore, cluster_id: str) -> float | None:
    """Return when the last recorded backup of this cluster was taken, in seconds since 1970. Return
    None if there is no record.
    """
    try:
        item = await ask(store, lambda: store.get(RECORD_KEY))
    except RaftError:
        return None  # other metrics report the problem
    if item is None:
        return None
    try:
        record = decode_record(item[0])
    except ValueError:
        return None
    return record.time.timestamp() if record.is_of(cluster_id) else None


def check_absence_is_proved(store: KeyValueStore) -> None:
    """Refuse an answer that says which keys do not exist, if the store is damaged and cannot verify that.

    Raises:
        Damaged: A damaged index may hide keys.
    """
    if store.known_damage.reason and not store.verifies_absence:
        raise Damaged(
            f"it is not known which keys are absent and which are lost, because {store.known_damage.reason}",
            path="the key-value store",
        )


def check_can_apply(raft: Raft, store: KeyValueStore, data: bytes) -> None:
    """Refuse a write that needs damaged data, on a damaged node that still serves.

    Once such an entry is in the log, the node could neither skip it nor apply it. In a file without
    page checksums, damage affects single rows, so an unconditional write repairs its key.

    Raises:
        Damaged: Nothing was written.
    """
    if not store.known_damage.reason or raft.metrics().out_of_service:
        return
    command = decode_command(data)
    for operation in command.operations if isinstance(command, Command) else ():
        if (store.verifies_absence or operation.condition is not None) and store.get(operation.key) is None:
            check_absence_is_proved(store)


async def fetch(store: KeyValueStore, key: bytes) -> None:
    """Load an item into memory for the next `store.get`, if that call might otherwise wait for a disk."""
    if store.is_slow and not store.is_cached(key):
        with contextlib.suppress(Exception):  # the next read reports the error
            await asyncio.to_thread(store.get, key)
