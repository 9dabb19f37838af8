"""The loop that verifies each row of a list, digest or backup. It is separate from `tables.py` so that it can be compiled."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any
from zlib import crc32

from raft_engine.errors import Damaged
from raft_engine.kv.sqlite.connections import damaged_database


def checked_rows(stored: Iterable[tuple[Any, ...]], start: bytes, path: Path) -> Iterator[Any]:
    """Yield the rows of the table `items` without their CRCs. A field of a damaged row may have any type.

    Raises:
        Damaged: A row is altered, out of order, or before `start`.
    """
    previous_key: bytes | None = None
    for row in stored:
        key = row[0]
        try:
            is_intact = row[3] == crc32(row[1], crc32(key, row[2] & 0xFFFFFFFF))  # `item_crc`, inlined for speed
        except TypeError:
            is_intact = False
        if not is_intact:
            raise altered_item(key, path)
        is_in_order = key >= start if previous_key is None else key > previous_key
        if not is_in_order:
            raise damaged_database("the keys of the database are not in order", path)
        previous_key = key
        yield row[:3]


def altered_item(key: object, path: Path) -> Damaged:
    return damaged_database(f"the item under key {quoted(key)} is altered", path)


def quoted(key: object) -> str:
    """Return a key in quotes, with unprintable bytes escaped."""
    return repr(key).removeprefix("b")
