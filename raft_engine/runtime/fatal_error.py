"""The exception with which an engine ends by itself, reported to every waiting caller.

Source: openraft `errors/fatal.rs`.
"""

from __future__ import annotations

from raft_engine.errors import Fatal, Panicked, StorageError, StorageFailed
from raft_engine.types.metrics import Alarm
from raft_engine.types.outcomes import Refusal, RefusalCode

FAILURE_HINT = "read the node's log, fix the cause, and restart the node unless it returns by itself"


def as_fatal(error: BaseException) -> Fatal:
    """Return the `Fatal` exception for `error`."""
    if isinstance(error, Fatal):
        return error
    if isinstance(error, StorageError | OSError):
        fatal: Fatal = StorageFailed(f"storage failed: {error}; the node stops and acknowledges nothing more")
    else:
        fatal = Panicked(f"{type(error).__name__}: {error}; this is a bug, so the node stops")
    fatal.__cause__ = error
    return fatal


def failure_alarm(error: Exception) -> Alarm:
    """Return the alarm of an engine that has failed."""
    own_hint = error.hint if isinstance(error, StorageFailed) else ""
    return Alarm("engine_failed", str(error), own_hint or FAILURE_HINT)


def needs_traceback(error: BaseException) -> bool:
    """Return whether the traceback is useful: the error is unexpected, or comes from a state
    machine.
    """
    return not isinstance(error, Fatal) or (isinstance(error, Panicked) and error.__cause__ is not None)


def outcome_error(refusal: Refusal, fatal: Fatal | None) -> Fatal | None:
    """Return the engine's fatal error if it is the reason why a request got no result."""
    if fatal is None or refusal.code not in {RefusalCode.SHUTTING_DOWN, RefusalCode.OUTCOME_UNKNOWN}:
        return None
    # Each caller gets a copy, because raising an exception adds to its traceback.
    copy = type(fatal)(str(fatal))
    vars(copy).update(vars(fatal))
    copy.__cause__ = fatal
    return copy
