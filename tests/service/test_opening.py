"""An engine on a data directory, over TCP, in one call: raft_engine/service/opening.py,
lifecycle/member.py.
"""

from __future__ import annotations

import asyncio
import shutil

import pytest

from raft_engine.common.copy_recovery import RECOVERS
from raft_engine.errors import Refused
from raft_engine.lifecycle.member import Member
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import ReplicationState
from tests.lifecycle.trio import Trio, trio
from tests.polling import DEADLINE_S
from tests.runtime.cluster import Words, peer
from tests.service.services import CONFIG

pytestmark = pytest.mark.slow

__all__ = ["trio"]


async def test_a_directory_restored_from_an_older_copy_is_fenced_though_its_log_is_whole(trio: Trio):
    leader = await trio.leader()
    other = next(node_id for node_id in trio.rafts if node_id != leader.node_id)
    await trio.stop(other)
    shutil.copytree(trio.directory(other), trio.path / "copy")
    await trio.start(other)  # it votes, or may vote, as this run
    await trio.until_known(other, start=2)
    await leader.wait(DEADLINE_S).metrics(
        lambda seen: _state(seen, other) is ReplicationState.REPLICATE, "the node being back"
    )
    await trio.stop(other)
    shutil.rmtree(trio.directory(other))
    (trio.path / "copy").rename(trio.directory(other))
    await trio.start(other)
    seen = await leader.wait(DEADLINE_S).metrics(
        lambda seen: _state(seen, other) is ReplicationState.FENCED, "the copy being fenced"
    )
    assert [("node_reverted", other)] == [(alarm.code, alarm.node) for alarm in seen.alarms]
    assert "older copy" in seen.alarms[0].detail
    await leader.client_write(b"the others go on")


async def test_an_older_copy_is_fenced_also_when_all_were_restarted(trio: Trio):
    """After a power cut no peer has met the later start of the node in this incarnation, but it was
    written down.
    """
    await (await trio.leader()).client_write(b"w")
    await trio.stop(3)
    shutil.copytree(trio.directory(3), trio.path / "copy")
    await trio.start(3)
    await trio.until_known(3, start=2)
    await trio.stop(1, 2, 3)
    shutil.rmtree(trio.directory(3))
    (trio.path / "copy").rename(trio.directory(3))
    await trio.start(1, 2, 3)
    leader = await trio.leader()
    assert 3 != leader.node_id
    seen = await leader.wait(DEADLINE_S).metrics(
        lambda seen: _state(seen, 3) is ReplicationState.FENCED, "the copy being fenced"
    )
    assert [("node_reverted", 3)] == [(alarm.code, alarm.node) for alarm in seen.alarms]


@pytest.mark.parametrize("reason", [RECOVERS, "it was wiped"])
async def test_a_read_waits_for_a_confirmed_copy_to_catch_up_but_not_for_a_rebuild(trio: Trio, reason):
    leader = await trio.leader()
    follower = next(raft for raft in trio.rafts.values() if raft is not leader)
    last = (await leader.client_write(b"early")).log_id
    await follower.wait(DEADLINE_S).metrics(lambda seen: seen.applied >= last, "catching up")
    follower.exclude(reason)
    missing = LogId(last.term, leader.node_id, last.index + 1)
    await follower.confirm_copy(HardState(follower.metrics().vote, Recovery(missing, reason)))

    reading = asyncio.create_task(follower.read(lambda _machine: "served", timeout_s=DEADLINE_S))
    with pytest.raises(Refused, match="is recovering"):
        await follower.read(len, timeout_s=0.2)
    if reason == RECOVERS:
        await leader.client_write(b"missing")
        assert await reading == "served"
    else:
        with pytest.raises(Refused, match="is recovering"):
            await asyncio.wait_for(reading, DEADLINE_S / 2)


async def test_a_node_that_is_started_again_and_again_is_taken_every_time(trio: Trio):
    leader = await trio.leader()
    other = next(node_id for node_id in trio.rafts if node_id != leader.node_id)
    for word in (b"one", b"two"):
        await trio.stop(other)
        await trio.start(other)
        index = (await leader.client_write(word)).log_id.index
        assert index <= (await trio.rafts[other].wait(DEADLINE_S).applied_index_at_least(index)).applied.index
    assert () == leader.metrics().alarms


def _state(seen, node_id: int):
    target = (seen.replication or {}).get(node_id)
    return target and target.state


def test_a_node_that_is_refused_as_an_older_copy_knows_it(tmp_path):
    data_dir = DataDir(tmp_path / "n1", "demo", NodeId(1), open_stores=False)
    address = NodeAddress("127.0.0.1:1", "")
    member = Member(data_dir, CONFIG, listen_raft=address.raft, address=address, make_state_machine=Words)
    assert () == member.alarms
    member._fencing.boots.refused_by |= {
        peer(3): "n3 takes no messages: older copy",
        peer(2): "n2 takes no messages: older copy",
    }
    (alarm,) = member.alarms
    assert ("older_copy", 1, "n2 takes no messages: older copy") == (alarm.code, alarm.node, alarm.detail)
    assert alarm.hint.startswith("stop this node and restore the directory that it last ran on; ")
    assert "if that directory is lost, bring up a quorum of the other voters" in alarm.hint
    assert "start it with an empty one; then: raftctl rejoin-node 1" in alarm.hint
    assert alarm.hint.endswith("without such a quorum: raftctl recover plan")
    data_dir.close()
