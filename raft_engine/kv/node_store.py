"""Opens the key-value store in the data directory of a node that starts."""

from __future__ import annotations

from raft_engine.kv.disk_store import DiskStore, newest_file
from raft_engine.storage.consistency_check import older_than_point
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, received_path
from raft_engine.types.log_id import BEFORE_LOG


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
        awaits_installation = received_path(data_dir.path / SNAPSHOT_DIRECTORY, point).exists()
        if not awaits_installation and newest_file(directory) is None:
            raise older_than_point(BEFORE_LOG, point.last_log_id, data_dir.path)
    return DiskStore(directory, cluster_id=lambda: data_dir.identity.cluster_id, converts=True)
