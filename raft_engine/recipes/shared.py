"""Data that all nodes share, by name: counters, dicts, sets, queues and locks.

    shared = Shared()
    raft = await open_raft(…, state_machine=shared)
    await shared.counter("hits").add(1)

With `raft_engine.sync.open_raft`, call the same methods without `await`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar, Literal

from raft_engine.recipes.calls import recipe_command
from raft_engine.recipes.encoding import encode_in_order
from raft_engine.recipes.locks import LockState, SharedLock, Turn, Waiter, process_of
from raft_engine.recipes.queues import CLAIMS, Claim, Claimed, SharedQueue
from raft_engine.recipes.replicated import Replicated, command, query
from raft_engine.recipes.waiting import Expiry, Watch

Item = str | int
Counters = dict[str, int]
Dicts = dict[str, dict[str, Any]]
Sets = dict[str, set[Item]]
Queues = dict[str, list[Any]]
Locks = dict[str, LockState]
Values = dict[str, Any]
Items = set[Item]
Kind = Literal["counters", "dicts", "sets", "queues"]


class Shared(Replicated):
    """A state machine with named counters, dicts, sets, queues and locks.

    Every call on them works on any node and is applied exactly once. With asyncio, await it. Values
    can be anything that msgpack can encode. A call raises `ForwardToLeader` if no leader took it in
    time, so that nothing was done, and `OutcomeUnknown` if it may have been applied.

    Attributes:
        counters: This node's copy of the counters. Like the others, read it only in `look`, a
            command or a query.
        dicts: Its copy of the dicts.
        sets: Its copy of the sets.
        queues: Its copy of the queues.
        locks: Its copy of the locks.
    """

    counters: Counters
    dicts: Dicts
    sets: Sets
    queues: Queues
    locks: Locks

    def __init__(self) -> None:
        super().__init__()
        self._raft_expiry = Expiry()

    def counter(self, name: str) -> SharedCounter:
        """Return the counter called `name`."""
        return SharedCounter(self, name)

    def dict(self, name: str) -> SharedDict:
        """Return the dict called `name`."""
        return SharedDict(self, name)

    def set(self, name: str) -> SharedSet:
        """Return the set called `name`."""
        return SharedSet(self, name)

    def queue(self, name: str) -> SharedQueue:
        """Return the queue called `name`."""
        return SharedQueue(self, name)

    def lock(self, name: str, *, ttl_s: float = 10, wait_s: float | None = None) -> SharedLock:
        """Return a lock for `async with`, or for `with` without asyncio.

        Args:
            name: The name of the lock in the cluster.
            ttl_s: The lock expires if its holder has not renewed it for this time. It is renewed in
                the background.
            wait_s: How long to wait for other holders before entering raises `LockBusy`; 0: not at
                all; None: without a limit.

        Returns:
            The lock, which is not taken before its block is entered.

        Raises:
            ValueError: `ttl_s` is not positive, or `wait_s` is negative.
        """
        return SharedLock(self, name, ttl_s, wait_s)

    def raft_watch_lock(self, name: str, owner: str) -> Watch:
        return Watch(self.raft_client, Shared._lock_turn, name=name, owner=owner)

    def raft_watch_queue(self, name: str, *, with_claims: bool) -> Watch:
        return Watch(self.raft_client, Shared._queue_next, name=name, with_claims=with_claims)

    def may_take_long(self) -> bool:
        """Return False: each of its commands is short."""
        return False

    # -- reads. Their names are private, as a subclass may have any public one ----------------------

    @query
    def _counter_value(self, name: str) -> int:
        return self.counters.get(name, 0)

    @query
    def _dict_get(self, name: str, key: str) -> list[Any]:
        """Return a list with the value, or an empty one."""
        values = self.dicts.get(name, {})
        return [values[key]] if key in values else []

    @query
    def _dict_items(self, name: str) -> Values:
        return {**self.dicts.get(name, {})}

    @query
    def _set_items(self, name: str) -> Items:
        return {*self.sets.get(name, ())}

    @query
    def _queue_size(self, name: str) -> int:
        return len(self.queues.get(name, ()))

    @query
    def _queue_claimed(self, name: str) -> int:
        return len(self.dicts.get(CLAIMS + name, ()))

    @query
    def _queue_next(self, name: str, with_claims: bool) -> tuple[int, int] | None:
        """Return token and `changed` of an expired claim, else (0, 0) if there are items."""
        for token, (_, _, changed, ttl_ms) in self.dicts.get(CLAIMS + name, {}).items() if with_claims else ():
            if self._raft_expiry.is_over((name, token), changed, ttl_ms):
                return int(token), changed
        return (0, 0) if self.queues.get(name) else None

    @query
    def _lock_turn(self, name: str, owner: str) -> Turn:
        held = self.locks.get(name)
        if held is None or held.owner == owner:
            return Turn(must_ask=True)
        if self._raft_expiry.is_over(name, held.changed, held.ttl_ms):
            return Turn(must_ask=True, expired=held.changed)
        has_lost_place = self.has_sessions and all(waiter.owner != owner for waiter in held.waiting)
        return Turn(has_lost_place, holder=held.owner if process_of(held.owner) == process_of(owner) else "")

    # -- what happens on every node ----------------------------------------------------------------

    @command
    def counter_add(self, name: str, number: int) -> int:
        total = self.counters.get(name, 0) + number
        if abs(total) >= 1 << 63:
            raise OverflowError(f"the counter {name!r} would have more than 63 bits")
        self.counters[name] = total
        return total

    @command
    def dict_set(self, name: str, key: str, value: Any) -> None:
        self.dicts.setdefault(name, {})[key] = value

    @command
    def dict_pop(self, name: str, key: str) -> Any:
        value = self.dicts.get(name, {}).pop(key, None)
        self._forget_if_empty(self.dicts, name)
        return value

    @command
    def dict_swap(self, name: str, key: str, old: Any, new: Any) -> bool:
        known = self.dicts.setdefault(name, {})
        found = known.get(key)
        # NaN differs from itself, but its encoding does not
        if found != old and not (self.raft_state.is_exact and encode_in_order(found) == encode_in_order(old)):
            self._forget_if_empty(self.dicts, name)
            return False
        known[key] = new
        return True

    @command
    def set_add(self, name: str, item: Item) -> bool:
        items = self.sets.setdefault(name, {*()})
        is_new = item not in items
        items.add(item)
        return is_new

    @command
    def set_discard(self, name: str, item: Item) -> bool:
        items = self.sets.get(name, {*()})
        had_it = item in items
        items.discard(item)
        self._forget_if_empty(self.sets, name)
        return had_it

    @command
    def queue_put(self, name: str, item: Any) -> int:
        items = self.queues.setdefault(name, [])
        items.append(item)
        return len(items)

    @command
    def queue_take(self, name: str) -> Any:
        items = self.queues.get(name)
        item = items.pop(0) if items else None
        self._forget_if_empty(self.queues, name)
        return item

    @recipe_command(since=3)
    def _delete_name(self, kind: Kind, name: str) -> bool:
        claims = [*self.dicts.get(CLAIMS + name, ())] if kind == "queues" else []
        for token in claims:
            self._raft_set_claim(name, int(token), None)
        return getattr(self, kind).pop(name, None) is not None or bool(claims)

    def _forget_if_empty(self, values: Values, name: str) -> None:
        if self.raft_state.is_exact and not values.get(name):  # members of version 2 keep the name
            values.pop(name, None)

    @recipe_command(since=3)
    def _queue_claim(self, name: str, ttl_ms: int, token: int, expired: int) -> Claim | None:
        """Take over the claim `token` if it has not changed since `expired`, else claim the oldest
        item.
        """
        claimed = self._raft_claim(name, token)
        if claimed is not None and claimed.changed == expired:
            self._raft_set_claim(name, token, None)
            item, attempt = claimed.item, claimed.attempt + 1
        elif self.queues.get(name):
            item, attempt = self.queue_take(name), 1
        else:
            return None
        self._raft_set_claim(name, self.index, Claimed(item, attempt, self.index, ttl_ms))
        return Claim(item, self.index, attempt)

    @recipe_command(since=3)
    def _queue_ack(self, name: str, token: int) -> bool:
        return self._raft_set_claim(name, token, None)

    @recipe_command(since=3)
    def _queue_renew(self, name: str, token: int) -> bool:
        claimed = self._raft_claim(name, token)
        return claimed is not None and self._raft_set_claim(name, token, claimed._replace(changed=self.index))

    @recipe_command(since=3)
    def _queue_release(self, name: str, token: int, delay_ms: int) -> bool:
        """Turn a claim into one of nobody, under the negative token, that lasts for `delay_ms`."""
        claimed = self._raft_claim(name, token)
        if claimed is None:
            return False
        self._raft_set_claim(name, -token, claimed._replace(changed=self.index, ttl_ms=delay_ms))
        return self._raft_set_claim(name, token, None)

    def _raft_claim(self, name: str, token: int) -> Claimed | None:
        stored = self.dicts.get(CLAIMS + name, {}).get(str(token))
        return None if stored is None else Claimed(*stored)

    def _raft_set_claim(self, name: str, token: int, claimed: Claimed | None) -> bool:
        """Store or remove a claim. Return whether it was there before."""
        claims, key = self.dicts.setdefault(CLAIMS + name, {}), str(token)
        was_there = key in claims
        if claimed is None:
            claims.pop(key, None)
            self._raft_expiry.forget((name, key))
        else:
            claims[key] = [*claimed]
            self._raft_expiry.note((name, key), claimed.changed)
        if not claims:
            del self.dicts[CLAIMS + name]
        return was_there

    @command
    def lock_take(self, name: str, owner: str, ttl_ms: int, expired: int) -> LockState:
        """Take a lock that is free or has not changed since `expired`. Return its state afterwards.
        Used as long as a member does not know `lock_queue`.
        """
        held = self.locks.get(name)
        if held is None or held.changed == expired or held.owner == owner:
            token = held.token if held is not None and held.owner == owner else self.index
            self.locks[name] = LockState(owner, token, self.index, ttl_ms, held.waiting if held is not None else ())
            self._raft_expiry.note(name, self.index)
        return self.locks[name]

    @command
    def lock_queue(self, name: str, owner: str, ttl_ms: int, expired: int) -> LockState:
        """Take a free lock, renew one's own, or wait behind the others. Return its state
        afterwards.

        Args:
            expired: the holder has not renewed the lock since this entry. It is replaced, and its
                process is taken for dead, so nothing else of it waits any longer.
        """
        held = self.locks.get(name)
        if held is not None and held.changed == expired and held.owner != owner:
            dead = process_of(held.owner)
            held = self._pass_on(name, [waiter for waiter in held.waiting if process_of(waiter.owner) != dead])
        if held is None:
            held = LockState(owner, self.index, self.index, ttl_ms)
        elif held.owner == owner:
            held = LockState(owner, held.token, self.index, ttl_ms, held.waiting)
        elif all(waiter.owner != owner for waiter in held.waiting):
            held = LockState(held.owner, held.token, held.changed, held.ttl_ms, (*held.waiting, Waiter(owner, ttl_ms)))
        self.locks[name] = held
        self._raft_expiry.note(name, held.changed)
        return held

    @command
    def lock_release(self, name: str, owner: str) -> bool:
        """Release a lock, or stop waiting for it. Return whether it was held."""
        held = self.locks.get(name)
        if held is None:
            return False
        if held.owner == owner:
            self._pass_on(name, held.waiting)
            return True
        waiting = tuple(waiter for waiter in held.waiting if waiter.owner != owner)
        self.locks[name] = LockState(held.owner, held.token, held.changed, held.ttl_ms, waiting)
        return False

    def _pass_on(self, name: str, waiting: Sequence[Waiter]) -> LockState | None:
        """Give a lock to the first in the queue. Return its state; None: it is free."""
        if not waiting:
            del self.locks[name]
            self._raft_expiry.forget(name)
            return None
        first = waiting[0]
        self.locks[name] = LockState(first.owner, self.index, self.index, first.ttl_ms, tuple(waiting[1:]))
        self._raft_expiry.note(name, self.index)
        return self.locks[name]


class _Named:
    """The base class of the named values."""

    _kind: ClassVar[Kind]

    def __init__(self, shared: Shared, name: str) -> None:
        self._shared = shared
        self.name = name

    def delete(self) -> Any:
        """Remove the name with everything in it.

        Returns:
            Whether the name existed.

        Raises:
            NotYetSupported: A member runs raft_engine 0.2.
        """
        return self._shared._delete_name(self._kind, self.name)


class SharedCounter(_Named):
    """An integer of up to 63 bits that begins at 0."""

    _kind = "counters"

    def add(self, number: int = 1) -> Any:
        """Add `number` to the counter.

        Returns:
            The new value.

        Raises:
            OverflowError: The sum would have more than 63 bits. The counter is unchanged.
        """
        return self._shared.counter_add(self.name, number)

    def value(self) -> Any:
        """Return the current value."""
        return self._shared._counter_value(self.name)


class SharedDict(_Named):
    """A dict with string keys. What it returns is a copy."""

    _kind = "dicts"

    def set(self, key: str, value: Any) -> Any:
        """Store a value.

        Args:
            key: The key.
            value: Its new value.

        Returns:
            None, once the value is stored.
        """
        return self._shared.dict_set(self.name, key, value)

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key.

        Args:
            key: The key.
            default: What to return if the key does not exist.
        """
        return self._shared.raft_ask(Shared._dict_get, (self.name, key), lambda found: found[0] if found else default)

    def pop(self, key: str) -> Any:
        """Remove `key`.

        Returns:
            Its value, or None if it did not exist.
        """
        return self._shared.dict_pop(self.name, key)

    def swap(self, key: str, old: Any, new: Any) -> Any:
        """Replace a value atomically if it is the expected one.

        Args:
            key: The key.
            old: The expected value; None matches an absent key.
            new: The new value.

        Returns:
            Whether the value was replaced.
        """
        return self._shared.dict_swap(self.name, key, old, new)

    def items(self) -> Any:
        """Return a copy as a dict."""
        return self._shared._dict_items(self.name)


class SharedSet(_Named):
    """A set of strings and integers."""

    _kind = "sets"

    def add(self, item: Item) -> Any:
        """Add `item` to the set.

        Returns:
            Whether it is new.
        """
        return self._shared.set_add(self.name, item)

    def discard(self, item: Item) -> Any:
        """Remove `item` from the set.

        Returns:
            Whether it was in the set.
        """
        return self._shared.set_discard(self.name, item)

    def items(self) -> Any:
        """Return a copy as a set."""
        return self._shared._set_items(self.name)
