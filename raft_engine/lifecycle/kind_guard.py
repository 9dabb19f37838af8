"""Keeps the key-value store from applying an application's log, and the reverse.

Only these two kinds are told apart, because an application may rename or replace its class. An empty
log is marked with the kind of the node that starts on it. The mark is in the log's directory, so it
moves with the log in a wipe and in its undo. A log of an earlier release has no mark, and is judged
by its contents. Doubt never refuses a start, because all nodes of a cluster would have the same doubt.

Without a mark, the first matching line decides:

- a full snapshot that is not the store's; or no snapshot of the store, and commands of which none is
  the store's → application.
- `sm/served-class` → application.
- `sm/state-<n>.db`, unless the log has no command of the store and the application keeps its state on
  disk → store.
- commands or a snapshot of the store, without a database → unknown; only a replicated class is refused.

Nodes report their kind in handshakes as `machine_kind`, and refuse a peer of the other kind. The field
is empty if the node may work with both, and is missing before version 0.5. With such a leader, an empty
store or replicated class stops at the first data of the other kind. A custom state machine is not
protected in that case.

The mark is the file `log/kind`. It has one line without a checksum, `store` or `application`. A start
or a recovery with the other kind of state machine raises `WrongDirectory`. `MemoryStore` and
`DiskStore` have the kind `store`, even if you pass them to `open_raft`. A state machine that subclasses
or holds one of them, or sets `backup_kind = "raft_engine.kv"`, opens both kinds.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.errors import StorageError, WrongDirectory
from raft_engine.kv.commands import Command, decode_command
from raft_engine.kv.disk_store import newest_file
from raft_engine.kv.operator_keys import MARK
from raft_engine.kv.stream import begins_stream
from raft_engine.storage.directory.data_dir import CLASS_FILE, STATE_MACHINE_DIRECTORY, DataDir
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import entries_in, newest_snapshot
from raft_engine.types.entry import EntryKind
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.machine_kind import APPLICATION, DATABASE, STORE, STORE_FORMAT, MachineKind

KIND_FILE: Final = Path(LOG_DIRECTORY, "kind")
_WORDS: Final = {STORE: "the key-value store", APPLICATION: "an application's state machine"}


class KindGuard:
    """Compares the state machine of one node with the node's log, and with its peers.

    Attributes:
        announced: The kind that the node reports to peers, or "" if it may work with both kinds.
    """

    def __init__(self, data_dir: DataDir) -> None:
        self.announced = ""
        self._data_dir = data_dir
        self._is_unconfirmed = False
        """Whether the engine began with an empty log, and nothing has shown the cluster's kind since."""

    def admit(self, kind: MachineKind) -> None:
        """Check and mark the open log, before an engine starts on it.

        Raises:
            WrongDirectory: The log belongs to the other kind of state machine.
            StorageFailed: The disk failed.
        """
        data_dir = self._data_dir
        self._is_unconfirmed = data_dir.log.state().last == BEFORE_LOG and data_dir.snapshots.newest() is None
        found = kind.mark if self._is_unconfirmed else check_kind(data_dir.path, kind)
        if found == kind.mark:
            # The first entry of a replicated class shows its kind. An earlier mark would keep the
            # store from a log that the class has received by mistake.
            write_mark(data_dir.path, "" if self._is_unconfirmed and kind is MachineKind.REPLICATED else found)
        announces = kind is MachineKind.KEY_VALUE or (kind.refuses and found != STORE_FORMAT)
        self.announced = kind.mark if announces else ""

    def why_refused(self, announced: str) -> str:
        """Return why a peer that reports this kind is refused, or "" if it is accepted."""
        if announced == self.announced:
            self._is_unconfirmed = False
        elif self.announced and announced in _WORDS:
            return f"it runs {_WORDS[announced]}, not {_WORDS[self.announced]}; give every member the same state machine"
        return ""

    def on_bad_command(self) -> None:
        """Check the log when the store meets an entry that it cannot decode.

        This protects an empty node whose leader reports no kind, as in releases before 0.5. Any other
        node skips the entry, so one bad write cannot stop a cluster.

        Raises:
            WrongDirectory: The log has no data of the store.
        """
        path = self._data_dir.path
        if self._is_unconfirmed and format_of_data(path) == APPLICATION:
            write_mark(path, "")  # from now on, the contents decide
            check_kind(path, MachineKind.KEY_VALUE)
        self._is_unconfirmed = False


def check_kind(path: Path, kind: MachineKind) -> str:
    """Return the kind of the log in a data directory, or "" if that is unknown. Nothing is changed.

    Raises:
        WrongDirectory: The log belongs to the other kind of state machine.
    """
    found = _line_in(path / KIND_FILE)
    if found == kind.mark:
        return found
    data = format_of_data(path)
    served = _line_in(path / STATE_MACHINE_DIRECTORY / CLASS_FILE)
    if data == APPLICATION:  # even against a mark, as a store that joined by mistake has left one
        found = data
    elif found not in _WORDS:
        found = _kind_without_mark(path, data, served)
    if found not in kind.refuses:
        return found
    if found == APPLICATION:
        name = served or "MODULE:CLASS (for example, Shared), or open the directory with the application"
        hint = f"add --state-machine {name}"
    else:
        found = STORE
        hint = "give the application its own directory; to serve the store, leave out --state-machine"
    raise WrongDirectory(f"this directory has the data of {_WORDS[found]}", path=str(path), hint=hint)


def _kind_without_mark(path: Path, data_format: str, served_class: str) -> str:
    """Return the kind that the other files of a data directory suggest."""
    if served_class and not served_class.startswith("raft_engine.kv."):
        return APPLICATION
    if not _has_database(path):
        return data_format
    return STORE if data_format == STORE_FORMAT else DATABASE


def format_of_data(path: Path) -> str:
    """Return whose format the newest snapshot has or, if that does not tell, the commands in the log.

    One command of the store outweighs any number of others, which the store skips. The result is ""
    if there is no data, or if the data is damaged; a start reports damage with its own advice.
    """
    with suppress(StorageError, OSError):
        snapshot = newest_snapshot(path)
        found = ""
        if snapshot is not None:
            meta, chunks = snapshot
            if not meta.is_point:
                first = next((chunk for chunk in chunks if not chunk.startswith(MARK)), b"")
                return STORE_FORMAT if begins_stream(first) else APPLICATION
            if _has_database(path):
                found = DATABASE
        for entry in entries_in(path):
            if entry.kind == EntryKind.NORMAL:
                if isinstance(decode_command(entry.data), Command):
                    return STORE_FORMAT
                found = found or APPLICATION
        return found
    return ""


def write_mark(path: Path, mark: str) -> None:
    """Record the kind of the log in a data directory, durably."""
    if _line_in(path / KIND_FILE) != mark:
        with disk_errors("saving the kind of state machine", path):
            Files().replace(path / KIND_FILE, f"{mark}\n".encode())


def _has_database(path: Path) -> bool:
    return newest_file(path / STATE_MACHINE_DIRECTORY) is not None


def _line_in(file: Path) -> str:
    with suppress(OSError):
        return file.read_text("utf-8", "replace").strip()
    return ""
