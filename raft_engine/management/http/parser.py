"""Extends uvicorn's parser to follow RFC 9110 and 9112 in the places where uvicorn does not.

- An Upgrade is ignored, and the request is handled as an ordinary request. Trailers do not count as
  headers.
- Headers have a size limit, and pipelined requests are parsed only as earlier requests are
  answered.
- Invalid requests get a reply, after the replies to earlier requests.
- A complete URL in the request line determines the host; HTTP/1.0 has neither chunks nor interim
  replies.
- The connection is closed in a way that lets a client which is still sending read the reply.
Source: uvicorn `protocols/http/httptools_impl.py` for the overridden methods.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final, NoReturn, Protocol, cast

import httptools
import msgspec
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol

from raft_engine.management.admission import Presence
from raft_engine.management.authentication import Trust
from raft_engine.management.http.lingering_close import LingeringTransport
from raft_engine.management.http.response_cycle import Cycle
from raft_engine.management.protocol.problems import PROBLEM_JSON, ProblemError, malformed, problem_body, problem_headers
from raft_engine.management.protocol.request_response import HEADER_COUNT_MAX, USED_HEADERS, HeaderList
from raft_engine.management.request_state import STATE_KEY, RequestState

HEADER_BYTES_MAX: Final = 32 * 1024
"""The size limit of a request's head. It is twice what nginx and Apache accept for a request line
and a field. A key of 1,024 bytes fits with every byte escaped.
"""
_BYTES_WITHOUT_PROGRESS_MAX: Final = HEADER_BYTES_MAX + 1024
"""`HEADER_BYTES_MAX` plus space for separators. This limit applies to input that httptools collects
or skips without reporting it.
"""
PIECE_BYTES: Final = 4096
"""Limits are checked after each piece. One piece has at most 230 requests."""
BODY_PROGRESS_BYTES: Final = 1024 * 1024
"""Each time this many further bytes of a body have arrived, the time limit of the request starts again."""
NEVER: Final = float("inf")
_errors: Final = logging.Logger(__name__, logging.ERROR)  # noqa: LOG001 (its level is not the application's to set)
"""Takes the place of uvicorn's logger, and drops its messages about connections and clients' mistakes."""
_errors.parent = logging.getLogger("raft_engine.management.server")


class StatusSource(Protocol):
    """The interface of the application for replies without a valid request."""

    def standing(self) -> HeaderList:
        """Return the headers that every reply to an unknown client has."""

    def count_refused(self, status: int) -> None:
        """Count a reply to an invalid request."""


class ParsingConnection(HttpToolsProtocol):
    """One client connection.

    This class only records the times below. Its subclass `Connection` enforces the time limits that count from
    them, and sets `has_ended`.

    `parse` feeds httptools, which calls the methods from `on_message_begin` to `on_message_complete`. After each head,
    uvicorn creates a *cycle*, its object for a request and its reply, and `self.cycle` is the latest one. If an earlier
    request is still unanswered, the cycle waits in `self.pipeline`, as a pair with the application.

    Attributes:
        begun: The time since which the server has waited for the rest of a request, or `NEVER` if it is not waiting.
        idle_from: The time since which no request has been in progress, or `NEVER` while one is.
    """

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.logger = _errors
        self.access_log = False
        self.socket: asyncio.Transport
        self.begun = self.idle_from = NEVER
        self.is_parsing = False
        """The parser is in the middle of a message."""
        self.is_refused = False
        """Further input is ignored."""
        self.has_ended = False
        """The client has closed its half of the connection."""
        self.trust = Trust()
        self.presence = Presence()
        self._is_in_headers = False
        self._header_count = 0
        self._header_bytes = 0
        self._bytes_since_progress = 0
        """The bytes parsed since the end of the last head, piece of a body, or request."""
        self._body_bytes = 0
        self._body_bytes_at_renewal = 0
        """The value of `_body_bytes` when the time limit of the request last started again."""
        self._abort_reason: ProblemError | None = None
        """Why a callback stopped the parser."""
        self._deferred_refusal: bytes | None = None
        """The reply to an invalid request, which is deferred while earlier requests are being answered."""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.socket = transport
        tls = transport.get_extra_info("tls")
        self.certificate = tls.certificate if tls is not None else None
        if tls is not None:
            tls.keep_buffers_small()
        self.lingering = LingeringTransport(transport, self._is_sending, self.loop.time)
        super().connection_made(self.lingering)

    def _is_sending(self) -> bool:
        """Return whether more data of a request may follow."""
        return not self.has_ended and (self.is_parsing or self.is_refused)

    @property
    def is_answering(self) -> bool:
        """Whether a parsed request is not answered yet."""
        return self.cycle is not None and not self.cycle.response_complete

    # -- parsing requests --------------------------------------------------------------------------

    def parse(self, data: bytes) -> bytes:
        """Parse data until requests have to wait for earlier replies, and return the rest.

        httptools parses all that it is given. So it gets the data in pieces, with two checks between them:

        - Once a request waits in the pipeline, parsing stops, so that a client cannot queue thousands of requests.
        - httptools buffers a header until it ends, so `on_header` would never see an endless one. Therefore each piece
          is added to `_bytes_since_progress`, which the callbacks reset on progress, and which must stay within its limit.
        """
        at = 0
        while at < len(data) and not self.is_refused:
            if self.pipeline:
                return data[at:]
            size = PIECE_BYTES
            if len(data) - at > PIECE_BYTES:
                # The declared rest of a body can hold no further requests, so it need not be cut into pieces.
                size += self._body_left()
            piece = data[at : at + size]
            at += size
            self._bytes_since_progress += len(piece)
            self._feed(piece)
            if self._bytes_since_progress > _BYTES_WITHOUT_PROGRESS_MAX and not self.is_refused:
                self.refuse(_headers_too_large())
        return b""

    def _body_left(self) -> int:
        """Return how many bytes of the current body are known to follow."""
        if not self.is_parsing or self._is_in_headers:
            return 0
        declared = next((value for name, value in self.headers if name == b"content-length"), b"")
        if not declared or len(declared) >= 20:  # a length with so many digits counts as unknown
            return 0
        return int(declared) - self._body_bytes  # httptools has checked the digits

    def _feed(self, data: bytes) -> None:
        """Pass data to httptools.

        httptools stops after the headers of a request with an Upgrade, and does not parse its body. But the
        endpoint ignores every Upgrade (RFC 9110 7.8). So such a request is parsed again without the Upgrade
        header, this time with its body.
        """
        while True:
            try:
                self.parser.feed_data(data)
            except httptools.HttpParserUpgrade as upgrade:
                head_end = upgrade.args[0]
                data = self._head_without_upgrade() + data[head_end:]
                # The old parser would ignore all further data if this request asks to close the connection.
                self.parser = httptools.HttpRequestParser(self)
            except httptools.HttpParserError:
                self.refuse(self._abort_reason or _unparsable(data))
                return
            else:
                return

    def _head_without_upgrade(self) -> bytes:
        """Return the last parsed request line and headers without the Upgrade."""
        version = self.parser.get_http_version().encode()
        lines = [b"%b %b HTTP/%b" % (self.parser.get_method(), self.url, version)]
        for name, value in self.headers:
            if name == b"connection":
                kept = [option for option in value.split(b",") if option.strip().lower() != b"upgrade"]
                lines.append(b"connection: " + b",".join(kept))
            elif name != b"upgrade":
                lines.append(b"%b: %b" % (name, value))
        return b"\r\n".join(lines) + b"\r\n\r\n"

    def on_message_begin(self) -> None:
        self.begun = self.loop.time()
        self.idle_from = NEVER
        self.is_parsing = self._is_in_headers = True
        self._header_count = self._header_bytes = self._body_bytes = self._body_bytes_at_renewal = 0
        super().on_message_begin()

    def on_url(self, url: bytes) -> None:
        self._count_toward_header_limit(len(url))
        super().on_url(url)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._count_toward_header_limit(len(name) + len(value))
        if not self._is_in_headers:
            return  # a trailer of a chunked body must not count as a header (RFC 9110 6.5.1)
        self._header_count += 1
        if self._header_count > HEADER_COUNT_MAX:
            self._abort_parsing(ProblemError("headers_too_large", f"more than {HEADER_COUNT_MAX} headers"))
        if name.lower() in USED_HEADERS:
            super().on_header(name, value)

    def _count_toward_header_limit(self, count: int) -> None:
        self._header_bytes += count
        if self._header_bytes > HEADER_BYTES_MAX:
            self._abort_parsing(_headers_too_large())

    def _abort_parsing(self, fault: ProblemError) -> NoReturn:
        """Stop the parser from within a callback.

        httptools replaces the exception with one of its own, so the fault is also stored for `_feed`.
        """
        self._abort_reason = fault
        raise fault

    def on_headers_complete(self) -> None:
        if self.parser.should_upgrade():
            if self.parser.get_method() == b"CONNECT":
                self._abort_parsing(malformed("this server is not a proxy"))
            return  # `_feed` parses the request again, without the Upgrade
        self._normalize_target()
        self._check_host_count()
        if self.parser.get_http_version() == "1.0" and any(name == b"transfer-encoding" for name, _ in self.headers):
            self._abort_parsing(malformed("HTTP/1.0 has no Transfer-Encoding"))  # RFC 9112 6.1
        self.scope[STATE_KEY] = RequestState(self.certificate, self.trust, self.presence)  # type: ignore[typeddict-unknown-key]
        super().on_headers_complete()
        self._is_in_headers = False
        self._bytes_since_progress = 0
        # uvicorn has just created its own kind of cycle. Its task has not started, so the class can still be changed.
        self.cycle.__class__ = Cycle

    def _normalize_target(self) -> None:
        """Use the host of a complete URL, as sent to proxies, instead of the header (RFC 9112
        3.2.2).
        """
        if b"#" in self.url:
            self._abort_parsing(malformed("the path has a #", "in a key, write # as %23"))
        scheme, separator, rest = self.url.partition(b"://")
        if not separator or scheme.lower() not in {b"http", b"https"}:
            return
        authority = rest.partition(b"/")[0].partition(b"?")[0]  # it ends where the path or the query begins
        path_and_query = rest[len(authority) :]
        self.url = path_and_query if path_and_query.startswith(b"/") else b"/" + path_and_query
        _user, _, host = authority.rpartition(b"@")
        self.headers[:] = [header for header in self.headers if header[0] != b"host"]
        self.headers.append((b"host", host))

    def _check_host_count(self) -> None:
        """Require one Host header (RFC 9112 3.2). uvicorn does so only from 0.59, and does not say what is wrong."""
        count = sum(name == b"host" for name, _ in self.headers)
        if count > 1:
            self._abort_parsing(malformed("the header host is repeated"))
        if count == 0 and self.parser.get_http_version() == "1.1":
            self._abort_parsing(malformed("the request has no Host header"))

    def on_body(self, body: bytes) -> None:
        self._bytes_since_progress = 0
        self._body_bytes += len(body)
        if self._body_bytes >= self._body_bytes_at_renewal + BODY_PROGRESS_BYTES:
            self._body_bytes_at_renewal = self._body_bytes
            self.begun = self.loop.time()
        super().on_body(body)

    def on_message_complete(self) -> None:
        if self.parser.should_upgrade():
            return  # `_feed` parses the request again, without the Upgrade
        self.begun = NEVER
        self.is_parsing = False
        self._bytes_since_progress = 0
        if self.cycle.response_complete:  # the request was refused before its body arrived
            self.idle_from = self.loop.time()
        super().on_message_complete()

    # -- sending replies ---------------------------------------------------------------------------

    def on_response_complete(self) -> None:
        """Go on with the next request. `idle_from` replaces the timer that uvicorn would start after each reply."""
        if self.pipeline or self.transport.is_closing():
            super().on_response_complete()  # starts the next waiting request, unless the connection is closing
        elif self._deferred_refusal is not None:
            self._send_and_close(self._deferred_refusal)
        else:
            self.flow.resume_reading()
            if not self.is_parsing:
                self.idle_from = self.loop.time()

    def send_400_response(self, msg: str) -> None:
        raise AssertionError(msg)  # called only by uvicorn's `data_received`, which is overridden

    def refuse(self, problem: ProblemError) -> None:
        """Answer the current request without the application, then close. Further input is
        ignored.
        """
        self.is_refused = True
        self.begun = NEVER
        is_in_body = self.is_parsing and not self._is_in_headers
        if is_in_body:
            self._refuse_body(problem)
        else:
            self._refuse_in_turn(problem)

    def _refuse_body(self, problem: ProblemError) -> None:
        """Refuse a request whose body is at fault. Its head was valid, so uvicorn already has the request."""
        cycle = self.cycle
        waiting = [queued for queued in self.pipeline if queued[0] is cycle]
        if waiting:  # the application has not seen the request, and never will
            self.pipeline.remove(waiting[0])
            self._refuse_in_turn(problem)
        elif cycle.response_started:  # the request was already refused, without its body
            cycle.keep_alive = False
            if cycle.response_complete:
                self.transport.close()
        else:  # the application waits for the body and will not answer
            cycle.disconnected = True
            cycle.message_event.set()  # wakes the application, which takes the client for gone
            self._send_and_close(self._encode_refusal(problem))

    def _refuse_in_turn(self, problem: ProblemError) -> None:
        """Send the refusal at once, or hold it until the earlier requests are answered."""
        if self.is_answering or self.pipeline:
            self._deferred_refusal = self._encode_refusal(problem)
        else:
            self._send_and_close(self._encode_refusal(problem))

    def _encode_refusal(self, problem: ProblemError) -> bytes:
        body = msgspec.json.encode(problem_body(problem, metrics=None))
        own_headers = [(b"content-type", PROBLEM_JSON), (b"content-length", b"%d" % len(body)), (b"connection", b"close")]
        source = cast("StatusSource", self.config.app)
        source.count_refused(problem.status)
        headers = (*self.server_state.default_headers, *source.standing(), *problem_headers(problem), *own_headers)
        lines = b"".join(b"%b: %b\r\n" % header for header in headers)
        return STATUS_LINE[problem.status] + lines + b"\r\n" + body

    def _send_and_close(self, reply: bytes) -> None:
        self.transport.write(reply)
        self.transport.close()


def _unparsable(data: bytes) -> ProblemError:
    """Return the problem for data that httptools has refused."""
    first_line = data.partition(b"\r\n")[0]
    if first_line.isascii():
        return malformed("this is not an HTTP/1.1 request")
    return malformed("percent-encode what is not ASCII in the path and the query")


def _headers_too_large() -> ProblemError:
    return ProblemError("headers_too_large", f"more than {HEADER_BYTES_MAX} bytes of headers")
