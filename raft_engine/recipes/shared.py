"""Data that all nodes share, by name: counters, dicts, sets, queues and locks.

    shared = Shared()
    raft = await open_raft(…, state_machine=shared)
    await shared.counter("hits").add(1)

With `raft_engine.sync.open_raft`, call the same methods without `await`.
"""

from __future__ import annotations

from typing import Any, ClassVar, Self

from raft_engine.recipes.definition.styles import Awaited, Recipe, styled
from raft_engine.recipes.locks import SharedLock
from raft_engine.recipes.queues import SharedQueue
from raft_engine.recipes.shared_state import Item, Kind, SharedState


class Shared(SharedState):
    """A state machine with named counters, dicts, sets, queues and locks.

    Every call works on any node and is applied exactly once. With asyncio, await the call. Values
    can be anything that msgpack can encode. A call raises `ForwardToLeader` if no leader accepted
    it in time, in which case nothing was done. A call raises `OutcomeUnknown` if it may have been
    applied.

    Attributes:
        counters: This node's copy of the counters. Read this attribute and the following ones only
            in `look`, a command or a query.
        dicts: This node's copy of the dicts.
        sets: This node's copy of the sets.
        queues: This node's copy of the queues.
        locks: This node's copy of the locks.
    """

    def counter(self, name: str) -> SharedCounter[Self]:
        """Return the counter called `name`."""
        return SharedCounter(self, name)

    def dict(self, name: str) -> SharedDict[Self]:
        """Return the dict called `name`."""
        return SharedDict(self, name)

    def set(self, name: str) -> SharedSet[Self]:
        """Return the set called `name`."""
        return SharedSet(self, name)

    def queue(self, name: str) -> SharedQueue[Self]:
        """Return the queue called `name`."""
        return SharedQueue(self, name)

    def lock(self, name: str, *, ttl_s: float = 10, wait_s: float | None = None) -> SharedLock[Self]:
        """Return a lock for `async with`, or for `with` without asyncio.

        Args:
            name: The name of the lock in the cluster.
            ttl_s: The lock expires if its holder has not renewed it for this time. Renewals run in
                the background.
            wait_s: How long to wait for other holders before `LockBusy` is raised. 0 does not wait,
                and None waits without a limit.

        Returns:
            The lock, which is taken only when its block is entered.

        Raises:
            ValueError: `ttl_s` is not positive, or `wait_s` is negative.
        """
        return SharedLock(self, name, ttl_s, wait_s)


class AsyncShared(Shared, Awaited):
    """The class `Shared` for programs with asyncio: a type checker knows that its calls are awaited."""


class _Named[Owner = Any](Recipe[Owner]):
    """The base class of the named values."""

    _kind: ClassVar[Kind]

    def __init__(self, shared: Shared, name: str) -> None:
        self._shared = shared
        self.name = name

    @styled
    def delete(self) -> bool:
        """Delete this counter, dict or set with all its contents.

        Returns:
            Whether the name existed.
        """
        return self._shared._delete_name(self._kind, self.name)


class SharedCounter[Owner = Any](_Named[Owner]):
    """An integer of up to 63 bits that begins at 0."""

    _kind = "counters"

    @styled
    def add(self, number: int = 1) -> int:
        """Add `number` to the counter.

        Returns:
            The new value.

        Raises:
            OverflowError: The sum would have more than 63 bits. The counter is unchanged.
        """
        return self._shared.counter_add(self.name, number)

    @styled
    def value(self) -> int:
        """Return the current value."""
        return self._shared._counter_value(self.name)


class SharedDict[Owner = Any](_Named[Owner]):
    """A dict with string keys. Its methods return copies."""

    _kind = "dicts"

    @styled
    def set(self, key: str, value: Any) -> None:
        """Store a value.

        Args:
            key: The key.
            value: Its new value.

        Returns:
            None, once the value is stored.
        """
        return self._shared.dict_set(self.name, key, value)

    @styled
    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key.

        Args:
            key: The key.
            default: What to return if the key does not exist.
        """
        return self._shared.raft_ask(Shared._dict_get, (self.name, key), lambda found: found[0] if found else default)

    @styled
    def pop(self, key: str) -> Any:
        """Remove `key`.

        Returns:
            Its value, or None if it did not exist.
        """
        return self._shared.dict_pop(self.name, key)

    @styled
    def swap(self, key: str, old: Any, new: Any) -> bool:
        """Replace a value atomically if it is the expected one.

        Args:
            key: The key.
            old: The expected value; None matches an absent key.
            new: The new value.

        Returns:
            Whether the value was replaced.
        """
        return self._shared.dict_swap(self.name, key, old, new)

    @styled
    def items(self) -> dict[str, Any]:
        """Return a copy as a dict."""
        return self._shared._dict_items(self.name)


class SharedSet[Owner = Any](_Named[Owner]):
    """A set of strings and integers."""

    _kind = "sets"

    @styled
    def add(self, item: Item) -> bool:
        """Add `item` to the set.

        Returns:
            True if the item was not in the set before.
        """
        return self._shared.set_add(self.name, item)

    @styled
    def discard(self, item: Item) -> bool:
        """Remove `item` from the set.

        Returns:
            Whether it was in the set.
        """
        return self._shared.set_discard(self.name, item)

    @styled
    def items(self) -> set[Item]:
        """Return a copy as a set."""
        return self._shared._set_items(self.name)
