"""TLS below a protocol: the data is the same however it is cut, failures reach both sides, and a
port survives clients that never finish.
"""

from __future__ import annotations

import asyncio
import math
import random
import socket
import ssl
from itertools import pairwise

import pytest
import pytest_asyncio

from raft_engine.common.tls import client_context, explain, read_credentials, server_context
from raft_engine.transport import handshake_scheduler, tls_port
from raft_engine.transport.accept_loop import Acceptor
from raft_engine.transport.tls import TlsLayer
from raft_engine.transport.tls_port import PortTls, TlsPort, speaks_tls
from tests.certificates import DAY, Authority
from tests.polling import DEADLINE_S, until

REFUSAL = b"use TLS"


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    made = Authority(tmp_path_factory.mktemp("ca"))
    made.node(1)
    made.client("alice")
    made.client("late", begins=-9 * DAY, ends=-DAY)
    return made


def files(authority, name: str):
    return read_credentials(authority.folder / f"{name}.crt", authority.folder / f"{name}.key", authority.file)


class Echo(asyncio.Protocol):
    """Sends everything back, and ends when the client does."""

    def __init__(self, port) -> None:
        self.port = port

    def connection_made(self, transport) -> None:
        self.transport = transport
        self.port.open.add(self)

    def data_received(self, data) -> None:
        self.transport.write(data)

    def connection_lost(self, exc) -> None:
        self.port.open.discard(self)
        self.port.lost.put_nowait(exc)


class Port:
    """A listening port that echoes."""

    def __init__(self, authority, *, clients=ssl.CERT_OPTIONAL, allows_plaintext=False) -> None:
        self.open: set[Echo] = set()
        self.lost: asyncio.Queue = asyncio.Queue()
        self.failures: asyncio.Queue = asyncio.Queue()
        self.tls = PortTls(server_context(files(authority, "node-1"), clients=clients), allows_plaintext)
        self.port = TlsPort(
            lambda: self.tls, lambda _begun: Echo(self), lambda: REFUSAL, lambda error, _: self.failures.put_nowait(error)
        )
        self.port.opening_s = DEADLINE_S
        self.acceptor = Acceptor(self.port.accept)

    async def start(self) -> None:
        self.address = await self.acceptor.start("127.0.0.1", 0)

    async def close(self) -> None:
        await self.acceptor.close()
        await self.port.close()
        for echo in list(self.open):
            echo.transport.abort()


@pytest_asyncio.fixture
async def listening(authority):
    """Start ports that are closed after the test."""
    ports = []

    async def start(**how) -> Port:
        ports.append(Port(authority, **how))
        await ports[-1].start()
        return ports[-1]

    async with asyncio.timeout(60):
        yield start
        for port in ports:
            await port.close()


class Client(asyncio.Protocol):
    """Collects what arrives."""

    def __init__(self) -> None:
        self.received = bytearray()
        self.lost: asyncio.Future = asyncio.get_running_loop().create_future()
        self.news = asyncio.Event()

    def connection_made(self, transport) -> None:
        self.transport = transport

    def data_received(self, data) -> None:
        self.received += data
        self.news.set()

    def eof_received(self) -> None:
        self.news.set()

    def connection_lost(self, exc) -> None:
        self.lost.set_result(exc)
        self.news.set()

    async def until(self, size: int) -> bytes:
        while len(self.received) < size and not self.lost.done():
            self.news.clear()
            await self.news.wait()
        return bytes(self.received)


async def connect(port: Port, context: ssl.SSLContext, wrap=lambda protocol: protocol) -> Client:
    """Connect with our layer."""
    loop = asyncio.get_running_loop()
    opened = loop.create_future()

    def make(_layer) -> Client:
        opened.set_result(Client())
        return opened.result()

    layer = TlsLayer(context, make, opened.set_exception, host="localhost")
    await loop.create_connection(lambda: wrap(layer), *port.address)
    return await opened


def context_of(authority, name: str | None = None) -> ssl.SSLContext:
    return client_context(files(authority, name) if name else read_credentials(None, None, authority.file))


class BytewiseLayer(asyncio.Protocol):
    """Passes the socket's data on byte by byte."""

    def __init__(self, inner) -> None:
        self.inner = inner

    def connection_made(self, transport) -> None:
        self.inner.connection_made(transport)

    def data_received(self, data) -> None:
        for position in range(len(data)):
            self.inner.data_received(data[position : position + 1])

    def eof_received(self):
        return self.inner.eof_received()

    def connection_lost(self, exc) -> None:
        self.inner.connection_lost(exc)


async def test_data_comes_back_unchanged_in_whatever_pieces_it_is_sent(listening, authority):
    client = await connect(await listening(), context_of(authority))
    whole = random.Random(1).randbytes(3_000_000)
    at = 0
    for size in (1, 16_383, 16_384, 16_385, 100_000, 0, len(whole)):
        client.transport.write(whole[at : at + size])
        at += size
    assert await client.until(len(whole)) == whole
    client.transport.close()


async def test_records_may_arrive_byte_by_byte(listening, authority):
    client = await connect(await listening(), context_of(authority), BytewiseLayer)
    client.transport.write(b"x" * 20_000)
    assert await client.until(20_000) == b"x" * 20_000
    client.transport.close()


async def test_the_event_loops_own_tls_is_understood(listening, authority):
    port = await listening()
    reader, writer = await asyncio.open_connection(*port.address, ssl=context_of(authority), server_hostname="localhost")
    writer.write(b"hello")
    assert await reader.readexactly(5) == b"hello"
    writer.close()
    assert await port.lost.get() is None


async def test_a_client_that_has_ended_still_gets_the_answer(listening, authority):
    port = await listening()
    client = await connect(port, context_of(authority))
    client.transport.write(b"last words")
    client.transport.write_eof()
    assert await client.until(10) == b"last words"
    assert await client.lost is None


async def test_the_client_learns_why_its_certificate_is_refused(listening, authority):
    """In TLS 1.3 its own handshake is complete by then."""
    port = await listening(clients=ssl.CERT_REQUIRED)
    for name, reason in {"client-late": "expired", None: "no_certificate"}.items():
        client = await connect(port, context_of(authority, name))
        client.transport.write(b"too early")
        error = await client.lost
        assert (explain(error, "it").reason, explain(error, "it").is_refusal) == (reason, True)
        assert explain(await port.failures.get(), "it").reason == reason


async def test_the_server_learns_why_its_certificate_is_refused(listening, authority, tmp_path):
    port = await listening()
    with pytest.raises(ssl.SSLCertVerificationError):
        await connect(port, context_of(Authority(tmp_path, "other")))
    assert explain(await port.failures.get(), "it").reason == "unknown_authority"


@pytest.mark.slow
async def test_after_300_failed_handshakes_a_good_client_gets_in_and_the_port_closes(listening, authority):
    port = await listening(clients=ssl.CERT_REQUIRED)
    noise = random.Random(2)
    unfinished = []
    for number in range(300):
        _, writer = await asyncio.open_connection(*port.address)
        writer.write(b"\x16\x03\x01" + noise.randbytes(number))
        if number % 3:
            writer.transport.abort()
        else:
            unfinished.append(writer)
    client = await connect(port, context_of(authority, "client-alice"))
    client.transport.write(b"hello")
    assert await client.until(5) == b"hello"
    await port.close()
    for writer in unfinished:
        writer.transport.abort()


async def say_hello(port, context) -> Client:
    """Begin a handshake, and leave it at that."""
    side = context.wrap_bio(ssl.MemoryBIO(), hello := ssl.MemoryBIO(), server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        side.do_handshake()
    _, client = await asyncio.get_running_loop().create_connection(Client, *port.address)
    client.transport.write(hello.read())
    return client


@pytest.mark.slow
async def test_stalled_handshakes_do_not_keep_others_waiting_for_ever(listening, authority):
    port = await listening()
    stalled = [await say_hello(port, context_of(authority)) for _ in range(24)]
    client = await connect(port, context_of(authority))
    client.transport.write(b"hello")
    assert await client.until(5) == b"hello"
    for other in stalled:
        other.transport.abort()


@pytest.mark.slow
async def test_a_crowd_gets_few_handshakes_at_first(listening, authority, monkeypatch):
    """Its program would complete all of them before it sends a request."""
    monkeypatch.setattr(handshake_scheduler, "SILENT_S", math.inf)
    monkeypatch.setattr(handshake_scheduler, "STALLED_S", math.inf)
    port = await listening()
    crowd = [await say_hello(port, context_of(authority)) for _ in range(20)]
    await asyncio.gather(*(client.news.wait() for client in crowd[: handshake_scheduler.FIRST]))
    for _ in range(100):  # turns of the event loop, in which the port could begin others
        await asyncio.sleep(0)
    assert [bool(client.received) for client in crowd].count(True) == handshake_scheduler.FIRST
    for client in crowd:
        client.transport.abort()


@pytest.mark.full
async def test_many_clients_at_once_all_get_in(listening, authority):
    port = await listening()
    context = context_of(authority)
    clients = await asyncio.gather(*(connect(port, context) for _ in range(100)))
    await until(lambda: len(port.open) == 100)  # in TLS 1.3 the client's handshake ends first
    for client in clients:
        client.transport.close()


@pytest.mark.slow
async def test_other_work_gets_a_turn_between_any_two_steps_of_handshakes(listening, authority, monkeypatch):
    loop, step, order = asyncio.get_running_loop(), tls_port._Arrival.step, []

    def recorded(arrival):
        order.append("handshake")
        step(arrival)

    def heartbeat():
        nonlocal due
        order.append("heartbeat")
        due = loop.call_soon(heartbeat)

    monkeypatch.setattr(tls_port._Arrival, "step", recorded)
    port, context, due = await listening(), context_of(authority), loop.call_soon(heartbeat)
    clients = await asyncio.gather(*(connect(port, context) for _ in range(16)))
    due.cancel()
    for client in clients:
        client.transport.close()
    assert order.count("handshake") >= 16
    assert ("handshake", "handshake") not in pairwise(order)


@pytest.mark.slow
async def test_clients_that_wait_for_their_turn_are_not_taken_for_silent_ones(listening, authority, monkeypatch):
    port = await listening()
    monkeypatch.setattr(port.port, "arrivals_max", 40)
    silent = [await asyncio.open_connection(*port.address) for _ in range(30)]
    context = context_of(authority)
    clients = await asyncio.gather(*(connect(port, context) for _ in range(40)))
    for client in clients:
        client.transport.close()
    for _, writer in silent:
        writer.transport.abort()


async def test_of_too_many_silent_connections_the_oldest_is_closed(listening, authority, monkeypatch):
    port = await listening()
    monkeypatch.setattr(port.port, "arrivals_max", 3)
    silent = [await asyncio.open_connection(*port.address) for _ in range(4)]
    with pytest.raises((ConnectionError, EOFError)):
        await silent[0][0].readexactly(1)
    client = await connect(port, context_of(authority))
    client.transport.close()
    for _, writer in silent:
        writer.transport.abort()


async def test_silent_connections_that_arrive_together_obey_the_limit(listening, monkeypatch):
    port = await listening()
    monkeypatch.setattr(port.port, "arrivals_max", 3)
    sockets = [socket.create_connection(port.address) for _ in range(6)]  # the event loop does not run meanwhile
    silent = [await asyncio.open_connection(sock=one) for one in sockets]
    try:
        await until(lambda: sum(reader.at_eof() for reader, _ in silent) >= 3)
        assert [True] * 3 + [False] * 3 == [reader.at_eof() for reader, _ in silent]
    finally:
        for _, writer in silent:
            writer.transport.abort()


async def test_plaintext_is_refused_with_a_reply_or_allowed(listening):
    reader, writer = await asyncio.open_connection(*(await listening()).address)
    writer.write(b"GET / HTTP/1.1\r\n\r\n")
    assert await reader.read() == REFUSAL
    writer.close()
    reader, writer = await asyncio.open_connection(*(await listening(allows_plaintext=True)).address)
    writer.write(b"GET / HTTP/1.1\r\n\r\n")
    assert await reader.readexactly(5) == b"GET /"
    writer.close()


def test_the_first_bytes_tell_tls_from_plaintext():
    assert [speaks_tls(first) for first in (b"", b"\x16", b"\x16\x03", b"\x16\x03\x01", b"\x16\x03\x00\x00")] == [
        None,
        None,
        None,
        True,
        False,
    ]
    assert [speaks_tls(first) for first in (b"G", b"GET", b"\x16\x04", b"\x2a\x00\x00\x00raft")] == [False] * 4


@pytest.mark.slow
async def test_no_session_is_resumed(listening, authority):
    """A resumed session is not verified again."""
    port = await listening()
    context = context_of(authority)
    session = None

    def connect_once():
        with (
            socket.create_connection(port.address) as raw,
            context.wrap_socket(raw, server_hostname="localhost", session=session) as client,
        ):
            client.sendall(b"hello")
            assert client.recv(5) == b"hello"
            return client.session_reused, client.session

    for _ in range(3):
        is_reused, session = await asyncio.to_thread(connect_once)
        assert not is_reused
