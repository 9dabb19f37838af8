"""Times the window of idempotency keys (`kv/key_window.py`): the leader trims it, and refuses what would overflow it.

Every node notes how many keys its store had at which time, so that a new leader can continue. A node applies a key
only after its client has sent it, so these *samples* never make a key older than it is.

The samples begin anew with each engine and each installed snapshot. The keys that the node *finds* then have an unknown
age. No trim forgets them for two minutes. But only a few of them count towards the limit, or a restarted leader would
begin with refusals. So the store may drop found keys early, if the found and the new keys together exceed its maximum.

The first trim, which switches to the long window, waits until the short window begins to fill. A cluster with few keyed
writes therefore has no further entries, and stays in the older formats.
"""

# ruff: noqa: SLF001 (the counters of the store are not for applications, which may subclass it)

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from raft_engine.api.raft import Raft
from raft_engine.common.limits import IDEMPOTENCY_WINDOW_S
from raft_engine.errors import Overloaded, RaftError
from raft_engine.kv import key_window
from raft_engine.kv.commands import BadCommand, decode_command
from raft_engine.kv.growth import serves_lock
from raft_engine.kv.store import KeyValueStore
from raft_engine.store_access.store_reads import first_answer
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

TICK_S = 0.25
_WAIT_S: Final = 3.0
_WITHOUT_KEY: Final = b"\x93\x01\xc0"
"""The beginning of a command without an idempotency key."""
_FULL: Final = Refusal(
    RefusalCode.OVERLOADED,
    "the cluster has taken too many writes with an idempotency key in the last two minutes; nothing was written",
    hint="try again later, or put several writes into one batch",
)


class _Sample(NamedTuple):
    time_s: float
    keys_added: int


class WindowKeeper:
    """Keeps the window for one engine. It is used on the engine's event loop, except for `require_room`.

    Attributes:
        is_full: Whether a write with an idempotency key has to pass `admit`.
    """

    def __init__(self, raft: Raft, store: KeyValueStore, monotonic: Callable[[], float] = time.monotonic) -> None:
        self.is_full = False
        self._raft = raft
        self._store = store
        self._monotonic = monotonic
        self._samples: deque[_Sample] = deque()
        """Oldest first. Only the first sample may be older than the window."""
        self._restores = 0
        self._found_counted = 0
        """How many of the keys that the node has found count towards the limit."""

    async def run(self) -> None:
        """Work until the engine has stopped. The samples do not wait for a trim."""
        tasks = [asyncio.create_task(self._repeat(step), name="raft-key-window") for step in (self.measure, self.trim)]
        try:
            await self._raft.wait_over()
        finally:
            for task in tasks:
                task.cancel()

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        while True:
            await asyncio.sleep(TICK_S)
            with suppress(RaftError):  # there is no leader or no quorum at present
                await step()

    async def measure(self) -> None:
        """Take a sample, and update `is_full`."""
        store = self._store
        samples = self._samples
        if self._restores != store._restores:
            samples.clear()
            self.is_full = False
        if not store._has_long_window:
            return
        if not samples:
            await self._raft.read_index(timeout_s=_WAIT_S)  # the keys of a replayed log are not new
            self._restores = store._restores
            # This covers the keys from before the first trim, which are young if the cluster is busy.
            self._found_counted = min(store.remembered_count, 2 * key_window.KEYS_MIN)
        keys_added = store._keys_added  # read before the clock, so that no key is newer than its sample
        now_s = self._monotonic()
        if not samples or samples[-1].keys_added != keys_added:
            samples.append(_Sample(now_s, keys_added))
        while len(samples) > 1 and samples[1].time_s <= now_s - IDEMPOTENCY_WINDOW_S:
            samples.popleft()
        self.is_full = self._counted() >= key_window.KEYS_MAX - key_window.KEYS_MIN

    def _knows_ages(self) -> bool:
        """Return whether the first sample is older than the window, so that exactly the later keys are young."""
        is_current = bool(self._samples) and self._restores == self._store._restores
        return is_current and self._samples[0].time_s <= self._monotonic() - IDEMPOTENCY_WINDOW_S

    def _counted(self) -> int:
        """Return how many keys count towards the limit."""
        if not self._samples:
            return 0
        added = self._store._keys_added - self._samples[0].keys_added
        return added if self._knows_ages() else added + self._found_counted

    async def trim(self) -> None:
        """Append a trim if this node leads, and a trim is due."""
        if not self._raft.is_leader:
            return
        store = self._store
        index = store.last_applied.index  # read before the counts, so that they include at least this entry
        count = store.remembered_count
        if not store._has_long_window:
            is_filling = count >= key_window.KEYS_MIN // 8
            if is_filling and self._raft.metrics().committed_membership.membership.level >= 1:
                await self._append(index, count)
        elif self._knows_ages():
            step = min(key_window.KEYS_MIN // 8, store.changes_max)  # a store writes each trim in one transaction
            kept = max(self._counted(), key_window.KEYS_MIN, count - step)
            if count - kept > min(key_window.KEYS_MIN, step) // 8:  # a few keys are not worth an entry
                await self._append(index, kept)

    async def _append(self, index: int, kept: int) -> None:
        barrier = await self._raft.barrier(marker=key_window.encode_trim(index, kept), wait_s=_WAIT_S)
        await self._raft.wait(_WAIT_S).applied_index_at_least(barrier.log_id.index)

    def admits(self, data: bytes) -> bool:
        """Return whether a write may be submitted now. If not, `admit` decides."""
        return not self.is_full or data.startswith(_WITHOUT_KEY) or not self._raft.is_leader

    async def admit(self, data: bytes, timeout_s: float) -> WriteOutcome | Refusal | None:
        """Return None if a write may be submitted. Otherwise return its answer, which for a retry is the first one.

        Raises:
            RaftError: The store cannot be read, or the engine has stopped.
        """
        if (key := self._key_without_room(data)) is None:
            return None
        return await first_answer(self._raft, self._store, key, data, min(timeout_s / 2, _WAIT_S)) or _FULL

    def require_room(self, data: bytes) -> None:
        """Check an application's write, in any thread. A retry passes, because each node takes its result from the log.

        Raises:
            Overloaded: The write has a new idempotency key, and the window is full.
        """
        if (key := self._key_without_room(data)) is not None and self._store._result_of_repeat(key, data) is None:
            raise Overloaded(_FULL)

    def _key_without_room(self, data: bytes) -> bytes | None:
        """Return the idempotency key of a write that the window can take only as a retry."""
        if self.admits(data) or isinstance(command := decode_command(data), BadCommand):
            return None
        # Locks get most of the remaining room. The rest is for the writes that are admitted, but not applied yet.
        if serves_lock(command) and self._counted() < key_window.KEYS_MAX - key_window.KEYS_MIN // 8:
            return None
        return command.idempotency_key
