"""Measures the space that this process may use in a directory: that of the file system, or less under a quota.

    limit                         source
    the file system               statvfs(3)
    a project of ext4 or XFS      statvfs(3) too, which reports the project's figures for its directories
    a subvolume of btrfs          /sys/fs/btrfs/UUID/qgroups, since Linux 5.9
    the process's user or group   quotactl_fd(2), since Linux 5.14

None of these needs a privilege. A quota that cannot be read counts as no quota.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

_BTRFS: Final = Path("/sys/fs/btrfs")
_MOUNTS: Final = Path("/proc/self/mountinfo")

_BTRFS_IOC_FS_INFO: Final = 0x8400941F
_BTRFS_IOC_INO_LOOKUP: Final = 0xD0009412
_BTRFS_IOC_START_SYNC: Final = 0x80089418
_SUBVOLUME_ROOT_INODE: Final = 256
_QGROUP_LIMITS: Final = {1: "referenced", 2: "exclusive"}
"""What each bit of a qgroup's `limit_flags` limits."""
_PENDING_SHARE_MAX: Final = 1 / 8

_SYS_QUOTACTL_FD: Final = 443
_Q_GETQUOTA: Final = 0x800007
_USER: Final = 0
_GROUP: Final = 1
_ENFORCING_OPTIONS: Final = {_USER: {"quota", "usrquota", "usrjquota"}, _GROUP: {"grpquota", "grpjquota"}}
_DQBLK: Final = struct.Struct("=3Q48x")
"""The hard and the soft limit in KiB, and the bytes in use, at the start of the kernel's `if_dqblk`."""


class DiskSpace(NamedTuple):
    """The size of a file system or a quota, how much of it is in use, and how much an ordinary user can still write."""

    total_bytes: int
    used_bytes: int
    free_bytes: int


class _Quotas(NamedTuple):
    """Where a file system or subvolume may have quotas.

    Attributes:
        qgroup: The subvolume's directory in sysfs, which exists while quotas are enabled. None for other file systems.
        kinds: Which of `_USER` and `_GROUP` the mount enforces.
    """

    qgroup: Path | None
    kinds: tuple[int, ...]


_known_quotas: Final[dict[tuple[int, int], _Quotas]] = {}


def disk_space(directory: Path) -> DiskSpace:
    """Return the figures of the limit that leaves the least free space in `directory`.

    Raises:
        OSError: The file system cannot be measured.
    """
    disk = os.statvfs(directory)
    unit = disk.f_frsize
    limits = [DiskSpace(disk.f_blocks * unit, (disk.f_blocks - disk.f_bfree) * unit, disk.f_bavail * unit)]
    if sys.platform == "linux":
        with suppress(OSError, ValueError):
            quotas = _quotas_of(directory, disk.f_fsid)
            if quotas.qgroup is not None:
                limits += _subvolume_limits(directory, quotas.qgroup)
            for kind in quotas.kinds:
                limits += _owner_limits(directory, kind)
    return min(limits, key=lambda limit: limit.free_bytes)


def _limit(total_bytes: int, used_bytes: int) -> DiskSpace:
    return DiskSpace(total_bytes, used_bytes, max(0, total_bytes - used_bytes))


@contextmanager
def _opened(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _quotas_of(directory: Path, file_system_id: int) -> _Quotas:
    device = directory.stat().st_dev
    key = (device, file_system_id)
    if key not in _known_quotas:
        qgroup = _find_qgroup(directory)
        _known_quotas[key] = _Quotas(qgroup, () if qgroup else _enforced_kinds(device))
    return _known_quotas[key]


# -- btrfs -----------------------------------------------------------------------------------------


def _find_qgroup(directory: Path) -> Path | None:
    info = bytearray(1024)
    lookup = bytearray(struct.pack("=2Q4080x", 0, _SUBVOLUME_ROOT_INODE))
    with _opened(directory) as descriptor:
        try:
            fcntl.ioctl(descriptor, _BTRFS_IOC_FS_INFO, info)
            fcntl.ioctl(descriptor, _BTRFS_IOC_INO_LOOKUP, lookup)
        except OSError:  # another file system
            return None
    (subvolume,) = struct.unpack_from("=Q", lookup)
    return _BTRFS / str(uuid.UUID(bytes=bytes(info[16:32]))) / "qgroups" / f"0_{subvolume}"


def _subvolume_limits(directory: Path, qgroup: Path) -> list[DiskSpace]:
    """Return the limits of a subvolume.

    Until its next commit, which may be 30 s away, btrfs charges an overwritten block twice, and a deleted one still. So
    if the pending bytes distort the result, a commit is begun, and a later measurement is exact.
    """

    def read(name: str) -> int:
        return int((qgroup / name).read_bytes())

    flags = read("limit_flags")
    limited = [name for bit, name in _QGROUP_LIMITS.items() if flags & bit]
    if not limited:
        return []
    pending_bytes = read("rsv_data") + read("rsv_meta_pertrans") + read("rsv_meta_prealloc")
    limits = [_limit(read(f"max_{name}"), read(name) + pending_bytes) for name in limited]
    if any(pending_bytes > _PENDING_SHARE_MAX * limit.free_bytes for limit in limits):
        with suppress(OSError), _opened(directory) as descriptor:
            fcntl.ioctl(descriptor, _BTRFS_IOC_START_SYNC, bytes(8))
    return limits


# -- users and groups ------------------------------------------------------------------------------


def _enforced_kinds(device: int) -> tuple[int, ...]:
    """Return the kinds of quota that the options of a mount enforce.

    Without such an option, the kernel may report limits that bind nobody. Besides, a filter of system calls may kill a
    process for asking, so only a node that has a quota asks.
    """
    wanted = f"{os.major(device)}:{os.minor(device)}"
    mounts = [line.split() for line in os.fsdecode(_MOUNTS.read_bytes()).split("\n")]
    options = {option.partition("=")[0] for fields in mounts if fields[2:3] == [wanted] for option in fields[-1].split(",")}
    return tuple(kind for kind, names in _ENFORCING_OPTIONS.items() if names & options)


def _owner_limits(directory: Path, kind: int) -> list[DiskSpace]:
    """Return the limits of this process's user or group. A soft limit counts, as it binds when its grace period ends."""
    owner = os.geteuid() if kind == _USER else os.getegid()
    if owner == 0:  # root has no quota, and XFS keeps the defaults for everyone else under this id
        return []
    hard_kib, soft_kib, used_bytes = _DQBLK.unpack(_get_quota(directory, kind, owner))
    return [_limit(1024 * kib, used_bytes) for kib in (hard_kib, soft_kib) if kib]


def _get_quota(directory: Path, kind: int, owner: int) -> bytes:
    """Return the kernel's `if_dqblk`. It is all zeros, which means no limit, if the kernel refuses."""
    reply = ctypes.create_string_buffer(_DQBLK.size)
    with _opened(directory) as descriptor:
        numbers = (_SYS_QUOTACTL_FD, descriptor, _Q_GETQUOTA << 8 | kind, owner)
        ctypes.CDLL(None).syscall(*map(ctypes.c_ulong, numbers), reply)
    return reply.raw
