"""A follower keeps a committed entry that its leader lacks: rule 6 of core/following.py."""

from __future__ import annotations

import pytest

from raft_engine.errors import Fatal
from raft_engine.types.messages import SnapshotChunk
from tests.core.builder import Node, append, at, entry, leads, meta

OF_ANOTHER_HISTORY = {
    "entries": append(leads(5), at(1, 2), entry(5, 3), entry(5, 4)),
    "a probe": append(leads(5), at(5, 4)),
    "a snapshot": SnapshotChunk(leads(5), 1, 1, meta(5, 4), 0, b"", done=False),
    "fewer entries": append(leads(5), at(1, 2), entry(5, 3)),
    "a later snapshot": SnapshotChunk(leads(5), 1, 1, meta(5, 90), 0, b"", done=False, first_index=3),
}


@pytest.mark.parametrize("is_purged", [False, True], ids=["in the log", "purged"])
@pytest.mark.parametrize("message", OF_ANOTHER_HISTORY.values(), ids=OF_ANOTHER_HISTORY)
def test_it_stops_and_says_how_to_save_the_entry(message, is_purged):
    last = at(1, 4)
    node = Node(snapshot=meta(1, 4), purged=last) if is_purged else Node(log=[1, 1, 1], applied=last)
    with pytest.raises(Fatal, match=r"up to entry 4 of term 1.*raft-engine backup DIR FILE"):
        node.hear(2, message)
    assert node.state.log.last == last


@pytest.mark.parametrize("first_index", [0, 5], ids=["from 0.9.0", "elected after the entry"])
def test_a_later_snapshot_that_shows_no_contradiction_is_received(first_index):
    node = Node(snapshot=meta(1, 4), purged=at(1, 4))
    node.hear(2, SnapshotChunk(leads(5), 1, 1, meta(5, 90), 0, b"", done=False, first_index=first_index))
    assert node.state.receiving == meta(5, 90)


def test_entries_after_the_committed_ones_are_replaced():
    node = Node(log=[1, 1, 1], applied=at(1, 2))
    node.hear(2, OF_ANOTHER_HISTORY["entries"])
    assert node.state.log.last == at(5, 4)
