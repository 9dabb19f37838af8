"""The file descriptors of one simulated process.

The stores reserve some descriptors, with the same code as in a real node
(`storage/spare_descriptors`). The rest of the process, such as the service around an engine, may
take all other descriptors for a while. Existing connections then stay, but no new connection can be
made. The log and the snapshots must keep working.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Final

from raft_engine.storage.spare_descriptors import SpareDescriptors

LIMIT: Final = 64
FIRST: Final = 3
"""The first three are standard input, output and error."""


class Descriptors:
    """The table of open files of a process, with the system calls that change it."""

    def __init__(self) -> None:
        self.spares = SpareDescriptors(self)
        self._open: set[int] = set()
        self._taken: set[int] = set()
        """The descriptors that the rest of the process holds."""

    @property
    def are_used_up(self) -> bool:
        return self._lowest() is None

    def take_all(self) -> None:
        """Let the rest of the process take every free descriptor."""
        while (descriptor := self._lowest()) is not None:
            self._taken.add(descriptor)

    def give_back(self) -> None:
        """Close everything that the rest of the process has opened."""
        self._taken.clear()

    def open(self, path: str | Path, flags: int, mode: int = 0) -> int:  # noqa: ARG002 (as `os.open`)
        descriptor = self._lowest()
        if descriptor is None:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), str(path))
        self._open.add(descriptor)
        return descriptor

    def close(self, descriptor: int) -> None:
        self._open.remove(descriptor)

    def dup2(self, source: int, target: int, inheritable: bool = True) -> int:  # noqa: ARG002 (as `os.dup2`)
        assert {source, target} <= self._open
        return target

    def _lowest(self) -> int | None:
        used = self._open | self._taken
        return next((number for number in range(FIRST, LIMIT) if number not in used), None)
