"""Decides which settings a machine gets now, and which wait for the restart of its node.

Four sets of settings are involved:

- `present`: what the machine's node.toml holds before the installation.
- `sent`: what the request asks for.
- `wanted`: `sent` with the edits that were made on the machine. This is `Report.settings`.
- `written`: what node.toml holds afterwards. It lacks the changes in `wanted` that wait for the restart.
"""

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
        _report_replaced_settings(request, record, present, report)
    if "node.toml" in request.files:
        record = replace(record, origins=origins_after(request, record, present, sent))
    elif not record.pending:  # no new settings were sent, and none were waiting
        return written, record
    return written, _with_sent(record, sent, written, report.settings)


def _choose_settings(
    request: Request, present: Settings, record: Record, software: Software, report: Report
) -> Settings | None:
    """Enter the wanted settings into the report, and return those that were sent.

    Return None if edits on the machine have made its file invalid. That file then stays as it is, and the
    credentials are still installed.
    """
    text = text_of(SETTINGS_FILE)
    sent = _sent_settings(request, record, present)
    if not text and "node.toml" not in request.files:
        raise InstallError(f"neither the machine nor {request.cluster}-{request.node}/ has a node.toml; use a new node id")
    wanted = merged(present, sent, record.sent)
    report.settings = wanted
    is_unreadable = bool(text) and not present
    why_wanted_refused = "it is not TOML" if is_unreadable else _why_refused(request, wanted, software)
    if not why_wanted_refused:
        _report_kept_edits(wanted, sent, report)
        _report_readmitted_certificates(present, wanted, report)
        return sent

    # The fault is in the request if the sent settings are refused even without the machine's edits.
    if why_sent_refused := _why_refused(request, sent, software):
        raise InstallError(f"the node would not start with these files ({why_sent_refused}); correct them")
    report.settings = sent | wanted
    report.problems.append(f"the node would not start with {SETTINGS_FILE} ({why_wanted_refused}); correct that file")
    return None


def _sent_settings(request: Request, record: Record, present: Settings) -> Settings:
    """Return the settings that a request asks for.

    A request without a node.toml repeats the settings that the machine was sent last. If the record has none, it
    asks for the present ones.
    """
    in_request = parse_settings(request.files.get("node.toml", ""))
    return in_request or record.pending or record.sent or present


def _why_refused(request: Request, settings: Settings, software: Software) -> str:
    """Return why the intended software would not start with these settings, or ""."""
    if not software.starts:  # broken software cannot check any settings
        return ""
    return why_invalid(settings, intended(request, settings), software.built)


def _report_replaced_settings(request: Request, record: Record, present: Settings, report: Report) -> None:
    differences = replaced_settings(request, record, present, report.settings)
    report.differences += differences
    report.replaces += map(str, differences)
    report.changes += [str(one) for one in differences if one.is_pending]


def _report_readmitted_certificates(present: Settings, wanted: Settings, report: Report) -> None:
    """Report each certificate that would leave `tls.refuse` as a revoked credential that the request brings back."""
    still_refused = wanted.get("tls.refuse", ())
    report.revoked += [f"certificate {one}" for one in present.get("tls.refuse", ()) if one not in still_refused]


def _report_kept_edits(wanted: Settings, sent: Settings, report: Report) -> None:
    report.kept += [
        f"{name} is {shown(wanted.get(name))} in {SETTINGS_FILE}, instead of {shown(sent.get(name))}"
        for name in differing(wanted, sent)
    ]


def _put_settings(request: Request, present: Settings, service: Service, changes: Changes) -> Settings:
    """Add the change of node.toml that is due, and return the settings that the file then has."""
    report = changes.report
    wanted = report.settings
    old_directory = directory_of(present or wanted)
    new_directory = directory_of(wanted)
    changes_directory = old_directory != new_directory
    check_move(request, old_directory, new_directory, is_running=service.is_running)
    if why := why_astray(request, new_directory):
        # A `data_dir` that misses the data is an error if this request sets it, and a problem if it is set already.
        if changes_directory or not present:
            raise InstallError(why)
        report.problems.append(why)
    if not present:
        changes.put(SETTINGS_FILE, as_plain_toml(request.files["node.toml"]))
        return wanted

    gets_all_now = not report.problems and (request.switches or service.is_to_start(request))
    if gets_all_now:
        written = wanted
        if changes_directory and not service.is_new:
            put_access(new_directory, changes)
    else:
        written = _without_restart(request, present, wanted)
    put_settings(present, written, changes)
    report.changes_credentials = any(name.startswith(RELOADED) for name in differing(present, written))
    report.at_restart += described(written, wanted)
    return written


def _without_restart(request: Request, present: Settings, wanted: Settings) -> Settings:
    """Return the present settings with the new [tls] and [security].

    A running node reloads these two sections. But if the present software does not accept them beside the present
    settings, or cannot check them, they wait for the restart too. Only `tls.refuse` is then installed, so that a
    refused certificate is locked out at once.
    """
    reloaded = {name: wanted.get(name) for name in differing(present, wanted) if name.startswith(RELOADED)}
    with_reloaded = overlaid(present, reloaded)
    environment = current_environment()
    if not reloaded or not environment:
        return with_reloaded
    if not why_invalid(with_reloaded, intended(request, with_reloaded), environment):
        return with_reloaded
    if "tls.cert" not in present:  # without TLS, there is no certificate to lock out
        return present
    return overlaid(present, {"tls.refuse": wanted.get("tls.refuse")})


def _with_sent(record: Record, sent: Settings, written: Settings, wanted: Settings) -> Record:
    """Return the record that remembers these settings as the latest that were sent.

    A difference between node.toml and `Record.sent` counts as an edit on the machine. So a setting that waits for
    the restart keeps its old value in `Record.sent`, and its new value goes to `Record.pending`.
    """
    waiting = {name: written.get(name) for name in differing(written, wanted)}
    return replace(record, sent=overlaid(sent, waiting), pending=sent if waiting else {})
