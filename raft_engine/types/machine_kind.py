"""The kinds of state machines and of their logs, which `lifecycle/kind_guard.py` compares."""

from __future__ import annotations

import enum
from typing import Final

STORE: Final = "store"
APPLICATION: Final = "application"
STORE_FORMAT: Final = "store format"
"""Contents that the store in memory has written, or an application that uses the store's commands."""
DATABASE: Final = "database"
"""Contents without a command of the store, but with a file that is named like the store's database."""


class MachineKind(enum.Enum):
    """What a node runs.

    Attributes:
        mark: The kind of the logs that it writes.
        refuses: The kinds of logs that cannot be its own.
    """

    KEY_VALUE = (STORE, (APPLICATION,))
    BUILT_ON_STORE = (APPLICATION, ())
    """A subclass or wrapper of the store, which may have the store's commands, its own, or both."""
    ON_DISK = (APPLICATION, (STORE,))
    """An application with files of its own, which may have any name."""
    IN_MEMORY = (APPLICATION, (STORE, DATABASE))
    REPLICATED = (APPLICATION, (STORE, DATABASE, STORE_FORMAT))

    def __init__(self, mark: str, refuses: tuple[str, ...]) -> None:
        self.mark = mark
        self.refuses = refuses
