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
from typing import Any, NamedTuple

from raft_engine.common.system.threads import in_thread
from raft_engine.errors import RaftError
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.ids import Boot, PeerId

logger = logging.getLogger("raft_engine.node")

Run = Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]


class _Record(NamedTuple):
    """A copy of what `Boots` knows at one moment."""

    known: dict[PeerId, Boot]
    addresses: dict[PeerId, str]
    took_part: dict[PeerId, Boot]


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
            changed=self.save,
            addresses={item.peer: item.address for item in known if item.address},
            took_part={item.peer: item.took_part for item in known if item.took_part is not None},
            synced=data_dir.identity.synced,
        )

    async def let_take_part(self, peer: PeerId, start: Boot) -> bool:
        """Record that `peer`, which runs on a copy of its data directory, takes part with this start.

        The original directory is then outdated, so this node must refuse it, even after its own restart.

        Returns:
            Whether nothing remains to be stored, so that the peer may be answered.
        """
        self.boots.takes_part(peer, start)
        await asyncio.wait([self.save()])
        if self.boots.known.get(peer) != start:
            return True  # `takes_part` records nothing for a start other than the known one
        return self._is_refusal_of_original_stored(peer, start)

    def _is_refusal_of_original_stored(self, peer: PeerId, start_of_copy: Boot) -> bool:
        """Return whether the record on disk has the start of the copy, and no start of the original beside it."""
        for stored in self._data_dir.identity.known:
            if stored.peer == peer and stored.boot == start_of_copy:
                start_of_original = stored.took_part
                return start_of_original is None
        return False

    def save(self) -> asyncio.Task[None]:
        """Start the writing task unless it runs, and return it."""
        if self._saving is None or self._saving.done():
            self._saving = self._run(self._save())
        return self._saving

    async def _save(self) -> None:
        """Store the known starts with the reports of progress, and repeat that until no new starts have arrived during the write."""
        stored: _Record | None = None
        while (record := self._copy_record()) != stored:
            try:
                await in_thread(self._data_dir.check_in_place)  # another directory must not get this node's identity
                await in_thread(
                    self._data_dir.keep_known_boots, record.known, record.addresses, record.took_part, self.boots.synced
                )
            except RaftError as error:
                logger.warning("the record of the peers' restarts could not be saved: %s", error)
                return
            stored = record

    def _copy_record(self) -> _Record:
        return _Record(dict(self.boots.known), dict(self.boots.addresses), dict(self.boots.took_part))
