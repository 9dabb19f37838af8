"""Compares a machine with a request, and makes the changes that are missing.

Every change is atomic or can be repeated, so a second call finishes one that was killed. What the files
cannot show is in /etc/raft/installed.json: see `_Record`.

Without a readable `installed.json`, the machine is treated as set up by hand. Unknown fields are
ignored.
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from raft_engine.common.installer.credentials import intended, put_credentials
from raft_engine.common.installer.data import check_node, put_data
from raft_engine.common.installer.machine import (
    ETC,
    ROOT,
    Changes,
    InstallError,
    Report,
    Request,
    property_of,
    run,
    text_of,
    write,
)
from raft_engine.common.installer.settings import (
    RELOADED,
    SETTINGS_FILE,
    Settings,
    differing,
    merged,
    parse_settings,
    why_invalid,
    with_settings,
)
from raft_engine.common.installer.software import current_environment, prepare, switch
from raft_engine.common.installer.timers import put_timers
from raft_engine.common.service_layout import SERVICE_UNIT, SERVICE_USER

_RECORD_FILE: Final = ETC / "installed.json"


@dataclass
class _Record:
    """What a machine remembers of earlier installations.

    Attributes:
        sent: The settings that were sent last. Where node.toml differs from them, it was edited.
        credentials: A name for every token and certificate that the machine has had, and the ids of revoked
            tokens, so that none returns unnoticed.
        outdated: systemd's id of a start of the service after which its software or settings were changed.
        is_complete: False from the first change until the node and systemd were told of the last one.
    """

    sent: Settings = field(default_factory=dict)
    credentials: list[str] = field(default_factory=list)
    outdated: str = ""
    is_complete: bool = False

    def save(self) -> None:
        write(_RECORD_FILE, json.dumps(asdict(self), indent=2))


def answer(request: dict[str, Any]) -> str:
    """Carry out a request that came over ssh. Return JSON: the report, or the reason of a failure as a string."""
    try:
        return json.dumps(asdict(install(Request(**request))), default=str)
    except (InstallError, OSError, ImportError) as error:
        return json.dumps(str(error))


def install(request: Request) -> Report:
    """Make the machine what the request says, without deleting data or restarting a node.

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
        changes = _plan(request, cleanup)
        if changes.report.revoked and not request.allows_revoked:
            names = ", ".join(changes.report.revoked)
            raise InstallError(f"the {names} may have been revoked; use the latest copy of the files, or --allow-revoked")
        if not request.dry_run:
            for action in changes.actions:
                action()
        return changes.report


def _plan(request: Request, cleanup: ExitStack) -> Changes:
    changes, record = Changes(), _Record()
    present: Settings = {}
    report = changes.report
    with suppress(ValueError, TypeError):  # without a record, the machine is adopted
        stored = json.loads(text_of(_RECORD_FILE))
        record = _Record(**{name: stored[name] for name in asdict(record) if name in stored})
    with suppress(ValueError):  # `_put_settings` reports that
        present = parse_settings(text_of(SETTINGS_FILE))
    if known := record.sent | present:
        check_node(request, known.get("cluster"), known.get("node_id"), SETTINGS_FILE)
    is_running = property_of(SERVICE_UNIT, "ActiveState") in {"active", "reloading"}
    is_enabled = property_of(SERVICE_UNIT, "UnitFileState") == "enabled"
    is_new, invocation = not (is_running or is_enabled), property_of(SERVICE_UNIT, "InvocationID")
    wanted, built = prepare(request, changes, cleanup)
    if not run("id", "-u", SERVICE_USER, check=False):
        useradd = partial(run, "useradd", "--system", "--user-group", "--no-create-home", SERVICE_USER)
        changes.add(f"create the user {SERVICE_USER}", useradd)
    first_write = len(changes.actions)
    sent = _put_settings(request, present, record.sent, built, changes)
    before, after = put_credentials(request, report.settings, record.credentials, changes)
    put_data(request, report.settings["data_dir"], changes, cleanup, is_new=is_new)
    if is_new:
        _check_addresses(report.settings)
    may_run = not report.problems and (request.is_member or not report.has_data)
    report.starts = may_run and not is_running and (is_new or request.starts)
    is_upgrade = current_environment() != wanted.resolve()
    if switches := (request.switches or report.starts or not is_upgrade) and not report.problems:
        switch(wanted, built, changes)
    edited = [name for name in differing(present, report.settings) if not name.startswith(RELOADED)]
    outdated = invocation if (edited and not report.problems) or (switches and is_upgrade) else record.outdated
    report.needs_restart = is_running and (is_upgrade or outdated == invocation)
    if changes.actions or record != _Record(sent, after, outdated, is_complete=True):
        changes.actions.insert(first_write, replace(record, credentials=before, outdated=outdated, is_complete=False).save)
        changes.actions.append(partial(run, "systemctl", "daemon-reload"))
        if is_running:
            changes.actions.append(partial(run, "systemctl", "reload", SERVICE_UNIT))
        changes.add(f"write {_RECORD_FILE}", _Record(sent, after, outdated, is_complete=True).save)
    if report.starts:
        changes.add(f"start {SERVICE_UNIT}", _start)
    if may_run and not is_enabled:
        changes.add(f"enable {SERVICE_UNIT}", partial(run, "systemctl", "enable", SERVICE_UNIT))
    put_timers(request, changes)
    return changes


def _put_settings(request: Request, present: Settings, last_sent: Settings, built: Path, changes: Changes) -> Settings:
    """Add the change of node.toml, and return the settings to remember as sent.

    If edits on the machine have made the file invalid, it stays as it is, and the credentials are still installed.
    """
    report, text = changes.report, text_of(SETTINGS_FILE)
    sent = parse_settings(request.files.get("node.toml", "")) or last_sent or present
    if not (text or "node.toml" in request.files):
        raise InstallError(f"neither the machine nor {request.cluster}-{request.node}/ has a node.toml; use a new node id")
    report.settings = settings = merged(present, sent, last_sent)
    why = "it is not TOML" if text and not present else why_invalid(settings, intended(request, settings), built)
    if why:
        if own := why_invalid(sent, intended(request, sent), built):
            raise InstallError(f"the node would not start with these files ({own}); correct them")
        report.settings = sent | settings
        report.problems.append(f"the node would not start with {SETTINGS_FILE} ({why}); correct that file")
        return last_sent
    report.kept += [
        f"{name} is {settings.get(name, 'not set')} in {SETTINGS_FILE}, instead of {sent.get(name, 'the default')}"
        for name in differing(settings, sent)
    ]
    report.revoked += [
        f"certificate {one}" for one in present.get("tls.refuse", ()) if one not in settings.get("tls.refuse", ())
    ]
    if not present:
        changes.put(SETTINGS_FILE, request.files["node.toml"])
    elif names := differing(present, settings):
        detail = ", ".join(f"{name} = {settings.get(name, 'the default')}" for name in names)
        changes.put(SETTINGS_FILE, with_settings(text, settings), detail)
        report.changes_credentials = any(name.startswith(RELOADED) for name in names)
    return sent if "node.toml" in request.files else last_sent


def _check_addresses(settings: Settings) -> None:
    for address in (settings["listen.management"], settings["listen.raft"]):
        host, _, port = address.rpartition(":")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            socket.create_server((host.strip("[]"), int(port)), family=family).close()
        except OSError as error:
            remedy = "stop the program that listens there, or correct [listen] in node.toml"
            raise InstallError(f"the node cannot listen on {address}: {error.strerror}; {remedy}") from error


def _start() -> None:
    run("systemctl", "reset-failed", SERVICE_UNIT, check=False)
    try:
        run("systemctl", "start", SERVICE_UNIT)
    except InstallError as error:
        raise InstallError(f"the node did not start; to see why, run there: sudo journalctl -u {SERVICE_UNIT}") from error
