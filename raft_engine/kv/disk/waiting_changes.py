"""Finds the changes to a range of keys that are not in the database yet, without a pass over all such changes.

Only lists sort the keys of a layer, so a write does no work for them.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from raft_engine.kv.commands import KEY_BYTES_MAX
from raft_engine.kv.views import Item

RUN_KEYS: Final = 1000
"""The most keys that are sorted or picked in one call, during which no other thread runs."""
BEYOND_KEYS: Final = b"\xff" * (KEY_BYTES_MAX + 1)
"""Sorts after every possible key."""

Changes = Mapping[bytes, Item | None]
"""Items by their keys. None means that the key was deleted."""


class KeyOrder:
    """The keys of a layer in sorted *runs*, each of which has keys that were added at about the same time.

    Args:
        items: The changes of the layer. Another thread may add and replace items, but removes none.
    """

    def __init__(self, items: dict[bytes, Item | None]) -> None:
        self._items = items
        self._lock = threading.Lock()
        self._runs: list[list[bytes]] = [[]]
        self._count = 0

    def update(self) -> int:
        """Sort the keys that were added since the last call, and return the number of all sorted keys."""
        with self._lock:
            added = self._added_keys()
            self._count += len(added)
            while added:
                if len(self._runs[-1]) == RUN_KEYS:
                    self._runs.append([])
                room = RUN_KEYS - len(self._runs[-1])
                self._runs[-1] = sorted(self._runs[-1] + added[-room:])  # a new list, as `between` takes no lock
                del added[-room:]
            return self._count

    def _added_keys(self) -> list[bytes]:
        while True:
            with suppress(RuntimeError):  # a key was added after `reversed`
                return list(islice(reversed(self._items), len(self._items) - self._count))

    def between(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the keys from `start` up to, but not including, `end`, as far as `update` has seen them."""
        keys: list[bytes] = []
        for run in self._runs:
            keys += run[bisect_left(run, start) : bisect_left(run, end)]
        return keys

    def copy_for(self, prefixes: Sequence[bytes]) -> Changes:
        """Return the items of one moment, among which are all that begin with one of the prefixes."""
        if all(prefixes):
            count = self.update()
            keys = [key for prefix in prefixes for key in self.between(prefix, prefix + BEYOND_KEYS)]
            if len(keys) <= RUN_KEYS:
                picked = dict(zip(keys, map(self._items.get, keys), strict=True))  # atomic, as the keys are plain bytes
                if len(self._items) == count:
                    return picked
        return self._items.copy()  # atomic too


class WaitingChanges:
    """The changes in a store's layers at one moment.

    Args:
        layers: The items of each layer with their order, newest first. Only the newest layer can still change.
        prefixes: Only keys with these prefixes may be asked for.
    """

    def __init__(self, layers: Sequence[tuple[Changes, KeyOrder]], prefixes: Sequence[bytes]) -> None:
        (_, newest), *frozen = layers
        self._oldest_first = [*reversed(frozen), (newest.copy_for(prefixes), newest)]

    def between(self, start: bytes, end: bytes) -> Changes:
        """Return the changes to the keys from `start` up to, but not including, `end`."""
        changes: dict[bytes, Item | None] = {}
        for items, order in self._oldest_first:
            order.update()
            changes.update({key: items[key] for key in order.between(start, end) if key in items})
        return changes

    def merged(self) -> Changes:
        """Return the changes to all keys, without sorting any."""
        changes: dict[bytes, Item | None] = {}
        for items, _ in self._oldest_first:
            changes.update(items)
        return changes
