"""The plans of a wipe and of its undo.

A wipe moves a node's data into a directory of its own, and begins a new log. An
undo brings the retired data back. The module `wipe` executes the plans.

Each wipe and each undo gives the log in place a new generation. The hard state records that generation, and also the
*restorable* one: the generation of the retired log that may still come back (`storage/generations.py`).

A plan is stored before its operation, so that the operation can be completed after a crash. `Wipe` is
stored as `wipe.json` and `Restore` as `restore.json`, and their attributes are the JSON fields.

When a wipe is complete, its plan moves into the directory of the retired data as `retired.json`. There
it is called the *note*, and tells an undo what to put back. Version 0.1.0 kept the name `wipe.json`, and
wrote no generations.

These JSON files have no checksum. They are replaced atomically, and the node checks the directories
that they name.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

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

    For example, a node runs with log B, and an earlier wipe has retired log A. The next wipe moves B into the
    directory `retired`, and begins log C. Its `generation` is C, `retires` is B, and `retired_before` is A.

    Attributes:
        retired: The name of the directory to which the data is moved: `retired-` and a time in UTC,
            with `-2`, `-3` … if that name is taken.
        recovery: The hard state's recovery marker, `{until, reason}`, after the wipe.
        before: The recovery marker before the wipe, or None if there was none. An undo puts it back.
        generation: The generation of the new log, or "" if a version without generations began the
            wipe.
        retires: The restorable generation after the wipe, which is that of the log that is moved. It is
            "" if the directory had no log that belongs to this node, so that none may come back.
        retired_before: The restorable generation before the wipe. An undo puts it back.
    """

    retired: str
    recovery: Recovery
    before: Recovery | None
    generation: str = ""
    retires: str = ""
    retired_before: str = ""


class Restore(msgspec.Struct, frozen=True):
    """The plan to undo a wipe.

    Attributes:
        retired: The name of the directory from which the data comes back.
        aside: The name of the directory to which the current data is moved.
        parts: Which of `log`, `snapshots` and `sm` come back.
        recovery: The recovery marker after the undo, copied from `Wipe.before`.
        generation: The new generation of the log that comes back, or "" if a version without
            generations began the undo.
        retired_before: The restorable generation after the undo, copied from `Wipe.retired_before`.
    """

    retired: str
    aside: str
    parts: tuple[str, ...]
    recovery: Recovery | None
    generation: str = ""
    retired_before: str = ""


def holds_retired_data(directory: Path, files: Files) -> bool:
    """Return whether a wipe or its undo moved data into `directory`, which may have been renamed
    since.
    """
    if not files.is_directory(directory):
        return False
    if directory.name in PARTS:
        return False  # it holds the node's current data
    if files.exists(directory / HARD_STATE_NAME):
        return False  # it is a whole data directory, such as a replacement leaves; a wipe never moves the hard state
    return RETIRED_PATTERN.fullmatch(directory.name) is not None or files.exists(directory / NOTE_NAME)


def read_note(directory: Path, files: Files) -> Wipe | None:
    """Return the note stored beside retired data, or None if the note is missing or invalid.

    Raises:
        OSError: A system call failed.
    """
    with suppress(StorageError):
        note = load_plan(directory / NOTE_NAME, Wipe, files)
        return note or load_plan(directory / WIPE_NAME, Wipe, files)  # the name that version 0.1.0 used
    return None


def notes_in(path: Path, files: Files) -> Iterator[Wipe]:
    """Yield the notes beside all retired data, with the current names of the directories."""
    for name in files.names(path):
        note = read_note(path / name, files) if holds_retired_data(path / name, files) else None
        if note is not None:
            yield msgspec.structs.replace(note, retired=name)


def age_of(name: str) -> tuple[str, int]:
    """Return a key that sorts the names of retired directories oldest first: the time, and the number after it."""
    stamp, _, number = name.removeprefix("retired-").partition("-")
    return stamp, int(number) if number.isdecimal() else 0


def new_name(path: Path, files: Files) -> str:
    """Return an unused name for a retired directory."""
    stamp = f"retired-{files.utc_now():%Y%m%dT%H%M%SZ}"
    names = (stamp if number == 1 else f"{stamp}-{number}" for number in count(1))
    return next(name for name in names if not files.exists(path / name))


def load_plan[Plan: (Wipe, Restore)](file: Path, kind: type[Plan], files: Files) -> Plan | None:
    """Return the plan in `file`, or None if the file does not exist."""
    if not files.exists(file):
        return None
    return decode_plan(files.read_whole(file), kind, str(file))


def decode_plan[Plan: (Wipe, Restore)](data: bytes, kind: type[Plan], path: str) -> Plan:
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
