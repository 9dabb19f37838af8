"""The Range header: the part of a large reply that a client requests.

A single range is supported. A request with several ranges gets the whole reply, as a server may
always ignore the header.
Source: RFC 9110 13.1.5 and 14.
"""

from __future__ import annotations

import re
from typing import Final

from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Fields

_RANGE: Final = re.compile(rb"bytes=[ \t]*(?:(\d{1,18})-(\d{0,18})|-(\d{1,18}))[ \t]*", re.IGNORECASE)
"""`bytes=FIRST-LAST`, which includes LAST, `bytes=FIRST-` up to the end, or `bytes=-LENGTH` for the last bytes."""


def wanted_range(fields: Fields, size: int, tag: bytes) -> range | None:
    """Return the requested offsets, or None for the whole content.

    Args:
        tag: The strong entity tag of the content. If If-Range has another tag, everything is sent.

    Raises:
        ProblemError: The range is empty.
    """
    match = None if fields.range is None else _RANGE.fullmatch(fields.range)
    if match is None:
        return None
    has_content_changed = fields.if_range is not None and fields.if_range.strip() != b'"%b"' % tag
    if has_content_changed:
        return None
    first, last, length = match.groups()
    if length is not None:
        begin = max(0, size - int(length))
        end = size
    else:
        begin = int(first)
        end = min(size, int(last) + 1) if last else size
        if last and int(last) < begin:
            return None  # the range is invalid, so it is ignored
    if begin >= end:
        detail = f"the range starts at byte {begin}, but there are only {size} bytes"
        raise ProblemError("range_not_satisfiable", detail, headers=((b"content-range", b"bytes */%d" % size),))
    return range(begin, end)
