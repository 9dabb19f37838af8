"""Read-only checks of files that may be in use: which process has a directory open, and whether its
files change.

No lock is taken, and no file is created or written.
Source: proc(5), `/proc/locks` and `/proc/pid/mountinfo`.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.storage.identity import LOCK_NAME

ATTEMPTS_MAX: Final = 5
"""How often a file is read before it counts as damaged. A write in progress is finished after a
moment, whereas damage remains until the last attempt.
"""
_LOCKS: Final = Path("/proc/locks")
_MOUNTS: Final = Path("/proc/self/mountinfo")

Fingerprint = tuple[tuple[str, int, int], ...]
Progress = Callable[[int, str], None]
"""Called with the number of bytes verified since the last call, and the file name."""


def holder_of(directory: Path, locks: Path = _LOCKS) -> int | None:
    """Return the process that has a data directory open, or None. No lock is taken, so a node may
    start meanwhile.
    """
    try:
        wanted = _as_in_locks(directory / LOCK_NAME)
        lines = locks.read_text("ascii").splitlines()
    except OSError:
        return None
    for line in lines:
        # 1: FLOCK  ADVISORY  WRITE 4711 fe:00:1234 0 EOF
        fields = line.split()
        if len(fields) >= 6 and fields[1] == "FLOCK" and fields[5] == wanted:
            return int(fields[4])
    return None


def _as_in_locks(path: Path) -> str:
    """Return the file as `/proc/locks` identifies it: device and inode, as inode numbers are unique
    only on one device.

    `/proc/locks` names the device of the file system. btrfs and overlayfs report a different device
    for their files, so the device is read from the mount table.
    """
    descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
    try:
        status = os.fstat(descriptor)
        fields = dict(line.split(":", 1) for line in Path(f"/proc/self/fdinfo/{descriptor}").read_text("ascii").splitlines())
    finally:
        os.close(descriptor)
    mount_id = fields.get("mnt_id", "").strip()
    major, minor = _device_of_mount(mount_id) or (os.major(status.st_dev), os.minor(status.st_dev))
    return f"{major:02x}:{minor:02x}:{status.st_ino}"


def _device_of_mount(mount_id: str) -> tuple[int, int] | None:
    """Return the major and minor number of a mount's device, or None if the mount table lacks the mount."""
    for line in _MOUNTS.read_text("utf-8", "replace").splitlines():
        # 36 35 98:0 /mnt1 /mnt2 rw,noatime - ext3 /dev/root rw
        listed_id, _parent, device, *_rest = line.split()
        if listed_id == mount_id:
            major, minor = map(int, device.split(":"))
            return major, minor
    return None


def fingerprint(path: Path) -> Fingerprint:
    """Return names, sizes and times below `path`, which change with every write."""
    found: list[tuple[str, int, int]] = []
    pending = [path]
    while pending:
        here = pending.pop()
        with suppress(FileNotFoundError):
            status = here.stat()
            found.append((str(here), status.st_size, status.st_mtime_ns))
            if here.is_dir():
                pending += (here / name for name in os.listdir(here))  # noqa: PTH208
    return tuple(sorted(found))
