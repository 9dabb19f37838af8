"""Decides which settings a machine gets now, and which wait for the restart of its node."""

from __future__ import annotations

from dataclasses import replace

from raft_engine.common.installer.credentials import intended
from raft_engine.common.installer.data import check_move, directory_of, put_access, why_astray
from raft_engine.common.installer.differences import shown
from raft_engine.common.installer.machine import Changes, InstallError, Report, Request, text_of
from raft_engine.common.installer.origins import origins_after, replaced_settings
from raft_engine.common.installer.record import Record
from raft_engine.common.installer.service import Service
from raft_engine.common.installer.settings import (
    RELOADED,
    SETTINGS_FILE,
    Settings,
    described,
    differing,
    merged,
    overlaid,
    parse_settings,
    put_settings,
    why_invalid,
)
from raft_engine.common.installer.software import Software, borrow_packages, current_environment
from raft_engine.common.node_toml import as_plain_toml


def plan_settings(
    request: Request, record: Record, service: Service, software: Software, present: Settings, changes: Changes
) -> tuple[Settings, Record]:
    """Add the change of node.toml that is due. Return the settings and the record that the machine then has."""
    report = changes.report
    sent = _choose_settings(request, present, record, software, report)
    if not sent:
        return present, record
    if present and not borrow_packages(software.built):  # without tomlkit, an existing file cannot be edited
        return present, record
    written = _put_settings(request, present, service, changes)
    if present:
        differences = replaced_settings(request, record, present, report.settings)
        report.differences += differences
        report.replaces += map(str, differences)
        report.changes += [str(one) for one in differences if one.is_pending]
    if "node.toml" in request.files:
        record = replace(record, origins=origins_after(request, record, present, sent))
    elif not record.pending:
        return written, record
    return written, _with_sent(record, sent, written, report.settings)


def _choose_settings(
    request: Request, present: Settings, record: Record, software: Software, report: Report
) -> Settings | None:
    """Enter the intended settings into the report, and return those that were sent.

    Return None if edits on the machine have made its file invalid. That file then stays as it is, and the
    credentials are still installed.
    """

    def why_refused(settings: Settings) -> str:
        return why_invalid(settings, intended(request, settings), software.built) if software.starts else ""

    text = text_of(SETTINGS_FILE)
    # A request without a node.toml repeats the settings that the machine was sent last.
    sent = parse_settings(request.files.get("node.toml", "")) or record.pending or record.sent or present
    if not (text or "node.toml" in request.files):
        raise InstallError(f"neither the machine nor {request.cluster}-{request.node}/ has a node.toml; use a new node id")
    report.settings = settings = merged(present, sent, record.sent)
    why = "it is not TOML" if text and not present else why_refused(settings)
    if why:
        if why_sent_refused := why_refused(sent):
            raise InstallError(f"the node would not start with these files ({why_sent_refused}); correct them")
        report.settings = sent | settings
        report.problems.append(f"the node would not start with {SETTINGS_FILE} ({why}); correct that file")
        return None
    report.kept += [
        f"{name} is {shown(settings.get(name))} in {SETTINGS_FILE}, instead of {shown(sent.get(name))}"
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
    old = directory_of(present or settings)
    new = directory_of(settings)
    check_move(request, old, new, is_running=service.is_running)
    if why := why_astray(request, new):
        if old != new or not present:
            raise InstallError(why)
        report.problems.append(why)
    if not present:
        changes.put(SETTINGS_FILE, as_plain_toml(request.files["node.toml"]))
        return written

    if report.problems or not (request.switches or service.is_to_start(request)):
        written = _without_restart(request, present, settings)
    elif old != new and not service.is_new:
        put_access(new, changes)
    put_settings(present, written, changes)
    report.changes_credentials = any(name.startswith(RELOADED) for name in differing(present, written))
    report.at_restart += described(written, settings)
    return written


def _without_restart(request: Request, present: Settings, settings: Settings) -> Settings:
    """Return the present settings with the new [tls] and [security].

    A running node reloads these two sections. But if the present software does not accept them beside the present
    settings, or cannot check them, they wait for the restart too. Only `tls.refuse` is then installed, so that a
    refused certificate is locked out at once.
    """
    reloaded = {name: settings.get(name) for name in differing(present, settings) if name.startswith(RELOADED)}
    mixed = overlaid(present, reloaded)
    environment = current_environment()
    if reloaded and environment and why_invalid(mixed, intended(request, mixed), environment):
        return overlaid(present, {"tls.refuse": settings.get("tls.refuse")}) if "tls.cert" in present else present
    return mixed


def _with_sent(record: Record, sent: Settings, written: Settings, intended_settings: Settings) -> Record:
    """Return the record that remembers these settings as the latest that were sent.

    A difference between node.toml and `Record.sent` counts as an edit on the machine. So a setting that waits for
    the restart keeps its old value in `Record.sent`, and its new value goes to `Record.pending`.
    """
    waiting = {name: written.get(name) for name in differing(written, intended_settings)}
    return replace(record, sent=overlaid(sent, waiting), pending=sent if waiting else {})
