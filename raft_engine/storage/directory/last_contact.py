"""The last time at which this node held every entry of its leader. A recovery uses it to estimate
which writes may be missing.

The file is replaced every few seconds and never synced, so after a crash it may be too old, but
never too new.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.files import Files, replace_unsynced
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.unreadable import UNREADABLE

FILE_NAME: Final = "contact.json"


class Contact(msgspec.Struct, frozen=True):
    """At the time `at` (RFC 3339, UTC), the log held everything that `leader` had acknowledged. The
    log ended with `last` or a later entry.
    """

    at: str
    leader: NodeId
    term: Term
    last: LogId


def save_contact(directory: Path, contact: Contact, files: Files) -> None:
    """Replace the file atomically, but without a sync.

    Raises:
        OSError: A system call failed.
    """
    replace_unsynced(files, directory / FILE_NAME, msgspec.json.encode(contact))


def load_contact(directory: Path, files: Files) -> Contact | None:
    """Return the content of the file, or None if the file is missing or unreadable. A crash may
    leave the file empty.

    Raises:
        OSError: A system call failed.
    """
    try:
        return msgspec.json.decode(files.read_whole(directory / FILE_NAME), type=Contact)
    except (FileNotFoundError, *UNREADABLE):
        return None
