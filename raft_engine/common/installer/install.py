"""Compares a machine with a request, and makes the changes that are missing.

Every change is atomic or can be repeated, so a second call finishes one that was killed.

A running node gets new software, and settings that need a restart, only with the request that precedes its restart.
Until then, it survives a crash or a reboot with what it has.

The *record* (record.py) is a file in which the installer notes what it has installed on the machine. Its field
`sent` has the settings that were installed last, and `previous` has what a rollback would put back.

The functions named `put_…` change nothing themselves, but add to `Changes`, which `install` carries out once all checks
have passed. They also fill in their parts of `Changes.report`, which later ones read.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import socket
import time
from contextlib import ExitStack
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final, NamedTuple

from raft_engine.common.installer.credentials import put_credentials
from raft_engine.common.installer.data import check_node, directory_of, put_data
from raft_engine.common.installer.differences import OLDEST_VERSION, is_unsupported, of_version
from raft_engine.common.installer.due_settings import plan_settings
from raft_engine.common.installer.formats import why_unreadable
from raft_engine.common.installer.machine import ETC, ROOT, UNITS, Changes, InstallError, Report, Request, run
from raft_engine.common.installer.record import RECORD_FILE, Record, load_record
from raft_engine.common.installer.removal import disable
from raft_engine.common.installer.rollback import previous_of, roll_back
from raft_engine.common.installer.service import Service, last_error, observe_service, try_to_start
from raft_engine.common.installer.settings import (
    RELOADED,
    SETTINGS_FILE,
    Settings,
    differing,
    overlaid,
    present_settings,
)
from raft_engine.common.installer.software import Software, current_environment, prepare, switch, version_in
from raft_engine.common.installer.timers import put_plaintext_permission, put_timers
from raft_engine.common.settings.service_layout import SERVICE_UNIT, SERVICE_USER
from raft_engine.common.system.paths import exists

_LISTEN: Final = ("listen.management", "listen.raft")


def answer(request: dict[str, Any]) -> str:
    """Carry out a request that came over ssh. Return JSON: the report, or the reason of a failure as a string."""
    try:
        return json.dumps(asdict(install(Request(**request))), default=str)
    except (InstallError, OSError, ImportError) as error:
        return json.dumps(str(error))


def install(request: Request) -> Report:
    """Make the machine what the request says, without deleting data. Only a restart, a rollback or a removal stops a node.

    Raises:
        InstallError: The machine or the files are unfit, or a program failed.
        OSError: A file cannot be read or written.
    """
    if not os.access(ETC.parent, os.W_OK):
        raise InstallError(f"{ETC.parent} is not writable; run the command with sudo")
    if not exists(ROOT / "run/systemd/system"):
        raise InstallError("the machine does not run systemd; start the node with its own service manager")
    with ExitStack() as cleanup:
        old_umask = os.umask(0o022)
        cleanup.callback(os.umask, old_umask)
        lock = os.open(ETC.parent, os.O_RDONLY)
        cleanup.callback(os.close, lock)
        # An installation goes on after its connection has dropped, so a second one must wait for it.
        fcntl.flock(lock, fcntl.LOCK_EX)
        service = observe_service()
        if request.disables:
            return disable(request, service)
        record = _current_record(request, service)
        if request.rolls_back:
            return roll_back(request, record, service)
        changes = _plan(request, record, service, cleanup)
        _check_revoked(request, changes.report)
        _check_approved(request, changes.report)
        if not request.dry_run:
            changes.make()
            _sync(changes.report)
        return changes.report


def _check_revoked(request: Request, report: Report) -> None:
    """Refuse to bring back a credential that the machine has removed before."""
    if report.returning and not request.allows_revoked:
        names = ", ".join(report.returning)
        has_plan = request.approved is not None  # `cluster apply` has another option, which its next plan names
        otherwise = "and repeat the command" if has_plan else "or --allow-revoked"
        raise InstallError(f"the {names} may have been revoked; use the latest copy of the files, {otherwise}")


def _check_approved(request: Request, report: Report) -> None:
    """Refuse to overwrite anything that the confirmed plan did not list.

    Overwriting less than the plan listed is allowed, so a request that was partly carried out can be repeated.
    """
    if request.approved is None:
        return
    unseen = [one for one in report.replaces if one not in request.approved]
    if unseen:
        raise InstallError(
            f"the machine changed after the plan was made, and is left as it is; the plan did not say: {'; '.join(unseen)}"
        )


def _sync(report: Report) -> None:
    """Flush what useradd, chown and systemctl have written, also in an earlier call that was killed."""
    directories = [ETC.parent, UNITS]
    if report.starts:
        directories.append(directory_of(report.settings))
    run("sync", "--file-system", *filter(exists, directories))


def _current_record(request: Request, service: Service) -> Record:
    """Return the record of this node, with what has happened since it was written."""
    record = load_record()
    present = present_settings()
    known_settings = record.sent | present
    if known_settings:
        check_node(request, known_settings.get("cluster"), known_settings.get("node_id"), SETTINGS_FILE)
    record = _with_interrupted_writes(record, present)
    # Once the node works after a restart with the latest change, there is nothing left to roll back.
    works_after_restart = request.is_up and service.is_running and not _started_before_change(service, record)
    if works_after_restart or not request.keeps_previous:
        return replace(record, previous=None)
    return record


def _started_before_change(service: Service, record: Record) -> bool:
    """Return whether the node has not been restarted since the last change that needs a restart.

    An *invocation* is systemd's id of one start of the service. Such a change stores the current one in `Record.outdated`.
    """
    return service.invocation == record.outdated


def _with_interrupted_writes(record: Record, present: Settings) -> Record:
    """Return the record in which the values that a killed installation has already written count as sent.

    Otherwise they would be taken for edits on the machine. `present` is what node.toml holds.
    """
    if not record.sent or not present:  # on a first installation, or without a node.toml, nothing looks like an edit
        return replace(record, writing={})
    already_written = {name: value for name, value in record.writing.items() if present.get(name) == value}
    return replace(record, sent=overlaid(record.sent, already_written), writing={})


def _plan(request: Request, record: Record, service: Service, cleanup: ExitStack) -> Changes:
    """Return the report and the ordered changes for a request. No change is made yet, except that new software is built."""
    changes = Changes()
    report = changes.report
    present = present_settings()
    software = prepare(request, changes, cleanup)
    _check_releases(service, report.version)
    _put_user(changes)  # comes first, because the user owns the record

    # The node's files: settings, credentials, data and software.
    first_file_action = len(changes.actions)
    new_settings, record_with_settings = plan_settings(request, record, service, software, present, changes)
    credentials = put_credentials(request, present, record, changes)
    report.replaces += [f"bring back the {one}" for one in report.returning]
    put_data(request, report.settings, changes, cleanup, is_new=service.is_new)
    if service.is_new:
        _check_addresses(report.settings)
    elif service.is_running:
        _check_new_addresses(present, new_settings, knows_ports=not _started_before_change(service, record))
    decision = _decide(request, service, software, has_problems=bool(report.problems), has_data=report.has_data)
    report.starts = decision.starts
    put_plaintext_permission(changes)  # before the software that needs it
    _put_software(request, record, software, decision, changes)

    # The record is saved twice: as unfinished before the files change, and as final afterwards.
    changed_values = {name: new_settings.get(name) for name in differing(present, new_settings)}
    installed = replace(
        record_with_settings, credentials=credentials.after, owned_clients=credentials.owned_clients, is_complete=True
    )
    final_record = _with_due_restart(installed, request, service, decision, present, changed_values)
    unfinished_record = _unfinished_record(record, final_record, changed_values, credentials.before)
    _put_records(unfinished_record, final_record, service, changes, first_file_action=first_file_action)

    _put_service(request, final_record, decision, changes, has_earlier_change=record.previous is not None)
    put_timers(request, changes)
    if not decision.starts:
        report.needs_restart = _needs_restart(service, final_record, report, software_differs=decision.software_differs)
        report.can_roll_back = service.is_running and record.previous is not None
    return changes


def _check_releases(service: Service, intended_version: str) -> None:
    """Refuse whatever could put a node of an unsupported release beside one of this version."""
    if is_unsupported(intended_version):
        raise InstallError(f"version {intended_version} is too old; add --package with {OLDEST_VERSION} or later")
    present_version = version_in(current_environment())
    if service.is_running and is_unsupported(present_version):
        raise InstallError(
            f"the node runs version {present_version}; first stop all nodes, as described in docs/upgrade.md#older-releases"
        )


def _put_user(changes: Changes) -> None:
    if not run("id", "-u", SERVICE_USER, check=False):
        useradd = partial(run, "useradd", "--system", "--user-group", "--no-create-home", SERVICE_USER)
        changes.add(f"create the user {SERVICE_USER}", useradd)


def _check_addresses(settings: Settings) -> None:
    for name in _LISTEN:
        _check_address(settings[name], may_be_own=False)


def _check_new_addresses(present: Settings, settings: Settings, *, knows_ports: bool) -> None:
    """Refuse to move a running node to an address on which it could not listen after its restart.

    Args:
        knows_ports: Whether the node runs with the `present` settings. Otherwise any port in use may be its own.
    """
    own_ports = {str(present.get(name)).rpartition(":")[2] for name in _LISTEN}
    for name in _LISTEN:
        if (address := settings.get(name)) and address != present.get(name):
            _check_address(address, may_be_own=not knows_ports or address.rpartition(":")[2] in own_ports)


def _check_address(address: str, *, may_be_own: bool) -> None:
    host, _, port = address.rpartition(":")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.create_server((host.strip("[]"), int(port)), family=family).close()
    except OSError as error:
        is_taken = error.errno == errno.EADDRINUSE
        if is_taken and may_be_own:
            return
        first = "stop the program that listens there" if is_taken else "give the machine that address"
        remedy = f"{first}, or correct [listen] in node.toml"
        raise InstallError(f"the node cannot listen on {address}: {error.strerror}; {remedy}") from error


class _Decision(NamedTuple):
    """What an installation does with the service and its software.

    Attributes:
        starts: Whether to start the service.
        enables: Whether to enable the service at boot.
        software_differs: Whether the intended software differs from the present one.
        links_software: Whether the units and links of the intended software are installed now.
    """

    starts: bool
    enables: bool
    software_differs: bool
    links_software: bool

    @property
    def replaces_software(self) -> bool:
        return self.links_software and self.software_differs


def _decide(request: Request, service: Service, software: Software, *, has_problems: bool, has_data: bool) -> _Decision:
    software_differs = current_environment() != software.wanted.resolve()
    if has_problems:
        return _Decision(starts=False, enables=False, software_differs=software_differs, links_software=False)
    may_run = request.is_member or not has_data  # a node that the cluster does not have must not run on old data
    starts = (request.restarts and service.is_running) or (may_run and service.is_to_start(request))
    is_restart_next = request.switches
    return _Decision(
        starts=starts,
        enables=may_run and not service.is_enabled,
        software_differs=software_differs,
        # Other software waits for a start. The units and links of the present software may be repaired at any time.
        links_software=starts or is_restart_next or not software_differs,
    )


def _put_software(request: Request, record: Record, software: Software, decision: _Decision, changes: Changes) -> None:
    if decision.software_differs:
        _check_and_report_version(request, software, changes.report, will_switch=decision.links_software)
    if decision.links_software:
        switch(software.wanted, software.built, changes, repairs_half_switch=not record.is_complete)


def _check_and_report_version(request: Request, software: Software, report: Report, *, will_switch: bool) -> None:
    """Add the change of the version to the report.

    Raises:
        InstallError: The new version may be an earlier one, and cannot read the node's data. This is checked in a
            dry run, and again when the software is switched.
    """
    old_environment = current_environment()
    difference = of_version(version_in(old_environment), report.version)
    is_old_version_unknown = old_environment is not None and difference.old is None
    may_be_downgrade = difference.is_downgrade or is_old_version_unknown
    must_check_data = may_be_downgrade and report.has_data and (will_switch or request.dry_run)
    if must_check_data and (why := why_unreadable(software.built, directory_of(report.settings))):
        raise InstallError(f"{why}; install a version that reads this format, or restore a backup on empty nodes")
    report.differences.append(difference)
    if old_environment:
        report.replaces.append(f"replace the software in {old_environment}")
    if will_switch:
        report.changes.append(str(difference))
    else:
        report.at_restart.append(str(difference))


def _with_due_restart(
    record: Record, request: Request, service: Service, decision: _Decision, present: Settings, changed_values: Settings
) -> Record:
    """Return the record. If the changes need a restart, mark the process as outdated and note what a rollback puts back."""
    restart_settings = [name for name in changed_values if not name.startswith(RELOADED)]
    if not restart_settings and not decision.replaces_software:
        return record
    if not request.keeps_previous or not present:
        return replace(record, outdated=service.invocation, previous=None)
    return replace(record, outdated=service.invocation, previous=previous_of(record, present, restart_settings, service))


def _unfinished_record(before: Record, after: Record, changed_values: Settings, credentials_before: list[str]) -> Record:
    """Return the record that the machine has while the changes are made, and keeps if the installation is killed.

    It already says what a rollback would put back, but does not claim the new settings and credentials yet. The
    tokens file may be the old or the new one, so the clients of both count as owned.
    """
    return replace(
        after,
        sent=before.sent,
        pending=before.pending,
        writing=changed_values,
        credentials=credentials_before,
        owned_clients=sorted({*before.owned_clients, *after.owned_clients}),
        is_complete=False,
    )


def _put_records(unfinished: Record, final: Record, service: Service, changes: Changes, *, first_file_action: int) -> None:
    """Save `unfinished` before the changes to the files, and `final` after those changes and the reloads.

    A record's `origins` and `owned_clients` only say who has sent what. If nothing else changes, `final` is saved
    without a reload, and without a line in the report.
    """
    stored = load_record()
    origins_differ = final.origins != stored.origins
    other_fields_differ = replace(final, origins=stored.origins, owned_clients=stored.owned_clients) != stored
    if changes.actions or other_fields_differ:
        changes.actions.insert(first_file_action, unfinished.save)
        _put_reloads(service, changes)
        changes.add(f"write {RECORD_FILE}", final.save)
    elif final != stored:
        changes.actions.append(final.save)
    changes.report.is_copy_behind = origins_differ


def _put_reloads(service: Service, changes: Changes) -> None:
    changes.actions.append(partial(run, "systemctl", "daemon-reload"))
    if service.is_running:
        changes.actions.append(partial(run, "systemctl", "reload", SERVICE_UNIT))


def _put_service(
    request: Request, record: Record, decision: _Decision, changes: Changes, *, has_earlier_change: bool
) -> None:
    if decision.starts and request.restarts:
        changes.add(f"stop {SERVICE_UNIT}", partial(run, "systemctl", "stop", SERVICE_UNIT))
    if decision.starts:
        changes.add(f"start {SERVICE_UNIT}", partial(_start, request, record, has_earlier_change=has_earlier_change))
    if decision.enables:
        changes.add(f"enable {SERVICE_UNIT}", partial(run, "systemctl", "enable", SERVICE_UNIT))


def _start(request: Request, record: Record, *, has_earlier_change: bool) -> None:
    """Start a stopped node. If it fails, put back what it had before.

    Args:
        has_earlier_change: Whether the node has not worked since the change of an earlier request. A start does not
            prove that change right, so its rollback stays possible.
    """
    began = time.time()
    if try_to_start():
        if record.previous is not None and not has_earlier_change:
            replace(record, previous=None).save()
        return
    why = last_error(began) or f"to see why, run there: sudo journalctl -u {SERVICE_UNIT}"
    if record.previous is None:
        raise InstallError(f"the node did not start: {why}")
    problems = roll_back(request, record, observe_service()).problems
    outcome = "; ".join(problems) or "it runs with its previous settings and software"
    raise InstallError(f"the node did not start: {why}; after the rollback, {outcome}")


def _needs_restart(service: Service, record: Record, report: Report, *, software_differs: bool) -> bool:
    """Return whether the node is running with other software or settings than the intended ones."""
    return service.is_running and (software_differs or bool(report.at_restart) or _started_before_change(service, record))
