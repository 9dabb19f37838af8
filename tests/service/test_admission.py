"""A service on a node that lost its directory: raft_engine/service/handle.py."""

from __future__ import annotations

import asyncio
import shutil

import httpx
import pytest

from raft_engine import ForwardToLeader, NotAdmitted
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
