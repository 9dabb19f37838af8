"""One run of an engine, from its start until its resources are released."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from raft_engine.api.backup import BackupMaker, ClusterNames
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import RaftError
from raft_engine.runtime.loop import EngineLoop
from raft_engine.storage.interface import LogStorage, SnapshotStorage, StateMachine
from raft_engine.transport.interface import Transport

logger = logging.getLogger("raft_engine.runtime.raft")


@dataclass(eq=False, repr=False)
class RunningEngine:
    """Holds everything that belongs to one run. A `Raft` that outlasts its engine replaces this object.

    Attributes:
        over: Set when the loop has ended.
        last_work: Awaited after the loop's threads have ended, while the stores are still open.
        owned: Functions that are called in a thread after the loop has ended.
        flags: The timer switches that were last requested, so that two changes in a row do not undo each other.
        closing: The task that releases the resources after the loop has ended.
    """

    loop: EngineLoop
    transport: Transport
    state_machine: StateMachine
    snapshots: SnapshotStorage
    over: asyncio.Event
    names: Callable[[], ClusterNames]
    log: LogStorage

    def __post_init__(self) -> None:
        self.last_work: Callable[[RunningEngine], Awaitable[None]] | None = None
        self.owned: list[Callable[[], None]] = []
        self.flags = self.loop.watch.latest.runtime_flags
        self.backups = BackupMaker(
            self.loop.watch.latest.me, self.snapshots, self.state_machine, self.names, self.loop.apply_worker.hold_snapshot
        )
        self.closing = asyncio.create_task(self._close_when_over(), name="raft-close")

    async def _close_when_over(self) -> None:
        await self.over.wait()
        try:
            await self.transport.close()
        except (RaftError, OSError) as error:
            logger.warning("closing the transport: %s", error)
        await in_thread(self.backups.close)
        await in_thread(self.loop.close)
        if self.last_work is not None:
            await self.last_work(self)
        for close in self.owned:
            try:
                await in_thread(close)
            except (RaftError, OSError) as error:
                logger.warning("the engine's resources could not be closed: %s", error)
