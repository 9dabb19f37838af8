"""Neither a slow name server nor an address that does not answer keeps nodes apart, and the cause is logged."""

from __future__ import annotations

import asyncio
import logging

import pytest

from raft_engine.common.net import lookups
from raft_engine.errors import TransportError
from raft_engine.transport import dialing, link_log
from raft_engine.transport.bootstrap import NoAnswerError, bootstrap_call
from raft_engine.transport.forwarding import ForwardingConnection
from raft_engine.transport.link_log import LinkLog
from raft_engine.types.bootstrap import BootstrapQuery
from tests.names import dropping
from tests.polling import DEADLINE_S
from tests.transport.peers import CLUSTER, CLUSTER_ID, address, peer

ALICE, BOB = peer(1), peer(2)
QUERY = BootstrapQuery(CLUSTER)


@pytest.fixture
async def port(start, resolver):
    """The port of Bob, whose name is `bob.test`."""
    bob, _ = await start(BOB, forwarded=lambda _data, _done: None)
    resolver.answers["bob.test"] = ["127.0.0.1"]
    return int(bob.listening_on.rpartition(":")[2])


async def dial(start, port):
    alice, events = await start(ALICE)
    alice.set_peers({BOB: address(f"bob.test:{port}")})
    return alice, events


async def test_attempts_share_a_slow_look_up_and_name_it(start, port, resolver, monkeypatch):
    monkeypatch.setattr(dialing, "CONNECT_TIMEOUT_S", 0.001)
    resolver.go_silent()
    _, events = await dial(start, port)
    for _ in range(3):
        _, reason = await events.losses.get()
        assert "look-up of bob.test is slow" in reason
    assert len(resolver.asked) <= 1
    monkeypatch.setattr(dialing, "CONNECT_TIMEOUT_S", DEADLINE_S)
    resolver.answer()
    assert BOB == await events.connections.get()


async def test_links_forwarded_writes_and_probes_use_the_last_answer(start, port, resolver, monkeypatch):
    monkeypatch.setattr(lookups, "FRESH_S", 0.0)
    await lookups.awaited_addresses_of("bob.test", DEADLINE_S)
    resolver.go_silent()
    _, events = await dial(start, port)
    assert BOB == await events.connections.get()
    forwarding = ForwardingConnection(f"bob.test:{port}")
    await forwarding.open(CLUSTER, CLUSTER_ID)
    forwarding.close()
    with pytest.raises(TransportError, match="does not accept bootstrap requests"):
        await bootstrap_call(f"bob.test:{port}", CLUSTER, QUERY, DEADLINE_S)


async def test_a_changed_address_is_picked_up(start, port, resolver):
    resolver.answers["bob.test"] = ["127.0.0.2"]
    _, events = await dial(start, port)
    await events.losses.get()
    resolver.answers["bob.test"] = ["127.0.0.1"]
    assert BOB == await events.connections.get()


async def test_a_last_try_waits_for_the_look_up(port, resolver):
    resolver.go_silent()
    last_try = asyncio.create_task(bootstrap_call(f"bob.test:{port}", CLUSTER, QUERY, 0.001, is_last_try=True))
    with pytest.raises(NoAnswerError, match="look-up"):
        await bootstrap_call(f"bob.test:{port}", CLUSTER, QUERY, 0.02)
    assert not last_try.done()
    last_try.cancel()


@pytest.mark.slow
async def test_a_silent_address_is_followed_by_the_next(start, port, resolver):
    resolver.answers["bob.test"] = ["127.0.0.2", "127.0.0.1"]
    with dropping("127.0.0.2", port):
        _, events = await dial(start, port)
        assert BOB == await events.connections.get()
    assert events.losses.empty()


async def test_a_refusing_address_leaves_no_connection_behind(start, port, resolver):
    resolver.answers["bob.test"] = ["127.0.0.2", "127.0.0.1"]
    alice, events = await dial(start, port)
    await events.connections.get()
    link, _ = alice._links[BOB]
    assert [link.connection] == list(link._dialed)


async def test_a_node_that_does_not_lead_logs_address_and_error_once(start, port, resolver, monkeypatch, caplog):
    monkeypatch.setattr(link_log, "QUIET_S", 0.0)
    caplog.set_level(logging.INFO)
    resolver.answers["bob.test"] = ["127.0.0.3", "127.0.0.2"]
    _, events = await dial(start, port)
    for _ in range(3):
        await events.losses.get()
    resolver.answers["bob.test"] = ["127.0.0.1"]
    await events.connections.get()
    failure, recovery = caplog.messages
    assert f"node 2 at bob.test:{port} (127.0.0.2, 127.0.0.3)" in failure
    assert "refused" in failure
    assert recovery == f"connected to node 2 at bob.test:{port}"


def logged(caplog, *failures: tuple[float, str]) -> list[str]:
    """Return the reasons that are logged for failures at these times."""
    log = LinkLog(BOB.node_id, "10.0.0.2:7101", iter([0, *(at for at, _ in failures)]).__next__)
    for _, reason in failures:
        log.failed(reason, ["10.0.0.2"])
    return [message.removeprefix("no connection to node 2 at 10.0.0.2:7101: ") for message in caplog.messages]


def test_only_a_lasting_failure_and_its_changes_are_logged(caplog):
    assert ["b", "c"] == logged(caplog, (0, "a"), (0.5, "a"), (1, "b"), (2, "b"), (3, "c"), (9999, "c"))


def test_a_short_failure_after_a_long_connection_is_not_logged(caplog):
    log = LinkLog(BOB.node_id, "10.0.0.2:7101", iter([0, 100, 100.5]).__next__)
    log.connected()
    log.lost()
    log.failed("refused", [])
    assert not caplog.messages


def test_an_error_that_keeps_changing_does_not_flood_the_log(caplog):
    changing = [(at, str(at)) for at in range(100)]
    assert ["1", "2", "3", "4", "5", "99"] == logged(caplog, *changing, (2 * link_log.PERIOD_S, "99"))
