"""A service on a node that lost its directory: raft_engine/service/handle.py."""

from __future__ import annotations

import asyncio
import shutil
from functools import partial
from unittest.mock import AsyncMock

import httpx
import pytest

from raft_engine import Config, ForwardToLeader, NotAdmitted
from raft_engine.core import membership_change
from tests.loopback import TIMING
from tests.polling import until
from tests.service.services import Services

pytestmark = pytest.mark.slow


async def test_a_blank_node_raises_not_admitted_and_can_wait_for_admission(started, tmp_path):
    services = await started()
    leader = await services.leader()
    await leader.client_write(b"5")
    lost = leader.node_id % 3 + 1
    await services.stop(lost)
    shutil.rmtree(tmp_path / str(lost))
    await services.start(lost)
    blank = services.rafts[lost]
    calls = (
        lambda: blank.client_write(b"1"),
        lambda: blank.client_write(b"1", forward=True, timeout_s=None),
        lambda: blank.read(lambda counter: counter.value, timeout_s=3600),
    )
    for call in calls:
        with pytest.raises(NotAdmitted, match=f"raftctl rejoin-node {lost}") as raised:
            await call()
        assert "node.toml" not in str(raised.value)
        assert isinstance(raised.value, ForwardToLeader)
    admitted = asyncio.ensure_future(blank.wait_admitted())
    async with httpx.AsyncClient(timeout=20) as client:
        reply = await client.post(services.url(leader.node_id, "/v1/trigger/allow-next-revert"), json={"to": lost})
        assert 200 == reply.status_code, reply.text
        await admitted
        assert 6 == (await blank.client_write(b"1", forward=True)).result
        assert [] == (await client.get(services.url(lost, "/v1/status"))).json()["alarms"]


async def test_a_new_node_names_the_command_that_adds_it(tmp_path):
    services = Services(tmp_path, 4)
    everyone = services.members
    services.members = {node_id: everyone[node_id] for node_id in (1, 2, 3)}
    await services.start()
    services.members = everyone
    await services.start(4)
    new, address = services.rafts[4], everyone[4]
    with pytest.raises(NotAdmitted, match=f"raftctl member add 4={address.raft},{address.management}"):
        await new.client_write(b"1", forward=True)
    leader = await services.leader()
    async with httpx.AsyncClient(timeout=20) as client:
        body = {"id": 4, "raft": address.raft, "management": address.management}
        reply = await client.post(services.url(leader.node_id, "/v1/membership/learners"), json=body)
        assert 200 == reply.status_code, reply.text
    await new.wait_admitted()
    assert 1 == (await new.client_write(b"1", forward=True)).result
    await services.stop()


@pytest.mark.parametrize("writes", [False, True])
async def test_the_first_call_of_a_permitted_node_waits_for_its_admission(started, tmp_path, monkeypatch, writes):
    services = await started()
    leader = await services.leader()
    await leader.client_write(b"5")
    lost = leader.node_id % 3 + 1
    await services.stop(lost)
    await leader.trigger.allow_next_revert(lost)
    shutil.rmtree(tmp_path / str(lost))
    with monkeypatch.context() as patch:
        patch.setattr(membership_change, "_readmit", lambda *_: None)
        await services.start(lost)
        blank = services.rafts[lost]
        blank.forwarder.is_being_admitted = asked = AsyncMock(wraps=partial(_awaited, blank.forwarder.is_being_admitted))
        call = asyncio.create_task(blank.client_write(b"1", forward=True) if writes else blank.read(id))
        await until(lambda: asked.await_count > 1 or call.done())
    await call
    assert await blank.read(lambda counter: counter.value) == 5 + writes


async def _awaited(function):
    return await function()


@pytest.mark.parametrize(("voters", "warned"), [(2, [True]), (3, [False, True])])
async def test_a_permission_that_may_end_the_quorum_is_given_with_a_warning(tmp_path, caplog, voters, warned):
    services = Services(tmp_path, voters)
    leader = await services.start_without_ticks()
    await leader.wait().metrics(lambda seen: all(target.lag == 0 for target in seen.replication.values()), "no lag")
    outcomes = [await leader.trigger.allow_next_revert(node) for node in range(2, voters + 1)]
    assert [(one.changed, "warning" in one.effective) for one in outcomes] == [(True, one) for one in warned]
    async with httpx.AsyncClient(timeout=20) as client:
        reply = await client.post(services.url(1, "/v1/trigger/allow-next-revert"), json={"to": voters})
    assert reply.json()["effective"]["warning"] in caplog.text
    assert "warning" not in (await leader.trigger.allow_next_revert(2, False)).effective
    await services.stop()


async def test_allow_log_reversion_admits_an_emptied_node_each_time(started, tmp_path):
    config = Config(**TIMING, allow_log_reversion=True, on_unexpected_revert="panic")
    services = await started(config=config)
    leader = await services.leader()
    lost = leader.node_id % 3 + 1
    for count in (1, 2):
        await services.stop(lost)
        shutil.rmtree(tmp_path / str(lost))
        await services.start(lost, config=config)
        assert (await services.rafts[lost].client_write(b"1", forward=True)).result == count
    me = services.rafts[lost].metrics().me
    await leader.wait(60).metrics(lambda seen: seen.committed_membership.membership.is_voter(me), "a voter again")
