"""Decides which settings a machine gets now, and which wait for the restart of its node.

Four sets of settings are involved:

- `present`: what the machine's node.toml holds before the installation.
- `requested`: what the request asks for.
- `wanted`: `requested` with the edits that were made on the machine. This is `Report.settings`.
- `written`: what node.toml holds afterwards. It lacks the changes in `wanted` that wait for the restart.

The machine's record keeps two more sets for the next installation. `Record.sent` is the baseline: a setting in
node.toml that differs from it counts as an edit on the machine. `Record.pending` keeps the requested settings for
as long as some of them wait for the restart.

For example, a request raises `a` from 1 to 2, which needs a restart. On the machine, `b` was edited from 5 to 6:

         present  requested  wanted  written  Record.sent  Record.pending
    a    1        2          2       1        1            2
    b    6        5          6       6        5            5
"""

from __future__ import annotations

from dataclasses import replace

from raft_engine.common.installer.credentials import intended
from raft_engine.common.installer.data import check_move, directory_of, put_access, why_data_is_elsewhere
from raft_engine.common.installer.differences import shown
from raft_engine.common.installer.machine import Changes, InstallError, Report, Request, text_of
from raft_engine.common.installer.origins import origins_after, replaced_settings
from raft_engine.common.installer.record import Record
from raft_engine.common.installer.served_class import options_for_class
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
from raft_engine.common.settings.node_toml import as_plain_toml


def plan_settings(
    request: Request, record: Record, service: Service, software: Software, present: Settings, changes: Changes
) -> tuple[Settings, Record]:
    """Add the change of node.toml that is due. Return the settings and the record that the machine then has.

    If node.toml has a faulty edit, cannot be edited, or would be empty, `present` and `record` are returned unchanged.

    Raises:
        InstallError: The node would not start, or would not find its data, and the request is at fault.
    """
    report = changes.report
    has_file = bool(text_of(SETTINGS_FILE))
    requested = _requested_settings(request, record, present)
    if not has_file and "node.toml" not in request.files:
        raise InstallError(f"neither the machine nor {request.cluster}-{request.node}/ has a node.toml; use a new node id")
    wanted = merged(present, requested, record.sent)

    is_unreadable = has_file and not present
    why_refused = "it is not TOML" if is_unreadable else _why_refused(request, wanted, software)
    if why_refused:
        _check_requested(request, requested, software)  # if this passes, an edit on the machine is at fault
        _report_faulty_edit(why_refused, wanted, requested, report)
        return present, record
    report.settings = wanted

    if has_file:
        _report_kept_edits(wanted, requested, report)
        _report_readmitted_certificates(present, wanted, report)
        if not borrow_packages(software.built):  # without tomlkit, the file cannot be edited
            return present, record
        written = _put_edited_file(request, present, wanted, service, software, changes)
        _report_replaced_settings(request, record, present, wanted, report)
    else:
        if not requested:  # the request's node.toml is empty, and broken software could not object to that
            return present, record
        _put_first_file(request, wanted, changes)
        written = wanted
    return written, _record_after(request, record, present=present, requested=requested, wanted=wanted, written=written)


def _requested_settings(request: Request, record: Record, present: Settings) -> Settings:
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
    options = options_for_class(request, settings)
    return why_invalid(settings, intended(request, settings), software.built, options)


def _check_requested(request: Request, requested: Settings, software: Software) -> None:
    """Refuse a request whose own settings, without any edits on the machine, would keep the node from starting."""
    if why := _why_refused(request, requested, software):
        raise InstallError(f"the node would not start with these files ({why}); correct them")


def _report_faulty_edit(why_refused: str, wanted: Settings, requested: Settings, report: Report) -> None:
    # node.toml stays as it is, but the later steps still install the credentials.
    # They read `report.settings`, so fill in from the request any setting that an edit has deleted.
    report.settings = requested | wanted
    report.problems.append(
        f"the node would not start with {SETTINGS_FILE} ({why_refused}); correct that file on its machine"
    )


def _report_replaced_settings(request: Request, record: Record, present: Settings, wanted: Settings, report: Report) -> None:
    differences = replaced_settings(request, record, present, wanted)
    report.differences += differences
    report.replaces += map(str, differences)
    # A value that still waited for the restart is not in node.toml, so the file's change does not list it.
    report.changes += [str(one) for one in differences if one.is_pending]


def _report_readmitted_certificates(present: Settings, wanted: Settings, report: Report) -> None:
    """Report each certificate that would leave `tls.refuse` as a revoked credential that the request brings back."""
    still_refused = wanted.get("tls.refuse", ())
    report.revoked += [f"certificate {one}" for one in present.get("tls.refuse", ()) if one not in still_refused]


def _report_kept_edits(wanted: Settings, requested: Settings, report: Report) -> None:
    report.kept += [
        f"{name} is {shown(wanted.get(name))} in {SETTINGS_FILE}, instead of {shown(requested.get(name))}"
        for name in differing(wanted, requested)
    ]


def _data_directory_problem(request: Request, present: Settings, wanted: Settings, service: Service) -> str:
    """Return why an unchanged `data_dir` does not lead to the node's data, or "".

    Raises:
        InstallError: The request changes `data_dir`, and the node cannot move there.
    """
    old_directory = directory_of(present)
    new_directory = directory_of(wanted)
    check_move(request, old_directory, new_directory, is_running=service.is_running)
    why = why_data_is_elsewhere(request, new_directory)
    if why and old_directory != new_directory:
        raise InstallError(why)
    return why


def _put_first_file(request: Request, wanted: Settings, changes: Changes) -> None:
    """Add the change that creates node.toml, with all settings at once."""
    if why := why_data_is_elsewhere(request, directory_of(wanted)):
        raise InstallError(why)
    changes.put(SETTINGS_FILE, as_plain_toml(request.files["node.toml"]))


def _put_edited_file(
    request: Request, present: Settings, wanted: Settings, service: Service, software: Software, changes: Changes
) -> Settings:
    """Add the change of an existing node.toml, and return the settings that the file then has."""
    report = changes.report
    data_problem = _data_directory_problem(request, present, wanted, service)
    if data_problem:
        report.problems.append(data_problem)

    can_start = software.starts and not data_problem
    is_restart_next = request.switches
    precedes_start = is_restart_next or service.is_to_start(request)
    if can_start and precedes_start:
        written = wanted
        moves_directory = directory_of(present) != directory_of(wanted)
        if moves_directory and not service.is_new:
            put_access(directory_of(wanted), changes)
    else:
        written = _without_restart(request, present, wanted)
    put_settings(present, written, changes)
    report.changes_credentials = any(name.startswith(RELOADED) for name in differing(present, written))
    report.at_restart += described(written, wanted)
    return written


def _without_restart(request: Request, present: Settings, wanted: Settings) -> Settings:
    """Return the present settings with the new [tls] and [security].

    A running node reloads these two sections, so its present software must accept them beside the present settings.
    If that check fails, they wait for the restart too. Only `tls.refuse` is then installed, so that a refused
    certificate is locked out at once.
    """
    reloaded = {name: wanted.get(name) for name in differing(present, wanted) if name.startswith(RELOADED)}
    with_reloaded = overlaid(present, reloaded)
    environment = current_environment()
    if not reloaded or not environment:  # nothing to check, or no software that could object
        return with_reloaded
    is_accepted = not why_invalid(with_reloaded, intended(request, with_reloaded), environment)
    if is_accepted:
        return with_reloaded
    if "tls.cert" not in present:  # without TLS, there is no certificate to lock out
        return present
    return overlaid(present, {"tls.refuse": wanted.get("tls.refuse")})


def _record_after(
    request: Request, record: Record, *, present: Settings, requested: Settings, wanted: Settings, written: Settings
) -> Record:
    """Return the record that remembers the requested settings."""
    if "node.toml" in request.files:
        record = replace(record, origins=origins_after(request, record, present, requested))
    elif not record.pending:  # no new settings were sent, and none were waiting
        return record

    # A setting that waits for the restart keeps its old value in node.toml. The baseline must keep that value too,
    # or the next installation would take it for an edit on the machine.
    old_values = {name: written.get(name) for name in differing(written, wanted)}
    baseline = overlaid(requested, old_values)
    return replace(record, sent=baseline, pending=requested if old_values else {})
