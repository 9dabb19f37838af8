"""The file in which a node records the known problems of its state machine.

The file is `sm/damaged`. It is a `Note` as a JSON object, and exists while the node knows of damage.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from raft_engine.storage.directory.data_dir import DAMAGE_FILE
from raft_engine.storage.files import Files
from raft_engine.types.unreadable import UNREADABLE


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The findings that outlast a restart.

    Attributes:
        reason: The damage that a read has found.
        differs: How the state differs from that of other nodes.
        is_copy: Whether the state comes from a copy of a running node, and was not compared yet.
    """

    reason: str = ""
    differs: str = ""
    is_copy: bool = False


def read_note(directory: Path) -> Note:
    """Return the findings about the state machine in `directory`. An unreadable note is a finding itself."""
    try:
        return msgspec.json.decode((directory / DAMAGE_FILE).read_bytes(), type=Note)
    except (FileNotFoundError, NotADirectoryError):
        return Note()
    except (OSError, *UNREADABLE) as error:
        return Note(reason=f"the note of earlier damage cannot be read: {error}")


def write_note(directory: Path, note: Note) -> None:
    """Store the findings durably, or remove the file if there are none.

    Raises:
        OSError: The disk failed.
    """
    if note == Note():
        (directory / DAMAGE_FILE).unlink(missing_ok=True)
        return
    directory.mkdir(mode=0o700, exist_ok=True)
    Files().replace(directory / DAMAGE_FILE, msgspec.json.encode(note))
