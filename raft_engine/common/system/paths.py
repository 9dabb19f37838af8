"""Paths as users write them in files: with `~`, `$HOME` or a trailing space. Also tells what is at a path."""

from __future__ import annotations

import errno
import os
import re
import stat
from pathlib import Path
from typing import Final

_VARIABLE: Final = re.compile(r"\$(?:\{([A-Za-z_]\w*)\}|([A-Za-z_]\w*))")


def expand(text: str, base: Path | None = None) -> Path:
    """Return the path that `text` means. A relative path is relative to `base`.

    A path that exists literally is used unchanged.

    Raises:
        ValueError: The text is empty, or names a user or variable that does not exist.
    """
    written = text.strip()
    if not written:
        raise ValueError("the path is empty")
    base = base or Path()
    if ("~" in written or "$" in written) and os.path.lexists(base / written):
        return base / written
    path = _VARIABLE.sub(_value, written)
    if path.startswith("~"):
        expanded = os.path.expanduser(path)  # noqa: PTH111 (Path.expanduser needs a home to exist)
        if expanded.startswith("~"):
            raise ValueError(f"{text!r}: there is no home directory for that user")
        path = expanded
    return base / path


def _value(match: re.Match[str]) -> str:
    name = match[1] or match[2]
    value = os.environ.get(name)
    if not value:
        raise ValueError(f"{match.string!r}: the variable {name} is not set")
    return value


def is_pipe(path: Path) -> bool:
    """Return whether a path is `-`, or leads to a pipe, socket or device, which has no position."""
    try:
        return str(path) == "-" or path.is_fifo() or path.is_socket() or path.is_char_device()
    except OSError:
        return False  # opening the path reports the reason


def exists(path: Path) -> bool:
    """Return whether a path exists. Unlike `Path.exists`, this raises OSError if the disk fails or access is denied."""
    return _mode_of(path) is not None


def is_directory(path: Path) -> bool:
    """Return whether a path leads to a directory. Errors are raised as by `exists`."""
    return stat.S_ISDIR(_mode_of(path) or 0)


def is_file(path: Path) -> bool:
    """Return whether a path leads to a regular file. Errors are raised as by `exists`."""
    return stat.S_ISREG(_mode_of(path) or 0)


def _mode_of(path: Path) -> int | None:
    try:
        return path.stat().st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise
