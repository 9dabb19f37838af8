"""The timers for backups and repairs, each with a token and a context of its own."""

from __future__ import annotations

import hashlib
import json
from functools import partial
from typing import Any, Final, NamedTuple

from raft_engine.common.installer.machine import (
    ETC,
    UNITS,
    Changes,
    Request,
    property_of,
    run,
    text_of,
)
from raft_engine.common.installer.settings import Settings
from raft_engine.common.system.paths import exists

_HEADER: Final = "# The installation rewrites this file. To keep your own edits, delete this line.\n"
_PLAINTEXT_DROP_IN: Final = "insecure-allow-plaintext.conf"
_PLAINTEXT_PERMISSION: Final = """\
# The installation keeps this file for as long as node.toml has insecure_allow_plaintext = true.
[Service]
Environment=RAFTCTL_INSECURE_ALLOW_PLAINTEXT=1
"""


class Timer(NamedTuple):
    """A timer, and the credentials of the raftctl that it runs.

    Attributes:
        unit: The name of the timer's unit, with `{}` for the cluster's name if it has one.
        token: The name of the file in /etc/raft that holds the token.
        context: The name of raftctl's configuration file in /etc/raft.
        role: The role of the token.
        owner: The owner of the token.
    """

    unit: str
    token: str
    context: str
    role: str
    owner: str


TIMERS: Final = {
    "backups": Timer("raft-backup.timer", "backup.token", "raftctl.toml", "operate", "backup-timer"),
    "repairs": Timer("raft-doctor-fix@{}.timer", "doctor-fix.token", "doctor-fix.toml", "admin", "repair-timer"),
}


def digest_of_token(timer: Timer) -> str:
    return hashlib.sha256(text_of(ETC / timer.token).strip().encode()).hexdigest()


def put_plaintext_permission(changes: Changes) -> None:
    """Add the changes that let the timers send their tokens without TLS, or not, as the node's settings say.

    The permission is a variable, because raftctl 0.9.0 refuses a context with an unknown key.
    """
    is_allowed = str(changes.report.settings.get("security.insecure_allow_plaintext")).strip().lower() == "true"
    for timer in TIMERS.values():
        service = timer.unit.format("").replace(".timer", ".service")
        drop_in = UNITS / f"{service}.d" / _PLAINTEXT_DROP_IN
        if is_allowed:
            changes.put(drop_in, _PLAINTEXT_PERMISSION)
        elif exists(drop_in):
            changes.add(f"delete {drop_in}", drop_in.unlink)


def put_timers(request: Request, changes: Changes) -> None:
    """Add the changes of the timers. A timer that the request does not name stays enabled or disabled."""
    report = changes.report
    cluster = report.settings["cluster"]
    drop_ins = {path.name for path in UNITS.glob("raft-backup.service.d/*.conf")}
    report.backup_drop_ins = sorted(drop_ins - {_PLAINTEXT_DROP_IN})
    for name, timer in TIMERS.items():
        _put_timer(request, name, timer, timer.unit.format(cluster), changes)


def _put_timer(request: Request, name: str, timer: Timer, unit: str, changes: Changes) -> None:
    """Add the changes of one timer: its token, its context file, and whether its unit is enabled."""
    report = changes.report
    token_file = ETC / timer.token
    context_file = ETC / timer.context
    context_text = text_of(context_file)
    is_on = exists(token_file) and property_of(unit, "UnitFileState") == "enabled"
    is_wanted = request.timers.get(name, is_on)
    is_on_afterwards = is_on if request.dry_run else is_wanted
    if is_on_afterwards:
        # The changes are carried out later, so this is the digest of the machine's old token, or of "" if it has none.
        report.timers[name] = digest_of_token(timer)

    if timer.token in request.files:
        changes.put(token_file, request.files[timer.token])
    if is_wanted and _should_write_context(context_text, request.endpoints):
        changes.put(context_file, _context_of(timer, report.settings, request.endpoints))
    if name == "backups" and is_wanted and not is_on and request.is_up:  # the last backup may be gone with its machine
        changes.add("start a backup", partial(run, "systemctl", "start", "--no-block", "raft-backup.service", check=False))
    if is_wanted != is_on:
        verb = "enable" if is_wanted else "disable"
        changes.add(f"{verb} {unit}", partial(run, "systemctl", verb, "--now", unit))


def _should_write_context(present_text: str, endpoints: list[str]) -> bool:
    """Return whether the context file of an enabled timer is written.

    A missing file is always written. An existing file gets the request's endpoints, unless the operator has deleted
    its header to keep their own edits.
    """
    if not present_text:
        return True
    return bool(endpoints) and present_text.startswith(_HEADER)


def _context_of(timer: Timer, settings: Settings, endpoints: list[str]) -> str:
    """Return the configuration file of a timer's raftctl. Without `endpoints`, it names this node."""
    own_endpoint: Any = settings.get("advertise.management", settings["listen.management"])
    values = {
        "endpoints": endpoints or [own_endpoint],
        "cacert": settings.get("tls.ca"),
        "token-file": timer.token,
    }
    lines = "".join(f"{key} = {json.dumps(value)}\n" for key, value in values.items() if value)
    cluster = json.dumps(settings["cluster"])
    return f"{_HEADER}current-context = {cluster}\n\n[contexts.{cluster}]\n{lines}"
