"""Moves a node's data aside while its vote is kept, and restores it.

The *recovery marker*, which is stored beside the vote, says that the node is recovering until its log reaches the
barrier.

A wipe has these steps, and the next start completes an interrupted wipe:

1. The plan is stored durably as `wipe.json`.
2. The recovery marker is stored. From then on the node does not campaign, whatever is left of its log.
3. Log, snapshots and state machine are moved to `retired-<time>/`, and an empty log begins.
4. The plan is moved to the retired data as `retired.json`, where an undo finds it. There it is
   called the wipe's *note*.

An undo also stores its plan first, as `restore.json`, and is completed in the same way.

Retired data can be restored only for the wipe that the node is recovering from. That data is
identified by the generation of its log. Two generations are stored beside the vote (`Stored`): that of the *current*
log, and that of the *restorable* log.

                      log in place                 current   restorable
    at first          A                            A         none
    after a wipe      B, which is empty            B         A
    after its undo    the first log, renamed C     C         none

The fields of the plans are explained in `wipe_plans.py`. A plan's `retired` is the name of a directory.
Version 0.1.0 wrote no generations, so its plans and logs get theirs when they are found (`wipe_migration.py`).
Described in docs/rejoin.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.errors import StorageError, WouldLose
from raft_engine.storage.directory.wipe_migration import (
    add_generations_after_old_wipe,
    load_and_upgrade_restore_plan,
    load_and_upgrade_wipe_plan,
)
from raft_engine.storage.directory.wipe_plans import (
    PARTS,
    RESTORE_NAME,
    WIPE_NAME,
    Restore,
    Wipe,
    is_name,
    load_plan,
    new_name,
    notes_in,
)
from raft_engine.storage.directory.wipe_state import NOTHING_RESTORABLE, UNNAMED, Stored, read_stored, save_stored
from raft_engine.storage.files import Files, disk_errors, make_directory, sync_directories, unlink_if_present
from raft_engine.storage.generations import (
    NOTE_NAME,
    belongs,
    has_log,
    new_generation,
    read_generation,
    write_generation,
)
from raft_engine.storage.hard_state import (
    REASON_CHARACTERS_MAX,
)
from raft_engine.storage.log.segment_log import LOG_DIRECTORY, SegmentLog
from raft_engine.storage.log_reading import last_log_id, read_marks
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, read_snapshot_metas, received_path
from raft_engine.types.hard_state import Recovery
from raft_engine.types.log_id import BEFORE_LOG, LogId, entry_text
from raft_engine.types.snapshot import NO_SNAPSHOT

_NO_BARRIER_YET: Final = Recovery(BEFORE_LOG, "")
"""The marker in a new plan if the node has none. `_run_wipe` replaces it before the plan is stored."""


class _Restorable(NamedTuple):
    """The restorable generation after a wipe, and after the undo of that wipe."""

    after_wipe: str
    after_undo: str


class _BeforeWipe(NamedTuple):
    """The part of `Stored` that an undo puts back."""

    marker: Recovery | None
    restorable: str


def check_barrier(path: Path, recover_until: LogId, files: Files) -> LogId | None:
    """Check that a barrier can have been written after the node stopped. Return the last entry
    known to be in the node's log, if any.

    The barrier is written while the node is stopped, after every entry that the node acknowledged,
    so the node's log cannot contain a later entry. Nothing is changed. Unreadable data is ignored,
    as a damaged log is a reason for a wipe.

    Raises:
        WouldLose: The log reaches the barrier, so a wipe could lose data.
    """
    last = max(_readable_ends(path, files), default=None)
    if last is not None and last >= recover_until:
        raise WouldLose(
            f"nothing was wiped: this node's log holds {entry_text(last)}, so the barrier, {entry_text(recover_until)}, "
            "was made before the node stopped, or is another cluster's",
            path=str(path),
            hint="keep the node stopped, have the leader write a new barrier, and wipe with the new barrier",
        )
    return last


def _readable_ends(path: Path, files: Files) -> Iterator[LogId]:
    """Yield the ends of log and newest snapshot, as far as they are readable."""
    with suppress(StorageError, OSError):
        yield last_log_id(path, files)
    with suppress(StorageError, OSError):
        yield from (meta.last_log_id for meta in read_snapshot_metas(path / SNAPSHOT_DIRECTORY, files))


def wipe(path: Path, recover_until: LogId, reason: str, files: Files) -> str:
    """Retire the data in a closed data directory, and return the directory that it was moved to.

    A repeated wipe must not retire the empty log, because the real data could then not be restored. So if
    a wipe was interrupted, or the node has received nothing since the last wipe, that wipe is continued,
    possibly with a later barrier.

    Raises:
        StorageFailed: The disk failed.
    """
    with disk_errors("wiping", path):
        interrupted = load_and_upgrade_wipe_plan(path, files)
        if interrupted is not None:
            return _run_wipe(path, interrupted, recover_until, reason, files)
        finish_interrupted(path, files)  # an undo may have been interrupted instead

        repeated = _last_wipe_if_still_empty(path, files)
        if repeated is not None and recover_until <= repeated.recovery.until:
            return repeated.retired  # its barrier is late enough, so there is nothing to do
        plan = _new_wipe(path, files) if repeated is None else repeated
        return _run_wipe(path, plan, recover_until, reason, files)


def restore(path: Path, name: str, files: Files) -> str:
    """Restore retired data in a closed data directory, and return the directory to which the
    current data was moved.

    Raises:
        StorageError: The directory does not exist.
        WouldLose: The data belongs to another wipe, or entries beyond the barrier may have been
            acknowledged.
        StorageFailed: The disk failed.
    """
    with disk_errors("restoring retired data", path):
        interrupted = load_plan(path / RESTORE_NAME, Restore, files)
        finish_interrupted(path, files)
        if interrupted is not None and interrupted.retired == name:
            return interrupted.aside  # the requested undo is the one that has just been completed
        _check_holds_a_log(path, name, files)
        stored = read_stored(path, files)
        _check_may_be_undone(path, name, stored, files)
        before_wipe = _state_before_wipe(path, name, stored, files)
        parts = tuple(part for part in PARTS if files.exists(path / name / part))
        plan = Restore(
            retired=name,
            aside=new_name(path, files),
            parts=parts,
            recovery=before_wipe.marker,
            generation=new_generation(files),
            retired_before=before_wipe.restorable,
        )
        files.replace(path / RESTORE_NAME, msgspec.json.encode(plan))
        _finish_restore(path, plan, files)
    return plan.aside


def finish_interrupted(path: Path, files: Files) -> None:
    """Complete a wipe or an undo that a crash interrupted.

    Raises:
        Damaged: The plan is unreadable.
        StorageFailed: The disk failed.
    """
    with disk_errors("finishing an interrupted wipe", path):
        wipe_plan = load_and_upgrade_wipe_plan(path, files)
        if wipe_plan is not None:
            _finish_wipe(path, wipe_plan, files)
        restore_plan = load_and_upgrade_restore_plan(path, files)
        if restore_plan is not None:
            _finish_restore(path, restore_plan, files)
        add_generations_after_old_wipe(path, files)


# --- the steps of a wipe --------------------------------------------------------------------------


def _last_wipe_if_still_empty(path: Path, files: Files) -> Wipe | None:
    """Return the note of the wipe that began the current log, or None if the node has received anything since."""
    stored = read_stored(path, files)
    if stored.marker is None or stored.current == UNNAMED or files.names(path / SNAPSHOT_DIRECTORY):
        return None
    with suppress(StorageError, FileNotFoundError):
        if last_log_id(path, files) == BEFORE_LOG and read_generation(path, files) == stored.current:
            return next((note for note in notes_in(path, files) if note.generation == stored.current), None)
    return None


def _new_wipe(path: Path, files: Files) -> Wipe:
    """Return the plan of a wipe, with all that an undo needs. `_run_wipe` sets its barrier."""
    stored = read_stored(path, files)
    restorable = _choose_restorable(path, stored, files)
    retired_directory = new_name(path, files)
    return Wipe(
        retired=retired_directory,
        # What the wipe stores beside the vote:
        recovery=stored.marker or _NO_BARRIER_YET,
        generation=new_generation(files),
        retires=restorable.after_wipe,
        # What its undo puts back:
        before=stored.marker,
        retired_before=restorable.after_undo,
    )


def _choose_restorable(path: Path, stored: Stored, files: Files) -> _Restorable:
    """Return which log may be restored after this wipe, and which after its undo.

    If B is the current generation and A the restorable one:

        log in place             after the wipe   after its undo
        B, as usual              B                A
        A, moved back by hand    A                B
        another log, or none     none             A
    """
    if not files.exists(path / LOG_DIRECTORY):
        return _Restorable(after_wipe=NOTHING_RESTORABLE, after_undo=stored.restorable)
    in_place = read_generation(path, files)
    if not belongs(in_place, stored.as_generations()):
        # This log is neither the current nor the restorable one, so it may lack acknowledged entries.
        return _Restorable(after_wipe=NOTHING_RESTORABLE, after_undo=stored.restorable)
    if in_place == UNNAMED:  # the first wipe, in which `_name_old_log` gives the log this new generation
        return _Restorable(after_wipe=new_generation(files), after_undo=stored.restorable)
    was_moved_back_by_hand = in_place == stored.restorable
    if was_moved_back_by_hand:
        return _Restorable(after_wipe=in_place, after_undo=stored.current)
    return _Restorable(after_wipe=in_place, after_undo=stored.restorable)


def _run_wipe(path: Path, plan: Wipe, recover_until: LogId, reason: str, files: Files) -> str:
    """Store a plan with the later of its own barrier and `recover_until`, carry it out, and return its directory."""
    until = max(recover_until, plan.recovery.until)
    plan = msgspec.structs.replace(plan, recovery=Recovery(until, reason[:REASON_CHARACTERS_MAX]))
    files.replace(path / WIPE_NAME, msgspec.json.encode(plan))
    _finish_wipe(path, plan, files)
    return plan.retired


def _finish_wipe(path: Path, plan: Wipe, files: Files) -> None:
    """Carry out a stored plan. After a crash it is carried out again, so every step may be done already."""
    retired_path = path / plan.retired
    after_wipe = Stored(marker=plan.recovery, current=plan.generation, restorable=plan.retires)
    # The old log is named first, so that it matches as soon as its generation is stored beside the vote.
    _name_old_log(path, retired_path, after_wipe, files)
    save_stored(path, after_wipe, files)

    _move_old_data(path, retired_path, after_wipe, files)
    write_generation(path, after_wipe.current, files)
    SegmentLog(path, files=files, prepare_ahead=False).close()  # creates the empty log

    files.rename(path / WIPE_NAME, retired_path / NOTE_NAME)
    files.fsync_dir(retired_path)
    files.fsync_dir(path)


def _name_old_log(path: Path, retired_path: Path, after_wipe: Stored, files: Files) -> None:
    """Give the restorable generation to the log that is being retired, wherever that log is by now."""
    was_moved = files.exists(retired_path / LOG_DIRECTORY)
    log_parent = retired_path if was_moved else path
    if after_wipe.restorable == NOTHING_RESTORABLE:
        return
    if _holds_new_log(log_parent, after_wipe, files):
        return  # the wipe is being repeated, and an operator has taken the old log away
    write_generation(log_parent, after_wipe.restorable, files)


def _move_old_data(path: Path, retired_path: Path, after_wipe: Stored, files: Files) -> None:
    """Move each part of the old data that is not yet in `retired_path` there, durably."""
    make_directory(retired_path, files)
    for part in PARTS:
        # If there was no old log, `retired_path` has none, and the new log would look like one that is yet to move.
        is_new_log = part == LOG_DIRECTORY and _holds_new_log(path, after_wipe, files)
        is_yet_to_move = files.exists(path / part) and not files.exists(retired_path / part)
        if is_yet_to_move and not is_new_log:
            files.rename(path / part, retired_path / part)
    files.fsync_dir(retired_path)
    files.fsync_dir(path)


def _holds_new_log(directory: Path, after_wipe: Stored, files: Files) -> bool:
    """Return whether the log in `directory` is the empty one that an earlier attempt at this wipe has begun."""
    return read_generation(directory, files) == after_wipe.current


# --- the steps of an undo -------------------------------------------------------------------------


def _check_holds_a_log(path: Path, name: str, files: Files) -> None:
    if is_name(name) and files.is_directory(path / name) and has_log(path / name, files):
        return
    stored = read_stored(path, files)
    if _holds_restorable_log(path, stored, files):
        hint = "start the node: it continues with that log, and recovers until it holds the barrier"
        raise StorageError("the retired data was moved back already: its log is in place", path=str(path), hint=hint)
    right_name = _find_restorable_directory(path, stored, files)
    hint = f"the data of the last wipe is in {right_name}" if right_name else ""
    raise StorageError(f"{name!r} is not a directory with retired data", path=str(path), hint=hint)


def _check_may_be_undone(path: Path, name: str, stored: Stored, files: Files) -> None:
    """Check that the wipe that retired `name` may be undone.

    An undo is possible until the node has acknowledged an entry beyond its barrier, and only with
    the data of the last wipe.
    """
    # `stored.restorable` is cleared before the log grows beyond the barrier (`HardStateFile.forbid_restore`).
    if stored.marker is None or stored.restorable == NOTHING_RESTORABLE:
        raise WouldLose(
            f"the node has continued since it was wiped ({_end_of_log(path, files)}): entries that it acknowledged would be lost",
            path=str(path),
            hint="a rollback is no longer possible: let the node catch up",
        )
    if not _holds_restorable_log(path / name, stored, files):
        right_name = _find_restorable_directory(path, stored, files)
        where = f"in {right_name}" if right_name else "no longer there"
        raise WouldLose(
            f"{name} does not belong to the last wipe, whose data is {where}: entries that the "
            "node acknowledged in between would be lost",
            path=str(path),
            hint="restore that directory, or let the node catch up" if right_name else "let the node catch up",
        )
    _check_is_complete(path / name, files)


def _check_is_complete(retired: Path, files: Files) -> None:
    """Check that retired data has the state before its first entry, in a snapshot or in the state machine."""
    purged = read_marks(retired, files).purged
    snapshots = retired / SNAPSHOT_DIRECTORY
    newest = max(read_snapshot_metas(snapshots, files), key=lambda meta: meta.last_log_id, default=NO_SNAPSHOT)
    if newest.is_point and not (files.names(retired / "sm") or files.exists(received_path(snapshots, newest))):
        message = f"its snapshot is a point (a checkpoint without data) at {newest.last_log_id}, and the state machine with the data is missing"
        raise StorageError(message, path=str(retired), hint="put sm/ back into the retired directory")
    if purged.index > newest.last_log_id.index:
        message = f"its log begins after entry {purged.index}, and the snapshot of the earlier entries is missing"
        raise StorageError(message, path=str(retired), hint="put the snapshots back into the retired directory")


def _find_restorable_directory(path: Path, stored: Stored, files: Files) -> str | None:
    for name in files.names(path):
        if files.is_directory(path / name) and _holds_restorable_log(path / name, stored, files):
            return name
    return None


def _holds_restorable_log(directory: Path, stored: Stored, files: Files) -> bool:
    return stored.restorable != NOTHING_RESTORABLE and read_generation(directory, files) == stored.restorable


def _end_of_log(path: Path, files: Files) -> str:
    with suppress(StorageError, OSError):
        return f"its log ends with {last_log_id(path, files)}"
    return "its log cannot be read"


def _state_before_wipe(path: Path, name: str, stored: Stored, files: Files) -> _BeforeWipe:
    """Return the state before the wipe that moved the restorable log to `name`.

    That state is unknown if the wipe's note is missing, or names another marker than the stored one.
    The undo then keeps the stored marker, so that the node goes on recovering.
    """
    # A note's `retires` is the generation of the log that its wipe has moved. A note of version 0.1.0 names none.
    generations_of_log = {stored.restorable, UNNAMED}
    notes_of_wipe = (note for note in notes_in(path, files) if note.retired == name and note.retires in generations_of_log)
    note = next(notes_of_wipe, None)
    if note is None or note.recovery != stored.marker:
        return _BeforeWipe(marker=stored.marker, restorable=NOTHING_RESTORABLE)
    return _BeforeWipe(marker=note.before, restorable=note.retired_before)


def _finish_restore(path: Path, plan: Restore, files: Files) -> None:
    """Carry out a stored plan. After a crash it is carried out again, so every step may be done already."""
    retired_path = path / plan.retired
    _set_current_data_aside(path, plan, files)
    for part in plan.parts:
        if files.exists(retired_path / part):
            files.rename(retired_path / part, path / part)
    sync_directories(files, retired_path, path)
    write_generation(path, plan.generation, files)
    after_undo = Stored(marker=plan.recovery, current=plan.generation, restorable=plan.retired_before)
    save_stored(path, after_undo, files)
    for name in (NOTE_NAME, WIPE_NAME):  # the second is the name of the note in version 0.1.0
        unlink_if_present(files, retired_path / name)
    if files.exists(retired_path) and not files.names(retired_path):
        files.rmdir(retired_path)
    files.fsync_dir(path)
    files.unlink(path / RESTORE_NAME)
    files.fsync_dir(path)


def _set_current_data_aside(path: Path, plan: Restore, files: Files) -> None:
    """Move the data that an undo replaces to `plan.aside` durably, with a note like that of a wipe."""
    aside = path / plan.aside
    if not files.exists(aside / NOTE_NAME):
        make_directory(aside, files)
        marker = read_stored(path, files).marker
        note = Wipe(retired=plan.aside, recovery=marker or Recovery(BEFORE_LOG, "undone"), before=marker)
        files.replace(aside / NOTE_NAME, msgspec.json.encode(note))
    for part in PARTS:
        # A planned part that has left the retired directory is already back in place, and must stay there.
        was_restored_before_crash = not files.exists(path / plan.retired / part) and part in plan.parts
        if not was_restored_before_crash and files.exists(path / part):
            files.rename(path / part, aside / part)
    sync_directories(files, aside, path)  # a name is only reused after its removal is durable
