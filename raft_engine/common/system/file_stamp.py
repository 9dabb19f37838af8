"""Detects whether a file was replaced or changed since it was read."""

from __future__ import annotations

from pathlib import Path

Stamp = tuple[int, int, int, int] | None
"""What identifies one version of a file. None means that the file does not exist."""


def stamp_of(path: Path | None) -> Stamp:
    """Return a value that changes when the file at `path` is changed or replaced. Links are followed."""
    if path is None:
        return None
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino
