"""Encodes the replies of the fast path, byte for byte as the application would send them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from uvicorn.protocols.http.httptools_impl import STATUS_LINE

from raft_engine.kv.commands import Applied
from raft_engine.management.context import Context
from raft_engine.management.convert import metrics_of
from raft_engine.management.http.fast_requests import Request
from raft_engine.management.protocol.problems import ProblemError, as_problem
from raft_engine.management.protocol.request_response import (
    BASE_HEADERS,
    HeaderList,
    Reply,
    problem_reply,
)
from raft_engine.management.routes.kv_replies import found_reply, written_reply
from raft_engine.management.routes.kv_table import ITEM, OCTETS
from raft_engine.store_access.store_reads import check_absence_is_proved
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import WriteOutcome

QUEUED_VALUE_BYTES_MAX: Final = 4 * 1024
"""A larger value is copied into a reply only when that reply can be sent.

A connection queues at most 256 replies. At this size, their values together take no more memory than one value of
the maximum size, which a reply of the parser may hold too.
"""
_OK_PREFIX_AGE_S: Final = 0.01
"""How long the common headers for status 200 are reused."""
_PUT_DONE: Final[Any] = ("PUT", ITEM, 200)
_GET_DONE: Final[Any] = ("GET", ITEM, 200)
"""The keys under which successful writes and reads are counted. They are typed `Any`, because with the type of
a tuple, mypyc would build them again for each use.
"""
_FOUND: Final = (
    b'%bx-raft-applied: %d\r\netag: "%d"\r\ncontent-type: ' + OCTETS.encode() + b"\r\ncontent-length: %d\r\n\r\n%b"
)
"""The reply to a read. It takes the prefix for status 200, the applied index, the revision, the length and the value."""
_WRITE_PREFIX: Final = b"%bx-raft-applied: %d\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n%b"
"""The reply to a write up to its log index. It takes the prefix for status 200, the applied index, the length and the
start of the body. In this body, the prefix ends before the first 7:

    {"log_id":{"term":2,"node_id":1,"index":7},"revision":7}
"""
_REVISION: Final = b'},"revision":'
DEFERRED: Final = b""
"""Stands for the reply to a read whose value is large, until that reply is the next one to be sent."""


class Replies:
    """Encodes and counts the replies of one endpoint. `default_headers` are uvicorn's headers,
    which hold the date that uvicorn keeps up to date.
    """

    def __init__(self, context: Context, default_headers: Callable[[], HeaderList], now: Callable[[], float]) -> None:
        self.context = context
        self.now = now
        self.loads = context.loads
        self._default_headers = default_headers
        self._requests = context.requests
        # The cached result of `_ok_reply_prefix`, the headers that it was built from, and when it expires.
        self._cached_ok_prefix = b""
        self._ok_headers: HeaderList = []
        self._ok_until = 0.0
        # The cached result of `_write_reply_prefix`, and the values for which it is valid.
        self._cached_write_prefix = b""
        self._prefix_applied: LogId | None = None
        self._prefix_term = self._prefix_digits = 0

    def encode_write_reply(self, request: Request, outcome: WriteOutcome) -> bytes:
        """Return the reply to a write that was applied."""
        result = outcome.result
        if type(result) is Applied and not result.duplicate and request.method == "PUT":
            self._requests[_PUT_DONE] += 1
            revision = str(result.revision).encode()
            applied = self.context.node.store.last_applied
            digits = len(revision)
            if applied is not self._prefix_applied or result.term != self._prefix_term or digits != self._prefix_digits:
                self._cache_write_prefix(result, applied, digits)
            return b"".join([self._cached_write_prefix, revision, _REVISION, revision, b"}"])
        try:
            return self.encode_reply(request.method, written_reply(outcome, request.head.repeat_key))
        except ProblemError as problem:
            return self.encode_problem(request.method, problem)

    def _cache_write_prefix(self, result: Applied, applied: LogId, digits: int) -> None:
        """Keep the reply to a write up to its log index, which has `digits` digits.

        The body ends with that index twice, as `index` and as `revision`, and the caller appends that end. The prefix
        depends on the index only through Content-Length, that is, through `digits`. So the writes of one applied batch
        can share a cached prefix.
        """
        body_start = b'{"log_id":{"term":%d,"node_id":%d,"index":' % (result.term, result.node_id)
        length = len(body_start) + digits + len(_REVISION) + digits + 1  # the last byte is the closing brace
        self._cached_write_prefix = _WRITE_PREFIX % (self._ok_reply_prefix(), applied.index, length, body_start)
        self._prefix_applied = applied
        self._prefix_term = result.term
        self._prefix_digits = digits

    def encode_read_reply(self, key: bytes, is_next: bool) -> bytes:
        """Return the reply to a read that may be served now. The result is `DEFERRED` if the value is
        large and its reply is not the next one to be sent.
        """
        store = self.context.node.store
        try:
            found = store.get(key)
            if found is None:
                check_absence_is_proved(store)
                return self.encode_reply("GET", found_reply(None, None))
            value, revision = found
            if not is_next and len(value) > QUEUED_VALUE_BYTES_MAX:
                return DEFERRED
            self._requests[_GET_DONE] += 1
            # `_ok_reply_prefix` checks its cache too. Checking it here saves the call.
            ok_prefix = self._cached_ok_prefix if self.now() < self._ok_until else self._ok_reply_prefix()
            return _FOUND % (ok_prefix, store.last_applied.index, revision, len(value), value)
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            return self.encode_problem("GET", as_problem(error))

    def encode_not_accepted(self, method: str, error: Exception) -> bytes:
        """Return the reply to a request that the engine did not accept. A stopped engine is
        reported first.
        """
        try:
            self.context.raft()  # raises if the engine is stopped or has failed
        except ProblemError as gone:
            return self.encode_problem(method, gone)
        return self.encode_problem(method, as_problem(error))

    def encode_problem(self, method: str, problem: ProblemError, is_known: bool = True) -> bytes:
        """Return the reply with a problem. Only a client that the node knows learns the term and the leader."""
        node = self.context.node
        if method != "GET":
            problem.can_redirect = True
            problem.can_forward = node.forwarder is not None
        return self.encode_reply(method, problem_reply(problem, metrics_of(node) if is_known else None, node.tls), is_known)

    def encode_reply(self, method: str, reply: Reply, is_known: bool = True) -> bytes:
        """Return the bytes of a complete reply. Only status 200 uses cached headers."""
        self._requests[method, ITEM, reply.status] += 1
        if reply.status == 200:
            ok_prefix = self._ok_reply_prefix()
            applied = self.context.node.store.last_applied.index
            lines = b"%bx-raft-applied: %d\r\n%b" % (ok_prefix, applied, _lines(reply.headers))
        else:
            status_line = STATUS_LINE[reply.status]
            standing = self.context.status_headers(fresh=True) if is_known else BASE_HEADERS
            prefix = status_line + _lines(self._default_headers()) + _lines(standing)
            lines = prefix + _lines(reply.headers)
        return b"%bcontent-type: %b\r\ncontent-length: %d\r\n\r\n%b" % (
            lines,
            reply.content_type,
            len(reply.body),
            reply.body,
        )

    def _ok_reply_prefix(self) -> bytes:
        """Return the status line and the common headers for status 200, without X-Raft-Applied. They may be a few
        milliseconds old.
        """
        now = self.now()
        if now >= self._ok_until:
            headers = self._default_headers() + self.context.status_headers()[:-1]  # the last one is X-Raft-Applied
            if headers != self._ok_headers:
                self._cached_ok_prefix = STATUS_LINE[200] + _lines(headers)
                self._ok_headers = headers
            self._ok_until = now + _OK_PREFIX_AGE_S
        return self._cached_ok_prefix


def _lines(headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    return b"".join([b"%b: %b\r\n" % header for header in headers])
