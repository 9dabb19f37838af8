"""Both event loops that a node may use, and transports that are closed after the test."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
import pytest_asyncio
import uvloop

from raft_engine.transport import connection, dialing, forwarding, listener
from raft_engine.transport.tcp import TcpTransport
from tests.polling import DEADLINE_S
from tests.transport.peers import CLUSTER, CLUSTER_ID, Recorder


@pytest.hookimpl(optionalhook=True)
def pytest_asyncio_loop_factories(config, item):
    """Run every asynchronous test of this folder on both."""
    return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


@pytest.fixture(autouse=True)
def _long_time_limits(monkeypatch):
    """A pause of the process must not end a handshake or make a frame slow. A test of a limit shortens it."""
    for module, limit in (
        (connection, "SLOW_FRAME_S"),
        (dialing, "CONNECT_TIMEOUT_S"),
        (dialing, "HELLO_TIMEOUT_S"),
        (forwarding, "CONNECT_TIMEOUT_S"),
        (listener, "HELLO_TIMEOUT_S"),
        (listener, "VERIFY_TIMEOUT_S"),
    ):
        monkeypatch.setattr(module, limit, DEADLINE_S)
    monkeypatch.setattr(listener, "TlsPort", partial(listener.TlsPort, opening_s=DEADLINE_S))


@pytest_asyncio.fixture
async def start():
    """Start transports that are closed after the test: `await start(me, …)` returns (transport,
    events).
    """
    started: list[TcpTransport] = []

    async def start_one(
        me, listen="127.0.0.1:0", *, cluster=CLUSTER, cluster_id=CLUSTER_ID, on_message=None, **settings
    ) -> tuple[TcpTransport, Recorder]:
        transport = TcpTransport(cluster, cluster_id, me, listen, **{"backoff_min_ms": 1, "backoff_max_ms": 20} | settings)
        events = Recorder(on_message)
        await transport.start(events)
        started.append(transport)
        return transport, events

    try:
        async with asyncio.timeout(60):
            yield start_one
    finally:
        for transport in started:
            await transport.close()
