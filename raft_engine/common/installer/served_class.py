"""Checks that the settings select the state machine whose data the machine has."""

from __future__ import annotations

import re

from raft_engine.common.installer.data import data_of
from raft_engine.common.installer.machine import Request, property_of
from raft_engine.common.installer.settings import Settings
from raft_engine.common.settings.class_setting import CLASS_OPTION, CLASS_SETTING, RECORD_OF_CLASS
from raft_engine.common.settings.service_layout import SERVICE_UNIT
from raft_engine.common.system.paths import exists


def options_for_class(request: Request, settings: Settings) -> list[str]:
    """Return the options with which `check-config` compares the selected class with the node's data and its unit."""
    data = data_of(request, settings)
    had_setting = data is not None and exists(data / RECORD_OF_CLASS)
    if CLASS_SETTING not in settings and not had_setting:
        return []
    in_unit = re.search(rf"{CLASS_OPTION}[ =](\S+)", property_of(SERVICE_UNIT, "ExecStart"))
    options = [CLASS_OPTION, in_unit[1]] if in_unit else []
    return options if data is None else [*options, "--data", str(data)]
