"""The kinds of state machines and of their logs, which `lifecycle/kind_guard.py` compares."""

from __future__ import annotations

import enum
from typing import Final

STORE: Final = "store"
"""A log that the key-value store has written."""
APPLICATION: Final = "application"
"""A log that an application's state machine has written."""
STORE_FORMAT: Final = "store format"
"""A log in the store's format, whose writer is unknown. It may be the store in memory, or an
application that uses the store's commands.
"""
DATABASE: Final = "database"
"""A log without any command of the store, beside a file that is named like the store's database."""


class MachineKind(enum.Enum):
    """What a node runs. Each value is the pair of `kind_mark` and `refuses`.

    Attributes:
        kind_mark: The kind of the logs that it writes.
        refuses: The kinds of logs that cannot be its own.
    """

    KEY_VALUE = (STORE, (APPLICATION,))
    BUILT_ON_STORE = (APPLICATION, ())
    """A subclass or wrapper of the store, which may have the store's commands, its own, or both."""
    ON_DISK = (APPLICATION, (STORE,))
    """An application with files of its own, which may have any name."""
    IN_MEMORY = (APPLICATION, (STORE, DATABASE))
    """An application without files, so a database beside the log cannot be its own."""
    REPLICATED = (APPLICATION, (STORE, DATABASE, STORE_FORMAT))
    """A replicated class, which has no files and never writes commands in the store's format."""

    def __init__(self, kind_mark: str, refuses: tuple[str, ...]) -> None:
        self.kind_mark = kind_mark
        self.refuses = refuses
