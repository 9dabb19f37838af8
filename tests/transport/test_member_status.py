"""A member's status over its raft address."""

from __future__ import annotations

import asyncio
import json

import pytest

from raft_engine.errors import TransportError
from raft_engine.transport.handshake import StatusHello, encode_handshake
from raft_engine.transport.member_status import STATUS_BYTES_MAX, member_status
from tests.transport.peers import CLUSTER, CLUSTER_ID, dial_raw, peer, rest_of

BOB = peer(2)
HELLO = StatusHello(1, CLUSTER, CLUSTER_ID, *peer(1))


@pytest.fixture
def listening(start):
    """Return the raft address of a new node with this status handler."""

    async def listen(status=None) -> str:
        transport, _ = await start(BOB, status=status)
        return transport.listening_on

    return listen


@pytest.mark.parametrize("size", [0, 500_000])
async def test_a_member_gets_the_status_as_it_is(listening, size):
    reply = json.dumps({"state": "follower", "more": "x" * size}).encode()

    async def status(_digest_at) -> bytes:
        return reply

    assert reply == await member_status(await listening(status), HELLO, 30)


@pytest.mark.parametrize(
    "hello", [StatusHello(1, CLUSTER, "d" * 32, *peer(1)), StatusHello(1, "other", CLUSTER_ID, *peer(1))]
)
async def test_another_cluster_gets_no_status(listening, hello):
    async def status(_digest_at) -> bytes:
        raise AssertionError

    with pytest.raises(TransportError, match="another cluster"):
        await member_status(await listening(status), hello, 30)


async def test_a_node_without_a_status_refuses(listening):
    with pytest.raises(TransportError, match="status requests"):
        await member_status(await listening(), HELLO, 30)


async def test_a_second_request_is_not_reported_as_a_bootstrap_request(listening, caplog):
    asked = asyncio.Event()

    async def never(_digest_at):
        asked.set()
        await asyncio.Event().wait()

    hello = encode_handshake(HELLO)
    reader, writer = await dial_raw(await listening(never), hello)
    await asked.wait()
    writer.write(hello)
    assert await rest_of(reader) == b""
    writer.close()
    assert "before the handshake was answered" in caplog.text


async def test_a_status_that_cannot_be_sent_is_a_refusal(listening):
    async def status(_digest_at) -> bytes:
        return b'"%b"' % (b"x" * STATUS_BYTES_MAX)

    with pytest.raises(TransportError, match="handshake message"):
        await member_status(await listening(status), HELLO, 30)


async def test_a_connection_that_is_closed_without_an_answer_is_an_error():
    async def close(reader, writer) -> None:
        await reader.read(1)
        writer.close()

    async with await asyncio.start_server(close, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(TransportError, match="did not answer:"):
            await member_status(f"127.0.0.1:{port}", HELLO, 30)
