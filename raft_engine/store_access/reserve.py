"""The disk reserve: the leader refuses a write that would grow the store, unless a quorum has room for it.

Every write of a client passes `admits` or `admit` just before it is submitted (`admission.py`). The usual write only
takes its size from a *credit*, a small part of the room. The voters' rooms are consulted when the credit is used up.

`own_space.py` measures a node's disk and frees space, `voter_rooms.py` collects the measurements on the leader, and
`room.py` has the arithmetic. Source: docs/internals/design.md.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from functools import partial
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.common.system.tasks import wait_set
from raft_engine.kv.commands import BadCommand, Command, decode_command
from raft_engine.kv.growth import Growth, adds_record, growth_of, only_adds_result
from raft_engine.kv.store import KeyValueStore
from raft_engine.store_access.own_space import NEAR_BYTES, OwnSpace
from raft_engine.store_access.store_reads import first_answer, read_off_loop
from raft_engine.store_access.voter_rooms import AMPLE_BYTES, Ask, QuorumRoom, VoterRooms
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

CREDIT_BYTES_MAX: Final = 1024 * 1024
CREDIT_SHARE: Final = 8
"""The credit is at most the room divided by this number, because a tiny entry is several times as large as its data."""
UNPACED_BYTES: Final = 16 * 1024
"""A larger deletion waits while the nodes free space, so that a flood of them cannot outrun the purges."""
UNAPPLIED_BYTES_MAX: Final = 1024 * 1024
"""A large deletion for which there is no room still passes, unless more than this is in progress."""
WAIT_MAX_S = 3.0
POLL_S: Final = 0.02
TICK_S: Final = 0.1
TICK_AMPLE_S = 1.0

_STILL_FREEING: Final = Refusal(
    RefusalCode.OVERLOADED,
    "the disks are nearly full, and the nodes are still freeing space; nothing was written",
    hint="try again later",
)
_NO_QUORUM: Final = Refusal(RefusalCode.NO_QUORUM, "no quorum answers the leader; nothing was written")

logger = logging.getLogger("raft_engine.node")


class Reserve:
    """Guards the writes of one engine. It is used on the engine's event loop.

    Attributes:
        credit_bytes: A caller may subtract the size of a write, and submit it unless the credit is then negative.
        refused: The number of writes that were refused for lack of space.
    """

    def __init__(self, raft: Raft, store: KeyValueStore, own: OwnSpace, ask: Ask) -> None:
        self.own = own
        self.credit_bytes = 0
        self.refused = 0
        self._raft = raft
        self._store = store
        self._voters = VoterRooms(raft, own, ask)
        self._is_urgent = asyncio.Event()
        """Set when writes need new reports."""
        self._waiting_bytes = 0

    @property
    def refuses_writes(self) -> bool:
        """Whether this node leads, and refuses even the smallest lasting put."""
        if not self._raft.is_leader:
            return False
        quorum = self._voters.of_quorum()
        return quorum.does_answer and quorum.room.soon <= 0

    async def run(self) -> None:
        """Keep the measurements fresh until the engine has stopped."""
        watching = asyncio.create_task(self._keep_watching(), name="raft-reserve-watch")
        try:
            await self._raft.wait_over()
        finally:
            watching.cancel()
            self._voters.forget()
            self.own.close()

    async def _keep_watching(self) -> None:
        was_refusing = False
        while True:
            is_urgent = self._is_urgent.is_set()
            self._is_urgent.clear()
            self.credit_bytes = 0  # another program may have taken the space
            self.own.measure()
            if self._raft.is_leader:
                self._voters.refresh(is_urgent=is_urgent)
                if self.refuses_writes != was_refusing:
                    was_refusing = not was_refusing
                    _log_change(is_refusing=was_refusing)
            await asyncio.sleep(POLL_S)
            is_ample = self.own.report is None or self.own.report.lasting.now > AMPLE_BYTES
            await wait_set(self._is_urgent, TICK_AMPLE_S if is_ample else TICK_S)

    def admits(self, data: bytes) -> bool:
        """Return whether a write may be submitted now, whatever it does. If not, `admit` decides."""
        self.credit_bytes -= len(data)
        if self.credit_bytes >= 0:
            return True
        self.credit_bytes = 0
        if not self._raft.is_leader:
            return True  # the engine refuses it
        left_bytes = self._voters.of_quorum().room.now - len(data)
        if left_bytes < 0:
            return False
        if left_bytes < NEAR_BYTES and len(data) > UNPACED_BYTES:
            self._is_urgent.set()
        self.credit_bytes = min(left_bytes // CREDIT_SHARE, CREDIT_BYTES_MAX)
        return True

    async def admit(self, data: bytes, timeout_s: float = math.inf) -> WriteOutcome | Refusal | None:
        """Return None if a write may be submitted, which the caller must do without waiting. Otherwise return its answer.

        Raises:
            RaftError: The store cannot be read, or the engine has stopped.
        """
        command = decode_command(data)
        if isinstance(command, BadCommand):
            return None
        timeout_s = min(timeout_s / 2, WAIT_MAX_S)
        growth = await self._growth_of(command)
        if growth is Growth.NONE:
            refusal = await self._why_not_delete(command, len(data), timeout_s)
        else:
            refusal = await self._wait_for_room(len(data), timeout_s, growth)
        if refusal is None:
            return None
        if command.idempotency_key is not None and refusal.code is RefusalCode.NO_SPACE:
            answer = await first_answer(self._raft, self._store, command.idempotency_key, data, timeout_s)
            if answer is not None:
                return answer
        self.refused += refusal.code is RefusalCode.NO_SPACE
        return refusal

    async def _growth_of(self, command: Command) -> Growth:
        growth = growth_of(command)
        if growth is not Growth.RENEWAL:
            return growth
        return (
            Growth.EXPIRING if await read_off_loop(self._store, partial(adds_record, command, self._store)) else Growth.NONE
        )

    async def _why_not_delete(self, command: Command, size_bytes: int, timeout_s: float) -> Refusal | None:
        """Return why a command of the class `Growth.NONE` is refused. Only a flood of them leads to that."""
        if command.idempotency_key is not None:
            quorum = self._voters.of_quorum(Growth.NONE)
            is_used_up = quorum.does_answer and quorum.room.soon <= 0
            if is_used_up and await read_off_loop(self._store, partial(only_adds_result, command, self._store)):
                return _no_space(quorum, size_bytes)
        deadline = time.monotonic() + timeout_s
        if size_bytes <= UNPACED_BYTES or await self._wait_for_room(size_bytes, timeout_s, Growth.NONE) is None:
            return None
        while self._voters.unapplied_bytes() > UNAPPLIED_BYTES_MAX or self.own.must_purge_first:
            if time.monotonic() >= deadline:
                return _STILL_FREEING
            await asyncio.sleep(POLL_S)
        self._is_urgent.set()
        return None

    async def _wait_for_room(self, size_bytes: int, timeout_s: float, growth: Growth) -> Refusal | None:
        """Return None when a write fits or this node no longer leads. Otherwise return why the write is refused."""
        deadline = time.monotonic() + timeout_s
        may_wait = self._waiting_bytes < self._raft.config.max_uncommitted_bytes
        self._waiting_bytes += size_bytes
        try:
            while self._raft.is_leader:
                quorum = self._voters.of_quorum(growth)
                if size_bytes <= quorum.room.now:
                    break
                if quorum.does_answer and size_bytes > quorum.room.soon:
                    return _no_space(quorum, size_bytes)
                if not quorum.does_answer or not may_wait or time.monotonic() >= deadline:
                    if size_bytes <= self._voters.of_quorum(growth, guesses=True).room.now:
                        break  # only reports are missing, which is no reason to refuse
                    return _STILL_FREEING if quorum.does_answer else _NO_QUORUM
                self._is_urgent.set()
                await asyncio.sleep(POLL_S)
        finally:
            self._waiting_bytes -= size_bytes
        return None


def _no_space(quorum: QuorumRoom, size_bytes: int) -> Refusal:
    full = [str(node_id) for node_id, room in sorted(quorum.of_voters.items()) if room.soon < size_bytes]
    nodes = f"node {full[0]}" if len(full) == 1 else f"nodes {', '.join(full)}"
    return Refusal(RefusalCode.NO_SPACE, f"the store is full: the write would use the disk reserve of {nodes}")


def _log_change(*, is_refusing: bool) -> None:
    if is_refusing:
        logger.warning(
            "the store is full, so puts are refused (hint: delete keys, or enlarge the disks; see raftctl doctor)"
        )
    else:
        logger.info("puts are no longer refused for lack of disk space")
