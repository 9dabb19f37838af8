"""The endpoint on a real socket: what a client does that no library would do."""

from __future__ import annotations

import asyncio
import signal
import socket
import weakref

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raft_engine.errors import TransportError
from raft_engine.management import admission
from raft_engine.management.http import connection
from raft_engine.management.http.server import ManagementServer
from tests.management.fakes import FakeNode
from tests.management.wire import problem_of, request, rest_of, status_of, until
from tests.properties import examples
from tests.transport.peers import gone


@pytest.mark.slow
async def test_a_write_goes_through_a_socket_and_comes_back(http):
    assert (await http.put("/v1/kv/a%20b", content=b"x" * 200_000)).status_code == 200
    reply = await http.get("/v1/kv/a%20b")
    assert (reply.status_code, len(reply.content)) == (200, 200_000)
    assert (await http.head("/v1/kv/a%20b")).content == b""
    assert (await http.get("/v1/status")).json()["state"] == "leader"


async def test_pipelined_requests_are_answered_in_order(endpoint):
    keys = [f"k{number}" for number in range(50)]
    data = b"".join(
        f"PUT /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx".encode() for key in keys
    ) + request("GET", "/v1/kv")
    reply = await endpoint.send(data, half_close=False)
    assert reply.count(b"HTTP/1.1 200 OK") == 51
    revisions = [int(part.split(b"}")[0]) for part in reply.split(b'"revision":')[1:51]]
    assert revisions == list(range(13, 63))


@pytest.mark.slow
async def test_a_port_that_is_taken_is_named_in_one_sentence(endpoint):
    with pytest.raises(TransportError) as refused:
        await ManagementServer(FakeNode()).start("127.0.0.1", endpoint.port)
    assert f"cannot listen on 127.0.0.1:{endpoint.port}: Address already in use; free the port" in str(refused.value)


async def test_a_host_that_is_none_is_named_too(monkeypatch):
    def resolve(*_words, **_more):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with pytest.raises(TransportError, match=r"cannot listen on no\.such\.host\.invalid:80"):
        await ManagementServer(FakeNode()).start("no.such.host.invalid", 80)


async def test_the_node_keeps_its_signal_handlers(node):
    before = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    server = ManagementServer(node)
    await server.start("127.0.0.1", 0)
    assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] == before
    await server.stop()


async def test_a_stopped_endpoint_is_gone_and_its_port_free(endpoint):
    await endpoint.server.stop()
    with socket.create_server(("127.0.0.1", endpoint.port)):
        pass


@pytest.mark.slow
async def test_stopping_answers_a_long_poll(endpoint, http):
    etag = (await http.get("/v1/status")).headers["etag"]
    asking = asyncio.create_task(http.get("/v1/status", params={"since": etag, "wait": "10m"}))
    await endpoint.node.raft.watched.wait()
    await endpoint.server.stop()
    assert (await asking).status_code == 304


@pytest.mark.slow
async def test_stopping_answers_a_write_that_hangs_and_does_not_claim_that_it_was_not_done(endpoint, http, monkeypatch):
    endpoint.node.raft.write_answer = "never"
    submitted = asyncio.Event()
    monkeypatch.setattr(endpoint.node.raft, "submit_write", lambda data, done: submitted.set() or 1)
    writing = asyncio.create_task(http.put("/v1/kv/k", content=b"v", params={"timeout": "10m"}))
    await submitted.wait()
    await endpoint.server.stop()
    reply = await writing
    assert (reply.status_code, reply.json()["code"]) == (504, "outcome_unknown")


# --- what is not HTTP -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "data",
    [
        b"nonsense\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET  HTTP/1.1\r\n\r\n",
        b"GET /\xff\xfe HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"GET / HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n",
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nxx",
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"GET / HTTP/1.1\r\nHost : localhost\r\n\r\n",
        b"GET / HTTP/1.1\r\n\x00: x\r\n\r\n",
        b"CONNECT localhost:80 HTTP/1.1\r\nHost: localhost\r\n\r\n",
    ],
    ids=lambda data: repr(data[:50]),
)
async def test_what_is_not_a_request_is_400_or_404_as_a_problem_and_changes_nothing(endpoint, data):
    reply = await endpoint.send(data)
    assert status_of(reply) in {400, 404, 405}
    assert problem_of(reply)["status"] == status_of(reply)
    assert endpoint.node.raft.now.applied.index == 12


@pytest.mark.parametrize(
    "headers",
    [
        ["X: " + "x" * 40_000],
        [f"X{number}: y" for number in range(200)],
        ["X" * 40_000 + ": y"],
        ["Cookie: " + "y" * 33_000],
    ],
    ids=["value", "count", "name", "cookie"],
)
async def test_headers_that_are_too_large_are_431(endpoint, headers):
    reply = await endpoint.send(request("GET", "/livez", b"", *headers), half_close=False)
    assert (status_of(reply), problem_of(reply)["code"]) == (431, "headers_too_large")


async def test_a_path_that_is_too_long_is_431(endpoint):
    assert status_of(await endpoint.send(request("GET", "/" + "x" * 40_000), half_close=False)) == 431


async def test_headers_that_never_end_are_cut_off_while_they_come(endpoint):
    reply = await endpoint.send(b"GET /livez HTTP/1.1\r\n" + b"X: y\r\n" * 20_000, half_close=False)
    assert status_of(reply) == 431


@pytest.mark.parametrize("header", ["Host: localhost", "Content-Type: a", "Idempotency-Key: 1", "Authorization: x"])
async def test_a_header_given_twice_is_400(endpoint, header):
    reply = await endpoint.send(request("PUT", "/v1/kv/k", b"v", header, header))
    assert (status_of(reply), problem_of(reply)["code"]) == (400, "malformed")


@pytest.mark.parametrize("count", [0, 2])
async def test_a_request_without_exactly_one_host_is_400(endpoint, count):
    reply = await endpoint.send(b"GET /livez HTTP/1.1\r\n%b\r\n" % (b"Host: localhost\r\n" * count))
    assert (status_of(reply), problem_of(reply)["code"]) == (400, "malformed")
    assert "host" in problem_of(reply)["detail"].lower()


async def test_a_giant_body_is_refused_before_it_is_sent(endpoint):
    head = "PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 99999999999\r\n"
    reply = await endpoint.send(head.encode() + b"Expect: 100-continue\r\n\r\n", half_close=False)
    assert (status_of(reply), problem_of(reply)["code"]) == (413, "too_large")


async def test_the_check_of_timeouts_keeps_no_closed_connection_alive(monkeypatch):
    class Closing:
        def check_timeouts(self, now):
            connections.clear()

    monkeypatch.setattr(connection, "SWEEP_INTERVAL_S", 0)
    connections = [Closing()]
    found = weakref.ref(connections[0])
    sweeping = asyncio.create_task(connection.sweep(connections, asyncio.get_running_loop()))
    await until(lambda: not connections)
    is_freed = found() is None
    sweeping.cancel()
    assert is_freed


@pytest.mark.slow
async def test_a_connection_on_which_nothing_comes_is_closed(endpoint, monkeypatch):
    monkeypatch.setattr(connection, "REQUEST_ARRIVES_WITHIN_S", 0.0)
    assert await endpoint.send(b"", half_close=False) == b""


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/kv/k", "/v1/kv/k?timeout=6s"])
@pytest.mark.parametrize("missing", [1, 2, 20, 60])
async def test_a_request_that_does_not_come_to_its_end_is_408(endpoint, monkeypatch, path, missing):
    data = f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nvaluevalu".encode()
    async with endpoint.connect() as (reader, writer):
        writer.write(data[:-missing])
        await until(lambda: any(one._partial or one.is_parsing for one in endpoint.server._server.server_state.connections))
        monkeypatch.setattr(connection, "REQUEST_ARRIVES_WITHIN_S", 0.0)
        reply = await rest_of(reader)
    assert (status_of(reply), problem_of(reply)["code"]) == (408, "request_timeout")
    assert endpoint.node.store.get(b"k") is None


@pytest.mark.parametrize("path", ["/v1/kv/k", "/v1/kv/k?timeout=6s"])
async def test_a_request_whose_end_the_client_cut_off_is_400(endpoint, path):
    reply = await endpoint.send(f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nval".encode())
    assert (status_of(reply), problem_of(reply)["code"]) == (400, "malformed")
    assert endpoint.node.store.get(b"k") is None


async def test_a_client_that_hangs_up_in_the_middle_of_its_body_writes_nothing(endpoint, caplog):
    await endpoint.send(b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 9\r\n\r\nx")
    assert endpoint.node.store.get(b"k") is None
    assert not caplog.records


async def test_too_many_connections_are_turned_away(endpoint, monkeypatch):
    monkeypatch.setattr(admission, "CONNECTIONS_MAX", 1)
    for limit in ("SILENT_S", "IDLE_S"):  # the first client must not make room
        monkeypatch.setattr(admission, limit, 3600)
    _, first = await asyncio.open_connection("127.0.0.1", endpoint.port)
    reply = await endpoint.send(b"", half_close=False)
    first.close()
    assert (status_of(reply), problem_of(reply)["code"]) == (503, "too_many_connections")
    assert b"retry-after: 1\r\n" in reply
    assert [("-", 503)] == [(method, status) for method, _, status in endpoint.server.app.context.requests]


async def test_an_upgrade_is_answered_as_if_it_had_not_been_asked_for(endpoint):
    asked = request("GET", "/livez", b"", "Upgrade: websocket", "Connection: Upgrade")
    assert status_of(await endpoint.send(asked.replace(b"Connection: close\r\n", b""))) == 200


words = st.sampled_from(
    ["GET", "PUT", "POST", "HEAD", "DELETE", "PATCH", "OPTIONS", "/v1/kv", "/v1/kv/k", "/v1/status", "/v1/trigger/purge-log"]
)
texts = st.text(st.characters(min_codepoint=33, max_codepoint=255), max_size=30)


@pytest.mark.slow
@settings(
    max_examples=examples(150),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    method=st.one_of(words, texts),
    path=st.one_of(words, texts.map(lambda text: "/" + text)),
    query=st.one_of(
        st.just(""), texts.map(lambda text: "?" + text), st.sampled_from(["?wait=0", "?limit=1", "?timeout=1s"])
    ),
    headers=st.lists(
        st.one_of(
            texts,
            st.tuples(
                st.sampled_from(
                    ["Content-Type", "If-Match", "If-None-Match", "Idempotency-Key", "Expect", "Accept", "Range"]
                ),
                st.one_of(texts, st.sampled_from(["application/json", "1", "*", '"1"'])),
            ).map(": ".join),
        ),
        max_size=3,
    ),
    body=st.one_of(st.binary(max_size=60), st.sampled_from([b"{}", b'{"upto":1}', b'{"ops":[]}'])),
)
async def test_nothing_a_client_sends_is_answered_with_a_500(endpoint, method, path, query, headers, body):
    reply = await endpoint.send(request(method, path + query, body, *headers))
    assert reply == b"" or status_of(reply) < 500


@pytest.mark.slow
@settings(max_examples=examples(100), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.binary(min_size=1, max_size=300))
async def test_no_bytes_are_answered_with_a_500(endpoint, data):
    reply = await endpoint.send(data)
    assert reply == b"" or status_of(reply) < 500


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_taken_while_the_endpoint_stops_is_closed_too(endpoint, turns):
    with socket.create_connection(("127.0.0.1", endpoint.port), timeout=30) as stranger:
        for _ in range(turns):
            await asyncio.sleep(0)
        await endpoint.server.stop()
        assert await asyncio.to_thread(gone, stranger)


@pytest.mark.slow
async def test_events_are_streamed_until_the_client_goes(endpoint, http):
    endpoint.node.raft.watched.clear()
    async with http.stream("GET", "/v1/events") as reply:
        assert reply.headers["content-type"] == "text/event-stream"
        lines = reply.aiter_lines()
        assert (await anext(lines)).startswith("id: ")
        assert await anext(lines) == "event: status"
        await endpoint.node.raft.watched.wait()
        endpoint.node.raft.change(term=8)
        async for line in lines:
            if line == "event: term":
                break
    reply = await endpoint.send(request("GET", "/v1/status"))
    assert status_of(reply) == 200


@pytest.mark.slow
async def test_a_stopping_endpoint_ends_its_streams(endpoint, http):
    async with http.stream("GET", "/v1/events") as reply:
        lines = reply.aiter_lines()
        await anext(lines)
        stopping = asyncio.create_task(endpoint.server.stop())
        assert [line async for line in lines]
        await stopping
