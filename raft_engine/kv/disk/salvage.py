"""Copies the intact rows of a damaged database into a new one, and names the keys that are left out.

The checksums of pages are ignored, so that a flipped bit costs one key and not its whole page. A
row counts as intact if its own checksum matches. The table and its index are each read from both
ends. Where the table cannot be walked, the index leads to the rows behind the damage, and gives the
names of the keys that are lost.

Suppose that rows 40 and 70 of 100 cannot be read. The walks from both ends copy rows 1 to 39 and 71 to 100.
The index then leads to some row between the two, and the walks from there copy rows 41 to 69.

A flipped bit in the header of a page can cost several keys. A backup lists at most 512 KiB of the names of these gaps
(`backup_format.LEFT_OUT_BYTES_MAX`), and a key whose name is damaged is only counted. The log entries that follow the
database's state are applied afterwards, so a later write to a missing key restores it.

`--skip-damaged` needs none of this if a full snapshot and the log have the same writes as the database.
It then reads those instead, and nothing is left out.

Described in docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

from raft_engine.common.system.pacer import paced
from raft_engine.errors import Damaged
from raft_engine.kv.commands import CHECK, Applied, Command, Delete, WireOperation, decode_command, encode_operations
from raft_engine.kv.disk.building import Builder
from raft_engine.kv.sqlite.connections import ERRORS, raise_translated
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.kv.sqlite.tables import checked_item, checked_remembered
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.views import Remembered
from raft_engine.storage.backup_format import LeftOut
from raft_engine.types.entry import Entry, EntryKind, make_entry

_ROWID_MAX: Final = 2**63 - 1
_ITEMS: Final = "SELECT key, value, revision, crc FROM items NOT INDEXED"
_FORWARD: Final = f"{_ITEMS} WHERE rowid >= ? ORDER BY rowid"
_BACKWARD: Final = f"{_ITEMS} WHERE rowid < ? ORDER BY rowid DESC"
_DIRECTIONS: Final = ("ASC", "DESC")


class Gaps:
    """The keys whose values a salvaged state lacks.

    Attributes:
        keys: The missing keys whose names are known.
        unnamed: The number of missing keys whose names are unknown.
    """

    def __init__(self, keys: set[bytes], unnamed: int) -> None:
        self.keys = keys
        self.unnamed = unnamed

    @property
    def left_out(self) -> LeftOut | None:
        """The gaps as a backup records them, or None if there are none."""
        return LeftOut.of(self.keys, self.unnamed) if self.keys or self.unnamed else None

    def apply(self, store: KeyValueStore, entries: Sequence[Entry]) -> None:
        """Apply entries to the salvaged state.

        A write closes the gap of its key. If a condition depends on a gap, the outcome of its command
        is unknown, so the keys that the command writes become gaps too.
        """
        for entry in entries:
            operations = _operations_in(entry)
            written = {operation.key for operation in operations if operation.kind != CHECK}
            compared = [operation.key for operation in operations if operation.condition is not None]
            is_outcome_unknown = bool(written) and any(self._may_be_gap(store, key) for key in compared)
            if is_outcome_unknown:
                self.keys |= written
                store.apply([_deleting_instead(entry, written)])
            else:
                result = store.apply([entry])[0]
                if isinstance(result, Applied) and not result.duplicate:
                    self.keys -= written

    def _may_be_gap(self, store: KeyValueStore, key: bytes) -> bool:
        """Return whether the key's value may be lost. While some gaps have no name, any absent key may be one of them."""
        return key in self.keys or (self.unnamed > 0 and store.get(key) is None)


def _deleting_instead(entry: Entry, keys: set[bytes]) -> Entry:
    """Return an entry that has the log id of `entry`, but only deletes `keys`."""
    deletions = encode_operations([Delete(key) for key in keys])
    return make_entry(entry.term, entry.node_id, entry.index, EntryKind.NORMAL, deletions)


def _operations_in(entry: Entry) -> list[WireOperation]:
    if entry.kind != EntryKind.NORMAL:
        return []
    command = decode_command(entry.data)
    return command.operations if isinstance(command, Command) else []


def salvage(view: Pinned, target: Path) -> Gaps:
    """Build the database `target` from the intact rows of `view`. The file is not synced.

    Args:
        view: A view that was opened with `verify=False`.

    Raises:
        StorageFailed: The new database cannot be written.
    """
    try:
        with closing(Builder(target)) as builder:
            copier = _Copier(view, builder, target)
            copier.copy_from_both_ends()
            are_keys_missing = builder.key_count < view.key_count
            lost_keys = copier.follow_index() if are_keys_missing else set()
            builder.add_remembered(copier.remembered())
            builder.has_long_window = view.has_long_window
            builder.finish(view.last_applied)
    except (*ERRORS, OSError) as error:
        raise_translated(error, "saving the intact keys", target)
    missing_count = view.key_count - builder.key_count
    if missing_count <= 0:
        return Gaps(set(), unnamed=0)
    return Gaps(lost_keys, unnamed=max(0, missing_count - len(lost_keys)))


class _Copier:
    """Reads what it can from a damaged database, and adds the intact rows to a `Builder`."""

    def __init__(self, view: Pinned, builder: Builder, path: Path) -> None:
        self._view = view
        self._builder = builder
        self._path = path

    def copy_from_both_ends(self) -> None:
        """Copy rows forwards from the beginning of the table, and then backwards from its end."""
        self.copy_around(0)  # no row comes before this place
        self.copy_around(_ROWID_MAX)  # and none after this one

    def copy_around(self, rowid: int) -> None:
        """Copy the rows on both sides of a place in the table, up to damage or to rows that are copied already."""
        for statement in (_FORWARD, _BACKWARD):
            for key, value, revision, _crc in filter(self._is_intact, paced(self._readable(statement, rowid))):
                if self._builder.has(key):
                    break
                self._builder.add_items([(key, value, revision)])

    def follow_index(self) -> set[bytes]:
        """Copy the rows that only the index leads to, and return the keys in the index that have no
        intact row.
        """
        without_row = set()
        for direction in _DIRECTIONS:
            statement = f"SELECT key, rowid FROM items ORDER BY key {direction}"  # noqa: S608 (a constant)
            for key, rowid in paced(self._readable(statement)):
                if not isinstance(key, bytes) or self._builder.has(key):
                    continue
                if self._has_intact_row(rowid):
                    # The row is intact, so resume copying from it. If it has another key, the damage is in
                    # the index, and `key` is not a lost key.
                    self.copy_around(rowid)
                else:
                    without_row.add(key)
        # A later `copy_around` may have reached the row of such a key after all.
        return {key for key in without_row if not self._builder.has(key)}

    def _has_intact_row(self, rowid: int) -> bool:
        return any(map(self._is_intact, self._readable(f"{_ITEMS} WHERE rowid = ?", rowid)))

    def remembered(self) -> list[Remembered]:
        """Return the intact results of commands with idempotency keys, oldest first."""
        by_key = {}
        for direction in _DIRECTIONS:
            for row in self._readable(f"SELECT * FROM remembered ORDER BY number {direction}"):  # noqa: S608 (a constant)
                with suppress(Damaged):
                    numbered = checked_remembered(row, self._path)
                    by_key[numbered.known.key] = numbered
        oldest_first = sorted(by_key.values(), key=lambda numbered: numbered.number)
        return [numbered.known for numbered in oldest_first]

    def _is_intact(self, row: Any) -> bool:
        """Return whether the checksum of a row matches, and its revision is possible.

        The revision is checked too, because the checksum leaves out its high bits.
        """
        with suppress(Damaged):
            key, value, revision, crc = row
            checked_item(key, value, revision, crc, self._path)
            return bool(0 < revision <= self._view.last_applied.index)
        return False

    def _readable(self, statement: str, *values: int) -> Iterator[Any]:
        """Yield the rows of a query up to the first place that cannot be read."""
        with suppress(*ERRORS):
            yield from self._view.connection.execute(statement, values)
