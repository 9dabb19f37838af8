"""The file or directory that a backup is saved to.

A file gets its final name only when it is complete, durable and verified. Until then it is called
NAME.part. The description in that file names the node and the backup, so a repeated command can resume
the download.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import errno
import fcntl
import os
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final

import msgspec

from raft_engine.common.system.atomic_file import NotDurableError, rename_durably
from raft_engine.common.system.durable import WRITE_BEHIND_BYTES, drop_cache, sync, write_behind
from raft_engine.common.system.paths import exists, is_directory, is_file, is_pipe
from raft_engine.errors import StorageError
from raft_engine.storage.backup_format import BACKUP_SUFFIX, BackupDescription, BackupReader, file_name, file_stem
from raftctl.actions.backups.backup_retention import Retention, Stored
from raftctl.advice import Advice, Command, Hint
from raftctl.config.locking import inherit
from raftctl.config.writable import check_writable
from raftctl.errors import CtlError, usage
from raftctl.text import human_bytes

PART_SUFFIX: Final = ".part"
FREED_BYTES: Final = 8 * 1024 * 1024
"""The space of a deleted file is freed in steps of this size."""
_FREED_PAUSE_S: Final = 0.005
"""The pause between those steps. It is fixed, because raftctl cannot see whether a node on the same disk is busy."""
_READ_BYTES: Final = 1024 * 1024
_FREE_BYTES_MIN: Final = 1024 * 1024
_HINT_IF_FULL: Final = "free space there, or choose another location"
_HINT_IF_UNWRITABLE: Final = "check the permissions and the mount, or choose another location"


def refuse_pipe(path: Path, hint: Hint) -> None:
    """Refuse a pipe or a device, where a file cannot be saved, checked and renamed.

    Raises:
        CtlError: `usage` if the path is a pipe or a device.
    """
    if is_pipe(path):
        raise usage(f"{path} is a pipe or a device, not a file", hint)


class Target:
    """A file, or a directory in which each backup has a name of its own."""

    def __init__(self, path: Path, written: str) -> None:
        """Check that a backup can be saved at `path`.

        Args:
            written: The path as the operator typed it. Unlike `path`, it keeps a final slash, which asks for a directory.

        Raises:
            CtlError: `usage` if a backup cannot be saved there.
        """
        refuse_pipe(path.absolute(), Advice("to write to a pipe", Command("backup save", "-")))
        if path.is_symlink():
            path = path.resolve()  # the link stays, and leads to the new backup
        self.path = path
        self.is_directory = is_directory(path)
        self._intact: dict[Path, bool] = {}
        """The result for each file that was verified, so that no file is read twice."""
        asks_for_directory = written.endswith("/")
        if not self.is_directory and (asks_for_directory or not is_directory(path.parent)):
            missing = path if asks_for_directory else path.parent
            raise usage(f"there is no directory {missing}", f"mkdir -p {missing}, or mount the missing volume")
        if exists(path) and not self.is_directory and not is_file(path):
            raise usage(f"{path} is neither a file nor a directory", "name a file")

    def part_of(self, about: BackupDescription) -> Path:
        """Return the unfinished file of a backup."""
        final = self.path / file_name(about) if self.is_directory else self.path
        return final.with_name(final.name + PART_SUFFIX)

    def parts(self, cluster: str) -> list[Path]:
        """Return the unfinished files that may be continued, newest first."""
        if not self.is_directory:
            part = self.path.with_name(self.path.name + PART_SUFFIX)
            return [part] if is_file(part) else []
        return sorted(_named(self.path, cluster, BACKUP_SUFFIX + PART_SUFFIX), reverse=True)

    def backups(self, cluster: str) -> dict[str, list[Stored]]:
        """Return the backups of all clusters with this name, grouped by cluster id and ordered by log id.

        Several clusters can have one name, because a recovery starts a new cluster with the old name.

        Raises:
            OSError: The file system reports an error.
        """
        found: dict[str, list[Stored]] = {}
        for each in self._stored(cluster):
            found.setdefault(each.about.cluster_id, []).append(each)
        return {cluster_id: sorted(some, key=lambda each: each.about.last_log_id) for cluster_id, some in found.items()}

    def _stored(self, cluster: str) -> Iterator[Stored]:
        for path in sorted(_named(self.path, cluster, BACKUP_SUFFIX)):
            if (about := described(path)) is not None:
                yield Stored(path, about)

    @property
    def damaged(self) -> list[Path]:
        """The files that `expendable` has found damaged."""
        return [path for path, is_intact in self._intact.items() if not is_intact]

    def expendable(
        self, cluster: str, cluster_id: str, keep: Retention, forget: str | None, *, saved: Path | None, current: bool
    ) -> list[Path]:
        """Return the backups that may be deleted after a new backup is saved.

        Args:
            cluster: The name of the cluster.
            cluster_id: The id of the cluster.
            keep: Which backups of that cluster stay.
            forget: The beginning of the id of another cluster, none of whose backups stay.
            saved: The new backup, or None if it is not made yet.
            current: Whether the new backup has every acknowledged write, as opposed to one saved with `--stale`.

        Raises:
            OSError: The directory cannot be read.
        """
        by_cluster_id = self.backups(cluster)
        expendable = [*self._expired(by_cluster_id.get(cluster_id, []), keep, saved, current=current)]
        for other_id, backups in by_cluster_id.items():
            if forget and other_id != cluster_id and other_id.startswith(forget):
                expendable += [each.path for each in backups]
        return expendable

    def _expired(self, stored: list[Stored], keep: Retention, saved: Path | None, *, current: bool) -> list[Path]:
        """Return the backups that `keep` gives up. If no backup is `saved` yet, the planned one counts as the latest."""
        now = dt.datetime.now(dt.UTC)
        if saved is not None:
            return keep.expired(stored, saved, now, self._is_intact)
        if not stored:
            return []
        # The planned backup has neither a description nor a file yet, so it borrows both.
        about = msgspec.structs.replace(stored[-1].about, taken_at=now.isoformat(), current=current)
        planned = Stored(self.path, about)  # no real backup has the directory's own path
        return keep.expired([*stored, planned], planned.path, now, self._is_intact)

    def _is_intact(self, path: Path) -> bool:
        if path not in self._intact:
            self._intact[path] = self._verifies(path)
        return self._intact[path]

    def _verifies(self, path: Path) -> bool:
        """Return whether every checksum of a backup matches, and no damaged key was left out of it.

        The target for etcd has its own check.
        """
        try:
            with path.open("rb") as file:
                backup = BackupReader(file.read, str(path))
                for _ in backup.chunks():
                    pass
                drop_cache(file.fileno())  # a file that is read only once must not evict the data of nodes
        except StorageError, OSError:
            return False
        return backup.description.left_out is None


def _named(directory: Path, cluster: str, suffix: str) -> Iterator[Path]:
    """Yield the files whose names match the pattern of `file_name` for this cluster."""
    pattern = re.compile(rf"{re.escape(file_stem(cluster))}-\d{{8}}T\d{{6}}Z-\d+{re.escape(suffix)}")
    return (path for path in directory.iterdir() if pattern.fullmatch(path.name) and is_file(path))


def described(path: Path) -> BackupDescription | None:
    """Return the description in a complete or unfinished file.

    Return None if the description is incomplete, or if the file is not a backup.
    """
    try:
        with path.open("rb") as file:
            return BackupReader.describe(file.read, str(path))[0]
    except StorageError, OSError:
        return None


def delete(path: Path) -> None:
    """Delete a file, and free its space in steps, because freeing much at once stalls syncs on the same disk.

    A file that has a hard link, or that another process reads, is only unlinked.

    Raises:
        OSError: The file system reports an error.
    """
    with contextlib.ExitStack() as opened:
        file = None
        with contextlib.suppress(OSError):  # a read-only file can still be deleted
            file = opened.enter_context(path.open("r+b"))
        path.unlink()
        if file is not None and _is_ours_alone(file.fileno()):
            _shrink_in_steps(file)


def _shrink_in_steps(file: BinaryIO) -> None:
    """Truncate a file until at most `FREED_BYTES` are left. Closing a deleted file frees the rest."""
    size_bytes = os.fstat(file.fileno()).st_size
    for remaining_bytes in reversed(range(FREED_BYTES, size_bytes, FREED_BYTES)):
        file.truncate(remaining_bytes)
        time.sleep(_FREED_PAUSE_S)


def _is_ours_alone(descriptor: int) -> bool:
    """Return whether a deleted file has no other name, and no other process has the file open.

    The kernel grants a write lease only if no other process has the file open.
    """
    if os.fstat(descriptor).st_nlink != 0 or not hasattr(fcntl, "F_SETLEASE"):
        return False
    try:
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError:
        return False
    return True


def check_part_file(path: Path) -> None:
    """Check, for a dry run, that a `UnfinishedFile` could be created.

    Raises:
        CtlError: `target_failed` if the file cannot be written.
    """
    try:
        check_writable(path, replaces=True)
    except OSError as error:
        raise _failed(path.parent, f"cannot be written: {error.strerror}", _HINT_IF_UNWRITABLE) from error


class UnfinishedFile:
    """An unfinished file, locked while one process writes it.

    Raises:
        CtlError: `locked` if another process is writing the file; `target_failed` if the file cannot be
            written.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        with self._handling_write_errors():
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(self._descriptor)
            raise CtlError(
                "locked", f"another process is writing {path}", hint="wait until that process has finished"
            ) from error
        except OSError:
            pass  # some network file systems have no locks
        self.size = os.fstat(self._descriptor).st_size
        self._unflushed_bytes = 0

    def start_over(self) -> None:
        with self._handling_write_errors():
            os.ftruncate(self._descriptor, 0)
        self.size = 0

    def need(self, size_bytes: int) -> None:
        """Check that the disk has space for the rest of a backup of `size_bytes`.

        Raises:
            CtlError: `target_failed` if there is too little space.
        """
        status = os.statvfs(self.path.parent)
        free = status.f_bavail * status.f_frsize
        missing = size_bytes - self.size
        if status.f_blocks and free < missing + _FREE_BYTES_MIN:  # some network file systems report no size
            raise _failed(
                self.path.parent, f"has {human_bytes(free)} free, but the backup needs {human_bytes(missing)}", _HINT_IF_FULL
            )

    def append(self, data: bytes) -> None:
        """Append data, and flush it in steps. One large sync would stall a node on the same disk."""
        with self._handling_write_errors():
            view = memoryview(data)
            while view:
                bytes_until_flush = WRITE_BEHIND_BYTES - self._unflushed_bytes
                count = os.pwrite(self._descriptor, view[:bytes_until_flush], self.size)
                view = view[count:]
                self.size += count
                self._unflushed_bytes += count
                if self._unflushed_bytes == WRITE_BEHIND_BYTES:
                    self._unflushed_bytes = 0
                    write_behind(self._descriptor)
                    drop_cache(self._descriptor)

    def sync(self) -> None:
        """Make the file durable, and make later reads go to the disk."""
        with self._handling_write_errors():
            sync(self._descriptor)
        drop_cache(self._descriptor)

    def pieces(self) -> Iterator[bytes]:
        """Yield the contents of the file.

        Raises:
            OSError: The file system reports an error.
        """
        for offset in range(0, self.size, _READ_BYTES):
            yield os.pread(self._descriptor, _READ_BYTES, offset)

    def finish(self, final: Path) -> None:
        """Give the file its name, durably."""
        try:
            inherit(self._descriptor, final)  # keeps the owner and permissions of a file that is replaced
            rename_durably(self.path, final)
        except NotDurableError as error:
            message = f"{final} was saved, but a power failure may lose it: its directory cannot be synced: {error.strerror}"
            raise CtlError("target_failed", message, hint=_HINT_IF_UNWRITABLE) from error
        except OSError as error:
            self.remove()
            is_mounted = error.errno in {errno.EBUSY, errno.EXDEV}
            hint = "if it is a mounted file, mount its directory instead" if is_mounted else _HINT_IF_UNWRITABLE
            raise _failed(final, f"cannot be replaced: {error.strerror}", hint) from error

    def remove(self) -> None:
        with contextlib.suppress(OSError):
            self.path.unlink()

    def close(self) -> None:
        drop_cache(self._descriptor)
        os.close(self._descriptor)

    @contextlib.contextmanager
    def _handling_write_errors(self) -> Iterator[None]:
        """Turn an `OSError` into `target_failed`. If the disk is full, also remove the file."""
        try:
            yield
        except OSError as error:
            is_full = error.errno in {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
            if is_full:
                self.remove()  # otherwise the disk stays full
            raise _failed(
                self.path, f"cannot be written: {error.strerror}", _HINT_IF_FULL if is_full else _HINT_IF_UNWRITABLE
            ) from error


def _failed(path: Path, why: str, hint: str) -> CtlError:
    return CtlError("target_failed", f"{path} {why}; nothing was saved", hint=hint)
