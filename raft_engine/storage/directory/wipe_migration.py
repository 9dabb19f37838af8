"""A migration: gives generations to the plans and logs that a wipe of version 0.1.0 has left, which wrote none.

`wipe.py` calls it whenever it loads a plan, and when a data directory is opened. Each step may be repeated after a crash.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import msgspec

from raft_engine.errors import StorageError
from raft_engine.storage.directory.wipe_plans import (
    RESTORE_NAME,
    RETIRED_PATTERN,
    WIPE_NAME,
    Restore,
    Wipe,
    age_of,
    load_plan,
    notes_in,
)
from raft_engine.storage.directory.wipe_state import NOTHING_RESTORABLE, UNNAMED, read_stored
from raft_engine.storage.files import Files
from raft_engine.storage.generations import (
    ensure_generation,
    has_log,
    new_generation,
    save_generations,
)
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import last_log_id
from raft_engine.types.hard_state import Recovery


def load_and_upgrade_wipe_plan(path: Path, files: Files) -> Wipe | None:
    """Return the plan of an interrupted wipe, or None. A plan of version 0.1.0 is first upgraded on disk."""
    plan = load_plan(path / WIPE_NAME, Wipe, files)
    if plan is None or plan.generation != UNNAMED:
        return plan
    return _upgrade_old_plan(path, plan, files)


def load_and_upgrade_restore_plan(path: Path, files: Files) -> Restore | None:
    """Return the plan of an interrupted undo, or None. A plan of version 0.1.0 is first upgraded on disk."""
    plan = load_plan(path / RESTORE_NAME, Restore, files)
    if plan is None or plan.generation != UNNAMED:
        return plan
    plan = msgspec.structs.replace(plan, generation=new_generation(files))
    files.replace(path / RESTORE_NAME, msgspec.json.encode(plan))
    return plan


def _upgrade_old_plan(path: Path, plan: Wipe, files: Files) -> Wipe | None:
    """Rewrite a plan of version 0.1.0 with generations, and return it. Return None if its wipe is complete.

    That version kept `wipe.json` with the retired data, so the file may have been moved back by hand with
    that data. It then describes a completed wipe, and is deleted.
    """
    stored = read_stored(path, files)
    has_retired_directory = files.exists(path / plan.retired)
    # A wipe stores the marker before it makes the directory, so a marker that is missing by now has been cleared.
    has_recovered = has_retired_directory and stored.marker is None
    has_generation = stored.current != UNNAMED  # only a later version stores one
    is_wipe_complete = has_recovered or has_generation
    if not is_wipe_complete:
        return _rewrite_with_generations(path, plan, stored.marker, files)

    if not has_generation:
        # The node has recovered under version 0.1.0. A generation makes it refuse the old log that was moved back.
        save_generations(path, files, generation=new_generation(files))
    files.unlink(path / WIPE_NAME)
    files.fsync_dir(path)
    return None


def _rewrite_with_generations(path: Path, plan: Wipe, marker: Recovery | None, files: Files) -> Wipe:
    """Store and return a plan of version 0.1.0 with generations added. `marker` is the node's recovery marker."""
    has_any_log = any(files.exists(directory / LOG_DIRECTORY) for directory in (path / plan.retired, path))
    restorable = new_generation(files) if has_any_log else NOTHING_RESTORABLE
    recovery = plan.recovery
    if marker is not None and marker.until > recovery.until:
        recovery = marker  # the later barrier counts
    plan = msgspec.structs.replace(plan, recovery=recovery, generation=new_generation(files), retires=restorable)
    files.replace(path / WIPE_NAME, msgspec.json.encode(plan))
    return plan


def add_generations_after_old_wipe(path: Path, files: Files) -> None:
    """After a wipe by version 0.1.0, give generations to the current log and to the log that may be restored."""
    retired_names = [
        name for name in files.names(path) if RETIRED_PATTERN.fullmatch(name) and files.is_directory(path / name)
    ]
    if not retired_names or not has_log(path, files):
        return
    stored = read_stored(path, files)
    if stored.current != UNNAMED:
        return
    restorable = _add_generation_to_restorable_log(path, stored.marker, files)
    save_generations(path, files, generation=ensure_generation(path, files), retired=restorable)


def _add_generation_to_restorable_log(path: Path, marker: Recovery | None, files: Files) -> str:
    """Give a generation to the retired log that may be restored, if there is one. Return the restorable generation.

    It is the log of the newest wipe that set the node's recovery `marker`. It may be restored only
    if the current log is readable and has no entry beyond that wipe's barrier.
    """
    wipes_with_marker = (note for note in notes_in(path, files) if note.recovery == marker)
    newest = max(wipes_with_marker, key=lambda note: age_of(note.retired), default=None)
    if newest is None or not has_log(path / newest.retired, files):
        return NOTHING_RESTORABLE
    with suppress(StorageError):
        if last_log_id(path, files).index <= newest.recovery.until.index:
            return ensure_generation(path / newest.retired, files)
    return NOTHING_RESTORABLE
