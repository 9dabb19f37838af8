"""The backup that a node creates and keeps for download, one at a time.

The backup is created in the background, so the request may time out first. The client then finds
the backup by its id. A backup is kept until it has been unused for a while, or its engine stops. A
new backup replaces the old backup as soon as the old backup is not being read.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Final

from raft_engine.api.backup import PIECE_BYTES, Backup
from raft_engine.api.backup_stream import PART_BYTES, BackupStream
from raft_engine.common.system.threads import in_thread
from raft_engine.management.protocol.problems import ProblemError

KEPT_S: Final = 600.0
"""How long a backup is kept after the last request for it."""
RESUMED_WITHIN_S: Final = 30.0
"""An interrupted download can be resumed within this time. Only afterwards may a new backup replace
the interrupted backup.
"""

Make = Callable[[str], Coroutine[None, None, Backup | BackupStream]]
"""Creates a backup with this id."""


class KeptBackup:
    """One backup, from the first request for it.

    A download names a range of byte offsets. The range is read in *parts*, each in a thread, and a part is sent in
    *pieces*, between which other tasks can run.
    """

    def __init__(self, make: Make) -> None:
        self.id: Final = secrets.token_hex(8)
        self._making = asyncio.create_task(make(self.id), name="backup")
        self._making.add_done_callback(self._on_made)
        self._readers = 0
        self._used_at = asyncio.get_running_loop().time()

    async def ready(self, wait_s: float) -> Backup | BackupStream | None:
        """Return the backup, or None if it is not finished when the wait is over.

        Raises:
            RaftError: The backup could not be created.
            ProblemError: The backup was deleted before it was finished (`backup_not_found`).
        """
        self._touch()
        await asyncio.wait((self._making,), timeout=wait_s)
        self._touch()
        if self._making.cancelled():
            raise ProblemError("backup_not_found", "the backup was deleted before it was finished", hint="create a new one")
        return self._making.result() if self._making.done() else None

    @property
    def has_failed(self) -> bool:
        """Whether the creation of the backup failed. `ready` raises the reason."""
        return self._making.done() and not self._making.cancelled() and self._making.exception() is not None

    @property
    def is_over(self) -> bool:
        """Whether the backup can no longer be read."""
        if not self._making.done():
            return False
        return self._making.cancelled() or self.has_failed or self._making.result().is_closed

    @property
    def idle_s(self) -> float:
        """The time since the last request for the backup, or 0 while the backup is being created or
        read.
        """
        is_used = self._readers or not self._making.done()
        return 0.0 if is_used else asyncio.get_running_loop().time() - self._used_at

    async def part(self, wanted: range) -> bytes:
        """Return the beginning of a range, or no bytes at the end of the backup.

        Raises:
            StorageError: The backup was deleted meanwhile.
        """
        with self._in_use():
            return await in_thread(self._making.result().read, wanted.start, min(len(wanted), PART_BYTES))

    async def read(self, wanted: range, first_part: bytes = b"") -> AsyncIterator[bytes]:
        """Yield a range in pieces, with the same errors as `part`. `first_part` is the result of `part`
        for this range, if known.
        """
        with self._in_use():
            unsent = wanted
            while unsent:
                data = first_part or await self.part(unsent)
                first_part = b""  # it serves only the first turn
                if not data:
                    break  # the backup ends before the range does
                for offset in range(0, len(data), PIECE_BYTES):
                    yield data[offset : offset + PIECE_BYTES]
                    await asyncio.sleep(0)
                unsent = unsent[len(data) :]

    @contextmanager
    def _in_use(self) -> Iterator[None]:
        self._readers += 1
        try:
            yield
        finally:
            self._readers -= 1
            self._touch()

    async def discard(self) -> None:
        self._making.cancel()
        await asyncio.wait((self._making,))
        if not self.is_over:  # the backup was finished before it could be cancelled, and is still open
            await in_thread(self._making.result().close)

    def _touch(self) -> None:
        self._used_at = asyncio.get_running_loop().time()

    def _on_made(self, making: asyncio.Task[Backup | BackupStream]) -> None:
        self._touch()
        if not making.cancelled():
            # `ready` reports the error. This line prevents a warning if `ready` is never called.
            making.exception()


class KeptBackups:
    """Keeps a node's backups, one at a time. Used on the event loop."""

    def __init__(self) -> None:
        self._kept: KeptBackup | None = None
        self._expiring: asyncio.Task[None] | None = None

    async def begin(self, make: Make) -> KeptBackup:
        """Begin to create a backup.

        Raises:
            ProblemError: Another backup is being created or read (`busy`).
        """
        before = self._kept
        if before is not None and not before.is_over and before.idle_s < RESUMED_WITHIN_S:
            hint = f"ask another node, or try again {RESUMED_WITHIN_S:.0f} s after the last request for that backup"
            raise ProblemError("busy", f"backup {before.id} is being created or read", hint=hint)
        self._kept = kept = KeptBackup(make)
        if self._expiring is None:
            self._expiring = asyncio.create_task(self._expire_idle(), name="backups")
        if before is not None:
            await before.discard()
        return kept

    def find(self, backup_id: str) -> KeptBackup:
        """Return the backup with this id. A failed backup is returned too, so that `ready` can raise its error.

        Raises:
            ProblemError: There is no such backup (`backup_not_found`).
        """
        kept = self._kept
        if kept is None or kept.id != backup_id or (kept.is_over and not kept.has_failed):
            raise ProblemError(
                "backup_not_found", "this node has no such backup, or has deleted it", hint="create a new one"
            )
        return kept

    async def drop(self, backup_id: str) -> bool:
        """Delete a backup. Return whether it existed."""
        kept = self._kept
        if kept is None or kept.id != backup_id:
            return False
        self._kept = None
        await kept.discard()
        return True

    async def close(self) -> None:
        """Delete the backup, as the endpoint stops."""
        if self._expiring is not None:
            self._expiring.cancel()
        if self._kept is not None:
            await self._kept.discard()
            self._kept = None

    async def _expire_idle(self) -> None:
        """Delete a backup that was unused for too long."""
        while True:
            kept = self._kept
            if kept is None or kept.idle_s >= KEPT_S:
                break
            await asyncio.sleep(max(1.0, KEPT_S - kept.idle_s))
        self._expiring = None
        if kept is not None:
            await self.drop(kept.id)
