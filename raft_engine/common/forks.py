"""Descriptors that a forked child must not keep: the lock of a data directory, and sockets.

A child that outlives its parent would keep the directory locked and the ports bound, and peers
would not learn that their connections have ended.
"""

from __future__ import annotations

import os
from contextlib import suppress

_files: dict[int, os.stat_result] = {}
"""Descriptor -> its file. Nothing is removed: a number that was reused stands for another file."""


def close_in_children(descriptor: int) -> None:
    """Close this open file in every child that is forked from now on."""
    with suppress(OSError):  # a connection may be closed before it is set up
        _files[descriptor] = os.fstat(descriptor)


def _close_inherited() -> None:
    """Replace the files by /dev/null. The numbers stay taken, as the objects that own them are
    still there and close them later.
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
