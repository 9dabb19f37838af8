"""Finds the rows of a page that have a ttl. `common/ttl_keys.py` describes the records that say so."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from raft_engine.common.ttl_keys import expiring_revisions, record_key
from raft_engine.kv.blocks import Row

_ROWS_PER_RECORD: Final = 8
"""If a page has this many rows for each record of the store, listing all records is cheaper than a lookup for each row."""


def expiring_among(
    rows: Sequence[Row],
    first_records: Callable[[int], tuple[Iterable[Row], bytes | None]],
    look_up: Callable[[Sequence[bytes]], Iterable[Row]],
) -> list[bytes]:
    """Return the keys of the rows that expire. Both functions must read the state from which the rows came.

    Args:
        first_records: Returns up to a number of records, and a key if there are more.
        look_up: Returns the rows of those keys that exist.
    """
    records, following = first_records(len(rows) // _ROWS_PER_RECORD + 1)
    if following is not None:
        records = look_up([record_key(key) for key, _, _ in rows])
    revisions = dict(expiring_revisions(records))
    if not revisions:
        return []
    return [key for key, _, revision in rows if revisions.get(key) == revision]
