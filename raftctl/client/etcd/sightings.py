"""Records which cluster has answered at which URL, for as long as a restore is unfinished.

A restore must know whether the old cluster has come back at any time, not only whether it is back now.
Another command may be the one that sees the old cluster, such as `status` or a refused `runs resume`, and
such commands write no journal. So each unfinished restore has a file in the state directory, and every
command of this machine appends the answers that it gets to these files.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

from raft_engine.common.system.paths import is_file
from raftctl.config.paths import state_path
from raftctl.errors import CtlError, os_errors_as


def note(cluster_id: str, urls: Sequence[str]) -> None:
    """Record that the member with these client URLs has answered for a cluster."""
    lines = [f"{cluster_id} {url}" for url in urls]
    with contextlib.suppress(OSError, CtlError):  # without a state directory, no restore is unfinished
        for path in _directory().iterdir():
            with contextlib.suppress(FileNotFoundError):  # that restore has just ended
                _append_new(path, lines)


def _append_new(path: Path, lines: Sequence[str]) -> None:
    known = path.read_text("utf-8", "replace").splitlines()
    new = [line for line in lines if line not in known]
    if new:
        with path.open("a", encoding="utf-8") as file:
            file.write("".join(f"{line}\n" for line in new))


def seen(run_id: str) -> set[tuple[str, str]]:
    """Return each cluster id that has answered, with the URL. The first call for a run starts the recording.

    Raises:
        CtlError: `config` if the state directory cannot be written.
    """
    assert run_id, "without an id, the path would be that of the directory"
    path = _directory() / run_id
    with os_errors_as("config", f"{path} cannot be written", hint="free some disk space"):
        _delete_file_in_place_of_directory()
        path.parent.mkdir(exist_ok=True, mode=0o700)
        path.touch()
        lines = path.read_text("utf-8", "replace").splitlines()
    return {(cluster_id, url) for cluster_id, _, url in (line.partition(" ") for line in lines)}


def forget(run_id: str) -> None:
    """Stop the recording for a run, and delete what was recorded."""
    (_directory() / run_id).unlink(missing_ok=True)


def _delete_file_in_place_of_directory() -> None:
    """Delete the empty file that `doctor` of 0.5.0 can leave there, which would block every restore."""
    if is_file(_directory()):
        _directory().unlink(missing_ok=True)


def _directory() -> Path:
    return state_path() / "sightings"
