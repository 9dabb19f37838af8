"""Links a log to the vote that belongs to it.

A wipe moves a log aside and begins a new log, and an undo restores the old log. Each time, the log
that is in place afterwards gets a new generation: a time in UTC and 64 random bits.
It is in the file `log/generation`. A log that was never wiped has no generation.

Two generations are stored with the vote:

    generation   of the current log
    retired      of the log that the last wipe put aside, as long as that log may be restored

The node refuses to start on any other log. Such a log was moved into place by hand, and would lack
entries that the node has acknowledged.

A wiped node is recovering until its log reaches the barrier. If an operator moves the retired log back by hand during
that time, the node continues with that log and keeps recovering. `retired` is cleared before the current log gets an
entry beyond the barrier, because the retired log would lack that entry.

Described in docs/rejoin.md.
"""

from __future__ import annotations

import logging
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.errors import Damaged
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.hard_state import Generations, HardStateFile, read_generations
from raft_engine.storage.log.checks import MARKS_NAME
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.types.hints import Hint

GENERATION_NAME: Final = "generation"
NOTE_NAME: Final = "retired.json"
"""The description of the wipe, stored beside the retired data."""
_logger = logging.getLogger("raft_engine.storage")


def new_generation(files: Files) -> str:
    """Return a new unique name, which includes the time for people."""
    return f"{files.utc_now():%Y%m%dT%H%M%SZ}-{files.random_bits(64):016x}"


def read_generation(path: Path, files: Files) -> str:
    """Return the generation of the log in a data directory or a retired directory, or "" if the log
    has no generation.
    """
    file = path / LOG_DIRECTORY / GENERATION_NAME
    return files.read_whole(file).decode("utf-8", "replace").removesuffix("\n") if files.exists(file) else ""


def write_generation(path: Path, generation: str, files: Files) -> None:
    """Store the generation of the log in a data directory durably, and create the log's directory
    if necessary.
    """
    directory = path / LOG_DIRECTORY
    if not files.exists(directory):
        files.mkdir(directory)
        files.fsync_dir(path)
    files.replace(directory / GENERATION_NAME, f"{generation}\n".encode())


def ensure_generation(path: Path, files: Files) -> str:
    """Return the generation of an existing log, and make sure that the generation is durable. A log
    without a generation gets a new generation.
    """
    generation = read_generation(path, files)
    if generation:
        # a killed process may have left the file's name unsynced
        files.fsync_dir(path / LOG_DIRECTORY)
    else:
        generation = new_generation(files)
        write_generation(path, generation, files)
    return generation


def save_generations(path: Path, files: Files, **changes: str) -> None:
    """Change the generations stored beside the vote, durably."""
    with closing(HardStateFile(path, files)) as hard_state:
        hard_state.save(hard_state.value, msgspec.structs.replace(hard_state.generations, **changes))
        hard_state.sync()


def claim_log(path: Path, files: Files) -> None:
    """Check at a start that the log belongs to the vote.

    An existing log is accepted in three cases:

    - The vote names this log. Nothing changes.
    - The vote names no log yet, and takes this one.
    - This is the retired log, moved back by hand. The node warns, continues with it and keeps recovering.
      The log that it has displaced becomes the retired one.

    Raises:
        Damaged: The log does not belong to the vote.
        StorageFailed: The disk failed.
    """
    with disk_errors("checking the log's generation", path):
        if not has_log(path, files):
            _name_next_log(path, files)
            return
        log_generation = read_generation(path, files)
        stored = read_generations(path, files)
        if not belongs(log_generation, stored):
            raise _foreign(path, log_generation, stored)
        if log_generation == stored.generation:
            return
        _remove_wipe_note(path, files)
        if not stored.generation:
            save_generations(path, files, generation=ensure_generation(path, files))
            return
        # The only other log that belongs to the vote is the retired one.
        _adopt_restored_log(path, files, displaced=stored.generation)
    _logger.warning(
        "the log that the last wipe put aside was moved back by hand (%s): the node continues with it and keeps recovering",
        path / LOG_DIRECTORY,
    )


def has_log(path: Path, files: Files) -> bool:
    """Return whether a log was created in a data directory. Every log has the file `MARKS_NAME`."""
    return files.exists(path / LOG_DIRECTORY / MARKS_NAME)


def _is_retired(generation: str, stored: Generations) -> bool:
    """Return whether `generation` names the log that the last wipe put aside, and that log may still be restored."""
    return stored.retired != "" and generation == stored.retired


def _remove_wipe_note(path: Path, files: Files) -> None:
    """Remove the description of a wipe, if it was moved back together with the retired data."""
    if files.exists(path / NOTE_NAME):
        files.unlink(path / NOTE_NAME)
        files.fsync_dir(path)


def _adopt_restored_log(path: Path, files: Files, displaced: str) -> None:
    """Make the retired log, which was moved back by hand, the current log.

    Call the generation of the log that was moved back A, and that of the log which it displaced B. The
    restored log gets a new generation C, so that earlier copies of it are refused once all three writes
    are done. After each write, the log's generation is one of the two stored ones, so the node can start
    after a crash at any point:

        after write   the log has   stored `generation`   stored `retired`
        (none)        A             B                     A
        1             A             C                     A
        2             C             C                     A
        3             C             C                     B

    Only two generations can be stored, so a crash has two side effects. After write 1 or 2, B is stored
    nowhere, so the displaced log is refused. After write 2, A is still stored, so an earlier copy of the
    restored log is accepted. Neither effect loses an entry, because the node keeps recovering, and `retired`
    is cleared at the barrier as always.

    Args:
        displaced: The generation of the log that was in place before.
    """
    new = new_generation(files)
    save_generations(path, files, generation=new)
    write_generation(path, new, files)
    save_generations(path, files, retired=displaced)


def check_generation(path: Path, files: Files) -> None:
    """Check the same as `claim_log`, without changing anything.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    if not has_log(path, files):
        return
    generation = read_generation(path, files)
    stored = read_generations(path, files)
    if not belongs(generation, stored):
        raise _foreign(path, generation, stored)


def belongs(generation: str, stored: Generations) -> bool:
    """Return whether the node may continue with a log. The node may use its own log, or the log
    that the current wipe has retired.

    A crash, or a version without generations, may have left no generation beside the vote.
    """
    if not stored.generation or generation == stored.generation:
        return True
    return _is_retired(generation, stored)


def _name_next_log(path: Path, files: Files) -> None:
    """Give a generation to the log that is about to be created, so that the log belongs to the
    vote. No log exists yet, and nothing was acknowledged.
    """
    stored = read_generations(path, files)
    if stored.generation and read_generation(path, files) != stored.generation:
        write_generation(path, stored.generation, files)


def _foreign(path: Path, generation: str, stored: Generations) -> Damaged:
    return Damaged(
        f"this is an old log (generation {generation or 'none'}): the node continued with another one ({stored.generation}), and entries "
        "that it acknowledged are missing here",
        path=str(path / LOG_DIRECTORY),
        hint=Hint("put back the log that the node last used, unless it is lost", REBUILD_NODE_HINT),
    )
