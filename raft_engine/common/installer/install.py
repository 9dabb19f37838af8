"""Compares a machine with a request, and makes the changes that are missing.

Every change is atomic or can be repeated, so a second call finishes one that was killed.

A running node gets new software, and settings that need a restart, only with the request that precedes its restart.
Until then, it survives a crash or a reboot with what it has.
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
import time
from contextlib import ExitStack
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

from raft_engine.common.installer.credentials import intended, put_credentials
from raft_engine.common.installer.data import check_move, check_node, directory_of, put_access, put_data, why_astray
from raft_engine.common.installer.machine import ETC, ROOT, Changes, InstallError, Report, Request, run, text_of
from raft_engine.common.installer.record import RECORD_FILE, Record, load_record
from raft_engine.common.installer.rollback import previous_of, roll_back
from raft_engine.common.installer.service import Service, last_error, observe_service, try_to_start
from raft_engine.common.installer.settings import (
    RELOADED,
    SETTINGS_FILE,
    Settings,
    described,
    differing,
    merged,
    overlaid,
    parse_settings,
    present_settings,
    why_invalid,
    with_settings,
)
from raft_engine.common.installer.software import current_environment, prepare, switch
from raft_engine.common.installer.timers import put_timers
from raft_engine.common.service_layout import SERVICE_UNIT, SERVICE_USER


def answer(request: dict[str, Any]) -> str:
    """Carry out a request that came over ssh. Return JSON: the report, or the reason of a failure as a string."""
    try:
        return json.dumps(asdict(install(Request(**request))), default=str)
    except (InstallError, OSError, ImportError) as error:
        return json.dumps(str(error))


def install(request: Request) -> Report:
    """Make the machine what the request says, without deleting data. Only a rollback stops a node.

    Raises:
        InstallError: The machine or the files are unfit, or a program failed.
        OSError: A file cannot be read or written.
    """
    if not os.access(ETC.parent, os.W_OK):
        raise InstallError(f"{ETC.parent} is not writable; run the command with sudo")
    if not (ROOT / "run/systemd/system").exists():
        raise InstallError("the machine does not run systemd; start the node with its own service manager")
    with ExitStack() as cleanup:
        cleanup.callback(os.umask, os.umask(0o022))
        cleanup.callback(os.close, lock := os.open(ETC.parent, os.O_RDONLY))
        fcntl.flock(lock, fcntl.LOCK_EX)  # an installation goes on after its connection has dropped
        service = observe_service()
        record = _current_record(request, service)
        if request.rolls_back:
            return roll_back(request, record, service)
        changes = _plan(request, record, service, cleanup)
        if changes.report.revoked and not request.allows_revoked:
            names = ", ".join(changes.report.revoked)
            raise InstallError(f"the {names} may have been revoked; use the latest copy of the files, or --allow-revoked")
        if not request.dry_run:
            changes.make()
        return changes.report


def _current_record(request: Request, service: Service) -> Record:
    """Return the record of this node, with what has happened since it was written."""
    record, present = load_record(), present_settings()
    if known := record.sent | present:
        check_node(request, known.get("cluster"), known.get("node_id"), SETTINGS_FILE)
    if record.previous is None:
        return record
    if record.sent and present and not record.is_complete:  # what a killed installation wrote is no edit
        record = replace(record, sent=overlaid(record.sent, {name: present.get(name) for name in record.previous.settings}))
    is_back = request.is_up and service.is_running and service.invocation != record.outdated
    return replace(record, previous=None) if is_back or not request.keeps_previous else record


def _plan(request: Request, record: Record, service: Service, cleanup: ExitStack) -> Changes:
    changes = Changes()
    report, present = changes.report, present_settings()
    wanted, built = prepare(request, changes, cleanup)
    if not run("id", "-u", SERVICE_USER, check=False):
        useradd = partial(run, "useradd", "--system", "--user-group", "--no-create-home", SERVICE_USER)
        changes.add(f"create the user {SERVICE_USER}", useradd)
    first_write = len(changes.actions)

    written, after = present, record
    if sent := _choose_settings(request, present, record, built, report):
        written = _put_settings(request, present, service, changes)
        after = (
            _with_sent(record, sent, written, report.settings) if "node.toml" in request.files or record.pending else record
        )
    had, has_had = put_credentials(request, present, record.credentials, changes)
    put_data(request, report.settings, changes, cleanup, is_new=service.is_new)
    if service.is_new:
        _check_addresses(report.settings)

    may_run = not report.problems and (request.is_member or not report.has_data)
    report.starts = may_run and _is_to_start(request, service)
    is_upgrade = current_environment() != wanted.resolve()
    if switches := (request.switches or report.starts or not is_upgrade) and not report.problems:
        switch(wanted, built, changes)
    edited = [name for name in differing(present, written) if not name.startswith(RELOADED)]
    if edited or (switches and is_upgrade):
        previous = previous_of(record, present, edited) if request.keeps_previous and present else None
        after = replace(after, outdated=service.invocation, previous=previous)
    is_outdated = is_upgrade or bool(report.at_restart) or after.outdated == service.invocation
    report.needs_restart = service.is_running and is_outdated

    after = replace(after, credentials=has_had, is_complete=True)
    if changes.actions or after != load_record():
        meanwhile = replace(after, sent=record.sent, pending=record.pending, credentials=had, is_complete=False)
        changes.actions.insert(first_write, meanwhile.save)
        changes.actions.append(partial(run, "systemctl", "daemon-reload"))
        if service.is_running:
            changes.actions.append(partial(run, "systemctl", "reload", SERVICE_UNIT))
        changes.add(f"write {RECORD_FILE}", after.save)
    if report.starts:
        changes.add(f"start {SERVICE_UNIT}", partial(_start, request, after))
    if may_run and not service.is_enabled:
        changes.add(f"enable {SERVICE_UNIT}", partial(run, "systemctl", "enable", SERVICE_UNIT))
    put_timers(request, changes)
    return changes


def _is_to_start(request: Request, service: Service) -> bool:
    return service.is_new or (request.starts and not service.is_running)


def _choose_settings(request: Request, present: Settings, record: Record, built: Path, report: Report) -> Settings | None:
    """Enter the intended settings into the report, and return those that were sent.

    Return None if edits on the machine have made its file invalid. That file then stays as it is, and the
    credentials are still installed.
    """
    text = text_of(SETTINGS_FILE)
    sent = parse_settings(request.files.get("node.toml", "")) or record.pending or record.sent or present
    if not (text or "node.toml" in request.files):
        raise InstallError(f"neither the machine nor {request.cluster}-{request.node}/ has a node.toml; use a new node id")
    report.settings = settings = merged(present, sent, record.sent)
    why = "it is not TOML" if text and not present else why_invalid(settings, intended(request, settings), built)
    if why:
        if own := why_invalid(sent, intended(request, sent), built):
            raise InstallError(f"the node would not start with these files ({own}); correct them")
        report.settings = sent | settings
        report.problems.append(f"the node would not start with {SETTINGS_FILE} ({why}); correct that file")
        return None
    report.kept += [
        f"{name} is {settings.get(name, 'not set')} in {SETTINGS_FILE}, instead of {sent.get(name, 'the default')}"
        for name in differing(settings, sent)
    ]
    report.revoked += [
        f"certificate {one}" for one in present.get("tls.refuse", ()) if one not in settings.get("tls.refuse", ())
    ]
    return sent


def _put_settings(request: Request, present: Settings, service: Service, changes: Changes) -> Settings:
    """Add the change of node.toml that is due, and return the settings that the file then has."""
    report = changes.report
    written = settings = report.settings
    old, new = directory_of(present or settings), directory_of(settings)
    check_move(request, old, new, is_running=service.is_running)
    if why := why_astray(request, new):
        if old != new or not present:
            raise InstallError(why)
        report.problems.append(why)
    if not present:
        changes.put(SETTINGS_FILE, request.files["node.toml"])
        return written

    if report.problems or not (request.switches or _is_to_start(request, service)):
        written = _without_restart(request, present, settings)
    elif old != new and not service.is_new:
        put_access(new, changes)
    if names := differing(present, written):
        changes.put(SETTINGS_FILE, with_settings(text_of(SETTINGS_FILE), written), described(written, names))
        report.changes_credentials = any(name.startswith(RELOADED) for name in names)
    if names := differing(written, settings):
        report.at_restart.append(f"write {SETTINGS_FILE} ({described(settings, names)})")
    return written


def _without_restart(request: Request, present: Settings, settings: Settings) -> Settings:
    """Return the present settings with the new [tls] and [security].

    These sections wait too if they are valid only with the other new settings, or with the new software.
    """
    reloaded = {name: settings.get(name) for name in differing(present, settings) if name.startswith(RELOADED)}
    mixed, environment = overlaid(present, reloaded), current_environment()
    if reloaded and environment and why_invalid(mixed, intended(request, mixed), environment):
        return present
    return mixed


def _with_sent(record: Record, sent: Settings, written: Settings, intended_settings: Settings) -> Record:
    """Return the record with these settings as sent. One that waits keeps its value, so that it is not taken for an edit."""
    waiting = {name: written.get(name) for name in differing(written, intended_settings)}
    return replace(record, sent=overlaid(sent, waiting), pending=sent if waiting else {})


def _check_addresses(settings: Settings) -> None:
    for address in (settings["listen.management"], settings["listen.raft"]):
        host, _, port = address.rpartition(":")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            socket.create_server((host.strip("[]"), int(port)), family=family).close()
        except OSError as error:
            remedy = "stop the program that listens there, or correct [listen] in node.toml"
            raise InstallError(f"the node cannot listen on {address}: {error.strerror}; {remedy}") from error


def _start(request: Request, record: Record) -> None:
    """Start a stopped node. If it fails, put back what it had before."""
    began = time.time()
    if try_to_start():
        if record.previous is not None:
            replace(record, previous=None).save()
        return
    why = last_error(began) or f"to see why, run there: sudo journalctl -u {SERVICE_UNIT}"
    if record.previous is None:
        raise InstallError(f"the node did not start: {why}")
    problems = roll_back(request, record, observe_service()).problems
    outcome = "; ".join(problems) or "it runs with its previous settings and software"
    raise InstallError(f"the node did not start: {why}; after the rollback, {outcome}")
