"""Sending entries to one target: raft_engine/runtime/peer_sender.py."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from raft_engine.core.commands import ReplicateEntries
from raft_engine.errors import Damaged, StorageError
from raft_engine.runtime import peer_sender
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.peer_sender import PeerSender
from raft_engine.runtime.request_sizing import REQUEST_BYTES_MIN, RequestSizing
from raft_engine.storage.memory import MemoryLog
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.ids import IoId, LogIndex, NodeId, PeerId, Term
from raft_engine.types.messages import AppendRequest
from raft_engine.types.vote import Vote
from tests.runtime.cluster import log_id, peer
from tests.runtime.scripted import HandThreads

TARGET = peer(2)
RECORD_BYTES = 36 + 64


def entries(first: int, last: int) -> list[Entry]:
    return [make_entry(Term(1), NodeId(1), LogIndex(i), EntryKind.NORMAL, b"x" * 64) for i in range(first, last + 1)]


class Sent:
    """A transport that keeps what it should send: (prev, first, last, check)."""

    def __init__(self) -> None:
        self.appends: list[tuple[int, int, int, bool]] = []
        self.committed: list[int] = []

    def send_append(self, target: PeerId, request: AppendRequest, entries: Sequence[Entry]) -> None:
        assert target == TARGET
        self.appends.append((request.prev.index, entries[0].index, entries[-1].index, request.check))
        self.committed.append(request.committed)


class Bench:
    def __init__(self, cached_from: int = 1, last: int = 100, payload_bytes: int = 10 * RECORD_BYTES) -> None:
        self.now = 0.0
        self.log = MemoryLog()
        self.log.append(entries(1, last))
        self.cache = EntryCache(cached_from - 1)
        self.cache.append(IoId(1), entries(cached_from, last))
        self.threads = HandThreads()
        self.sent = Sent()
        self.broken: list[str] = []
        self.sender = PeerSender(
            TARGET,
            sizing=RequestSizing(payload_bytes, 50, lambda: self.now),
            cache=self.cache,
            log=self.log,
            threads=self.threads,
            transport=self.sent,
            broken=lambda _, reason: self.broken.append(reason),
        )

    def replicate(self, after: int, upto: int, session: int = 1, committed: int = 0) -> None:
        vote = Vote(Term(1), NodeId(1), True)
        self.sender.replicate(
            ReplicateEntries(TARGET, vote, session, True, 0, log_id(after), LogIndex(upto), LogIndex(committed))
        )


def test_a_range_in_memory_goes_out_at_once():
    bench = Bench()
    bench.replicate(3, 7)
    assert bench.sent.appends == [(3, 4, 7, True)]


def test_a_range_above_the_byte_limit_goes_out_in_pieces_that_follow_each_other():
    bench = Bench()
    bench.replicate(0, 25)
    assert bench.sent.appends == [(0, 1, 10, True), (10, 11, 20, False), (20, 21, 25, False)]


def test_no_piece_names_a_commit_index_beyond_its_entries():
    bench = Bench()
    bench.replicate(0, 25, committed=15)
    assert bench.sent.committed == [10, 15, 15]


def test_a_single_entry_above_the_byte_limit_still_travels():
    bench = Bench(payload_bytes=1)
    bench.replicate(0, 2)
    assert bench.sent.appends == [(0, 1, 1, True), (1, 2, 2, False)]


def test_what_a_target_has_not_answered_holds_back_the_rest(monkeypatch):
    monkeypatch.setattr(peer_sender, "WINDOW_BYTES", 20 * RECORD_BYTES)
    bench = Bench()
    bench.replicate(0, 50)
    assert bench.sent.appends == [(0, 1, 10, True), (10, 11, 20, False)]
    bench.sender.acknowledged(1, 10)
    assert bench.sent.appends[2:] == [(20, 21, 30, False)]


def test_an_answer_of_an_older_session_opens_no_window(monkeypatch):
    monkeypatch.setattr(peer_sender, "WINDOW_BYTES", 20 * RECORD_BYTES)
    bench = Bench()
    bench.replicate(0, 50)
    bench.sender.acknowledged(0, 20)
    assert len(bench.sent.appends) == 2


def test_a_new_session_forgets_what_the_old_one_still_had_to_send(monkeypatch):
    monkeypatch.setattr(peer_sender, "WINDOW_BYTES", 20 * RECORD_BYTES)
    bench = Bench()
    bench.replicate(0, 50)
    bench.replicate(30, 35, session=2)
    assert bench.sent.appends[2:] == [(30, 31, 35, True)]


def test_old_entries_are_read_from_the_log_and_later_ranges_wait_their_turn():
    bench = Bench(cached_from=51)
    bench.replicate(0, 10)
    bench.replicate(50, 55)
    assert bench.sent.appends == []
    bench.threads.finish_next()
    assert bench.sent.appends == [(0, 1, 10, True), (50, 51, 55, True)]


def test_what_was_read_for_an_older_session_is_not_sent():
    bench = Bench(cached_from=51)
    bench.replicate(0, 10)
    bench.replicate(50, 55, session=2)
    bench.threads.finish_next()
    assert bench.sent.appends == [(50, 51, 55, True)]


def test_what_was_read_while_entries_were_taken_back_is_not_sent():
    bench = Bench(cached_from=51)
    bench.replicate(0, 10)
    bench.cache.truncate(60)
    bench.threads.finish_next()
    assert bench.sent.appends == []


def test_entries_purged_under_the_reader_make_replication_start_over():
    bench = Bench(cached_from=51)
    bench.replicate(0, 10)
    bench.log.purge(log_id(20))
    bench.threads.finish_next()
    assert bench.sent.appends == []
    assert len(bench.broken) == 1


def test_a_damaged_entry_is_not_passed_over():
    bench = Bench(cached_from=51)

    def read(*_):
        raise Damaged("checksum does not match", path="log")

    bench.log.read = read
    bench.replicate(0, 10)
    with pytest.raises(StorageError, match="checksum"):
        bench.threads.finish_next()


def test_a_range_that_begins_in_the_log_and_ends_in_memory_needs_no_more_of_the_log_than_it_has():
    """The newest entries are in memory at once, and reach the log later."""
    bench = Bench(cached_from=51)
    bench.log.truncate(LogIndex(50))
    bench.replicate(40, 55)
    bench.threads.finish_next()
    assert ([], [(40, 41, 50, True), (50, 51, 55, False)]) == (bench.broken, bench.sent.appends)


def test_an_empty_range_asks_only_about_entries_that_have_left(monkeypatch):
    monkeypatch.setattr(peer_sender, "WINDOW_BYTES", 10 * RECORD_BYTES)
    bench = Bench(cached_from=11)
    asked = []
    bench.sent.send = lambda _, request: asked.append(request.prev.index)
    bench.replicate(0, 20)
    bench.replicate(20, 20)
    assert asked == [], "the entries are still being read"
    bench.threads.finish_next()
    bench.replicate(20, 20)
    bench.sender.acknowledged(1, 10)
    bench.replicate(20, 20)
    assert asked == [10, 20]


@pytest.mark.parametrize("cached_from", [1, 2001])
@pytest.mark.parametrize(("answered_after_ms", "factor"), [(1, 2), (500, 1)])
def test_requests_grow_only_on_a_link_that_carries_them_quickly(cached_from, answered_after_ms, factor):
    bench = Bench(cached_from, last=2000, payload_bytes=1 << 20)
    for after in (0, 1000):
        bench.replicate(after, after + 1000)
        if cached_from > 1:
            bench.threads.finish_next()
        bench.now += answered_after_ms
        bench.sender.acknowledged(1, after + 1000)
    counts = {prev: last - prev for prev, _, last, _ in bench.sent.appends}
    assert (counts[0], counts[1000]) == (REQUEST_BYTES_MIN // RECORD_BYTES, factor * REQUEST_BYTES_MIN // RECORD_BYTES)
    assert sum(counts.values()) == 2000
