"""Copied, moved and restored directories, with real engines:
raft_engine/lifecycle/copied_directory.py.
"""

from __future__ import annotations

import asyncio
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import pytest

from raft_engine.core.copy_confirmation import Verdict
from raft_engine.lifecycle.copied_directory import CopiedDirectory
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Copied, load_identity
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.hard_state import HardState
from raft_engine.types.vote import Vote
from tests.lifecycle.trio import Trio
from tests.storage.data_dirs import started

pytestmark = pytest.mark.slow


async def logged(caplog, text: str) -> None:
    """Return when this has been logged."""
    while text not in caplog.text:  # noqa: ASYNC110 (a log has no event)
        await asyncio.sleep(0.02)


def identity(trio: Trio, node_id: int):
    return load_identity(trio.directory(node_id), Files())


async def test_a_copy_of_the_present_run_elects_no_leader_that_lacks_what_it_acknowledged(trio: Trio, caplog):
    leader = await trio.leader()
    voter, behind = sorted(trio.rafts.keys() - {leader.node_id})
    await leader.client_write(b"before")
    trio.copy(voter, "nightly")
    await trio.stop(behind)
    await leader.client_write(b"acknowledged")
    await trio.stop(voter, leader.node_id)
    trio.put_back(voter, "nightly")
    await trio.start(voter, behind)
    await logged(caplog, f"it waits for an answer from node {leader.node_id}")
    assert trio.rafts[voter].metrics().leader is None

    await trio.start(leader.node_id)
    index = (await (await trio.leader()).client_write(b"after")).log_id.index
    for node_id, raft in trio.rafts.items():
        await raft.wait().applied_index_at_least(index)
        assert ["before", "acknowledged", "after"] == trio.machines[node_id].words
    assert identity(trio, voter).copied is Copied.NO


async def test_directories_that_were_all_moved_after_an_orderly_end_go_on(trio: Trio):
    await (await trio.leader()).client_write(b"before")
    await trio.stop(1, 2, 3)
    for node_id in (1, 2, 3):
        trio.copy(node_id, f"new{node_id}")
        trio.put_back(node_id, f"new{node_id}")
    await trio.start(1, 2, 3)
    index = (await (await trio.leader()).client_write(b"after")).log_id.index
    await trio.rafts[1].wait().applied_index_at_least(index)
    assert ["before", "after"] == trio.machines[1].words


async def test_copies_of_all_running_directories_elect_no_leader(trio: Trio, caplog):
    """Taken one after the other, they may lack what was acknowledged meanwhile."""
    leader = await trio.leader()
    for node_id in (1, 2, 3):
        trio.copy(node_id, f"copy{node_id}")
        await leader.client_write(b"%d" % node_id)
    await trio.stop(1, 2, 3)
    for node_id in (1, 2, 3):
        trio.put_back(node_id, f"copy{node_id}")
    await trio.start(1, 2, 3)
    for one, others in ((1, "2, 3"), (2, "1, 3"), (3, "1, 2")):
        await logged(caplog, f"it waits for nodes {others} (also on a copied directory)")
        assert trio.rafts[one].metrics().leader is None


async def test_the_original_goes_on_after_a_copy_that_never_took_part(trio: Trio, caplog):
    leader = await trio.leader()
    node_id, down = sorted(trio.rafts.keys() - {leader.node_id})
    await leader.client_write(b"acknowledged")
    trio.copy(node_id, "nightly")
    await trio.stop(node_id, down)
    trio.exchange(node_id, "nightly")
    await trio.start(node_id)
    await logged(caplog, f"it waits for an answer from node {down}")
    await trio.until_known(node_id, start=2, to=[leader.node_id])
    await trio.stop(node_id)
    trio.exchange(node_id, "nightly")
    await trio.start(node_id)
    seen = await trio.rafts[node_id].wait().metrics(lambda seen: seen.leader in trio.rafts, "a leader")
    await trio.rafts[seen.leader].wait().leader_with_quorum_acked(within_ms=200)
    index = (await trio.rafts[seen.leader].client_write(b"after")).log_id.index
    await trio.rafts[node_id].wait().applied_index_at_least(index)
    assert not identity(trio, node_id).fenced


async def test_the_original_is_the_older_one_once_its_copy_has_taken_part(trio: Trio, caplog):
    leader = await trio.leader()
    node_id, other = sorted(trio.rafts.keys() - {leader.node_id})
    trio.copy(node_id, "nightly")
    await trio.stop(node_id)
    trio.exchange(node_id, "nightly")
    await trio.start(node_id)
    await logged(caplog, "the other voters have confirmed the copy")
    await trio.stop(other)
    await leader.client_write(b"acknowledged by the copy")
    await trio.stop(node_id)
    trio.exchange(node_id, "nightly")
    await trio.start(node_id)
    await logged(caplog, "this node is excluded permanently")


async def test_an_older_copy_that_was_refused_stays_fenced_however_often_it_is_started(trio: Trio, caplog):
    await (await trio.leader()).client_write(b"w")
    await trio.stop(3)
    trio.copy(3, "old")
    await trio.start(3)
    await trio.until_known(3, start=2)
    await trio.stop(3)
    trio.put_back(3, "old")
    await trio.start(3)
    await logged(caplog, "this node is excluded permanently")
    while not identity(trio, 3).fenced:  # noqa: ASYNC110 (no event announces a file)
        await asyncio.sleep(0.02)
    for _ in range(17):
        await trio.stop(3)
        await trio.start(3)
    assert trio.rafts[3].metrics().leader is None
    assert "its start 2 " in identity(trio, 3).fenced


async def test_a_copy_that_is_fenced_while_it_asks_the_voters_stays_excluded(tmp_path, monkeypatch):
    with closing(started(tmp_path / "n1")) as data_dir:
        copy = CopiedDirectory(data_dir, Mock(), AsyncMock(), AddressBook())
        engine = Mock(confirm_copy=AsyncMock())

        async def confirm_after_a_fence(raft):
            await copy.fence(raft, "a peer knows a later run")
            return Verdict(hard_state=HardState(Vote(2, 2, committed=True), None))

        monkeypatch.setattr(data_dir, "fence", Mock())  # as if the thread had not stored the fence yet
        monkeypatch.setattr(copy, "_ask_all", confirm_after_a_fence)
        await copy.confirm(engine)
        engine.exclude.assert_called_once()
        engine.confirm_copy.assert_not_called()
