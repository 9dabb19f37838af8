"""What `Shared` does on every node: its attributes, commands and queries.

The objects that callers use are in shared.py, locks.py and queues.py.

A held lock, a claim on an item, and a place in a lock's queue are leases: each expires unless it is
renewed within its `ttl_ms` (leases.py). Two names stand for log indexes throughout this file. They are
stored and sent, so they cannot be renamed:

- `changed` is the index of the entry that created or last renewed a lease. It identifies the lease.
- `expired` is the `changed` of a lease that a caller has seen expire, or 0. A command ends that lease
  only if it still has this index, so a renewal that came in between is safe.

A lock's queue is `LockState.waiting`. Waiters with the same process and `ttl_ms` share one lease on their
places. Say that "a.1" and "a.2" of process "a" wait for the lock "jobs" with a `ttl_ms` of 5000, and that
entry 42 has renewed their places. Their lease then has the key "a/5000", and is stored like this:

    leases.recorded.waiters == {"jobs": {"a/5000": 42}}
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple, Self

import msgspec

from raft_engine.errors import Rejected
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.calling.waiting import Watch
from raft_engine.recipes.definition.calls import renewal
from raft_engine.recipes.replicated import Replicated, command, query
from raft_engine.recipes.stored.leases import Lease
from raft_engine.recipes.stored.state import TRACKED
from raft_engine.recipes.values.plain import encode_in_order

CLAIMS: Final = "\0claims/"
"""The claims of a queue are stored in `Shared.dicts`, under this prefix and the queue's name. A
separate attribute would change the stored state, and the id of every program.
"""
_OLDEST_ITEM: Final = (0, 0)
"""The `token` and `expired` that name no claim, so that `_queue_claim` claims the oldest item."""
Grant = tuple[int, int, int]
"""Tells a waiter that the lock was passed to it. It is sent as a tuple of:

1. The fencing token.
2. `changed` of the lease with which the waiter holds the lock.
3. The newest index among the token and all leases on this lock. If that is 40, the waiter's process knows
   that a lease with the index 41 began only after this read.
"""


class Claim(msgspec.Struct, frozen=True):
    """An item that `SharedQueue.claim` has handed out.

    Attributes:
        item: What was put into the queue.
        token: Names this claim in `ack`, `renew` and `release`. The token grows with each claim, so
            it is also a fencing token.
        attempt: 1 for the first claim of the item, 2 for the next, and so on.
    """

    item: Any
    token: int
    attempt: int


class Claimed(NamedTuple):
    """A claim in the state. `changed` is the index of the entry that created or renewed the claim."""

    item: Any
    attempt: int
    changed: int
    ttl_ms: int


class Waiter(msgspec.Struct, frozen=True):
    """A caller that waits for its turn to hold a lock."""

    owner: str
    ttl_ms: int


class LockState(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of a lock.

    Attributes:
        token: The fencing token, which is the index of the entry that made `owner` the holder.
        changed: The index of the entry that took or renewed the lock.
        waiting: The waiters, in the order in which they will get the lock.
    """

    owner: str
    token: int
    changed: int
    ttl_ms: int
    waiting: tuple[Waiter, ...] = ()

    def __deepcopy__(self, _memo: object) -> Self:
        """Return this immutable state itself. Each renewal returns the state, and copying all
        waiters would be slow.
        """
        return self


class Turn(msgspec.Struct, frozen=True):
    """Tells a waiter whether to go on waiting.

    A waiter is woken when this value changes. So it leaves out what does not concern the waiter, such as
    renewals, and holders in other processes.

    Attributes:
        must_ask: Whether the waiter has to ask for the lock again. That is so if the lock is free, has
            expired, or if the waiter has lost its place.
        expired: `changed` of the holder's lease if that has expired, else 0.
        holder: The holder, if it is in the waiter's process.
    """

    must_ask: bool
    expired: int = 0
    holder: str = ""


class LockInfo(msgspec.Struct, frozen=True):
    """What `SharedLock.inspect` has found.

    Attributes:
        holder: The name of the holder; None if the lock is free or has expired. The part before the
            dot stands for the holder's process, and begins with its host name and pid.
        token: The holder's fencing token, or 0.
        waiting: The names of the waiters, the next one first.
    """

    holder: str | None
    token: int
    waiting: tuple[str, ...]


def process_of(owner: str) -> str:
    """Return the part of a holder's name that stands for its process."""
    return owner.partition(".")[0]


Item = str | int
Counters = dict[str, int]
Dicts = dict[str, dict[str, Any]]
Sets = dict[str, set[Item]]
Queues = dict[str, list[Any]]
Locks = dict[str, LockState]
Values = dict[str, Any]
Items = set[Item]
Kind = Literal["counters", "dicts", "sets", "queues"]
_USED_BY_RECIPE: Final = {
    "counter": {"counters"},
    "dict": {"dicts"},
    "set": {"sets"},
    "queue": {"queues", "dicts"},  # see `CLAIMS`
    "lock": {"locks"},
}
"""The attributes of each recipe. Its commands and queries begin with its name."""


class SharedState(Replicated):
    """The base class of `Shared`."""

    counters: Counters
    dicts: Dicts
    sets: Sets
    queues: Queues
    locks: Locks

    def raft_watch_lock(self, name: str, owner: str, known: str = "") -> Watch:
        """Return a watch of `_lock_turn` for the waiter `owner`. It first waits for a result other than `known`."""
        request = Request(self.raft_codec, SharedState._lock_turn, {"name": name, "owner": owner})
        return Watch(self.raft_client, request, self.raft_codec.encode_result(known))

    def raft_watch_queue(self, name: str, *, with_claims: bool) -> Watch:
        return Watch(
            self.raft_client, Request(self.raft_codec, SharedState._queue_next, {"name": name, "with_claims": with_claims})
        )

    def _raft_check_call(self, name: str, arguments: dict[str, Any]) -> None:
        """Refuse the call of a recipe whose attribute holds the data of a subclass."""
        if not (self._raft_commands.get(name) or self._raft_queries[name]).is_built_in:
            return
        recipe = arguments["kind"].removesuffix("s") if name == "_delete_name" else name.lstrip("_").partition("_")[0]
        if taken := self.raft_state.taken_names.intersection(_USED_BY_RECIPE.get(recipe, ())):
            raise Rejected(
                f"{type(self).__name__} uses the attribute {min(taken)} for its own data, so it cannot have a shared {recipe}"
            )

    def raft_leases(self) -> Iterator[Lease]:
        """Yield the leases of the locks' holders, of the places in their queues, and of the claims."""
        for _, held in _lock_states(self.locks):
            yield held.changed, held.ttl_ms
        for place_leases in self.raft_state.leases.recorded.waiters.values():
            for key, changed in place_leases.items():
                yield changed, _ttl_of(key)
        yield from _leases_of_claims(self.dicts)

    def raft_time_noted(self) -> None:
        """Remove the waiters whose leases have expired, and free each expired lock that has no waiters.

        This is called when a `-time` entry (announcing.py) has recorded the ages of the leases. Only those ages
        are used, because all nodes agree on them.
        """
        recorded = self.raft_state.leases.recorded
        place_leases_by_lock = recorded.waiters

        def has_expired(changed: int, ttl_ms: int) -> bool:
            return recorded.ages.get(changed, 0) >= ttl_ms

        for name, place_leases in [*place_leases_by_lock.items()]:
            expired_keys = {key for key, changed in place_leases.items() if has_expired(changed, _ttl_of(key))}
            if name not in self.locks:
                del place_leases_by_lock[name]
            elif expired_keys:
                live_waiters = [waiter for waiter in self.locks[name].waiting if _key_of(waiter) not in expired_keys]
                self._raft_keep_waiters(name, live_waiters)

        # A note from before version 5 freed no such lock, and a replay must give the same state.
        if self.raft_state.version < TRACKED:
            return
        for name, held in [*_lock_states(self.locks)]:  # a copy, because the loop removes locks
            if not held.waiting and has_expired(held.changed, held.ttl_ms):
                self._pass_on(name, waiting=())

    def may_take_long(self) -> bool:
        """Return False, because every command of `Shared` is short."""
        return False

    # -- reads. Their names are private, as a subclass may have any public one ----------------------

    @query
    def _counter_value(self, name: str) -> int:
        return self.counters.get(name, 0)

    @query
    def _dict_get(self, name: str, key: str) -> list[Any]:
        """Return a list that holds the value, or an empty list if the key does not exist."""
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
        """Return the arguments `token` and `expired` for `_queue_claim`, or None if there is nothing to get.

        They name an expired claim if there is one, and are otherwise `_OLDEST_ITEM`.
        """
        if with_claims:
            for token, (_item, _attempt, changed, ttl_ms) in self.dicts.get(CLAIMS + name, {}).items():
                if self.raft_state.leases.is_over(changed, ttl_ms):
                    return int(token), changed
        return _OLDEST_ITEM if self.queues.get(name) else None

    @query
    def _lock_turn(self, name: str, owner: str) -> Turn | Grant | str:
        """Tell the waiter `owner` what to do next.

        Returns:
            A `Grant` if the lock was passed to the waiter, or a `Turn` if the waiter has to ask again.
            While it has to wait, a string: the holder if that is in the same process, else "".
        """
        held = self.locks.get(name)
        if held is None:
            return Turn(must_ask=True)
        if held.owner == owner:
            place_leases = self.raft_state.leases.recorded.waiters.get(name, {})
            newest_index = max(held.token, held.changed, *place_leases.values())
            grant: Grant = (held.token, held.changed, newest_index)
            return grant
        if self.raft_state.leases.is_over(held.changed, held.ttl_ms):
            return Turn(must_ask=True, expired=held.changed)

        # Another caller holds the lock, and its lease has not expired.
        local_holder = held.owner if process_of(held.owner) == process_of(owner) else ""
        has_lost_place = all(waiter.owner != owner for waiter in held.waiting)
        if has_lost_place:
            return Turn(must_ask=True, holder=local_holder)
        return local_holder

    @query
    def _lock_info(self, name: str) -> LockInfo:
        held = self.locks.get(name)
        leases = self.raft_state.leases
        if held is None:
            return LockInfo(None, 0, ())
        place_leases = leases.recorded.waiters.get(name, {})
        expired_keys = {key for key, changed in place_leases.items() if leases.is_over(changed, _ttl_of(key))}
        waiting = tuple(waiter.owner for waiter in held.waiting if _key_of(waiter) not in expired_keys)
        if leases.is_over(held.changed, held.ttl_ms):
            return LockInfo(None, 0, waiting)
        return LockInfo(held.owner, held.token, waiting)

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
        values = self.dicts.setdefault(name, {})
        current = values.get(key)
        differs = bool(current != old)
        if differs and self.raft_state.is_exact:  # NaN differs from itself, but its encoding does not
            differs = encode_in_order(current) != encode_in_order(old)
        if differs:
            self._forget_if_empty(self.dicts, name)
            return False
        values[key] = new
        return True

    @command
    def set_add(self, name: str, item: Item) -> bool:
        items = self.sets.setdefault(name, set())
        is_new = item not in items
        items.add(item)
        return is_new

    @command
    def set_discard(self, name: str, item: Item) -> bool:
        items = self.sets.get(name, set())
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
        items = self.queues.get(name, [])
        self._raft_took_none = bool(items) and items[0] is None
        item = items.pop(0) if items else None
        self._forget_if_empty(self.queues, name)
        return item

    @command
    def _delete_name(self, kind: Kind, name: str) -> bool:
        claim_tokens = [*self.dicts.get(CLAIMS + name, ())] if kind == "queues" else []
        for token in claim_tokens:
            self._raft_set_claim(name, int(token), None)
        had_value = getattr(self, kind).pop(name, None) is not None
        return had_value or bool(claim_tokens)

    def _forget_if_empty(self, values: Values, name: str) -> None:
        if self.raft_state.is_exact and not values.get(name):  # an entry of version 2 kept the name of an empty value
            values.pop(name, None)

    @command
    def _queue_claim(self, name: str, ttl_ms: int, token: int, expired: int) -> Claim | None:
        """Take over the claim `token` if its lease is still the one that the caller saw expire.

        Otherwise claim the oldest item. `expired` is the index of that lease.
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

    @command
    def _queue_ack(self, name: str, token: int) -> bool:
        return self._raft_set_claim(name, token, None)

    @renewal
    def _queue_renew(self, name: str, token: int) -> bool:
        claimed = self._raft_claim(name, token)
        if claimed is None:
            return False
        self._raft_set_claim(name, token, claimed._replace(changed=self.index))
        return True

    @command
    def _queue_release(self, name: str, token: int, delay_ms: int) -> bool:
        """End a claim, and let its item be claimed again after `delay_ms`.

        The item moves to a claim that expires after that delay. That claim is stored under the negative
        token, so no caller can acknowledge or renew it.
        """
        claimed = self._raft_claim(name, token)
        if claimed is None:
            return False
        self._raft_set_claim(name, -token, claimed._replace(changed=self.index, ttl_ms=delay_ms))
        self._raft_set_claim(name, token, None)
        return True

    def _raft_claim(self, name: str, token: int) -> Claimed | None:
        stored = self.dicts.get(CLAIMS + name, {}).get(str(token))
        return None if stored is None else Claimed(*stored)

    def _raft_set_claim(self, name: str, token: int, claimed: Claimed | None) -> bool:
        """Store or remove a claim. Return whether the claim existed before."""
        claims = self.dicts.setdefault(CLAIMS + name, {})
        key = str(token)
        was_there = key in claims
        if claimed is None:
            claims.pop(key, None)
        else:
            claims[key] = [*claimed]
            self.raft_state.leases.start(claimed.changed)
        if not claims:
            del self.dicts[CLAIMS + name]
        return was_there

    @renewal
    def lock_take(self, name: str, owner: str, ttl_ms: int, expired: int) -> LockState:
        """Renew a lock, and return its state.

        The command also takes a lock that is free, or whose lease still has the index `expired`. Logs of version 1
        take their locks in this way.
        """
        held = self.locks.get(name)
        if held is None:
            self.locks[name] = LockState(owner, token=self.index, changed=self.index, ttl_ms=ttl_ms)
        elif held.owner == owner:  # a renewal keeps the token
            self.locks[name] = LockState(owner, token=held.token, changed=self.index, ttl_ms=ttl_ms, waiting=held.waiting)
        elif held.changed == expired:  # the holder still has the lease that has expired
            self.locks[name] = LockState(owner, token=self.index, changed=self.index, ttl_ms=ttl_ms, waiting=held.waiting)
        else:  # another caller keeps the lock
            return held
        self.raft_state.leases.start(self.index)
        return self.locks[name]

    @command
    def lock_queue(self, name: str, owner: str, ttl_ms: int, expired: int) -> LockState:
        """Take a free lock, renew the caller's lock, or join the queue. Return the lock's state.

        Args:
            expired: The holder has not renewed the lock since this entry. The holder is replaced
                and its process is considered dead, so the other waiters of that process are removed
                too.
        """
        held = self.locks.get(name)
        if held is not None and held.changed == expired and held.owner != owner:
            dead_process = process_of(held.owner)
            live_waiters = [waiter for waiter in held.waiting if process_of(waiter.owner) != dead_process]
            held = self._pass_on(name, live_waiters)

        if held is None:  # take the free lock
            held = LockState(owner, token=self.index, changed=self.index, ttl_ms=ttl_ms)
        elif held.owner == owner:  # renew the lock, which keeps its token
            held = LockState(owner, token=held.token, changed=self.index, ttl_ms=ttl_ms, waiting=held.waiting)
        elif all(waiter.owner != owner for waiter in held.waiting):  # join the queue
            longer_queue = (*held.waiting, Waiter(owner, ttl_ms))
            held = LockState(held.owner, held.token, held.changed, held.ttl_ms, longer_queue)
        self.locks[name] = held
        self.raft_state.leases.start(held.changed)
        return held

    @command
    def _lock_wait(self, name: str, owner: str, ttl_ms: int, expired: int) -> int:
        """Run `lock_queue`, with a lease on the place in the queue. Return the token, or 0."""
        held = SharedState.lock_queue(self, name, owner, ttl_ms, expired)
        if held.owner == owner:
            return held.token
        self._lock_stay(name, owner, ttl_ms)
        return 0

    @renewal
    def _lock_stay(self, name: str, owner: str, ttl_ms: int) -> None:
        """Renew the places of this waiter and of the others in its process."""
        waiter = Waiter(owner, ttl_ms)
        leases = self.raft_state.leases
        if name in self.locks and waiter in self.locks[name].waiting:
            leases.recorded.waiters.setdefault(name, {})[_key_of(waiter)] = self.index
            leases.start(self.index)

    @command
    def _lock_revoke(self, name: str) -> bool:
        return name in self.locks and SharedState.lock_release(self, name, self.locks[name].owner)

    @command
    def lock_release(self, name: str, owner: str) -> bool:
        """Release a lock, or stop waiting for it. Return whether `owner` held the lock."""
        held = self.locks.get(name)
        if held is None:
            return False
        if held.owner == owner:
            self._pass_on(name, held.waiting)
            return True
        self._raft_keep_waiters(name, [waiter for waiter in held.waiting if waiter.owner != owner])
        return False

    def _pass_on(self, name: str, waiting: Sequence[Waiter]) -> LockState | None:
        """Give a lock to the first waiter. Return the lock's state, or None if the lock is free.

        The new holder keeps the lease of its place in the queue until it renews the lock. So a
        dead waiter gets no extra time.
        """
        leases = self.raft_state.leases
        if not waiting:
            del self.locks[name]
            leases.recorded.waiters.pop(name, None)
            return None
        new_holder = waiting[0]
        place_leases = leases.recorded.waiters.get(name, {})
        changed = place_leases.get(_key_of(new_holder), self.index)  # a place without a lease gets a new one
        self.locks[name] = LockState(new_holder.owner, token=self.index, changed=changed, ttl_ms=new_holder.ttl_ms)
        self._raft_keep_waiters(name, waiting[1:])
        leases.start(changed)
        return self.locks[name]

    def _raft_keep_waiters(self, name: str, waiting: Sequence[Waiter]) -> None:
        """Replace the queue of a lock, and drop the leases that no waiter has any longer."""
        self.locks[name] = msgspec.structs.replace(self.locks[name], waiting=tuple(waiting))
        place_leases_by_lock = self.raft_state.leases.recorded.waiters
        old_leases = place_leases_by_lock.pop(name, {})

        # Many waiters share a lease, so the search ends as soon as each lease has one waiter.
        used_keys: set[str] = set()
        for waiter in waiting:
            is_every_lease_used = len(used_keys) == len(old_leases)
            if is_every_lease_used:
                break
            waiter_key = _key_of(waiter)
            if waiter_key in old_leases:
                used_keys.add(waiter_key)

        if used_keys:
            place_leases_by_lock[name] = {key: changed for key, changed in old_leases.items() if key in used_keys}


def _lock_states(locks: object) -> Iterator[tuple[str, LockState]]:
    """Yield the name and state of each lock in `Shared.locks`, where a subclass may keep data of any type."""
    if not isinstance(locks, dict):
        return
    for name, held in locks.items():
        if isinstance(held, LockState):
            yield name, held


def _leases_of_claims(dicts: object) -> Iterator[Lease]:
    """Yield the lease of each claim in `Shared.dicts`, where a subclass may keep data of any type."""
    if not isinstance(dicts, dict):
        return
    for name, claims in dicts.items():
        if not (isinstance(name, str) and name.startswith(CLAIMS)):
            continue
        for claim in claims.values():
            if _is_stored_claim(claim):
                _item, _attempt, changed, ttl_ms = claim
                yield changed, ttl_ms


def _is_stored_claim(value: object) -> bool:
    """Return whether a value has the form in which a `Claimed` is stored."""
    return isinstance(value, list) and len(value) == 4 and type(value[2]) is int and type(value[3]) is int


def _key_of(waiter: Waiter) -> str:
    """Return the name of the lease that all waiters with the same process and `ttl_ms` share."""
    return f"{process_of(waiter.owner)}/{waiter.ttl_ms}"


def _ttl_of(key: str) -> int:
    return int(key.rpartition("/")[2])
