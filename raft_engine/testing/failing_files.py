"""A simulated disk on which one call fails, in each way in which a disk call can fail.

    not done    nothing happened; after a failed sync the kernel marks the file's pages clean (fsyncgate, 2018)
    half done   the first half of a write, or of the data of a sync, is on the disk
    done        the call took effect, but reported a failure

The kinds of failing syncs are those of Rebello et al., "Can Applications Recover from fsync
Failures?" (ATC 2020).
"""

from __future__ import annotations

import enum
import errno
import os
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

from raft_engine.testing.sim.disk import SimDisk, SimFiles

_SYNCS = {"fsync", "fdatasync", "fsync_dir"}
_CHANGES = _SYNCS | {"pwrite", "cut", "rename", "unlink", "mkdir", "rmdir"}


class Extent(enum.Enum):
    """How much of the failing call took effect."""

    NOT_DONE = "not done"
    HALF_DONE = "half done"
    DONE = "done"

    def applies_to(self, call: str) -> bool:
        """Return whether a call can fail to this extent. Otherwise it fails as "not done"."""
        if self is Extent.HALF_DONE:
            return call in _SYNCS or call == "pwrite"
        return self is Extent.NOT_DONE or call in _CHANGES


class FailingFiles(SimFiles):
    """The disk as one process sees it. Call number `fatal` (from 1) fails with `error`. Every other
    call works.
    After the failure, `failed` names the call: ("fdatasync", path).
    """

    def __init__(
        self,
        disk: SimDisk,
        fatal: int | None = None,
        error: int = errno.EIO,
        extent: Extent = Extent.NOT_DONE,
        dice: random.Random | None = None,
    ) -> None:
        super().__init__(disk, before=self._count_or_fail, dice=dice)
        self.calls = 0
        self.fatal = fatal
        self.failed: tuple[str, Path] | None = None
        self._error = error
        self._extent = extent

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> None:
        write = partial(super().pwrite, descriptor, offset=offset)
        self._attempt(partial(write, data), half=partial(write, data[: len(data) // 2]))

    def cut(self, descriptor: int, size: int) -> None:
        self._attempt(partial(super().cut, descriptor, size))

    def rename(self, source: Path, target: Path) -> None:
        self._attempt(partial(super().rename, source, target))

    def unlink(self, path: Path) -> None:
        self._attempt(partial(super().unlink, path))

    def mkdir(self, path: Path) -> None:
        self._attempt(partial(super().mkdir, path))

    def rmdir(self, path: Path) -> None:
        self._attempt(partial(super().rmdir, path))

    def _attempt(self, call: Callable[[], None], half: Callable[[], None] | None = None) -> None:
        """Make a call that may be the failing one. Without `half`, it takes effect completely or not at all."""
        is_fatal = self._is_next_call_fatal()
        try:
            call()
        except OSError:
            # The fatal call has failed before it had any effect. Later calls work, so a second one adds the effect.
            if is_fatal and self._extent is Extent.DONE:
                call()
            elif is_fatal and self._extent is Extent.HALF_DONE and half is not None:
                half()
            raise

    def _sync(self, name: str, node: int, path: Path) -> None:
        """Sync a file or directory. A failing sync drops a file's pending changes, so its surviving part comes first."""
        if self._is_next_call_fatal() and self._extent is not Extent.NOT_DONE:
            divisor = 2 if self._extent is Extent.HALF_DONE else 1  # half of the pending changes, or all
            self.disk.sync_partly(node, divisor)
        super()._sync(name, node, path)

    def _is_next_call_fatal(self) -> bool:
        return self._is_process_alive() and self.failed is None and self.calls + 1 == self.fatal

    def _count_or_fail(self, name: str, path: Path) -> None:
        """Count a call before it has any effect, and raise if it is the fatal one."""
        if self.failed is not None:
            return
        self.calls += 1
        if self.calls == self.fatal:
            self.failed = name, path
            raise OSError(self._error, os.strerror(self._error), str(path))
