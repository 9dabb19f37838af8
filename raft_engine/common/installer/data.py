"""Gives a service its data directory, and never points a node that has data at a directory without that data.

Apart from the directory that `data_dir` names (the *target directory*), the data may be in three places:

- In the directory that `data_dir` named before. The operator must copy it (`check_move`).
- In the default directory. The operator must correct `data_dir`, or give the data up (`why_data_is_elsewhere`).
- In a user's directory, because the node has run in the foreground. A first installation moves it (`put_data`).
"""

from __future__ import annotations

import fcntl
import json
import os
import shlex
import shutil
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from raft_engine.common.installer.machine import ETC, ROOT, UNITS, Changes, InstallError, Request, link, run, text_of
from raft_engine.common.installer.settings import Settings
from raft_engine.common.installer.software import require_space
from raft_engine.common.settings.service_layout import SERVICE_DATA, SERVICE_UNIT, SERVICE_USER
from raft_engine.common.system.paths import exists, is_file

_DEFAULT_DIRECTORY: Final = ROOT / Path(SERVICE_DATA).relative_to("/")
_DROP_IN: Final = UNITS / f"{SERVICE_UNIT}.d/data.conf"
_IDENTITY: Final = "identity.json"
_INCOMING: Final = ".incoming"
"""The directory inside the target through which data is moved. It remains if the move is interrupted."""
_SPACE_BYTES: Final = 200_000_000
"""The size to which the log of a small node grows."""


def check_node(request: Request, cluster: object, node: object, where: Path) -> None:
    """Refuse to install over another node."""
    if (str(cluster).lower(), str(node)) != (request.cluster.lower(), str(request.node)):
        raise InstallError(
            f"{where} belongs to node {node} of cluster {cluster}, not to node {request.node} of cluster {request.cluster}; "
            f"check the host, or stop that node and move {ETC} and its data away"
        )


def identity_in(directory: Path) -> dict[str, Any]:
    """Return the fields of a directory's identity. There are none if the file is missing or damaged."""
    try:
        identity = json.loads((directory / _IDENTITY).read_bytes())["identity"]
    except FileNotFoundError, NotADirectoryError, ValueError, LookupError, TypeError:
        return {}
    return identity if isinstance(identity, dict) else {}


def _has_data(request: Request, directory: Path) -> bool:
    """Return whether the node in a directory has been part of a cluster.

    The identity tells that. If it is missing or damaged, any file of a log counts as data.

    Raises:
        InstallError: The directory belongs to another node.
    """
    identity = identity_in(directory)
    try:
        check_node(request, identity["cluster"], identity["node_id"], directory)
        # `birth` says how far the node is in forming its cluster.
        return bool(identity["log_created"] or identity["birth"] == "started")
    except KeyError:  # the identity is missing or damaged
        return any(directory.glob("log/*"))


def boot_count_in(directory: Path) -> int:
    """Return how often a node has opened a directory, or 0 if that is unknown."""
    with suppress(ValueError, TypeError):
        return int(identity_in(directory).get("boot_count", 0))
    return 0


def directory_of(settings: Settings) -> Path:
    """Return where `data_dir` leads.

    If it names a missing entry of `ETC`, `put_data` will link that entry to the default directory.
    """
    path = ETC / str(settings.get("data_dir"))
    return _DEFAULT_DIRECTORY if _needs_link(path) else path.resolve()


def _needs_link(path: Path) -> bool:
    return path.parent == ETC and not os.path.lexists(path)


def _is_same(one: Path, other: Path) -> bool:
    return one == other or (exists(one) and exists(other) and one.samefile(other))


def is_copy(directory: Path, *, of: Path) -> bool:
    """Return whether `directory` is an up-to-date copy of the data directory `of`, whose node is stopped.

    The identity file changes with each start and each clean stop. So it is enough to compare that file, and the sizes
    of the other files.
    """

    def sizes(root: Path) -> set[tuple[Path, int]]:
        files = [file for pattern in ("hard_state", "log/*", "snapshots/*", "sm/**/*") for file in root.glob(pattern)]
        return {(file.relative_to(root), file.stat().st_size) for file in files if is_file(file)}

    if _is_same(directory, of):
        return True
    return text_of(directory / _IDENTITY) == text_of(of / _IDENTITY) and sizes(of) == sizes(directory)


def check_move(request: Request, old: Path, new: Path, *, is_running: bool) -> None:
    """Refuse another data directory, unless it has the node's latest data or the node has none."""
    if _is_same(old, new):
        return
    _refuse_foreign_files(request, new)
    if not _has_data(request, old):
        return
    has_latest_data = not is_running and is_copy(new, of=old)  # a running node outdates every copy
    if not has_latest_data:
        copy = shlex.join(["sudo", "cp", "-aT", str(old), str(new)])
        clear = f"move the files in {new} away, " if _was_opened_by_node(new) else ""
        raise InstallError(
            f"data_dir leads to {new}, but the node's latest data is in {old}; correct data_dir, or get the latest "
            "copy of node.toml if a colleague has moved the data; to move it yourself, take one node at a "
            f"time: stop its service, {clear}run `{copy}`, and repeat this command"
        )


def _refuse_foreign_files(request: Request, target: Path) -> None:
    """Refuse a directory that holds other files than a node's, because the service will become the owner of all of them."""
    if _has_data(request, target) or _was_opened_by_node(target):
        return
    if _names_in(target):
        raise InstallError(f"{target} holds other files; set data_dir to a directory that only the node uses")


def _was_opened_by_node(directory: Path) -> bool:
    return exists(directory / "lock")


def _names_in(directory: Path) -> set[str]:
    """Return the names in a directory, without the one that an empty volume has."""
    return {one.name for one in directory.glob("*")} - {"lost+found"}


def why_data_is_elsewhere(request: Request, target: Path) -> str:
    """Return a sentence if the node's data is in the default directory and not in `target`, or else an empty string."""
    with suppress(InstallError):  # `_has_data` raises for another node's data, which does not matter here
        if not _has_data(request, target) and _has_data(request, _DEFAULT_DIRECTORY):
            return (
                f"data_dir leads to {target}, but the node's data is in {_DEFAULT_DIRECTORY}; "
                f"correct data_dir, mount its volume, or empty {_DEFAULT_DIRECTORY} to give that data up"
            )
    return ""


def data_of(request: Request, settings: Settings) -> Path | None:
    """Return the directory with the data that the node would start on, or None if it has none."""
    with suppress(InstallError):  # `put_data` refuses another node's data
        target = directory_of(settings)
        return target if _has_data(request, target) else _find_foreground_data(request, _callers_data_directory(request))
    return None


def put_access(target: Path, changes: Changes) -> None:
    """Add the changes after which the service may write to this directory.

    Outside the default directory, that takes a systemd drop-in. A drop-in for an earlier directory is replaced or emptied.
    """
    changes.add(
        f"prepare {target} for the user {SERVICE_USER}",
        partial(target.mkdir, parents=True, exist_ok=True),
        partial(target.chmod, 0o700),
        partial(run, "chown", "-R", f"{SERVICE_USER}:", target),
    )
    if not target.is_relative_to(_DEFAULT_DIRECTORY.resolve()):
        # systemd reads a path in double quotes with backslash escapes, as JSON writes it, and expands a single `%`.
        quoted = json.dumps(str(target), ensure_ascii=False).replace("%", "%%")
        changes.put(_DROP_IN, f"[Service]\nReadWritePaths={quoted}\n")
    elif exists(_DROP_IN):
        changes.put(_DROP_IN, "[Service]\n")


def put_data(request: Request, settings: Settings, changes: Changes, cleanup: ExitStack, *, is_new: bool) -> None:
    """Add the changes that give the service its directory, and move the data of a node that ran in the foreground.

    Only a new service gets such data, only from the caller's own directory, and only into an empty directory.

    Args:
        cleanup: Holds the lock of data that will be moved.
        is_new: Whether the service is installed for the first time.

    Raises:
        InstallError: The node has data in some user's directory, and that data may not be moved.
    """
    path = ETC / settings["data_dir"]
    target = directory_of(settings)
    if _needs_link(path):
        changes.add(f"link {path} to {target}", partial(link, path, target))

    callers_directory = _callers_data_directory(request)
    target_has_data = _has_data(request, target)
    foreground_data = None if target_has_data else _find_foreground_data(request, callers_directory)
    changes.report.has_data = target_has_data or foreground_data is not None
    if not is_new:  # an existing service keeps its directory as it is
        if foreground_data is not None:
            raise _cannot_move(foreground_data, target)
        return

    is_move_interrupted = exists(target / _INCOMING)
    if foreground_data is not None:
        belongs_to_caller = foreground_data == callers_directory
        if not belongs_to_caller or not _is_empty_except_incoming(target):
            raise _cannot_move(foreground_data, target)
        require_space(target, _SPACE_BYTES + _size_of(callers_directory))
        _lock(callers_directory, cleanup)
        changes.add(f"move the data from {callers_directory} to {target}", partial(_move, callers_directory, target))
    elif is_move_interrupted:  # all data has reached the target, but some may still be in `.incoming`
        changes.report.has_data = True
        require_space(target, _SPACE_BYTES)
        changes.add(f"move the data from {callers_directory} to {target}", partial(_finish_move, target))
    else:  # there is nothing to move
        require_space(target, _SPACE_BYTES)
        _refuse_foreign_files(request, target)
    put_access(target, changes)


def _size_of(directory: Path) -> int:
    return sum(file.lstat().st_size for file in directory.rglob("*"))


def _is_empty_except_incoming(target: Path) -> bool:
    return _names_in(target) <= {_INCOMING}


def _folder_name(request: Request) -> str:
    """Return the name of the node's directory in a user's home."""
    return f"{request.cluster.lower()}-{request.node}"


def _callers_data_directory(request: Request) -> Path:
    """Return where the node's data is if the caller has run the node in the foreground."""
    caller = os.environ.get("SUDO_USER", "")  # without sudo, a bare `~` is the home of the present user
    home = ROOT / os.path.expanduser(f"~{caller}").lstrip("/")  # noqa: PTH111 (never raises)
    return Path(request.directory or home / _folder_name(request), "data").resolve()


def _find_foreground_data(request: Request, source: Path) -> Path | None:
    """Return a directory in which the node has run in the foreground: `source`, or else one in some user's home."""
    candidates = (source, *ROOT.glob(f"home/*/{_folder_name(request)}/data"))
    return next((directory for directory in candidates if _has_data(request, directory)), None)


def _cannot_move(elsewhere: Path, target: Path) -> InstallError:
    return InstallError(
        f"the node's data is in {elsewhere}; to use it, disable and stop the service, empty {target}, "
        f"and install as the owner of {elsewhere.parent}; to give it up, rename it"
    )


def _lock(source: Path, cleanup: ExitStack) -> None:
    """Keep nodes from starting on data that will be moved."""
    try:
        fcntl.flock(cleanup.enter_context((source / "lock").open("rb")), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise InstallError(f"a node is running on {source}; stop it, so that its data can be moved") from None


def _move(source: Path, target: Path) -> None:
    """Move data into a directory that may be the root of a volume, by way of `.incoming` inside that directory.

    The source keeps its name until `.incoming` is complete. So after a crash, the move starts over if the source still
    exists, and otherwise needs only `_finish_move`. A source on another file system is copied, and stays as `data.moved`.
    """
    incoming = target / _INCOMING
    target.mkdir(0o700, parents=True, exist_ok=True)
    shutil.rmtree(incoming, ignore_errors=True)
    try:
        source.rename(incoming)
    except OSError:
        shutil.copytree(source, incoming, symlinks=True)
        run("sync", "--file-system", incoming)
        source.rename(source.with_suffix(".moved"))
    _finish_move(target)


def _finish_move(target: Path) -> None:
    """Move the data from `.incoming` into `target` itself."""
    incoming = target / _INCOMING
    for entry in list(incoming.iterdir()):
        entry.rename(target / entry.name)
    incoming.rmdir()
