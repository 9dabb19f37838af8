"""Finds the rows of a page that have a ttl. `common/ttl_keys.py` describes the records that say so."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from raft_engine.common.ttl_keys import expiring_revisions, record_key, record_of
from raft_engine.kv.blocks import PAGE_BYTES, Row

_ROWS_PER_RECORD: Final = 8
"""If a page has this many rows for each record of the store, listing all records is cheaper than a lookup for each row."""
FEW_RECORDS = 1000
"""The expiring keys are found through all records if those number at most this, or no more than the keys of the page.
Otherwise the record of each key of the page is looked up.
"""
_LOOKED_UP_TOGETHER: Final = 16
"""Few rows are read at a time, because their values may be large."""


class Ttl(NamedTuple):
    """The ttl of a key, and the revision of the write or renewal with which it began."""

    ttl_ms: int
    since_revision: int


ExpiryPage = tuple[list[Row], bytes | None, dict[bytes, Ttl]]
"""Rows, the key after which to continue, and the ttls of those rows that have one."""


class KeyRange(NamedTuple):
    """Reads the keys that begin with `prefix`, from `start` on.

    Attributes:
        first_rows: Returns up to a number of rows, and a key if there are more.
        first_keys: Does the same without reading any value.
        look_up: Returns the rows of those keys that exist.
    """

    prefix: bytes
    start: bytes
    first_rows: Callable[[int], tuple[list[Row], bytes | None]]
    first_keys: Callable[[int], tuple[list[bytes], bytes | None]]
    look_up: Callable[[Sequence[bytes]], Iterable[Row]]


def page_with_expiry(keys: KeyRange, records: KeyRange, limit: int, *, only_expiring: bool) -> ExpiryPage:
    """Return the first page of `keys`. Both ranges must read the same state."""
    if not only_expiring:
        rows, following = keys.first_rows(limit)
        return rows, following, _ttls_of(rows, _records_for(rows, records))
    page_keys, following = keys.first_keys(limit)
    record_rows, more_records = records.first_rows(max(FEW_RECORDS, len(page_keys)))
    if more_records is None:
        following = None  # the records name every expiring key, also beyond this page
    else:
        record_rows = list(records.look_up([record_key(key) for key in page_keys]))
    rows, cut_after = _rows_named_by(record_rows, keys, limit)
    ttls = _ttls_of(rows, record_rows)
    return [row for row in rows if row[0] in ttls], cut_after or following, ttls


def _records_for(rows: Sequence[Row], records: KeyRange) -> list[Row]:
    """Return the records of some rows, and perhaps others."""
    record_rows, following = records.first_rows(len(rows) // _ROWS_PER_RECORD + 1)
    if following is None:
        return record_rows
    return list(records.look_up([record_key(key) for key, _, _ in rows]))


def _rows_named_by(record_rows: Iterable[Row], keys: KeyRange, limit: int) -> tuple[list[Row], bytes | None]:
    named = [key for key, _ in expiring_revisions(record_rows) if key >= keys.start and key.startswith(keys.prefix)]
    rows: list[Row] = []
    size = 0
    named.sort()
    for at in range(0, len(named), _LOOKED_UP_TOGETHER):
        for row in sorted(keys.look_up(named[at : at + _LOOKED_UP_TOGETHER])):
            if len(rows) == limit or size >= PAGE_BYTES:
                return rows, rows[-1][0]
            rows.append(row)
            size += len(row[0]) + len(row[1])
    return rows, None


def _ttls_of(rows: Sequence[Row], record_rows: Iterable[Row]) -> dict[bytes, Ttl]:
    recorded = {
        (record.key, record.key_revision(revision)): Ttl(record.ttl_ms, revision)
        for key, value, revision in record_rows
        if (record := record_of(key, value))
    }
    if not recorded:
        return {}
    return {key: ttl for key, _, revision in rows if (ttl := recorded.get((key, revision)))}
