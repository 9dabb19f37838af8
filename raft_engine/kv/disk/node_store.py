"""Opens the key-value store in the data directory of a node that starts, or checks it while the node cannot start."""

from __future__ import annotations

import logging

from raft_engine.common.system.paths import exists
from raft_engine.errors import ConfigError, StorageFailed
from raft_engine.kv.disk.disk_store import DiskStore, newest_file
from raft_engine.kv.disk.inspection import opened_view
from raft_engine.storage.consistency_check import older_than_point
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.log_reading import newest_snapshot
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, received_path
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.snapshot import NO_SNAPSHOT

logger = logging.getLogger("raft_engine.kv")


def open_node_store(data_dir: DataDir) -> DiskStore:
    """Return the node's store, which belongs to its cluster and converts an earlier format.

    Raises:
        Damaged: The database is damaged, or it is missing and no other file has its data. No empty
            database is created then, because an operator may put the missing file back.
        NewerFormat: A later version wrote the database.
        StorageFailed: The disk failed.
    """
    directory = data_dir.state_machine_path
    point = data_dir.snapshots.newest()
    if point is not None and point.is_point:
        awaits_installation = exists(received_path(data_dir.path / SNAPSHOT_DIRECTORY, point))
        if not awaits_installation and newest_file(directory) is None:
            raise older_than_point(BEFORE_LOG, point.last_log_id, data_dir.path)
    return DiskStore(directory, cluster_id=lambda: data_dir.identity.cluster_id, converts=True)


def check_closed_store(data_dir: DataDir) -> None:
    """Check that the database reaches the newest point, as a start would, but without writing to it.

    Only proof of damage is an error, because the full disk itself may prevent the check.

    Raises:
        StorageError: The database lacks entries or is damaged, or a later version wrote it.
    """
    try:
        point, _chunks = newest_snapshot(data_dir.path) or (NO_SNAPSHOT, ())
        if not point.is_point or exists(received_path(data_dir.path / SNAPSHOT_DIRECTORY, point)):
            return
        applied = _last_stored(data_dir)
    except (ConfigError, StorageFailed, OSError) as error:
        logger.warning("the database cannot be compared with the snapshot: %s", error)
        return
    if applied.index < point.last_log_id.index:
        raise older_than_point(applied, point.last_log_id, data_dir.path)


def _last_stored(data_dir: DataDir) -> LogId:
    path = newest_file(data_dir.state_machine_path)
    if path is None:
        return BEFORE_LOG
    with opened_view(path) as view:
        return view.last_applied
