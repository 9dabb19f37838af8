"""Durations as people type them: `500ms`, `30s`, `5 min`, `1h30m`, or seconds as a plain number."""

from __future__ import annotations

from typing import Final

from raft_engine.common.quantities import DURATION_HINT, seconds
from raftctl.errors import CtlError

_LONGEST_S: Final = 1e9
"""Thirty years: as good as no limit, and every clock and socket takes it."""


def parse_duration(text: str, name: str, *, may_be_zero: bool = False, code: str = "usage") -> float:
    """Return seconds.

    Args:
        name: the option, variable or key that holds it.
        may_be_zero: 0 has a meaning of its own; elsewhere it leaves no time for anything.
        code: of the error.

    Raises:
        CtlError: `code`.
    """
    try:
        found = min(seconds(text), _LONGEST_S)
    except ValueError as error:
        raise CtlError(code, f"{name}: {text!r} is not a duration", hint=DURATION_HINT) from error
    if found == 0 and not may_be_zero:
        raise CtlError(code, f"{name}: {text} must be longer than zero", hint=DURATION_HINT)
    return found
