"""Keeps a change of `state_machine.class` or of `--state-machine` from giving a node's data to another class.

A class has a *name*, which is the value that selects it, and an *id*, which is its name in backups (`backup_kind`).
The data stays with its class if either of the two stays. So a class may be renamed or moved if it keeps its id.

A start writes both into a record, one on each line. The id is stored because the earlier class may no longer be
importable, as after a rename or its rollback. The record is `log/class` for the setting, and `log/class-option` for
the option. A start removes the other file, so `log/class` also shows that the node depends on the setting.

`kind_guard.py` tells the key-value store from applications.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.settings.class_setting import CLASS_OPTION, CLASS_SETTING, RECORD_OF_CLASS, RECORD_OF_OPTION
from raft_engine.common.system.paths import exists
from raft_engine.errors import StorageError, WrongDirectory
from raft_engine.lifecycle.kind_guard import check_kind
from raft_engine.storage.directory.data_dir import CLASS_FILE, STATE_MACHINE_DIRECTORY
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.log.checks import MARKS_NAME
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import entries_in, newest_snapshot
from raft_engine.types.machine_kind import MachineKind

_UNKNOWN: Final = ""
_RECORDS: Final = {CLASS_SETTING: RECORD_OF_CLASS, CLASS_OPTION: RECORD_OF_OPTION}


class Served(NamedTuple):
    """The name and the id of a class. The id is empty if it is unknown."""

    name: str
    id: str


def last_served(path: Path) -> Served | None:
    """Return the class that was last served from a data directory, or None if none is recorded."""
    name, *_ = _lines_in(path / STATE_MACHINE_DIRECTORY / CLASS_FILE)
    for record in _RECORDS.values():
        recorded_name, recorded_id, *_ = _lines_in(path / record)
        if recorded_name and name in {recorded_name, ""}:  # an earlier release may have updated only `CLASS_FILE`
            return Served(recorded_name, recorded_id)
    return Served(name, _UNKNOWN) if name else None


def record_class(path: Path, served: Served | None, given_by: str = CLASS_SETTING) -> None:
    """Record the class that the setting or the option selects, or with None that the node serves no class.

    Raises:
        StorageFailed: The disk failed.
    """
    own_record = None if served is None else path / _RECORDS[given_by]
    with disk_errors("saving the name of the class", path):
        if served and own_record and _lines_in(own_record)[:2] != [served.name, served.id]:
            Files().replace(own_record, f"{served.name}\n{served.id}\n".encode())
        for record in (path / name for name in _RECORDS.values()):
            if record != own_record and exists(record):
                record.unlink()


def has_entries(path: Path) -> bool:
    """Return whether a data directory has a log or a snapshot. The node may be running, and damage counts as data."""
    if not exists(path / LOG_DIRECTORY / MARKS_NAME):
        return False
    try:
        return newest_snapshot(path) is not None or next(entries_in(path), None) is not None
    except StorageError, OSError:
        return True


def check_setting_stays(path: Path) -> None:
    """Check that the key-value store may use a directory, if the last start had the setting.

    Raises:
        WrongDirectory: The setting was removed from a node with data.
    """
    if exists(path / RECORD_OF_CLASS) and has_entries(path):
        check_kind(path, MachineKind.KEY_VALUE)


def other_class_error(path: Path, earlier: Served, name: str, given_by: str) -> WrongDirectory:
    way_back = (
        f'set {CLASS_SETTING} = "{earlier.name}"' if given_by == CLASS_SETTING else f"pass {CLASS_OPTION} {earlier.name}"
    )
    hint = (
        f"{way_back}; if the class was only renamed or extended, set "
        f'backup_kind = "{earlier.id}" in it; another class needs a new cluster, or a rebuild if only this node had the wrong one'
    )
    return WrongDirectory(f"this directory has the data of {earlier.name}, not of {name}", path=str(path), hint=hint)


def _lines_in(file: Path) -> list[str]:
    """Return the lines of a file, followed by two empty ones. A file that cannot be read has no others."""
    lines: list[str] = []
    with suppress(OSError):
        lines = file.read_text("utf-8", "replace").splitlines()
    return [*lines, "", ""]
