"""Paths of the configuration file and of the state directory. Every command needs them, so nothing
else is loaded here, and the names of files that every command reads are text: loading pathlib takes
a twelfth of `raftctl status`.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

import platformdirs

from raft_engine.common.paths import expand
from raftctl.config.environment import variable
from raftctl.errors import CtlError

_NO_HOME: Final = "/proc/no-home-directory"
"""For a user without a home, as in many containers: nothing is there, and nothing can be written
there.
"""


def path_of(text: str, where: str, base: Path | None = None, *, code: str = "config") -> Path:
    """Return the path that `text` means; a relative one is relative to `base`.

    Args:
        where: the option, variable or key that holds it.
    Raises: CtlError: `code`.
    """
    if _is_plain(text):
        return (base or Path()) / text
    try:
        return expand(text, base)
    except ValueError as error:
        raise CtlError(code, f"{where}: {error}", hint="write the whole path") from error


def _is_plain(text: str) -> bool:
    """Whether nothing in a path has to be replaced."""
    return text.isascii() and text != "" and not any(mark in text for mark in "~$ \t\r\n")


def variable_path(name: str) -> Path:
    """Return the path in RAFTCTL_`name`, which is set. Raises: CtlError: config."""
    return path_of(variable(name) or "", f"RAFTCTL_{name}")


def config_path() -> Path:
    """Return where the file is, or would be."""
    return Path(config_file())


def config_file() -> str:
    """Return `config_path()` as text."""
    return _path("CONFIG", "XDG_CONFIG_HOME", ".config", "user_config_path", "config.toml")


def state_path() -> Path:
    """Return the directory of what this program must remember: journals of runbooks, the local
    cluster.
    """
    return Path(state_directory())


def state_directory() -> str:
    """Return `state_path()` as text."""
    return _path("STATE", "XDG_STATE_HOME", ".local/state", "user_state_path")


def _path(name: str, xdg: str, below_home: str, of_platformdirs: str, *rest: str) -> str:
    """Return the path in RAFTCTL_`name`, else the one that platformdirs names.

    On Linux platformdirs is not asked: to load it, and with it tempfile, bz2 and lzma, is a sixth
    of a short command.
    """
    named = variable(name)
    if named:
        return named if _is_plain(named) else str(variable_path(name))
    if sys.platform != "linux":
        found: Path = getattr(platformdirs, of_platformdirs)("raftctl")
        return str(found.joinpath(*rest))
    base = os.environ.get(xdg, "")
    if not base.startswith("/"):
        home = os.path.expanduser("~")  # noqa: PTH111 (Path.home needs a home to exist)
        base = f"{_NO_HOME if home.startswith('~') else home}/{below_home}"
    return "/".join([base.rstrip("/"), "raftctl", *rest])
