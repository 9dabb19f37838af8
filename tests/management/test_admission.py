"""Which clients may connect, and how much their requests may occupy."""

from __future__ import annotations

import logging

import pytest

from raft_engine.management import admission
from raft_engine.management.admission import Admission, Bodies, connections_max, reserved
from raft_engine.management.protocol.problems import ProblemError
from tests.management.wire import read_reply, request, until

GET = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
FAST = b"GET /v1/kv/k?consistency=stale HTTP/1.1\r\nHost: localhost\r\n\r\n"
BUSY = float("inf")


class FakeClient:
    def __init__(self, idle_since: float = BUSY, descriptor: int = 50, host: str = "", *, is_silent: bool = False) -> None:
        self.host = host or f"10.0.0.{id(self)}"
        self.is_silent = is_silent
        self.idle_since = idle_since
        self.descriptor = descriptor
        self.is_closed = False

    def close_idle(self) -> None:
        self.is_closed = True
        self.idle_since = BUSY


@pytest.fixture(autouse=True)
def descriptors(monkeypatch):
    monkeypatch.setattr(admission, "descriptors_max", lambda: 1024)


def admit(clients: list[FakeClient], client: FakeClient, now: float = 100.0) -> None:
    clients.append(client)
    Admission(clients, Bodies()).admit(client, now)


@pytest.mark.parametrize(
    ("descriptors", "clients"), [(64, 16), (256, 64), (512, 128), (1024, 640), (4096, 3712), (2**31, 4096)]
)
def test_the_node_keeps_descriptors_for_itself(descriptors, clients):
    assert connections_max(descriptors) == clients
    assert reserved(descriptors) > 0


def test_as_many_clients_are_admitted_as_there_are_descriptors_for():
    clients = [FakeClient() for _ in range(639)]
    admit(clients, FakeClient())
    with pytest.raises(ProblemError, match="640 connections") as caught:
        admit(clients, FakeClient())
    assert caught.value.code == "too_many_connections"


def test_what_else_the_process_has_open_counts_too():
    admit([], FakeClient(descriptor=639))
    with pytest.raises(ProblemError):
        admit([], FakeClient(descriptor=640))


def test_the_clients_that_are_idle_longest_make_room():
    clients = [FakeClient(idle_since=50.0 + number) for number in range(30)] + [FakeClient() for _ in range(610)]
    gate = Admission(clients, Bodies())
    for _ in range(3):
        clients.append(FakeClient())
        gate.admit(clients[-1], 100.0)
    assert [number for number, client in enumerate(clients) if client.is_closed] == [0, 1, 2]


def test_a_client_that_was_used_since_it_was_found_idle_stays():
    clients = [FakeClient(idle_since=50.0), FakeClient(idle_since=51.0)] + [FakeClient() for _ in range(639)]
    gate = Admission(clients, Bodies())
    gate.admit(clients[-1], 100.0)
    clients[1].idle_since = 99.0
    with pytest.raises(ProblemError):
        gate.admit(clients[-1], 100.0)


def test_a_client_that_was_just_used_is_not_idle():
    clients = [FakeClient(idle_since=91.0) for _ in range(640)]
    with pytest.raises(ProblemError):
        admit(clients, FakeClient())


def test_silent_clients_make_room_before_those_that_are_idle():
    silent = [FakeClient(idle_since=98.0 + number / 1000, is_silent=True) for number in range(300)]
    clients = [FakeClient(idle_since=20.0) for _ in range(340)] + silent
    gate = Admission(clients, Bodies())
    for _ in range(3):
        clients.append(FakeClient())
        gate.admit(clients[-1], 100.0)
    assert silent[:3] == [client for client in clients if client.is_closed]


def test_an_address_with_a_quarter_of_all_connections_makes_room_sooner():
    others = [FakeClient(idle_since=95.0) for _ in range(400)]
    crowd = [FakeClient(idle_since=96.0, host="192.0.2.1") for _ in range(240)]
    admit([*others, *crowd], FakeClient())
    assert [crowd[0]] == [client for client in [*others, *crowd] if client.is_closed]


def test_the_log_names_limit_and_remedy_once(caplog):
    clients = [FakeClient() for _ in range(641)]
    gate = Admission(clients, Bodies())
    for _ in range(3):
        with pytest.raises(ProblemError):
            gate.admit(clients[-1], 100.0)
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    assert "may have 1024 open files, and 384 are kept for the node" in caplog.text
    assert "LimitNOFILE=" in caplog.text


# --- on real sockets ------------------------------------------------------------------------------


@pytest.mark.parametrize("first", [GET, FAST, request("PUT", "/v1/kv/k", b"v").replace(b"Connection: close\r\n", b"")])
async def test_an_idle_connection_makes_room_for_a_new_one(endpoint, monkeypatch, first):
    monkeypatch.setattr(admission, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(admission, "IDLE_S", 0.0)
    async with endpoint.connect() as (reader, writer):
        writer.write(first)
        await read_reply(reader)
        [reply] = await endpoint.talk([GET], ["GET"])
        assert reply.status == 200
        assert await reader.read() == b""


async def test_a_connection_with_a_request_under_way_is_not_idle(endpoint, monkeypatch):
    monkeypatch.setattr(admission, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(admission, "IDLE_S", 0.0)
    async with endpoint.connect() as (reader, writer):
        writer.write(GET)
        await read_reply(reader)
        writer.write(GET[:20])
        [connection] = endpoint.server._server.server_state.connections
        await until(lambda: connection.is_parsing)
        [refused] = await endpoint.talk([], ["GET"])
        assert refused.problem == "too_many_connections"
        writer.write(GET[20:])
        assert (await read_reply(reader)).status == 200


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_bodies_that_would_occupy_too_much_together_are_refused(endpoint, monkeypatch, is_chunked):
    monkeypatch.setattr(admission, "BODIES_BYTES_MAX", 150_000)
    value = b"v" * 100_000
    framing = b"Transfer-Encoding: chunked\r\n\r\n186a0\r\n" if is_chunked else b"Content-Length: 100000\r\n\r\n"
    put = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n" + framing + value + (b"\r\n0\r\n\r\n" if is_chunked else b"")
    async with endpoint.connect() as (reader, writer):
        writer.write(put[:-1000])
        bodies = endpoint.server.app.context.bodies
        await until(lambda: bodies.held_bytes > 50_000)
        replies = await endpoint.talk([put, GET], ["PUT", "GET"])
        assert (replies[0].status, replies[0].problem, replies[0].headers["retry-after"]) == (503, "overloaded", "1")
        assert replies[1].status == 200, "the connection goes on behind the refused body"
        writer.write(put[-1000:])
        assert (await read_reply(reader)).status == 200
        assert endpoint.node.store.get(b"k") == (value, 13)
        assert bodies.held_bytes == 0


async def test_the_beginnings_of_plain_writes_count_too(endpoint, monkeypatch):
    monkeypatch.setattr(admission, "BODIES_BYTES_MAX", 50_000)
    put = b"PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 40000\r\n\r\n" + b"v" * 40_000
    async with endpoint.connect() as (_, writer):
        writer.write(put[:-1])
        bodies = endpoint.server.app.context.bodies
        await until(lambda: bodies.held_bytes == len(put) - 1)
        [reply] = await endpoint.talk([put[:-1]], ["PUT"])
        assert (reply.status, reply.problem) == (503, "overloaded")
        writer.close()
        await until(lambda: not bodies.held_bytes)
