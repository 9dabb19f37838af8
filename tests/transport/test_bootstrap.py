"""Bootstrap requests between nodes."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.errors import TransportError
from raft_engine.transport.bootstrap import NoAnswerError, bootstrap_call
from raft_engine.transport.handshake import BootstrapHello, encode_handshake
from raft_engine.types.bootstrap import BootstrapPrepare, BootstrapQuery, BootstrapReply, BootstrapState
from raft_engine.types.membership import NodeAddress, uniform
from tests.transport.peers import CLUSTER, CLUSTER_ID, dial_raw, peer, rest_of, silent_port

BOB = peer(2)
QUERY = BootstrapQuery(CLUSTER)
REPLY = BootstrapReply(
    BOB.node_id, BOB.incarnation, BootstrapState.PREPARED, CLUSTER_ID, uniform([BOB], {2: NodeAddress("b:1", "http://b")})
)


@pytest.fixture
def listening(start):
    """Return the raft address of a new node with this bootstrap handler."""

    async def listen(bootstrap=None) -> str:
        transport, _ = await start(BOB, cluster_id="", bootstrap=bootstrap)
        return transport.listening_on

    return listen


async def test_the_answer_of_a_coroutine_comes_back(listening):
    asked = []

    async def answer(request):
        asked.append(request)
        await asyncio.sleep(0)
        return REPLY

    prepare = BootstrapPrepare(CLUSTER, CLUSTER_ID, REPLY.membership)
    assert REPLY == await bootstrap_call(await listening(answer), CLUSTER, prepare, 30)
    assert [prepare] == asked


async def test_the_answer_of_a_function_comes_back(listening):
    assert REPLY == await bootstrap_call(await listening(lambda _: REPLY), CLUSTER, QUERY, 30)


async def test_many_may_ask_at_once(listening):
    address = await listening(lambda _: REPLY)
    replies = await asyncio.gather(*[bootstrap_call(address, CLUSTER, QUERY, 30) for _ in range(20)])
    assert [REPLY] * 20 == replies


async def test_another_cluster_is_refused_before_the_handler_sees_it(listening):
    asked = []
    address = await listening(asked.append)
    with pytest.raises(TransportError, match=r"'demo'.*'other'"):
        await bootstrap_call(address, "other", QUERY, 30)
    assert asked == []


async def test_another_wire_version_is_refused(listening):
    reader, writer = await dial_raw(await listening(lambda _: REPLY), encode_handshake(BootstrapHello(99, CLUSTER, QUERY)))
    assert b"speaks wire version 1, not 99" in await reader.read()
    writer.close()


async def test_a_node_without_handler_refuses(listening):
    with pytest.raises(TransportError, match="bootstrap requests"):
        await bootstrap_call(await listening(), CLUSTER, QUERY, 30)


async def test_a_failing_handler_is_reported_to_the_requester(listening, caplog):
    async def fail(_):
        raise RuntimeError("the disk is full")

    with pytest.raises(TransportError, match="the disk is full"):
        await bootstrap_call(await listening(fail), CLUSTER, QUERY, 30)
    assert "answering a bootstrap request failed" in caplog.text


async def test_a_second_request_on_one_connection_ends_it(listening):
    asked = asyncio.Event()

    async def never(_):
        asked.set()
        await asyncio.Event().wait()

    hello = encode_handshake(BootstrapHello(1, CLUSTER, QUERY))
    reader, writer = await dial_raw(await listening(never), hello)
    await asked.wait()
    writer.write(hello)
    assert await rest_of(reader) == b""
    writer.close()


async def test_a_node_that_stops_while_it_answers_is_reported(start):
    asked = asyncio.Event()

    async def never(_):
        asked.set()
        await asyncio.Event().wait()

    transport, _ = await start(BOB, cluster_id="", bootstrap=never)
    call = asyncio.create_task(bootstrap_call(transport.listening_on, CLUSTER, QUERY, 30))
    await asked.wait()
    await transport.close()
    with pytest.raises(TransportError, match="did not answer:"):
        await call


async def test_no_listener_at_the_address_is_an_error(listening, start):
    address = await listening()
    transport, _ = await start(BOB, cluster_id="")
    await transport.close()
    with pytest.raises(NoAnswerError, match="reached"):
        await bootstrap_call(transport.listening_on, CLUSTER, QUERY, 30)
    with pytest.raises(TransportError, match="host:port"):
        await bootstrap_call(address.partition(":")[0], CLUSTER, QUERY, 30)


async def test_a_silent_host_is_given_up_in_time():
    with silent_port() as address, pytest.raises(NoAnswerError, match=r"0\.05 s"):
        await bootstrap_call(address, CLUSTER, QUERY, 0.05)
