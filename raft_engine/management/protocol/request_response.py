"""Reads a request and writes its reply: headers, query, body and the X-Raft headers.

All input of clients is parsed here, so that every path treats it alike: repeated headers, unknown
query parameters, bodies that are too long or incomplete.
Source: ASGI specification 3.0; RFC 9110.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, MutableMapping
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

import msgspec

from raft_engine.common.texts.quantities import seconds
from raft_engine.management.protocol.access import Security, host_name
from raft_engine.management.protocol.problems import PROBLEM_JSON, ProblemError, malformed, problem_body, problem_headers
from raft_engine.management.protocol.schema import ExpectBody
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.ids import NOBODY, NodeId, Term
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.unreadable import UNREADABLE

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
HeaderList = list[tuple[bytes, bytes]]

_log: Final = logging.getLogger("raft_engine.management.exchange")

JSON: Final = b"application/json"
EVENT_STREAM: Final = b"text/event-stream"
HEADER_COUNT_MAX: Final = 100
JSON_BODY_BYTES_MAX: Final = 1024 * 1024
WAIT_S_MAX: Final = 600.0
"""The longest time that a request may wait."""
_WAIT_MAX: Final = f"{WAIT_S_MAX / 60:g}m"
DEFAULT_WAIT_S: Final = 5.0
AFTER_REDIRECT: Final = (
    "curl --location-trusted sends the token along; with other clients, send the request directly to the leader"
)

_BROKEN_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
"""A % that two hex digits do not follow."""
_IDEMPOTENCY_KEY: Final = re.compile(rb"(?! )[\x20-\x7e]{1,255}(?<! )")
"""From 1 to 255 printable ASCII characters, of which neither the first nor the last is a space."""
_LISTS: Final = {"if_match", "if_none_match", "transfer_encoding", "upgrade", "expect", "x_forwarded_for"}
"""Headers that may be split into several lines (RFC 9110 5.3)."""

_encode: Final = msgspec.json.Encoder().encode
_decode_expectation: Final = msgspec.json.Decoder(ExpectBody).decode


class ClientGoneError(Exception):
    """The client closed its connection before its request was complete, so no reply is needed."""


class Reply(NamedTuple):
    """A complete reply, without the headers that every reply has."""

    status: int
    body: bytes = b""
    content_type: bytes = JSON
    headers: tuple[tuple[bytes, bytes], ...] = ()
    stream: AsyncIterator[bytes] | None = None
    """Sent in pieces instead of `body`, as long as the client stays connected."""


class Fields(msgspec.Struct):
    """The request headers that this endpoint uses. A field is None if the header was not sent."""

    host: bytes | None = None
    origin: bytes | None = None
    authorization: bytes | None = None
    content_type: bytes | None = None
    content_length: bytes | None = None
    idempotency_key: bytes | None = None
    if_match: bytes | None = None
    if_none_match: bytes | None = None
    last_event_id: bytes | None = None
    transfer_encoding: bytes | None = None
    upgrade: bytes | None = None
    expect: bytes | None = None
    content_range: bytes | None = None
    range: bytes | None = None
    if_range: bytes | None = None
    sec_fetch_site: bytes | None = None
    sec_fetch_user: bytes | None = None
    x_forwarded_for: bytes | None = None
    x_raft_cluster: bytes | None = None
    x_raft_node: bytes | None = None
    x_raft_reason: bytes | None = None
    x_raft_run: bytes | None = None
    x_raft_operator: bytes | None = None
    x_raft_command: bytes | None = None


_FIELD_OF: Final = {name.replace("_", "-").encode(): name for name in Fields.__struct_fields__}
USED_HEADERS: Final = frozenset({*_FIELD_OF, b"connection", b"proxy-connection"})
"""The names of all headers that have an effect: those of `Fields`, and two that only httptools reads.

The parser and the fast path both drop every other header, so no code can come to rely on one.
"""


def read_fields(headers: HeaderList) -> Fields:
    """Return the headers that this endpoint uses.

    Raises:
        ProblemError: A header is repeated, so a proxy might interpret the request differently.
    """
    fields = Fields()
    for name, value in headers:
        attribute = _FIELD_OF.get(name)
        if attribute is None:
            continue
        earlier_value = getattr(fields, attribute)
        if earlier_value is None:
            setattr(fields, attribute, value)
        elif attribute in _LISTS:
            setattr(fields, attribute, earlier_value + b", " + value)
        else:
            raise malformed(f"the header {name.decode()} is repeated")
    return fields


def admit_origin(security: Security, tls: NodeTls, fields: Fields, *, is_1_0: bool = False) -> None:
    """Refuse requests from web pages, and requests that are meant for another host.

    HTTP/1.0 needs no Host header, and browsers do not use that version.

    Raises:
        ProblemError: The request is refused.
    """
    if fields.origin is not None:
        raise ProblemError("origin_refused", "the request has an Origin header; web pages may not use this endpoint")
    is_followed_link = fields.sec_fetch_user == b"?1"  # "?1" is how a structured header writes true
    if fields.sec_fetch_site == b"cross-site" and not is_followed_link:
        detail = "this cross-site request is refused; from another site, only links that a user follows are allowed"
        raise ProblemError("origin_refused", detail)
    if fields.host is None:
        if is_1_0:
            return
        raise malformed("the request has no Host header")
    host = fields.host.decode("latin-1")
    if not security.answers_for(host) and not tls.has_name(host_name(host)):
        detail = f"this endpoint does not answer for the Host {printable(host)}"
        hint = "use an advertised address, or add the name to security.allowed_hosts (allowed_hosts= of open_raft)"
        raise ProblemError("host_refused", detail, hint=hint)


def admit_addressee(cluster_id: str, node_id: int, fields: Fields) -> None:
    """Refuse a request that is meant for another cluster or node. A node without a cluster accepts
    any cluster id.

    Raises:
        ProblemError: The code is `other_cluster` or `other_node`.
    """
    named_cluster = fields.x_raft_cluster
    if named_cluster is not None and cluster_id and named_cluster != cluster_id.encode():
        quoted = printable(named_cluster.decode("latin-1"))
        detail = f"the request is meant for cluster {quoted}, but this node belongs to {cluster_id}"
        hint = "check the address; if a recovery or a restore made a new cluster, use the new cluster's id"
        raise ProblemError("other_cluster", detail, hint=hint)
    named_node = fields.x_raft_node
    if named_node is not None and named_node != b"%d" % node_id:
        quoted = printable(named_node.decode("latin-1"))
        detail = f"the request is meant for node {quoted}, but this is node {node_id}"
        hint = "use the node's own address; through a load balancer, repeat the request"
        raise ProblemError("other_node", detail, hint=hint)


def read_query(query_string: bytes, known: Collection[str]) -> dict[str, bytes]:
    """Return the unescaped query parameters.

    Raises:
        ProblemError: A parameter is unknown or repeated, or has an invalid escape.
    """
    if not query_string:
        return {}
    values: dict[str, bytes] = {}
    for part in query_string.split(b"&"):
        if not part:
            continue
        raw_name, _, raw_value = part.partition(b"=")
        name = unescape(raw_name.replace(b"+", b" "), "the query").decode("utf-8", "replace")
        if name not in known:
            hint = f"known: {', '.join(sorted(known))}" if known else "this path takes no query parameters"
            raise ProblemError("unknown_parameter", f"{printable(name)} is not a query parameter of this path", hint=hint)
        if name in values:
            raise malformed(f"the query parameter {name} is repeated")
        values[name] = unescape(raw_value.replace(b"+", b" "), f"the query parameter {name}")
    return values


def unescape(value: bytes, where: str) -> bytes:
    """Return URL-escaped bytes without their escapes.

    Raises:
        ProblemError: A % is not followed by two hex digits.
    """
    if b"%" not in value:
        return value
    if _BROKEN_ESCAPE.search(value):
        raise malformed(f"{where} has a % without two hex digits after it")
    return unquote_to_bytes(value)


def printable(text: str) -> str:
    """Return client input in a form that can be quoted in a message: short, and without control
    characters.
    """
    return ascii(text[:64])


def parse_duration(value: bytes, name: str) -> float:
    """Return the seconds of a time to wait, such as `500ms`, `1m30s` or `5`.

    Raises:
        ProblemError: The value is not a duration, or is too long.
    """
    text = value.decode("latin-1")
    try:
        wait_s = seconds(text)
    except ValueError as error:
        hint = f"write a time from 0 to {_WAIT_MAX}, such as {name}=500ms or {name}=30s"
        raise malformed(f"{name}={printable(text)} is not a duration", hint) from error
    if wait_s > WAIT_S_MAX:
        hint = f"write {name}={_WAIT_MAX} or less, and repeat the request"
        raise malformed(f"{name}={printable(text)} is longer than {_WAIT_MAX}", hint)
    return wait_s


def parse_count(value: bytes, name: str, least: int, most: int) -> int:
    """Return a whole number between `least` and `most`.

    Raises:
        ProblemError: The value is not such a number.
    """
    if value.isdigit() and len(value) <= len(str(most)) and least <= int(value) <= most:
        return int(value)
    raise malformed(f"{name}={printable(value.decode('latin-1'))} is not a whole number from {least} to {most}")


def wants_proxy(query: dict[str, bytes]) -> bool:
    """Return whether the query has `?forward=proxy`, which only writes of keys accept."""
    return query.get("forward") == b"proxy"


def wants_redirect(query: dict[str, bytes]) -> bool:
    """Return whether the query has `?forward=redirect`.

    Raises:
        ProblemError: `forward` has another value.
    """
    forward = query.get("forward")
    if forward is not None and forward != b"redirect":
        hint = "a write of keys accepts forward=proxy, and every change accepts forward=redirect"
        raise malformed(f"forward={printable(forward.decode('latin-1'))} is not possible for this request", hint)
    return forward is not None


def read_expectation(query: dict[str, bytes]) -> ExpectBody | None:
    """Return the expectation in `?expect=`, which is equivalent to `expect` in the body: some
    clients send no body with DELETE.

    Raises:
        ProblemError: The value is not a valid expectation.
    """
    value = query.get("expect")
    if value is None:
        return None
    try:
        return _decode_expectation(value)
    except UNREADABLE as error:
        hint = 'write JSON, percent-encoded: expect={"term":7}'
        raise malformed(f"expect is invalid: {str(error)[:300]}", hint) from error


def parse_text(value: bytes, name: str) -> str:
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError as error:
        raise malformed(f"{name} is not UTF-8") from error


def idempotency_key(fields: Fields) -> bytes | None:
    """Return the Idempotency-Key.

    Raises:
        ProblemError: The key is not 1 to 255 printable ASCII characters.
    """
    key = fields.idempotency_key
    if key is not None and _IDEMPOTENCY_KEY.fullmatch(key) is None:
        raise malformed("the Idempotency-Key must be 1 to 255 printable ASCII characters")
    return key


async def read_body(receive: Receive, fields: Fields, bytes_max: int) -> bytes:
    """Return the request's body. `connection.Connection` enforces the timeout.

    The application may run behind any ASGI server, so the length is checked here too: some servers
    pass on an empty body if the client requested another protocol.

    Raises:
        ProblemError: The body exceeds `bytes_max` (further bytes are never stored), differs from
            its declared length, or has an unknown transfer coding.
        ClientGoneError: The client closed the connection.
    """
    coding = fields.transfer_encoding
    if coding is not None and coding.lower() != b"chunked":
        detail = f"the transfer coding {printable(coding.decode('latin-1'))} is not known here"
        raise ProblemError("unknown_transfer_coding", detail, hint="send the body with Content-Length, or chunked")
    declared = fields.content_length
    # The digits are counted first, because `int` refuses very long numbers.
    if declared is not None and (len(declared) > 18 or int(declared) > bytes_max):
        raise _too_large(bytes_max)
    earlier_parts: list[bytes] = []
    size = 0
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            raise ClientGoneError
        part: bytes = message.get("body", b"")
        size += len(part)
        if size > bytes_max:
            raise _too_large(bytes_max)
        if not message.get("more_body"):
            break
        earlier_parts.append(part)
    if declared is not None and int(declared) != size:
        raise malformed(f"the body has {size} bytes but Content-Length is {int(declared)}")
    is_chunked = coding is not None
    if size == 0 and is_chunked and fields.upgrade is not None:  # the server may have dropped the body
        raise malformed("the body is missing", "send the request without an Upgrade header")
    return b"".join((*earlier_parts, part)) if earlier_parts else part


def _too_large(bytes_max: int) -> ProblemError:
    return ProblemError("too_large", f"the body is longer than {bytes_max} bytes", measured={"bytes_max": bytes_max})


def media_type(fields: Fields) -> bytes:
    """Return the media type of the body in lower case and without parameters. The result is empty
    if the request specifies no media type.
    """
    return (fields.content_type or b"").partition(b";")[0].strip().lower()


def decode_json[T](body: bytes, fields: Fields, decoder: msgspec.json.Decoder[T]) -> T:
    """Return a JSON body. A missing body means `{}`, as some actions need no parameters.

    Raises:
        ProblemError: The body has another content type or is not JSON, or a field is unknown or has
            a wrong type or value.
    """
    if body or fields.content_type is not None:
        declared = media_type(fields)
        if declared != JSON:
            shown = printable(declared.decode("latin-1")) if declared else "missing"
            detail = f"the content type is {shown}"
            raise ProblemError("unsupported_media_type", detail, hint="send the header Content-Type: application/json")
    try:
        return decoder.decode(body.decode("utf-8-sig") or "{}")
    except UNREADABLE as error:
        # The decoder quotes names from the client, which may not be valid text.
        quoted = str(error)[:300].encode("utf-8", "replace").decode()
        raise malformed(f"the body is invalid: {quoted}") from error


def json_reply(value: object, status: int = 200, headers: tuple[tuple[bytes, bytes], ...] = ()) -> Reply:
    return Reply(status, _encode(value), JSON, headers)


def problem_reply(problem: ProblemError, metrics: RaftMetrics | None, tls: NodeTls | None = None) -> Reply:
    return Reply(problem.status, _encode(problem_body(problem, metrics, tls)), PROBLEM_JSON, tuple(problem_headers(problem)))


BASE_HEADERS: Final[HeaderList] = [(b"cache-control", b"no-store"), (b"x-content-type-options", b"nosniff")]
"""The headers of replies to unauthenticated clients."""


def standing_headers(node_id: NodeId, term: Term, leader: NodeId | None, cluster_id: str) -> HeaderList:
    """Return the *standing* headers, which every reply has.

    X-Raft-Applied is not in the returned list. X-Raft-Leader is 0 if no leader is known.
    """
    cluster = [(b"x-raft-cluster", cluster_id.encode())] if cluster_id else []
    return [
        *cluster,
        (b"x-raft-node", b"%d" % node_id),
        (b"x-raft-term", b"%d" % term),
        (b"x-raft-leader", b"%d" % (leader or NOBODY)),
        *BASE_HEADERS,
    ]


async def send_reply(send: Send, reply: Reply, standing: HeaderList) -> None:
    """Send a complete reply. `standing` are the headers that every reply has."""
    headers = [*standing, *reply.headers]
    if reply.status not in {204, 304}:
        headers.append((b"content-type", reply.content_type))
        if reply.stream is None:  # for a stream, only the headers are sent here, to answer HEAD
            headers.append((b"content-length", b"%d" % len(reply.body)))
    await send({"type": "http.response.start", "status": reply.status, "headers": headers})
    await send({"type": "http.response.body", "body": reply.body})


async def send_stream(receive: Receive, send: Send, reply: Reply, standing: HeaderList) -> None:
    """Send a reply in pieces until its stream ends or the client disconnects.

    If the stream fails, the reply stays incomplete, and the server closes the connection.
    X-Accel-Buffering makes nginx pass each piece on at once.
    """
    assert reply.stream is not None
    headers = [*standing, *reply.headers, (b"content-type", reply.content_type), (b"x-accel-buffering", b"no")]
    await send({"type": "http.response.start", "status": reply.status, "headers": headers})
    disconnected = asyncio.ensure_future(_until_disconnected(receive))
    pieces = aiter(reply.stream)
    next_piece: asyncio.Future[bytes | None] | None = None
    try:
        while True:
            next_piece = asyncio.ensure_future(_next(pieces))
            await asyncio.wait((next_piece, disconnected), return_when=asyncio.FIRST_COMPLETED)
            if disconnected.done():
                next_piece.cancel()
                await asyncio.wait((next_piece,))
                return
            try:
                piece = next_piece.result()
            except Exception as error:  # noqa: BLE001 (there is no other way to tell the client: a part of the reply is sent)
                _log.warning("a reply is incomplete: %s", error)
                return
            if piece is None:  # the stream has ended
                await send({"type": "http.response.body", "body": b""})
                return
            await send({"type": "http.response.body", "body": piece, "more_body": True})
    finally:
        disconnected.cancel()
        if next_piece is not None:
            next_piece.cancel()


async def _next(pieces: AsyncIterator[bytes]) -> bytes | None:
    return await anext(pieces, None)


async def _until_disconnected(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
