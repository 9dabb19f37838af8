"""Reading the keys in order verifies each row: raft_engine/kv/sqlite/tables.py."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.sqlite.connections import connect
from raft_engine.kv.sqlite.tables import TABLES, insert, item_crc, read_blocks

PATH = Path(":memory:")


def database(count):
    connection = connect(":memory:", 1024)
    connection.execute(TABLES[0])
    rows = [(b"%05d" % number, b"value", number) for number in range(count)]
    connection.executemany(insert(1), [(*row, item_crc(*row)) for row in rows])
    return closing(connection)


@pytest.mark.parametrize("change", ["value = x'00'", "value = 'value'", "revision = -1", "revision = 1.5", "crc = crc + 1"])
def test_an_altered_row_is_named(change):
    with database(1500) as connection:
        connection.execute(f"UPDATE items SET {change} WHERE key = ?", (b"01200",))
        with pytest.raises(Damaged, match="01200"):
            list(read_blocks(connection, PATH))


def test_keys_out_of_order_are_damage():
    with database(3) as connection:
        connection.deserialize("main", connection.serialize("main").replace(b"00001", b"00003"))
        connection.execute("UPDATE items SET crc = ? WHERE rowid = 2", (item_crc(b"00003", b"value", 1),))
        with pytest.raises(Damaged, match="not in order"):
            list(read_blocks(connection, PATH))


def test_an_error_of_sqlite_is_passed_on():
    with closing(connect(":memory:", 1024)) as connection, pytest.raises(Damaged):
        list(read_blocks(connection, PATH))
