"""The plans of a wipe and of its undo.

A plan is stored before the operation, so that the operation can be completed after a crash. A plan
is also stored beside retired data, so that the data can be restored.

`wipe` executes the plans. `wipe.json` and `restore.json` have these fields:

- `retired`: the directory of the retired data: `retired-` and a time in UTC, with `-2`, `-3` … if it is
  taken.
- `recovery`: the new value of the hard state's recovery field: `{until, reason}`. After an undo, the
  value may also be null.
- `before`, only in `wipe.json`: the previous value of the hard state's recovery field, or null.
- `retires`, only in `wipe.json`: the generation of the log that is set aside. It is empty if that log
  may never come back.
- `aside`, only in `restore.json`: the directory to which the current data is moved.
- `parts`, only in `restore.json`: which of `log`, `snapshots`, `sm` come back.
- `generation`: the generation of the log that is in place afterwards.
- `retired_before`: the hard state's `retired` before the wipe.

When a wipe is complete, its `wipe.json` moves into the directory of the retired data as `retired.json`.
Version 0.1.0 kept the name `wipe.json`, and wrote no generations.

These JSON files have no checksum. They are replaced atomically, and the node checks the directories
that they name.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from raft_engine.errors import Damaged, StorageError
from raft_engine.storage.decoding import decoding
from raft_engine.storage.files import Files
from raft_engine.storage.generations import NOTE_NAME
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY
from raft_engine.types.hard_state import Recovery

PARTS: Final = (LOG_DIRECTORY, SNAPSHOT_DIRECTORY, "sm")
"""The parts retired by a wipe, which other nodes can supply again."""
RETIRED_PATTERN: Final = re.compile(r"retired-[0-9TZ-]+")
WIPE_NAME: Final = "wipe.json"
RESTORE_NAME: Final = "restore.json"
PLAN_NAMES: Final = (WIPE_NAME, RESTORE_NAME)


class Wipe(msgspec.Struct, frozen=True):
    """The plan of a wipe.

    Attributes:
        retired: The name of the directory to which the data is moved.
        recovery: The recovery marker after the wipe.
        before: The recovery marker before the wipe, which an undo restores.
        generation: The generation of the new log, or "" if a version without generations began the
            wipe.
        retires: The generation of the retired log, or "" if that log did not belong to the node,
            and so may not be restored.
        retired_before: The generation that could be restored before this wipe.
    """

    retired: str
    recovery: Recovery
    before: Recovery | None
    generation: str = ""
    retires: str = ""
    retired_before: str = ""


class Restore(msgspec.Struct, frozen=True):
    """The plan to undo a wipe.

    The retired directory holds `parts`, and the current data goes to `aside`. The other fields have
    the same meaning as in `Wipe`.
    """

    retired: str
    aside: str
    parts: tuple[str, ...]
    recovery: Recovery | None
    generation: str = ""
    retired_before: str = ""


Plan = TypeVar("Plan", Wipe, Restore)


def holds_retired_data(directory: Path, files: Files) -> bool:
    """Return whether a wipe or its undo moved data into `directory`, which may have been renamed
    since.
    """
    if not files.is_directory(directory) or directory.name in PARTS or files.exists(directory / HARD_STATE_NAME):
        return False
    return RETIRED_PATTERN.fullmatch(directory.name) is not None or files.exists(directory / NOTE_NAME)


def read_note(directory: Path, files: Files) -> Wipe | None:
    """Return the description stored beside retired data, or None if the description is missing or
    invalid.

    Raises:
        OSError: A system call failed.
    """
    with suppress(StorageError):
        return load_plan(directory / NOTE_NAME, Wipe, files) or load_plan(directory / WIPE_NAME, Wipe, files)
    return None


def notes_in(path: Path, files: Files) -> Iterator[Wipe]:
    """Yield the descriptions beside all retired data, with the current names of the directories."""
    for name in files.names(path):
        note = read_note(path / name, files) if holds_retired_data(path / name, files) else None
        if note is not None:
            yield msgspec.structs.replace(note, retired=name)


def age_of(name: str) -> tuple[str, int]:
    """Return a sort key from the time in a directory's name, and the number after it."""
    stamp, _, number = name.removeprefix("retired-").partition("-")
    return stamp, int(number) if number.isdecimal() else 0


def new_name(path: Path, files: Files) -> str:
    """Return an unused name for a retired directory."""
    stamp = f"retired-{files.utc_now():%Y%m%dT%H%M%SZ}"
    names = (stamp if number == 1 else f"{stamp}-{number}" for number in count(1))
    return next(name for name in names if not files.exists(path / name))


def load_plan(file: Path, kind: type[Plan], files: Files) -> Plan | None:
    """Return the plan in `file`, or None if the file does not exist."""
    if not files.exists(file):
        return None
    return decode_plan(files.read_whole(file), kind, str(file))


def decode_plan(data: bytes, kind: type[Plan], path: str) -> Plan:
    """Return the plan in the content of a file.

    Raises:
        Damaged: The plan is invalid, or names a file that a wipe does not move.
    """
    with decoding("the plan", path=path):
        plan = msgspec.json.decode(data, type=kind)
    _check_moves(plan, path)
    return plan


def _check_moves(plan: Wipe | Restore, path: str) -> None:
    names = [plan.retired, plan.aside] if isinstance(plan, Restore) else [plan.retired]
    parts = plan.parts if isinstance(plan, Restore) else ()
    if not all(map(is_name, names)) or not set(parts) <= set(PARTS):
        raise Damaged(f"the wipe plan names an unexpected file: {[*names, *parts]}", path=path)


def is_name(name: str) -> bool:
    """Return whether a directory of this name may contain retired data. An operator may have
    renamed the directory.
    """
    return Path(name).name == name and name not in {"", "..", *PARTS} and "\0" not in name
