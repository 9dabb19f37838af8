"""Moves a node's data aside while its vote is kept, and restores it.

The *barrier* is an entry that the leader wrote after this node had stopped. The *recovery marker*,
which is stored beside the vote, says that the node is recovering until its log reaches the barrier.

A wipe has these steps, and the next start completes an interrupted wipe:

1. The plan is stored durably as `wipe.json`.
2. The recovery marker is stored. From then on the node does not campaign, whatever is left of its log.
3. Log, snapshots and state machine are moved to `retired-<time>/`, and an empty log begins.
4. The plan is moved to the retired data as `retired.json`, where an undo finds it. There it is
   called the wipe's *note*.

An undo also stores its plan first, as `restore.json`, and is completed in the same way.

Retired data can be restored only for the wipe that the node is recovering from. That data is
identified by the *generation* of its log, a unique name that a log gets in a wipe or an undo (`generations`).
Two generations are stored beside the vote (`Generations`, called `stored` here): `generation` is that of the
current log, and `retired` is that of the log that may be restored. For example:

                      log in place                 `stored.generation`   `stored.retired`
    at first          A                            A                     ""
    after a wipe      B, which is empty            B                     A
    after its undo    the first log, renamed C     C                     ""

The plan of that wipe has B in `generation`, A in `retires`, and "" in `retired_before`. In a plan or a note,
`retired` is not a generation, but the name of the directory with the retired data.

Version 0.1.0 wrote no generations, so its plans and logs get theirs when they are found.
Described in docs/rejoin.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from raft_engine.errors import StorageError, WouldLose
from raft_engine.storage.directory.wipe_plans import (
    PARTS,
    RESTORE_NAME,
    RETIRED_PATTERN,
    WIPE_NAME,
    Restore,
    Wipe,
    age_of,
    is_name,
    load_plan,
    new_name,
    notes_in,
)
from raft_engine.storage.files import Files, disk_errors, make_directory, sync_directories, unlink_if_present
from raft_engine.storage.generations import (
    NOTE_NAME,
    belongs,
    ensure_generation,
    new_generation,
    read_generation,
    save_generations,
    write_generation,
)
from raft_engine.storage.hard_state import (
    REASON_CHARACTERS_MAX,
    Generations,
    HardStateFile,
    read_generations,
    read_hard_state,
)
from raft_engine.storage.log.checks import MARKS_NAME
from raft_engine.storage.log.segment_log import LOG_DIRECTORY, SegmentLog
from raft_engine.storage.log_reading import last_log_id, read_marks
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, read_snapshot_metas, received_path
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.log_id import BEFORE_LOG, LogId, entry_text
from raft_engine.types.snapshot import NO_SNAPSHOT


class _BeforeWipe(NamedTuple):
    """What an undo stores beside the vote again."""

    marker: Recovery | None
    restorable_generation: str
    """The generation of the log that an earlier wipe retired, or "" if no such log may be restored."""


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


def wipe(path: Path, recover_until: LogId, reason: str, files: Files) -> str:
    """Retire the data in a closed data directory, and return the directory that it was moved to.

    If a wipe was interrupted, or the node has received nothing since the last wipe, that wipe is
    continued, possibly with a later barrier.

    Raises:
        StorageFailed: The disk failed.
    """
    with disk_errors("wiping", path):
        interrupted = _load_and_upgrade_wipe_plan(path, files)
        if interrupted is not None:
            return _run_wipe(path, interrupted, recover_until, reason, files)
        finish_interrupted(path, files)  # an undo may have been interrupted instead
        completed = _last_wipe_if_still_empty(path, files)
        if completed is None:
            return _run_wipe(path, _new_wipe(path, files), recover_until, reason, files)
        if recover_until <= completed.recovery.until:
            return completed.retired  # its barrier is late enough
        return _run_wipe(path, completed, recover_until, reason, files)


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
        before_wipe = _check_may_be_undone(path, name, files)
        parts = tuple(part for part in PARTS if files.exists(path / name / part))
        plan = Restore(
            retired=name,
            aside=new_name(path, files),
            parts=parts,
            recovery=before_wipe.marker,
            generation=new_generation(files),
            retired_before=before_wipe.restorable_generation,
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
        wipe_plan = _load_and_upgrade_wipe_plan(path, files)
        if wipe_plan is not None:
            _finish_wipe(path, wipe_plan, files)
        restore_plan = load_plan(path / RESTORE_NAME, Restore, files)
        if restore_plan is not None:
            if not restore_plan.generation:  # a version without generations began the undo
                restore_plan = msgspec.structs.replace(restore_plan, generation=new_generation(files))
                files.replace(path / RESTORE_NAME, msgspec.json.encode(restore_plan))
            _finish_restore(path, restore_plan, files)
        _add_generations_after_old_wipe(path, files)


# --- the steps of a wipe --------------------------------------------------------------------------


def _new_wipe(path: Path, files: Files) -> Wipe:
    """Return the plan of a wipe, with all that an undo needs. The caller sets its barrier."""
    hard_state, stored = _read_stored(path, files)
    if files.exists(path / LOG_DIRECTORY):
        log_generation = read_generation(path, files)
        generation_to_retire = _generation_to_retire(log_generation, stored, files)
        restorable_after_undo = _restorable_after_undo(log_generation, stored)
    else:
        generation_to_retire = ""  # there is no log to restore
        restorable_after_undo = stored.retired
    return Wipe(
        retired=new_name(path, files),
        recovery=hard_state.recovery or Recovery(BEFORE_LOG, ""),
        before=hard_state.recovery,
        generation=new_generation(files),
        retires=generation_to_retire,
        retired_before=restorable_after_undo,
    )


def _generation_to_retire(log_generation: str, stored: Generations, files: Files) -> str:
    """Return the generation under which the log in place may be restored, or "" if it may never be restored."""
    if not belongs(log_generation, stored):
        return ""  # it is neither of the two logs that the vote names, so it may lack acknowledged entries
    if log_generation:
        return log_generation
    return new_generation(files)  # a log that was never wiped has no generation yet


def _restorable_after_undo(log_generation: str, stored: Generations) -> str:
    """Return the generation of the log that may be restored once a wipe of the log in place is undone.

    That is the log that the previous wipe retired, unless an operator has moved it back by hand.
    It is then the log in place, and the log that it has displaced is the one that may be restored.
    """
    was_moved_back = stored.retired != "" and log_generation == stored.retired
    return stored.generation if was_moved_back else stored.retired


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
    # The old log gets its generation first, so that the log matches as soon as that generation is stored with the vote.
    _write_generation_of_old_log(path, plan, files)
    old_log_generation = plan.retires
    _save(path, plan.recovery, Generations(generation=plan.generation, retired=old_log_generation), files)
    make_directory(retired_path, files)
    for part in PARTS:
        # An earlier attempt may have created the new log. If there was no old log, `retired_path` has none, so
        # only the generation shows that the log in place must stay.
        is_new_log = part == LOG_DIRECTORY and read_generation(path, files) == plan.generation
        is_still_in_place = files.exists(path / part) and not files.exists(retired_path / part)
        if is_still_in_place and not is_new_log:
            files.rename(path / part, retired_path / part)
    files.fsync_dir(retired_path)
    files.fsync_dir(path)
    write_generation(path, plan.generation, files)
    SegmentLog(path, files=files, prepare_ahead=False).close()  # creates the empty log
    files.rename(path / WIPE_NAME, retired_path / NOTE_NAME)
    files.fsync_dir(retired_path)
    files.fsync_dir(path)


def _write_generation_of_old_log(path: Path, plan: Wipe, files: Files) -> None:
    """Give the generation `plan.retires` to the log that is being retired, whether or not it was moved already."""
    retired_path = path / plan.retired
    log_parent = retired_path if files.exists(retired_path / LOG_DIRECTORY) else path
    if not plan.retires:
        return  # there is no log that may be restored
    is_new_log = read_generation(log_parent, files) == plan.generation
    if not is_new_log:
        write_generation(log_parent, plan.retires, files)


def _load_and_upgrade_wipe_plan(path: Path, files: Files) -> Wipe | None:
    """Return the plan of an interrupted wipe, or None. A plan of version 0.1.0 is first upgraded on disk."""
    plan = load_plan(path / WIPE_NAME, Wipe, files)
    if plan is None or plan.generation:
        return plan
    return _upgrade_old_plan(path, plan, files)


def _upgrade_old_plan(path: Path, plan: Wipe, files: Files) -> Wipe | None:
    """Rewrite a plan of version 0.1.0 with generations, and return it. Return None if its wipe is complete.

    That version kept `wipe.json` with the retired data, so the file may have been moved back by hand with
    that data. It then describes a completed wipe, and is deleted.
    """
    hard_state, stored = _read_stored(path, files)
    has_retired_directory = files.exists(path / plan.retired)
    if stored.generation:
        # An interrupted wipe of version 0.1.0 leaves no generation beside the vote, so this wipe was completed.
        _delete_wipe_plan(path, files)
        return None
    if has_retired_directory and hard_state.recovery is None:
        # An interrupted wipe stores the marker before it makes the directory, so this wipe was completed too.
        # The node has recovered since. With a generation beside its vote, it refuses the old log that was moved back.
        save_generations(path, files, generation=new_generation(files))
        _delete_wipe_plan(path, files)
        return None
    return _rewrite_with_generations(path, plan, hard_state.recovery, files)


def _delete_wipe_plan(path: Path, files: Files) -> None:
    files.unlink(path / WIPE_NAME)
    files.fsync_dir(path)


def _rewrite_with_generations(path: Path, plan: Wipe, marker: Recovery | None, files: Files) -> Wipe:
    """Store and return a plan of version 0.1.0 with generations added. `marker` is the node's recovery marker."""
    has_log = any(files.exists(directory / LOG_DIRECTORY) for directory in (path / plan.retired, path))
    retires = new_generation(files) if has_log else ""
    recovery = plan.recovery
    if marker is not None and marker.until > recovery.until:
        recovery = marker  # the later barrier counts
    plan = msgspec.structs.replace(plan, recovery=recovery, generation=new_generation(files), retires=retires)
    files.replace(path / WIPE_NAME, msgspec.json.encode(plan))
    return plan


def _last_wipe_if_still_empty(path: Path, files: Files) -> Wipe | None:
    """Return the last wipe if the node has received nothing since, otherwise None."""
    hard_state, stored = _read_stored(path, files)
    if hard_state.recovery is None or not stored.generation or files.names(path / SNAPSHOT_DIRECTORY):
        return None
    with suppress(StorageError, FileNotFoundError):
        if last_log_id(path, files) == BEFORE_LOG and read_generation(path, files) == stored.generation:
            return next((note for note in notes_in(path, files) if note.generation == stored.generation), None)
    return None


def _add_generations_after_old_wipe(path: Path, files: Files) -> None:
    """After a wipe by version 0.1.0, give generations to the current log and to the log that may be restored."""
    retired_names = [
        name for name in files.names(path) if RETIRED_PATTERN.fullmatch(name) and files.is_directory(path / name)
    ]
    if not retired_names or not _has_log(path, files):
        return
    hard_state, stored = _read_stored(path, files)
    if stored.generation:
        return
    restorable = _add_generation_to_restorable_log(path, hard_state.recovery, files)
    save_generations(path, files, generation=ensure_generation(path, files), retired=restorable)


def _add_generation_to_restorable_log(path: Path, marker: Recovery | None, files: Files) -> str:
    """Give a generation to the retired log that may be restored, and return it. Return "" if there is no such log.

    It is the log of the newest wipe that set the node's recovery `marker`. It may be restored only
    if the current log is readable and has no entry beyond that wipe's barrier.
    """
    wipes_with_marker = (note for note in notes_in(path, files) if note.recovery == marker)
    newest = max(wipes_with_marker, key=lambda note: age_of(note.retired), default=None)
    if newest is None or not _has_log(path / newest.retired, files):
        return ""
    with suppress(StorageError):
        if last_log_id(path, files).index <= newest.recovery.until.index:
            return ensure_generation(path / newest.retired, files)
    return ""


# --- the steps of an undo -------------------------------------------------------------------------


def _finish_restore(path: Path, plan: Restore, files: Files) -> None:
    """Carry out a stored plan. After a crash it is carried out again, so every step may be done already."""
    retired_path = path / plan.retired
    _set_current_data_aside(path, plan, files)
    for part in plan.parts:
        if files.exists(retired_path / part):
            files.rename(retired_path / part, path / part)
    sync_directories(files, retired_path, path)
    write_generation(path, plan.generation, files)
    _save(path, plan.recovery, Generations(generation=plan.generation, retired=plan.retired_before), files)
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
        hard_state, _stored = _read_stored(path, files)
        marker = hard_state.recovery
        note = Wipe(retired=plan.aside, recovery=marker or Recovery(BEFORE_LOG, "undone"), before=marker)
        files.replace(aside / NOTE_NAME, msgspec.json.encode(note))
    for part in PARTS:
        # A planned part that has left the retired directory is already back in place, and must stay there.
        was_restored_before_crash = not files.exists(path / plan.retired / part) and part in plan.parts
        if not was_restored_before_crash and files.exists(path / part):
            files.rename(path / part, aside / part)
    sync_directories(files, aside, path)  # a name is only reused after its removal is durable


def _check_holds_a_log(path: Path, name: str, files: Files) -> None:
    if is_name(name) and files.is_directory(path / name) and _has_log(path / name, files):
        return
    _hard_state, stored = _read_stored(path, files)
    if stored.retired and read_generation(path, files) == stored.retired:
        hint = "start the node: it continues with that log, and recovers until it holds the barrier"
        raise StorageError("the retired data was moved back already: its log is in place", path=str(path), hint=hint)
    restorable = _last_retired(path, stored, files)
    hint = f"the data of the last wipe is in {restorable}" if restorable else ""
    raise StorageError(f"{name!r} is not a directory with retired data", path=str(path), hint=hint)


def _check_may_be_undone(path: Path, name: str, files: Files) -> _BeforeWipe:
    """Check that the wipe that retired `name` may be undone, and return what the undo stores beside the vote.

    An undo is possible until the node has acknowledged an entry beyond its barrier, and only with
    the data of the last wipe.
    """
    hard_state, stored = _read_stored(path, files)
    # `stored.retired` is cleared before the log grows beyond the barrier (`HardStateFile.forbid_restore`).
    if hard_state.recovery is None or not stored.retired:
        raise WouldLose(
            f"the node has continued since it was wiped ({_end_of_log(path, files)}): entries that it acknowledged would be lost",
            path=str(path),
            hint="a rollback is no longer possible: let the node catch up",
        )
    generation = read_generation(path / name, files)
    if generation != stored.retired:
        restorable = _last_retired(path, stored, files)
        where = f"in {restorable}" if restorable else "no longer there"
        raise WouldLose(
            f"{name} does not belong to the last wipe, whose data is {where}: entries that the "
            "node acknowledged in between would be lost",
            path=str(path),
            hint="restore that directory, or let the node catch up" if restorable else "let the node catch up",
        )
    _check_is_complete(path / name, files)
    return _state_before_wipe(path, name, generation, hard_state.recovery, files)


def _state_before_wipe(path: Path, name: str, generation: str, marker: Recovery, files: Files) -> _BeforeWipe:
    """Return the state before the wipe that retired the log with this `generation` to `name`.

    That state is unknown if the wipe's note is missing, or names another marker than the node's present
    `marker`. The undo then keeps the present marker, so that the node goes on recovering.
    """
    notes = (
        note
        for note in notes_in(path, files)
        if note.retired == name and note.retires in {generation, ""}  # a note of version 0.1.0 names no generation
    )
    note = next(notes, None)
    if note is None or note.recovery != marker:
        return _BeforeWipe(marker=marker, restorable_generation="")
    return _BeforeWipe(marker=note.before, restorable_generation=note.retired_before)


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


def _readable_ends(path: Path, files: Files) -> Iterator[LogId]:
    """Yield the ends of log and newest snapshot, as far as they are readable."""
    with suppress(StorageError, OSError):
        yield last_log_id(path, files)
    with suppress(StorageError, OSError):
        yield from (meta.last_log_id for meta in read_snapshot_metas(path / SNAPSHOT_DIRECTORY, files))


def _last_retired(path: Path, stored: Generations, files: Files) -> str:
    """Return the directory that may be restored; "" if there is none."""
    for name in files.names(path):
        if files.is_directory(path / name) and stored.retired and read_generation(path / name, files) == stored.retired:
            return name
    return ""


def _end_of_log(path: Path, files: Files) -> str:
    with suppress(StorageError, OSError):
        return f"its log ends with {last_log_id(path, files)}"
    return "its log cannot be read"


# --- shared helpers -------------------------------------------------------------------------------


def _has_log(directory: Path, files: Files) -> bool:
    return files.exists(directory / LOG_DIRECTORY / MARKS_NAME)


def _read_stored(path: Path, files: Files) -> tuple[HardState, Generations]:
    return read_hard_state(path, files)[0], read_generations(path, files)


def _save(path: Path, recovery: Recovery | None, stored: Generations, files: Files) -> None:
    with closing(HardStateFile(path, files)) as hard_state:
        hard_state.save(msgspec.structs.replace(hard_state.value, recovery=recovery), stored)
        hard_state.sync()
