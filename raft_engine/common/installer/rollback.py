"""Restores the previous settings and software of a node that fails after a change, as far as its data allows that.

Credentials, [tls] and [security] are never put back, because that could admit a client that was locked out.

Before a change, `previous_of` collects what to restore, and the machine's record keeps that as `Record.previous`.
`roll_back` later stops the node, restores as much of it as is safe, and starts the node again.
"""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from typing import Final

from raft_engine.common.installer.credentials import intended
from raft_engine.common.installer.data import boot_count_in, directory_of, is_copy, put_access
from raft_engine.common.installer.differences import is_unsupported
from raft_engine.common.installer.formats import why_unreadable
from raft_engine.common.installer.machine import Changes, Report, Request, run
from raft_engine.common.installer.record import Previous, Record
from raft_engine.common.installer.service import Service, last_error, try_to_start
from raft_engine.common.installer.settings import (
    SETTINGS_FILE,
    Settings,
    overlaid,
    present_settings,
    put_settings,
    why_invalid,
)
from raft_engine.common.installer.software import current_environment, switch, version_in, why_broken
from raft_engine.common.settings.service_layout import SERVICE_UNIT
from raft_engine.common.system.paths import exists

_RECENT_S: Final = 300.0
"""How far back the log is read if the node was restarted without a change."""


def previous_of(record: Record, present: Settings, names: list[str], service: Service) -> Previous:
    """Return what to remember before the software and these settings change.

    If the node has not yet run with an earlier change either, a rollback must undo both. So the values from before
    that earlier change are kept. If the node was started with that change, a rollback must also end its process.
    """
    earlier = record.previous or Previous(
        environment=str(current_environment() or ""),
        boot_count=boot_count_in(directory_of(present)),
        outdated=record.outdated,
    )
    present_values = {name: present.get(name) for name in names}
    settings = present_values | earlier.settings  # the earlier value wins
    runs_with_earlier_change = record.previous is not None and service.invocation != record.outdated
    outdated = service.invocation if runs_with_earlier_change else earlier.outdated
    return replace(earlier, settings=settings, outdated=outdated, changed_at=time.time())


def roll_back(request: Request, record: Record, service: Service) -> Report:
    """Carry out the rollback, and start the node. A dry run only finds the node's error.

    A node that still runs as before the change is not stopped. If a rollback is killed, the next call
    finishes it.
    """
    changes = Changes()
    report = changes.report
    previous = record.previous
    invocation_before_change = record.outdated  # systemd's id of the process that ran when the change was made
    if request.dry_run:
        since = previous.changed_at if previous else time.time() - _RECENT_S
        report.failure = last_error(since, invocation_before_change)
        return report
    if previous is None:
        # There is nothing to restore. `install` may have dropped `previous` only in memory, for example because the
        # node works after its restart. So bring the record's file up to date.
        record.save()
        return report
    runs_with_failed_change = service.invocation == previous.outdated and not request.is_up
    runs_as_before = service.is_running and service.invocation == invocation_before_change and not runs_with_failed_change
    if not runs_as_before:
        run("systemctl", "stop", SERVICE_UNIT)  # a node that systemd restarts could still convert its data
    without_new_credentials = replace(request, files={})  # a rollback keeps the credentials that the machine has
    restored = _plan_rollback(without_new_credentials, previous, changes)
    _carry_out_rollback(record, previous, restored, changes)
    if not runs_as_before and not try_to_start():
        report.problems.append("the node still does not start")
    return report


def _carry_out_rollback(record: Record, previous: Previous, restored: Settings, changes: Changes) -> None:
    """Make the changes of a rollback, and save the record before and after them."""
    _record_while_writing(record, restored).save()
    changes.make()
    run("systemctl", "daemon-reload")
    _record_after_rollback(record, previous, restored).save()


def _record_while_writing(record: Record, restored: Settings) -> Record:
    """Return the record that announces the `restored` values, in case this process is killed while it writes them.

    A value in node.toml that the record does not know counts as an edit on the machine.
    """
    return replace(record, writing=restored, is_complete=False)


def _record_after_rollback(record: Record, previous: Previous, restored: Settings) -> Record:
    """Return the record in which the `restored` values count as installed, and nothing is left to apply or roll back."""
    # `sent` has the settings that were installed last. It is empty on a machine that was set up by hand, and must stay so.
    sent = overlaid(record.sent, restored) if record.sent else {}
    return replace(record, sent=sent, pending={}, previous=None, outdated=previous.outdated)


def _plan_rollback(request: Request, previous: Previous, changes: Changes) -> Settings:
    """Add the steps of the rollback to `changes`, and return the settings that they restore.

    Whatever cannot be restored is added to the problems of `changes.report`, with the reason.
    """
    report = changes.report
    present = present_settings()
    if not present:
        report.problems.append(f"nothing was put back, because {SETTINGS_FILE} is not TOML")
        return {}
    restored = _restorable_settings(previous, present, report)
    settings = overlaid(present, restored)
    _plan_software_rollback(request, previous, settings, changes)
    if "data_dir" in restored:
        put_access(directory_of(settings), changes)
    put_settings(present, settings, changes)
    return restored


def _restorable_settings(previous: Previous, present: Settings, report: Report) -> Settings:
    """Return the previous settings. `data_dir` is left out, as a problem, if its directory lacks the latest data."""
    restorable = dict(previous.settings)
    present_directory = directory_of(present)
    if "data_dir" in restorable and not is_copy(directory_of(restorable), of=present_directory):
        report.problems.append(f"data_dir stays, because only {present_directory} has the node's latest data")
        del restorable["data_dir"]
    return restorable


def _plan_software_rollback(request: Request, previous: Previous, settings: Settings, changes: Changes) -> None:
    """Add the switch to the previous software, or report why the new software stays."""
    report = changes.report
    environment = Path(previous.environment)
    report.version = version_in(environment)
    if environment != current_environment() and (why := _why_unfit(request, previous, settings)):
        report.problems.append(f"the new software stays, because {why}")
    else:
        # Even if the previous software is still current, a killed switch may have changed some of its links.
        switch(wanted=environment, built=environment, changes=changes, repairs_half_switch=True)


def _why_unfit(request: Request, previous: Previous, settings: Settings) -> str:
    """Return why the previous software cannot run with these settings and the node's data, or ""."""
    environment = Path(previous.environment)
    data = directory_of(settings)
    if not (previous.environment and exists(environment / "bin/raft-engine")):
        return "the previous software is gone"
    version = f"version {version_in(environment)}"
    if is_unsupported(version_in(environment)):
        return f"{version} must not run beside the nodes that are upgraded"
    if why := why_broken(environment):
        return f"the previous software does not start ({why})"
    if why := why_invalid(settings, intended(request, settings), environment):
        return f"{version} does not accept the settings ({why})"
    if boot_count_in(data) == previous.boot_count:  # the new software has never opened the data
        return ""
    return why_unreadable(environment, data)
