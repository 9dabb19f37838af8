"""A fake node, and a client that talks to its endpoint without sockets."""

from __future__ import annotations

import httpx
import pytest

from raft_engine.management.app import ManagementApp
from raft_engine.management.http.server import ManagementServer
from tests.management.fakes import FakeNode
from tests.management.wire import Endpoint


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
async def endpoint(node):
    server = ManagementServer(node)
    endpoint = Endpoint(node, server, await server.start("127.0.0.1", 0))
    yield endpoint
    await server.stop()
