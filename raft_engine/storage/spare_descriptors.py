"""File descriptors reserved for the log, in case the process has none left.

An engine stops if it cannot open its next segment. The service around the engine may use up all
descriptors for a moment. So some descriptors are kept open here, and one of them is released for
each file that could not be opened otherwise.
Source: servers use the same method to accept connections: libev's manual, "The special problem of
accept()ing when you can't".
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

COUNT: Final = 8
"""The number of reserved descriptors. Beginning a segment while the previous index and a snapshot
are being written needs five open files and directories at once.
"""
OF_A_DATABASE: Final = 3
"""The descriptors that one SQLite database needs: for its file, its write-ahead log and the log's
index.
"""
_NONE_LEFT: Final = (errno.EMFILE, errno.ENFILE)


class SystemCalls(Protocol):
    """The functions of `os` that are used here."""

    def open(self, path: str | Path, flags: int, mode: int = ..., /) -> int: ...
    def close(self, fd: int, /) -> None: ...
    def dup2(self, fd: int, fd2: int, /, inheritable: bool = ...) -> int: ...


class SpareDescriptors:
    """Reserved open descriptors. Thread-safe."""

    def __init__(self, system: SystemCalls = os) -> None:
        self.wanted = 0
        self._system = system
        self._held: list[int] = []
        self._null: int | None = None
        """An open `/dev/null` that is never released, for `close` to duplicate."""

    def __len__(self) -> int:
        return len(self._held)

    def keep(self, count: int = COUNT) -> None:
        """Reserve `count` descriptors from now on, or as many as are available."""
        if self._null is None:
            self._null = self._open_null()
        self.wanted = count
        self.refill()

    def refill(self) -> None:
        """Reserve the released descriptors again, if the process has free descriptors."""
        if len(self._held) < self.wanted:
            with suppress(OSError):
                while len(self._held) < self.wanted:
                    self._held.append(self._open_null())

    def open(self, path: Path, flags: int, mode: int = 0) -> int:
        """Call `os.open`, and release a reserved descriptor if the process has no free descriptor.
        Another thread may take the released descriptor first, so all reserved descriptors are
        tried.
        """
        while True:
            try:
                return self._system.open(path, flags, mode)
            except OSError as error:
                if error.errno not in _NONE_LEFT or not self._give_up():
                    raise

    def close(self, descriptor: int) -> None:
        """Close a file. If the reserve is not full, keep the file's descriptor for the reserve.

        After `os.close`, another thread could take the free descriptor first. `dup2` closes the file and
        points its descriptor to `/dev/null` in one step.
        """
        if len(self._held) < self.wanted and self._null is not None:
            with suppress(OSError):  # `dup2` refuses a descriptor above a limit that was lowered meanwhile
                self._system.dup2(self._null, descriptor, inheritable=False)
                self._held.append(descriptor)
                return
        self._system.close(descriptor)

    @contextmanager
    def lent(self, count: int = OF_A_DATABASE) -> Iterator[None]:
        """Release `count` descriptors for code that opens files itself."""
        for _ in range(count):
            self._give_up()
        try:
            yield
        finally:
            self.refill()

    def _give_up(self) -> bool:
        """Release one reserved descriptor. Return False if none is left."""
        try:
            self._system.close(self._held.pop())
        except IndexError:
            return False
        return True

    def _open_null(self) -> int:
        return self._system.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)


SPARES: Final = SpareDescriptors()
"""Shared by all nodes in the process."""
