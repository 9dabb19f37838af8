"""Finds out whether the data of a node with an empty data directory is somewhere else.

A path may lead to an empty directory without an error: after a link was changed by a release, if a
volume is not mounted, or if a name is misspelt. The node must not form a new cluster then. Each
case can be detected without any stored state:

    link changed    the same path below a sibling of the directory that the link leads to
    not mounted     a line in /etc/fstab whose mount point is on the path, and nothing is mounted there
    misspelt        another directory of the same node beside the empty one, except in a place like /tmp

For example, a release changes the link `current` from `releases/1` to `releases/2`. Then `current/data`
is empty, and the data is found in `releases/1/data`.

No file is written.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.errors import StorageError
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.ids import NodeId

_FSTAB: Final = Path("/etc/fstab")
_MOUNTS: Final = Path("/proc/self/mountinfo")
_SIBLINGS_MAX: Final = 1000
_ESCAPED_SPACE: Final = "\\040"
"""How fstab and the kernel's list of mounts write a space in a path."""


class _FstabEntry(NamedTuple):
    source: Path
    mount_point: Path
    options: list[str]


def holds_data(path: Path, cluster: str, node_id: NodeId) -> bool:
    """Return whether `path` is the data directory of this node and has been used in a cluster."""
    with suppress(StorageError, OSError):
        identity = load_identity(path, Files())
        if identity is not None and (identity.cluster, identity.node_id) == (cluster, node_id):
            return identity.log_created or identity.bootstrap_state is BootstrapState.STARTED
    return False


def data_elsewhere(path: Path, cluster: str, node_id: NodeId, fstab: Path = _FSTAB, *, is_member: bool = False) -> str:
    """Return a sentence that says where the data of a node with an empty directory is, or "" if
    there is no sign of data elsewhere.

    Args:
        path: the configured data directory, with its links unresolved.
        is_member: Whether the node is to rejoin its cluster, instead of forming a new one. A directory whose
            name ends with `.lost` is then ignored, because the operator has given it up.
    """
    path = path.absolute()
    volume = _not_mounted(path, fstab)
    if volume is not None:
        return f"{path} is empty, and the volume {volume} is not mounted although {fstab} lists it"
    for candidate in _candidates(path):
        if is_member and candidate.suffix == ".lost":
            continue
        if holds_data(candidate, cluster, node_id):
            return f"{path} is empty, but {candidate} holds data of node {node_id} of cluster {cluster!r}"
    return ""


def directories_beside(path: Path, cluster: str, node_id: NodeId) -> list[Path]:
    """Return the other directories near `path` that hold data of the same node, each under one name."""
    with_data = (other for other in _candidates(path.absolute()) if holds_data(other, cluster, node_id))
    by_real_path = {other.resolve(): other for other in with_data}
    return [other for real_path, other in by_real_path.items() if real_path != path.resolve()]


def _candidates(path: Path) -> Iterator[Path]:
    """Yield the places where the data would be if a link on the path has changed, or the name is misspelt."""
    for ancestor in (path, *path.parents):
        if ancestor.is_symlink():
            below_link = path.relative_to(ancestor)
            for earlier_target in _siblings(ancestor.resolve()):
                yield earlier_target / below_link
    with suppress(OSError):
        is_among_temporary_files = path.parent.stat().st_mode & stat.S_ISVTX  # the sticky bit, as on /tmp
        if not is_among_temporary_files:
            yield from _siblings(path)


def _siblings(path: Path) -> Iterator[Path]:
    with suppress(OSError):
        yield from islice((other for other in sorted(path.parent.iterdir()) if other != path), _SIBLINGS_MAX)


def _not_mounted(path: Path, fstab: Path) -> Path | None:
    """Return a mount point on the path that `fstab` lists, but at which nothing is mounted, if there is one."""
    try:
        lines = fstab.read_text("utf-8", "replace").splitlines()
    except OSError:
        return None
    real_path = Path(os.path.realpath(path))
    for entry in _fstab_entries(lines):
        is_mounted_at_boot = "noauto" not in entry.options and entry.mount_point.is_absolute()
        is_on_path = real_path.is_relative_to(entry.mount_point) or path.is_relative_to(entry.mount_point)
        if is_mounted_at_boot and is_on_path and not _is_mounted(entry):
            return entry.mount_point
    return None


def _fstab_entries(lines: list[str]) -> Iterator[_FstabEntry]:
    for line in lines:
        fields = line.split()
        if len(fields) < 4 or fields[0].startswith("#"):
            continue
        source, mount_point, _file_system, options = fields[:4]
        yield _FstabEntry(
            source=Path(source.replace(_ESCAPED_SPACE, " ")),
            mount_point=Path(mount_point.replace(_ESCAPED_SPACE, " ")),
            options=options.split(","),
        )


def _is_mounted(entry: _FstabEntry) -> bool:
    if os.path.ismount(os.path.realpath(entry.mount_point)):
        return True
    # `ismount` misses a bind mount within one file system.
    if "bind" not in entry.options and "rbind" not in entry.options:
        return False
    try:
        return entry.source.samefile(entry.mount_point)
    except OSError:  # the source may be hidden from this process
        return _kernel_lists_mount_at(entry.mount_point)


def _kernel_lists_mount_at(mount_point: Path) -> bool:
    """Return whether the kernel's list of mounts shows another directory mounted at `mount_point`.

    A directory that is mounted on itself does not count, because systemd's sandbox does that with every
    writable directory.
    """
    wanted_point = os.path.realpath(mount_point).replace(" ", _ESCAPED_SPACE)
    try:
        lines = _MOUNTS.read_text("utf-8", "replace").split("\n")
    except OSError:
        return False
    for line in filter(None, lines):
        # The directory that is mounted is given as a path within its own file system, so only the ends can be
        # compared. Mounted on itself, `/var/lib/x` appears as `/lib/x` if `/var` is a file system of its own.
        mounted_directory, listed_point = line.split(" ")[3:5]
        is_mounted_on_itself = listed_point.endswith(mounted_directory)
        if listed_point == wanted_point and not is_mounted_on_itself:
            return True
    return False
