"""Paths of the configuration file and of the state directory."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import platformdirs

from raft_engine.common.system.paths import expand
from raftctl.config.environment import variable
from raftctl.errors import CtlError

_NO_HOME: Final = Path("/proc/no-home-directory")
"""The home directory of a user who has none, as in many containers. The path does not exist, and cannot be created."""


def path_of(text: str, where: str, base: Path | None = None, *, code: str = "config") -> Path:
    """Return the path that `text` names. A relative path is relative to `base`.

    Args:
        where: The option, variable or key that holds the text.

    Raises:
        CtlError: The path cannot be expanded. The error code is `code`.
    """
    try:
        return expand(text, base)
    except ValueError as error:
        raise CtlError(code, f"{where}: {error}", hint="write the whole path") from error


def variable_path(name: str) -> Path:
    """Return the path in RAFTCTL_`name`. The variable must be set.

    Raises:
        CtlError: `config` if the path cannot be expanded.
    """
    return path_of(variable(name) or "", f"RAFTCTL_{name}")


def config_path() -> Path:
    """Return the path of the configuration file, whether or not the file exists."""
    return variable_path("CONFIG") if variable("CONFIG") else default_config_path()


def default_config_path() -> Path:
    return _of_user(platformdirs.user_config_path) / "config.toml"


def state_path() -> Path:
    """Return the directory for raftctl's own state, such as the journals of runbooks and the local cluster."""
    return variable_path("STATE") if variable("STATE") else _of_user(platformdirs.user_state_path)


def _of_user(directory_of: Callable[[str], Path]) -> Path:
    try:
        found = directory_of("raftctl")
    except RuntimeError:
        return _NO_HOME
    return found if found.is_absolute() else _NO_HOME
