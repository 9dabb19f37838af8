"""Keeps the key-value store from applying an application's log, and the reverse.

Only these two kinds are told apart, because an application may rename or replace its class.
`MemoryStore` and `DiskStore` have the kind `store`, even if you pass them to `open_raft`. A state
machine that subclasses or holds one of them, or sets `backup_kind = "raft_engine.kv"`, opens both kinds.

**The kind mark.** An empty log is marked with the kind of the node that starts on it. The mark is the file
`log/kind`, so it moves with the log in a wipe and in its undo. It has one line without a checksum,
`store` or `application`. A state machine accepts a log with its own mark without looking further.

**The evidence.** A log may have the other mark, or none, as in an earlier release. `_kind_of_log` then judges from
the files who wrote the log. The node's `MachineKind` says which results it refuses:

    kind of the log   meaning                                        refused by
    `APPLICATION`     an application wrote the log                   the store (`KEY_VALUE`)
    `STORE`           the store wrote the log                        applications, unless they are `BUILT_ON_STORE`
    `DATABASE`        there is only a database `sm/state-<n>.db`     applications without files of their own
    `STORE_FORMAT`    there is only data in the store's format       replicated classes (`REPLICATED`)
    `_NO_EVIDENCE`    nothing shows who wrote the log                none

A start or a recovery on a refused log raises `WrongDirectory`. A state machine refuses only evidence that it cannot
have left. A refusal on mere suspicion could stop a whole cluster, because all its nodes have the same evidence.

**Peers.** Nodes report their kind in handshakes as `machine_kind`, and refuse a peer of the other kind.
The field is empty if the node may work with both. If the leader reports no
kind, an empty store or replicated class stops at the first data of the other kind. A custom state machine
is not protected in that case.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.common.settings.class_setting import CLASS_OPTION, CLASS_SETTING
from raft_engine.errors import StorageError, WrongDirectory
from raft_engine.kv.commands import Command, decode_command
from raft_engine.kv.disk.disk_store import newest_file
from raft_engine.kv.operator_keys import OPERATOR_KEYS_PREFIX
from raft_engine.kv.stream import begins_stream
from raft_engine.storage.directory.data_dir import CLASS_FILE, STATE_MACHINE_DIRECTORY, DataDir
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import entries_in, newest_snapshot
from raft_engine.types.entry import EntryKind
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.machine_kind import APPLICATION, DATABASE, STORE, STORE_FORMAT, MachineKind

KIND_FILE: Final = Path(LOG_DIRECTORY, "kind")
_NO_KIND_MARK: Final = ""
_NO_EVIDENCE: Final = ""
"""The kind of a log, or the format of its data, if nothing shows who wrote it."""
_BOTH_KINDS: Final = ""
"""What a node announces if it may work with peers of both kinds."""
_WORDS: Final = {STORE: "the key-value store", APPLICATION: "an application's state machine"}


class KindGuard:
    """Compares the state machine of one node with the node's log, and with its peers.

    Attributes:
        announced: The kind that the node reports to peers, or "" if it may work with both kinds.
    """

    def __init__(self, data_dir: DataDir) -> None:
        self.announced = _BOTH_KINDS
        self._data_dir = data_dir
        self._may_be_in_wrong_cluster = False
        """Whether the engine began with an empty log, and nothing has shown the cluster's kind since."""

    def admit(self, machine: MachineKind) -> None:
        """Check and mark the open log, before an engine starts on it.

        Raises:
            WrongDirectory: The log belongs to the other kind of state machine.
            StorageFailed: The disk failed.
        """
        data_dir = self._data_dir
        is_empty = data_dir.log.state().last == BEFORE_LOG and data_dir.snapshots.newest() is None
        self._may_be_in_wrong_cluster = is_empty
        if is_empty:
            write_kind_mark(data_dir.path, _kind_mark_for_empty_log(machine))
            self.announced = _kind_to_announce(machine, _NO_EVIDENCE)
            return
        log_kind = check_kind(data_dir.path, machine)
        is_own_log = log_kind == machine.kind_mark
        if is_own_log:
            write_kind_mark(data_dir.path, machine.kind_mark)  # spares later starts the search for evidence
        self.announced = _kind_to_announce(machine, log_kind)

    def why_refused(self, announced: str) -> str:
        """Return why a peer that reports the kind `announced` is refused, or "" if it is accepted.

        A peer that reports the same kind also confirms the cluster's kind, which ends the check in
        `on_bad_command`.
        """
        peer_kind = announced
        own_kind = self.announced
        if peer_kind == own_kind:
            self._may_be_in_wrong_cluster = False
            return ""
        if own_kind == _BOTH_KINDS:
            return ""
        if peer_kind not in _WORDS:  # the peer reports no kind, or one that this version does not know
            return ""
        return f"it runs {_WORDS[peer_kind]}, not {_WORDS[own_kind]}; give every member the same state machine"

    def on_bad_command(self) -> None:
        """Check the log when the store meets an entry that it cannot decode.

        This stops an empty store that has joined an application's cluster. The handshake misses that mistake if the
        leader reports no kind. Any other node skips the entry, so one bad write cannot
        stop a cluster.

        Raises:
            WrongDirectory: The log has no data of the store.
        """
        path = self._data_dir.path
        if self._may_be_in_wrong_cluster and format_of_data(path) == APPLICATION:
            # `admit` has marked the log as the store's. Without that mark, this check and every later start refuse it.
            write_kind_mark(path, _NO_KIND_MARK)
            check_kind(path, MachineKind.KEY_VALUE)
        self._may_be_in_wrong_cluster = False


def _kind_mark_for_empty_log(machine: MachineKind) -> str:
    """Return the mark with which this state machine claims an empty log.

    A replicated class leaves the log unmarked, because its first entry shows its kind anyway. Suppose that
    the class joins a cluster of stores by mistake, and the operator restarts the node as a store. The log
    then holds the store's entries, but a mark `application` would make the store refuse it.
    """
    return _NO_KIND_MARK if machine is MachineKind.REPLICATED else machine.kind_mark


def _kind_to_announce(machine: MachineKind, log_kind: str) -> str:
    """Return the kind that a node reports to its peers."""
    if machine is MachineKind.KEY_VALUE:
        return STORE
    if machine is MachineKind.BUILT_ON_STORE:
        return _BOTH_KINDS
    if log_kind == STORE_FORMAT:  # this application uses the store's commands, so its peers may be stores
        return _BOTH_KINDS
    return APPLICATION


def check_kind(path: Path, machine: MachineKind) -> str:
    """Check that this state machine may use the log in a data directory. Nothing is changed.

    Returns:
        The kind of the log, from the table at the top of this module.

    Raises:
        WrongDirectory: The log belongs to the other kind of state machine.
    """
    kind_mark = _line_in(path / KIND_FILE)
    if kind_mark == machine.kind_mark:
        return kind_mark
    data_format = format_of_data(path)
    served_class = _line_in(path / STATE_MACHINE_DIRECTORY / CLASS_FILE)
    log_kind = _kind_of_log(path, kind_mark, data_format, served_class)
    if log_kind in machine.refuses:
        raise _wrong_directory(path, log_kind, served_class)
    return log_kind


def _kind_of_log(path: Path, kind_mark: str, data_format: str, served_class: str) -> str:
    """Return who wrote the log, according to the strongest evidence.

    Args:
        data_format: What the snapshot and the entries suggest (`format_of_data`).
        served_class: The class that the file `sm/served-class` names, or "".
    """
    if data_format == APPLICATION:  # this outweighs the mark, which a store that joined by mistake may have left
        return APPLICATION
    if kind_mark in {APPLICATION, STORE}:
        return kind_mark
    if served_class and not served_class.startswith("raft_engine.kv."):
        return APPLICATION
    if not _has_database(path):
        return data_format  # `STORE_FORMAT` or `_NO_EVIDENCE`
    if data_format == STORE_FORMAT:
        return STORE  # the database and the format together identify the store
    return DATABASE


def _wrong_directory(path: Path, log_kind: str, served_class: str) -> WrongDirectory:
    if log_kind == APPLICATION:
        owner = _WORDS[APPLICATION]
        name = served_class or "MODULE:CLASS"
        hint = f'set {CLASS_SETTING} = "{name}" in node.toml, or add {CLASS_OPTION} {name}'
        if not served_class:
            hint += " (for example, Shared), or open the directory with the application"
    else:
        owner = _WORDS[STORE]
        hint = f"give the application its own directory and cluster; to serve the store, leave out {CLASS_SETTING} and {CLASS_OPTION}"
    return WrongDirectory(f"this directory has the data of {owner}", path=str(path), hint=hint)


def format_of_data(path: Path) -> str:
    """Return whose format the data in a directory has: `STORE_FORMAT`, `APPLICATION` or `DATABASE`.

    The result is `_NO_EVIDENCE` if the data is missing or damaged; a start reports damage with its own advice.
    """
    try:
        snapshot = newest_snapshot(path)
        if snapshot is None:
            return _format_of_commands(path)
        meta, chunks = snapshot
        if meta.is_point:
            return _format_with_point(path)
        return _format_of_snapshot(chunks)
    except StorageError, OSError:
        return _NO_EVIDENCE


def _format_with_point(path: Path) -> str:
    """Return the format if the newest snapshot is a point."""
    if not _has_database(path):
        return _format_of_commands(path)
    if _format_of_commands(path) == STORE_FORMAT:
        return STORE_FORMAT
    return DATABASE  # other commands do not prove an application, because the store may have skipped them


def _format_of_snapshot(chunks: Iterator[bytes]) -> str:
    """Return `STORE_FORMAT` or `APPLICATION` for a full snapshot."""
    # raftctl's own keys may precede the state machine's data.
    first = next((chunk for chunk in chunks if not chunk.startswith(OPERATOR_KEYS_PREFIX)), b"")
    return STORE_FORMAT if begins_stream(first) else APPLICATION


def _format_of_commands(path: Path) -> str:
    """Return `STORE_FORMAT` or `APPLICATION` for the commands in the log, or `_NO_EVIDENCE` if there are none.

    One command of the store outweighs any number of other commands, because the store skips those.
    """
    has_other_commands = False
    for entry in entries_in(path):
        if entry.kind == EntryKind.NORMAL:
            if isinstance(decode_command(entry.data), Command):
                return STORE_FORMAT
            has_other_commands = True
    return APPLICATION if has_other_commands else _NO_EVIDENCE


def write_kind_mark(path: Path, kind_mark: str) -> None:
    """Record the kind of the log in a data directory, durably."""
    if _line_in(path / KIND_FILE) != kind_mark:
        with disk_errors("saving the kind of state machine", path):
            Files().replace(path / KIND_FILE, f"{kind_mark}\n".encode())


def _has_database(path: Path) -> bool:
    return newest_file(path / STATE_MACHINE_DIRECTORY) is not None


def _line_in(file: Path) -> str:
    with suppress(OSError):
        return file.read_text("utf-8", "replace").strip()
    return ""
