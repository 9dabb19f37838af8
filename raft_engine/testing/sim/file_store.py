"""The key-value store in a file of a simulated disk, with the same guarantees as the store in SQLite.

SQLite cannot use a simulated disk. Here the state is in memory, and is written as a whole from time
to time. As with a commit of SQLite, a power failure may undo such writes, but never only a part of
a write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from raft_engine.kv.commands import Result
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.files import Files, disk_errors, make_directory, open_file
from raft_engine.storage.interface import SendsFile
from raft_engine.storage.memory import HeldBytes
from raft_engine.storage.snapshot_format import encode_snapshot, read_chunks, read_meta
from raft_engine.types.entry import Entry
from raft_engine.types.log_id import LogId
from raft_engine.types.snapshot import SnapshotMeta

WRITE_EVERY: Final = 23
"""The state is written after each batch that has an entry whose index is a multiple of this number."""


class _HeldState(HeldBytes):
    def size(self) -> int:
        return len(self._data)


class FileStore(MemoryStore, SendsFile):
    """A `SendsFile` state machine in the data directory `data`."""

    file_format = "simulated"

    def __init__(self, data: Path, files: Files) -> None:
        super().__init__()
        self._files = files
        self._path = data / STATE_MACHINE_DIRECTORY / "state"
        with disk_errors("opening the state machine", self._path):
            make_directory(self._path.parent, files)
            files.fsync_dir(self._path.parent)
            if files.exists(self._path):
                self._load()
        self._written = self.last_applied

    def applied(self) -> LogId:
        """Return the last entry in the file, which may be behind `last_applied` in memory."""
        return self._written

    def apply(self, entries: Sequence[Entry]) -> list[Result | None]:
        results = super().apply(entries)
        if any(entry.index % WRITE_EVERY == 0 for entry in entries):
            self._commit()
        return results

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        super().restore(chunks, last_log_id)
        self.make_durable()

    def make_durable(self) -> int:
        with disk_errors("syncing the state machine", self._path):
            size = self._commit()
            self._files.fsync_dir(self._path.parent)
        return size

    def hold_file(self) -> _HeldState:
        return _HeldState(encode_file(self))

    def check_file(self, path: Path, last_log_id: LogId, progress: Callable[[float], None]) -> None:
        _, found = decode_file(self._files.read_whole(path), path)
        # The file is intact. If it holds the state after another entry, only a bug of the sender can be the
        # cause. `Damaged` would hide the bug, because the leader answers a rejection with a full snapshot.
        assert found == last_log_id, f"state machine safety: the state after {found} was sent as that after {last_log_id}"
        progress(1.0)

    def restore_file(self, path: Path, last_log_id: LogId) -> None:
        with disk_errors("restoring the state machine", self._path):
            self._files.rename(path, self._path)
            self._files.fsync_dir(self._path.parent)
            self._load()
        self._written = last_log_id

    def _load(self) -> None:
        super().restore(*decode_file(self._files.read_whole(self._path), self._path))

    def _commit(self) -> int:
        """Replace the file atomically, but not durably, and return its size."""
        files = self._files
        encoded = encode_file(self)
        writing = self._path.with_name("writing")
        if files.exists(writing):
            files.unlink(writing)
        with open_file(files, writing, create=True) as descriptor:
            files.pwrite(descriptor, encoded, 0)
            files.fsync(descriptor)
        files.rename(writing, self._path)
        self._written = self.last_applied
        return len(encoded)


def encode_file(store: MemoryStore) -> bytes:
    """Return the file of a `FileStore` with the state of `store`."""
    return b"".join(encode_snapshot(SnapshotMeta(store.last_applied), store.snapshot()))


def decode_file(data: bytes, path: Path) -> tuple[list[bytes], LogId]:
    """Return the chunks of a state, and its last entry.

    Raises:
        Damaged: The file is corrupt.
    """
    read_at = HeldBytes(data).read
    chunks = list(read_chunks(read_at, len(data), str(path)))
    meta = read_meta(read_at, len(data), str(path))
    return chunks, meta.last_log_id
