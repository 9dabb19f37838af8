"""The simulated network: byte streams between nodes, and HTTP from raftctl to their endpoints.

No socket is opened. The engine's TCP transport runs on `Stream`; httpx's transport is replaced by
`Seam`, which calls the node's ASGI application.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import random
import socket
import time
from collections import deque
from email.utils import formatdate
from types import SimpleNamespace
from urllib.parse import unquote

import httpx

from raft_engine.errors import TransportError
from raft_engine.management.app import ManagementApp
from raft_engine.management.http import server
from raft_engine.transport import connecting, listener
from raftctl.client import blocking_connection, transport
from tests.operator.kernel import Loop, kernel, sleep, wait_for, wake_all

BALANCER = "127.3.0.1:9101"
DEAD = "127.4.0.1:9101"
LATENCY_S = 0.0003
GIVE_UP_S = 5.0
"""After this time TCP resets a connection whose data is not acknowledged."""


class Network:
    """Who listens where, and which links are cut or slow. A link is a set of two hosts."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.acceptors, self.endpoints = {}, {}
        self.cuts, self.slow = set(), {}
        self.streams = {}
        self.balanced = []
        """The addresses behind the balancer."""

    def is_cut(self, one, other):
        return bool(self.cuts) and frozenset((one, other)) in self.cuts

    def heal(self):
        self.cuts.clear()
        self.slow.clear()
        for stream in list(self.streams):
            stream.release()

    def unplug(self, process):
        """Close the sockets of a process, as its death does."""
        for table in (self.acceptors, self.endpoints):
            for address in [address for address, one in table.items() if one.loop.process is process]:
                table.pop(address).unplug()
        for stream in list(self.streams):
            if stream.loop.process is process:
                stream.abort()

    async def connect(self, loop, make, address):
        await asyncio.sleep(LATENCY_S)
        host = address.rpartition(":")[0]
        while self.is_cut(loop.process.host, host):  # noqa: ASYNC110 (as TCP repeats its first packet)
            await asyncio.sleep(1.0)
        acceptor = self.acceptors.get(address)
        if acceptor is None or loop.process.is_unplugged:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        ours, theirs = Stream(loop), Stream(acceptor.loop)
        ours.peer, theirs.peer = theirs, ours
        acceptor.loop.call_soon_threadsafe(acceptor.accept, theirs)
        protocol = make()
        ours.open(protocol)
        return ours, protocol


network = Network()


class Stream(asyncio.Transport):
    """One end of a TCP connection."""

    def __init__(self, loop):
        super().__init__()
        self.loop, self.host = loop, loop.process.host
        self.peer = self._protocol = None
        self._is_closed = False
        self._held = []
        self._due = 0.0
        network.streams[self] = None

    def open(self, protocol):
        if not self._is_closed:
            self._protocol = protocol
            protocol.connection_made(self)

    def write(self, data):
        if not self._is_closed and data:
            self._send(bytes(data))

    def write_eof(self):
        self._send(b"")

    def _send(self, data):
        if self._held or network.is_cut(self.host, self.peer.host):
            if not self._held:
                kernel.call_at(kernel.now + GIVE_UP_S, self._give_up, self._held)
            self._held.append(data)
            return
        self._due = max(self._due, kernel.now + network.slow.get(self.peer.host, LATENCY_S))
        kernel.call_at(self._due, self.peer._arrive, data)

    def release(self):
        held, self._held = self._held, []
        for data in held:
            self._send(data)

    def _give_up(self, held):
        if held is self._held:
            self.abort()
            self.peer.abort()

    def _arrive(self, data):
        if not self._is_closed and not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._receive, data)

    def _receive(self, data):
        if self._is_closed:
            return
        if data:
            self._protocol.data_received(data)
        elif not self._protocol.eof_received():
            self.close()

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._send(b"")
            del network.streams[self]
            if self._protocol is not None and not self.loop.is_closed():
                self.loop.call_soon_threadsafe(lambda: self._protocol.connection_lost(None))

    abort = close

    def is_closing(self):
        return self._is_closed

    def set_protocol(self, protocol):
        self._protocol = protocol

    def get_write_buffer_size(self):
        return 0

    def get_extra_info(self, name, default=None):
        return (self.peer.host, 0) if name == "peername" else default


class Acceptor:
    """Stands in for the listening socket of the raft port."""

    def __init__(self, make, _dual_stack):
        self._make, self._address, self.loop = make, None, None

    async def start(self, host, port):
        self.loop, self._address = asyncio.get_running_loop(), f"{host}:{port}"
        if self._address in network.acceptors:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        if not self.loop.process.is_unplugged:
            network.acceptors[self._address] = self
        return host, port

    def accept(self, stream):
        if network.acceptors.get(self._address) is self:
            stream.open(self._make())
        else:
            stream.abort()

    def unplug(self):
        """Its streams are closed one by one."""

    async def close(self):
        if network.acceptors.get(self._address) is self:
            del network.acceptors[self._address]


class Endpoint:
    """Stands in for the HTTP server of a node."""

    def __init__(self, control, _dual_stack):
        self.app = ManagementApp(control)
        self.loop = asyncio.get_running_loop()
        self.exchanges = {}
        self._address = None

    async def start(self, host, port):
        self._address = f"{host}:{port}"
        if self._address in network.endpoints:
            raise TransportError(f"the management endpoint cannot listen on {self._address}")
        if not self.loop.process.is_unplugged:
            network.endpoints[self._address] = self
        return port

    def unplug(self):
        for exchange in self.exchanges:
            exchange.end()

    async def stop(self):
        self.app.context.stopping = True
        if network.endpoints.get(self._address) is self:
            del network.endpoints[self._address]
        await self.app.events.close()
        if tasks := [exchange.task for exchange in self.exchanges if exchange.task is not None]:
            for task in (await asyncio.wait(tasks, timeout=2.0))[1]:
                task.cancel()
            await asyncio.wait(tasks, timeout=1.0)
        self.unplug()
        await self.app.close()


class Exchange(httpx.SyncByteStream):
    """One request at a node, and the body of its reply."""

    def __init__(self, endpoint, method, target, headers, body):
        self.sender = kernel.current.process
        self.machine = endpoint.loop.process.machine
        self.method, self.body = method, body
        self.status = self.task = self.timeout_s = self.changes = self.cluster_id = None
        self.headers, self.pieces = [], deque()
        self.is_over = self.is_complete = self._has_read = False
        self._endpoint, self._waiting, self._gone = endpoint, [], None
        raw_path, _, query = target.partition(b"?")
        self.path = unquote(raw_path.decode())
        self.scope = {
            "type": "http",
            "http_version": "1.1",
            "method": method,
            "scheme": "http",
            "path": self.path,
            "raw_path": raw_path,
            "root_path": "",
            "query_string": query,
            "headers": headers,
            "client": (self.sender.host, 1),
        }
        endpoint.exchanges[self] = None
        endpoint.loop.call_soon_threadsafe(self._begin)

    def _begin(self):
        if not self.is_over:
            self.task = self._endpoint.loop.create_task(self._serve())

    async def _serve(self):
        self._gone = asyncio.Event()
        self.sender.arrived(self)
        try:
            await self._endpoint.app(self.scope, self._receive, self._send)
        finally:
            del self._endpoint.exchanges[self]
            self.end()

    async def _receive(self):
        if not self._has_read:
            self._has_read = True
            return {"type": "http.request", "body": self.body, "more_body": False}
        await self._gone.wait()
        return {"type": "http.disconnect"}

    async def _send(self, message):
        if "status" in message:
            self.headers = message["headers"]
            if self.path == "/livez":
                self.headers = [*self.headers, (b"date", formatdate(time.time(), usegmt=True).encode())]
            self._status = message["status"]
            return
        if self.status is None:
            self.sender.answered(self, self._status, message["body"])
        if not self.is_over:
            self.status, self.is_complete = self._status, not message.get("more_body")
            self.pieces.append(message["body"])
            wake_all(self._waiting)

    def end(self):
        self.is_over = True
        wake_all(self._waiting)

    def wait(self, timeout_s):
        """Wait for the next piece of the reply. Raises: what httpx would."""
        self.timeout_s = timeout_s
        if not wait_for(lambda: self.pieces or self.is_over, self._waiting, timeout_s):
            raise httpx.ReadTimeout("timed out")
        if not self.pieces:
            raise httpx.ReadError("Connection reset by peer")

    def __iter__(self):
        while self.pieces or not self.is_complete:
            self.wait(self.timeout_s)
            yield self.pieces.popleft()

    def close(self):
        if not self.is_over and self._gone is not None:
            self._endpoint.loop.call_soon_threadsafe(self._gone.set)


class Seam(httpx.BaseTransport):
    """Stands in for `httpx.HTTPTransport`. The sending process decides what happens before and
    after each request.
    """

    def __init__(self, **_options):
        self._pool = SimpleNamespace()

    def handle_request(self, request):
        sender, timeouts = kernel.current.process, request.extensions["timeout"]
        fate = sender.before_request(request.method)
        sent_at = kernel.now
        sleep(LATENCY_S)
        address = request.url.netloc.decode()
        if network.is_cut(sender.host, request.url.host):
            sleep(timeouts["connect"])
            raise httpx.ConnectTimeout("timed out")
        if address == BALANCER:
            address = random.choice([one for one in network.balanced if one in network.endpoints] or [DEAD])
        elif sender.reaches_only_balancer:
            address = DEAD
        if address not in network.endpoints or request.url.scheme != "http":
            raise httpx.ConnectError("Connection refused")
        request.extensions["trace"]("http11.send_request_headers.started", {"request": request})
        if fate == "lose the request":
            raise httpx.ReadError("Connection reset by peer")
        headers = [(name.lower(), value) for name, value in request.headers.raw]
        exchange = Exchange(network.endpoints[address], request.method, request.url.raw_path, headers, request.content)
        exchange.wait(timeouts["read"])
        if fate == "lose the reply":
            raise httpx.ReadError("Connection reset by peer")
        if fate == "delay the reply":
            delay_s = random.choice((0.5, 2.0, timeouts["read"] + 0.1))
            left_s = max(0.0, sent_at + timeouts["read"] - kernel.now)
            sleep(min(delay_s, left_s))
            if delay_s >= left_s:
                raise httpx.ReadTimeout("timed out")
        return httpx.Response(exchange.status, headers=exchange.headers, stream=exchange)


class _Probe:
    """Stands in for a connection that is only made to see whether something listens."""

    def __init__(self, place, timeout_s):
        address, sender = f"{place[0]}:{place[1]}", kernel.current.process
        if network.is_cut(sender.host, place[0]):
            sleep(timeout_s)
            raise TimeoutError
        if address not in network.endpoints and address not in network.acceptors:
            raise ConnectionRefusedError

    def setsockopt(self, *_option):
        pass

    def close(self):
        pass


def _no_socket(*_):
    raise AssertionError("the simulator opens no real socket")


async def _unresolved(host, _timeout_s):
    return [host]


def install():
    connecting.awaited_addresses_of = _unresolved
    Loop.network = network
    listener.Acceptor, server.ManagementServer, httpx.HTTPTransport = Acceptor, Endpoint, Seam
    blocking_connection.ssl = SimpleNamespace(
        SSLContext=lambda _protocol: None, PROTOCOL_TLS_CLIENT=None
    )  # unused, and slow to make
    httpx._urls.urlparse = functools.cache(httpx._urls.urlparse)
    in_background = transport.in_background
    transport.in_background = lambda work: work() if kernel.current.process.is_quiet else in_background(work)
    socket.create_connection = _Probe
    socket.socket.connect = socket.socket.bind = socket.getaddrinfo = _no_socket
    socket.gethostname = lambda: kernel.current.process.hostname
