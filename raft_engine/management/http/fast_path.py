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
submits the request and gets the bytes of its reply from one of the methods `FastPath.encode_*`.

Source: RFC 9112.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec
from uvicorn.protocols.http.httptools_impl import STATUS_LINE

from raft_engine.api.pending_write import not_taken
from raft_engine.api.raft import Raft
from raft_engine.common.certificates import Certificate
from raft_engine.kv.commands import KEY_BYTES_MAX, VALUE_BYTES_MAX, Applied
from raft_engine.kv.operator_keys import is_operators
from raft_engine.kv.plain_puts import encode_plain_put
from raft_engine.management.authentication import digest_of
from raft_engine.management.context import Context
from raft_engine.management.convert import metrics_of
from raft_engine.management.endpoint import FastPathCall
from raft_engine.management.leader_changes import is_interrupted, read_timed_out, repeat_read
from raft_engine.management.protocol.access import Role, Security
from raft_engine.management.protocol.problems import ProblemError, as_problem, left_unanswered, refusal_problem, unreadable
from raft_engine.management.protocol.request_response import (
    DEFAULT_WAIT_S,
    Fields,
    HeaderList,
    Reply,
    admit_origin,
    problem_reply,
    read_fields,
    unescape,
)
from raft_engine.management.routes.calls import routes
from raft_engine.management.routes.kv_replies import check_has_data, found_reply, write_timed_out, written_reply
from raft_engine.management.routes.kv_table import ITEM, OCTETS
from raft_engine.store_access.forwarded_keys import KeyForwarder, needs_leader
from raft_engine.store_access.reserve import Reserve
from raft_engine.store_access.store_reads import check_absence_is_proved, check_can_apply, prefetch
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.ids import Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, RefusalCode, WriteOutcome

HEAD_BYTES_MAX: Final = 8 * 1024
"""Longer heads go to the parser. A key of 1,024 bytes fits with every byte escaped."""
BODY_BYTES_MAX: Final = 64 * 1024
"""Larger values go to the parser, which collects them in pieces; the time of parsing does not
matter for such values.
"""
QUEUED_VALUE_BYTES_MAX: Final = 4 * 1024
"""A larger value is copied into a reply only when that reply can be sent.

A connection queues at most 256 replies. At this size, their values together take no more memory than one value of
the maximum size, which a reply of the parser may hold too.
"""
HEADS_MAX = 512
"""The number of header blocks that are kept; a client uses one or two."""
_OK_PREFIX_AGE_S: Final = 0.01
"""How long the common headers for status 200 are reused."""

_PUT: Final = b"PUT /v1/kv/"
_GET: Final = b"GET /v1/kv/"
_KEY_AT: Final = len(_PUT)
"""The position of the key in a request line. The bytes before it show whether a request may take the fast path."""
_CALLS: Final = {f"{row.method} {row.path}".encode(): row for row in routes.endpoints}
"""The endpoints of calls, by their method and path as a request line has them."""
_CALL_STARTS: Final = {route[:_KEY_AT] for route in _CALLS}
_CALL_LINE: Final = re.compile(rb"([^?]+)(?:\?wait=(\d{1,5})ms)?")
"""The request line of a call, without the version. The groups are the method with the path, and the wait in ms."""
_VERSION: Final = b" HTTP/1.1\r\n"
_VERSION_BYTES: Final = len(_VERSION)
_KEY_LETTERS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~!$&'()*+,;=:@%/"
"""The characters of a path segment (RFC 3986 3.3), and the slash; no question mark."""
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
_NO_KEY: Final = b""
_LINEARIZABLE: Final = b""
"""The consistency of a request is given as its query string, and this is the default."""
_LEASE: Final = b"?consistency=lease"
_STALE: Final = b"?consistency=stale"
_HEADER: Final = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+):[ ]?([\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?)")
"""A header line. The groups are the name, and a value of printable ASCII that neither begins nor ends with a space."""
_FAST_HEADERS: Final = {
    b"host",
    b"content-length",
    b"content-type",
    b"authorization",
    b"user-agent",
    b"accept",
    b"accept-encoding",
    b"accept-language",
    b"connection",
    b"upgrade",
    b"http2-settings",
    b"sec-fetch-mode",
    b"x-raft-cluster",
}
"""The headers that a fast request may have. Headers that have no effect here are ignored, and so
is every Upgrade header (RFC 9110 7.8).
"""
_CONNECTION_OPTIONS: Final = {b"keep-alive", b"upgrade", b"http2-settings"}
"""The accepted values of the Connection header."""


class Head(msgspec.Struct, frozen=True, gc=False):
    """A parsed header block.

    Attributes:
        content_length: The declared length of the body, or None.
        needs_check: Whether the block has a token or names a cluster. `FastPath._may_use` must then approve each
            request, because the verdict depends on the client's address and on the node's present cluster id.
        needs_certificate: Whether the connection's certificate decides the access, because the block has no token.
        token: The digest of the token, or empty if there is none or the node needs none.
        credential: The name of the token or certificate, or empty if there is none.
        may_read: Whether the token's role includes `read`. `may_write` and `may_operate` are alike.
        cluster: The cluster id in X-Raft-Cluster, or None.
        fields: The headers as a handler gets them.
    """

    content_length: int | None
    needs_check: bool
    needs_certificate: bool
    token: bytes
    credential: str
    may_read: bool
    may_write: bool
    may_operate: bool
    cluster: bytes | None
    fields: Fields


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


INCOMPLETE: Final = Request(_NO_KEY, None, _LINEARIZABLE, 0)
"""The result of `FastPath.find` for a request that suits the fast path so far, but is incomplete."""


class FastPath:
    """The state shared by all connections of one endpoint. `default_headers` are uvicorn's headers,
    which hold the date that uvicorn keeps up to date.
    """

    def __init__(self, context: Context, default_headers: Callable[[], HeaderList], now: Callable[[], float]) -> None:
        self.context = context
        self.now = now
        self.loads = context.loads
        self._has_store = context.node.has_store
        self._default_headers = default_headers
        self.security: Security | None = None
        """The access rules under which `_heads` were parsed."""
        self._heads: dict[bytes, Head] = {}
        self._requests = context.requests
        # The cached result of `_ok_reply_prefix`, the headers that it was built from, and when it expires.
        self._cached_ok_prefix = b""
        self._ok_headers: HeaderList = []
        self._ok_until = 0.0
        # The cached result of `_write_reply_prefix`, and the values for which it is valid.
        self._cached_write_prefix = b""
        self._prefix_applied: LogId | None = None
        self._prefix_term = self._prefix_digits = 0

    # -- input -------------------------------------------------------------------------------------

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
            return _call_request(data[at:line_end], head, data, body_at)
        target = data[at + _KEY_AT : line_end]
        if not is_put:
            return _read_request(target, head, body_at)

        # The rest handles a PUT, and is written out here to save a call.
        length = head.content_length
        if length is None or length > BODY_BYTES_MAX or not head.may_write:
            return None
        needs_no_decoding = target.isalnum() and len(target) <= KEY_BYTES_MAX
        key = target if needs_no_decoding else _key(target)
        if key is None or (not head.may_operate and is_operators(key)):
            return None
        end = body_at + length
        return Request(key, data[body_at:end], _LINEARIZABLE, end, head.credential) if len(data) >= end else INCOMPLETE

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
        head = _read_head(block, security, self.context.node.tls)
        if head is not None:
            if len(self._heads) >= HEADS_MAX:
                self._heads.clear()
            self._heads[block] = head
        return head

    # -- output ------------------------------------------------------------------------------------

    def encode_write_reply(self, outcome: WriteOutcome) -> bytes:
        """Return the reply to a write that was applied."""
        result = outcome.result
        if type(result) is Applied and not result.duplicate:
            self._requests[_PUT_DONE] += 1
            revision = str(result.revision).encode()
            return b"".join([self._write_reply_prefix(result, len(revision)), revision, _REVISION, revision, b"}"])
        try:
            return self.encode_reply("PUT", written_reply(outcome, None))
        except ProblemError as problem:
            return self.encode_problem("PUT", problem)

    def _write_reply_prefix(self, result: Applied, digits: int) -> bytes:
        """Return the reply to a write up to its log index, which has `digits` digits.

        The body ends with that index twice, as `index` and as `revision`, and the caller appends that end. The prefix
        depends on the index only through Content-Length, that is, through `digits`. So the writes of one applied batch
        can share a cached prefix.
        """
        applied = self.context.node.store.last_applied
        if applied is not self._prefix_applied or result.term != self._prefix_term or digits != self._prefix_digits:
            body_start = b'{"log_id":{"term":%d,"node_id":%d,"index":' % (result.term, result.node_id)
            length = len(body_start) + digits + len(_REVISION) + digits + 1  # the last byte is the closing brace
            self._cached_write_prefix = _WRITE_PREFIX % (self._ok_reply_prefix(), applied.index, length, body_start)
            self._prefix_applied = applied
            self._prefix_term = result.term
            self._prefix_digits = digits
        return self._cached_write_prefix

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

    def encode_problem(self, method: str, problem: ProblemError) -> bytes:
        metrics = metrics_of(self.context.node)
        return self.encode_reply(method, problem_reply(problem, metrics, self.context.node.tls))

    def encode_reply(self, method: str, reply: Reply) -> bytes:
        """Return the bytes of a complete reply. Only status 200 uses cached headers."""
        self._requests[method, ITEM, reply.status] += 1
        if reply.status == 200:
            ok_prefix = self._ok_reply_prefix()
            applied = self.context.node.store.last_applied.index
            lines = b"%bx-raft-applied: %d\r\n%b" % (ok_prefix, applied, _lines(reply.headers))
        else:
            status_line = STATUS_LINE[reply.status]
            prefix = status_line + _lines(self._default_headers()) + _lines(self.context.status_headers(fresh=True))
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


class Slot:
    """One request in progress, with its place in the order of replies.

    This class is not a msgspec struct, because mypyc could not call a struct's methods directly.
    `begin` sets `key`, `consistency` and `security` only for a read, and `write_bytes` only for a write.

    Attributes:
        reply: The bytes to send, or None until the request is answered. It is `DEFERRED` for a large value,
            which `read_deferred_value` reads when its turn has come.
        on_reply: Called when `reply` was set.
        is_next: Whether no earlier reply of the connection has to be sent before this one.
        security: The access rules under which the request was admitted.
        raft: The engine that ran when the request began. A restart gives the node another one.
        write_bytes: The size of the command.
        started_at: The time from which the request's time limit counts.
    """

    __slots__ = (
        "consistency",
        "fast_path",
        "forwardable_write",
        "is_next",
        "is_read",
        "key",
        "load",
        "on_reply",
        "raft",
        "reply",
        "security",
        "started_at",
        "task",
        "ticket",
        "write_bytes",
    )

    def __init__(self, fast_path: FastPath, on_reply: Callable[[], None], request: Request, is_next: bool) -> None:
        self.fast_path = fast_path
        self.is_next = is_next
        self.on_reply = on_reply
        self.started_at = fast_path.now()
        self.load = fast_path.loads[request.credential]
        self.is_read = request.value is None
        self.reply: bytes | None = None
        self.raft: Raft | None = None
        self.ticket: Ticket | None = None
        self.forwardable_write: bytes | None = None
        """The command of a write, if the node forwards writes."""
        self.task: asyncio.Task[None] | None = None
        """The task that passes `forwardable_write` to the leader, waits for disk space, or repeats a read."""

    @property
    def method(self) -> str:
        return "GET" if self.is_read else "PUT"

    def holds_up(self, following: Request) -> bool:
        """Return whether the next request of the connection must wait for the reply to this one.

        Consecutive reads run concurrently, because their order does not matter (RFC 9112 9.3.2). So do
        consecutive writes if they go straight to the log, which keeps their order.
        """
        is_following_read = following.value is None
        waits_for_room = self.task is not None and not self.is_read
        return self.is_read != is_following_read or self.forwardable_write is not None or waits_for_room

    def begin(self, request: Request) -> None:
        """Begin the request. Any error becomes the reply.

        - A stale read is answered from the store, without asking the engine.
        - Any other read waits for the engine, which calls `on_read_outcome`.
        - A write goes to the leader, if this node forwards writes and another node leads.
        - Any other write goes to the engine, which calls `on_write_outcome`.
        """
        context = self.fast_path.context
        value = request.value  # None for a read
        if value is None:
            self.load.reads += 1
        try:
            node = context.node
            raft = node.raft or context.raft()  # without an engine, the call raises the reason
            self.raft = raft

            if value is None:
                self.key = request.key
                self.consistency = request.consistency
                self.security = self.fast_path.security
                if request.consistency == _STALE:
                    self._read_stale()
                else:
                    lease = request.consistency == _LEASE
                    self.ticket = raft.submit_read(lease, DEFAULT_WAIT_S * 1000, self.on_read_outcome)
                return

            data = encode_plain_put(request.key, value)
            self.write_bytes = len(data)
            if node.forwards_writes and (forwarder := node.forwarder) is not None:
                self.forwardable_write = data  # `on_write_outcome` may still have to forward it
                if forwarder.has_other_leader:
                    self.task = asyncio.create_task(self._forward(forwarder, data))
                    return

            reserve = node.reserve
            if reserve is not None:
                reserve.credit_bytes -= self.write_bytes  # as in `admits`, which saves the call
                if reserve.credit_bytes < 0 and not reserve.admits(data):
                    self.task = asyncio.create_task(self._write_if_admitted(raft, reserve, data))
                    return

            ticket = raft._write_unchecked(data, self.on_write_outcome)  # noqa: SLF001 (not for applications)
            if ticket is None:
                # That shortcut has written nothing, because the engine has ended or the store is damaged. The regular
                # way raises the reason if the write is not possible.
                check_can_apply(raft, node.store, data)
                ticket = raft.submit_write(data, self.on_write_outcome)
            self.ticket = ticket
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            self._reply(self.fast_path.encode_not_accepted(self.method, error))

    def _read_stale(self) -> None:
        context = self.fast_path.context
        context.raft()  # a failed engine must not serve reads
        node = context.node
        check_has_data(node)
        if node.store.is_slow and not node.store.is_cached(self.key):
            self._fetch_and_read()
        else:
            self._reply(self.fast_path.encode_read_reply(self.key, self.is_next))

    def on_write_outcome(self, outcome: WriteOutcome | Refusal) -> None:
        """Reply with the engine's outcome of a write, or forward the write if it was refused for lack of leadership."""
        if isinstance(outcome, WriteOutcome):
            self.load.writes += 1
            self.load.written_bytes += self.write_bytes
            self.reply = self.fast_path.encode_write_reply(outcome)
            self.on_reply()
            return
        forwarder = self.fast_path.context.node.forwarder
        if forwarder is not None and self.forwardable_write is not None and needs_leader(outcome):
            self.task = asyncio.create_task(self._forward(forwarder, self.forwardable_write))
        else:
            problem = refusal_problem(outcome)
            problem.can_redirect = True
            problem.can_forward = forwarder is not None
            self._reply(self.fast_path.encode_problem("PUT", problem))

    async def _write_if_admitted(self, raft: Raft, reserve: Reserve, data: bytes) -> None:
        try:
            answer = await reserve.admit(data, DEFAULT_WAIT_S)
            self.task = None  # `time_out` applies again
            if answer is None:
                check_can_apply(raft, self.fast_path.context.node.store, data)
                self.ticket = raft.submit_write(data, self.on_write_outcome)
            else:
                self.on_write_outcome(answer)
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            self._reply(self.fast_path.encode_not_accepted("PUT", error))

    async def _forward(self, forwarder: KeyForwarder, data: bytes) -> None:
        fast_path = self.fast_path
        try:
            outcome = await forwarder.outcome_of(data, self.started_at + DEFAULT_WAIT_S - fast_path.now())
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            self._reply(fast_path.encode_problem("PUT", as_problem(error)))
            return
        if isinstance(outcome, WriteOutcome):
            self.on_write_outcome(outcome)
        else:
            problem = write_timed_out(DEFAULT_WAIT_S) if outcome is None else refusal_problem(outcome)
            self._reply(fast_path.encode_problem("PUT", problem))

    def on_read_outcome(self, outcome: Outcome) -> None:
        """Read the key if the engine has allowed the read. Otherwise repeat the read, or reply with the refusal."""
        if not isinstance(outcome, ReadOutcome):
            assert isinstance(outcome, Refusal), outcome
            if self.consistency == _LINEARIZABLE and is_interrupted(outcome):
                self.task = asyncio.create_task(self._repeat_read())
            else:
                self._reply(self.fast_path.encode_problem("GET", unreadable(outcome)))
            return
        store = self.fast_path.context.node.store
        if store.is_slow and not store.is_cached(self.key):
            self._fetch_and_read()
            return
        self.reply = self.fast_path.encode_read_reply(self.key, self.is_next)
        self.on_reply()

    async def _repeat_read(self) -> None:
        fast_path = self.fast_path
        assert self.raft is not None, "an engine has refused the read"
        try:
            outcome = await repeat_read(self.raft, self.started_at + DEFAULT_WAIT_S - fast_path.now())
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            self._reply(fast_path.encode_not_accepted("GET", error))
            return
        self.task = None  # `time_out` applies again, in case the value has to come from a disk that hangs
        if outcome is None:
            self._reply(fast_path.encode_problem("GET", read_timed_out(DEFAULT_WAIT_S)))
        else:
            self.on_read_outcome(outcome)

    def read_deferred_value(self) -> None:
        """Read a large value, because its reply is next. If `reply` is None afterwards, the value
        is being fetched and `on_reply` will be called.
        """
        node = self.fast_path.context.node
        self.is_next = True
        self.started_at = self.fast_path.now()
        self.reply = None
        # The client was admitted and the read was allowed some time ago, under that time's tokens and engine.
        if node.raft is not self.raft or node.security is not self.security:
            detail = "the engine or the tokens changed while this request waited for the client to read earlier replies"
            problem = ProblemError(RefusalCode.OVERLOADED.value, detail, hint="send the request again")
            self.reply = self.fast_path.encode_problem("GET", problem)
        elif node.store.is_slow and not node.store.is_cached(self.key):
            self._fetch_and_read()
        else:
            self.reply = self.fast_path.encode_read_reply(self.key, True)

    def _fetch_and_read(self) -> None:
        """Load the key into the cache in a thread, so that a slow disk does not block the event loop. Then reply."""
        fetching = asyncio.ensure_future(prefetch(self.fast_path.context.node.store, self.key))
        fetching.add_done_callback(lambda _: self._reply(self.fast_path.encode_read_reply(self.key, self.is_next)))

    def time_out(self) -> None:
        """Stop waiting. The outcome is unknown, unless the request is a write that was not appended."""
        if self.task is not None:  # the task has the same deadline, and knows whether it has sent a write
            return
        is_withdrawn = self.raft is not None and self.ticket is not None and self.raft.withdraw(self.ticket)
        if is_withdrawn:
            problem = refusal_problem(not_taken(DEFAULT_WAIT_S))
        elif self.method == "PUT":
            problem = write_timed_out(DEFAULT_WAIT_S)
        else:
            problem = read_timed_out(DEFAULT_WAIT_S)
        self._reply(self.fast_path.encode_problem(self.method, problem))

    def give_up(self) -> None:
        """Answer that the endpoint is stopping."""
        self.forget()
        self._reply(self.fast_path.encode_problem(self.method, left_unanswered(self.method)))

    def forget(self) -> None:
        """Drop the ticket: the engine's answer is no longer needed."""
        if self.raft is not None and self.ticket is not None:
            self.raft.forget(self.ticket)
        if self.task is not None:
            self.task.cancel()

    def _reply(self, reply: bytes) -> None:
        self.reply = reply
        self.on_reply()


def _lines(headers: Iterable[tuple[bytes, bytes]]) -> bytes:
    return b"".join([b"%b: %b\r\n" % header for header in headers])


def _read_request(target: bytes, head: Head, body_at: int) -> Request | None:
    """Return the read of the key in `target`, or None if it must go to the parser."""
    if head.content_length or not head.may_read:
        return None
    if target.isalnum() and len(target) <= KEY_BYTES_MAX:
        return Request(target, None, _LINEARIZABLE, body_at, head.credential)
    consistency = _LINEARIZABLE
    if b"?" in target:
        target, question_mark, query = target.partition(b"?")
        consistency = question_mark + query
        if consistency not in (_LEASE, _STALE):
            return None
    key = _key(target)
    return None if key is None else Request(key, None, consistency, body_at, head.credential)


def _call_request(line: bytes, head: Head, data: bytes, body_at: int) -> Request | None:
    """Return the call with this method and target, like `FastPath.find`."""
    match = _CALL_LINE.fullmatch(line)
    if match is None:
        return None
    endpoint = _CALLS.get(match[1])
    length = head.content_length
    if endpoint is None or length is None or length > BODY_BYTES_MAX:
        return None
    is_allowed = head.may_read if endpoint.role is Role.READ else head.may_write
    if not is_allowed:
        return None
    wait_s = int(match[2]) * 0.001 if match[2] else endpoint.default_wait_s
    end = body_at + length
    call = FastPathCall(endpoint, head.fields, wait_s, data[body_at:end], head.credential)
    return Request(_NO_KEY, None, _LINEARIZABLE, end, call=call) if len(data) >= end else INCOMPLETE


def _key(target: bytes) -> bytes | None:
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


def _fast_headers(block: bytes) -> HeaderList | None:
    """Return the headers of a block, or None if one of them needs the parser."""
    headers: HeaderList = []
    for line in block.split(b"\r\n")[:-1]:
        match = _HEADER.fullmatch(line)
        if match is None:
            return None
        headers.append((match[1].lower(), match[2]))
    values = dict(headers)
    has_repeated_name = len(values) < len(headers)
    if has_repeated_name or not _FAST_HEADERS.issuperset(values):
        return None
    options = values.get(b"connection", b"keep-alive").lower().split(b",")
    if any(option.strip() not in _CONNECTION_OPTIONS for option in options):
        return None
    if values.get(b"content-type", b"").lower().startswith(b"multipart/"):
        return None
    length = values.get(b"content-length")
    if length is not None and (not length.isdigit() or len(length) > len(str(VALUE_BYTES_MAX))):
        return None
    return headers


def _read_head(block: bytes, security: Security, tls: NodeTls) -> Head | None:
    """Return the parsed header block, or None if the block does not suit the fast path."""
    headers = _fast_headers(block)
    if headers is None:
        return None
    try:
        fields = read_fields(headers)
        admit_origin(security, tls, fields)
    except ProblemError:
        return None

    digest = None
    token = None
    role = Role.ADMIN  # a node without tokens allows everything
    if security.tokens:
        digest = digest_of(fields.authorization)
        token = None if digest is None else security.token_of(digest)
        role = Role.OPEN if token is None else token.role
    return Head(
        content_length=int(fields.content_length) if fields.content_length else None,
        needs_check=bool(digest) or fields.x_raft_cluster is not None,
        needs_certificate=bool(security.tokens) and fields.authorization is None,
        token=digest or b"",
        credential="" if token is None else token.name,
        may_read=role >= Role.READ,
        may_write=role >= Role.WRITE,
        may_operate=role >= Role.OPERATE,
        cluster=fields.x_raft_cluster,
        fields=fields,
    )
