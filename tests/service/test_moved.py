"""Members that moved: raft-engine set-address, raftctl member set-address,
raft_engine/lifecycle/moved_members.py.
"""

from __future__ import annotations

import asyncio
import shutil
from unittest.mock import AsyncMock, Mock

import pytest

from raft_engine import Member
from raft_engine.__main__ import main
from raft_engine.errors import Stopped
from raft_engine.lifecycle.moved_members import commit_new_addresses
from raft_engine.storage.directory.address_file import NAME
from raft_engine.types.metrics import ReplicationState
from tests.polling import until
from tests.ports import free_ports
from tests.service.services import Services


@pytest.mark.slow
async def test_address_given_offline_yields_to_a_later_move(tmp_path):
    services = Services(tmp_path)
    await services.start()
    await (await services.leader()).client_write(b"5")
    await services.stop()
    words = [f"{node_id}={address.raft},{address.management}" for node_id, address in services.members.items()]
    for node_id in services.members:
        assert 0 == main(["set-address", "--directory", str(tmp_path / str(node_id)), *words])
    await services.start()
    leader = await services.leader()
    await until(lambda: not [*tmp_path.glob(f"*/{NAME}")])
    await leader.client_write(b"1")
    other = next(node_id for node_id, raft in services.rafts.items() if raft is not leader)
    nowhere = Member(f"127.0.0.1:{free_ports(1)[0]}", services.members[other].management)
    await leader.change_membership(set_addresses={other: nowhere})
    await leader.wait(120).metrics(lambda seen: seen.replication[other].state is ReplicationState.UNREACHABLE, "no link")
    await services.stop()


async def test_address_is_kept_until_it_has_replaced_an_uncommitted_one():
    right, wrong = ({2: Member(f"h:{port}", "http://h:9101")} for port in (7101, 7102))
    seen = Mock()
    seen.committed_membership.membership.nodes, seen.membership.membership.nodes = right, wrong
    raft = Mock(metrics=lambda: seen, change_membership=AsyncMock(), wait_change=AsyncMock(side_effect=Stopped("ended")))
    with pytest.raises(Stopped):
        await commit_new_addresses(raft, right)
    raft.change_membership.assert_awaited_once_with(set_addresses=right)


async def moved_cluster(tmp_path, *, is_copied=False):
    """Return a stopped cluster whose members all have new addresses."""
    services = Services(tmp_path)
    await services.start()
    await (await services.leader()).client_write(b"5")
    await services.stop()
    ports = free_ports(6)
    services.members = {
        node_id: Member(f"127.0.0.1:{ports[2 * node_id - 2]}", f"http://127.0.0.1:{ports[2 * node_id - 1]}")
        for node_id in services.members
    }
    words = [f"{node_id}={address.raft},{address.management}" for node_id, address in services.members.items()]
    for node_id in services.members:
        directory = tmp_path / str(node_id)
        if is_copied:
            shutil.copytree(directory.rename(tmp_path / f"original-{node_id}"), directory)
        assert 0 == main(["set-address", "--directory", str(directory), *words])
    return services


@pytest.mark.slow
async def test_a_moved_node_without_a_leader_shuts_down(tmp_path):
    services = await moved_cluster(tmp_path)
    await services.start(1)
    async with asyncio.timeout(120):
        await services.stop()
    assert (tmp_path / "1" / NAME).exists()


@pytest.mark.slow
@pytest.mark.parametrize("is_copied", [False, True])
async def test_a_cluster_whose_members_all_moved_at_once_finds_itself_again(tmp_path, capsys, is_copied):
    services = await moved_cluster(tmp_path, is_copied=is_copied)
    assert "do the same on every node" in capsys.readouterr().err
    await services.start()
    leader = await services.leader()
    assert 5 == await leader.read(lambda counter: counter.value)
    for raft in services.rafts.values():
        await raft.wait(120).metrics(
            lambda seen: seen.committed_membership.membership.nodes == services.members, "the new addresses"
        )
    await until(lambda: not [*tmp_path.glob(f"*/{NAME}")])
    await services.stop()
    await services.start()  # what the configuration says is enough now
    await (await services.leader()).client_write(b"1")
    await services.stop()


def test_what_is_no_address_is_refused_before_anything_is_written(tmp_path, capsys):
    assert 3 == main(["set-address", "--directory", str(tmp_path), "2=10.0.0.1"])
    assert "node 2" in capsys.readouterr().err
