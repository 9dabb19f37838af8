"""Durations as people type them: `500ms`, `30s`, `5 min`, `1h30m`, or seconds as a plain number."""

from __future__ import annotations

from typing import Final

from raft_engine.common.texts.quantities import DURATION_HINT, seconds
from raftctl.errors import CtlError

_LONGEST_S: Final = 1e9
"""The longest duration, about thirty years. That is as good as no limit, and every clock and socket accepts it."""


def parse_duration(text: str, name: str, *, may_be_zero: bool = False, code: str = "usage") -> float:
    """Return a duration in seconds.

    Args:
        name: The option, variable or key that holds the text.
        may_be_zero: Whether 0 has a special meaning here. Otherwise 0 is refused, as it leaves no time for
            anything.
        code: The error code for an invalid duration.

    Raises:
        CtlError: The text is not a valid duration. The error code is `code`.
    """
    try:
        found = min(seconds(text), _LONGEST_S)
    except ValueError as error:
        raise CtlError(code, f"{name}: {text!r} is not a duration", hint=DURATION_HINT) from error
    if found == 0 and not may_be_zero:
        raise CtlError(code, f"{name}: {text} must be longer than zero", hint=DURATION_HINT)
    return found
