"""Large replies share a budget of memory, however many clients ask and however they read."""

from __future__ import annotations

import asyncio
import base64
import json
import random
import socket
import tracemalloc
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from raft_engine.kv.commands import Put, encode_operations, encode_put
from raft_engine.management import admission, large_replies
from raft_engine.management.http import connection, flow, server
from raft_engine.management.http.lingering_close import LingeringTransport
from raft_engine.management.large_replies import AsgiOutlet, ReplyBudget
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Reply
from raft_engine.management.routes import encoded_changes
from tests.management.wire import read_reply, request, until

VALUE = random.Random(1).randbytes(400_000)
CHANGES = "/v1/changes?after_revision=12"
READS = ["/v1/kv/{}?wait=1m", "/v1/kv?prefix={}", "/v1/kv?prefix={}&packed=rows"]


def get(path: str) -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()


def values_in(body: bytes) -> list[bytes]:
    return [base64.b64decode(change["value_base64"]) for change in json.loads(body)["changes"]]


@pytest.fixture
def context(endpoint):
    for key in (b"a", b"b", b"c"):
        endpoint.node.raft.apply(encode_put(key, key + VALUE))
    return endpoint.server.app.context


class Stalled:
    """A client that has sent requests, and reads nothing until `rest`."""

    def __init__(self, port: int, data: bytes) -> None:
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 * 1024)
        self.socket.connect(("127.0.0.1", port))
        self.socket.sendall(data)
        self.socket.setblocking(False)

    async def rest(self) -> asyncio.StreamReader:
        """Read until the server closes the connection."""
        reader = asyncio.StreamReader()
        with suppress(ConnectionResetError):
            while data := await asyncio.get_running_loop().sock_recv(self.socket, 2**20):
                reader.feed_data(data)
        reader.feed_eof()
        return reader

    async def reply(self):
        return await read_reply(await self.rest())


@pytest.fixture
def stall(endpoint):
    clients = []

    def start(path: str, before: bytes = b"") -> Stalled:
        clients.append(Stalled(endpoint.port, before + request("GET", path)))
        return clients[-1]

    yield start
    for client in clients:
        client.socket.close()


@pytest.fixture
def peak_bytes():
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/changes?after_revision={after}", *(path.format("a") for path in READS)])
async def test_a_crowd_that_does_not_read_shares_one_copy(context, stall, http, peak_bytes, monkeypatch, path):
    monkeypatch.setattr(admission, "UNSENT_BYTES_MAX", 2**20)
    crowd = [stall(path.format(after=12 + number % 3)) for number in range(60)]
    await until(lambda: len(context.poll_replies.blocked) + len(context.read_replies.blocked) == len(crowd))
    assert peak_bytes() < len(crowd) * len(VALUE) * 0.6
    assert (await http.get(path.format(after=12))).content == (await crowd[0].reply()).body
    for client in crowd:
        client.socket.close()
    await until(lambda: context.poll_replies.held_bytes + context.read_replies.held_bytes == 0)


@pytest.mark.parametrize("path", ["/v1/changes?key={}&after_revision=15&wait=1m", "/v1/kv/{}?wait=1m"])
async def test_a_woken_poll_displaces_the_client_that_is_blocked_longest(context, stall, node, monkeypatch, path):
    monkeypatch.setattr(large_replies, "STALLED_S", 3600)
    context.poll_replies.bytes_max = 1_100_000
    clients = {key: stall(path.format(key)) for key in "xyz"}
    await until(lambda: len(context.watchers.feed()._by_key) == 3)
    for key in clients:
        before = set(context.poll_replies.blocked)
        node.raft.apply(encode_put(key.encode(), key.encode() + VALUE))
        await until(lambda before=before: context.poll_replies.blocked.keys() - before)
    assert [(await clients[key].reply()).status for key in "yz"] == [200, 200]
    with pytest.raises(asyncio.IncompleteReadError):
        await clients["x"].reply()


@pytest.mark.slow
async def test_a_batch_that_exceeds_the_budget_arrives_whole(context, http, node):
    context.poll_replies.bytes_max = 1000
    node.raft.apply(encode_operations([Put(b"x", VALUE), Put(b"y", b""), Put(b"z", VALUE)]))
    assert values_in((await http.get("/v1/changes?after_revision=15")).content) == [VALUE, b"", VALUE]


@pytest.mark.parametrize("path", READS)
class TestReadsThatDiffer:
    @pytest.fixture
    async def first(self, context, stall, monkeypatch, path):
        """A client whose reply fills the budget."""
        monkeypatch.setattr(large_replies, "STALLED_S", 3600)
        context.read_replies.bytes_max = 600_000
        client = stall(path.format("a"))
        await until(lambda: context.read_replies.blocked)
        return client

    async def test_they_wait_for_a_client_that_reads(self, context, stall, first, path):
        second = stall(path.format("b"))
        await until(context.read_replies._queue.locked)
        assert [(await client.reply()).status for client in (first, second)] == [200, 200]

    @pytest.mark.slow
    async def test_they_displace_a_client_that_has_stalled(self, http, first, monkeypatch, path):
        monkeypatch.setattr(large_replies, "STALLED_S", 0.01)
        assert (await http.get(path.format("b"))).status_code == 200
        with pytest.raises(asyncio.IncompleteReadError):
            await first.reply()

    @pytest.mark.slow
    @pytest.mark.usefixtures("first")
    async def test_only_they_are_refused_without_room(self, http, node, monkeypatch, path):
        monkeypatch.setattr(large_replies, "ROOM_WITHIN_S", 0.01)
        assert (await http.get(path.format("b"))).json()["code"] == "overloaded"
        assert (await http.get(path.format("a"))).status_code == 200
        node.raft.apply(encode_put(b"small", b"v"))
        for other in (path.format("small"), CHANGES):
            assert (await http.get(other)).status_code == 200

    @pytest.mark.slow
    @pytest.mark.usefixtures("first")
    async def test_they_wait_no_longer_than_their_timeout(self, http, monkeypatch, path):
        monkeypatch.setattr(large_replies, "ROOM_WITHIN_S", 3600)
        monkeypatch.setattr("raft_engine.management.routes.kv._timeout_s", lambda _: 3600)  # that of the quorum
        assert (await http.get(path.format("b") + "&timeout=1ms")).json()["code"] == "overloaded"

    @pytest.mark.slow
    @pytest.mark.usefixtures("first")
    async def test_a_short_one_passes_those_that_wait(self, context, stall, http, node, path):
        stall(path.format("b"))
        await until(context.read_replies._queue.locked)
        node.raft.apply(encode_put(b"short", VALUE[:40_000]))
        assert (await http.get(path.format("short") + "&timeout=10m")).status_code == 200
        assert context.read_replies._queue.locked()


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(large_replies, "time", clock)
    return clock


@pytest.mark.usefixtures("clock")
async def test_clients_get_less_time_only_while_many_stall():
    async def blocked_for(blocked_s, mark):
        _, body = await budget.hold_in_turn(AsyncMock(return_value=Reply(200, mark + VALUE)), budget.ticket("", None))
        budget.blocked[body] = -blocked_s
        return body

    budget = ReplyBudget(600_000)
    first = await blocked_for(1, b"a")
    queue = asyncio.gather(blocked_for(1, b"b"), blocked_for(1, b"c"))
    await until(budget._queue.locked)
    assert first.parts
    budget.blocked[first] = -large_replies.STALLED_S
    budget._freed.set()
    second, third = await queue
    assert not second.parts
    later = asyncio.create_task(blocked_for(0, b"d"))
    await until(lambda: budget._queue.locked() or later.done())
    assert third.parts
    later.cancel()


class TestBesideAStalledCrowd:
    """The budget has room for twelve replies from the queue, and for three that pass."""

    @pytest.fixture
    def budget(self, monkeypatch):
        monkeypatch.setattr(large_replies, "SHORT_BYTES_MAX", 0)
        return ReplyBudget(16 * 401_000)

    async def ask(self, budget, credential="crowd", peer=("host", 0)):
        """Return the body of a reply that differs from all others, or None if it would have to wait."""
        ticket = budget.ticket(credential, peer)
        with suppress(ProblemError):
            return (await budget.hold_in_turn(AsyncMock(return_value=Reply(200, b"%d" % ticket.number + VALUE)), ticket, 0))[
                1
            ]

    async def fill(self, budget):
        bodies = [await self.ask(budget) for _ in range(13)]
        assert bodies.pop() is None
        return bodies

    @pytest.mark.parametrize("other", [{"credential": "shop"}, {"peer": ("elsewhere", 0)}, {"peer": ("host", 1)}])
    async def test_another_client_or_a_known_reader_passes_with_one_reply_at_a_time(self, budget, other):
        read = await self.ask(budget, peer=("host", 1))
        await read.send(AsgiOutlet(AsyncMock()))
        read.release()
        await self.fill(budget)
        for _ in range(5):
            body = await self.ask(budget, **other)
            assert await self.ask(budget, **other) is None
            body.release()

    async def test_those_that_pass_leave_room_for_short_replies(self, budget):
        await self.fill(budget)
        assert [bool(await self.ask(budget, name)) for name in "abcd"] == [True, True, True, False]

    @pytest.mark.usefixtures("clock")
    @pytest.mark.parametrize(
        ("was_queued", "others", "stays"), [(False, "abc", True), (True, "", True), (True, "abc", False)]
    )
    async def test_a_slow_reader_keeps_its_time_unless_it_is_like_those_that_stall(self, budget, was_queued, others, stays):
        queued = (await self.fill(budget))[:2]
        slow = await self.ask(budget, "shop")
        slow.was_queued = was_queued
        budget.blocked[slow] = -1.5
        for body in queued:
            body.was_queued = True
            budget.blocked[body] = -1
        budget._stalled_bytes = budget.bytes_max
        budget._stalled_clients = {queued[0].client, *others}
        assert await self.ask(budget)
        assert bool(slow.parts) == stays


@pytest.mark.parametrize(("piece_s", "stalls"), [(0.5, True), (0.05, False)])
async def test_a_trickle_of_small_pieces_counts_as_a_stall(clock, monkeypatch, piece_s, stalls):
    async def take(_message):
        clock.now += piece_s
        blocked_s.append(clock.now - budget.blocked[body])

    monkeypatch.setattr(large_replies, "CROWD", 0)
    blocked_s = []
    budget = ReplyBudget(2**20)
    body = budget.hold([VALUE])
    await body.send(AsgiOutlet(take))
    assert (max(blocked_s) >= large_replies.STALLED_S) == stalls


async def test_requests_behind_polls_share_a_limit(context, stall, endpoint, node, monkeypatch):
    monkeypatch.setattr(admission, "PIPELINED_BYTES_MAX", 60_000)
    served = endpoint.server._server

    async def pipeline():
        client = stall("/livez", get("/v1/kv/x?wait=10m") + get("/livez") * 9)
        clients.append(client)
        await until(lambda: sum(bool(one.presence.on_leave) for one in served.server_state.connections) == len(clients))
        connection._check_all(served.server_state.connections, 0)

    endpoint.server._sweeping.cancel()
    clients = []
    await pipeline()
    await pipeline()
    write = Mock(side_effect=LingeringTransport.write)
    monkeypatch.setattr(LingeringTransport, "write", lambda *arguments: write(*arguments))  # noqa: PLW0108 (binds self)
    await until(lambda: context.watchers.count == 1)
    write.assert_not_called()  # uvloop raises an error for a write to a closed connection
    node.raft.apply(encode_put(b"x", b""))
    assert [(await (await client.rest()).read()).count(b"HTTP/1.1 200") for client in clients] == [11, 0]
    assert served._admission._pipelined_bytes == 0


@pytest.mark.usefixtures("context")
@pytest.mark.parametrize(("cache_bytes", "decodings"), [(2**21, 3), (2**20, 5)])
async def test_polls_of_the_same_keys_share_the_encodings_that_fit(client, monkeypatch, cache_bytes, decodings):
    monkeypatch.setattr(encoded_changes, "CACHE_BYTES_MAX", cache_bytes)
    monkeypatch.setattr(encoded_changes, "changes_in", decode := Mock(wraps=encoded_changes.changes_in))
    first, second = [values_in((await client.get(f"/v1/changes?after_revision={after}")).content) for after in (12, 13)]
    assert (second, decode.call_count) == (first[1:], decodings)
    assert values_in((await client.get(CHANGES + "&key=b")).content) == [b"b" + VALUE]


@pytest.mark.usefixtures("context")
async def test_a_quiet_node_keeps_no_encoding(app, client, monkeypatch):
    monkeypatch.setattr(encoded_changes, "CACHE_S", 0.001)
    assert len(values_in((await client.get(CHANGES)).content)) == 3
    await until(lambda: not app._key_values._changes._cache.held_bytes)


async def test_a_half_closed_client_gets_its_whole_reply_however_late(context, stall, endpoint):
    client = stall(CHANGES)
    await until(lambda: context.poll_replies.blocked)
    client.socket.shutdown(socket.SHUT_WR)
    (served,) = endpoint.server._server.server_state.connections
    await until(lambda: served.has_ended)
    served.check_timeouts(served.loop.time() + 2 * connection.HALF_CLOSED_S)
    assert len(values_in((await client.reply()).body)) == 3


@pytest.mark.slow
async def test_pipelined_replies_keep_their_order(context, stall):
    earlier = get(CHANGES) + get("/v1/kv/a") + get(CHANGES).replace(b"GET", b"HEAD") + get("/livez") * 200
    reader = await stall(CHANGES, earlier).rest()
    first, value, head, *_, last = [await read_reply(reader, method) for method in ["GET", "GET", "HEAD", *["GET"] * 201]]
    assert (first.body, value.body, int(head.headers["content-length"])) == (last.body, b"a" + VALUE, len(last.body))
    assert context.poll_replies.held_bytes == 0


@pytest.mark.slow
async def test_a_stop_puts_no_error_into_a_begun_reply(context, stall, endpoint, monkeypatch):
    monkeypatch.setattr(server, "GRACE_S", 0)
    client = stall(CHANGES)
    await until(lambda: context.poll_replies.blocked)
    await endpoint.server.stop()
    assert (await (await client.rest()).read()).count(b"HTTP/1.1 ") == 1
    assert context.poll_replies.held_bytes == 0


@pytest.mark.slow
@pytest.mark.usefixtures("context")
async def test_a_mounted_endpoint_sends_the_same_body(client, http):
    body = (await client.get(CHANGES)).content
    assert body == (await http.get(CHANGES)).content
    assert values_in(body) == [b"a" + VALUE, b"b" + VALUE, b"c" + VALUE]


async def test_similar_parts_are_never_confused_however_they_are_cut(monkeypatch):
    async def collect(pieces, message):
        pieces.append(message["body"])

    chance = random.Random(1)
    similar = [b",", *(bytes(200) + bytes([middle]) + bytes(200) for middle in range(4))]
    budget = ReplyBudget(2**20)
    held = []
    for turn in range(105):
        if turn < 100:
            parts = chance.choices(similar, k=chance.randint(1, 3))
            held.append((b"".join(parts), budget.hold(parts)))
        if turn >= 5:
            monkeypatch.setattr(large_replies, "PIECE_BYTES", chance.randint(100, 900))
            expected, body = held.pop(chance.randrange(len(held)))
            pieces = []
            await body.send(AsgiOutlet(partial(collect, pieces)))
            body.release()
            assert b"".join(pieces) == expected
    assert budget.held_bytes == 0


@pytest.mark.parametrize(("stalled_s", "status"), [(0, 200), (3600, 503)])
async def test_only_a_stalled_client_gives_its_connection_to_a_new_one(context, stall, monkeypatch, stalled_s, status):
    monkeypatch.setattr(admission, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(admission, "IDLE_S", 0)
    monkeypatch.setattr(connection, "STALLED_S", stalled_s)
    stall(CHANGES)
    await until(lambda: context.poll_replies.blocked)
    assert (await stall("/livez").reply()).status == status
    await until(lambda: bool(context.poll_replies.held_bytes) == bool(stalled_s))


@pytest.mark.slow
@pytest.mark.usefixtures("context")
async def test_a_python_without_the_socket_option_s_name_sends_large_replies(http, monkeypatch):
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    assert len(values_in((await http.get(CHANGES)).content)) == 3


async def test_the_kernel_s_limit_ends_when_it_slows_another_reply(context, stall, endpoint):
    client = stall("/v1/kv/b", get(CHANGES) + get("/v1/kv/a") * 50)
    await until(lambda: context.poll_replies.blocked)
    (served,) = endpoint.server._server.server_state.connections
    limit = partial(served.socket.get_extra_info("socket").getsockopt, socket.IPPROTO_TCP, flow._TCP_NOTSENT_LOWAT)
    assert limit() == flow.KERNEL_UNSENT_BYTES
    while context.poll_replies.held_bytes:
        await asyncio.get_running_loop().sock_recv(client.socket, 2**20)
    await until(lambda: not limit())
