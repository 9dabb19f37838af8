"""Reads the header Retry-After (RFC 9110, 10.2.3)."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final
lazy from email.utils import parsedate_to_datetime

_MAX_S: Final = 60.0
"""A maintenance page may name hours, and a call without a time limit should notice an earlier end."""


def retry_after_s(headers: Mapping[str, str]) -> float:
    """Return how long a response asks to wait, or 0 if the header is missing or malformed."""
    text = headers.get("retry-after")
    if not text:
        return 0.0
    if text.isdecimal():
        return min(float(text), _MAX_S)

    try:
        present = parsedate_to_datetime(date).timestamp() if (date := headers.get("date")) else time.time()
        return min(max(parsedate_to_datetime(text).timestamp() - present, 0.0), _MAX_S)
    except ValueError, OverflowError:
        return 0.0
