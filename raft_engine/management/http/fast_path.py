"""The fast path for simple key-value requests and calls of a class, which parses the bytes directly.

**Problem.** Nearly every request of a busy client is `PUT` or `GET /v1/kv/{key}` with identical
headers. These requests share one event loop with the engine, so their cost limits the node's
throughput.

**Why the simple answer fails.** ASGI needs a parser object, a task, a future and a timer for each
request. A protocol class that works on the bytes is several times as fast. But a second HTTP parser
could disagree with the first parser, or with a proxy.

**Design.** A header block that was parsed once is recognised by its bytes. Three rules keep the two
paths equal:

- The fast path accepts only unambiguous requests: one form of the request line, a declared length,
  and known headers that have no effect here and occur once. All other requests go unchanged to the
  parser and the application, which also produce every refusal.
- Replies are sent in the order of the requests. A request with another method, or a request for the
  parser, waits until all earlier requests are answered. So does a write on a node that forwards
  writes, because a second attempt could let a later write overtake it.
- The replies are the same as without the fast path (tests/management/test_fast_path.py).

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

import msgspec

from raft_engine.common.certificates import Certificate
from raft_engine.kv.commands import KEY_BYTES_MAX
from raft_engine.kv.operator_keys import is_operators
from raft_engine.management.context import Context
from raft_engine.management.http.fast_heads import Head, read_head
from raft_engine.management.http.fast_replies import DEFERRED, QUEUED_VALUE_BYTES_MAX, Replies
from raft_engine.management.http.fast_requests import (
    BODY_BYTES_MAX,
    CALLS,
    INCOMPLETE,
    LINEARIZABLE,
    Request,
    call_request,
    decoded_key,
    read_request,
)
from raft_engine.management.http.fast_slots import Slot
from raft_engine.management.protocol.access import Role, Security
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
HEADS_MAX = 512
"""The number of header blocks that are kept; a client uses one or two."""

_PUT: Final = b"PUT /v1/kv/"
_GET: Final = b"GET /v1/kv/"
_KEY_AT: Final = len(_PUT)
"""The position of the key in a request line. The bytes before it show whether a request may take the fast path."""
_CALL_STARTS: Final = {route[:_KEY_AT] for route in CALLS}
_VERSION: Final = b" HTTP/1.1\r\n"
_VERSION_BYTES: Final = len(_VERSION)


class FastPath:
    """The state shared by all connections of one endpoint."""

    def __init__(self, context: Context, default_headers: Callable[[], HeaderList], now: Callable[[], float]) -> None:
        self.context = context
        self.replies = Replies(context, default_headers, now)
        self._has_store = context.node.has_store
        self.security: Security | None = None
        """The access rules under which `_heads` were parsed."""
        self._heads: dict[bytes, Head] = {}

    def find(self, data: bytes, at: int, client: str = "", certificate: Certificate | None = None) -> Request | None:
        """Return the fast request at position `at`, `INCOMPLETE` if it is incomplete, or None if it must
        go to the parser.

        The first request with a given token from each address always goes to the parser, which limits
        the guessing of tokens. `client` is the client's address. `certificate` is the connection's
        certificate, which counts only if there is no token.
        """
        start = data[at : at + _KEY_AT]
        is_put = start == _PUT
        is_for_store = (is_put or start == _GET) and self._has_store
        if not is_for_store and start not in _CALL_STARTS:
            return None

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
        # The block is parsed only if it is new, or if the access rules have changed since it was stored.
        block = data[line_end + _VERSION_BYTES : head_end + 2]
        are_rules_unchanged = self.context.node.security is self.security
        stored_head = self._heads.get(block) if are_rules_unchanged else None
        head = self._parse_and_store_head(block) if stored_head is None else stored_head
        if head is None or (head.needs_check and not self._may_use(head, client)):
            return None
        if certificate is not None and head.needs_certificate:
            head = self._with_certificate(head, certificate)

        # 3. Build the call, the read or the write.
        body_at = head_end + 4
        if not is_for_store:
            return call_request(data[at:line_end], head, data, body_at)
        target = data[at + _KEY_AT : line_end]
        if not is_put:
            return read_request(target, head, body_at)

        # The rest handles a PUT, and is written out here to save a call.
        length = head.content_length
        if length is None or length > BODY_BYTES_MAX or not head.may_write:
            return None
        needs_no_decoding = target.isalnum() and len(target) <= KEY_BYTES_MAX
        key = target if needs_no_decoding else decoded_key(target)
        if key is None or (not head.may_operate and is_operators(key)):
            return None
        end = body_at + length
        return Request(key, data[body_at:end], LINEARIZABLE, end, head.credential) if len(data) >= end else INCOMPLETE

    def _may_use(self, head: Head, client: str) -> bool:
        """Return whether this client may use the header block now. If not, the request must go to the parser."""
        if head.token and not self.context.authentication.was_tried(client, head.token):
            return False
        return head.cluster is None or head.cluster == self.context.node.cluster_id.encode()

    def _with_certificate(self, head: Head, certificate: Certificate) -> Head:
        """Return a header block without a token, with the name and the permissions of the certificate."""
        token = self.context.node.security.token_of_certificate(certificate)
        role = Role.OPEN if token is None else token.role
        return msgspec.structs.replace(
            head,
            credential="" if token is None else token.name,
            may_read=role >= Role.READ,
            may_write=role >= Role.WRITE,
            may_operate=role >= Role.OPERATE,
        )

    def _parse_and_store_head(self, block: bytes) -> Head | None:
        """Parse an unknown header block, and store the block if it suits the fast path."""
        security = self.context.node.security
        if security is not self.security:
            self.security = security
            self._heads.clear()
        head = read_head(block, security, self.context.node.tls)
        if head is not None:
            if len(self._heads) >= HEADS_MAX:
                self._heads.clear()
            self._heads[block] = head
        return head
