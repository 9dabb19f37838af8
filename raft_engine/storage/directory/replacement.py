"""Replaces the whole content of a data directory, including identity and vote.

    incoming/             the new content: built, verified and synced before anything is moved
    replacement.json      the plan: from here on the next start, or a repetition, completes it
    retired-<time>/       the old content, a whole data directory; `replaced.json` in it describes the new one

This is used to start a new cluster, and to restore the old data. Files are only moved, never
overwritten or removed.

`raft-engine new-cluster` builds the new data in `incoming/`, and then stores the plan (`_Plan`) as
`replacement.json`. The old data gets a note (`Replaced`), stored as `replaced.json`, which records the
new incarnation and the last entry that the new log had at that time. As long as no client has written
a later entry, `raft-engine restore` can bring the old directory back.

Described in docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.errors import Damaged, StorageError, WouldLose
from raft_engine.storage.decoding import decoding
from raft_engine.storage.directory.last_contact import FILE_NAME as CONTACT_NAME
from raft_engine.storage.directory.wipe_plans import PARTS as RETIRED_PARTS
from raft_engine.storage.directory.wipe_plans import PLAN_NAMES, is_name, new_name
from raft_engine.storage.files import Files, disk_errors, make_directory, sync_directories, unlink_if_present
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.identity import Identity, load_identity
from raft_engine.storage.log.checks import MARKS_NAME
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import entries_in, last_readable
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, read_snapshot_metas
from raft_engine.types.entry import EntryKind
from raft_engine.types.ids import Incarnation, LogIndex
from raft_engine.types.log_id import BEFORE_LOG, LogId

INCOMING_NAME: Final = "incoming"
REPLACEMENT_NAME: Final = "replacement.json"
UPLOAD_NAME: Final = "upload.tmp"
"""The file name of a backup that is being uploaded. The file is of no use after the process has ended."""
REPLACED_NAME: Final = "replaced.json"
NODE_FILES: Final = (IDENTITY_NAME, HARD_STATE_NAME, *RETIRED_PARTS, *PLAN_NAMES, CONTACT_NAME)
"""All files of a node. The old identity is moved away first, and the new one is moved into place last,
so that no program starts with incomplete data."""

IsHousekeeping = Callable[[bytes], bool]
"""Tells from the data of a normal entry whether a node wrote the entry by itself, without a client."""


class Replaced(msgspec.Struct, frozen=True):
    """The note stored beside retired data.

    Attributes:
        incarnation: The incarnation that replaced the data.
        last_at_replacement: The last entry that the new log had when it replaced the old data.
        why: An explanation for people.
    """

    incarnation: Incarnation
    last_at_replacement: LogId = msgspec.field(name="begins")
    why: str


class _Plan(msgspec.Struct, frozen=True):
    """The plan of a replacement.

    Attributes:
        new_directory: The name of the directory with the new data.
        old_directory: The name of the directory for the old data, or "" if there was no old data.
        parts: The files and directories in `new_directory` that are moved into place.
        replaced: The note to store beside the old data.
    """

    new_directory: str = msgspec.field(name="comes")
    old_directory: str = msgspec.field(name="goes")
    parts: tuple[str, ...]
    replaced: Replaced

    @property
    def has_old_data(self) -> bool:
        return self.old_directory != ""


def is_replaced(directory: Path, files: Files) -> bool:
    """Return whether `directory` is a whole data directory that was replaced."""
    return files.exists(directory / REPLACED_NAME)


def why_replaced(directory: Path, files: Files) -> str | None:
    """Return a description of what replaced the data in `directory`, or None if the data was not
    replaced or the note is unreadable.

    Raises:
        OSError: A system call failed.
    """
    if not is_replaced(directory, files):
        return None
    with suppress(StorageError):
        return _read_replaced(directory, files).why
    return None


def begin_incoming(path: Path, files: Files) -> Path:
    """Return an empty directory for the new content."""
    incoming = path / INCOMING_NAME
    remove_tree(incoming, files)
    files.mkdir(incoming)
    files.fsync_dir(path)
    return incoming


def replace_data(path: Path, new_directory: str, last_at_replacement: LogId, why: str, files: Files) -> str:
    """Replace everything in a locked data directory with the content of `new_directory`, durably.

    Args:
        last_at_replacement: The last entry that the new log has.

    Returns:
        The name of the directory with the old data, or "" if there was no old data.

    Raises:
        StorageError: The data cannot be read or used.
        OSError: A system call failed.
    """
    identity = load_identity(path / new_directory, files)
    assert identity is not None, "what takes the place of a node is one"
    has_old_data = any(files.exists(path / part) for part in NODE_FILES)
    old_directory = new_name(path, files) if has_old_data else ""
    parts = tuple(part for part in NODE_FILES if files.exists(path / new_directory / part))
    plan = _Plan(new_directory, old_directory, parts, Replaced(identity.incarnation, last_at_replacement, why))
    files.replace(path / REPLACEMENT_NAME, msgspec.json.encode(plan))
    _finish(path, plan, files)
    return old_directory


def finish_replacement(path: Path, files: Files) -> None:
    """Complete a replacement that a crash interrupted, or remove incomplete new content.

    Raises:
        Damaged: The plan is unreadable, or other files are in the way.
        StorageFailed: The disk failed.
    """
    with disk_errors("finishing an interrupted replacement", path):
        plan_file = path / REPLACEMENT_NAME
        if files.exists(plan_file):
            files.fsync_dir(path)  # a killed process may have left the plan unsynced
            plan = decode_replacement(files.read_whole(plan_file), str(plan_file))
            _finish(path, plan, files)
        for name in (INCOMING_NAME, UPLOAD_NAME):
            if files.exists(path / name):
                remove_tree(path / name, files)
                files.fsync_dir(path)


def bring_back(
    path: Path, name: str, files: Files, is_housekeeping: IsHousekeeping = lambda _: False
) -> tuple[str, Identity]:
    """Restore a whole data directory that was replaced.

    Returns:
        The name of the directory to which the current data was moved, and the restored identity.

    Raises:
        WouldLose: Entries were acknowledged since the replacement, or the data belongs to another
            replacement.
        StorageError: The data directory cannot be used.
        StorageFailed: The disk failed.
    """
    with disk_errors("bringing retired data back", path):
        _check_may_come_back(path, name, files, is_housekeeping)
        has_log = files.exists(path / name / LOG_DIRECTORY / MARKS_NAME)
        last = last_readable(path / name, files) if has_log else BEFORE_LOG
        aside = replace_data(path, name, last, "the previous data was restored", files)
        identity = load_identity(path, files)
    assert identity is not None, "a node's data has its identity"
    return aside, identity


def remove_tree(path: Path, files: Files) -> None:
    """Remove a directory and its content, if it exists."""
    if not files.is_directory(path):
        unlink_if_present(files, path)
        return
    for name in files.names(path):
        remove_tree(path / name, files)
    files.rmdir(path)


def _finish(path: Path, plan: _Plan, files: Files) -> None:
    """Carry out a stored plan. Each step skips what is done, and the plan is removed last, so a crash may come anywhere."""
    new_data = path / plan.new_directory
    old_data = path / plan.old_directory  # without old data this is `path`, which is then merely synced
    if plan.has_old_data:
        _prepare_old_directory(old_data, plan.replaced, files)
    _move_old(path, plan, files)
    sync_directories(files, old_data, path)  # a name is only reused after its removal is durable
    _move_into_place(path, new_data, files)
    files.fsync_dir(path)
    files.unlink(path / REPLACEMENT_NAME)
    files.fsync_dir(path)


def _prepare_old_directory(old_data: Path, note: Replaced, files: Files) -> None:
    """Create the directory for the old data and store the note in it, unless that is done already."""
    make_directory(old_data, files)
    if not files.exists(old_data / REPLACED_NAME):
        files.replace(old_data / REPLACED_NAME, msgspec.json.encode(note))


def _move_into_place(path: Path, new_data: Path, files: Files) -> None:
    """Move a node's files from `new_data` to `path`, and remove `new_data` if that leaves it empty."""
    for part in reversed(NODE_FILES):  # the identity comes last
        if files.exists(new_data / part):
            files.rename(new_data / part, path / part)
    sync_directories(files, new_data, path)
    unlink_if_present(files, new_data / REPLACED_NAME)  # data that is brought back has this note
    if files.exists(new_data) and not files.names(new_data):
        files.rmdir(new_data)


def _move_old(path: Path, plan: _Plan, files: Files) -> None:
    """Move the old files away, and leave the new files that were moved into place before a crash.

    Raises:
        Damaged: A file has appeared since the plan was stored, so there is no place to move it to.
    """
    new_data = path / plan.new_directory
    for part in NODE_FILES:
        if not files.exists(path / part):
            continue
        was_moved_into_place = part in plan.parts and not files.exists(new_data / part)
        if was_moved_into_place:
            continue
        destination = path / plan.old_directory / part
        is_old_file = plan.has_old_data and not files.exists(destination)
        if not is_old_file:
            message = f"{part} appeared in the directory while the data of this node was being replaced"
            raise Damaged(message, path=str(path), hint="move it away")
        files.rename(path / part, destination)


def decode_replacement(data: bytes, path: str) -> _Plan:
    """Return the plan in the content of a file.

    Raises:
        Damaged: The plan is invalid, or names a file that no replacement moves.
    """
    with decoding("the plan", path=path):
        plan = msgspec.json.decode(data, type=_Plan)
    directories = [plan.new_directory, plan.old_directory] if plan.has_old_data else [plan.new_directory]
    are_directories_valid = all(is_name(name) and name not in NODE_FILES for name in directories)
    are_parts_valid = all(part in NODE_FILES for part in plan.parts)
    if not (are_directories_valid and are_parts_valid):
        raise Damaged(f"the replacement plan names an unexpected file: {[*directories, *plan.parts]}", path=path)
    return plan


# --- conditions for restoring old data ------------------------------------------------------------


def _check_may_come_back(path: Path, name: str, files: Files, is_housekeeping: IsHousekeeping) -> None:
    """Refuse to restore the old data if a client has written to its replacement.

    Raises:
        StorageError: The data cannot be read or used.
    """
    replaced = _read_replaced(path / name, files)
    if load_identity(path / name, files) is None:
        raise StorageError("the directory has no identity file", path=str(path / name), hint="restore its whole content")
    present = load_identity(path, files)
    if present is None or present.incarnation != replaced.incarnation:
        directly_replaced = last_replaced(path, present, files)
        raise WouldLose(
            f"{name} is not the data that the current data directly replaced: entries that the node acknowledged in between would be lost",
            path=str(path),
            hint=f"that is {directly_replaced}" if directly_replaced else "",
        )
    written = _written_since(path, replaced.last_at_replacement, files, is_housekeeping)
    if written:
        raise WouldLose(
            f"{written} was written since the current data replaced {name}: it would be lost",
            path=str(path),
            hint="continue with the current data (raft-engine inspect --export can still read the old data)",
        )


def last_replaced(path: Path, present: Identity | None, files: Files) -> str:
    """Return the name of the directory whose data the present data replaced, or "" if there is no
    such directory.
    """
    for name in files.names(path):
        if present is not None and is_replaced(path / name, files):
            with suppress(StorageError):
                if _read_replaced(path / name, files).incarnation == present.incarnation:
                    return name
    return ""


def _read_replaced(directory: Path, files: Files) -> Replaced:
    file = directory / REPLACED_NAME
    with decoding("the record of its replacement", path=str(file)):
        return msgspec.json.decode(files.read_whole(file), type=Replaced)


def _written_since(path: Path, after: LogId, files: Files, is_housekeeping: IsHousekeeping) -> str:
    """Return a description of what clients may have written since the entry `after`, or "" if they
    wrote nothing.

    A snapshot alone proves no write, because it may cover only entries that the node wrote for itself.
    But entries that the log no longer holds cannot be examined. So a snapshot that reaches beyond the
    examined entries counts as a possible write.
    """
    checked_upto = after.index  # up to here, the log has no gap and no client's write
    if files.exists(path / LOG_DIRECTORY / MARKS_NAME):
        for entry in entries_in(path, LogIndex(after.index + 1), files=files):
            if entry.kind == EntryKind.NORMAL and not is_housekeeping(entry.data):
                return f"entry {entry.log_id}"
            if entry.index == checked_upto + 1:
                checked_upto = entry.index
    for meta in read_snapshot_metas(path / SNAPSHOT_DIRECTORY, files):
        if meta.last_log_id.index > checked_upto:
            return f"a snapshot up to {meta.last_log_id}"
    return ""
