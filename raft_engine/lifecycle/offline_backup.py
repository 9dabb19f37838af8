"""Saves the key-value state in a data directory as a backup, without a running node.

The state is rebuilt in a temporary store beside the new file.
"""

from __future__ import annotations

import datetime as dt
import os
import secrets
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft_engine.build import __version__
from raft_engine.common.history_keys import HISTORY_PREFIX
from raft_engine.errors import Damaged, StorageError
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.offline_store import KEY_VALUE_STATE
from raft_engine.kv.stream import STATE_MACHINE, encode_state
from raft_engine.lifecycle.kind_guard import format_of_data
from raft_engine.lifecycle.replay import Replayed, replayed
from raft_engine.storage.backup_format import OFFLINE_SNAPSHOT, UNKNOWN_CLUSTER_ID, BackupDescription, LeftOut, encode_backup
from raft_engine.storage.directory.wipe_plans import read_note
from raft_engine.storage.files import FILE_MODE, Files
from raft_engine.storage.generations import read_generation
from raft_engine.storage.identity import Identity, load_identity
from raft_engine.storage.inspect.diagnosis import Part
from raft_engine.storage.inspect.report import Report
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import entries_in, readable_snapshots
from raft_engine.storage.snapshot_format import encode_snapshot
from raft_engine.types.entry import EntryKind
from raft_engine.types.ids import NOBODY, UNKNOWN_INCARNATION
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.machine_kind import APPLICATION
from raft_engine.types.membership import EMPTY_MEMBERSHIP, StoredMembership, decode_membership
from raft_engine.types.snapshot import SnapshotMeta

_TERMS_MAX: Final = 1000
"""The description of a backup records the last entry of at most this many terms."""
_UNKNOWN_CLUSTER: Final = "unknown"


class SavedOffline(NamedTuple):
    """A backup of a data directory.

    Attributes:
        keys: The number of keys in the backup.
        last: The last entry whose effect is in the backup.
        committed: The last of these entries that is known to be committed.
        may_lack_entries: Whether damage may have kept later entries out of the backup.
        problems: The damage in the directory, as `inspect` reports it.
        left_out: The damaged keys that the backup lacks, if any.
    """

    keys: int
    last: LogId
    committed: LogId
    may_lack_entries: bool
    problems: list[Report]
    left_out: LeftOut | None


def save_offline(directory: Path, target: Path, *, skip_damaged: bool = False) -> SavedOffline:
    """Write everything readable in a data directory to a new file.

    Args:
        skip_damaged: Whether to save the intact keys of a damaged database that has no other copy.

    Raises:
        StorageError: The directory has no keys, or the beginning of its log is missing.
        StorageFailed, OSError: The disk failed.
    """
    files = Files()
    no_keys = partial(StorageError, "the directory has no keys; nothing was saved", path=str(directory))
    # Go by the format of the data, and not by the kind of state machine that is recorded for the log. An application
    # that is built on the key-value store has keys too.
    if format_of_data(directory) == APPLICATION:
        raise no_keys(hint="only the application that embeds the engine can read this data")
    with tempfile.TemporaryDirectory(prefix=f".{target.name}-", dir=target.parent) as scratch:
        with replayed(directory, KEY_VALUE_STATE, Path(scratch) / "state", files, skip_damaged=skip_damaged) as state:
            store = state.machine
            last = state.last
            committed = min(state.committed, state.last)
            assert isinstance(store, DiskStore)
            view = store.present_view()
            keys = view.key_count - store.count_with_prefix(HISTORY_PREFIX)
            if not keys:
                raise no_keys(hint="if the node was wiped, name its subdirectory retired-TIME instead")
            identity = _identity_of(directory, state, files)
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
                term_ends=tuple(state.term_ends[-_TERMS_MAX:]),
                left_out=state.left_out,
            )
            meta = SnapshotMeta(last, membership, OFFLINE_SNAPSHOT + secrets.token_hex(4))
            complete = Path(scratch) / "backup"
            _write_new_file(complete, encode_backup(description, encode_snapshot(meta, encode_state(view))))
        complete.rename(target)
        files.fsync_dir(target.parent)
    return SavedOffline(keys, last, committed, state.may_lack_entries, state.problems, state.left_out)


def _write_new_file(path: Path, chunks: Iterable[bytes]) -> None:
    """Create a file with this content, and sync it."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
    with os.fdopen(descriptor, "wb") as stream:
        stream.writelines(chunks)
        stream.flush()
        os.fsync(stream.fileno())


def _identity_of(directory: Path, state: Replayed, files: Files) -> Identity:
    """Return the identity that the backup names."""
    if any(problem["part"] == Part.IDENTITY.value for problem in state.problems):
        return _identity_from_data(directory, state, files)
    found = load_identity(directory, files) or _identity_of_wiped(directory.resolve(), state, files)
    return found or _identity_from_data(directory, state, files)


def _identity_of_wiped(retired: Path, state: Replayed, files: Files) -> Identity | None:
    """Return the identity that a wipe has left in the parent directory, if it is known to belong to the retired data.

    The node may have changed its cluster since. It has not if the store names its cluster, or if it still has the log
    that this wipe began.
    """
    identity = load_identity(retired.parent, files)
    if identity is not None and state.cluster_id:
        return identity if identity.cluster_id == state.cluster_id else None
    wipe = read_note(retired, files)
    return identity if wipe and wipe.retires and wipe.generation == read_generation(retired.parent, files) else None


def _identity_from_data(directory: Path, state: Replayed, files: Files) -> Identity:
    """Return what the store and the log tell about a node whose identity is lost, or is that of another node."""
    membership = EMPTY_MEMBERSHIP
    with suppress(Damaged):  # `state.problems` has this damage
        for entry in entries_in(directory, files=files):
            if entry.kind == EntryKind.MEMBERSHIP:
                membership = decode_membership(entry.data)
    cluster_id = state.cluster_id or UNKNOWN_CLUSTER_ID
    return Identity(_UNKNOWN_CLUSTER, NOBODY, UNKNOWN_INCARNATION, cluster_id=cluster_id, membership=membership)


def _membership(directory: Path, identity: Identity, files: Files) -> StoredMembership:
    """Return the members of the newest snapshot, with the level that the log may have reached since."""
    found = [meta.membership for meta, _chunks in readable_snapshots(directory, files)]
    newest = max(found, key=lambda stored: stored.log_id, default=StoredMembership(BEFORE_LOG, identity.membership))
    return replace(newest, membership=replace(newest.membership, level=max(newest.membership.level, identity.level)))


def _last_written(directory: Path, files: Files) -> str:
    """Return the time of the last change of the log, because the state dates from that time."""
    log = directory / LOG_DIRECTORY
    times = [(log / name).stat().st_mtime for name in files.names(log)] or [directory.stat().st_mtime]
    return f"{dt.datetime.fromtimestamp(max(times), dt.UTC):%Y-%m-%dT%H:%M:%SZ}"
