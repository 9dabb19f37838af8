"""A new cluster after the loss of a majority, and the return of the lost nodes, with real
engines.
"""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from pathlib import Path

import pytest

from raft_engine import new_cluster
from raft_engine.errors import ConfigError, RaftError, WouldLose
from raft_engine.lifecycle.joining import members_of
from raft_engine.lifecycle.replay import replay
from raft_engine.storage.directory.new_cluster import StateKind, begin_cluster
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity, load_identity, new_incarnation
from raft_engine.storage.log_reading import last_readable
from raft_engine.testing.storage_suite import log_id
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.membership import NodeAddress
from raft_engine.types.replaced import ReplacedCluster
from tests.lifecycle.trio import Trio
from tests.runtime.cluster import Words

pytestmark = pytest.mark.slow

NEW_ID = "e" * 32


class OtherWords(Words):
    """Another kind of state."""


def make_anew(trio: Trio, node_id: int) -> None:
    """Make a new cluster out of one stopped node, which replaces the old one."""
    path, files = trio.directory(node_id), Files()
    old = load_identity(path, files)
    base = log_id(900, 7000)
    begin_cluster(
        path,
        Identity(
            old.cluster,
            old.node_id,
            new_incarnation(files),
            cluster_id=NEW_ID,
            replaces=(ReplacedCluster(old.cluster_id, old.known),),
        ),
        NodeAddress(trio.members[node_id], ""),
        base,
        replay(path, last_readable(path), StateKind("words", lambda _scratch: nullcontext(Words())), files),
        files,
    )


async def test_lost_nodes_that_come_back_take_no_write_and_keep_their_data(trio: Trio):
    leader = await trio.leader()
    index = (await leader.client_write(b"before")).log_id.index
    for raft in trio.rafts.values():
        await raft.wait().applied_index_at_least(index)
    await trio.stop(1, 2, 3)
    make_anew(trio, 1)

    await trio.start(1)
    await trio.rafts[1].wait().leader()
    await trio.rafts[1].client_write(b"after")
    assert trio.machines[1].words == ["before", "after"]

    await trio.start(2, 3)
    for node_id in (2, 3):
        assert load_identity(trio.directory(node_id), Files()).superseded_by == NEW_ID
        with pytest.raises(RaftError):
            await trio.rafts[node_id].client_write(b"lost", timeout_s=0.5)
        assert trio.rafts[node_id].metrics().leader is None
        assert trio.rafts[node_id].metrics().last_log.index >= index


async def test_lost_nodes_that_came_back_first_end_at_the_first_contact(trio: Trio):
    await (await trio.leader()).client_write(b"before")
    await trio.stop(1, 2, 3)
    make_anew(trio, 1)
    await trio.start(2, 3)
    await (await trio.leader()).client_write(b"nobody can know better yet")

    await trio.start(1)
    for node_id in (2, 3):
        await trio.rafts[node_id].wait().metrics(lambda seen: seen.leader is None, "no leader")
        while not load_identity(trio.directory(node_id), Files()).superseded_by:  # noqa: ASYNC110 (no event announces a file)
            await asyncio.sleep(0.02)
    await trio.rafts[1].wait().leader()
    assert (await trio.rafts[1].client_write(b"after")).log_id.index > 7000


async def test_a_service_begins_anew_with_its_own_backup(trio: Trio, tmp_path):
    leader = await trio.leader()
    await leader.client_write(b"before")
    with await leader.backup() as backup:
        (tmp_path / "words.raftbackup").write_bytes(b"".join(backup))
    await leader.client_write(b"after the backup")
    await trio.stop(1, 2, 3)

    def restore(**wrong) -> Path | None:
        given = {"backup": tmp_path / "words.raftbackup", "state_machine": Words()} | wrong
        return new_cluster(trio.directory(2), node_id=2, address=trio.members[2], **given)

    with pytest.raises(ConfigError):
        restore(plan="plan.json")
    with pytest.raises(WouldLose, match="not of"):
        restore(state_machine=OtherWords())
    retired = restore()
    assert retired is not None
    assert retired.is_dir()
    await trio.start(2)
    await (await trio.leader()).client_write(b"later")
    assert trio.machines[2].words == ["before", "later"]


async def test_a_lost_node_finds_out_who_belongs_to_the_new_cluster(trio: Trio):
    await trio.leader()
    await trio.stop(1, 2, 3)
    make_anew(trio, 1)
    await trio.start(1)
    await trio.rafts[1].wait().leader()
    identity = load_identity(trio.directory(2), Files())
    found = await asyncio.to_thread(members_of, NEW_ID, trio.directory(2), identity, NodeTls())
    assert found is not None
    assert {node: address.raft for node, address in found.nodes.items()} == {1: trio.members[1]}
    assert await asyncio.to_thread(members_of, "f" * 32, trio.directory(2), identity, NodeTls()) is None
