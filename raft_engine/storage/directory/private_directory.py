"""Creates a data directory and restricts it to its owner.

Other programs set permissions on the directory, too: systemd creates a `StateDirectory=` with mode
0755, and the kubelet sets the group's bits at each mount of a volume with an `fsGroup`. The node
removes those permissions again, but only if the directory is empty or contains the data of a node:
`data_dir = "/srv/www"` must not lock other users out.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
from pathlib import Path
from shlex import quote
from typing import Final

from raft_engine.errors import WrongDirectory
from raft_engine.storage.directory.audit_file import is_audit_file
from raft_engine.storage.files import Files
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.identity import LOCK_NAME

_GROUP_AND_OTHER_BITS: Final = 0o077
_FIRST_START_FILES: Final = {LOCK_NAME, HARD_STATE_NAME, f"{HARD_STATE_NAME}.tmp", f"{IDENTITY_NAME}.tmp"}
"""Files left by an interrupted first start, before there is an identity."""
_NOT_MADE_BY_US: Final = {errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL, errno.ENOTSUP}
"""The errors from syncing a directory that is unreadable, or whose file system is read-only. The node cannot
have created such a directory, so it needs no sync.
"""
_logger = logging.getLogger("raft_engine.storage")


def prepare_directory(directory: Path, files: Files) -> None:
    """Create `directory` for its owner alone, or restrict it to its owner.

    Raises:
        WrongDirectory: The path is not a directory, has another owner, or its mode cannot be
            changed.
    """
    if not files.exists(directory):
        files.make_parents(directory)
        files.mkdir(directory)
    if not files.exists(directory / IDENTITY_NAME):
        _make_name_durable(directory, files)
    mode = check_private(directory, files)
    if mode & _GROUP_AND_OTHER_BITS:
        try:
            files.set_mode(directory, mode & ~_GROUP_AND_OTHER_BITS)
        except PermissionError as error:
            raise _open_to_others(directory, mode) from error
        if files.owner_and_mode(directory)[1] & _GROUP_AND_OTHER_BITS:  # a file system without owners and modes
            raise _open_to_others(directory, mode)
        _logger.warning(
            "other users could access the data directory (mode %04o): their access was removed (%s)", mode, directory
        )


def check_private(directory: Path, files: Files) -> int:
    """Check that a directory belongs to this user alone, or can be restricted to this user; return
    its mode.

    Raises:
        WrongDirectory: The path is not a directory, has another owner, or is open to others and has
            other files.
        OSError: The path does not exist.
    """
    owner, mode = files.owner_and_mode(directory)
    if not stat.S_ISDIR(mode):
        raise WrongDirectory("the data directory is not a directory", path=str(directory), hint="correct its path")
    if owner != os.geteuid():
        raise WrongDirectory(
            f"the data directory belongs to user {owner}, this process runs as user {os.geteuid()}",
            path=str(directory),
            hint=f"run this command as the owner: sudo -u '#{owner}' …; if no service of that user needs the directory: "
            f"chown -R {os.geteuid()} {quote(str(directory))}; if it is the root of a volume, "
            "use a new directory inside it",
        )
    names = {name for name in files.names(directory) if not is_audit_file(name)} - {"lost+found"}
    is_ours = files.exists(directory / IDENTITY_NAME) or names <= _FIRST_START_FILES
    if mode & _GROUP_AND_OTHER_BITS and not is_ours:
        raise _open_to_others(directory, mode)
    return stat.S_IMODE(mode)


def _open_to_others(directory: Path, mode: int) -> WrongDirectory:
    message = f"other users can access the data directory (mode {stat.S_IMODE(mode):04o})"
    return WrongDirectory(message, path=str(directory), hint=f"chmod 700 {quote(str(directory))}")


def _make_name_durable(directory: Path, files: Files) -> None:
    """Sync all parents of a directory, as it is unknown which of them were created just now."""
    for parent in directory.absolute().parents:
        try:
            files.fsync_dir(parent)
        except OSError as error:
            if error.errno in _NOT_MADE_BY_US:
                return
            raise
