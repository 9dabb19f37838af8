"""Views of a store at one moment, while the store continues to change.

A store in memory keeps its items in a dict. A view takes the sorted keys of its moment and registers an
*overlay*, which starts empty. Before the store changes or deletes a key for the first time, it puts the
old item into the overlay of every view. A reader in another thread reads the store's dict first, and then
lets the overlay take precedence.

This is correct without a lock. If the reader saw the dict before the change, it has the old item, and
the overlay can only hold that same item. If it saw the dict after the change, the overlay was filled
before, and the reader checks the overlay afterwards. This relies on the atomicity of single dict
operations. A view uses memory for later changes until it is closed or garbage-collected.
"""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Iterator, Mapping, Sequence
from typing import Protocol

import msgspec

from raft_engine.kv.blocks import Block, Row, pack_blocks
from raft_engine.kv.commands import Applied, ConditionFailed
from raft_engine.types.log_id import LogId

Item = tuple[bytes, int]
"""A value and its revision."""


class Remembered(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of the command with an idempotency key, and a fingerprint of the command.

    A store in memory may hold a million of them, which the garbage collector must not have to visit.
    """

    key: bytes
    fingerprint: bytes
    result: Applied | ConditionFailed


class View(Protocol):
    """The store after `last_applied`, which further changes do not affect. May be read in any
    thread, by one reader.
    """

    @property
    def last_applied(self) -> LogId: ...

    @property
    def key_count(self) -> int: ...

    @property
    def remembered_count(self) -> int: ...

    @property
    def has_long_window(self) -> bool: ...

    def blocks(self) -> Iterator[Block]:
        """Yield blocks of rows, in the order of their keys."""

    def remembered(self) -> Iterator[Remembered]:
        """Yield the results of commands with idempotency keys, in order."""

    def close(self) -> None:
        """Release the view, which must not be read again."""


class Overlays:
    """The overlays of all open views of one dict of items. Views may be opened and closed in any
    thread.
    """

    def __init__(self) -> None:
        self.living: dict[int, dict[bytes, Item]] = {}
        """The overlay of each open view, by the view's number."""
        self._numbers = itertools.count()

    def keep(self, key: bytes, old: Item) -> None:
        """Store the old item of `key`, which is about to change, for every view that has not stored
        that key yet.
        """
        for overlay in tuple(self.living.values()):
            overlay.setdefault(key, old)

    def register(self, view: StateView) -> weakref.finalize[[int, None], StateView]:
        """Begin to keep old items for `view`. Return the function that stops keeping them."""
        number = next(self._numbers)
        self.living[number] = view.overlay
        release = weakref.finalize(view, self.living.pop, number, None)
        release.atexit = False
        return release


class StateView:
    """The store in memory after `last_applied`. May be read in another thread, by one reader at a
    time.
    """

    def __init__(
        self,
        last_applied: LogId,
        items: Mapping[bytes, Item | None],
        buckets: tuple[Sequence[bytes], ...],
        remembered: Sequence[Remembered],
        overlays: Overlays,
        *,
        has_long_window: bool = False,
    ) -> None:
        self.has_long_window = has_long_window
        self.last_applied = last_applied
        self._remembered = remembered
        self.overlay: dict[bytes, Item] = {}
        self._items = items
        self._buckets = buckets
        self._release = overlays.register(self)

    @property
    def key_count(self) -> int:
        return sum(map(len, self._buckets))

    @property
    def remembered_count(self) -> int:
        return len(self._remembered)

    def remembered(self) -> Iterator[Remembered]:
        return iter(self._remembered)

    def blocks(self) -> Iterator[Block]:
        return pack_blocks(self._rows())

    def _rows(self) -> Iterator[Row]:
        get_current = self._items.get
        get_kept = self.overlay.get
        for bucket in self._buckets:
            for key in bucket:
                item = get_current(key)  # the dict first, then the overlay: see the module's docstring
                item = get_kept(key, item)
                assert item is not None, "a key of the view was lost"
                yield key, item[0], item[1]

    def close(self) -> None:
        self._release()
        self._buckets = ()
