"""What a target is sent that answers after the quorum:
raft_engine/runtime/replication_linger.py.
"""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from raft_engine.config import Config
from raft_engine.core.commands import (
    AppendEntries,
    Apply,
    ReplicateEntries,
    ResetLog,
    SaveHardState,
    SendMessage,
    TruncateLog,
)
from raft_engine.core.events import MessageReceived, PeerLost
from raft_engine.runtime import peer_sender
from raft_engine.runtime.apply_worker import ApplyWorker
from raft_engine.runtime.dispatcher import Dispatcher
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.log_worker import LogWorker
from raft_engine.runtime.tickets import Tickets
from raft_engine.storage.memory import MemoryLog
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.messages import AppendRequest, AppendResponse, ReadIndexResponse
from raft_engine.types.vote import Vote
from tests.runtime.cluster import Words, log_id, peer
from tests.storage.memory_snapshots import MemorySnapshots

MINE = Vote(1, 1, committed=True)
TARGET = peer(2)
LINGER_MS = 5


class Leader:
    """A dispatcher with one target, whose clock and timers the test moves."""

    def __init__(self, **settings):
        self.now, self.last = 100.0, 0
        self.transport, self.threads = Mock(), Mock(IoThreads)
        parts = {
            "log": MemoryLog(),
            "snapshots": MemorySnapshots(),
            "cache": EntryCache(0),
            "threads": self.threads,
            "post": Mock(),
        }
        self.dispatcher = Dispatcher(
            config=Config(**{"replication_linger_ms": LINGER_MS} | settings),
            transport=self.transport,
            tickets=Tickets(),
            log_worker=Mock(LogWorker),
            apply_worker=ApplyWorker(state_machine=Words(), applied=BEFORE_LOG, membership=StoredMembership(), **parts),
            clock=lambda: self.now,
            **parts,
        )

    def write(self, count=1, session=1, may_wait=True):
        for _ in range(count):
            before, self.last = self.last, self.last + 1
            entry = make_entry(1, 1, self.last, EntryKind.NORMAL, b"a")
            replicate = ReplicateEntries(
                TARGET, MINE, session, before == 2, self.last, log_id(before), self.last, before, may_wait
            )
            self.dispatcher.dispatch([AppendEntries(self.last, (entry,)), replicate])

    def commit(self):
        self.dispatcher.dispatch([Apply(0, log_id(self.last))])

    def answer(self, index):
        response = AppendResponse(MINE, 1, False, 1, True, log_id(index), BEFORE_LOG, log_id(index))
        self.dispatcher.before_event(MessageReceived(TARGET, response))

    def fire(self, number):
        delay_ms, then = self.threads.later.call_args_list[number].args
        assert LINGER_MS == delay_ms
        then()

    @property
    def sent(self):
        return [[entry.index for entry in call.args[2]] for call in self.transport.send_append.call_args_list]


def with_a_spare(**settings):
    """Return a leader whose target answered entry 1 after its commit, and that wrote three more."""
    leader = Leader(**settings)
    leader.write(may_wait=False)
    leader.commit()
    leader.answer(1)
    leader.write(3)
    return leader


def test_a_target_that_the_quorum_waits_for_gets_every_batch():
    leader = Leader()
    leader.write(4, may_wait=False)
    assert [[1], [2], [3], [4]] == leader.sent


def test_a_spare_gets_the_first_batch_at_once_and_the_next_ones_with_a_later_batch():
    leader = with_a_spare()
    assert [[1], [2]] == leader.sent
    leader.now += LINGER_MS
    leader.write()
    assert [[1], [2], [3, 4, 5]] == leader.sent


def test_a_joined_request_begins_like_its_first_range_and_has_the_news_of_the_last():
    leader = with_a_spare()
    leader.fire(0)
    assert AppendRequest(MINE, 1, True, 4, log_id(2), 3) == leader.transport.send_append.call_args.args[1]


def test_the_timer_of_entries_that_have_left_releases_no_later_ones():
    leader = with_a_spare()
    leader.now += LINGER_MS
    leader.write(2)
    leader.fire(0)
    assert [3, 4, 5] == leader.sent[-1]
    leader.fire(1)
    assert [6] == leader.sent[-1]


def test_a_spare_that_answers_before_the_commit_gets_every_batch_again():
    leader = with_a_spare()
    leader.write(2, may_wait=False)
    assert [[1], [2], [3, 4, 5], [6]] == leader.sent


@pytest.mark.parametrize(
    "settings", [{"replication_linger_ms": 0}, {"max_payload_entries": 1}, {"max_inflight_requests": 1}]
)
def test_nothing_is_held_that_could_not_be_joined(settings):
    assert [[1], [2], [3], [4]] == with_a_spare(**settings).sent


def test_ranges_of_two_sessions_are_not_joined():
    leader = with_a_spare()
    leader.write(session=2)
    leader.fire(-1)
    assert [[1], [2], [3, 4], [5]] == leader.sent


@pytest.mark.parametrize(
    "command",
    [SendMessage(TARGET, AppendRequest(MINE, 1, True, 9, log_id(1), 1)), SaveHardState(9, HardState(Vote(2, 2, False)))],
)
def test_held_entries_leave_before_a_heartbeat_and_a_new_term(command):
    leader = with_a_spare()
    leader.dispatcher.dispatch([command])
    assert [3, 4] == leader.sent[-1]


def test_a_deposed_leader_announces_no_commit():
    leader = with_a_spare()
    leader.dispatcher.dispatch([SaveHardState(9, HardState(Vote(2, 3, True)))])
    leader.commit()
    leader.dispatcher.announce_commit()
    leader.transport.send.assert_not_called()


def test_held_entries_are_dropped_with_the_connection():
    leader = with_a_spare()
    leader.dispatcher.before_event(PeerLost(TARGET, "reset"))
    leader.fire(0)
    assert [[1], [2]] == leader.sent


def test_a_reader_at_a_late_target_gets_the_entries_and_their_commit_once_before_its_index():
    leader = with_a_spare()
    leader.commit()
    answer = ReadIndexResponse(7, 4, 1)
    leader.dispatcher.dispatch([SendMessage(TARGET, answer)] * 2)
    assert [3, 4] == leader.sent[-1]
    notice = AppendRequest(MINE, 1, False, 4, log_id(4), 4, wants_answer=False)
    assert [notice, answer, answer] == [call.args[1] for call in leader.transport.send.call_args_list]


@pytest.mark.parametrize("command", [TruncateLog(8, 1), ResetLog(8, LogId(2, 3, 1))])
def test_a_late_answer_makes_a_deposed_leader_send_no_entries_of_its_successor(monkeypatch, command):
    monkeypatch.setattr(peer_sender, "WINDOW_BYTES", 1)
    leader = Leader()
    leader.write(2, may_wait=False)
    leader.dispatcher.dispatch([command, AppendEntries(9, (make_entry(2, 3, 2, EntryKind.NORMAL, b"b"),))])
    leader.answer(1)
    assert [[1]] == leader.sent
