"""Durations, sizes and whole numbers as users type and read them: `1h30m`, `10_000`, `1.5 MiB`."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

_UNITS_S: Final = {
    **dict.fromkeys(("ms", "msec", "msecs", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("", "s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86400.0),
    **dict.fromkeys(("w", "week", "weeks"), 604800.0),
}
_PART: Final = re.compile(r"(\d{1,12}(?:\.\d{1,9})?)\s*([a-z]*)\s*")
"""One part of a duration, such as `1.5h`. The groups are the number and the name of its unit, which may be empty."""
_WHOLE_NUMBER: Final = re.compile(r"[0-9]{1,19}|[0-9]{1,3}(?:_[0-9]{3}){1,6}")
"""Plain digits, or thousands that are separated by underscores."""
_GROUPED: Final = re.compile(r"\d{1,3}(?:[., '\u00a0\u202f]\d{3})+")
"""Thousands that are separated by points, commas, apostrophes or spaces, including no-break spaces."""
_FRACTION: Final = re.compile(r"(?![1-9][0-9]{0,2}\.[0-9]{3}$)[0-9]+\.[0-9]+")
"""A number with a decimal point, unless the point could separate thousands, as in `1.000`."""
DURATION_HINT: Final = "write 500ms, 30s, 5m, 1h30m, or seconds as a plain number"


def seconds(value: str | float) -> float:
    """Return a duration in seconds. A plain number means seconds.

    Raises:
        ValueError: The value is not a duration, or is negative.
    """
    if isinstance(value, bool):
        raise ValueError(f"{value} is not a duration; {DURATION_HINT}")  # noqa: TRY004 (readers of a file catch one kind)
    if isinstance(value, int | float):
        if not 0 <= value < 1e12:
            raise ValueError(f"{value} is not a duration; {DURATION_HINT}")
        return float(value)
    total_s = _sum_of_parts(value.strip().lower())
    if total_s is None:
        raise ValueError(f"{value!r} is not a duration; {DURATION_HINT}")
    return total_s


def _sum_of_parts(text: str) -> float | None:
    """Return the seconds of a text such as `1h30m`, or None if it is not a duration. The units must decrease."""
    if not text:
        return None
    total_s = 0.0
    previous_unit_s = float("inf")
    position = 0
    while position < len(text):
        part = _PART.match(text, position)
        if part is None:
            return None
        number, unit_name = part.groups()
        stands_alone = part.group() == text
        if not unit_name and not stands_alone:  # only a number that stands alone means seconds
            return None
        unit_s = _UNITS_S.get(unit_name)
        if unit_s is None or unit_s >= previous_unit_s:
            return None
        total_s += float(number) * unit_s
        previous_unit_s = unit_s
        position = part.end()
    return total_s


def whole_number(text: str) -> int:
    """Return a whole number that is at least 0. Underscores may group its digits.

    Raises:
        ValueError: The text is not a whole number. Points, commas and spaces between digits are
            refused, because their meaning differs between countries.
    """
    written = text.strip()
    if _WHOLE_NUMBER.fullmatch(written):
        return int(written)
    if _GROUPED.fullmatch(written):
        raise ValueError(f"{text!r} is ambiguous; write {re.sub(r'[^0-9]', '', written)} if that is meant")
    raise ValueError(f"{text!r} is not a whole number")


def unquoted(value: object, kind: type) -> object:
    """Convert a quoted number or boolean, as templates write them. Return any other value
    unchanged.

    Args:
        kind: The type of the setting: int, float, bool or another type.
    """
    if isinstance(value, str) and kind is bool:
        return {"true": True, "false": False}.get(value.strip().lower(), value)
    if isinstance(value, str) and kind is float and _FRACTION.fullmatch(value.strip()):
        return float(value)
    if isinstance(value, str) and kind in {int, float}:
        with suppress(ValueError):
            return whole_number(value)
    return value


def human_bytes(count: float) -> str:
    """Return `1.5 MiB`."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} TiB"


def human_seconds(seconds: float) -> str:
    """Return `3.4 s`, `2 m 05 s`, `1 h 02 m`."""
    if seconds < 60:
        return f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes} m {rest:02d} s" if minutes < 60 else f"{minutes // 60} h {minutes % 60:02d} m"
