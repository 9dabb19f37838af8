"""What RFC 9110 and 9112 ask of any server, as clients rely on it."""

from __future__ import annotations

import asyncio
import hashlib

import pytest

from raft_engine.management.http import connection
from raft_engine.management.http import lingering_close as lingering
from raft_engine.management.protocol.access import Role, Security, Token
from tests.management.wire import read_reply, request, status_of, until

HOST = b"Host: localhost\r\n"
GET = b"GET /livez HTTP/1.1\r\n" + HOST + b"\r\n"
MIB = 1024 * 1024
PROMETHEUS = (
    b"GET /metrics HTTP/1.1\r\nHost: 10.42.0.17:9101\r\nUser-Agent: Prometheus/3.5.0\r\n"
    b"Accept: application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,text/plain;version=0.0.4;q=0.3,*/*;q=0.1\r\n"
    b"Accept-Encoding: gzip\r\nX-Prometheus-Scrape-Timeout-Seconds: 10\r\nConnection: close\r\n\r\n"
)


# --- requests as probes and proxies send them -----------------------------------------------------


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (
            b"GET /readyz HTTP/1.1\r\nHost: 10.42.0.17:9101\r\nUser-Agent: kube-probe/1.33\r\nAccept: */*\r\nConnection: close\r\n\r\n",
            200,
        ),
        (b"OPTIONS / HTTP/1.0\r\n\r\n", 204),
        (b"OPTIONS /readyz HTTP/1.0\r\n\r\n", 200),
        (b"GET /readyz HTTP/1.0\r\n\r\n", 200),
        (b"HEAD /readyz HTTP/1.0\r\n\r\n", 200),
        (b"OPTIONS * HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", 204),
        (
            PROMETHEUS,
            200,
        ),
        (
            b"GET http://localhost:9101/livez HTTP/1.1\r\nHost: elsewhere\r\nProxy-Connection: close\r\nConnection: close\r\n\r\n",
            200,
        ),
        (b"GET http://elsewhere/livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n", 403),
    ],
    ids=[
        "kubernetes",
        "haproxy",
        "haproxy readyz",
        "haproxy get",
        "haproxy head",
        "ping",
        "prometheus",
        "proxy",
        "foreign proxy",
    ],
)
async def test_probes_are_answered_as_they_come(endpoint, data, status):
    assert status_of(await endpoint.send(data, half_close=False)) == status


async def test_a_probe_of_a_node_that_is_not_ready_fails_with_any_method(endpoint):
    await endpoint.node.stop_raft()
    for method in (b"GET", b"HEAD", b"OPTIONS"):
        assert status_of(await endpoint.send(method + b" /readyz HTTP/1.0\r\n\r\n", half_close=False)) == 503


async def test_http_1_0_knows_no_chunks(endpoint):
    async with endpoint.connect() as (reader, writer):
        writer.write(b"GET /v1/events HTTP/1.0\r\n\r\n")
        head = await reader.readuntil(b"\r\n\r\n")
        assert b"transfer-encoding" not in head
        assert b"connection: close\r\n" in head
        assert (await reader.readuntil(b"\n")).startswith(b"id: ")
    put = b"PUT /v1/kv/k HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n"
    assert status_of(await endpoint.send(put, half_close=False)) == 400


async def test_a_number_sign_is_no_part_of_a_path(endpoint):
    [reply] = await endpoint.talk([b"PUT /v1/kv/a#b HTTP/1.1\r\n" + HOST + b"Content-Length: 1\r\n\r\nv"], ["PUT"])
    assert (reply.status, endpoint.node.store.get(b"a")) == (400, None)
    assert b"write # as %23" in reply.body


# --- bodies ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("value", [b"bytes 6-10/11", b"bytes */11", b""])
async def test_a_part_of_a_value_does_not_replace_it(endpoint, value):
    put = b"PUT /v1/kv/k HTTP/1.1\r\n" + HOST + b"Content-Range: " + value + b"\r\nContent-Length: 5\r\n\r\nworld"
    [reply] = await endpoint.talk([put], ["PUT"])
    assert (reply.status, endpoint.node.store.get(b"k")) == (400, None)


async def test_a_client_that_expects_100_continue_gets_it(endpoint):
    async with endpoint.connect() as (reader, writer):
        writer.write(b"PUT /v1/kv/k HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"value" + GET)
        assert [(await read_reply(reader)).status for _ in range(2)] == [200, 200]
    assert endpoint.node.store.get(b"k") == (b"value", 13)


async def test_a_client_that_waits_in_vain_is_not_misread(endpoint):
    """It may send the body or not, so nothing that follows on this connection can be distinguished
    from it.
    """
    endpoint.node.security = Security(frozenset({"localhost"}), (Token(Role.ADMIN, "a", hashlib.sha256(b"x").digest()),))
    head = b"PUT /v1/kv/k HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 500\r\n\r\n"
    reply = await endpoint.send(head, half_close=False)
    assert status_of(reply) == 401
    assert b"\r\nconnection: close\r\n" in reply


async def test_a_refused_body_that_comes_all_the_same_is_passed_over(endpoint):
    put = b"PUT /v1/kv/k?wrong=1 HTTP/1.1\r\n" + HOST + b"Content-Length: 300000\r\n\r\n" + b"v" * 300_000
    replies = await endpoint.talk([put + GET], ["PUT", "GET"])
    assert [reply.status for reply in replies] == [400, 200]


async def test_a_client_that_is_still_sending_reads_why_it_was_refused(endpoint):
    """Closed at once, its socket would be reset, and the reply lost."""
    body = 20 * MIB
    async with endpoint.connect() as (reader, writer):
        writer.write(b"PUT /v1/kv/k HTTP/1.1\r\n" + HOST + b"Content-Length: %d\r\n\r\n" % body)
        for _ in range(20):
            writer.write(b"v" * MIB)
            await writer.drain()
        reply = await read_reply(reader)
        assert (reply.status, reply.problem, reply.headers["connection"]) == (413, "too_large", "close")
        assert await reader.read() == b""


@pytest.mark.slow
async def test_a_client_that_keeps_sending_is_not_waited_for(endpoint, monkeypatch):
    monkeypatch.setattr(lingering, "LINGER_S", 0.0)
    async with endpoint.connect() as (reader, writer):
        writer.write(b"PUT /v1/kv/k HTTP/1.1\r\n" + HOST + b"Content-Length: 99999999999\r\n\r\n")
        assert (await read_reply(reader)).status == 413
        await until(lambda: not endpoint.server._server.server_state.connections)


async def test_a_long_body_may_take_longer_than_a_short_one(endpoint, monkeypatch):
    """Each MiB has the time that a whole request has."""
    head = b"POST /v1/kv HTTP/1.1\r\n" + HOST + b"Content-Type: application/json\r\nContent-Length: 3000000\r\n\r\n"
    async with endpoint.connect() as (_, writer):
        writer.write(head)
        [served] = await connections(endpoint)
        await until(lambda: served.is_parsing)
        served.begun = 0.0
        writer.write(b" " * (MIB + 1))
        await until(lambda: served.begun > 0.0)


# --- one connection, several requests -------------------------------------------------------------


async def test_head_of_a_stream_ends(endpoint):
    head = b"HEAD /v1/events HTTP/1.1\r\n" + HOST + b"\r\n"
    replies = await endpoint.talk([head + GET], ["HEAD", "GET"])
    assert [(reply.status, reply.headers["content-type"]) for reply in replies] == [
        (200, "text/event-stream"),
        (200, "application/json"),
    ]


@pytest.mark.parametrize(
    "rest", [b"nonsense\r\n\r\n", b"PUT /v1/kv/k HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n"]
)
async def test_what_is_no_request_is_refused_behind_the_replies_to_those_before(endpoint, rest):
    endpoint.node.raft.trigger.gate = gate = asyncio.Event()
    beat = b"POST /v1/trigger/heartbeat HTTP/1.1\r\n" + HOST + b"Content-Length: 0\r\n\r\n"
    async with endpoint.connect() as (reader, writer):
        writer.write(beat + GET + rest)
        [served] = await connections(endpoint)
        await until(lambda: served.is_refused)
        gate.set()
        assert [(await read_reply(reader)).status for _ in range(3)] == [200, 200, 400]
        assert await reader.read() == b""


async def connections(endpoint) -> list:
    found = endpoint.server._server.server_state.connections
    await until(lambda: found)
    return list(found)


@pytest.mark.parametrize("path", [b"/v1/kv/k", b"/v1/kv/k?timeout=6s"])
async def test_a_client_that_closed_its_half_still_gets_its_reply(endpoint, path):
    raft = endpoint.node.raft
    waiting = []
    submitted = asyncio.Event()
    raft.submit_write = lambda data, done: waiting.append((data, done)) or submitted.set() or 1
    async with endpoint.connect() as (reader, writer):
        writer.write(b"PUT " + path + b" HTTP/1.1\r\n" + HOST + b"Content-Length: 1\r\n\r\nv")
        writer.write_eof()
        await submitted.wait()
        [served] = await connections(endpoint)
        await until(lambda: served.has_ended)
        data, done = waiting.pop()
        done(raft.apply(data))
        assert (await read_reply(reader)).status == 200
        assert await reader.read() == b""


@pytest.mark.slow
async def test_a_client_that_closed_its_half_is_not_waited_for_for_ever(endpoint, monkeypatch):
    monkeypatch.setattr(connection, "HALF_CLOSED_S", 0.0)
    tag = (await endpoint.talk([b"GET /v1/status HTTP/1.1\r\n" + HOST + b"\r\n"], ["GET"]))[0].headers["etag"].strip('"')
    assert await endpoint.send(request("GET", f"/v1/status?since={tag}&wait=10m")) == b""


# --- what must hold, beside the body --------------------------------------------------------------


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", "/v1/membership/2", None),
        ("POST", "/v1/trigger/heartbeat", {}),
        ("PUT", "/v1/kv/k", None),
        ("DELETE", "/v1/kv/k", None),
        ("POST", "/v1/kv", {"ops": [{"op": "delete", "key": "k"}]}),
        ("POST", "/v1/shutdown", {}),
    ],
)
async def test_an_expectation_may_stand_in_the_query(node, client, method, path, body):
    before = node.raft.now.applied
    reply = await client.request(method, path, params={"expect": '{"leader":2}'}, json=body)
    if path.startswith("/v1/trigger") or "membership" in path:  # the engine judges these
        assert node.raft.trigger.calls[-1][-1]["expect"].leader == 2
    else:
        assert (reply.status_code, reply.json()["code"]) == (412, "precondition_failed")
        assert (node.raft.now.applied, node.calls) == (before, [])


async def test_a_delete_may_have_its_expectation_in_a_body_too(node, client):
    await client.put("/v1/kv/k", content=b"v")
    assert (await client.request("DELETE", "/v1/kv/k", json={"expect": {"term": 6}})).status_code == 412
    assert (await client.request("DELETE", "/v1/kv/k", content=b"whatever")).status_code == 200


@pytest.mark.parametrize("expect", ["", "{", '{"trem":7}', "[]", '{"term":-1}'])
async def test_an_expectation_that_is_none_is_400(node, client, expect):
    reply = await client.delete("/v1/kv/k", params={"expect": expect})
    assert (reply.status_code, node.raft.now.applied.index) == (400, 12)


async def test_two_expectations_are_one_too_many(client):
    reply = await client.post("/v1/trigger/heartbeat", params={"expect": "{}"}, json={"expect": {}})
    assert reply.status_code == 400
