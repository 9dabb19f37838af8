"""Durations as people type them: `500ms`, `30s`, `5 min`, `1h30m`, or seconds as a plain number. Also past times."""

from __future__ import annotations

import re
from datetime import UTC, datetime, time, timedelta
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


def parse_past_time(text: str, name: str, now: datetime) -> datetime:
    """Return the time in UTC that an age, a date or a time of day names. A time without a zone is in UTC.

    A time of day is the last one that is not after `now`.

    Raises:
        CtlError: `usage` if the text is none of these.
    """
    try:
        if re.match(r"\d{4}-", text):
            moment = datetime.fromisoformat(text)
            return moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC)
        if ":" in text:
            of_day = time.fromisoformat(text if text.index(":") > 1 else f"0{text}")
            zone = of_day.tzinfo or UTC
            moment = datetime.combine(now.astimezone(zone).date(), of_day, zone).astimezone(UTC)
            return moment if moment <= now else moment - timedelta(days=1)
        return now - timedelta(seconds=parse_duration(text, name))
    except (ValueError, OverflowError, CtlError) as error:
        hint = "write an age such as 12h, or a time such as 22:00, 22:00+01:00 or 2026-12-24T22:00"
        raise CtlError("usage", f"{name}: {text!r} is not a time", hint=hint) from error
