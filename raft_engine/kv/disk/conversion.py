"""A migration: converts a database of format 1, which releases up to 0.3 wrote, into one with page checksums.

The store calls it when it opens or installs such a file, before it serves from it. The new file gets its final name
only when it is complete and durable (`state_files.py`). So a process that is killed meanwhile leaves the old file as it
was, and the next start begins again.
"""

from __future__ import annotations

import logging
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from raft_engine.errors import RaftError
from raft_engine.kv.disk.building import build_database
from raft_engine.kv.disk.state_files import CONVERTING_NAME, StateFiles
from raft_engine.kv.sqlite.connections import damaged_database
from raft_engine.kv.sqlite.database import Database
from raft_engine.kv.sqlite.tables import FORMAT, UNCHECKED_FORMAT, new_format
from raft_engine.kv.stream import encode_state
from raft_engine.storage.bulk_space import require_space
from raft_engine.storage.files import Files, disk_errors

logger = logging.getLogger("raft_engine.kv")


class Converted(NamedTuple):
    """The open database with which the store continues, and the reason if that is still the old one."""

    database: Database
    obstacle: RaftError | None = None


def convert_if_unchecked(database: Database, state_files: StateFiles) -> Converted:
    """Replace a database of format 1 by a converted copy. A lack of space or damage leaves the old one in use.

    Raises:
        StorageFailed: The complete copy could not be put in place. The old database is closed.
    """
    if database.meta.format != UNCHECKED_FORMAT or new_format() == UNCHECKED_FORMAT:
        return Converted(database)
    logger.warning("converting the database with %d keys to format %d", database.meta.key_count, FORMAT)
    path = state_files.directory / CONVERTING_NAME
    try:
        with disk_errors("converting the state machine", path):
            _copy(database, path, state_files.files)
    except RaftError as error:
        logger.warning("the conversion of the database is postponed: %s", error)
        with suppress(OSError):  # the next start removes the file
            state_files.remove(path)
        return Converted(database, obstacle=error)
    with closing(database):
        converted = state_files.put_in_place(path)
    with suppress(OSError):  # the next start removes the file
        state_files.remove(database.path)
    logger.info("the database is converted to format %d, which has a checksum on every page", FORMAT)
    return Converted(converted)


def _copy(database: Database, path: Path, files: Files) -> None:
    """Write a durable copy of all rows. Everything is verified first, so that damage gets no valid checksum."""
    meta = database.meta
    require_space(files, path.parent, database.used_bytes())
    with closing(database.pinned()) as view:
        view.check_structure()
        data_bytes = build_database(path, encode_state(view), meta.applied, files)
    if data_bytes != meta.data_bytes:
        raise damaged_database(f"the database has {data_bytes} of {meta.data_bytes} bytes", database.path)
