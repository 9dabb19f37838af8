"""Parses a stream of server-sent events.

Source: WHATWG HTML 9.2 (server-sent events).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

SILENT_S: Final = 40.0
"""A node sends something at least every 15 s. After more than twice that time without data, the connection
counts as lost. The client passes this limit when it opens the stream.
"""
LINE_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of a line. The limit is far above the status of a large cluster, which has a few kilobytes."""


class RawEvent(NamedTuple):
    """One event of a stream. `data` is JSON that is not decoded yet."""

    event_id: str
    kind: str
    data: bytes


def parsed(pieces: Iterable[bytes]) -> Iterator[RawEvent]:
    """Yield the events of a stream; comments and unknown fields are skipped.

    Raises:
        ValueError: A line is too long.
    """
    event_id = ""
    kind = "message"
    data = bytearray()
    for line in _lines(pieces):
        if not line:
            if data:
                yield RawEvent(event_id, kind, bytes(data))
            kind = "message"
            data = bytearray()
            continue
        field, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        if field == b"id":
            event_id = value.decode("utf-8", "replace")
        elif field == b"event":
            kind = value.decode("utf-8", "replace")
        elif field == b"data":
            data += (b"\n" if data else b"") + value


def _lines(pieces: Iterable[bytes]) -> Iterator[bytes]:
    rest = bytearray()
    for piece in pieces:
        rest += piece
        *whole, rest = rest.split(b"\n")
        for line in whole:
            yield bytes(line).removesuffix(b"\r")
        if len(rest) > LINE_BYTES_MAX:
            raise ValueError(f"a line of the stream is longer than {LINE_BYTES_MAX} bytes")
