"""The last step of an upgrade, for an application's state machine without an endpoint."""

from __future__ import annotations

import asyncio
import json
import shutil

import pytest

from raft_engine import ForwardToLeader, Refused, sync
from raft_engine.lifecycle import bootstrap
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from raft_engine.transport import handshake
from tests.lifecycle.trio import Trio
from tests.loopback import free_members
from tests.polling import DEADLINE_S, until
from tests.service.services import CONFIG, Counter

pytestmark = pytest.mark.slow


@pytest.fixture
async def upgraded(tmp_path, monkeypatch):
    """Three nodes whose cluster was formed by an earlier release."""
    trio = Trio(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(bootstrap, "LEVEL", 0)
        await trio.start()
        await trio.settle()
    yield trio
    await trio.stop()


def formats(trio):
    return [json.loads((trio.directory(node) / "identity.json").read_bytes())["format"] for node in sorted(trio.members)]


def is_finished(raft):
    return raft.metrics().committed_membership.membership.is_upgrade_finished


def follower_of(trio, leader):
    return min(trio.rafts.keys() - {leader.node_id})


async def test_the_step_closes_every_directory_and_may_be_repeated_anywhere(upgraded):
    leader = await upgraded.leader()
    with pytest.raises(ForwardToLeader):
        await upgraded.rafts[follower_of(upgraded, leader)].finish_upgrade()
    assert formats(upgraded) == [1, 1, 1]
    assert (await leader.finish_upgrade(wait_s=DEADLINE_S)).changed
    await until(lambda: all(map(is_finished, upgraded.rafts.values())))
    assert formats(upgraded) == [3, 3, 3]
    assert [(await raft.finish_upgrade()).changed for raft in upgraded.rafts.values()] == [False] * 3


async def test_the_step_is_refused_while_a_learner_is_down(upgraded):
    leader = await upgraded.leader()
    learner = follower_of(upgraded, leader)
    await leader.change_membership(remove_voters=[learner], retain=True, wait_s=DEADLINE_S)
    await upgraded.stop(learner)
    with pytest.raises(Refused, match=f"node {learner}") as caught:
        await leader.finish_upgrade()
    assert (caught.value.code, formats(upgraded)) == ("target_unreachable", [1, 1, 1])


async def test_the_step_is_refused_while_a_member_is_too_old(upgraded, monkeypatch):
    monkeypatch.setattr(bootstrap, "LEVEL", 0)
    with pytest.raises(Refused) as caught:
        await (await upgraded.leader()).finish_upgrade()
    assert (caught.value.code, formats(upgraded)) == ("target_refused", [1, 1, 1])


async def test_a_member_that_goes_back_during_the_step_counts_towards_nothing(upgraded, monkeypatch):
    """The members pass the check, but their open connections are those of an earlier release."""
    await upgraded.stop()
    welcome = handshake.Identity.welcome
    monkeypatch.setattr(handshake.Identity, "welcome", lambda own: handshake.msgspec.structs.replace(welcome(own), level=0))
    await upgraded.start()
    await upgraded.settle()
    leader = await upgraded.leader()
    finishing = asyncio.ensure_future(leader.finish_upgrade(wait_s=DEADLINE_S))
    await until(lambda: formats(upgraded)[leader.node_id - 1] == 3)
    await until(lambda: not leader._loop._engine.state.connected)
    finishing.cancel()
    await asyncio.gather(finishing, return_exceptions=True)


async def test_the_level_outlasts_changes_of_members_and_reaches_an_empty_node_in_a_snapshot(upgraded):
    leader = await upgraded.leader()
    await leader.finish_upgrade(wait_s=DEADLINE_S)
    lost = follower_of(upgraded, leader)
    await upgraded.stop(lost)
    shutil.rmtree(upgraded.directory(lost))
    await leader.trigger.snapshot(wait_s=DEADLINE_S)
    await leader.trigger.purge_log(leader.metrics().snapshot.index, wait_s=DEADLINE_S)
    await leader.trigger.allow_next_revert(lost)
    await upgraded.start(lost)
    returned = upgraded.rafts[lost]
    await returned.wait(DEADLINE_S).metrics(
        lambda seen: (now := seen.committed_membership.membership).is_voter(seen.me) and not now.is_joint, "it votes"
    )
    assert (is_finished(returned), load_identity(upgraded.directory(lost), Files()).level) == (True, 1)


def test_a_new_cluster_needs_no_step(tmp_path):
    members = {1: free_members(1)[1].raft}
    with sync.open_raft(tmp_path, node_id=1, members=members, state_machine=Counter(), config=CONFIG) as raft:
        raft.write(b"1")
        assert not raft.finish_upgrade().changed
