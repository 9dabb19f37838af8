"""The intact keys of a damaged database: raft_engine/kv/disk/salvage.py."""

from __future__ import annotations

import os
import random
import shutil
from contextlib import closing

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.commands import Check, Condition, Delete, Put, encode_operations
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.inspection import opened_view
from raft_engine.kv.disk.salvage import Gaps, salvage
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.stream import decode_state, encode_state
from raft_engine.storage.backup_format import LEFT_OUT_BYTES_MAX, LeftOut
from raft_engine.types.entry import EntryKind, make_entry
from tests.kv.database_files import PAGE_BYTES, flip

ROWS = {b"key-%04d" % number: (b"value-%04d" % number).ljust(60, b".") for number in range(600)}
INDEX_LEAF, TABLE_LEAF = 10, 13


@pytest.fixture(autouse=True)
def kind():
    """Only a database can be damaged."""


def entry(index, *operations, once=None):
    return make_entry(1, 1, index, EntryKind.NORMAL, encode_operations(operations, once))


@pytest.fixture(scope="module")
def sound(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sound")
    with closing(DiskStore(directory)) as store:
        store.apply([entry(1, *(Put(key, value) for key, value in ROWS.items()), once=b"once")])
    return directory / "state-1.db"


@pytest.fixture
def database(sound, tmp_path):
    shutil.copy(sound, tmp_path)
    return tmp_path / "state-1.db"


def place(database, text, page_kind):
    data = database.read_bytes()
    pages = [page for page in range(0, len(data), PAGE_BYTES) if data[page] == page_kind]
    return next(at for page in pages if (at := data.find(text, page, page + PAGE_BYTES)) >= 0)


def zero_page(database, offset):
    with database.open("r+b") as file:
        file.seek(offset - offset % PAGE_BYTES)
        file.write(bytes(PAGE_BYTES))


def values(view):
    state = decode_state(encode_state(view), view.last_applied)
    return {key: item[0] for key, item in state.items.items()}


def salvaged(database):
    """Return the saved keys and the gaps, which together must be the old state."""
    target = database.with_name("saved.db")
    with opened_view(database, verify=False) as view:
        gaps = salvage(view, target)
    with opened_view(target) as view:
        view.check_structure()
        rows = values(view)
    assert rows.items() <= ROWS.items()
    assert len(rows) + len(gaps.keys) + gaps.unnamed >= len(ROWS)
    assert (gaps.left_out is None) == (rows == ROWS)
    return rows, gaps


def test_a_flipped_bit_costs_one_key_and_not_its_page(database):
    flip(database, place(database, b"value-0300", TABLE_LEAF))
    rows, gaps = salvaged(database)
    assert (len(rows), gaps.left_out) == (599, LeftOut(1, (b"key-0300",)))


def test_a_damaged_index_costs_nothing(database):
    flip(database, place(database, b"key-0100", INDEX_LEAF))
    zero_page(database, place(database, b"key-0500", INDEX_LEAF))
    assert salvaged(database)[0] == ROWS
    with opened_view(database.with_name("saved.db")) as view:
        assert [known.key for known in view.remembered()] == [b"once"]


def test_the_rows_between_two_lost_pages_are_saved_and_the_lost_ones_named(database):
    for text in (b"value-0100", b"value-0500"):
        zero_page(database, place(database, text, TABLE_LEAF))
    rows, gaps = salvaged(database)
    assert (gaps.keys, gaps.unnamed) == (ROWS.keys() - rows.keys(), 0)
    assert {b"key-0000", b"key-0300", b"key-0599"} <= rows.keys()


def test_keys_that_the_index_has_lost_too_are_counted(database):
    flip(database, place(database, b"value-0300", TABLE_LEAF))
    zero_page(database, place(database, b"key-0300", INDEX_LEAF))
    assert salvaged(database)[1].left_out == LeftOut(1)


def test_a_file_that_is_cut_short_gives_what_is_left(database):
    os.truncate(database, place(database, b"value-0400", TABLE_LEAF))
    assert b"key-0300" in salvaged(database)[0]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_no_damage_yields_a_wrong_value_or_hides_a_loss(database, seed):
    dice = random.Random(seed)
    for _ in range(dice.randint(1, 12)):
        page = dice.randrange(1, database.stat().st_size // PAGE_BYTES) * PAGE_BYTES
        flip(database, page + dice.randrange(dice.choice([24, PAGE_BYTES])), 1 << dice.randrange(8))
    try:
        with opened_view(database, verify=False):
            pass
    except Damaged:
        return  # the row with the applied entry is hit
    salvaged(database)


def test_a_running_store_gives_its_intact_keys_and_leaves_no_file(database):
    flip(database, place(database, b"value-0300", TABLE_LEAF))
    with closing(DiskStore(database.parent)) as store:
        store.apply([entry(2, Put(b"later", b"write"))])
        view, left_out = store.intact_view()
        assert not list(database.parent.glob("sending-*"))
        assert values(view) == {key: value for key, value in ROWS.items() if key != b"key-0300"} | {b"later": b"write"}
    assert left_out == LeftOut(1, (b"key-0300",))


@pytest.mark.parametrize(
    ("operations", "unnamed", "keys", "gaps"),
    [
        ([Put(b"lost", b"new")], 0, [b"a", b"lost"], set()),
        ([Delete(b"lost")], 0, [b"a"], set()),
        ([Put(b"lost", b"new"), Check(b"a", 7)], 0, [b"a"], {b"lost"}),
        ([Put(b"lost", b"new", Condition(absent=True))], 0, [b"a"], {b"lost"}),
        ([Put(b"a", b"new"), Check(b"lost", 1)], 0, [], {b"a", b"lost"}),
        ([Put(b"b", b"new", Condition(absent=True))], 0, [b"a", b"b"], {b"lost"}),
        ([Put(b"b", b"new", Condition(absent=True))], 1, [b"a"], {b"b", b"lost"}),
    ],
)
def test_the_log_closes_a_gap_unless_its_outcome_depends_on_one(operations, unnamed, keys, gaps):
    store, found = MemoryStore(), Gaps({b"lost"}, unnamed)
    found.apply(store, [entry(1, Put(b"a", b"old")), entry(2, *operations)])
    assert (store.scan_keys(b"", b"", 10)[0], found.keys, store.last_applied.index) == (keys, gaps, 2)


def test_a_backup_names_as_many_keys_as_fit_and_counts_all():
    left_out = LeftOut.of([b"%01024d" % number for number in range(1000)], 3)
    assert left_out.count == 1003
    assert LEFT_OUT_BYTES_MAX // 2 < sum(map(len, left_out.keys)) <= LEFT_OUT_BYTES_MAX
    assert left_out.lines[-1] == f"  {1003 - len(left_out.keys)} whose names are not known"
