"""Builds a request of the fast path from its target, its parsed headers and its body.

Rights, parameters and commands come from the functions that the routes use. Where one of those refuses, the result is
None, and the parser produces the refusal and its line in the audit log.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

import msgspec

from raft_engine.common.history_keys import is_history
from raft_engine.kv.commands import KEY_BYTES_MAX, encode_delete, encode_put
from raft_engine.kv.expiry import encode_expiring_put
from raft_engine.kv.operator_keys import KEY_PREFIX
from raft_engine.kv.plain_puts import encode_plain_put
from raft_engine.management.endpoint import FastPathCall
from raft_engine.management.http.fast_heads import Head
from raft_engine.management.prefix_rights import check_limit, qualified
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import (
    DEFAULT_WAIT_S,
    Fields,
    parse_duration,
    read_query,
    unescape,
    wants_proxy,
)
from raft_engine.management.routes.calls import routes
from raft_engine.management.routes.kv_expiry import read_ttl_ms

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
_QUERY: Final = re.compile(rb"[a-z]+=[0-9a-z.]+(?:&[a-z]+=[0-9a-z.]+)*")
_PARAMETERS: Final = {
    "GET": ("consistency", "timeout"),
    "PUT": ("forward", "timeout", "ttl"),
    "DELETE": ("forward", "timeout"),
}
TIMEOUT_MIN_S: Final = 0.5
"""A shorter `timeout` could end before the periodic check of its connection has seen it. One above the default goes
to the parser too, which ends a long write when its credential is revoked.
"""
_NO_KEY: Final = b""
LINEARIZABLE: Final = b"linearizable"
LEASE: Final = b"lease"
STALE: Final = b"stale"


class Query(msgspec.Struct, frozen=True, gc=False):
    """The parameters of a key-value request. A number is None if it was not given."""

    consistency: bytes = LINEARIZABLE
    wants_proxy: bool = False
    timeout_s: float | None = None
    ttl_ms: int | None = None


class Request(msgspec.Struct, frozen=True, gc=False):
    """A fast request, in one of four forms.

    - A read has a `key`, and its `command` is None.
    - A write has a `key` and a `command`, the data of its log entry.
    - A call of a class has `call`.
    - `INCOMPLETE` stands for any request that has not arrived in full.
    """

    method: str
    key: bytes
    command: bytes | None
    query: Query
    head: Head
    client: str
    """The client's address, which may have come from a trusted proxy."""
    end: int
    """The position of the next request in the data."""
    call: FastPathCall | None = None


_NO_QUERY: Final = Query()
INCOMPLETE: Final = Request("", _NO_KEY, None, _NO_QUERY, Head(Fields()), "", 0)
"""The result of `FastPath.find` for a request that suits the fast path so far, but is incomplete."""


def key_request(  # noqa: C901, PLR0912 (every call counts here)
    method: str, target: bytes, head: Head, client: str, data: bytes, body_at: int
) -> Request | None:
    """Return the read or the write of the key in `target`, like `FastPath.find`."""
    if target.isalnum() and len(target) <= KEY_BYTES_MAX:
        key = target
        query = _NO_QUERY
        is_operators_key = False  # those have a slash
    else:
        path, has_query, text = target.partition(b"?")
        decoded = _decoded_key(path)
        parameters = _read_query(method, text) if has_query else _NO_QUERY
        if decoded is None or parameters is None:
            return None
        key = decoded
        query = parameters
        is_operators_key = key.startswith(KEY_PREFIX)

    length = head.content_length
    if method == "GET":
        if is_operators_key and is_history(key):  # the route checks the role
            return None
        if length or not head.is_plain or not (head.may_read or _limit_allows(head, Role.READ, key)):
            return None
        return Request(method, key, None, query, head, client, body_at)

    if method == "PUT":
        if length is None or length > BODY_BYTES_MAX:
            return None
        end = body_at + length
    elif length:  # the body of a deletion may have an expectation
        return None
    else:
        end = body_at
    if is_operators_key and (not head.may_operate or query.ttl_ms is not None):
        return None
    if not (head.may_write or _limit_allows(head, Role.WRITE, key)):
        return None
    if len(data) < end:
        return INCOMPLETE
    if head.is_plain and method == "PUT" and query.ttl_ms is None:
        return Request(method, key, encode_plain_put(key, data[body_at:end]), query, head, client, end)
    return Request(method, key, _command(method, key, data[body_at:end], head, query.ttl_ms), query, head, client, end)


def _limit_allows(head: Head, needed: Role, key: bytes) -> bool:
    """Return whether a credential that lacks a role for all keys has it for this decoded key."""
    limit = head.limit
    if limit is None:
        return False
    try:
        check_limit(limit, head.credential, needed, (key,))
    except ProblemError:
        return False
    return True


def _command(method: str, key: bytes, value: bytes, head: Head, ttl_ms: int | None) -> bytes:
    repeat_key = head.repeat_key
    if repeat_key is not None and head.limit is not None:
        repeat_key = qualified(repeat_key, head.limit)
    if method == "DELETE":
        return encode_delete(key, head.condition, repeat_key)
    if ttl_ms is None:
        return encode_put(key, value, head.condition, repeat_key)
    return encode_expiring_put(key, value, ttl_ms, head.condition, repeat_key)


@lru_cache(maxsize=256)
def _read_query(method: str, text: bytes) -> Query | None:
    """Return the parameters, or None if they do not suit the fast path."""
    if _QUERY.fullmatch(text) is None:
        return None
    try:
        values = read_query(text, _PARAMETERS[method])
        timeout_s = parse_duration(values["timeout"], "timeout") if "timeout" in values else None
        ttl_ms = read_ttl_ms(values, _NO_KEY) if "ttl" in values else None  # `key_request` checks the key
    except ProblemError:
        return None
    consistency = values.get("consistency", LINEARIZABLE)
    if consistency not in (LINEARIZABLE, LEASE, STALE) or ("forward" in values and not wants_proxy(values)):
        return None
    if timeout_s is not None and not TIMEOUT_MIN_S <= timeout_s <= DEFAULT_WAIT_S:
        return None
    return Query(consistency, wants_proxy(values), timeout_s, ttl_ms)


def call_request(line: bytes, head: Head, client: str, data: bytes, body_at: int) -> Request | None:
    """Return the call with this method and target, like `FastPath.find`. A `limit` allows no call."""
    match = _CALL_LINE.fullmatch(line)
    if match is None or not head.is_plain:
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
    return Request("POST", _NO_KEY, None, _NO_QUERY, head, client, end, call) if len(data) >= end else INCOMPLETE


def _decoded_key(target: bytes) -> bytes | None:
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
