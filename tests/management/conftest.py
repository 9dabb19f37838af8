"""A fake node, and a client that talks to its endpoint without sockets."""

from __future__ import annotations

import asyncio

import httpx
import pytest

from raft_engine.management.app import ManagementApp
from raft_engine.management.context import Context
from raft_engine.management.http.fast_path import FastPath
from raft_engine.management.http.server import ManagementServer
from tests.management.fakes import FakeNode
from tests.management.wire import Endpoint
from tests.polling import DEADLINE_S


@pytest.fixture(autouse=True)
def _long_time_limits(monkeypatch):
    """A pause of the process must not look like a disk, member or client that hangs. A test of a limit shortens it."""
    for limit in (
        "audit.WRITE_S",
        "http.connection.DEFAULT_WAIT_S",
        "http.connection.HALF_CLOSED_S",
        "http.lingering_close.LINGER_S",
        "routes.cluster_status.MEMBER_ANSWERS_WITHIN_S",
    ):
        monkeypatch.setattr(f"raft_engine.management.{limit}", DEADLINE_S)
    monkeypatch.setattr("raft_engine.store_access.store_reads.COUNTING_S", DEADLINE_S)


@pytest.fixture
def node():
    return FakeNode()


@pytest.fixture
async def app(node):
    return ManagementApp(node)


@pytest.fixture
async def client(app):
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://testserver") as client:
        yield client


@pytest.fixture
async def serve():
    """Give a node, by default a new fake one, an endpoint on a socket until the test ends."""
    servers = []

    async def start(node=None, *, fast_path: bool = True) -> Endpoint:
        node = node or FakeNode()
        server = ManagementServer(node)
        port = await server.start("127.0.0.1", 0)
        servers.append(server)
        if not fast_path:
            server._server._fast_path = None
        return Endpoint(node, server, port)

    yield start
    await asyncio.gather(*(server.stop() for server in servers))


@pytest.fixture
async def endpoint(node, serve):
    return await serve(node)


@pytest.fixture
async def http(endpoint):
    async with httpx.AsyncClient(base_url=endpoint.url, timeout=DEADLINE_S) as client:
        yield client


@pytest.fixture
def lane(node):
    return FastPath(Context(node), list, lambda: 0.0)
