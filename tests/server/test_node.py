"""How a node closes, and which events it audits: server/node.py."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from raft_engine.server.node import Node
from raft_engine.types.log_id import LogId
from tests.server.node_files import Files


@pytest.mark.slow
@pytest.mark.parametrize("error", [asyncio.CancelledError, RuntimeError])
async def test_a_node_releases_its_directory_and_ports_after_an_interrupted_hand_over(tmp_path, error):
    files = Files(tmp_path)
    node = await files.open(1)
    node.member.hand_over = AsyncMock(side_effect=error)
    with pytest.raises(error):
        await node.close()
    assert node.raft is None
    reopened = await files.open(1)
    await reopened.close()


@pytest.mark.parametrize(
    ("term", "index", "is_audited"),
    [(2, 5, False), (3, 9, False), (3, 10, True), (2, 10, True), (4, 9, True), (4, 8, True)],
)
def test_a_change_of_members_is_audited_unless_the_log_had_it_at_the_start(term, index, is_audited):
    node = Mock()
    raft = Mock()
    raft.metrics().membership.log_id = LogId(3, 1, 9)
    Node._audit_events_of(node, raft)
    [record] = raft.record_with.call_args.args
    record("membership_committed", {"term": term, "index": index})
    assert node.audit.note.called == is_audited
