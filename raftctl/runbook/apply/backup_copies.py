"""The warning of a backup timer on a machine that is not prepared to copy the backups away.

A drop-in of the backup unit makes the copy. It stays on its machine when the timer moves, and the unit succeeds without it.
"""

from __future__ import annotations

from collections.abc import Mapping

from raft_engine.common.installer.machine import Report
from raftctl.checks.findings import Finding, warning
from raftctl.text import listed, node_list, printable


def backups_copied(reports: Mapping[int, Report], chosen: int | None) -> list[Finding]:
    """Warn if the timer's machine lacks a drop-in of another one. `chosen` is the node of `--backups-on`, if any."""
    known = {name for report in reports.values() for name in report.backup_drop_ins}
    for node, report in reports.items():
        has_timer = "backups" in report.timers if chosen is None else node == chosen
        if has_timer and (missing := known.difference(report.backup_drop_ins)):
            others = [other for other, one in reports.items() if missing.intersection(one.backup_drop_ins)]
            measured = (
                f"the backups of node {node} may stay on its machine, whose raft-backup.service.d lacks "
                f"{listed(sorted(missing))}; prepare it like {node_list(others)}"
            )
            return [warning("backups-copied", printable(measured), "the same drop-ins as on the other machines")]
    return []
