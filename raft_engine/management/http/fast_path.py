"""The fast path for simple key-value requests and calls of a class, which parses the bytes directly.

**Problem.** Nearly every request of a busy client is `PUT`, `DELETE` or `GET /v1/kv/{key}` with much the same
headers. These requests share one event loop with the engine, so their cost limits the node's
throughput.

**Why the simple answer fails.** ASGI needs a parser object, a task, a future and a timer for each
request. A protocol class that works on the bytes is several times as fast. But a second HTTP parser
could disagree with the first parser, or with a proxy.

**Design.** A header block that was parsed once is recognised by its bytes. Three rules keep the two
paths equal:

- The fast path accepts only unambiguous requests: one form of the request line, a declared length,
  and well-formed headers that it handles or that neither path uses (`USED_HEADERS`). All other requests
  go unchanged to the parser and the application, which also produce every refusal.
- Replies are sent in the order of the requests. A request with another method, or a request for the
  parser, waits until all earlier requests are answered. So does a write after one that may be
  forwarded, because a second attempt could let a later write overtake it.
- Replies, commands, counts and the audit log are the same as without it (tests/management/test_equal_paths.py).

A key-value request goes straight to the engine. A call of `connect` may wait for long, so it runs
its route's handler in a task, which is revoked and stopped like the task of a parsed request
(tests/management/test_fast_calls.py).

A *head* is the request line with the header block. `Head` holds what was parsed from the block.

A connection calls `FastPath.find` to get the next `Request` from its data. For a key, it then creates a `Slot`, which
submits the request and gets the bytes of its reply from one of the methods `Replies.encode_*`.

Source: RFC 9112.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raft_engine.common.certificates import Certificate
from raft_engine.management.context import Context
from raft_engine.management.http.fast_heads import HEADS_MAX, Head, Heads
from raft_engine.management.http.fast_replies import DEFERRED, QUEUED_VALUE_BYTES_MAX, Replies
from raft_engine.management.http.fast_requests import (
    BODY_BYTES_MAX,
    CALLS,
    INCOMPLETE,
    Request,
    call_request,
    key_request,
)
from raft_engine.management.http.fast_slots import Slot
from raft_engine.management.protocol.request_response import (
    HeaderList,
)

__all__ = [
    "BODY_BYTES_MAX",
    "DEFERRED",
    "HEADS_MAX",
    "HEAD_BYTES_MAX",
    "INCOMPLETE",
    "QUEUED_VALUE_BYTES_MAX",
    "FastPath",
    "Head",
    "Request",
    "Slot",
]

HEAD_BYTES_MAX: Final = 8 * 1024
"""Longer heads go to the parser. A key of 1,024 bytes fits with every byte escaped."""

_KEY_AT: Final = len(b"PUT /v1/kv/")
"""The position of the key in a PUT or GET. The bytes before it show whether a request may take the fast path."""
_DELETE: Final = b"DELETE /v1/kv/"
_KEY_METHODS: Final = {b"PUT /v1/kv/": "PUT", b"GET /v1/kv/": "GET"}
_CALL_STARTS: Final = {route[:_KEY_AT] for route in CALLS}
_VERSION: Final = b" HTTP/1.1\r\n"
_VERSION_BYTES: Final = len(b" HTTP/1.1")


class FastPath:
    """The state shared by all connections of one endpoint."""

    def __init__(self, context: Context, default_headers: Callable[[], HeaderList], now: Callable[[], float]) -> None:
        self.context = context
        self.replies = Replies(context, default_headers, now)
        self._node = context.node
        self._authentication = context.authentication
        self._has_store = context.node.has_store
        self._key_methods = _KEY_METHODS if self._has_store else {}
        self._heads = Heads(context.node.security)

    def find(  # noqa: C901, PLR0912 (every call counts here)
        self, data: bytes, at: int, client: str = "", certificate: Certificate | None = None
    ) -> Request | None:
        """Return the fast request at position `at`, `INCOMPLETE` if it is incomplete, or None if it must
        go to the parser.

        The first request with a given token from each address always goes to the parser, which limits
        the guessing of tokens. `client` is the connection's address. `certificate` is its
        certificate, which counts only if there is no token.
        """
        key_at = at + _KEY_AT
        method = self._key_methods.get(data[at:key_at])  # None for a call
        if method is None and data[at:key_at] not in _CALL_STARTS:
            if not (self._has_store and data.startswith(_DELETE, at)):
                return None
            method = "DELETE"
            key_at = at + len(_DELETE)

        # 1. Find the ends of the head and of the request line.
        #
        #     PUT /v1/kv/key HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nvalue
        #     ^ at          ^ line_end                               ^ head_end
        #
        # So `head_end + 2` includes the end of the last line, and the body begins at `head_end + 4`.
        head_end = data.find(b"\r\n\r\n", at, at + HEAD_BYTES_MAX)
        if head_end < 0:
            # If lines end with a bare LF, the end that is searched for above may never come.
            has_bare_lf = data.count(b"\n", at) != data.count(b"\r\n", at)
            is_too_long = len(data) - at >= HEAD_BYTES_MAX
            return None if has_bare_lf or is_too_long else INCOMPLETE
        line_end = data.find(_VERSION, at, head_end + 2)
        if line_end < 0:
            return None

        # 2. Find out what the headers allow.
        heads = self._heads
        if self._node.security is not heads.security:
            heads = self._heads = Heads(self._node.security)
        block = data[line_end + _VERSION_BYTES : head_end]
        head = heads.recent.get(block)
        if head is None:
            head = heads.read(block, self._node.tls)
            if head is None:
                return None
        if head.needs_check:
            if head.forwarded_for is not None:
                client = heads.client_behind(client, head.forwarded_for)
            if head.cluster is not None and head.cluster != self._node.cluster_id.encode():
                return None
            if head.token and not self._authentication.recognise(client, head.token):
                return None
        if certificate is not None and head.needs_certificate:
            head = heads.with_certificate(head, certificate)

        # 3. Build the call, the read or the write.
        if method is None:
            return call_request(data[at:line_end], head, client, data, head_end + 4)
        return key_request(method, data[key_at:line_end], head, client, data, head_end + 4)
