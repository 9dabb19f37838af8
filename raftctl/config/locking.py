"""Lets one command at a time read, change and replace a file."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path


@contextmanager
def exclusive(path: str | Path) -> Iterator[None]:
    """Wait for other processes and threads that edit a file, and keep them out. Not reentrant.

    The lock is on the file's directory, as the file itself is replaced. Where there is no such lock
    the edit goes ahead, and reports its own errors.
    """
    folder = Path(os.path.realpath(path)).parent
    with ExitStack() as held:
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            held.callback(os.close, handle)
            fcntl.flock(handle, fcntl.LOCK_EX)
        yield
