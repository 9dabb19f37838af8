"""Finds out whether the data of a node with an empty data directory is somewhere else.

A path may lead to an empty directory without an error: after a link was changed by a release, if a
volume is not mounted, or if a name is misspelt. The node must not form a new cluster then. Each
case can be detected without a record:

    link changed    the same path below a sibling of the directory that the link leads to
    not mounted     a line in /etc/fstab whose mount point is on the path, and nothing is mounted there
    misspelt        another directory of the same node beside the empty one, except in a place like /tmp

No file is written.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from raft_engine.errors import StorageError
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.ids import NodeId

_FSTAB: Final = Path("/etc/fstab")
_MOUNTS: Final = Path("/proc/self/mountinfo")
_SIBLINGS_MAX: Final = 1000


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
    found = {other.resolve(): other for other in _candidates(path.absolute()) if holds_data(other, cluster, node_id)}
    return [other for real, other in found.items() if real != path.resolve()]


def _candidates(path: Path) -> Iterator[Path]:
    """Yield the places where the data would be if a link on the path has changed, or the name is misspelt."""
    for link in (path, *path.parents):
        if link.is_symlink():
            yield from (sibling / path.relative_to(link) for sibling in _siblings(link.resolve()))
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
    real = Path(os.path.realpath(path))
    for source, point, options in _fstab_entries(lines):
        is_on_path = real.is_relative_to(point) or path.is_relative_to(point)
        if "noauto" in options or not point.is_absolute() or not is_on_path:
            continue
        is_bind = "bind" in options or "rbind" in options
        is_mounted = os.path.ismount(os.path.realpath(point)) or (is_bind and _is_bound(source, point))
        if not is_mounted:
            return point
    return None


def _fstab_entries(lines: list[str]) -> Iterator[tuple[Path, Path, list[str]]]:
    """Yield the source, the mount point and the options of each entry. The file writes a space as an octal escape."""
    for line in lines:
        fields = line.split()
        if len(fields) < 4 or fields[0].startswith("#"):
            continue
        source, point, _file_system, options = fields[:4]
        yield Path(source.replace("\\040", " ")), Path(point.replace("\\040", " ")), options.split(",")


def _is_bound(source: Path, point: Path) -> bool:
    """Return whether `source` is bind-mounted at `point`. `ismount` misses such a mount within one file system.

    If `source` is hidden from this process, the kernel's list of mounts is used instead. A directory that is
    mounted on itself does not count there, because systemd's sandbox does that with every writable directory.
    """
    with suppress(OSError):
        return source.samefile(point)
    real = os.path.realpath(point).replace(" ", "\\040")
    with suppress(OSError):
        # Each line names the directory that is mounted, as a path within its file system, and then the mount point.
        mounts = [line.split(" ")[3:5] for line in _MOUNTS.read_text("utf-8", "replace").split("\n") if line]
        return any(mount_point == real and not real.endswith(directory) for directory, mount_point in mounts)
    return False
