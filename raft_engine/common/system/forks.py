"""What a forked child must not share with its parent.

A child that outlives its parent would keep the data directory locked and the ports bound, and peers
would not learn that their connections are closed. If a child used its parent's session or name, the
child's writes would be mistaken for retries.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

_files: dict[int, os.stat_result] = {}
"""The file of each descriptor. No item is ever removed, because a reused descriptor is recognised
by its different file.
"""
_ancestors: list[int] = []
"""The length of this list distinguishes this process from an ancestor that had the same process id."""


class PerProcess[T]:
    """A value that each process creates at its first use."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[tuple[int, int], T] = {}
        """Values inherited through a fork are never dropped, because their finalizers would close
        the parent's sockets.
        """

    def get(self) -> T:
        process = os.getpid(), len(_ancestors)
        if process in self._values:
            return self._values[process]
        return self._values.setdefault(process, self._create())


def close_in_children(descriptor: int) -> None:
    """Close this open file in every child that is forked from now on."""
    with suppress(OSError):  # a connection may be closed before it is set up
        _files[descriptor] = os.fstat(descriptor)


def _close_inherited() -> None:
    """Replace the inherited files by /dev/null. The descriptors stay in use, because the objects
    that own them still exist and will close them.
    """
    if not _files:
        return
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor, file in _files.items():
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), file):
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)
    _files.clear()


os.register_at_fork(after_in_child=_close_inherited)
os.register_at_fork(after_in_child=lambda: _ancestors.append(os.getppid()))
