"""Warns if the machine with the backup timer would keep its backups to itself.

Operators copy backups to other storage with a systemd drop-in for the backup unit. If the timer moves to another
machine, the drop-in stays behind. The unit then still succeeds, so the missing copies would go unnoticed.
"""

from __future__ import annotations

from collections.abc import Mapping

from raft_engine.common.installer.machine import Report
from raftctl.checks.findings import Finding, warning
from raftctl.text import listed, node_list, printable


def backups_copied(reports: Mapping[int, Report], chosen: int | None) -> list[Finding]:
    """Warn if the timer's machine lacks a drop-in of another one. `chosen` is the node of `--backups-on`, if any."""
    all_drop_ins = {name for report in reports.values() for name in report.backup_drop_ins}
    for node, report in reports.items():
        has_timer = "backups" in report.timers if chosen is None else node == chosen
        if has_timer and (missing := all_drop_ins.difference(report.backup_drop_ins)):
            others = [other for other, one in reports.items() if missing.intersection(one.backup_drop_ins)]
            measured = (
                f"the backups of node {node} may stay on its machine, whose raft-backup.service.d lacks "
                f"{listed(sorted(missing))}; prepare it like {node_list(others)}"
            )
            return [warning("backups-copied", printable(measured), "the same drop-ins as on the other machines")]
    return []
