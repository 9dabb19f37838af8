"""The cases for a `StateMachine`."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

from raft_engine.storage.interface import StateMachine
from raft_engine.testing.storage_cases.given import (
    Broken,
    MachineMaker,
    blanks,
    breaking,
    cases_in,
    entry,
    log_id,
    membership_entry,
    refuses,
)
from raft_engine.types.log_id import BEFORE_LOG


def _applied(maker: MachineMaker, count: int) -> StateMachine:
    machine = maker.make()
    machine.apply([entry(1, index, maker.data(index)) for index in range(1, count + 1)])
    return machine


def check_a_new_state_machine_has_applied_nothing(maker: MachineMaker) -> None:
    assert maker.make().applied() == BEFORE_LOG


def check_every_entry_has_a_result(maker: MachineMaker) -> None:
    machine = maker.make()
    for index in range(1, 4):
        assert len(machine.apply([entry(1, index, maker.data(index))])) == 1


def check_results_come_in_the_order_of_the_entries(maker: MachineMaker) -> None:
    one_by_one = maker.make()
    at_once = maker.make()
    entries = [entry(1, index, maker.data(index)) for index in range(1, 11)]
    single = [result for item in entries for result in one_by_one.apply([item])]
    assert list(at_once.apply(entries)) == single


def check_blank_and_membership_entries_change_nothing(maker: MachineMaker) -> None:
    machine = maker.make()
    without = maker.make()
    results = machine.apply([*blanks(1, 1), membership_entry(1, 2, 1, 2), entry(1, 3, maker.data(3))])
    assert len(results) == 3, "each entry has a result, also one without data; what it is does not matter"
    assert list(results[2:]) == list(without.apply([entry(1, 3, maker.data(3))]))


def check_nothing_applied_has_no_result(maker: MachineMaker) -> None:
    assert list(maker.make().apply([])) == []


def check_equal_entries_give_equal_snapshots(maker: MachineMaker) -> None:
    assert list(_applied(maker, 20).snapshot()) == list(_applied(maker, 20).snapshot())


def check_entries_change_the_state(maker: MachineMaker) -> None:
    assert b"".join(_applied(maker, 3).snapshot()) != b"".join(_applied(maker, 4).snapshot())


def check_a_snapshot_restores_the_state(maker: MachineMaker) -> None:
    source = _applied(maker, 30)
    target = _applied(maker, 7)
    target.restore(iter(list(source.snapshot())), log_id(1, 30))
    assert list(target.snapshot()) == list(source.snapshot())
    more = [entry(2, index, maker.data(index)) for index in range(31, 41)]
    assert list(target.apply(more)) == list(source.apply(more))
    assert list(target.snapshot()) == list(source.snapshot())


def check_a_snapshot_of_an_empty_state_restores_it(maker: MachineMaker) -> None:
    target = _applied(maker, 5)
    target.restore(iter(list(maker.make().snapshot())), BEFORE_LOG)
    assert list(target.snapshot()) == list(maker.make().snapshot())


def check_later_entries_do_not_show_in_a_snapshot(maker: MachineMaker) -> None:
    machine = _applied(maker, 10)
    expected = list(_applied(maker, 10).snapshot())
    chunks = machine.snapshot()
    machine.apply([entry(1, index, maker.data(index)) for index in range(11, 31)])
    assert list(chunks) == expected


def check_a_snapshot_half_read_does_not_show_later_entries(maker: MachineMaker) -> None:
    machine = _applied(maker, 200)
    expected = list(_applied(maker, 200).snapshot())
    chunks = machine.snapshot()
    begin = list(islice(chunks, 1))
    machine.apply([entry(1, index, maker.data(index)) for index in range(201, 221)])
    assert begin + list(chunks) == expected


def check_a_snapshot_shows_one_moment_while_entries_are_applied(maker: MachineMaker) -> None:
    """A thread reads the snapshot while hundreds of entries are applied."""
    machine = _applied(maker, 300)
    expected = list(_applied(maker, 300).snapshot())
    chunks = machine.snapshot()
    with ThreadPoolExecutor(1) as reader:
        reading = reader.submit(lambda: list(chunks))
        for index in range(301, 601):
            machine.apply([entry(1, index, maker.data(index))])
    found = reading.result()
    assert found == expected
    assert list(machine.snapshot()) == list(_applied(maker, 600).snapshot())


def check_two_snapshots_of_different_moments_are_read_side_by_side(maker: MachineMaker) -> None:
    machine = _applied(maker, 10)
    first = machine.snapshot()
    machine.apply([entry(1, index, maker.data(index)) for index in range(11, 21)])
    second = machine.snapshot()
    machine.apply([entry(1, index, maker.data(index)) for index in range(21, 31)])
    assert list(second) == list(_applied(maker, 20).snapshot())
    assert list(first) == list(_applied(maker, 10).snapshot())


def check_a_snapshot_that_nobody_reads_disturbs_nothing(maker: MachineMaker) -> None:
    machine = _applied(maker, 10)
    machine.snapshot()
    next(machine.snapshot(), None)
    machine.apply([entry(1, 11, maker.data(11))])
    assert list(machine.snapshot()) == list(_applied(maker, 11).snapshot())


def check_a_restore_that_fails_changes_nothing(maker: MachineMaker) -> None:
    machine = _applied(maker, 10)
    chunks = list(_applied(maker, 50).snapshot())
    first_half = chunks[: max(1, len(chunks) // 2)]
    assert refuses(lambda: machine.restore(breaking(first_half), log_id(1, 50)), Broken), (
        "the failure of the chunks was swallowed"
    )
    assert list(machine.snapshot()) == list(_applied(maker, 10).snapshot())
    machine.apply([entry(1, 11, maker.data(11))])
    assert list(machine.snapshot()) == list(_applied(maker, 11).snapshot())


def check_a_snapshot_begun_before_a_restore_shows_what_was_there(maker: MachineMaker) -> None:
    machine = _applied(maker, 10)
    chunks = machine.snapshot()
    begin = list(islice(chunks, 1))
    machine.restore(iter(list(_applied(maker, 50).snapshot())), log_id(1, 50))
    assert begin + list(chunks) == list(_applied(maker, 10).snapshot())


def check_what_it_says_it_has_applied_is_what_it_has(maker: MachineMaker) -> None:
    """After a restart, data and index must match, and the log must continue after the index."""
    machine = maker.make()
    for upto in (1, 7, 40, 90):
        machine.apply([entry(1, index, maker.data(index)) for index in range(machine.applied().index + 1, upto + 1)])
        machine = maker.restarted(machine)
        recovered = machine.applied()
        assert recovered.index <= upto
        assert recovered in {BEFORE_LOG, log_id(1, recovered.index)}
        assert list(machine.snapshot()) == list(_applied(maker, recovered.index).snapshot())
        machine.apply([entry(1, index, maker.data(index)) for index in range(recovered.index + 1, upto + 1)])
        assert list(machine.snapshot()) == list(_applied(maker, upto).snapshot())
        machine = maker.restarted(machine)


def check_a_restored_state_and_its_index_survive_together(maker: MachineMaker) -> None:
    machine = _applied(maker, 5)
    machine.restore(iter(list(_applied(maker, 50).snapshot())), log_id(1, 50))
    machine = maker.restarted(machine)
    assert machine.applied() in {BEFORE_LOG, log_id(1, 50)}
    assert list(machine.snapshot()) == list(_applied(maker, machine.applied().index).snapshot())


STATE_MACHINE_CASES: list[Callable[[MachineMaker], None]] = cases_in(globals())
