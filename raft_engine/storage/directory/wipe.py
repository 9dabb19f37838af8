"""Moves a node's data aside while its vote is kept, and restores it.

The *barrier* is an entry that the leader wrote after this node had stopped. The *recovery marker*,
which is stored beside the vote, says that the node is recovering until its log reaches the barrier.

A wipe has these steps, and the next start completes an interrupted wipe:

1. The plan is stored durably as `wipe.json`.
2. The recovery marker is stored. From then on the node does not campaign, whatever is left of its log.
3. Log, snapshots and state machine are moved to `retired-<time>/`, and an empty log begins.
4. The plan is moved to the retired data as `retired.json`, where an undo finds it.

An undo also stores its plan first, as `restore.json`, and is completed in the same way.

Retired data can be restored only for the wipe that the node is recovering from. That data is
identified by the *generation* of its log, a unique name that a log gets in a wipe or an undo (`generations`).
Version 0.1.0 wrote no generations, so its plans and logs get theirs when they are found.
Described in docs/rejoin.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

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
        to_continue = _interrupted_wipe(path, files)
        if to_continue is None:
            finish_interrupted(path, files)  # an undo may have been interrupted instead
            to_continue = _last_wipe_if_still_empty(path, files)
            if to_continue is not None and recover_until <= to_continue.recovery.until:
                return to_continue.retired  # that wipe is complete, and its barrier is late enough
        plan = to_continue or _new_wipe(path, files)
        until = max(recover_until, plan.recovery.until)
        plan = msgspec.structs.replace(plan, recovery=Recovery(until, reason[:REASON_CHARACTERS_MAX]))
        files.replace(path / WIPE_NAME, msgspec.json.encode(plan))
        _finish_wipe(path, plan, files)
    return plan.retired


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
        begun = load_plan(path / RESTORE_NAME, Restore, files)
        finish_interrupted(path, files)
        if begun is not None and begun.retired == name:
            return begun.aside
        _check_holds_a_log(path, name, files)
        note = _check_may_be_undone(path, name, files)
        parts = tuple(part for part in PARTS if files.exists(path / name / part))
        plan = Restore(
            retired=name,
            aside=new_name(path, files),
            parts=parts,
            recovery=note.before,
            generation=new_generation(files),
            retired_before=note.retired_before,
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
        wipe_plan = _interrupted_wipe(path, files)
        if wipe_plan is not None:
            _finish_wipe(path, wipe_plan, files)
        restore_plan = load_plan(path / RESTORE_NAME, Restore, files)
        if restore_plan is not None:
            if not restore_plan.generation:  # a version without generations began the undo
                restore_plan = msgspec.structs.replace(restore_plan, generation=new_generation(files))
                files.replace(path / RESTORE_NAME, msgspec.json.encode(restore_plan))
            _finish_restore(path, restore_plan, files)
        _name_older_wipes(path, files)


# --- the steps of a wipe --------------------------------------------------------------------------


def _new_wipe(path: Path, files: Files) -> Wipe:
    """Return the plan of a wipe; the caller sets its barrier.

    The plan says what an undo needs. `retires` is the generation of the log in place, or "" if there is no
    log of this node to restore. `retired_before` is the generation that may be restored again after the undo.
    """
    hard_state, stored = _read_stored(path, files)
    retires = ""
    retired_before = stored.retired
    if files.exists(path / LOG_DIRECTORY):
        generation = read_generation(path, files)
        if belongs(generation, stored):
            retires = generation or new_generation(files)  # a log that was never wiped has no generation yet
        if stored.retired and generation == stored.retired:
            # The retired log was moved back by hand, so the two stored generations have changed places.
            retired_before = stored.generation
    return Wipe(
        retired=new_name(path, files),
        recovery=hard_state.recovery or Recovery(BEFORE_LOG, ""),
        before=hard_state.recovery,
        generation=new_generation(files),
        retires=retires,
        retired_before=retired_before,
    )


def _finish_wipe(path: Path, plan: Wipe, files: Files) -> None:
    """Carry out a stored plan. After a crash it is carried out again, so every step may be done already."""
    retired = path / plan.retired
    # The old log gets its generation first, so that it matches `retired` as soon as that is stored with the vote.
    old_log_parent = retired if files.exists(retired / LOG_DIRECTORY) else path
    if plan.retires and read_generation(old_log_parent, files) != plan.generation:  # never relabel the new log
        write_generation(old_log_parent, plan.retires, files)
    _save(path, plan.recovery, Generations(plan.generation, plan.retires), files)
    make_directory(retired, files)
    for part in PARTS:
        is_new_log = part == LOG_DIRECTORY and read_generation(path, files) == plan.generation
        if files.exists(path / part) and not files.exists(retired / part) and not is_new_log:
            files.rename(path / part, retired / part)
    files.fsync_dir(retired)
    files.fsync_dir(path)
    write_generation(path, plan.generation, files)
    SegmentLog(path, files=files, prepare_ahead=False).close()  # creates the empty log
    files.rename(path / WIPE_NAME, retired / NOTE_NAME)
    files.fsync_dir(retired)
    files.fsync_dir(path)


def _interrupted_wipe(path: Path, files: Files) -> Wipe | None:
    """Return the plan of a wipe that has begun, or None.

    A plan from a version without generations is rewritten with generations. It is deleted instead if
    it only describes a wipe that was completed.
    """
    plan = load_plan(path / WIPE_NAME, Wipe, files)
    if plan is None or plan.generation:
        return plan
    hard_state, stored = _read_stored(path, files)
    has_retired_directory = files.exists(path / plan.retired)
    # Version 0.1.0 kept `wipe.json` with the retired data, so the file may have been moved back by hand with that
    # data. Two signs show that the wipe was completed. First, an interrupted wipe of that version leaves no generation
    # beside the vote. Second, it stores the marker before it makes the retired directory, so it cannot leave that
    # directory without a marker.
    is_completed = bool(stored.generation) or (has_retired_directory and hard_state.recovery is None)
    if is_completed:
        if not stored.generation:
            save_generations(path, files, generation=new_generation(files))
        files.unlink(path / WIPE_NAME)
        files.fsync_dir(path)
        return None
    has_log = any(files.exists(directory / LOG_DIRECTORY) for directory in (path / plan.retired, path))
    retires = new_generation(files) if has_log else ""
    recovery = plan.recovery
    if hard_state.recovery is not None and hard_state.recovery.until > recovery.until:
        recovery = hard_state.recovery  # the later barrier counts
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


def _name_older_wipes(path: Path, files: Files) -> None:
    """Give generations to two logs that a version without generations left after a wipe: the
    current log, and the log that may be restored.

    The log that may be restored is the log of the newest wipe, if the node is still recovering from
    that wipe.
    """
    names = [name for name in files.names(path) if RETIRED_PATTERN.fullmatch(name) and files.is_directory(path / name)]
    if not names or not files.exists(path / LOG_DIRECTORY / MARKS_NAME):
        return
    hard_state, stored = _read_stored(path, files)
    if stored.generation:
        return
    retired = ""
    recovery = hard_state.recovery
    notes = (note for note in notes_in(path, files) if note.recovery == recovery)
    newest = max(notes, key=lambda note: age_of(note.retired), default=None)
    if newest is not None and files.exists(path / newest.retired / LOG_DIRECTORY / MARKS_NAME):
        # The retired log may be restored only if the current log has no entry beyond the barrier. If the
        # current log is damaged, that is unknown, so the retired log gets no generation.
        with suppress(StorageError):
            if last_log_id(path, files).index <= newest.recovery.until.index:
                retired = ensure_generation(path / newest.retired, files)
    save_generations(path, files, generation=ensure_generation(path, files), retired=retired)


# --- the steps of an undo -------------------------------------------------------------------------


def _finish_restore(path: Path, plan: Restore, files: Files) -> None:
    """Carry out a stored plan. After a crash it is carried out again, so every step may be done already."""
    retired = path / plan.retired
    aside = path / plan.aside
    if not files.exists(aside / NOTE_NAME):
        make_directory(aside, files)
        hard_state, _stored = _read_stored(path, files)
        marker = hard_state.recovery
        note = Wipe(retired=plan.aside, recovery=marker or Recovery(BEFORE_LOG, "undone"), before=marker)
        files.replace(aside / NOTE_NAME, msgspec.json.encode(note))
    for part in PARTS:
        # A part belongs to the current data if the retired part has not been moved back yet, or
        # never existed.
        is_current_data = files.exists(retired / part) or part not in plan.parts
        if is_current_data and files.exists(path / part):
            files.rename(path / part, aside / part)
    sync_directories(files, aside, path)  # a name is only reused after its removal is durable
    for part in plan.parts:
        if files.exists(retired / part):
            files.rename(retired / part, path / part)
    sync_directories(files, retired, path)
    write_generation(path, plan.generation, files)
    _save(path, plan.recovery, Generations(plan.generation, plan.retired_before), files)
    for name in (NOTE_NAME, WIPE_NAME):
        unlink_if_present(files, retired / name)
    if files.exists(retired) and not files.names(retired):
        files.rmdir(retired)
    files.fsync_dir(path)
    files.unlink(path / RESTORE_NAME)
    files.fsync_dir(path)


def _check_holds_a_log(path: Path, name: str, files: Files) -> None:
    if is_name(name) and files.is_directory(path / name) and files.exists(path / name / LOG_DIRECTORY / MARKS_NAME):
        return
    _hard_state, stored = _read_stored(path, files)
    if stored.retired and read_generation(path, files) == stored.retired:
        hint = "start the node: it continues with that log, and recovers until it holds the barrier"
        raise StorageError("the retired data was moved back already: its log is in place", path=str(path), hint=hint)
    last = _last_retired(path, stored, files)
    hint = f"the data of the last wipe is in {last}" if last else ""
    raise StorageError(f"{name!r} is not a directory with retired data", path=str(path), hint=hint)


def _check_may_be_undone(path: Path, name: str, files: Files) -> Wipe:
    """Return the description of the wipe that retired `name`, if it may be undone.

    An undo is possible until the node has acknowledged an entry beyond its barrier, and only with
    the data of the last wipe.
    """
    hard_state, stored = _read_stored(path, files)
    if hard_state.recovery is None or not stored.retired:
        raise WouldLose(
            f"the node has continued since it was wiped ({_end_of_log(path, files)}): entries that it acknowledged would be lost",
            path=str(path),
            hint="a rollback is no longer possible: let the node catch up",
        )
    generation = read_generation(path / name, files)
    if generation != stored.retired:
        last = _last_retired(path, stored, files)
        where = f"in {last}" if last else "no longer there"
        raise WouldLose(
            f"{name} does not belong to the last wipe, whose data is {where}: entries that the "
            "node acknowledged in between would be lost",
            path=str(path),
            hint="restore that directory, or let the node catch up" if last else "let the node catch up",
        )
    _check_is_complete(path / name, files)
    notes = (note for note in notes_in(path, files) if note.retired == name and note.retires in {generation, ""})
    note = next(notes, None)
    if note is None or note.recovery != hard_state.recovery:
        # The marker from before the wipe is unknown, or another wipe has followed. So the undo keeps
        # the present marker, and the node goes on recovering.
        return Wipe(retired=name, recovery=hard_state.recovery, before=hard_state.recovery)
    return note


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


def _read_stored(path: Path, files: Files) -> tuple[HardState, Generations]:
    return read_hard_state(path, files)[0], read_generations(path, files)


def _save(path: Path, recovery: Recovery | None, stored: Generations, files: Files) -> None:
    with closing(HardStateFile(path, files)) as hard_state:
        hard_state.save(msgspec.structs.replace(hard_state.value, recovery=recovery), stored)
        hard_state.sync()
