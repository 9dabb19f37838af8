"""The short way answers exactly as the long way would, keeps the order, and takes nothing that is
not beyond doubt.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from ipaddress import ip_network
from typing import NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raft_engine.kv.commands import encode_put
from raft_engine.management.http import connection, fast_heads
from raft_engine.management.http.fast_path import INCOMPLETE
from raft_engine.management.protocol.access import Role, Security, Token
from raft_engine.management.routes.kv_table import ITEM
from raft_engine.types.outcomes import RefusalCode
from tests.management.fakes import refused
from tests.management.piped import DATE
from tests.management.samples import GET, PUT
from tests.management.wire import Endpoint, read_reply
from tests.properties import examples


class Two(NamedTuple):
    """The same fake node twice: behind an endpoint with the short way, and behind one without."""

    fast: Endpoint
    parsed: Endpoint

    async def alike(self, data: bytes, count: int, chunk: int = 0) -> bytes:
        """Return the replies to `count` requests, which must differ in the date alone."""
        with_lane, without = [DATE.sub(b"", await _replies(endpoint.port, data, count, chunk)) for endpoint in self]
        assert with_lane == without
        return with_lane


async def _replies(port: int, data: bytes, count: int, chunk: int) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        for start in range(0, len(data), chunk or len(data)):
            writer.write(data[start : start + (chunk or len(data))])
            await writer.drain()
            if chunk:
                await asyncio.sleep(0)  # the other side's turn: pieces arrive one by one
        received = b""
        async with asyncio.timeout(120):
            while received.count(b"HTTP/1.1 ") < count or not _whole(received):
                piece = await reader.read(65536)
                if not piece:
                    break
                received += piece
        return received
    except ConnectionError:
        return received
    finally:
        writer.close()


def _whole(received: bytes) -> bool:
    """Whether the last reply has come to its end."""
    head, found, body = received[received.rfind(b"HTTP/1.1 ") :].partition(b"\r\n\r\n")
    length = re.search(rb"content-length: (\d+)", head)
    return bool(found) and (length is None or len(body) >= int(length[1]))


@pytest.fixture
async def two(serve):
    return Two(await serve(), await serve(fast_path=False))


# --- what is taken --------------------------------------------------------------------------------


def test_a_plain_write_is_taken(lane):
    found = lane.find(PUT, 0)
    assert (found.command, found.end) == (encode_put(b"key", b"v"), len(PUT))


@pytest.mark.parametrize("consistency", [b"linearizable", b"lease", b"stale"])
def test_a_read_says_how_fresh_it_must_be(lane, consistency):
    assert lane.find(GET.replace(b"/key", b"/key?consistency=" + consistency), 0).query.consistency == consistency


def test_a_read_is_found_behind_a_write(lane):
    found = lane.find(PUT + GET, lane.find(PUT + GET, 0).end)
    assert (found.key, found.command, found.query.consistency, found.end) == (b"key", None, b"linearizable", len(PUT + GET))


def test_an_escaped_key_is_unescaped(lane):
    assert lane.find(PUT.replace(b"/key", b"/a%20b%2Fc"), 0).key == b"a b/c"


@pytest.mark.parametrize("length", range(12, len(PUT)))
def test_the_beginning_of_a_request_is_not_whole(lane, length):
    assert lane.find(PUT[:length], 0) is INCOMPLETE


@pytest.mark.parametrize(
    "data",
    [
        PUT.replace(b"PUT", b"POST"),
        PUT.replace(b"PUT", b"DELETE"),
        PUT.replace(b"/v1/kv/key", b"/v1/kv"),
        PUT.replace(b"/v1/kv/key", b"/v1/kv/"),
        PUT.replace(b"/v1/kv/key", b"/v1/kv/" + b"x" * 1025),
        PUT.replace(b"/v1/kv/key", b"/v1/kv/key?timeout=6s"),
        PUT.replace(b"/v1/kv/key", b"/v1/kv/%zz"),
        PUT.replace(b"/v1/kv/key", b"/v1/kv/a b"),
        PUT.replace(b"/v1/kv/key", b"/v1/kv/\xff"),
        PUT.replace(b"HTTP/1.1", b"HTTP/1.0"),
        PUT.replace(b"\r\n", b"\n"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: -1"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: +1"),
        PUT.replace(b"Content-Length: 1", b"Content-Length : 1"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: 1\r\nContent-Length: 1"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: 1\r\n folded"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: 99999999999999999999"),
        PUT.replace(b"Content-Length: 1", b"Content-Length: 70000"),
        PUT.replace(b"Content-Length: 1\r\n", b""),
        PUT.replace(b"Content-Length: 1", b"Transfer-Encoding: chunked"),
        PUT.replace(b"Host: localhost\r\n", b""),
        PUT.replace(b"Host: localhost", b"Host: elsewhere"),
        PUT.replace(b"\r\n\r\n", b"\r\nOrigin: http://localhost\r\n\r\n"),
        PUT.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"),
        PUT.replace(b"\r\n\r\n", b"\r\nExpect: 100-continue\r\n\r\n"),
        PUT.replace(b"\r\n\r\n", b"\r\nIf-Match: *\r\n\r\n"),
        PUT.replace(b"\r\n\r\n", b"\r\nIdempotency-Key: a\r\nidempotency-key: a\r\n\r\n"),
        PUT.replace(b"\r\n\r\n", b"\r\nX-Other: a\r\n folded\r\n\r\n"),
        PUT.replace(b"\r\n\r\n", b"\r\nAccept: \x00\r\n\r\n"),
        GET.replace(b"\r\n\r\n", b"\r\nContent-Length: 1\r\n\r\nx"),
        GET.replace(b"\r\n\r\n", b"\r\nIf-None-Match: 1\r\n\r\n"),
        GET.replace(b"/key", b"/key?consistency=lease&timeout=6s"),
        b"GET /v1/kv/key HTTP/1.1\r\nAccept: " + b"x" * 9000,
    ],
    ids=lambda data: repr(data[:70]),
)
def test_what_is_not_plain_goes_the_long_way(lane, data):
    assert lane.find(data, 0) is None


def test_what_a_token_may_not_do_goes_the_long_way(node, lane):
    node.security = Security(
        hosts=frozenset({"localhost"}), tokens=(Token(Role.READ, "reader", hashlib.sha256(b"secret").digest()),)
    )
    with_token = b"\r\nAuthorization: Bearer secret\r\n\r\n"
    assert lane.find(PUT, 0) is None
    assert lane.find(GET, 0) is None
    assert lane.find(PUT.replace(b"\r\n\r\n", with_token), 0) is None
    assert lane.find(GET.replace(b"\r\n\r\n", with_token), 0) is None
    lane.context.authentication.admit(node.security, b"Bearer secret", "", Role.READ)
    assert lane.find(GET.replace(b"\r\n\r\n", with_token), 0).key == b"key"


def test_a_key_of_raftctl_goes_the_long_way_unless_the_role_is_operate(node, lane):
    request = (
        b"PUT /v1/kv/%sraftctl/lock HTTP/1.1\r\nhost: testserver\r\ncontent-length: 0\r\nauthorization: Bearer %s\r\n\r\n"
    )
    tokens = (
        Token(role, name, hashlib.sha256(name.encode()).digest()) for role, name in ((Role.WRITE, "w"), (Role.OPERATE, "o"))
    )
    node.security = Security(hosts=frozenset({"testserver"}), tokens=tuple(tokens))
    for name in ("w", "o"):
        lane.context.authentication.admit(node.security, f"Bearer {name}".encode(), "", Role.READ)
    assert lane.find(request % (b"", b"w"), 0) is None
    assert lane.find(request % (b"my-", b"w"), 0).key == b"my-raftctl/lock"
    assert lane.find(request % (b"", b"o"), 0).key == b"raftctl/lock"


def test_a_header_block_that_was_admitted_is_not_admitted_under_other_rules(node, lane):
    assert lane.find(GET, 0) is not None
    node.security = Security(hosts=frozenset({"elsewhere"}))
    assert lane.find(GET, 0) is None


def test_a_request_for_another_cluster_goes_the_long_way(node, lane):
    meant = GET.replace(b"\r\n\r\n", b"\r\nX-Raft-Cluster: %b\r\n\r\n" % node.cluster_id.encode())
    assert lane.find(meant, 0).key == b"key"
    node.cluster_id = "d" * 32
    assert lane.find(meant, 0) is None


def test_as_many_header_blocks_are_remembered_as_there_may_be(lane, monkeypatch):
    monkeypatch.setattr(fast_heads, "HEADS_MAX", 3)
    for number in range(10):
        for _ in range(fast_heads.SAMPLED_EVERY + 1):
            assert lane.find(GET.replace(b"\r\n\r\n", b"\r\nContent-Type: a/%d\r\n\r\n" % number), 0) is not None
        assert max(len(lane._heads.recent), len(lane._heads._used), len(lane._heads._constant)) <= 3


def test_a_new_request_id_in_each_request_displaces_no_other_client(lane):
    steady = GET.replace(b"\r\n\r\n", b"\r\nUser-Agent: steady\r\n\r\n")
    for number in range(2 * fast_heads.HEADS_MAX):
        assert lane.find(GET.replace(b"\r\n\r\n", b"\r\nX-Request-Id: %d\r\n\r\n" % number), 0) is not None
        assert lane.find(steady, 0) is not None
    assert len(lane._heads._used) == 1
    assert b"steady" in b"".join(list(lane._heads.recent)[:2])


@pytest.mark.parametrize(
    "line", [b"Idempotency-Key: %d", b'If-Match: "%d"', b"X-Forwarded-For: 10.0.0.%d", b"Content-Length: %d"]
)
def test_values_that_vary_make_no_client_parse_its_headers_again(node, lane, monkeypatch, line):
    node.security = Security(node.security.hosts, trusted_proxies=(ip_network("127.0.0.1"),))
    monkeypatch.setattr(fast_heads, "HEADS_MAX", 3)
    other = GET.replace(b"localhost", b"testserver")
    assert None not in (lane.find(other, 0), lane.find(PUT, 0))
    monkeypatch.setattr(Security, "answers_for", None)  # parsing would call it
    for number in range(10):
        lines = line % number + (b"" if b"Length" in line else b"\r\nContent-Length: 1")
        assert lane.find(PUT.replace(b"Content-Length: 1", lines), 0, "127.0.0.1") is not None
    assert lane.find(other, 0) is not None


# --- the same answers -----------------------------------------------------------------------------


async def test_a_write_and_a_read_are_answered_alike(two):
    replies = await two.alike(PUT + GET + GET.replace(b"/key", b"/absent"), 3)
    assert replies.count(b"HTTP/1.1 200 OK") == 2
    assert replies.count(b'"code":"key_not_found"') == 1


async def test_a_request_for_another_cluster_is_refused_alike(two):
    meant = PUT.replace(b"\r\n\r\n", b"\r\nX-Raft-Cluster: other\r\n\r\n")
    replies = await two.alike(meant, 1)
    assert b'"code":"other_cluster"' in replies


@pytest.mark.parametrize("value", [b"", b"%d%b", b"\r\n\r\n", bytes(range(256)), b"v" * 60_000])
async def test_any_value_is_read_alike(two, value):
    put = PUT.replace(b"Length: 1\r\n\r\nv", b"Length: %d\r\n\r\n%b" % (len(value), value))
    replies = await two.alike(put + GET, 2)
    assert replies.endswith(b"\r\n\r\n" + value)


async def test_reads_are_counted_alike(two):
    await two.alike(PUT + GET + GET + GET.replace(b"/key", b"/absent"), 4)
    counts = [endpoint.server.app.context.requests for endpoint in two]
    assert counts[0] == counts[1]
    assert counts[0]["GET", ITEM, 200] == 2


@pytest.mark.parametrize(
    "code", [RefusalCode.NOT_LEADER, RefusalCode.OVERLOADED, RefusalCode.OUTCOME_UNKNOWN, RefusalCode.BLANK]
)
async def test_a_refusal_is_worded_alike(two, code):
    for endpoint in two:
        endpoint.node.raft.write_answer = endpoint.node.raft.read_answer = refused(code)
    read = GET.replace(b"/key", b"/key?consistency=lease") if code is RefusalCode.NOT_LEADER else GET
    replies = await two.alike(PUT + read, 2)
    assert b"HTTP/1.1 200" not in replies


async def test_a_stopped_engine_is_reported_alike(two):
    for endpoint in two:
        await endpoint.node.stop_raft()
    replies = await two.alike(PUT + GET + GET.replace(b"/key", b"/key?consistency=stale"), 3)
    assert replies.count(b'"code":"raft_stopped"') == 3


async def test_a_failed_engine_is_reported_alike(two):
    for endpoint in two:
        endpoint.node.fail("the disk is full")
    replies = await two.alike(PUT + GET + GET.replace(b"/key", b"/key?consistency=stale"), 3)
    assert replies.count(b'"detail":"the disk is full"') == 3


async def test_requests_of_both_kinds_on_one_connection_are_answered_in_order(two):
    status = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
    replies = await two.alike(PUT + PUT + status + GET + status + status + PUT + GET, 8)
    assert replies.count(b"HTTP/1.1 200 OK") == 8


async def test_a_read_waits_for_the_write_before_it_on_its_connection(endpoint):
    raft = endpoint.node.raft
    waiting = []
    submitted = asyncio.Event()
    raft.submit_write = lambda data, done: waiting.append((data, done)) or submitted.set() or 1
    replies = asyncio.create_task(_replies(endpoint.port, PUT + GET, 2, 0))
    await submitted.wait()
    data, done = waiting.pop()
    done(raft.apply(data))
    assert (await replies).endswith(b"\r\n\r\nv")


@pytest.mark.parametrize("chunk", [1, 7, 40])
async def test_requests_in_pieces_are_answered_like_whole_ones(two, chunk):
    data = PUT + b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n" + GET
    replies = await two.alike(data, 3, chunk)
    assert replies.count(b"HTTP/1.1 200 OK") == 3


async def test_more_requests_than_one_connection_may_have_under_way_are_all_answered(two, monkeypatch):
    monkeypatch.setattr(connection, "SLOTS_MAX", 4)
    await two.alike(PUT * 50, 50)


texts = st.text(st.characters(min_codepoint=32, max_codepoint=255), max_size=12)
lines = st.one_of(
    st.sampled_from(
        [
            "Host: localhost",
            "host: 127.0.0.1",
            "Host: elsewhere",
            "Content-Length: 2",
            "Content-Length: 0",
            "Content-Type: text/plain",
            "Accept: */*",
            "User-Agent: x",
            "Connection: keep-alive",
            "Connection: close",
            'If-Match: "1"',
            "If-None-Match: *",
            "Idempotency-Key: a",
            "Authorization: Bearer x",
            "Origin: null",
        ]
    ),
    st.tuples(texts, texts).map(": ".join),
)


@pytest.mark.slow
@settings(
    max_examples=examples(200),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    method=st.sampled_from(["PUT", "GET", "HEAD", "DELETE", "PUT "]),
    target=st.one_of(
        st.sampled_from(
            ["/v1/kv/key", "/v1/kv/a/b", "/v1/kv/%41", "/v1/kv/key?consistency=stale", "/v1/kv/key?consistency=x", "/v1/kv"]
        ),
        texts.map(lambda text: "/v1/kv/" + text),
    ),
    version=st.sampled_from(["HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.0", "HTTP/2"]),
    head=st.lists(lines, max_size=5),
)
async def test_whatever_comes_is_answered_alike(two, method, target, version, head):
    request = "\r\n".join([f"{method} {target} {version}", "Host: localhost", *head]).encode("latin-1") + b"\r\n\r\n"
    if head.count("Content-Length: 2") == 1:
        request += b"vv"
    end = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    await two.alike(request + end, 99)


# --- time and the end -----------------------------------------------------------------------------


@pytest.mark.slow
async def test_a_write_that_is_never_answered_ends_as_unknown(endpoint, monkeypatch):
    monkeypatch.setattr(connection, "DEFAULT_WAIT_S", -1.0)
    endpoint.node.raft.write_answer = "never"
    reply = await _replies(endpoint.port, PUT, 1, 0)
    assert b"HTTP/1.1 504 " in reply
    assert b'"code":"outcome_unknown"' in reply
    assert endpoint.node.raft.forgotten == [1]


@pytest.mark.slow
async def test_a_write_for_which_there_was_no_room_in_time_was_not_accepted(endpoint, monkeypatch):
    monkeypatch.setattr(connection, "DEFAULT_WAIT_S", -1.0)
    raft = endpoint.node.raft
    raft.write_answer, raft.takes_writes = "never", False
    assert b'"code":"overloaded"' in await _replies(endpoint.port, PUT, 1, 0)


@pytest.mark.slow
async def test_an_unconfirmed_read_ends_with_its_timeout(endpoint, monkeypatch):
    monkeypatch.setattr(connection, "DEFAULT_WAIT_S", -1.0)
    endpoint.node.raft.read_answer = "never"
    assert b'"code":"timed_out"' in await _replies(endpoint.port, GET, 1, 0)


@pytest.mark.slow
async def test_a_client_that_disconnects_is_forgotten(endpoint, monkeypatch):
    monkeypatch.setattr(connection, "HALF_CLOSED_S", 0.0)
    raft = endpoint.node.raft
    submitted, forgotten = asyncio.Event(), asyncio.Event()
    raft.submit_write = lambda data, done: submitted.set() or 7
    raft.forget = lambda ticket: forgotten.set() if ticket == 7 else None
    _, writer = await asyncio.open_connection("127.0.0.1", endpoint.port)
    writer.write(PUT)
    await submitted.wait()
    writer.close()
    async with asyncio.timeout(120):
        await forgotten.wait()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("submit", "sent", "code"), [("submit_write", PUT, b"outcome_unknown"), ("submit_read", GET, b"shutting_down")]
)
async def test_a_stopping_endpoint_answers_a_waiting_client(endpoint, node, monkeypatch, submit, sent, code):
    submitted = asyncio.Event()
    monkeypatch.setattr(node.raft, submit, lambda *_: submitted.set() or 1)
    waiting = asyncio.create_task(_replies(endpoint.port, sent, 1, 0))
    await submitted.wait()
    await endpoint.server.stop()
    assert b'"code":"%b"' % code in await waiting


@pytest.mark.slow
async def test_an_idle_connection_is_closed(endpoint, monkeypatch):
    async with endpoint.connect() as (reader, writer):
        writer.write(PUT)
        assert (await read_reply(reader)).status == 200
        monkeypatch.setattr(connection, "KEEP_ALIVE_S", -1.0)
        assert await reader.read() == b""


async def test_a_stopping_endpoint_answers_every_held_request_that_is_answered_at_once(endpoint, node, monkeypatch):
    writes = asyncio.Queue()
    monkeypatch.setattr(node.raft, "submit_write", lambda *write: writes.put_nowait(write) or 1)
    waiting = asyncio.create_task(_replies(endpoint.port, PUT + GET.replace(b" HTTP", b"?consistency=stale HTTP") * 2, 3, 0))
    data, done = await writes.get()
    shutdown = connection.Connection.shutdown
    monkeypatch.setattr(connection.Connection, "shutdown", lambda self: (shutdown(self), done(node.raft.apply(data))))
    await endpoint.server.stop()
    assert (await waiting).count(b"HTTP/1.1 200 OK") == 3
