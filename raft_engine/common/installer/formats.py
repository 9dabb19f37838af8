"""Asks an earlier version whether it can read a node's data.

The answer depends on the stored formats, not on version numbers.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from raft_engine.common.installer.machine import run
from raft_engine.common.installer.software import current_environment, version_in
from raft_engine.common.settings.service_layout import SERVICE_USER


def why_unreadable(environment: Path, data: Path) -> str:
    """Return why the version in `environment` must not get this data, or "". The node may be running.

    Released versions report a database of a later format as damaged, so a problem may only mean that the format is
    too new. The present version therefore inspects the data too. If it finds a problem in the same part, that part is
    really damaged, which is no reason to refuse the earlier version.
    """
    version = f"version {version_in(environment)}"
    problems = _problems(environment, data)
    if problems is None:
        return f"{version} cannot inspect {data}"
    present = current_environment()
    if not problems:
        return ""
    damaged_parts = _damaged_parts(present, data)
    for one in problems:
        if one.get("kind") == "newer_format" or one.get("part") not in damaged_parts:
            return f"{version} cannot read {one.get('path', data)} ({one.get('message')})"
    return ""


def _damaged_parts(present: Path | None, data: Path) -> set[Any]:
    """Return the parts in which the present version finds a problem. There are none if it is missing or makes no report."""
    if present is None:
        return set()
    return {problem.get("part") for problem in _problems(present, data) or ()}


def _problems(environment: Path, data: Path) -> list[dict[str, Any]] | None:
    """Return what `raft-engine inspect` finds, or None if it makes no report. It changes no file."""
    report = run("sudo", "-u", SERVICE_USER, environment / "bin/raft-engine", "inspect", data, "-o", "json", check=False)
    try:
        return list(json.loads(report)["problems"])
    except ValueError, LookupError, TypeError:
        return None
