"""Recognises a full disk in the exceptions of an application's state machine."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from raft_engine.lifecycle.retries import StateMachineFullError
from raft_engine.storage.files import NO_SPACE, NO_SPACE_ADVICE, SyncError


def raise_if_no_space(error: Exception, *, may_pass: bool) -> None:
    """Raise `StateMachineFullError` if the system or SQLite has found no space, except in what is known to be a sync."""
    if isinstance(error, OSError) and error.errno in NO_SPACE and not isinstance(error, SyncError):
        name = errno.errorcode[error.errno or 0]
    elif getattr(error, "sqlite_errorname", None) == "SQLITE_FULL":
        name = "SQLITE_FULL"
    else:
        return
    hint = NO_SPACE_ADVICE if may_pass else "purge the log or free other space on this disk, then restart the process"
    message = f"the state machine failed with {name}: {error}"
    raise StateMachineFullError(message, error_name=name, hint=hint, may_pass=may_pass) from error


@contextmanager
def no_space_errors(kind: type[Exception] = Exception, *, may_pass: bool) -> Iterator[None]:
    """Pass the block's exceptions of this kind through `raise_if_no_space`."""
    try:
        yield
    except kind as error:
        raise_if_no_space(error, may_pass=may_pass)
        raise
