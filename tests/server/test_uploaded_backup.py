"""A running node receives a backup in parts and begins a new cluster:
raft_engine/lifecycle/uploaded_backup.py.
"""

from __future__ import annotations

import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from raft_engine.errors import Damaged, NotAllowed, StorageFailed, WouldLose
from raft_engine.lifecycle import uploaded_backup
from raft_engine.lifecycle.uploaded_backup import Part, Received
from raft_engine.server.node import Node
from raft_engine.types.bootstrap import BootstrapState
from tests.commands.backups import expected_store, write_backup
from tests.polling import until
from tests.server.node_files import Files, running

pytestmark = pytest.mark.slow


@pytest.fixture
async def node(tmp_path: Path):
    """A running node that belongs to no cluster."""
    async with running(Files(tmp_path), 1) as (opened,):
        yield opened


def parts(data: bytes, size: int = 400) -> list[Part]:
    return [Part(data[-32:], len(data), at, data[at : at + size]) for at in range(0, len(data), size)]


async def send(node: Node, data: bytes) -> Received:
    received = Received(0, "")
    for part in parts(data):
        received = await node.take_backup(part)
    return received


async def test_a_cluster_begins_with_the_last_part(node, tmp_path):
    data = write_backup(tmp_path / "b").read_bytes()
    incarnation = node.incarnation
    *first, last = parts(data)
    for part in first:
        assert await node.take_backup(part) == (part.offset + len(part.data), "")
    ahead = await node.take_backup(Part(data[-32:], len(data), len(data) - 1, b"x"))
    assert ahead == (last.offset, ""), "a gap is refused by saying how much is there"
    assert (await node.take_backup(first[0])).received_bytes == last.offset

    received = await node.take_backup(last)
    assert received == (len(data), node.cluster_id)
    assert (node.member.bootstrap_state, node.incarnation) == (BootstrapState.STARTED, incarnation)
    await node.raft.wait(120).leader()
    assert node.store.get(b"key3") == expected_store().get(b"key3")
    assert (await node.raft.client_write(b"not a command")).log_id.index > 10**13
    await until(lambda: not any("retired" in path.name or path.suffix == ".tmp" for path in node.data_dir.path.iterdir()))
    assert await node.take_backup(last) == received, "a caller whose reply was lost asks again"
    with pytest.raises(NotAllowed):
        await node.take_backup(Part(b"x" * 32, 100, 0, b""))


async def test_an_upload_begins_anew_after_a_full_disk(node, tmp_path, monkeypatch):
    data = write_backup(tmp_path / "b").read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(uploaded_backup, "begin_with_backup", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        with pytest.raises(StorageFailed, match="ENOSPC"):
            await send(node, data)
    assert await node.take_backup(Part(data[-32:], len(data), 0, b"")) == (0, "")
    assert (await send(node, data)).cluster_id


async def test_a_backup_that_cannot_be_used_leaves_the_node_empty(node, tmp_path):
    data = bytearray(write_backup(tmp_path / "b").read_bytes())
    data[900] ^= 1
    with pytest.raises(Damaged):
        await send(node, bytes(data))
    with pytest.raises(WouldLose):
        await send(node, write_backup(tmp_path / "c", state_machine="bank.Ledger").read_bytes())
    assert (node.member.bootstrap_state, node.cluster_id) == (BootstrapState.BLANK, "")
    assert (await send(node, write_backup(tmp_path / "b").read_bytes())).cluster_id
