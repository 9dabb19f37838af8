"""The exit codes of `raft-engine`.

`serve` ends with 4 for every problem of its data directory, as a service manager needs one code for
"a restart will not help"; with `--exit-on-failure`, a full disk is 10. The other commands
distinguish the problems. The codes have the same meaning as those of raftctl: docs/cli.md.
"""

from __future__ import annotations

from typing import Final

from raft_engine.errors import (
    ConfigError,
    Damaged,
    DirectoryLocked,
    ExpectationFailed,
    NoSuchDirectory,
    StorageError,
    StorageFailed,
    TransportError,
    WouldLose,
)

DONE: Final = 0
FAILED: Final = 1
"""A bug."""
USAGE: Final = 2
SETTINGS: Final = 3
DIRECTORY: Final = 4
REFUSED: Final = 5
CONFLICT: Final = 6
"""This code is also used if an address is in use or unavailable. Another program may release the
address, or the network may not be up yet.
"""
ENGINE_FAILED: Final = 10
"""`serve --exit-on-failure`: a restart may help."""
NOT_FOUND: Final = 13
DAMAGED: Final = 14
SAID_NO: Final = 20
INTERRUPTED: Final = 130
READER_GONE: Final = 141
"""The code that a shell reports for a program whose output pipe was closed."""

_BY_ERROR: Final[tuple[tuple[type[Exception], int], ...]] = (
    (ConfigError, SETTINGS),
    (TransportError, CONFLICT),
    (DirectoryLocked, CONFLICT),
    (ExpectationFailed, CONFLICT),
    (WouldLose, REFUSED),
    (NoSuchDirectory, NOT_FOUND),
    (Damaged, DAMAGED),
    (StorageError, DIRECTORY),
    (StorageFailed, DIRECTORY),
)
"""The first matching line counts."""


def exit_code(error: Exception) -> int:
    """Return the exit code for `error`."""
    return next((code for kind, code in _BY_ERROR if isinstance(error, kind)), FAILED)
