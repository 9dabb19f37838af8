"""What a node does about a damaged log or a wrong vote: lifecycle/member.py, storage/vote_check.py, server/scrub.py."""

from __future__ import annotations

import asyncio
import os
import shutil

import pytest

from raft_engine.errors import Damaged
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.storage.inspect.report import describe
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import ServerState
from tests.server.node_files import Files, running

pytestmark = pytest.mark.slow

BARRIER = LogId(99, 1, 99)


@pytest.fixture
def files(tmp_path) -> Files:
    return Files(tmp_path, bootstrap=True)


async def write(node: Node) -> None:
    await node.member.forming.settled()
    await node.raft.wait().state(ServerState.LEADER)
    for _ in range(5):
        await node.raft.barrier()


async def run_once(files: Files) -> None:
    async with running(files, 1) as (node,):
        await write(node)


async def open_node(files: Files, **options: bool) -> Node:
    return await Node.open(load_node_config(files.path(1)), KeyValueHost(), **options)


def segment_of(files: Files):
    [segment] = (files.directory(1) / "log").glob("*.seg")
    return segment


async def test_a_failed_start_raises_an_alarm_with_the_rebuild_until_the_node_is_wiped(files):
    await run_once(files)
    os.truncate(segment_of(files), 200)
    node = await open_node(files, starts_engine=False)
    try:
        with pytest.raises(Damaged) as refusal:
            await node.start_raft()
        [alarm] = node.alarms
        assert (alarm.code, alarm.hint) == ("cannot_start", refusal.value.hint)
        assert next(step.command for step in alarm.hint_steps if step.command) == ("raftctl", "rejoin-node", "1")
        assert "--stopped" not in alarm.hint
        await node.member.wipe(BARRIER, "its log is damaged")
        assert node.alarms == ()
    finally:
        await node.close()


@pytest.mark.parametrize("pattern", ["log/*.seg", "log/marks", "sm/*.db"])
async def test_a_node_that_stays_on_damage_can_be_wiped_and_started(files, pattern):
    await run_once(files)
    os.truncate(next(files.directory(1).glob(pattern)), 20)
    node = await open_node(files, stays_on_damage=True, ends_on_failure=True)
    try:
        assert ([alarm.code for alarm in node.alarms], node.fatal, node.has_failed) == (["cannot_start"], None, False)
        await node.member.wipe(BARRIER, "it is damaged")
        await node.start_raft()
        assert node.raft.metrics().recovery.until == BARRIER
    finally:
        await node.close()


async def test_the_engine_starts_once_a_damaged_file_of_addresses_is_removed(files):
    await run_once(files)
    addresses = files.directory(1) / "addresses.json"
    node = await open_node(files, starts_engine=False)
    try:
        addresses.write_text("{")
        with pytest.raises(Damaged, match="addresses of moved members"):
            await node.start_raft()
        addresses.unlink()
        await node.start_raft()
        await node.raft.wait().state(ServerState.LEADER)
    finally:
        await node.close()


@pytest.mark.parametrize("is_foreign", [False, True], ids=["outdated", "foreign"])
async def test_a_wrong_vote_is_blamed_and_never_kept(files, is_foreign):
    vote = files.directory(1) / "hard_state"
    await run_once(files)
    if is_foreign:  # this vote is later than the next log, and names a generation that the next log lacks
        async with running(files, 1) as (node,):
            await write(node)
            await node.stop_raft()
            await node.member.wipe(BARRIER, "for a test")
    wrong = vote.read_bytes()
    if is_foreign:
        shutil.rmtree(files.directory(1))
    async with running(files, 1) as (node,):
        await write(node)
        await node.stop_raft()
        vote.write_bytes(wrong)
        with pytest.raises(Damaged, match="another data directory" if is_foreign else "outdated"):
            await node.member.wipe(BARRIER, "would keep the vote")
        with pytest.raises(Damaged):
            await node.start_raft()
        [alarm] = node.alarms
        assert ("raftctl", "rejoin-node", "1") in [step.command for step in alarm.hint_steps]
    assert [problem["kind"] for problem in describe(files.directory(1))["problems"]] == ["lost_vote"]
    for options in ({}, {"starts_engine": False}, {"stays_on_damage": True}):
        with pytest.raises(Damaged) as refusal:
            await open_node(files, **options)
        assert (refusal.value.path, refusal.value.hint) == (str(vote), NEW_INCARNATION_HINT)


@pytest.mark.parametrize("damage", ["cut", "cut and extended", "removed"])
async def test_a_scrub_stops_a_node_whose_log_has_lost_entries(files, damage):
    async with running(files, 1) as (node,):
        await write(node)
        raft, segment = node.raft, segment_of(files)
        if damage == "removed":
            segment.unlink()
        else:
            os.truncate(segment, 200)
        if damage == "cut and extended":
            await raft.barrier()
        await node.scrub.answer(node.store.last_applied.index)
        async with asyncio.timeout(120):
            await raft.wait_over()
        assert segment.name in raft.fatal


async def test_a_cut_after_the_last_entry_is_no_damage(files):
    async with running(files, 1) as (node,):
        await write(node)
        os.truncate(segment_of(files), 100_000)
        node.data_dir.check_log_files()


async def test_a_check_of_the_log_reads_the_disk_and_leaves_the_engine_running(files):
    async with running(files, 1) as (node,):
        await write(node)
        assert await node.check_log() == []
        with segment_of(files).open("r+b") as segment:
            segment.seek(200)
            segment.write(b"damage")
        assert await node.check_log()
        await node.raft.barrier()


@pytest.mark.parametrize(("name", "is_raised"), [("beside", True), ("n3.lost", False)])
async def test_an_empty_member_reports_its_data_next_door_unless_that_is_marked_as_lost(tmp_path, name, is_raised):
    files = Files(tmp_path, 3, bootstrap=True)
    async with running(files, 1, 2, 3) as nodes:
        await asyncio.gather(*(node.member.forming.settled() for node in nodes))
    files.directory(3).rename(files.directory(3).with_name(name))
    async with running(files, 3) as (node,):
        assert ("data_elsewhere" in [alarm.code for alarm in node.alarms]) is is_raised
