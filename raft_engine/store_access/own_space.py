"""Measures a node's own disk for the reserve, and frees what it can before the reserve is reached."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.common.system.threads import in_thread
from raft_engine.config import Config
from raft_engine.errors import RaftError
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.store import KeyValueStore
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.disk_space import disk_space
from raft_engine.storage.log.segment_log import SEGMENT_BYTES
from raft_engine.store_access.room import COPIES, RoomReport, Space
from raft_engine.types.ids import LogIndex
from raft_engine.types.metrics import RaftMetrics, ReplicationMetrics, ReplicationState

_MIB: Final = 1024 * 1024
NEAR_BYTES: Final = 8 * _MIB
"""A node is *near* its reserve when it has free space for fewer bytes of writes than this, which is the largest request."""
LAST_RESORT_BYTES: Final = SEGMENT_BYTES + 4 * _MIB
"""With less free space the next segment would stop the engine, so the log is kept for no follower."""
NEVER_ENTRIES: Final = 1_000_000
"""Purges have no switch. A setting of this many entries is taken to mean "never"."""
RECENT_S: Final = 0.3
SILENT_MS = 2000
"""A member that has not answered for this long no longer counts as answering."""
RETRY_S: Final = 5.0
MEASURING_S: Final = 1.0
TRIGGER_WAIT_S: Final = 60.0
_ROW_BYTES: Final = 16
_RESULT_BYTES: Final = 128
"""What a full snapshot takes for each key beyond its data, and for each idempotency key. Both are estimates."""

logger = logging.getLogger("raft_engine.node")


class OwnSpace:
    """The disk of one engine.

    Attributes:
        last: The latest measurement, or None before the first.
        report: The room that follows from it.
    """

    def __init__(self, raft: Raft, store: KeyValueStore, data_dir: DataDir, setting_bytes: int) -> None:
        self.last: Space | None = None
        self.report: RoomReport | None = None
        self._raft = raft
        self._store = store
        self._data_dir = data_dir
        self._log = data_dir.log
        self._snapshots = data_dir.snapshots
        self._setting_bytes = setting_bytes
        self._purges = purges_automatically(raft.config)
        self._measuring: asyncio.Task[None] | None = None
        self._freeing: asyncio.Task[None] | None = None
        self._recent: deque[tuple[float, int]] = deque()
        """The time and the surplus of the latest measurements."""
        self._outdated_bytes = 0
        """By how much a new full snapshot would be smaller than the present one, if that is worth a snapshot."""
        self._retry_at = 0.0

    @property
    def keeps_log(self) -> bool:
        """Whether the node would give up its log now, if its settings allowed that."""
        return not self._purges and self.last is not None and _is_near(self.last) and len(self._log.sizes()) > 1

    @property
    def must_purge_first(self) -> bool:
        """Whether the next segment may not fit until the node has purged an old one, as it is about to."""
        is_short = self.last is not None and self.last.free_bytes < LAST_RESORT_BYTES
        return is_short and self._may_purge() and len(self._log.sizes()) > 1

    def close(self) -> None:
        for task in (self._measuring, self._freeing):
            if task is not None:
                task.cancel()

    # -- measuring ---------------------------------------------------------------------------------

    def measure(self) -> asyncio.Task[None]:
        """Begin a measurement, or return the one in progress. So a disk that hangs takes only one thread."""
        if self._measuring is None or self._measuring.done():
            self._measuring = asyncio.create_task(self._measure(), name="raft-space")
        return self._measuring

    async def fresh_report(self) -> RoomReport | None:
        """Return a new report, or the last one while the disk hangs."""
        await asyncio.wait([self.measure()], timeout=MEASURING_S)
        return self.report

    async def _measure(self) -> None:
        was_freeing = self._freeing is not None and not self._freeing.done()
        try:
            space = await in_thread(self._read_space, self._raft.metrics().membership.membership.allows_rejoin)
        except (OSError, RaftError) as error:  # a failing disk has its own alarm
            logger.debug("the disk space cannot be measured: %s", error)
            space = None
        self.last = space
        if space is None:
            self.report = None
            return
        now = time.monotonic()
        self._recent.append((now, space.surplus_bytes))
        while self._recent[0][0] < now - (TRIGGER_WAIT_S if was_freeing else RECENT_S):
            self._recent.popleft()
        self.report = space.report(max(surplus for _, surplus in self._recent))

        if _is_near(space):
            self._data_dir.want_spare(is_wanted=False)
            if not was_freeing and space.reclaimable_bytes + space.unwritten_bytes > _MIB // 2:
                self._freeing = asyncio.create_task(self._free(space), name="raft-space-freeing")
        elif not _is_near(space, less_bytes=2 * SEGMENT_BYTES):
            self._data_dir.want_spare(is_wanted=True)

    def _read_space(self, allows_rejoin: bool) -> Space | None:
        """Measure the disk, in a thread. Return None if its file system reports no size."""
        store = self._store
        applied = store.last_applied.index  # read first, so that a concurrent entry counts twice instead of never
        if isinstance(store, DiskStore):
            key_count, data_bytes, unwritten_bytes, reclaimable_bytes = store.footprint()
        else:
            key_count, data_bytes, unwritten_bytes, reclaimable_bytes = store.key_count, store.data_bytes, 0, 0
        reclaimable_bytes += self._data_dir.spare_bytes()
        snapshot_bytes = outdated_bytes = 0
        copies = COPIES
        if not (store.is_on_disk and allows_rejoin and self._snapshots.keeps_points):
            state_bytes = data_bytes + key_count * _ROW_BYTES + store.remembered_count * _RESULT_BYTES
            snapshot_bytes, outdated_bytes = self._needs_of_snapshots(state_bytes)
            copies += self._data_dir.snapshots_to_keep + 1
        self._outdated_bytes = outdated_bytes
        if self._may_purge():
            reclaimable_bytes += max(0, (self._data_dir.log_bytes() or 0) - SEGMENT_BYTES) + outdated_bytes
        free_bytes = self._data_dir.free_bytes()
        if not free_bytes and not disk_space(self._data_dir.path).total_bytes:
            return None
        return Space(applied, free_bytes, reclaimable_bytes, unwritten_bytes, self._setting_bytes, snapshot_bytes, copies)

    def _needs_of_snapshots(self, state_bytes: int) -> tuple[int, int]:
        """Return the free space that full snapshots need, and the space that a new one would free.

        Each kept snapshot grows to the size of the state, and the next one is written before the oldest is deleted.
        """
        kept = [meta.size_bytes for meta in self._snapshots.kept() if not meta.is_point]
        growth_bytes = max(0, self._data_dir.snapshots_to_keep * state_bytes - sum(kept))
        needed_bytes = max(0, state_bytes + growth_bytes - self._data_dir.building_bytes())
        outdated_bytes = kept[0] - state_bytes if len(kept) == self._data_dir.snapshots_to_keep == 1 else 0
        return needed_bytes, outdated_bytes if outdated_bytes > max(4 * _MIB, state_bytes // 4) else 0

    # -- freeing -----------------------------------------------------------------------------------

    def _may_purge(self) -> bool:
        return self._purges and time.monotonic() >= self._retry_at

    async def _free(self, space: Space) -> None:
        """Turn reclaimable space into free space."""
        try:
            await in_thread(self._log.free_space, 0, 0.0)
            if isinstance(self._store, DiskStore):
                await in_thread(self._store.shrink)
            if self._may_purge():
                await self._give_up_log(space)
        except RaftError as error:
            logger.debug("no disk space was freed: %s", error)
            self._retry_at = time.monotonic() + RETRY_S

    async def _give_up_log(self, space: Space) -> None:
        """Purge whole segments. The rest of the log stays, because purging it would free nothing."""
        free_bytes = await in_thread(self._data_dir.free_bytes)
        metrics = self._raft.metrics()
        unneeded: int = metrics.applied.index
        if free_bytes >= LAST_RESORT_BYTES:
            unneeded = unneeded_upto(metrics, self._store.reserved_file.index if isinstance(self._store, DiskStore) else 0)
        upto = max((last for last, _ in self._log.sizes()[:-1] if last <= unneeded), default=0)
        if upto:  # a segment that was purged to its end while it was active is removed only by a further purge
            upto = max(upto, metrics.purged.index + 1)
        if upto > metrics.snapshot.index or self._outdated_bytes:
            if free_bytes < space.snapshot_bytes + _MIB:  # a snapshot that fills the disk would stop the engine
                self._retry_at = time.monotonic() + RETRY_S
            else:
                await self._raft.trigger.snapshot(wait_s=TRIGGER_WAIT_S)
        if upto:
            await self._raft.trigger.purge_log(upto, wait_s=TRIGGER_WAIT_S)


def _is_near(space: Space, less_bytes: int = 0) -> bool:
    return space.unclaimed_bytes - less_bytes < NEAR_BYTES * space.copies


def purges_automatically(config: Config) -> bool:
    """Return whether the settings leave automatic snapshots and purges on."""
    keeps_everything = (
        config.max_in_snapshot_log_to_keep >= NEVER_ENTRIES
        and config.max_in_snapshot_log_bytes_to_keep > Config().max_in_snapshot_log_bytes_to_keep
    )
    return config.snapshot_logs_since_last != 0 and config.purge_batch_size < NEVER_ENTRIES and not keeps_everything


def is_answering(target: ReplicationMetrics) -> bool:
    """Return whether a member has answered its leader of late."""
    return is_connected(target) and target.last_ack_ms_ago is not None and target.last_ack_ms_ago < SILENT_MS


def is_connected(target: ReplicationMetrics) -> bool:
    """Return whether the leader can send entries to a member."""
    return target.state not in {ReplicationState.UNREACHABLE, ReplicationState.FENCED}


def unneeded_upto(metrics: RaftMetrics, reserved_at: int) -> int:
    """Return the last applied entry that neither an answering member nor a rebuild from the state at `reserved_at` needs."""
    ends = [metrics.applied.index]
    if reserved_at and reserved_at >= metrics.purged.index:
        ends.append(LogIndex(reserved_at))
    for target in (metrics.replication or {}).values():
        if target.peer != metrics.me and is_answering(target):
            # A member that has no space for the snapshot receives none of it, and has no use for the log.
            is_stuck = target.state is ReplicationState.SNAPSHOT and not target.snapshot_sent_bytes
            if not is_stuck:
                ends.append(target.matching.index)
    return min(ends)
