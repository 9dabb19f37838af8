"""Wraps exceptions of the state machine in errors whose message names the operation.

This module is never compiled: mypyc drops the cause of an exception (`raise … from`), which is
needed here.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterable, Iterator

from raft_engine.errors import Fatal, Panicked, RaftError, SnapshotDeferred, StorageError
from raft_engine.storage.interface import NeedsThread
from raft_engine.types.log_id import LogId

_UNWRAPPED_ERRORS = (Fatal, StorageError, OSError, SnapshotDeferred, NeedsThread)
"""The errors that pass unchanged, because they come from storage or are part of the state machine's contract."""

logger = logging.getLogger("raft_engine.engine")


def panic_if_machines_own(error: Exception, what: Callable[[], str]) -> None:
    """Raise `Panicked` if `error` is the state machine's own, and otherwise return.

    After a return, the caller raises `error` unchanged. `what` names the operation for the message.

    Raises:
        Panicked: The state machine raised an exception or broke its contract.
    """
    if not isinstance(error, _UNWRAPPED_ERRORS):
        message = f"the state machine raised {type(error).__name__} on {what()}: {error}"
        hint = getattr(error, "hint", "") if isinstance(error, RaftError) else ""
        consequence = f"the node stops; hint: {hint}" if hint else "its state may be wrong, so the node stops"
        raise Panicked(f"{message}; {consequence}") from error


@contextlib.contextmanager
def state_machine_errors(what: Callable[[], str]) -> Iterator[None]:
    """Turn the exceptions of a `with` block into errors of the state machine, like
    `panic_if_machines_own`.

    Raises:
        Panicked: The state machine raised an exception or broke its contract.
    """
    try:
        yield
    except Exception as error:
        panic_if_machines_own(error, what)
        raise


class SnapshotFailed(SnapshotDeferred):
    """The state machine raised an exception while it took a snapshot. The state is still correct,
    and the log has every entry, so the node continues.
    """


@contextlib.contextmanager
def snapshot_errors(applied: LogId) -> Iterator[None]:
    """Wrap the state machine's own exceptions in `SnapshotFailed` while a snapshot is built.

    Raises:
        SnapshotFailed: The state machine raised an exception during the snapshot.
    """
    try:
        yield
    except _UNWRAPPED_ERRORS:
        raise
    except Exception as error:
        detail = f"the state machine raised {type(error).__name__} on creating its snapshot at {applied}: {error}"
        logger.exception("%s", detail)
        raise SnapshotFailed(detail) from error


def with_snapshot_errors(chunks: Iterable[bytes], applied: LogId) -> Iterator[bytes]:
    """Yield the state machine's `chunks`, and wrap the iterator's exceptions as `snapshot_errors` does."""
    with snapshot_errors(applied):
        yield from chunks
