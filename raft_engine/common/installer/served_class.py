"""Checks that the settings select the state machine whose data the machine has."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from raft_engine.common.installer.data import data_of
from raft_engine.common.installer.differences import release_of
from raft_engine.common.installer.machine import InstallError, Request, property_of
from raft_engine.common.installer.settings import Settings
from raft_engine.common.installer.software import version_in
from raft_engine.common.settings.class_setting import CLASS_OPTION, CLASS_SETTING, RECORD_OF_CLASS
from raft_engine.common.settings.service_layout import SERVICE_UNIT

_FIRST_WITH_SETTING: Final = [0, 7]


def options_for_class(request: Request, settings: Settings, environment: Path) -> list[str]:
    """Return the options with which `check-config` compares the selected class with the node's data and its unit.

    Raises:
        InstallError: The node depends on the setting, and the version in `environment` does not know it.
    """
    data = data_of(request, settings)
    had_setting = data is not None and (data / RECORD_OF_CLASS).exists()
    if CLASS_SETTING not in settings and not had_setting:
        return []
    in_unit = re.search(rf"{CLASS_OPTION}[ =](\S+)", property_of(SERVICE_UNIT, "ExecStart"))
    version = version_in(environment)
    if release_of(version) < _FIRST_WITH_SETTING:
        if CLASS_SETTING in settings or not in_unit:
            raise InstallError(
                f"this node serves a class, and version {version} has no {CLASS_SETTING}; install 0.7 or later, "
                f"or remove that setting and add {CLASS_OPTION} to ExecStart of {SERVICE_UNIT}"
            )
        return []
    options = [CLASS_OPTION, in_unit[1]] if in_unit else []
    return options if data is None else [*options, "--data", str(data)]
