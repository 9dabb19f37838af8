"""Keeps the clock for expiring keys on every node, and deletes the keys that are due on the leader.

A key never expires early, for three reasons:

- The clock only bounds the age of a revision from below (`kv/expiry.py`). A restarted engine resumes it
  only if each index still names the same entry (`storage/directory/clock_file.py`).
- Each deletion is conditional on the revision of the record that was found due. A renewal rewrites the record, so
  it does not matter how long the deletion takes to reach the log, or whether its author still leads.
- The clock advances only after a linearizable read, that is, while an owner could have renewed its key.

A *pass* reads all records once, page by page. The leader removes orphaned records, whose keys were deleted, in
slower passes of their own, so that looking up every key delays no expiry.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple

from raft_engine.api.raft import Raft
from raft_engine.common.system.threads import in_thread
from raft_engine.common.ttl_keys import FLAG_KEY
from raft_engine.errors import RaftError
from raft_engine.kv.commands import Applied, Condition, encode_delete
from raft_engine.kv.expiry import (
    STEP_MAX_S,
    ExpiryCounts,
    StoredRecord,
    encode_expiry,
    encode_orphan_removal,
    read_records,
)
from raft_engine.kv.prefix_deletion import YIELD_S
from raft_engine.kv.store import KeyValueStore
from raft_engine.storage.directory.clock_file import ClockFile
from raft_engine.store_access.store_reads import check_absence_is_proved, check_can_apply, read_off_loop
from raft_engine.types.log_id import BEFORE_LOG, LogId

TICK_S = 0.25
SAVE_EVERY_S = 3.0
PAGE_RECORDS = 1000
SCAN_PAUSE_FACTOR: Final = 7
"""The pause after reading records that are not due, in multiples of that read: it gets an eighth of the time."""
SCAN_PAUSE_MAX_S: Final = 0.1
ORPHANS_EVERY_S = 2.0
"""The time between two passes for orphans. It exceeds the shortest ttl, for which raftctl expects a record to live."""
ORPHAN_PAUSE_FACTOR: Final = 31
"""The pause after reading records that are no orphans, in multiples of that read."""
ORPHAN_PAUSE_MAX_S: Final = 10.0

logger = logging.getLogger("raft_engine.node")


class _Pass(NamedTuple):
    """What a complete pass found.

    Attributes:
        version: The flag's revision and the number of removed orphans at its start. Both stay while no record changes.
        next_due_s: When the first remaining record is due.
    """

    version: tuple[int, int]
    next_due_s: float


class Expirer:
    """The expiry of keys for one engine.

    Args:
        counts: Its clock is that of this engine.
        monotonic: Returns the real time. The event loop's time would not do, because it may be the cached time at
            which the loop's present round began.
    """

    def __init__(
        self,
        raft: Raft,
        store: KeyValueStore,
        counts: ExpiryCounts,
        file: ClockFile,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._raft = raft
        self._store = store
        self._counts = counts
        self._monotonic = monotonic
        self._clock = counts.clock
        self._file = file
        self._sampled = BEFORE_LOG
        """The last applied entry at the newest sample of this engine."""
        self._saved_at_s = 0.0
        raft.owns(self._save_at_stop)
        self._flag_revision: int | None = None
        self._flag_read_at: LogId | None = None
        """The last applied entry when `_flag_revision` was read."""
        self._last_pass: _Pass | None = None
        self._swept_upto_s = 0.0
        """The time on the clock up to which all due keys are deleted, or were another leader's to delete."""
        self._removed_orphans = 0
        self._orphans_sought_at = 0
        """The last applied index when the last pass for orphans began."""
        self._orphans_removed_upto = 0
        """While this is the last applied index, there is no orphan."""
        self._has_failed = False

    async def run(self) -> None:
        """Work until the engine has stopped. The clock keeps ticking during a long pass."""
        has_ticked = asyncio.Event()
        ticking = asyncio.create_task(self._keep_ticking(has_ticked), name="raft-expiry-clock")
        sweeping = asyncio.create_task(self._keep_sweeping(has_ticked), name="raft-expiry-pass")
        removing = asyncio.create_task(self._keep_removing_orphans(), name="raft-expiry-orphans")
        saving = asyncio.create_task(self._keep_saving(), name="raft-expiry-save")
        try:
            await self._raft.wait_over()
        finally:
            saving.cancel()
            ticking.cancel()
            removing.cancel()
            sweeping.cancel()
            self._forget_pass()

    async def _keep_ticking(self, has_ticked: asyncio.Event) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            with self._retried():
                if await self.tick():
                    has_ticked.set()

    async def _keep_sweeping(self, has_ticked: asyncio.Event) -> None:
        while True:
            await has_ticked.wait()
            has_ticked.clear()
            with self._retried():
                await self.sweep()

    async def _keep_removing_orphans(self) -> None:
        while True:
            await asyncio.sleep(ORPHANS_EVERY_S)
            with self._retried():
                await self.remove_orphans()

    async def _keep_saving(self) -> None:
        while True:
            await asyncio.sleep(SAVE_EVERY_S)
            with self._retried():
                await self.save()

    @contextmanager
    def _retried(self) -> Iterator[None]:
        """Leave failed work to the next tick. An outage or damage has its own alarm, and a bug is logged once."""
        try:
            yield
        except RaftError as error:
            logger.debug("the expiry of keys is delayed: %s", error)
        except Exception:
            if not self._has_failed:
                logger.exception("the expiry of keys failed, so keys may outlive their ttl; please report this")
            self._has_failed = True

    # -- every node --------------------------------------------------------------------------------

    async def tick(self) -> bool:
        """Advance the clock if any key expires, and return whether one does. An idle node without such keys reads nothing.

        Raises:
            RaftError: No quorum confirmed the read, or the store cannot be read. The clock stands still.
        """
        store = self._store
        applied = store.last_applied
        if applied != self._flag_read_at:
            flag = await read_off_loop(store, partial(store.get, FLAG_KEY))
            self._flag_revision = None if flag is None else flag[1]
            self._flag_read_at = applied
        if self._flag_revision is None or not self._leads:
            self._forget_pass()
        if self._flag_revision is None:
            if applied.index >= self._clock.last_index:  # else the store may only lack the flag until it has caught up
                self._clock.forget()
            return False
        await self._raft.read_index(timeout_s=STEP_MAX_S)
        self._sampled = store.last_applied  # before the time is read, or a pause in between would age the newest entries
        self._clock.sample(self._sampled.index, self._monotonic())
        if self._leads:
            self._counts.lag_s = self._clock.now_s - self._swept_upto_s
        return True

    async def save(self) -> None:
        """Save the samples, unless the clock has stood still."""
        if self._clock.now_s != self._saved_at_s:
            self._saved_at_s = self._clock.now_s
            await in_thread(self._file.save, self._sampled, self._clock.ages())

    def _save_at_stop(self) -> None:
        has_news = self._clock.now_s != 0  # a periodic save may have been cancelled
        self._file.save(self._sampled, self._clock.ages() if has_news else [], closes=True)

    @property
    def _leads(self) -> bool:
        return self._raft.term_and_leader[1] == self._raft.node_id

    def _forget_pass(self) -> None:
        self._last_pass = None
        self._counts.records = 0
        self._counts.pass_s = 0.0
        self._note_swept(self._clock.now_s)

    def _note_swept(self, upto_s: float) -> None:
        self._swept_upto_s = upto_s
        self._counts.lag_s = self._clock.now_s - upto_s

    # -- the leader --------------------------------------------------------------------------------

    async def sweep(self) -> None:
        """Make a pass if this node leads, unless the last pass shows that no record can be due.

        Raises:
            RaftError: A deletion was refused or has an unknown outcome, or the store cannot be read.
        """
        flag_revision = self._flag_revision
        if flag_revision is None or not self._leads:
            return
        last = self._last_pass
        version = (flag_revision, self._removed_orphans)
        if last is not None and last.version == version and self._clock.now_s < last.next_due_s:
            self._note_swept(self._clock.now_s)
            return
        begun_on_clock_s = self._clock.now_s
        begun = time.monotonic()
        record_count = 0
        next_due_s = math.inf
        after: bytes | None = b""
        while after is not None:
            if not self._leads:
                return
            due_times_s, after = await self._sweep_page(after)
            record_count += len(due_times_s)
            next_due_s = min([next_due_s, *due_times_s])
        if not record_count:
            # A record that the pass has missed was written after `flag_revision`, and so has changed the flag.
            await self._write(encode_delete(FLAG_KEY, Condition(flag_revision)))
        self._last_pass = _Pass(version, next_due_s)
        self._counts.records = record_count
        self._counts.pass_s = time.monotonic() - begun
        self._note_swept(begun_on_clock_s)

    async def _sweep_page(self, after: bytes) -> tuple[list[float], bytes | None]:
        """Delete what is due in the next page. Return when its other records are due, and where the next page begins."""
        store = self._store
        limit = self._page_records
        while True:
            check_absence_is_proved(store)
            begun = time.monotonic()
            records, following = await read_off_loop(store, partial(read_records, store, after, max(1, limit)))
            due, later_s = self._split(records)
            read_s = time.monotonic() - begun
            if not due or await self._delete(due, is_last=following is None):
                break
            # A client has renewed or written one of the keys, which the next read shows. Fewer keys conflict less often.
            limit //= 4
        if following is not None:
            share_not_due = len(later_s) / len(records) if records else 1.0
            await asyncio.sleep(min(SCAN_PAUSE_FACTOR * read_s * share_not_due, SCAN_PAUSE_MAX_S))
        return later_s, following

    def _split(self, records: list[StoredRecord]) -> tuple[list[StoredRecord], list[float]]:
        """Return the records that are due, and the times at which the others will be."""
        due: list[StoredRecord] = []
        later_s: list[float] = []
        for stored in records:
            due_at_s = self._clock.due_at_s(stored.revision, stored.record.ttl_ms)
            if due_at_s <= self._clock.now_s:
                due.append(stored)
            else:
                later_s.append(due_at_s)
        return due, later_s

    async def _delete(self, due: list[StoredRecord], *, is_last: bool) -> bool:
        """Delete records and their keys in one entry, and return whether its conditions held."""
        data, key_count = await read_off_loop(self._store, partial(encode_expiry, self._store, due))
        is_applied = await self._write_page(data, is_last=is_last)
        if is_applied:
            self._counts.expired += key_count
        return is_applied

    async def remove_orphans(self) -> None:
        """Make a pass for orphans if this node leads, unless no entry can have left one.

        A record that is newer than the previous pass waits for the next pass. So a busy lock, whose key comes and goes,
        makes no command fail. If a command fails nevertheless, the next pass tries again.

        Raises:
            RaftError: A deletion was refused or has an unknown outcome, or the store cannot be read.
        """
        store = self._store
        if self._flag_revision is None or not self._leads or store.last_applied.index == self._orphans_removed_upto:
            return
        old_upto, self._orphans_sought_at = self._orphans_sought_at, store.last_applied.index
        after: bytes | None = b""
        while after is not None:
            if not self._leads:
                return
            check_absence_is_proved(store)
            begun = time.monotonic()
            records, after = await read_off_loop(store, partial(read_records, store, after, self._page_records))
            old = [stored for stored in records if stored.revision <= old_upto]
            data, orphan_count = await read_off_loop(store, partial(encode_orphan_removal, store, old))
            read_s = time.monotonic() - begun
            if orphan_count and await self._write_page(data, is_last=after is None):
                self._removed_orphans += orphan_count
            if after is not None:
                share_kept = 1 - orphan_count / max(1, len(records))
                await asyncio.sleep(min(ORPHAN_PAUSE_FACTOR * read_s * share_kept, ORPHAN_PAUSE_MAX_S))
        self._orphans_removed_upto = old_upto

    @property
    def _page_records(self) -> int:
        return max(1, min(PAGE_RECORDS, self._store.changes_max // 2))  # a record and a key for each

    async def _write_page(self, data: bytes, *, is_last: bool) -> bool:
        """Write the command for one page, and return whether its conditions held. Clients go first before the next page."""
        store = self._store
        applied_before = store.last_applied.index
        if not await self._write(data):
            return False
        if not is_last:
            others_are_writing = store.last_applied.index - applied_before > 1
            await read_off_loop(store, partial(store.yield_to_writers, YIELD_S, are_active=others_are_writing))
        return True

    async def _write(self, data: bytes) -> bool:
        check_can_apply(self._raft, self._store, data)
        outcome = await self._raft.client_write(data)
        return isinstance(outcome.result, Applied)
