"""Real engines on images of their disks, which look like the originals, and on healthy disks that must not be taken for one."""

from __future__ import annotations

import asyncio
import base64
from contextlib import suppress

import msgspec
import pytest

from raft_engine import Config, RaftError
from raft_engine.__main__ import main
from raft_engine.lifecycle import synced_reports
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Copied, Identity, load_identity, save_identity
from raft_engine.types.log_id import LogId
from tests.lifecycle.trio import Trio
from tests.polling import DEADLINE_S, until
from tests.service.services import CONFIG, NO_TICKS, REPLAYING, node_of

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _frequent_reports(monkeypatch):
    monkeypatch.setattr(synced_reports, "EXCHANGE_S", 0.02)


def identity(trio: Trio, node_id: int) -> Identity:
    return load_identity(trio.directory(node_id), Files())


def put_image_back(trio: Trio, node_id: int, name: str) -> None:
    """Restore a copy so that it seems to have the original's creation time, as the image of a disk does."""
    trio.put_back(node_id, name)
    directory = trio.directory(node_id)
    created_at = Files().created_at(directory / "hard_state")
    save_identity(directory, msgspec.structs.replace(identity(trio, node_id), hard_state_created_at=created_at), Files())


async def write(trio: Trio, word: bytes) -> LogId:
    return (await (await trio.leader()).client_write(word)).log_id


async def write_for_all_to_see(trio: Trio) -> LogId:
    """Write, and wait until each node has stored that every node has synced the entry."""
    entry = await write(trio, b"seen")
    for node_id in trio.rafts:
        await until(lambda n=node_id: sum(report.entry >= entry for report in identity(trio, n).synced) == len(trio.rafts))
    return entry


async def lead(trio: Trio, node_id: int) -> None:
    while (leader := await trio.leader()).node_id != node_id:
        with suppress(RaftError):  # the node is not connected yet, or the leader has changed
            await leader.trigger.transfer_leader(node_id)
        await asyncio.sleep(0)


def alarms(trio: Trio, node_id: int) -> dict[str, str]:
    return {alarm.code: alarm.detail for alarm in node_of(trio.rafts[node_id]).member.alarms}


async def until_waiting(trio: Trio, node_id: int, what: str) -> None:
    await until(lambda: what in alarms(trio, node_id).get("copied_directory", ""))


async def accept(trio: Trio, node_id: int) -> None:
    await trio.stop(node_id)
    arguments = ["accept-copy", str(trio.directory(node_id)), "--confirm", identity(trio, node_id).cluster]
    assert 0 == await asyncio.to_thread(main, arguments)
    await trio.start(node_id)


async def leave_last_write_to_node_1(trio: Trio, first_leader: int = 1) -> LogId:
    """Stop all nodes, and set node 3 back. Node 2 has seen more of it, but lacks the last write, which is returned."""
    await lead(trio, first_leader)
    trio.copy(3, "image")
    await write_for_all_to_see(trio)
    await lead(trio, 1)
    await trio.stop(2)
    last = await write(trio, b"last")
    await trio.stop(3, 1)
    put_image_back(trio, 3, "image")
    return last


@pytest.mark.parametrize("first_leader", [1, 2, 3], ids=["both followed", "the witness led", "the image led"])
async def test_an_image_waits_for_the_node_with_the_last_write(trio: Trio, first_leader):
    last = await leave_last_write_to_node_1(trio, first_leader)
    await trio.start(2, 3)
    await until_waiting(trio, 3, "an answer from node 1")
    assert "node 2 knows that it had synced" in alarms(trio, 3)["copied_directory"]
    assert (None, "") == (trio.rafts[2].current_leader, identity(trio, 3).fenced)
    await trio.start(1)
    for node_id, raft in trio.rafts.items():
        await raft.wait(DEADLINE_S).applied_index_at_least(last.index)
        assert "last" in trio.machines[node_id].words


async def test_a_noticed_image_stays_out_when_its_witness_is_down_too(trio: Trio):
    await leave_last_write_to_node_1(trio)
    await trio.start(2, 3)
    await until_waiting(trio, 3, "an answer from node 1")
    await trio.stop()
    await trio.start(3)
    await until_waiting(trio, 3, "an answer from nodes 1, 2")


async def test_the_original_disk_may_return_after_its_image_was_noticed(trio: Trio):
    trio.copy(3, "image")
    await write_for_all_to_see(trio)
    await trio.stop()
    trio.copy(3, "original")
    put_image_back(trio, 3, "image")
    await trio.start(2)
    await trio.start(3)
    await until_waiting(trio, 3, "an answer from node 1")
    await trio.stop(3)
    put_image_back(trio, 3, "original")
    await trio.start(3)
    await write(trio, b"on")


async def test_three_images_of_different_ages_go_on_after_one_is_accepted(trio: Trio):
    for node_id in (1, 2, 3):
        newest = await write_for_all_to_see(trio)
        trio.copy(node_id, f"image{node_id}")
    await trio.stop()
    for node_id in (1, 2, 3):
        put_image_back(trio, node_id, f"image{node_id}")
    await trio.start(3)
    await trio.start(1, 2)
    await until_waiting(trio, 1, "node 2 (also on a copied directory)")
    await until_waiting(trio, 2, "node 1 (also on a copied directory)")
    await accept(trio, 2)
    entry = await write(trio, b"on")
    assert entry.index > newest.index
    for node_id, raft in trio.rafts.items():
        await raft.wait(DEADLINE_S).applied_index_at_least(entry.index)
        assert trio.machines[node_id].words.count("seen") == 3


async def test_an_accepted_node_is_noticed_on_a_later_image(trio: Trio):
    await trio.stop(3)
    with_acceptance = DataDir(trio.directory(3), identity(trio, 3).cluster, 3, open_stores=False, starts=False)
    with_acceptance.accept_copy()
    with_acceptance.close()
    await trio.start(3)
    await trio.until_known(3, start=2)
    await leave_last_write_to_node_1(trio)
    await trio.start(2, 3)
    await until_waiting(trio, 3, "an answer from node 1")


async def test_allow_log_reversion_admits_an_image(trio: Trio):
    await leave_last_write_to_node_1(trio)
    await trio.start(2, 3, config=Config(**msgspec.structs.asdict(CONFIG) | {"allow_log_reversion": True}))
    await write(trio, b"on")


async def test_allow_next_revert_admits_an_image_while_a_voter_is_down(tmp_path):
    five = Trio(tmp_path, count=5)
    await five.start()
    try:
        await lead(five, 1)
        five.copy(3, "image")
        entry = await write_for_all_to_see(five)
        await five.stop(3, 5)
        put_image_back(five, 3, "image")
        await five.start(3)
        await until_waiting(five, 3, "an answer from node 5")
        await (await five.leader()).trigger.allow_next_revert(3, True)
        await five.rafts[3].wait(DEADLINE_S).applied_index_at_least(entry.index)
    finally:
        await five.stop()


@pytest.mark.parametrize("config", [CONFIG, REPLAYING], ids=["in its snapshot", "only in its log"])
async def test_the_only_copy_of_a_committed_write_is_kept(trio: Trio, tmp_path, config):
    await trio.stop(1)
    await trio.start(1, config=config)
    last = await leave_last_write_to_node_1(trio)
    await trio.start(2, 3)
    await until_waiting(trio, 3, "an answer from node 1")
    await accept(trio, 3)
    await write(trio, b"other")
    for _ in range(2):
        await trio.start(1, config=config)
        raft = trio.rafts[1]
        await asyncio.wait_for(raft.wait_over(), DEADLINE_S)
        assert "raft-engine backup DIR FILE" in raft.fatal
        assert raft.metrics().last_log >= last
        await trio.stop(1)
    saved = tmp_path / "saved.jsonl"
    assert 0 == await asyncio.to_thread(main, ["inspect", str(trio.directory(1)), "--export", str(saved)])
    assert base64.b64encode(b"last").decode() in saved.read_text()


async def test_the_only_copy_is_kept_after_the_others_have_purged_their_logs(trio: Trio):
    last = await leave_last_write_to_node_1(trio)
    await trio.start(2, 3)
    await until_waiting(trio, 3, "an answer from node 1")
    await accept(trio, 3)
    for _ in range(3):
        entry = await write(trio, b"other")
    leader = await trio.leader()
    await leader.trigger.snapshot()
    await leader.wait(DEADLINE_S).metrics(lambda metrics: metrics.snapshot >= entry, "the snapshot")
    await leader.trigger.purge_log(entry.index)
    await leader.wait(DEADLINE_S).metrics(lambda metrics: metrics.purged >= entry, "the purge")
    await trio.start(1)
    raft = trio.rafts[1]
    await until(lambda: raft.fatal or raft.metrics().applied >= entry)
    assert raft.metrics().last_log == last


async def test_a_wiped_node_and_the_undo_of_its_wipe_are_no_image(trio: Trio):
    await lead(trio, 1)
    await write_for_all_to_see(trio)
    member = node_of(trio.rafts[3]).member
    await member.stop_raft()
    barrier = await write(trio, b"barrier")
    await trio.stop(1, 2)
    await trio.start(2, config=NO_TICKS)  # a witness, which does not lead node 3 beyond the barrier
    retired = await member.wipe(barrier, "a test")
    for step in (None, retired):
        if step:
            await member.stop_raft()
            await member.restore(retired)
        await member.start_raft()
        await until(lambda: member.me in node_of(trio.rafts[2]).member._connected_peers())
        assert Copied.NO is member.identity.copied


async def test_writes_cost_no_save_of_the_identity_until_the_node_stops(trio: Trio, monkeypatch):
    monkeypatch.setattr(synced_reports, "EXCHANGES_PER_SAVE", 10**9)
    await trio.stop()
    await trio.start()
    for node_id in trio.members:
        await trio.until_known(node_id, start=2)
    await lead(trio, 1)
    before = identity(trio, 1)
    for _ in range(20):
        entry = await write(trio, b"w")
    boots = node_of(trio.rafts[1]).member._fencing.boots
    await until(lambda: [report.entry >= entry for report in boots.synced] == [True] * 3)
    assert before == identity(trio, 1)
    await trio.stop(1)
    assert [True] * 3 == [report.entry >= entry for report in identity(trio, 1).synced]
