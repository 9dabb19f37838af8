"""Describes the versions and settings that `cluster apply` replaces on the machines.

The plan warns if a run installs an older version, or replaces settings that a colleague may have applied.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from raft_engine.common.installer.differences import Difference, of_setting, of_version, shown
from raft_engine.common.installer.machine import Report
from raftctl.checks.findings import Finding, warning
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.models import NodeSettings
from raftctl.errors import CtlError
from raftctl.runbook.apply.delivery import digest_of
from raftctl.runbook.apply.evidence import outdated_settings
from raftctl.text import listed, printable


def sender_of(certificates: Path) -> str:
    """Return how a colleague's plan names this copy of the cluster's directory."""
    return printable(f"{operator_and_host()}:{certificates.resolve().parent}")


def copy_id(certificates: Path) -> str:
    """Return the id of this copy of the cluster's directory.

    The id covers the copy's place, and the time at which the CA's file last changed. A `git pull` leaves that file
    alone, so the id stays. A fresh checkout or a restored copy creates the file anew, and so has another id even at
    the same path.
    """
    return digest_of([sender_of(certificates), (certificates / "ca.crt").stat().st_ctime_ns])[:12]


def add_unused(report: Report, version: str, used: NodeSettings | CtlError) -> None:
    """Add to `report` the installed version and settings that the running node does not use yet.

    An interrupted run can leave a machine in that state, and a restart then puts them into effect.

    Args:
        version: The version that the running node reports.
        used: The settings that the running node reports, or the error that came in their place.
    """
    unused = [of_version(version, report.version)] if version != report.version else []
    if isinstance(used, NodeSettings):
        unused += [of_setting(name, used.settings[name], report.settings[name]) for name in outdated_settings(report, used)]
    report.needs_restart |= bool(unused)
    planned = {one.name for one in report.differences}
    for one in unused:
        if one.name not in planned:
            report.differences.append(one)
            report.at_restart.append(str(one))


def differences_in(reports: Mapping[int, Report]) -> list[dict[str, Any]]:
    """Return the JSON field `differences`."""
    return [{"node": node, **asdict(one)} for node, report in reports.items() for one in report.differences]


def no_downgrade(reports: Mapping[int, Report]) -> list[Finding]:
    """Return the warning of the rule `no-downgrade` if the run installs an older version, or else an empty list."""
    downgrades = [one for report in reports.values() for one in report.differences if one.is_downgrade]
    if not downgrades:
        return []
    distinct_changes = dict.fromkeys(f"{one.old} → {one.new}" for one in downgrades)
    message = f"this is a downgrade, {listed(distinct_changes)}"
    return [warning("no-downgrade", printable(message), "the installed version or a later one")]


def settings_known(reports: Mapping[int, Report]) -> list[Finding]:
    """Return the warning of the rule `settings-known` if the run replaces foreign settings, or else an empty list.

    A setting is foreign if it was applied from another copy of the directory, or from an unknown one.
    """
    by_sender: dict[str | None, list[Difference]] = {}
    for report in reports.values():
        for one in report.differences:
            if one.is_foreign:
                by_sender.setdefault(one.applied_by, []).append(one)
    if not by_sender:
        return []
    message = "; ".join(_describe_replaced(sender, differences) for sender, differences in by_sender.items())
    return [warning("settings-known", printable(message), "a copy that has your colleagues' changes")]


def _describe_replaced(sender: str | None, differences: list[Difference]) -> str:
    values = listed(dict.fromkeys(f"{one.name} = {shown(one.old)}" for one in differences))
    if not sender:
        return f"this replaces {values}, whose origin was not recorded"
    last_applied_at = max(one.applied_at or "" for one in differences)
    day, _, _time = last_applied_at.partition("T")
    return f"this replaces {values}, which was applied on {day} from another copy, {sender}"
