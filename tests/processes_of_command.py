"""Finds the processes of a command that runs under `raftctl lock`, and tells whether they have ended."""

from __future__ import annotations

from pathlib import Path

from tests.polling import wait_until


def pid_in(file: Path) -> int:
    """Wait until a process has written its id to a file, and return the id."""
    return int(wait_until(lambda: file.exists() and file.read_text(), f"{file.name} is written"))


def _state_and_parent(pid: int) -> tuple[str, int]:
    state, parent, *_ = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return state, int(parent)


def parent_of(pid: int) -> int:
    return _state_and_parent(pid)[1]


def has_ended(pid: int) -> bool:
    """Return whether a process is gone, or is a zombie."""
    try:
        return _state_and_parent(pid)[0] in "ZX"
    except OSError:
        return True
