"""Finds out how the node that a command line names is run."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from raft_engine.common.settings.deployment import SHIPPED, Deployment
from raft_engine.common.settings.service_layout import SERVICE_CONFIG, SERVICE_DATA, SERVICE_UNIT
from raft_engine.common.texts.text import printable

_UNIT: Final = f"/etc/systemd/system/{SERVICE_UNIT}"


def deployment_of(config: Path | None, directory: Path | None) -> Deployment:
    """Return the deployment that has these settings, or this data directory."""
    if config is None and directory is not None and directory.name == "data":
        config = directory.with_name("node.toml")
    named = {os.path.realpath(path) for path in (config, directory) if path is not None and os.path.lexists(path)}
    of_service = {os.path.realpath(SERVICE_CONFIG), os.path.realpath(SERVICE_DATA)}
    if named & of_service and os.path.lexists(_UNIT):
        return SHIPPED
    if config is None or not os.path.lexists(config):
        return Deployment()
    return Deployment(printable(str(config.absolute())))
