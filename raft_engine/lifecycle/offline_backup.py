"""Saves the key-value state in a data directory as a backup, without a running node.

The log is replayed into a temporary store beside the new file, which begins with the snapshot or
with a copy of the database.
"""

from __future__ import annotations

import datetime as dt
import os
import secrets
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine import __version__
from raft_engine.errors import StorageError
from raft_engine.kv.disk_store import DiskStore
from raft_engine.kv.inspection import describe_state_machine
from raft_engine.kv.offline_store import KEY_VALUE_STATE
from raft_engine.kv.stream import STATE_MACHINE
from raft_engine.storage.backup_format import OFFLINE_SNAPSHOT, BackupDescription, encode_backup
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.directory.new_cluster import replayed
from raft_engine.storage.files import FILE_MODE, Files
from raft_engine.storage.identity import Identity, load_identity
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import newest_snapshot
from raft_engine.storage.snapshot_format import encode_snapshot
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta

_TERMS_MAX: Final = 1000


class SavedOffline(NamedTuple):
    """`last`: the last entry whose effect is in the backup. `committed`: the last one that is known
    to be committed.
    """

    keys: int
    last: LogId
    committed: LogId


def save_offline(directory: Path, target: Path) -> SavedOffline:
    """Write everything readable in a data directory to a new file.

    Raises: StorageError: it has no keys, or the beginning is missing; StorageFailed, OSError.
    """
    files = Files()
    identity = _identity_of(directory, files)
    with tempfile.TemporaryDirectory(prefix=f".{target.name}-", dir=target.parent) as scratch:
        with replayed(directory, KEY_VALUE_STATE.open, Path(scratch) / "state", files) as (store, term_ends):
            assert isinstance(store, DiskStore)
            last = term_ends[-1]
            committed = min(_committed(directory, files), last)
            if not store.key_count:
                hint = "the data of an embedding program can only be read by that program"
                raise StorageError("there are no keys in it; nothing was saved", path=str(directory), hint=hint)
            membership = _membership(directory, identity, files)
            description = BackupDescription(
                cluster=identity.cluster,
                cluster_id=identity.cluster_id,
                node_id=identity.node_id,
                incarnation=identity.incarnation,
                taken_at=_last_written(directory, files),
                last_log_id=last,
                current=False,
                membership=membership,
                state_machine=STATE_MACHINE,
                program=f"raft_engine {__version__}",
                committed=committed,
                term_ends=tuple(term_ends[-_TERMS_MAX:]),
            )
            meta = SnapshotMeta(last, membership, OFFLINE_SNAPSHOT + secrets.token_hex(4))
            complete = Path(scratch) / "backup"
            descriptor = os.open(complete, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
            with os.fdopen(descriptor, "wb") as stream:
                for piece in encode_backup(description, encode_snapshot(meta, store.snapshot())):
                    stream.write(piece)
                stream.flush()
                os.fsync(stream.fileno())
            keys = store.key_count
        complete.rename(target)
        files.fsync_dir(target.parent)
    return SavedOffline(keys, last, committed)


def _committed(directory: Path, files: Files) -> LogId:
    """Return the last entry that is known to be committed: only such entries are applied, or get
    into a snapshot.
    """
    report, _problems = describe_state_machine(directory / STATE_MACHINE_DIRECTORY)
    applied = (report or {}).get("applied")
    snapshot = newest_snapshot(directory, files)
    return max(
        BEFORE_LOG if snapshot is None else snapshot[0].last_log_id,
        BEFORE_LOG if applied is None else LogId(applied["term"], applied["node_id"], applied["index"]),
    )


def _identity_of(directory: Path, files: Files) -> Identity:
    """Return the identity. Data that a wipe retired has none, and is in the node's directory.

    Raises: StorageError: there is none.
    """
    found = load_identity(directory, files) or load_identity(directory.resolve().parent, files)
    if found is None:
        raise StorageError("its identity is missing, so its cluster is not known", path=str(directory))
    return found


def _membership(directory: Path, identity: Identity, files: Files) -> StoredMembership:
    found = newest_snapshot(directory, files)
    return found[0].membership if found is not None else StoredMembership(BEFORE_LOG, identity.membership)


def _last_written(directory: Path, files: Files) -> str:
    """Return the time of the last change of the log, as the state is from then."""
    log = directory / LOG_DIRECTORY
    times = [(log / name).stat().st_mtime for name in files.names(log)] or [directory.stat().st_mtime]
    return f"{dt.datetime.fromtimestamp(max(times), dt.UTC):%Y-%m-%dT%H:%M:%SZ}"
