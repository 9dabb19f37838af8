"""Stores the latest start (boot) of each peer that this node knows, in the background.

With this record, the node recognises a peer that runs on an older copy of its data directory
(`transport/rollback_detection`).

A peer on a copy that is not confirmed yet has two starts in the record. `known` has the start of the copy, and
`took_part` has the last start of the original, which is still accepted. Removing the second one refuses the original.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from raft_engine.common.threads import in_thread
from raft_engine.errors import RaftError
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.ids import Boot, PeerId

logger = logging.getLogger("raft_engine.node")

Run = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]


class KnownStarts:
    """Stores the known starts of peers (`boots`), with one writing task at a time.

    Args:
        run: Starts a task that its owner awaits at the end.
    """

    def __init__(self, data_dir: DataDir, run: Run) -> None:
        self._data_dir = data_dir
        self._run = run
        self._saving: asyncio.Task[None] | None = None
        known = data_dir.identity.known
        self.boots = Boots(
            mine=lambda: data_dir.identity.boots,
            known={item.peer: item.boot for item in known},
            changed=self._start_saving,
            addresses={item.peer: item.address for item in known if item.address},
            took_part={item.peer: item.took_part for item in known if item.took_part is not None},
        )

    async def let_take_part(self, peer: PeerId, start: Boot) -> bool:
        """Record that `peer`, which runs on a copy of its data directory, takes part with this start.

        The original directory is then outdated, so this node must refuse it, even after its own restart.

        Returns:
            True if that refusal is stored durably. Also True if `start` is not the start of the peer that this
            node knows, because no refusal is recorded in that case.
        """
        self.boots.takes_part(peer, start)
        await asyncio.wait([self._start_saving()])
        if self.boots.known.get(peer) != start:
            return True
        # `took_part` names the earlier start that is still accepted, so the refusal is stored once it is None.
        stored = self._data_dir.identity.known
        return any(item.peer == peer and item.boot == start and item.took_part is None for item in stored)

    def _start_saving(self) -> asyncio.Task[None]:
        """Start the writing task unless it runs, and return it."""
        if self._saving is None or self._saving.done():
            self._saving = self._run(self._save())
        return self._saving

    async def _save(self) -> None:
        """Store the known starts, and repeat that until no new starts have arrived during the write."""
        stored: tuple[object, ...] = ()
        while True:
            known = self.boots.known
            addresses = dict(self.boots.addresses)
            took_part = self.boots.took_part
            if stored == (known, addresses, took_part):
                return
            stored = (known, addresses, took_part)
            try:
                await in_thread(self._data_dir.keep_known_boots, known, addresses, took_part)
            except RaftError as error:
                logger.warning("the record of the peers' restarts could not be saved: %s", error)
                return
