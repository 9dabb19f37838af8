"""The record of when a node last held all entries of its leader:
raft_engine/lifecycle/last_contact.py.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest

from raft_engine.storage.directory.last_contact import Contact, load_contact, save_contact
from raft_engine.storage.files import Files
from raft_engine.testing.storage_suite import log_id
from raft_engine.types.ids import NodeId, Term
from tests.lifecycle.trio import Trio

FILES = Files()


@pytest.fixture
def begun():
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"


@pytest.mark.slow
async def test_every_node_notes_soon_after_its_start_up_to_where_it_holds_all(begun, trio: Trio):
    leader = await trio.leader()
    async with asyncio.timeout(120):
        for node_id, raft in trio.rafts.items():
            while (contact := load_contact(trio.directory(node_id), FILES)) is None:  # noqa: ASYNC110 (no event announces a file)
                await asyncio.sleep(0.02)
            assert (contact.leader, contact.term) == (leader.node_id, leader.metrics().term)
            assert contact.last <= raft.metrics().last_log
            assert contact.at >= begun


def test_a_note_that_a_crash_left_empty_counts_for_nothing(tmp_path):
    contact = Contact("2026-01-01T00:00:00Z", NodeId(2), Term(5), log_id(5, 40))
    save_contact(tmp_path, contact, FILES)
    assert load_contact(tmp_path, FILES) == contact
    (tmp_path / "contact.json").write_bytes(b"")
    assert load_contact(tmp_path, FILES) is None
    (tmp_path / "contact.json").unlink()
    assert load_contact(tmp_path, FILES) is None
