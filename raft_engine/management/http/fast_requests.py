"""The requests of the fast path, and how their targets are read."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from raft_engine.kv.commands import KEY_BYTES_MAX
from raft_engine.management.endpoint import FastPathCall
from raft_engine.management.http.fast_heads import Head
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import (
    unescape,
)
from raft_engine.management.routes.calls import routes

BODY_BYTES_MAX: Final = 64 * 1024
"""Larger values go to the parser, which collects them in pieces; the time of parsing does not
matter for such values.
"""
CALLS: Final = {f"{row.method} {row.path}".encode(): row for row in routes.endpoints}
"""The endpoints of calls, by their method and path as a request line has them."""
_CALL_LINE: Final = re.compile(rb"([^?]+)(?:\?wait=(\d{1,5})ms)?")
"""The request line of a call, without the version. The groups are the method with the path, and the wait in ms."""
_KEY_LETTERS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~!$&'()*+,;=:@%/"
"""The characters of a path segment (RFC 3986 3.3), and the slash; no question mark."""
_NO_KEY: Final = b""
LINEARIZABLE: Final = b""
"""The consistency of a request is given as its query string, and this is the default."""
LEASE: Final = b"?consistency=lease"
STALE: Final = b"?consistency=stale"


class Request(msgspec.Struct, frozen=True, gc=False):
    """A fast request, in one of four forms.

    - A read has a `key` and a `consistency`, and its `value` is None.
    - A write has a `key` and a `value`.
    - A call of a class has `call`. Of the other fields, only `end` has a meaning.
    - `INCOMPLETE` stands for any request that has not arrived in full.
    """

    key: bytes
    value: bytes | None
    consistency: bytes
    end: int
    """The position of the next request in the data."""
    credential: str = ""
    call: FastPathCall | None = None


INCOMPLETE: Final = Request(_NO_KEY, None, LINEARIZABLE, 0)
"""The result of `FastPath.find` for a request that suits the fast path so far, but is incomplete."""


def read_request(target: bytes, head: Head, body_at: int) -> Request | None:
    """Return the read of the key in `target`, or None if it must go to the parser."""
    if head.content_length or not head.may_read:
        return None
    if target.isalnum() and len(target) <= KEY_BYTES_MAX:
        return Request(target, None, LINEARIZABLE, body_at, head.credential)
    consistency = LINEARIZABLE
    if b"?" in target:
        target, question_mark, query = target.partition(b"?")
        consistency = question_mark + query
        if consistency not in (LEASE, STALE):
            return None
    key = decoded_key(target)
    return None if key is None else Request(key, None, consistency, body_at, head.credential)


def call_request(line: bytes, head: Head, data: bytes, body_at: int) -> Request | None:
    """Return the call with this method and target, like `FastPath.find`."""
    match = _CALL_LINE.fullmatch(line)
    if match is None:
        return None
    endpoint = CALLS.get(match[1])
    length = head.content_length
    if endpoint is None or length is None or length > BODY_BYTES_MAX:
        return None
    is_allowed = head.may_read if endpoint.role is Role.READ else head.may_write
    if not is_allowed:
        return None
    wait_s = int(match[2]) * 0.001 if match[2] else endpoint.default_wait_s
    end = body_at + length
    call = FastPathCall(endpoint, head.fields, wait_s, data[body_at:end], head.credential)
    return Request(_NO_KEY, None, LINEARIZABLE, end, call=call) if len(data) >= end else INCOMPLETE


def decoded_key(target: bytes) -> bytes | None:
    """Return the key in the rest of a path, or None if the path does not suit the fast path."""
    other_letters = target.translate(None, _KEY_LETTERS)  # what remains when the allowed ones are deleted
    if other_letters:
        return None
    if b"%" in target:
        try:
            target = unescape(target, "the key")
        except ProblemError:
            return None
    return target if 1 <= len(target) <= KEY_BYTES_MAX else None
