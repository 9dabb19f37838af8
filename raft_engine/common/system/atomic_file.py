"""Writes a file so that it is never incomplete under its name, whenever the process or the machine stops.

The content goes to a *draft* beside the file, which gets the file's name once it is on the disk.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from raft_engine.common.system.durable import keep_attributes, sync, sync_directory

_WITHOUT_HARD_LINKS: Final = frozenset({errno.EPERM, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK})
"""The errors of file systems without hard links."""


class NotDurableError(OSError):
    """The file is in place, but its directory could not be synced, so a power failure may undo that."""


@contextmanager
def atomic_file(
    path: Path,
    mode: int = 0o600,
    *,
    replaces: bool = True,
    inherit: Callable[[int, Path], object] = keep_attributes,
    writer: str = "",
) -> Iterator[BinaryIO]:
    """Yield a draft, which becomes `path` if the block ends without an error, and is removed otherwise.

    Args:
        mode: The mode of a file that does not exist yet.
        replaces: Whether an existing file is replaced.
        inherit: Gives the open draft the attributes of the file that it replaces.
        writer: The part of the draft's name that tells concurrent writers apart. It is the thread's id by default.

    Raises:
        FileExistsError: The file exists, and `replaces` is false.
        NotDurableError: The directory cannot be synced.
        OSError: The file was not written.
    """
    draft = path.with_name(f".{path.name}.{writer or threading.get_native_id()}.part")
    draft.unlink(missing_ok=True)  # a killed writer may have left it
    try:
        with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            yield file
            inherit(file.fileno(), path)
            file.flush()
            sync(file.fileno())
        rename_durably(draft, path, replaces=replaces)
    finally:
        with suppress(OSError):
            draft.unlink()


def rename_durably(draft: Path, path: Path, *, replaces: bool = True) -> None:
    """Give a complete draft its final name. The errors are those of `atomic_file`."""
    if replaces:
        draft.replace(path)
    else:
        _rename_if_free(draft, path)
    try:
        sync_directory(path.parent)
    except OSError as error:
        raise NotDurableError(error.errno, error.strerror, error.filename) from error


def _rename_if_free(draft: Path, path: Path) -> None:
    try:
        os.link(draft, path)  # unlike a rename, this fails if the name is taken
    except OSError as error:
        if error.errno not in _WITHOUT_HARD_LINKS:
            raise
        if os.path.lexists(path):
            raise FileExistsError(errno.EEXIST, "exists", str(path)) from error
        draft.replace(path)
    else:
        draft.unlink()
