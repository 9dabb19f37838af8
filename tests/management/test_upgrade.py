"""A request that offers another protocol is an ordinary request, and its body its own (RFC 9110
7.8).
"""

from __future__ import annotations

import pytest

from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Fields, read_body
from tests.management.asgi import part, receiving
from tests.management.wire import status_of

JAVA = (
    b"Connection: Upgrade, HTTP2-Settings\r\nContent-Length: 5\r\nHost: localhost\r\n"
    b"HTTP2-Settings: AAEAAEAAAAIAAAAAAAMAAAAAAAQBAAAAAAUAAEAAAAYABgAA\r\nUpgrade: h2c\r\n"
    b"User-Agent: Java-http-client/17.0.15\r\n\r\n"
)
CHUNKED = JAVA.replace(b"Content-Length: 5", b"Transfer-encoding: chunked")
WEBSOCKET = JAVA.replace(b"Upgrade, HTTP2-Settings", b"upgrade").replace(b"h2c", b"websocket")
SLOW = b"?timeout=6s"
"""With a query a write goes to the parser."""
PUTS = {
    "fast": b"PUT /v1/kv/k HTTP/1.1\r\n" + JAVA + b"hello",
    "parsed": b"PUT /v1/kv/k" + SLOW + b" HTTP/1.1\r\n" + JAVA + b"hello",
    "websocket": b"PUT /v1/kv/k" + SLOW + b" HTTP/1.1\r\n" + WEBSOCKET + b"hello",
    "chunked": b"PUT /v1/kv/k HTTP/1.1\r\n" + CHUNKED + b"2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n",
    "expecting": b"PUT /v1/kv/k HTTP/1.1\r\nExpect: 100-Continue\r\n" + JAVA + b"hello",
}
GET = b"GET /v1/kv/k HTTP/1.1\r\n" + JAVA.replace(b"Length: 5", b"Length: 0")


@pytest.mark.parametrize("put", PUTS.values(), ids=PUTS.keys())
@pytest.mark.parametrize("size", [1, 50, 10_000])
async def test_the_body_of_an_ignored_upgrade_is_stored_in_one_packet_or_many(endpoint, put, size):
    data = put + GET + put + GET
    pieces = [data[at : at + size] for at in range(0, len(data), size)]
    replies = await endpoint.talk(pieces, ["PUT", "GET", "PUT", "GET"])
    assert [reply.status for reply in replies] == [200] * 4
    assert [replies[1].body, replies[3].body] == [b"hello", b"hello"]


async def test_the_body_of_an_ignored_upgrade_is_never_carried_out_as_a_request(endpoint):
    hidden = b"PUT /v1/kv/hidden HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"
    head = PUTS["parsed"][: -len(b"hello")].replace(b"Length: 5", b"Length: %d" % len(hidden))
    replies = await endpoint.talk([head, hidden, GET], ["PUT", "GET"])
    assert replies[1].body == hidden
    assert endpoint.node.store.get(b"hidden") is None


async def test_an_expectation_in_the_body_of_an_ignored_upgrade_counts(endpoint):
    body = b'{"expect":{"term":6}}'
    head = JAVA.replace(b"Length: 5", b"Length: %d" % len(body))
    data = b"POST /v1/shutdown HTTP/1.1\r\nContent-Type: application/json\r\n" + head + body
    [reply] = await endpoint.talk([data], ["POST"])
    assert (reply.status, reply.problem) == (412, "precondition_failed")
    assert endpoint.node.calls == []


async def test_an_upgrade_with_a_last_request_closes_behind_its_reply(endpoint):
    put = PUTS["parsed"].replace(b"Connection: Upgrade,", b"Connection: close, Upgrade,")
    assert status_of(await endpoint.send(put, half_close=False)) == 200
    assert endpoint.node.store.get(b"k") == (b"hello", 13)


async def test_a_tunnel_is_refused(endpoint):
    reply = await endpoint.send(
        b"CONNECT localhost:80 HTTP/1.1\r\nHost: localhost\r\n\r\nGET / HTTP/1.1\r\n", half_close=False
    )
    assert status_of(reply) == 400


async def test_a_trailer_is_no_header(endpoint):
    put = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\nIf-Match: 7\r\n\r\n"
    replies = await endpoint.talk([put + GET], ["PUT", "GET"])
    assert [(reply.status, reply.body) for reply in replies[1:]] == [(200, b"v")]


# --- behind a third-party server ------------------------------------------------------------------


@pytest.mark.parametrize(
    "fields",
    [
        Fields(content_length=b"5"),
        Fields(content_length=b"5", upgrade=b"h2c"),
        Fields(transfer_encoding=b"chunked", upgrade=b"h2c"),
    ],
)
async def test_a_body_that_a_server_lost_is_refused(fields):
    with pytest.raises(ProblemError) as refused:
        await read_body(receiving(part(b"", False)), fields, 10)
    assert refused.value.status == 400


@pytest.mark.parametrize("body", [b"four", b"six  6"])
async def test_a_body_of_another_length_than_declared_is_refused(body):
    with pytest.raises(ProblemError, match=rf"{len(body)} bytes.*Content-Length.* 5\b"):
        await read_body(receiving(part(body, False)), Fields(content_length=b"5"), 10)


async def test_a_body_in_a_coding_that_no_server_undoes_is_refused(endpoint):
    data = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"
    [reply] = await endpoint.talk([data], ["PUT"])
    assert (reply.status, reply.problem) == (501, "unknown_transfer_coding")
    assert endpoint.node.store.get(b"k") is None
