"""Snapshots on disk, built or received in a temporary file and then renamed.

Only the newest snapshot is used. Older snapshots are removed when a newer snapshot is durable,
except for the configured number of copies (by default none). A file that is being sent is held open,
so the transfer can end even if the snapshot was removed. Incomplete files are removed at the next
start after a crash, and at once after an error, as the disk may be full.

For a point, a leader sends its state machine's file. That file waits here under the point's id, until the receiver's
state machine takes it.

Deleting a large file at once would delay the syncs on its disk. So `unname` removes only its name and keeps it
open, and `free` then truncates it step by step (`gradual_delete`). That is allowed only if it has no reader left.

Source: Raft paper 7; dissertation 5.1; openraft `storage/v2/raft_state_machine.rs`.
"""

from __future__ import annotations

import logging
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial, wraps
from pathlib import Path
from typing import Concatenate, Final, NamedTuple, cast

import msgspec

from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.errors import Damaged, SnapshotDeferred, StorageError
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.disk_calls import RecordedFiles
from raft_engine.storage.early_copy_file import EarlyCopyFile
from raft_engine.storage.files import Files, disk_errors, make_directory, open_file, size_or_zero
from raft_engine.storage.gradual_delete import STEP_BYTES, free, unname
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.storage.snapshot_format import (
    ReadAt,
    check_snapshot,
    encode_point,
    encode_snapshot,
    new_point,
    new_snapshot_id,
    read_chunks,
    read_meta,
)
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta

SNAPSHOT_DIRECTORY: Final = "snapshots"
SNAPSHOT_SUFFIX: Final = ".snap"
RECEIVED_SUFFIX: Final = ".state"
DAMAGED: Final = "it is damaged"
"""The beginning of the reason that is given when a received snapshot fails its check."""
_WRITE_BYTES: Final = 256 * 1024
_ID_PATTERN: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
"""An id becomes a file name. It comes from a peer, so it must not lead to another directory."""
_BUILDING_NAME: Final = "building.tmp"
_RECEIVING_NAME: Final = "receiving.tmp"

_logger = logging.getLogger("raft_engine.storage")
CheckFile = Callable[[Path, LogId], None]
"""Verifies a state machine's received file, given the last entry of its point. Raises `StorageError` if it is damaged."""
OnData = Callable[[int, bytes], None]
"""Called with the offset and the bytes of each write to a file that is being received."""


class Rejection(NamedTuple):
    """The latest snapshot from a leader that this node has rejected.

    Attributes:
        damaged_count: How many received snapshots were damaged since the node last installed a
            snapshot.
        lacks_space: Whether this snapshot was rejected because it is too large for the disk, and
            not because of damage.
    """

    meta: SnapshotMeta
    reason: str
    damaged_count: int
    lacks_space: bool


class _Receiving:
    """A snapshot that is being received.

    Attributes:
        received_bytes: How many bytes are in the file.
        flushed_bytes: How many of them were already passed to the disk, so that the final sync is short.
        is_verified: Whether the snapshot is complete, and every checksum matches.
    """

    __slots__ = ("descriptor", "flushed_bytes", "is_verified", "meta", "received_bytes")

    def __init__(self, meta: SnapshotMeta, descriptor: int) -> None:
        self.meta = meta
        self.descriptor = descriptor
        self.received_bytes = 0
        self.flushed_bytes = 0
        self.is_verified = False


def _writing[**P, R](method: Callable[Concatenate[SnapshotFiles, P], R]) -> Callable[Concatenate[SnapshotFiles, P], R]:
    """Translate a failed disk call into `StorageFailed`."""

    @wraps(method)
    def guarded(self: SnapshotFiles, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with disk_errors(f"snapshot {method.__name__}", self.directory):
            return method(self, *args, **kwargs)

    return guarded


class HeldFile:
    """An open snapshot file that stays readable after the snapshot is removed (a `HeldSnapshot`)."""

    def __init__(self, files: Files, descriptor: int, path: Path, release: Callable[[int], None]) -> None:
        self._files = files
        self._descriptor: int | None = descriptor
        self._path = path
        self._release = release
        # a descriptor closed during a read could already belong to another file
        self._lock = threading.Lock()

    def read(self, offset: int, count: int) -> bytes:
        with self._lock:
            if self._descriptor is None:
                raise StorageError("the snapshot has been released", path=str(self._path))
            return _read_at(self._files, self._descriptor, self._path, offset, count)

    def close(self) -> None:
        with self._lock:
            descriptor = self._descriptor
            self._descriptor = None
        if descriptor is not None:
            self._release(descriptor)


class SnapshotFiles:
    """A `SnapshotStorage` in `snapshots/` below a directory. Methods may be called from several
    threads.

    There are three ways to read a snapshot. `open` decodes its chunks in order. `read_chunk` returns raw
    bytes of its file. `hold` keeps these bytes readable even if the snapshot is removed.

    A snapshot of this node is written by `build` or `save_point`. One from the leader is collected and verified
    by `receive`, and then installed by `adopt`. Both ways end in `_publish`.
    """

    def __init__(
        self, directory: Path, *, files: Files | None = None, keep: int = 1, early_copy: EarlyCopyFile | None = None
    ) -> None:
        """Find the newest snapshot and remove the remains of a crash.

        Args:
            keep: How many snapshots stay on disk, at least 1. With a higher number the snapshots
                serve as copies of the data, so no snapshot is a point.
            early_copy: The leader's file, if the node has fetched it before a wipe.

        Raises:
            Damaged: A header or end is damaged.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        assert keep >= 1, "the newest snapshot always stays"
        self._keep = keep
        self.early_copy = early_copy or EarlyCopyFile(directory, files or Files())
        self.keeps_points = keep == 1
        self.directory = directory / SNAPSHOT_DIRECTORY
        self._files = cast("Files", RecordedFiles(files or Files(), self.directory))
        self._building_lock = threading.Lock()  # one build at a time
        self._receiving_lock = threading.Lock()  # guards `_receiving`, its file, and changes of `rejection`
        self._lock = threading.Lock()  # guards `_kept` and `_readers`
        self._kept: list[SnapshotMeta] = []  # oldest first
        # the ids of the snapshots that are being read through `open` or `hold`, with their descriptors
        self._readers: set[tuple[str, int]] = set()
        self._receiving: _Receiving | None = None
        self.rejection: Rejection | None = None
        self.on_newest: Callable[[SnapshotMeta], None] = lambda _meta: None
        """Called in the writing thread when a snapshot has become the newest, before the log is purged for it."""
        self.before_membership: Callable[[StoredMembership], None] = lambda _stored: None
        """Called with the membership of a received snapshot, before that snapshot is adopted."""
        with disk_errors("opening the snapshots", self.directory):
            self._start()

    def newest(self) -> SnapshotMeta | None:
        # The event loop calls this method, so it must not wait for the lock, which is held during disk calls.
        # A slice reads the list in one step, even while another thread changes it.
        newest_or_empty = self._kept[-1:]
        return newest_or_empty[0] if newest_or_empty else None

    def is_newest_missing(self) -> bool:
        """Return whether another program has deleted the file of the newest snapshot."""
        meta = self.newest()
        if meta is None or self._files.exists(self._path(meta.snapshot_id)):
            return False
        was_replaced_meanwhile = self.newest() is not meta  # then this node has removed the file itself
        return not was_replaced_meanwhile

    def _building_bytes(self) -> int:
        """Return how much of the snapshot in progress is written."""
        return size_or_zero(self.directory / _BUILDING_NAME)

    def kept(self) -> list[SnapshotMeta]:
        """Return all complete snapshots on disk, oldest first."""
        with self._lock:
            return list(self._kept)

    @_writing
    def build(self, last_log_id: LogId, membership: StoredMembership, chunks: Iterable[bytes]) -> SnapshotMeta:
        meta = SnapshotMeta(last_log_id, membership, new_snapshot_id(last_log_id, self._files.random_bits(32)))
        self._abandon_overtaken_transfer(last_log_id)
        return self._save(meta, encode_snapshot(meta, chunks))

    @_writing
    def save_point(self, last_log_id: LogId, membership: StoredMembership, size_bytes: int) -> SnapshotMeta:
        """Write a point durably and remove the older snapshots. The state machine must have made
        `last_log_id` durable.
        """
        meta = self.new_point(last_log_id, membership, size_bytes)
        self._abandon_overtaken_transfer(last_log_id)
        return self._save(meta, encode_point(meta))

    def new_point(self, last_log_id: LogId, membership: StoredMembership, size_bytes: int) -> SnapshotMeta:
        """Return the description of a point with a new id. Nothing is written."""
        return new_point(last_log_id, membership, size_bytes, self._files.random_bits(32))

    @_writing
    def build_held(
        self, last_log_id: LogId, membership: StoredMembership, chunks: Iterable[bytes]
    ) -> tuple[SnapshotMeta, HeldFile]:
        """Write a full snapshot into a file without a name, which exists until it is closed.

        Raises:
            SnapshotDeferred: The snapshot would fill the disk.
        """
        meta = SnapshotMeta(last_log_id, membership, new_snapshot_id(last_log_id, self._files.random_bits(32)))
        path = self.directory / f"{meta.snapshot_id}.tmp"
        self._ensure_directory()
        descriptor = self._files.open(path, create=True)
        with on_error(self._files.close, descriptor):
            self._files.unlink(path)
            size = self._write_all(descriptor, encode_snapshot(meta, chunks), may_fill_disk=False)
            meta = msgspec.structs.replace(meta, size_bytes=size)
        return meta, HeldFile(self._files, descriptor, path, partial(self._release, meta))

    def _save(self, meta: SnapshotMeta, pieces: Iterable[bytes]) -> SnapshotMeta:
        """Write an encoded snapshot durably and publish it. Return `meta`, with the file's size unless it is a point."""
        path = self.directory / _BUILDING_NAME
        with self._building_lock:
            self._ensure_directory()
            with open_file(self._files, path, create=True) as descriptor, on_error(self._discard, path):
                self._files.cut(descriptor, 0)
                size = self._write_all(descriptor, pieces, may_fill_disk=True)
                self._files.fsync(descriptor)
            if not meta.is_point:
                meta = msgspec.structs.replace(meta, size_bytes=size)
            if not self._files.exists(path):
                raise SnapshotDeferred(f"{path} was deleted while the snapshot was written")
            self._publish(path, meta)
        return meta

    def open(self, meta: SnapshotMeta) -> Iterator[bytes]:
        path, descriptor = self._open_for_reader(meta, write=False)
        try:
            yield from read_chunks(self._read_at_for(descriptor), self._files.size(descriptor), str(path))
        finally:
            self._readers.discard((meta.snapshot_id, descriptor))  # without the lock, as a generator may be closed anywhere
            self._files.close(descriptor)

    def hold(self, meta: SnapshotMeta) -> HeldFile:
        path, descriptor = self._open_for_reader(meta, write=True)  # `_release` may have to truncate the file
        return HeldFile(self._files, descriptor, path, partial(self._release, meta))

    def _open_for_reader(self, meta: SnapshotMeta, *, write: bool) -> tuple[Path, int]:
        path = self._path(meta.snapshot_id)
        try:
            with self._lock:
                descriptor = self._files.open(path, write=write)
                self._readers.add((meta.snapshot_id, descriptor))
        except OSError as error:
            raise self._error(meta, "is gone", error) from error
        return path, descriptor

    def _error(self, meta: SnapshotMeta, what: str, cause: OSError) -> StorageError:
        return StorageError(f"snapshot {meta.snapshot_id} {what}: {cause.strerror}", path=str(self.directory))

    def _release(self, meta: SnapshotMeta, descriptor: int) -> None:
        """Close a held file. If the snapshot was removed and has no other reader, free its space gradually.

        Raises:
            StorageError: The data cannot be read or used.
        """
        with self._lock:
            self._readers.discard((meta.snapshot_id, descriptor))
            is_wanted = meta in self._kept or self._is_open(meta.snapshot_id)
        try:
            if is_wanted:
                self._files.close(descriptor)
            else:
                free(self._files, descriptor)
        except OSError as error:
            raise self._error(meta, "cannot be closed", error) from error

    def read_chunk(self, meta: SnapshotMeta, offset: int, bytes_max: int) -> bytes:
        with closing(self.hold(meta)) as held:
            return held.read(offset, bytes_max)

    @_writing
    def receive(
        self,
        meta: SnapshotMeta,
        offset: int,
        data: bytes,
        *,
        done: bool,
        check_file: CheckFile | None = None,
        on_data: OnData | None = None,
    ) -> tuple[int, bool]:
        """Store a part of a snapshot, as in `SnapshotStorage.receive`. For a point, the bytes are a
        file that `check_file` verifies. `on_data` gets the offset and the bytes of each write to that file.

        Returns:
            The number of bytes received so far, and whether the snapshot is complete and verified.
        """
        with self._receiving_lock:
            if meta == self.newest():
                return meta.size_bytes, True
            try:
                receiving = self._resume_or_begin_transfer(meta)
                begins_file = offset == 0 and receiving.received_bytes == 0
                if data and begins_file:
                    self.early_copy.discard()  # the leader sends other data, which may need the copy's space
                    require_space(self._files, self.directory, meta.size_bytes)  # once, for the whole snapshot
                self._append(receiving, offset, data, on_data)
                is_complete = done and receiving.received_bytes == meta.size_bytes
                if is_complete and not receiving.is_verified:
                    if meta.is_point:  # the digest of this file proves a rebuild, so it must come from the disk
                        self._files.fsync(receiving.descriptor)
                        self._files.drop_cache(receiving.descriptor)
                    self._verify_or_rewind(receiving, check_file)
            except SnapshotDeferred as error:  # `require_space` has found too little space
                self._record_rejection(meta, str(error), lacks_space=True)
                return 0, False
            except OSError:
                self._abandon_transfer()
                raise
            return receiving.received_bytes, receiving.is_verified

    @_writing
    def receive_early_copy(self, meta: SnapshotMeta, file_hash: str, check_file: CheckFile) -> tuple[int, bool]:
        """Let the early copy count as the received file of a point, if it has the hash of the leader's file.

        Returns:
            The same as `receive`.
        """
        path = self.directory / _RECEIVING_NAME
        with self._receiving_lock:
            receiving = self._receiving
            is_repeated = receiving is not None and receiving.meta == meta and receiving.is_verified
            if is_repeated or meta == self.newest():
                return meta.size_bytes, True
            self._check_id(meta.snapshot_id)
            self._abandon_transfer()
            if not self.early_copy.move_if_equal(file_hash, path):
                return 0, False
            self._receiving = receiving = _Receiving(meta, self._files.open(path))
            receiving.received_bytes = meta.size_bytes
            self._verify_or_rewind(receiving, check_file)
            return receiving.received_bytes, receiving.is_verified

    @_writing
    def adopt(self, meta: SnapshotMeta) -> None:
        with self._receiving_lock:
            if meta == self.newest():
                return
            receiving = self._receiving
            if receiving is None or receiving.meta != meta or not receiving.is_verified:
                raise StorageError(f"snapshot {meta.snapshot_id} was not received completely", path=str(self.directory))
            self.before_membership(meta.membership)
            # Durability rests on this sync. That in `receive` only lets the cache be dropped, and precedes `check_file`.
            self._files.fsync(receiving.descriptor)
            self._close_transfer()
            self.rejection = None
            if meta.is_point:
                # The received bytes are the state machine's file, so the point itself still has to be written.
                self._files.rename(self.directory / _RECEIVING_NAME, received_path(self.directory, meta))
                self._files.fsync_dir(self.directory)  # the point must not exist without its file
                self._save(meta, encode_point(meta))
            else:
                self._publish(self.directory / _RECEIVING_NAME, meta)

    def received_file(self, point: SnapshotMeta) -> Path | None:
        """Return the file of an adopted point, unless the state machine has already taken that file."""
        path = received_path(self.directory, point)
        return path if self._files.exists(path) else None

    def close(self) -> None:
        with self._receiving_lock:
            self._close_transfer()

    # --- building and publishing ------------------------------------------------------------------

    def _ensure_directory(self) -> None:
        """Create the directory again if it was deleted, unless the whole data directory was emptied."""
        if not self._files.exists(self.directory) and self._files.names(self.directory.parent):
            with suppress(FileExistsError):  # another thread was faster
                make_directory(self.directory, self._files)

    def _write_all(self, descriptor: int, pieces: Iterable[bytes], *, may_fill_disk: bool) -> int:
        """Write pieces one after the other in few large writes, and return their total size.

        Raises:
            SnapshotDeferred: Space is short, and `may_fill_disk` is False.
        """
        written_bytes = 0
        flushed_bytes = 0  # the part of `written_bytes` that was passed to the disk, so that the final sync is short
        buffer: list[bytes] = []
        buffered_bytes = 0
        for piece in pieces:
            buffer.append(piece)
            buffered_bytes += len(piece)
            if buffered_bytes < _WRITE_BYTES:
                continue
            if not may_fill_disk:
                require_space(self._files, self.directory, buffered_bytes, written_bytes)
            self._files.pwrite(descriptor, b"".join(buffer), written_bytes)
            written_bytes += buffered_bytes
            buffer = []
            buffered_bytes = 0
            if written_bytes - flushed_bytes >= WRITE_BEHIND_BYTES:
                self._files.write_behind(descriptor)
                flushed_bytes = written_bytes
        self._files.pwrite(descriptor, b"".join(buffer), written_bytes)
        return written_bytes + buffered_bytes

    def _discard(self, path: Path) -> None:
        """Remove an unfinished file. Errors are ignored, as the original error is reported."""
        with suppress(OSError):
            self._files.unlink(path)

    def _publish(self, path: Path, meta: SnapshotMeta) -> None:
        """Make a durable file the newest snapshot, unless a newer snapshot has arrived meanwhile.
        Then remove the snapshots that are too old.
        """
        with self._lock:
            if self._kept and self._kept[-1].last_log_id > meta.last_log_id:
                self._files.unlink(path)
                return
            self._files.rename(path, self._path(meta.snapshot_id))
            self._files.fsync_dir(self.directory)
            self._kept.append(meta)
            self.on_newest(meta)
            unnamed = self._remove_obsolete_snapshots()
        for descriptor in unnamed:  # outside the lock, because freeing is slow on purpose
            free(self._files, descriptor)

    def _remove_obsolete_snapshots(self) -> list[int]:
        """Remove the snapshots beyond the number to keep, and every point that is not the newest snapshot.

        A large file without a reader only loses its name here. Return the descriptors of these files, which
        the caller must pass to `free` or close.
        """
        unnamed = []
        for old in self._obsolete_snapshots():
            path = self._path(old.snapshot_id)
            # A point's file is always small. Its `size_bytes` is the size of the state machine.
            is_large = old.size_bytes > STEP_BYTES and not old.is_point
            with suppress(FileNotFoundError):
                if is_large and not self._is_open(old.snapshot_id):
                    unnamed.append(unname(self._files, path))
                else:
                    self._files.unlink(path)
            self._kept.remove(old)
        return unnamed

    def _obsolete_snapshots(self) -> list[SnapshotMeta]:
        """Return the snapshots that are neither the newest nor kept as a copy of the data, oldest first."""
        recent = self._kept[-self._keep :]
        all_but_newest = self._kept[:-1]
        return [meta for meta in all_but_newest if meta.is_point or meta not in recent]  # a point is no copy

    def _is_open(self, snapshot_id: str) -> bool:
        """Return whether the snapshot's file has a reader."""
        # The set is copied, because `open` removes its reader without the lock.
        return any(snapshot_id == read_id for read_id, _ in tuple(self._readers))

    # --- receiving --------------------------------------------------------------------------------

    def _resume_or_begin_transfer(self, meta: SnapshotMeta) -> _Receiving:
        """Return the transfer of this snapshot, and drop the transfer of any other snapshot.

        A transfer whose file was deleted begins again.
        """
        path = self.directory / _RECEIVING_NAME
        if self._receiving is not None and self._receiving.meta == meta and self._files.exists(path):
            return self._receiving
        self._check_id(meta.snapshot_id)
        self._close_transfer()
        self._ensure_directory()
        descriptor = self._files.open(path, create=True)
        self._receiving = _Receiving(meta, descriptor)
        self._files.cut(descriptor, 0)
        return self._receiving

    def _append(self, receiving: _Receiving, offset: int, data: bytes, on_data: OnData | None) -> None:
        """Write the bytes of a chunk that are not in the file yet.

        A chunk is ignored if it has no such bytes, would leave a gap, or reaches beyond the snapshot's size.
        """
        end = offset + len(data)
        leaves_gap = offset > receiving.received_bytes
        has_new_bytes = end > receiving.received_bytes
        if leaves_gap or not has_new_bytes or end > receiving.meta.size_bytes:
            return
        new_bytes = data[receiving.received_bytes - offset :]
        self._files.pwrite(receiving.descriptor, new_bytes, receiving.received_bytes)
        if on_data is not None:
            on_data(receiving.received_bytes, new_bytes)
        receiving.received_bytes += len(new_bytes)
        if receiving.received_bytes - receiving.flushed_bytes >= WRITE_BEHIND_BYTES:
            self._files.write_behind(receiving.descriptor)
            receiving.flushed_bytes = receiving.received_bytes

    def _verify_or_rewind(self, receiving: _Receiving, check_file: CheckFile | None) -> None:
        """Mark a complete file as verified. If it is damaged, reject it and go back to 0 received bytes."""
        damage = self._find_damage(receiving, check_file)
        if damage is None:
            receiving.is_verified = True
        else:
            self._record_rejection(receiving.meta, f"{DAMAGED}: {damage}", lacks_space=False)
            self._rewind_transfer(receiving)

    def _record_rejection(self, meta: SnapshotMeta, reason: str, *, lacks_space: bool) -> None:
        _logger.warning("the snapshot %s is rejected and will be fetched again: %s", meta.snapshot_id, reason)
        damaged_count = 0 if self.rejection is None else self.rejection.damaged_count
        if not lacks_space:
            damaged_count += 1
        self.rejection = Rejection(meta, reason, damaged_count, lacks_space)

    def _find_damage(self, receiving: _Receiving, check_file: CheckFile | None) -> str | None:
        """Return what is wrong with a completely received file, or None if it is intact."""
        path = self.directory / _RECEIVING_NAME
        try:
            if check_file is not None:
                check_file(path, receiving.meta.last_log_id)
            else:
                check_snapshot(self._read_at_for(receiving.descriptor), receiving.meta, str(path))
        except StorageError as error:
            return error.message
        return None

    def _rewind_transfer(self, receiving: _Receiving) -> None:
        receiving.received_bytes = 0
        receiving.flushed_bytes = 0
        self._files.cut(receiving.descriptor, 0)

    def _close_transfer(self) -> None:
        if self._receiving is not None:
            descriptor = self._receiving.descriptor
            self._receiving = None
            self._files.close(descriptor)

    def _abandon_overtaken_transfer(self, applied: LogId) -> None:
        """Remove the part of a snapshot that this node no longer needs, as when a new leader has sent entries instead."""
        with self._receiving_lock:
            receiving = self._receiving
            if receiving is not None and not receiving.is_verified and receiving.meta.last_log_id <= applied:
                self._abandon_transfer()

    def _abandon_transfer(self) -> None:
        """Close and remove the file of a failed transfer. Errors are ignored, as the original error is reported."""
        with suppress(OSError):
            self._close_transfer()
        self._discard(self.directory / _RECEIVING_NAME)

    # --- reading ----------------------------------------------------------------------------------

    def _read_at_for(self, descriptor: int) -> ReadAt:
        return partial(_read_at, self._files, descriptor, self.directory)

    def _path(self, snapshot_id: str) -> Path:
        self._check_id(snapshot_id)
        return self.directory / (snapshot_id + SNAPSHOT_SUFFIX)

    def _check_id(self, snapshot_id: str) -> None:
        if not _ID_PATTERN.fullmatch(snapshot_id):
            raise StorageError(f"{snapshot_id!r} is not a snapshot id", path=str(self.directory))

    # --- starting ---------------------------------------------------------------------------------

    def _start(self) -> None:
        make_directory(self.directory, self._files)
        self._remove_temporary_files()
        on_disk = read_snapshot_metas(self.directory, self._files)
        # If a full snapshot was lost, a point may have been made for the same entry. An operator may have
        # put the full snapshot back since, so at the same entry it counts as newer than a point.
        self._kept = sorted(on_disk, key=lambda meta: (meta.last_log_id, not meta.is_point))
        self._files.fsync_dir(self.directory)
        for descriptor in self._remove_obsolete_snapshots():
            self._files.close(descriptor)  # frees the space at once, which delays nobody, as no requests are served yet
        self._remove_obsolete_received_files()

    def _remove_temporary_files(self) -> None:
        for name in self._files.names(self.directory):
            if name.endswith(".tmp"):
                self._files.unlink(self.directory / name)

    def _remove_obsolete_received_files(self) -> None:
        """Remove the files that leaders sent for points, except that of the newest snapshot, which may
        still wait for its installation.
        """
        newest = self.newest()
        wanted = [] if newest is None else [received_path(self.directory, newest).name]
        for name in self._files.names(self.directory):
            if name.endswith(RECEIVED_SUFFIX) and name not in wanted:
                self._files.unlink(self.directory / name)


def received_path(directory: Path, point: SnapshotMeta) -> Path:
    """Return where in the directory of snapshots a leader's file waits for its installation."""
    return directory / (point.snapshot_id + RECEIVED_SUFFIX)


def read_own_meta(read_at: Callable[[int, int], bytes], size: int, path: Path, files: Files) -> SnapshotMeta:
    """Return the metadata in a file of a directory of snapshots.

    A file is named after its snapshot's id, which has random bits. So if the id inside a file differs from
    its name, the content has come from elsewhere. The exception is a copy under another name, which is
    accepted while its original is in the directory.

    Raises:
        Damaged: The header or the end is altered, or the directory has no snapshot of that name.
        NewerFormat: A later version wrote the file.
    """
    meta = read_meta(read_at, size, str(path))
    name = meta.snapshot_id + SNAPSHOT_SUFFIX
    if name != path.name and name not in files.names(path.parent):
        raise Damaged(f"this file holds another snapshot, {meta.snapshot_id}", path=str(path), hint=REBUILD_NODE_HINT)
    return meta


def read_snapshot_metas(directory: Path, files: Files) -> list[SnapshotMeta]:
    """Return the metadata of the complete snapshots in a directory, after checking their headers
    and ends.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    metas: list[SnapshotMeta] = []
    for name in files.names(directory):
        if not name.endswith(SNAPSHOT_SUFFIX):
            continue
        path = directory / name
        with open_file(files, path, write=False) as descriptor:
            read_at = partial(_read_at, files, descriptor, path)
            metas.append(read_own_meta(read_at, files.size(descriptor), path, files))
    return metas


def _read_at(files: Files, descriptor: int, path: Path, offset: int, count: int) -> bytes:
    try:
        return files.pread(descriptor, count, offset)
    except OSError as error:
        raise StorageError(f"the snapshot cannot be read: {error.strerror}", path=str(path)) from error
