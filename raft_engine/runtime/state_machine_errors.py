"""Marks exceptions of the state machine, with a message that names the operation.

This module is never compiled: mypyc drops the cause of an exception (`raise … from`), which is
needed here.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator

from raft_engine.errors import Fatal, Panicked, SnapshotDeferred, StorageError
from raft_engine.storage.interface import NeedsThread


def raise_state_machine_error(error: Exception, what: Callable[[], str]) -> None:
    """Raise `error` as an exception of the state machine during `what`. Errors of storage are left
    to the caller.

    May raise Panicked.
    """
    if not isinstance(error, (Fatal, StorageError, OSError, SnapshotDeferred, NeedsThread)):
        message = f"the state machine raised {type(error).__name__} on {what()}: {error}"
        raise Panicked(f"{message}; its state may be wrong, so the node stops") from error


@contextlib.contextmanager
def state_machine_errors(what: Callable[[], str]) -> Iterator[None]:
    """Do the same for several calls. May raise Panicked."""
    try:
        yield
    except Exception as error:
        raise_state_machine_error(error, what)
        raise


def with_state_machine_errors(chunks: Iterable[bytes], what: Callable[[], str]) -> Iterator[bytes]:
    """Yield `chunks` of the state machine, and mark its exceptions."""
    with state_machine_errors(what):
        yield from chunks
