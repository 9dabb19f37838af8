"""The key-value store in memory. It is the fastest store, for data that fits into memory.

The store starts empty and is filled from the newest snapshot and the entries after it, so a start
takes as long as reading that snapshot and those entries.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import islice, takewhile

from raft_engine.common.ttl_keys import RECORD_PREFIX
from raft_engine.kv import scan_revisions
from raft_engine.kv.expiring_rows import ExpiryPage, KeyRange, page_with_expiry
from raft_engine.kv.sorted_keys import SortedKeys
from raft_engine.kv.store import KeyValueStore, Row, cut_to_page
from raft_engine.kv.stream import decode_state, encode_state
from raft_engine.kv.views import Item, Overlays, Remembered, StateView
from raft_engine.types.log_id import BEFORE_LOG, LogId


class MemoryStore(KeyValueStore):
    """A key-value `StateMachine` in memory, for the commands of `raft_engine.kv.commands`.

    It is rebuilt from the newest snapshot and the log at every start. Call `Raft.read_index` before
    a read that must be linearizable.

    It remembers the latest 65,536 idempotency keys. With `open_raft`, it also remembers those of the last two minutes, once
    the cluster's upgrade is finished. Beyond 1,048,576 keys in that time, a write with a new key raises `Overloaded`.
    """

    def __init__(self) -> None:
        super().__init__()
        self._items: dict[bytes, Item | None] = {}
        """The items by key. None means that the entry being applied deletes the key."""
        self._keys = SortedKeys()
        self._remembered: dict[bytes, Remembered] = {}
        self._remembered_in_order: deque[Remembered] = deque()
        self._overlays = Overlays()
        self._data_bytes = 0

    # --- StateMachine -----------------------------------------------------------------------------

    def applied(self) -> LogId:
        """Return BEFORE_LOG, as the data does not survive a restart."""
        return BEFORE_LOG

    def snapshot(self) -> Iterator[bytes]:
        return encode_state(self._view(self.last_applied))

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        state = decode_state(chunks, last_log_id)
        with self._gate:
            # Open views keep the old dict, which is no longer changed.
            self._items = state.items
            self._keys = SortedKeys(state.keys)
            self._remembered = {known.key: known for known in state.remembered}
            self._remembered_in_order = deque(state.remembered)
            self._has_long_window = state.has_long_window
            self._overlays = Overlays()
            self.last_applied = last_log_id
            value_bytes = sum(len(value) for value, _revision in filter(None, state.items.values()))
            self._data_bytes = sum(map(len, state.keys)) + value_bytes
            self._forget_changes()

    def close(self) -> None:
        """Stop the threads that compute digests."""
        self._digests.close()

    # --- reading ----------------------------------------------------------------------------------

    def get(self, key: bytes) -> Item | None:
        """Return the value and the revision of `key`, or None if it does not exist."""
        return self._items.get(key)

    def scan(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        """List keys in ascending order.

        Args:
            prefix: What the keys must begin with.
            after: The key after which to begin; empty begins with the first.
            limit: The greatest number of keys to return, at least 1.

        Returns:
            Tuples of key, value and revision, and the `after` of the next page, or None on the
            last.
        """
        with self._gate:
            return self._scan(prefix, after, limit)

    def scan_with_expiry(self, prefix: bytes, after: bytes, limit: int, *, only_expiring: bool = False) -> ExpiryPage:
        with self._gate:
            records = self._range(RECORD_PREFIX, b"")
            return page_with_expiry(self._range(prefix, after), records, limit, only_expiring=only_expiring)

    def _range(self, prefix: bytes, after: bytes) -> KeyRange:
        def first_rows(limit: int) -> tuple[list[Row], bytes | None]:
            return cut_to_page(*self._scan(prefix, after, limit))

        return KeyRange(prefix, after + b"\0", first_rows, partial(self._scan_keys, prefix, after), self._rows_of)

    def _scan(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        keys, following = self._scan_keys(prefix, after, limit)
        return self._rows_of(keys), following

    def _scan_keys(self, prefix: bytes, after: bytes, limit: int) -> tuple[list[bytes], bytes | None]:
        assert limit >= 1
        scan_revisions.note(self.last_applied.index)
        from_prefix = after < prefix
        candidates = self._keys.following(prefix if from_prefix else after, inclusive=from_prefix)
        keys = list(islice(takewhile(lambda key: key.startswith(prefix), candidates), limit + 1))
        page = keys[:limit]
        next_after = page[-1] if len(keys) > limit else None
        return page, next_after

    def _rows_of(self, keys: Iterable[bytes]) -> list[Row]:
        return [(key, *item) for key in keys if (item := self._items.get(key))]

    @property
    def key_count(self) -> int:
        """The number of keys."""
        return len(self._items)

    @property
    def data_bytes(self) -> int:
        """The size of all keys and values."""
        return self._data_bytes

    @property
    def remembered_count(self) -> int:
        return len(self._remembered)

    @property
    def view_count(self) -> int:
        return len(self._overlays.living)

    def _view(self, last_applied: LogId) -> StateView:
        remembered = list(self._remembered_in_order)
        return StateView(
            last_applied, self._items, self._keys.frozen(), remembered, self._overlays, has_long_window=self._has_long_window
        )

    # --- storage of the keys ----------------------------------------------------------------------

    def _find(self, key: bytes) -> Item | None:
        return self._items.get(key)

    def _change(self, changes: Mapping[bytes, Item | None]) -> None:
        gone = []
        for key, item in changes.items():
            self._note_change(key, item)
            if item is None:
                gone.append(key)
        # `get` takes no lock, and must see all changes at once. So deleted keys first become None in the same
        # `update`. That call is atomic: keys and values are plain bytes, so no other thread runs in between.
        self._items.update(changes)
        for key in gone:
            del self._items[key]

    def _note_change(self, key: bytes, item: Item | None) -> None:
        """Keep the old item for open views, and update the sorted keys and the size."""
        old = self._items.get(key)
        if old is None:
            if item is not None:
                self._keys.add(key)
                self._data_bytes += len(key) + len(item[0])
        else:
            if self._overlays.living:
                self._overlays.keep(key, old)
            if item is None:
                self._keys.remove(key)
                self._data_bytes -= len(key) + len(old[0])
            else:
                self._data_bytes += len(item[0]) - len(old[0])

    def _recall(self, key: bytes) -> Remembered | None:
        return self._remembered.get(key)

    def _remember(self, known: Remembered) -> None:
        self._remembered[known.key] = known
        self._remembered_in_order.append(known)

    def _keep_latest(self, count: int) -> None:
        while len(self._remembered) > count:
            del self._remembered[self._remembered_in_order.popleft().key]
