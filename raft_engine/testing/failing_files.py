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
        # `SimFiles` runs `_count_or_fail` before each call, so a failing call would have no effect by itself.
        # Each method that changes the disk therefore first stores its effect in `_do_anyway`, which
        # `_count_or_fail` carries out before it raises.
        super().__init__(disk, self._count_or_fail, dice)
        self.calls = 0
        self.fatal = fatal
        self.failed: tuple[str, Path] | None = None
        self._error = error
        self._extent = extent
        self._do_anyway: Callable[[], None] | None = None
        """The part of the current call that takes effect even if the call fails."""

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
        self._do_anyway = {Extent.DONE: call, Extent.HALF_DONE: half}.get(self._extent)
        call()

    def _sync(self, name: str, node: int, path: Path) -> None:
        self._do_anyway = partial(self._sync_to_extent, node)
        super()._sync(name, node, path)

    def _count_or_fail(self, name: str, path: Path) -> None:
        """Count a call before it happens. If it is the fatal one, do its surviving part and raise."""
        if self.failed is not None:
            return
        self.calls += 1
        if self.calls != self.fatal:
            return
        self.failed = name, path
        if name in _CHANGES and self._do_anyway is not None:
            self._do_anyway()  # this may repeat the call, which now passes because `failed` is set
        raise OSError(self._error, os.strerror(self._error), str(path))

    def _sync_to_extent(self, node: int) -> None:
        """Write the part that reaches the disk, before the failed sync drops the rest."""
        if self._extent is not Extent.NOT_DONE:
            divisor = 2 if self._extent is Extent.HALF_DONE else 1  # half of the pending changes, or all
            self.disk.sync_partly(node, divisor)
