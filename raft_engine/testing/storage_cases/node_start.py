"""The cases for the start of a node with its stores.

The numbers in the cases read as `log_id(term, index)`, `blanks(first_index, last_index)` and
`membership_entry(term, index, *voters)`. `stored(term, index, *voters)` is the membership of such an entry.
"""

from __future__ import annotations

from collections.abc import Callable

from raft_engine.config import Config
from raft_engine.core.state import RaftState, restore
from raft_engine.errors import Damaged
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.testing.storage_cases.given import (
    Stores,
    blanks,
    cases_in,
    entry,
    log_id,
    membership_entry,
    refuses,
    stored,
    write,
)
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import Incarnation, NodeId, PeerId, Term
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.membership import (
    StoredMembership,
)
from raft_engine.types.vote import NO_VOTE, Vote


def _start(stores: Stores) -> RaftState:
    """Return the first state of the core."""
    restored = restore_node(stores.open_log(), stores.open_snapshots(), stores.machine.make())
    return restore(Config(), PeerId(NodeId(1), Incarnation(f"{1:032x}")), restored, lambda: 0.5, 0)


def _with_snapshot(stores: Stores, term: int, index: int, membership_of: StoredMembership) -> None:
    """Build a snapshot of the state after `index` entries."""
    snapshots = stores.open_snapshots()
    machine = stores.machine.make()
    machine.apply([entry(term, each, stores.machine.data(each)) for each in range(1, index + 1)])
    snapshots.build(log_id(term, index), membership_of, machine.snapshot())
    snapshots.close()


def _with_log(stores: Stores, *entries: Entry, hard_state: HardState | None = None) -> None:
    log = stores.open_log()
    if hard_state is not None:
        log.save_hard_state(hard_state)
    write(log, list(entries))
    log.close()


def check_a_node_without_anything_starts_with_nothing(stores: Stores) -> None:
    state = _start(stores)
    assert (state.vote, state.log.last, state.applied, state.committed) == (NO_VOTE, BEFORE_LOG, BEFORE_LOG, 0)
    assert state.effective == StoredMembership()


def check_a_node_starts_with_vote_and_log_and_has_committed_what_is_applied(stores: Stores) -> None:
    vote = Vote(Term(3), NodeId(2), committed=True)
    _with_log(stores, membership_entry(1, 1, 1, 2), *blanks(2, 9, term=3), hard_state=HardState(vote))
    state = _start(stores)
    assert (state.vote, state.log.last) == (vote, log_id(3, 9))
    assert state.committed == state.applied.index


def check_a_membership_in_the_log_counts_without_a_snapshot(stores: Stores) -> None:
    _with_log(stores, membership_entry(1, 1, 1, 2, 3), *blanks(2, 3))
    assert _start(stores).effective == stored(1, 1, 1, 2, 3)


def check_a_membership_in_the_snapshot_counts_without_a_log(stores: Stores) -> None:
    _with_snapshot(stores, 1, 5, stored(1, 2, 1, 2))
    state = _start(stores)
    assert state.effective == state.committed_membership() == stored(1, 2, 1, 2)
    assert state.log.last == state.applied == log_id(1, 5)


def check_an_older_membership_in_the_log_is_ignored(stores: Stores) -> None:
    _with_log(stores, membership_entry(1, 1, 1), *blanks(2, 6))
    _with_snapshot(stores, 1, 5, stored(1, 4, 1, 2))
    assert _start(stores).effective == stored(1, 4, 1, 2)


def check_one_newer_membership_in_the_log_is_effective(stores: Stores) -> None:
    _with_log(stores, *blanks(1, 6), membership_entry(1, 7, 1, 2, 3))
    _with_snapshot(stores, 1, 5, stored(1, 4, 1, 2))
    state = _start(stores)
    assert (state.committed_membership(), state.effective) == (stored(1, 4, 1, 2), stored(1, 7, 1, 2, 3))


def check_the_newest_of_several_memberships_in_the_log_is_effective(stores: Stores) -> None:
    _with_log(stores, *blanks(1, 6), membership_entry(1, 7, 1, 2, 3), *blanks(8, 8), membership_entry(1, 9, 3))
    _with_snapshot(stores, 1, 5, stored(1, 4, 1, 2))
    state = _start(stores)
    assert [stored(1, 7, 1, 2, 3), stored(1, 9, 3)] == state.memberships[-2:]
    assert state.effective == stored(1, 9, 3)


def check_a_log_longer_than_what_is_applied_keeps_its_end(stores: Stores) -> None:
    _with_log(stores, *blanks(1, 20))
    _with_snapshot(stores, 1, 5, stored(1, 1, 1))
    state = _start(stores)
    assert (state.log.last, state.applied) == (log_id(1, 20), log_id(1, 5))


def check_a_log_that_ends_before_the_snapshot_goes_on_behind_it(stores: Stores) -> None:
    _with_log(stores, *blanks(1, 3))
    _with_snapshot(stores, 1, 5, stored(1, 1, 1))
    state = _start(stores)
    assert (state.log.purged, state.log.last, state.applied) == (log_id(1, 5), log_id(1, 5), log_id(1, 5))


def check_a_log_of_another_leader_gives_way_to_the_snapshot(stores: Stores) -> None:
    """The log has a different entry at the snapshot's end, so its later entries were never
    committed.
    """
    _with_log(stores, *blanks(1, 9, term=1))
    _with_snapshot(stores, 2, 5, stored(1, 1, 1))
    assert _start(stores).log.last == log_id(2, 5)


def check_a_state_machine_of_another_log_is_refused(stores: Stores) -> None:
    """This case tests only a state machine that survives a restart. Any other machine starts empty,
    so it is never ahead of the log.
    """
    _with_log(stores, *blanks(1, 9, term=1))
    machine = stores.machine.make()
    machine.apply([entry(7, index, stores.machine.data(index)) for index in range(1, 6)])
    machine = stores.machine.restarted(machine)
    if machine.applied() == BEFORE_LOG:
        return
    assert refuses(lambda: restore_node(stores.open_log(), stores.open_snapshots(), machine), Damaged), (
        "a state machine that applied other entries was taken"
    )


def check_a_hole_between_snapshot_and_log_is_refused(stores: Stores) -> None:
    _with_log(stores, *blanks(1, 20))
    log = stores.open_log()
    log.purge(log_id(1, 10))
    log.sync()
    log.close()
    _with_snapshot(stores, 1, 5, stored(1, 1, 1))
    assert refuses(lambda: _start(stores), Damaged), "entries are missing, and the node starts"


START_CASES: list[Callable[[Stores], None]] = cases_in(globals())
