"""The block reader in C and its plain twin return the same blocks and report the same corruption."""

from __future__ import annotations

import random
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import apsw
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.errors import Damaged
from raft_engine.kv.blocks import BLOCK_BYTES, BLOCK_ROWS_MAX, pack_blocks
from raft_engine.kv.sqlite import extension
from raft_engine.kv.sqlite.connections import connect
from raft_engine.kv.sqlite.tables import TABLES, insert, item_crc, read_blocks, read_rows
from tests.c_modules import ROOT, build

PATH = Path(":memory:")
EDGES = [0, 1, 127, 128, 255, 256, 65535, 65536]
KEYS = st.binary(min_size=1, max_size=3) | st.sampled_from([255, 256]).map(bytes)
VALUES = st.binary(max_size=9) | st.sampled_from([*EDGES, BLOCK_BYTES - 17, BLOCK_BYTES - 18, BLOCK_BYTES]).map(b"v".__mul__)
REVISIONS = st.sampled_from([*EDGES, 2**32 - 1, 2**32, 2**63 - 1])


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    try:
        return build("_blocks", ROOT / "raft_engine/kv/_blocks.c", tmp_path_factory.mktemp("c"), "-Wl,--no-as-needed", "-lz")
    except subprocess.CalledProcessError:
        if all(Path("/usr/include", name).exists() for name in ("sqlite3ext.h", "zlib.h")):
            raise
        pytest.skip("needs the headers of SQLite and zlib (apt-get install libsqlite3-dev zlib1g-dev)")


@pytest.fixture(autouse=True)
def loaded(library, monkeypatch):
    monkeypatch.setattr(extension, "library_path", lambda: library.__file__)


def database(items):
    connection = connect(":memory:", 1024)
    connection.execute(TABLES[0])
    connection.executemany(insert(1), [(key, *item, item_crc(key, *item)) for key, item in items.items()])
    return closing(connection)


def numbered(count):
    return {b"%05d" % number: (b"value", number) for number in range(count)}


def assert_equal(connection, start=b"", end=None):
    plain = list(pack_blocks(read_rows(connection, PATH, start, end)))
    assert extension.read_block(connection, start, end) == (plain[0] if plain else (b"", 0, start))
    assert list(read_blocks(connection, PATH, start, end)) == plain


@pytest.mark.slow
@given(st.dictionaries(KEYS, st.tuples(VALUES, REVISIONS), max_size=40), st.binary(max_size=1), st.none() | KEYS)
def test_both_readers_return_the_same_blocks(items, start, end):
    with database(items) as connection:
        assert_equal(connection)
        assert_equal(connection, start, end)


@pytest.mark.parametrize("count", [15, 16, BLOCK_ROWS_MAX, 2 * BLOCK_ROWS_MAX + 1])
def test_blocks_end_at_the_same_row(count):
    with database(numbered(count)) as connection:
        assert_equal(connection)


def test_the_crc_equals_that_of_zlib_at_every_length():
    dice = random.Random(1)
    items = {dice.randbytes(1 + size % 40): (dice.randbytes(size), dice.getrandbits(40)) for size in range(600)}
    with database(items) as connection:
        assert extension.read_block(connection, b"", None).row_count == len(items)


@pytest.mark.parametrize("change", ["value = x'00'", "value = 'value'", "revision = -1", "revision = 1.5", "crc = crc + 1"])
def test_an_altered_row_is_named(change):
    with database(numbered(1500)) as connection:
        connection.execute(f"UPDATE items SET {change} WHERE key = ?", (b"01200",))
        with pytest.raises(Damaged, match="01200"):
            list(read_blocks(connection, PATH))


def test_keys_out_of_order_are_damage():
    with database(numbered(3)) as connection:
        connection.deserialize("main", connection.serialize("main").replace(b"00001", b"00003"))
        connection.execute("UPDATE items SET crc = ? WHERE rowid = 2", (item_crc(b"00003", b"value", 1),))
        assert extension.read_block(connection, b"", None) is None
        with pytest.raises(Damaged, match="not in order"):
            list(read_blocks(connection, PATH))


def test_an_error_of_sqlite_is_passed_on():
    with closing(connect(":memory:", 1024)) as connection, pytest.raises(Damaged):
        list(read_blocks(connection, PATH))


def test_a_library_that_cannot_be_loaded_is_not_needed(monkeypatch):
    monkeypatch.setattr(extension, "library_path", lambda: sys.prefix + "/absent.so")
    with database(numbered(3)) as connection:
        assert extension.read_block(connection, b"", None) is None
        assert [block.row_count for block in read_blocks(connection, PATH)] == [3]


def test_connections_of_the_application_do_not_get_it():
    with database({}), closing(apsw.Connection(":memory:")) as other:
        assert extension.read_block(other, b"", None) is None
