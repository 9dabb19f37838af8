"""Paths with a symbolic link, which is how services usually reach their data."""

from __future__ import annotations

from pathlib import Path


def through_link(directory: Path) -> Path:
    """Return a link to a new, empty directory. Both are made in `directory`."""
    (directory / "disk").mkdir(0o700)
    (directory / "link").symlink_to("disk")
    return directory / "link"
