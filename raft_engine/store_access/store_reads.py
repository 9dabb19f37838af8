"""Reads the key-value store without blocking the event loop for a disk, as this would delay
heartbeats.

Until the disk is known to be slow or stalled, single keys are read on the event loop, which saves a
change of threads. If such a read is the first call to hang, the whole node falls silent, and the others
elect a leader.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from raft_engine.api.raft import Raft
from raft_engine.common.backup_record import RECORD_KEY, decode_record
from raft_engine.common.history_keys import HISTORY_PREFIX
from raft_engine.common.run_record import LOCK_KEY, Holder, decode_holder
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import Damaged, RaftError, Refused
from raft_engine.kv.commands import Command, decode_command
from raft_engine.kv.store import KeyValueStore, Row
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

COUNTING_S: Final = 0.5
"""How long fresh counts may take: half the time that raftctl and other members allow for a status."""


class Counts(NamedTuple):
    """What a status reports about the store and its disk. `lock` is the cluster lock of the runbooks,
    and `backed_up_at` is the time of the last recorded backup, in seconds since 1970. `records` are raftctl's
    records of commands.
    """

    keys: int
    data_bytes: int
    lock: Holder | None = None
    file_bytes: int = 0
    free_bytes: int = 0
    backed_up_at: float | None = None
    log_bytes: int | None = None
    records: Sequence[Row] = ()


async def read_off_loop[T](store: KeyValueStore, read: Callable[[], T]) -> T:
    """Return the result of `read`, which lists or counts keys."""
    return await in_thread(read) if store.is_on_disk else read()


class CountsReader:
    """Reads the counts in one thread at a time, and falls back on the `last` counts while the disk hangs."""

    def __init__(self, free_bytes: Callable[[], int], log_bytes: Callable[[], int | None] = lambda: None) -> None:
        self.last = Counts(0, 0, free_bytes=free_bytes())
        self._free_bytes = free_bytes
        self._log_bytes = log_bytes
        self._reading: asyncio.Future[None] | None = None
        self._due = 0.0
        """The time on the event loop's clock after which no caller waits for `_reading`."""

    async def read(self, store: KeyValueStore, cluster_id: str) -> Counts:
        """Return counts that were read after this call began, or the last counts if a read is overdue.

        A read that is already in progress may miss the caller's last write. So the call lets that read finish,
        and then starts a new one, or joins the one that another caller has started meanwhile.
        """
        loop = asyncio.get_running_loop()

        async def refresh() -> None:
            free_bytes = await in_thread(self._free_bytes)
            self.last = await read_off_loop(store, lambda: _count(store, cluster_id, free_bytes))

        if self._is_reading:
            await self._wait_until_due()
        if not self._is_reading:  # an earlier read may have ended during the wait
            self._reading = loop.create_task(refresh())
            self._due = loop.time() + COUNTING_S
        await self._wait_until_due()
        return self.last._replace(log_bytes=self._log_bytes())

    @property
    def _is_reading(self) -> bool:
        return self._reading is not None and not self._reading.done()

    async def _wait_until_due(self) -> None:
        """Wait for the latest read, but not past its deadline. An overdue read is not waited for at all."""
        assert self._reading is not None, "a read was started"
        await asyncio.wait([self._reading], timeout=self._due - asyncio.get_running_loop().time())


def _count(store: KeyValueStore, cluster_id: str, free_bytes: int) -> Counts:
    backed_up_at = _last_backup(store, cluster_id)
    records, record_count = _records(store)
    listed_keys = max(0, store.key_count - record_count)
    return Counts(listed_keys, store.data_bytes, _lock(store), store.file_bytes, free_bytes, backed_up_at, records=records)


def _records(store: KeyValueStore) -> tuple[list[Row], int]:
    """Return a page of the records of commands, which holds all that raftctl keeps, and the number of all records."""
    try:
        return store.scan(HISTORY_PREFIX, b"", 256)[0], store.count_with_prefix(HISTORY_PREFIX)
    except RaftError:
        return [], 0  # the status itself reports the problem


def _lock(store: KeyValueStore) -> Holder | None:
    try:
        item = store.get(LOCK_KEY)
    except RaftError:
        return None  # the status itself reports the problem
    return None if item is None else decode_holder(item[0])


def _last_backup(store: KeyValueStore, cluster_id: str) -> float | None:
    with contextlib.suppress(RaftError, ValueError):  # other metrics report a store that cannot be read
        item = store.get(RECORD_KEY)
        if item is not None and (record := decode_record(item[0])).is_of(cluster_id):
            return record.time.timestamp()
    return None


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

    Once such an entry is in the log, the node could neither skip it nor apply it. In a file with page
    checksums, every write needs the page of its key. In an older file without them, damage affects single
    rows, so an unconditional write repairs its key, and only a condition needs the old row. A node that is
    out of service needs no check, because its engine refuses every write.

    Raises:
        Damaged: Nothing was written.
    """
    if not store.known_damage.reason or raft.metrics().out_of_service:
        return
    command = decode_command(data)
    if not isinstance(command, Command):
        return
    for operation in command.operations:
        if store.verifies_absence:  # the file has page checksums
            store.get(operation.key)  # raises Damaged if the key's page is damaged
        elif operation.condition is not None and store.get(operation.key) is None:
            check_absence_is_proved(store)  # the key may be lost instead of absent


async def prefetch(store: KeyValueStore, key: bytes) -> None:
    """Load an item into memory for the next `store.get`, if that call might otherwise wait for a disk."""
    if store.is_slow and not store.is_cached(key):
        with contextlib.suppress(Exception):  # the next read reports the error
            await in_thread(store.get, key)


async def first_answer(
    raft: Raft, store: KeyValueStore, idempotency_key: bytes, data: bytes, timeout_s: float
) -> WriteOutcome | Refusal | None:
    """Return the answer to a repeated write without appending it, or None if the store does not remember its key."""
    try:
        await raft.read_index(timeout_s=timeout_s)  # a new leader may not have applied the first attempt yet
    except Refused as error:
        return Refusal(RefusalCode.NO_QUORUM, f"{error.refusal.detail}; nothing was written")
    result = await read_off_loop(store, partial(store._result_of_repeat, idempotency_key, data))  # noqa: SLF001
    return None if result is None else WriteOutcome(store.last_applied, result)
