"""The cases for a `LogStorage`.

`storage_cases/given` has the helpers. `blanks(first, last)` are entries without data, `log_id` and `entry`
take a term and an index, and `stored` and `membership_entry` take a term, an index and the voters.
`run` takes the first index of a run and then its term.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable

from raft_engine.errors import StorageError
from raft_engine.storage.interface import LogRun, LogState, LogStorage
from raft_engine.testing.storage_cases.given import (
    OpenLog,
    blanks,
    cases_in,
    entry,
    log_id,
    membership_entry,
    on_new_store,
    read,
    refuses,
    reopened,
    run,
    stored,
    with_reopen,
    write,
)
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.vote import NO_VOTE, Vote

# --- logs: what is in a fresh one -----------------------------------------------------------------


@on_new_store
def check_a_new_log_is_empty(log: LogStorage) -> None:
    assert log.state() == LogState()
    assert log.state().last == BEFORE_LOG


@on_new_store
def check_a_new_log_has_no_membership(log: LogStorage) -> None:
    assert log.state().memberships == ()


@on_new_store
def check_a_new_log_has_no_vote(log: LogStorage) -> None:
    assert log.hard_state() == HardState(NO_VOTE, None)


# --- logs: the hard state -------------------------------------------------------------------------


@with_reopen
def check_a_saved_vote_is_read_back(log: LogStorage, reopen: OpenLog) -> None:
    saved = HardState(Vote(Term(3), NodeId(2), committed=True))
    log.save_hard_state(saved)
    log.sync()
    assert log.hard_state() == saved
    log = reopen()
    assert log.hard_state() == saved


@with_reopen
def check_the_last_saved_hard_state_counts(log: LogStorage, reopen: OpenLog) -> None:
    for term in range(1, 8):
        log.save_hard_state(HardState(Vote(Term(term), NodeId(1), committed=False)))
        if term % 2:
            log.sync()
    log.sync()
    log = reopen()
    assert log.hard_state().vote.term == 7


@with_reopen
def check_the_recovery_marker_is_kept_and_cleared(log: LogStorage, reopen: OpenLog) -> None:
    vote = Vote(Term(4), NodeId(1), committed=False)
    marked = HardState(vote, Recovery(log_id(4, 99), "rejoin of node 1"))
    log.save_hard_state(marked)
    log.sync()
    log = reopen()
    assert log.hard_state() == marked
    log.save_hard_state(HardState(vote))
    log.sync()
    log = reopen()
    assert log.hard_state() == HardState(vote)


@with_reopen
def check_the_hard_state_outlives_every_change_of_the_log(log: LogStorage, reopen: OpenLog) -> None:
    saved = HardState(Vote(Term(9), NodeId(3), committed=False))
    log.save_hard_state(saved)
    write(log, blanks(1, 20))
    log.truncate(LogIndex(10))
    log.purge(log_id(1, 5))
    log.reset(log_id(9, 50))
    log.sync()
    log = reopen()
    assert log.hard_state() == saved


# --- logs: appending and reading ------------------------------------------------------------------


@on_new_store
def check_appended_entries_are_read_back(log: LogStorage) -> None:
    entries = [entry(1, 1, b"one"), entry(1, 2, b""), entry(2, 3, b"\0" * 100), membership_entry(2, 4, 1, 2, 3)]
    write(log, entries)
    assert read(log, 1, 4) == entries


@on_new_store
def check_entries_are_readable_before_they_are_synced(log: LogStorage) -> None:
    log.append(blanks(1, 3))
    assert read(log, 1, 3) == blanks(1, 3)
    log.sync()


@on_new_store
def check_a_reader_sees_what_is_appended_later(log: LogStorage) -> None:
    write(log, blanks(1, 2))
    assert read(log, 1, 2) == blanks(1, 2)
    write(log, blanks(3, 4))
    assert read(log, 2, 4) == blanks(2, 4)


@on_new_store
def check_a_range_is_read_exactly(log: LogStorage) -> None:
    write(log, blanks(1, 30))
    assert read(log, 7, 19) == blanks(7, 19)
    assert read(log, 30, 30) == blanks(30, 30)


@on_new_store
def check_a_read_stops_at_its_byte_limit_but_returns_one_entry(log: LogStorage) -> None:
    entries = [entry(1, index, b"x" * 1000) for index in range(1, 11)]
    write(log, entries)
    size = len(entries[0].record)
    assert log.read(LogIndex(0), LogIndex(10), 1) == entries[:1]
    assert log.read(LogIndex(3), LogIndex(10), 0) == entries[3:4]
    for limit in (size, 3 * size + 1, 100 * size):
        part = log.read(LogIndex(0), LogIndex(10), limit)
        assert part == entries[: len(part)]
        assert sum(len(item.record) for item in part) <= limit
        assert part


@on_new_store
def check_an_empty_append_changes_nothing(log: LogStorage) -> None:
    write(log, [])
    assert log.state() == LogState()
    write(log, blanks(1, 2))
    write(log, [])
    assert log.state().last == log_id(1, 2)


@on_new_store
def check_entries_that_are_not_there_are_refused(log: LogStorage) -> None:
    assert refuses(lambda: log.read(LogIndex(0), LogIndex(1), 100))
    write(log, blanks(1, 10))
    log.purge(log_id(1, 4))
    log.sync()
    assert refuses(lambda: log.read(LogIndex(3), LogIndex(6), 100))
    assert refuses(lambda: log.read(LogIndex(8), LogIndex(11), 100))
    assert refuses(lambda: log.read(LogIndex(10), LogIndex(11), 100))
    assert read(log, 5, 10) == blanks(5, 10)


@with_reopen
def check_large_and_small_entries_live_together(log: LogStorage, reopen: OpenLog) -> None:
    entries = [entry(1, index, bytes([index]) * size) for index, size in enumerate((0, 1, 200_000, 3, 70_000, 0), 1)]
    write(log, entries)
    assert read(log, 1, 6) == entries
    log = reopen()
    assert read(log, 1, 6) == entries


@with_reopen
def check_many_batches_between_syncs_all_last(log: LogStorage, reopen: OpenLog) -> None:
    for first in range(1, 100, 3):
        log.append(blanks(first, first + 2))
    log.sync()
    log = reopen()
    assert read(log, 1, 99) == blanks(1, 99)


# --- logs: the state ------------------------------------------------------------------------------


@on_new_store
def check_the_state_names_purged_and_last(log: LogStorage) -> None:
    write(log, blanks(1, 5) + blanks(6, 8, term=3))
    assert (log.state().purged, log.state().last) == (BEFORE_LOG, log_id(3, 8))
    log.purge(log_id(1, 2))
    log.sync()
    assert (log.state().purged, log.state().last) == (log_id(1, 2), log_id(3, 8))
    log.purge(log_id(3, 8))
    log.sync()
    assert (log.state().purged, log.state().last) == (log_id(3, 8), log_id(3, 8))


@with_reopen
def check_the_last_id_is_known_after_everything_is_purged(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 5, term=2))
    log.purge(log_id(2, 5))
    log.sync()
    log = reopen()
    assert log.state() == LogState(log_id(2, 5), log_id(2, 5))
    write(log, blanks(6, 7, term=2))
    assert read(log, 6, 7) == blanks(6, 7, term=2)


@with_reopen
def check_memberships_of_the_live_log_are_found_in_order(log: LogStorage, reopen: OpenLog) -> None:
    write(log, [membership_entry(1, 1, 1), *blanks(2, 3), membership_entry(1, 4, 1, 2), membership_entry(2, 5, 1, 2, 3)])
    assert log.state().memberships == (stored(1, 1, 1), stored(1, 4, 1, 2), stored(2, 5, 1, 2, 3))
    log = reopen()
    assert log.state().memberships == (stored(1, 1, 1), stored(1, 4, 1, 2), stored(2, 5, 1, 2, 3))


@with_reopen
def check_memberships_go_with_their_entries(log: LogStorage, reopen: OpenLog) -> None:
    write(log, [membership_entry(1, 1, 1), *blanks(2, 3), membership_entry(1, 4, 1, 2), membership_entry(1, 5, 2)])
    log.truncate(LogIndex(4))
    log.sync()
    assert log.state().memberships == (stored(1, 1, 1), stored(1, 4, 1, 2))
    log.purge(log_id(1, 1))
    log.sync()
    assert log.state().memberships == (stored(1, 4, 1, 2),)
    log = reopen()
    assert log.state().memberships == (stored(1, 4, 1, 2),)


@with_reopen
def check_memberships_are_found_in_a_long_log(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 999))
    write(log, [membership_entry(1, 1000, 1, 2)])
    write(log, blanks(1001, 2000))
    assert log.state().memberships == (stored(1, 1000, 1, 2),)
    log = reopen()
    assert log.state().memberships == (stored(1, 1000, 1, 2),)


@with_reopen
def check_runs_name_every_leader_of_the_live_log(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 3, term=1) + blanks(4, 4, term=2))
    write(log, blanks(5, 6, term=2))
    write(log, blanks(7, 9, term=5))
    assert log.state().runs == (run(1, 1), run(4, 2), run(7, 5))
    log = reopen()
    assert log.state().runs == (run(1, 1), run(4, 2), run(7, 5))


@with_reopen
def check_runs_follow_purge_and_truncation(log: LogStorage, reopen: OpenLog) -> None:
    # Each row is: purge up to this index, truncate after this index, and expect these runs.
    shapes: list[tuple[int, int, tuple[LogRun, ...]]] = [
        (1, 9, (run(2, 1), run(4, 2), run(7, 5))),
        (3, 9, (run(4, 2), run(7, 5))),
        (4, 8, (run(5, 2), run(7, 5))),
        (5, 6, (run(6, 2),)),
        (6, 6, ()),
    ]
    write(log, blanks(1, 3, term=1) + blanks(4, 6, term=2) + blanks(7, 9, term=5))
    ids = {item.index: item.log_id for item in read(log, 1, 9)}
    for purged, last, runs in shapes:
        log.purge(ids[LogIndex(purged)])
        log.truncate(LogIndex(last))
        log.sync()
        assert log.state().runs == runs, (purged, last)
        log = reopen()
        assert log.state().runs == runs, (purged, last)


@with_reopen
def check_the_whole_state_is_there_after_reopening(log: LogStorage, reopen: OpenLog) -> None:
    saved = HardState(Vote(Term(3), NodeId(1), committed=True))
    log.save_hard_state(saved)
    write(log, [membership_entry(1, 1, 1), *blanks(2, 7, term=3)])
    before = log.state()
    log = reopen()
    assert (log.state(), log.hard_state()) == (before, saved)


# --- logs: purging --------------------------------------------------------------------------------


@on_new_store
def check_purging_nothing_changes_nothing(log: LogStorage) -> None:
    write(log, blanks(1, 10))
    log.purge(BEFORE_LOG)
    log.sync()
    assert log.state().purged == BEFORE_LOG
    assert read(log, 1, 10) == blanks(1, 10)


@on_new_store
def check_purging_a_prefix_keeps_the_rest(log: LogStorage) -> None:
    write(log, blanks(1, 10))
    log.purge(log_id(1, 5))
    log.sync()
    assert (log.state().purged, log.state().last) == (log_id(1, 5), log_id(1, 10))
    assert read(log, 6, 10) == blanks(6, 10)
    assert refuses(lambda: log.read(LogIndex(4), LogIndex(5), 100))


@with_reopen
def check_purging_beyond_the_end_moves_the_log(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 10))
    log.purge(log_id(3, 20))
    log.sync()
    assert log.state() == LogState(log_id(3, 20), log_id(3, 20))
    log = reopen()
    assert log.state() == LogState(log_id(3, 20), log_id(3, 20))
    write(log, blanks(21, 22, term=3))
    assert read(log, 21, 22) == blanks(21, 22, term=3)


@on_new_store
def check_an_older_purge_changes_nothing(log: LogStorage) -> None:
    write(log, blanks(1, 10))
    log.purge(log_id(1, 6))
    log.purge(log_id(1, 3))
    log.sync()
    assert log.state().purged == log_id(1, 6)
    assert read(log, 7, 10) == blanks(7, 10)


@with_reopen
def check_a_purged_log_is_the_same_after_reopening(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 50))
    for upto in (7, 20, 49):
        log.purge(log_id(1, upto))
        log.sync()
        log = reopen()
        assert (log.state().purged, log.state().last) == (log_id(1, upto), log_id(1, 50))
        assert read(log, upto + 1, 50) == blanks(upto + 1, 50)


# --- logs: truncating -----------------------------------------------------------------------------


def _check_truncation(open_log: OpenLog, after: int, left: int) -> None:
    """Truncate ten entries after the index `after`. Check that `left` remain, and that the log can go on."""
    log = open_log()
    write(log, blanks(1, 10))
    log.truncate(LogIndex(after))
    log.sync()
    assert log.state().last == (log_id(1, left) if left else BEFORE_LOG)
    assert read(log, 1, left) == blanks(1, left)
    assert refuses(lambda: log.read(LogIndex(left), LogIndex(left + 1), 100))
    log = reopened(log, open_log)
    assert log.state().last == (log_id(1, left) if left else BEFORE_LOG)
    write(log, blanks(left + 1, left + 3, term=2))
    log = reopened(log, open_log)
    assert read(log, 1, left + 3) == blanks(1, left) + blanks(left + 1, left + 3, term=2)
    log.close()


def check_truncating_beyond_the_end_changes_nothing(open_log: OpenLog) -> None:
    _check_truncation(open_log, after=11, left=10)


def check_truncating_at_the_end_changes_nothing(open_log: OpenLog) -> None:
    _check_truncation(open_log, after=10, left=10)


def check_truncating_in_the_middle_keeps_what_is_before(open_log: OpenLog) -> None:
    _check_truncation(open_log, after=5, left=5)


def check_truncating_after_the_first_entry_keeps_it(open_log: OpenLog) -> None:
    _check_truncation(open_log, after=1, left=1)


def check_truncating_everything_leaves_an_empty_log(open_log: OpenLog) -> None:
    _check_truncation(open_log, after=0, left=0)


@with_reopen
def check_a_shorter_suffix_replaces_a_longer_one(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 3) + [entry(1, index, b"old" * 50) for index in range(4, 30)])
    log.truncate(LogIndex(3))
    write(log, blanks(4, 5, term=2))
    log = reopen()
    assert log.state().last == log_id(2, 5)
    assert read(log, 1, 5) == blanks(1, 3) + blanks(4, 5, term=2)


@with_reopen
def check_truncating_back_to_the_purged_entry_leaves_an_empty_log(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 10))
    log.purge(log_id(1, 4))
    log.truncate(LogIndex(4))
    log.sync()
    assert log.state() == LogState(log_id(1, 4), log_id(1, 4))
    write(log, blanks(5, 6, term=2))
    log = reopen()
    assert (log.state().purged, log.state().last) == (log_id(1, 4), log_id(2, 6))
    assert read(log, 5, 6) == blanks(5, 6, term=2)


# --- logs: resetting ------------------------------------------------------------------------------


@with_reopen
def check_a_reset_log_goes_on_after_the_snapshot(log: LogStorage, reopen: OpenLog) -> None:
    write(log, [membership_entry(1, 1, 1), *blanks(2, 9)])
    log.reset(log_id(7, 100))
    log.sync()
    assert log.state() == LogState(log_id(7, 100), log_id(7, 100))
    write(log, blanks(101, 103, term=7))
    log = reopen()
    assert log.state() == LogState(log_id(7, 100), log_id(7, 103), (run(101, 7),))


@with_reopen
def check_a_log_can_be_reset_to_an_index_inside_it(log: LogStorage, reopen: OpenLog) -> None:
    write(log, blanks(1, 20, term=1))
    log.reset(log_id(2, 10))
    log.sync()
    log = reopen()
    assert log.state() == LogState(log_id(2, 10), log_id(2, 10))
    write(log, blanks(11, 12, term=2))
    assert read(log, 11, 12) == blanks(11, 12, term=2)


@with_reopen
def check_an_empty_log_can_be_reset(log: LogStorage, reopen: OpenLog) -> None:
    log.reset(log_id(3, 30))
    log.sync()
    log = reopen()
    assert log.state().last == log_id(3, 30)


# --- logs: kills, refused reads and random use ----------------------------------------------------


def check_what_was_synced_is_there_although_nobody_closed_the_log(open_log: OpenLog) -> None:
    """This is the state after a killed process. Only a simulated disk can test a power failure."""
    log = open_log()
    saved = HardState(Vote(Term(2), NodeId(1), committed=False))
    log.save_hard_state(saved)
    write(log, blanks(1, 9))
    log.purge(log_id(1, 2))
    log.truncate(LogIndex(7))
    log.sync()
    again = open_log()
    assert again.hard_state() == saved
    assert (again.state().purged, again.state().last) == (log_id(1, 2), log_id(1, 7))
    assert read(again, 3, 7) == blanks(3, 7)
    again.close()


@on_new_store
def check_a_refused_read_changes_nothing(log: LogStorage) -> None:
    write(log, blanks(1, 5))
    before = log.state()
    assert refuses(lambda: log.read(LogIndex(5), LogIndex(9), 100))
    assert log.state() == before
    write(log, blanks(6, 7))
    assert read(log, 1, 7) == blanks(1, 7)


@on_new_store
def check_every_live_index_has_the_id_that_runs_say(log: LogStorage) -> None:
    write(log, blanks(1, 3, term=1) + blanks(4, 4, term=2) + blanks(5, 9, term=6))
    log.purge(log_id(1, 2))
    log.sync()
    state = log.state()
    for each in read(log, 3, 9):
        runs_begun = [log_run for log_run in state.runs if log_run.first_index <= each.index]
        run_of_entry = runs_begun[-1]
        assert (run_of_entry.term, run_of_entry.node_id) == (each.term, each.node_id), each.index
    assert state.purged == log_id(1, 2)


class _LogModel:
    """What a log should hold. Each operation draws its arguments, and changes both the log and this model."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._term = 1
        self.entries: list[Entry] = []
        self.purged = BEFORE_LOG

    @property
    def last(self) -> LogId:
        return self.entries[-1].log_id if self.entries else self.purged

    def append(self, log: LogStorage) -> None:
        if self._chance.random() < 0.1:
            self._term += 1
        first = self.last.index + 1
        count = self._chance.randrange(1, 12)
        added = [entry(self._term, index, bytes(self._chance.randrange(200))) for index in range(first, first + count)]
        log.append(added)
        self.entries += added

    def truncate(self, log: LogStorage) -> None:
        after = self._chance.randint(self.purged.index, self.last.index)
        log.truncate(LogIndex(after))
        self.entries = [each for each in self.entries if each.index <= after]
        self._term += 1

    def purge(self, log: LogStorage) -> None:
        self.purged = self._chance.choice(self.entries).log_id
        log.purge(self.purged)
        self.entries = [each for each in self.entries if each.index > self.purged.index]

    def reset(self, log: LogStorage) -> None:
        self._term += 1
        self.purged = log_id(self._term, self.last.index + self._chance.randrange(1, 50))
        log.reset(self.purged)
        self.entries = []


@with_reopen
def check_random_operations_agree_with_a_list(log: LogStorage, reopen: OpenLog) -> None:
    """Do a few hundred random appends, truncations, purges and resets, with some restarts. The
    order is always the same.
    """
    chance = random.Random(20)  # noqa: S311 (the same operations every time)
    model = _LogModel(chance)
    for step in range(300):
        choice = chance.random()
        if choice < 0.6:
            model.append(log)
        elif choice < 0.75:
            model.truncate(log)
        elif choice < 0.88 and model.entries:
            model.purge(log)
        elif choice < 0.9:
            model.reset(log)
        log.sync()
        if chance.random() < 0.1:
            log = reopen()
        state = log.state()
        assert (state.purged, state.last) == (model.purged, model.last), step
        assert read(log, model.purged.index + 1, state.last.index) == model.entries, step


def _sync_and_purge_at_times(log: LogStorage, first: int) -> None:
    """Sync or purge after some batches. `first` is the first index of the batch: 11, 16, 21 and so on."""
    is_sync_due = first % 3 == 0  # 21, 36, 51, …
    if is_sync_due:
        log.sync()
    is_purge_due = first in range(101, 600, 50)  # 101, 151, 201, …
    if is_purge_due:
        # The readers choose among the last 50 entries, so only a delayed read meets purged entries.
        log.purge(log_id(1, first - 60))


@on_new_store
def check_readers_in_other_threads_see_right_entries_or_none(log: LogStorage) -> None:
    """Entries are appended and purged meanwhile. A read of purged entries may be refused."""
    write(log, blanks(1, 10))
    stop = threading.Event()
    errors: list[Exception] = []
    unrefused_reads = threading.Semaphore(0)
    appended_upto = 10  # this thread raises it while the readers run

    def keep_reading() -> None:
        chance = random.Random(1)  # noqa: S311 (as above)
        while not stop.is_set():
            upto = appended_upto
            after = chance.randint(max(0, upto - 50), upto - 1)
            try:
                entries = log.read(LogIndex(after), LogIndex(upto), 5000)
                assert entries
                assert entries == blanks(after + 1, after + len(entries))
            except StorageError:
                continue
            except Exception as error:  # noqa: BLE001 (raised in the caller's thread)
                errors.append(error)
            unrefused_reads.release()

    readers = [threading.Thread(target=keep_reading) for _ in range(2)]
    for reader in readers:
        reader.start()
    try:
        for first in range(11, 600, 5):
            log.append(blanks(first, first + 4))
            appended_upto = first + 4
            _sync_and_purge_at_times(log, first)
        for _ in range(50):
            assert unrefused_reads.acquire(timeout=60), "no read succeeds"
    finally:  # the readers would keep the process alive after a failure
        stop.set()
        for reader in readers:
            reader.join()
    if errors:
        raise errors[0]


LOG_CASES: list[Callable[[OpenLog], None]] = cases_in(globals())
