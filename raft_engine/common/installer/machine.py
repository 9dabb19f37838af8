"""The layout of a node's machine, and the list of changes that an installation makes to it."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from raft_engine.common.installer.differences import Difference
from raft_engine.common.settings.service_layout import SERVICE_CONFIG, SERVICE_USER
from raft_engine.common.system.atomic_file import atomic_file, rename_durably
from raft_engine.common.system.paths import exists
from raft_engine.common.texts.text import UnreadableTextError, decode

ROOT: Final = Path(os.environ.get("RAFT_INSTALL_ROOT", "/"))
"""The variable lets tests use a directory as a machine."""
ETC: Final = ROOT / Path(SERVICE_CONFIG).parent.relative_to("/")
UNITS: Final = ROOT / "etc/systemd/system"
_WRITER: Final = "install"
"""One installation runs at a time, so all use one name for a draft, and replace the draft of a killed installation."""


class InstallError(Exception):
    """The installation cannot go on. The message says why, and what to do."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """What a machine should have. The fields are sent between versions, so their names must not change.

    The *node directory* holds the files for one node. The *operator's directory* holds those of the whole cluster,
    and each operator may have a copy of their own. The fields fall into four groups:

    - The action is to install the node, unless `rolls_back` or `disables` selects another one.
    - What to install: `files`, `directory`, `environment`, `wheels`, `timers` and `endpoints`.
    - What is allowed: `approved`, `switches`, `starts`, `restarts`, `allows_revoked`, `owns_clients` and `keeps_previous`.
    - Who the sender is, and what it has seen: `sender`, `copy`, `is_member`, `is_up` and `is_tried`.

    Attributes:
        rolls_back: Whether to restore the remembered software and settings, instead of installing anything.
        disables: Whether to disable the units of a removed node, instead of installing anything.
        cluster_ids: Used with `disables`: data with any other cluster id belongs to another node, which is left alone.
        files: The texts of the node's files, by their names in the node directory. An absent file stays as it is.
        directory: The node directory on the machine, which may hold `data`. By default, it is in the caller's home.
        environment: The software's Python environment, relative to /opt. If it is empty, the software stays.
        wheels: The files from which to build that environment, in Base64. Without the wheels of the
            dependencies, it needs a package index.
        timers: For each timer by name, True to enable it or False to disable it. One that is absent stays as it is.
        endpoints: The URLs at which the timers' raftctl reaches the cluster.
        approved: The `Report.replaces` of a confirmed plan. Nothing is changed if anything else would be replaced.
        switches: Whether to install also the software and the settings that take effect only at a restart. Otherwise
            a running node gets only the changes that it can reload.
        starts: Whether to start a stopped service. A new service is always started.
        restarts: Whether to stop a running service, and to start it again.
        allows_revoked: Whether to install credentials even if the machine has removed them before.
        owns_clients: Whether a client is removed if the previous request with this flag had its line, and this one
            lacks it. Otherwise a missing line removes no client.
        keeps_previous: Whether to remember the present software and settings, so that a rollback can restore them.
        sender: The user, computer and path that the files come from.
        copy: The id of the sender's copy of the operator's directory.
        is_member: False if the cluster is known to lack this node. It is then started only if it has no data.
        members: The nodes that the sender sees in the cluster. Their notes as decommissioned are deleted.
        is_up: Whether the sender sees the node take part in its cluster. If the node was also restarted since the last
            change, that change has succeeded, and the previous software and settings are forgotten.
        is_tried: Whether the plan has already found that the present software starts, so that it is not tried again.
    """

    cluster: str
    node: int
    files: dict[str, str] = field(default_factory=dict, repr=False)
    directory: str = ""
    environment: str = ""
    wheels: dict[str, str] = field(default_factory=dict, repr=False)
    sender: str = ""
    copy: str = ""
    approved: list[str] | None = None
    timers: dict[str, bool] = field(default_factory=dict)
    endpoints: list[str] = field(default_factory=list)
    switches: bool = False
    starts: bool = False
    restarts: bool = False
    is_member: bool = True
    members: list[int] = field(default_factory=list)
    allows_revoked: bool = False
    owns_clients: bool = False
    keeps_previous: bool = False
    is_up: bool = False
    is_tried: bool = False
    rolls_back: bool = False
    disables: bool = False
    cluster_ids: list[str] = field(default_factory=list)
    dry_run: bool = False


@dataclass(kw_only=True)
class Report:
    """What an installation has changed, or would change in a dry run.

    The fields are sent between versions, so their names must not change. `clients` and `timers` hold the hashes of
    tokens, so never print them.

    A machine remembers every credential that it has removed, so that an old copy of the operator's directory cannot
    bring one back unnoticed. `revoked` and `revocations` come from that memory.

    Attributes:
        changes: A phrase for each change that is made now.
        at_restart: A phrase for each change that waits for the node's restart.
        differences: The settings and the version that change, now or at that restart.
        replaces: A phrase for each setting or software that would be replaced, and each credential that would return.
        is_copy_behind: Whether the machine's record of which copy of the operator's directory has sent each value
            (`Record.origins`) needs an update. A copy's first use of a value needs one, even if no setting changes.
        is_broken: Whether the machine's present software does not start.
        kept: The edits on the machine that stay in place of what was sent.
        problems: What could not be installed, although the rest was.
        revoked: The names of the credentials that the machine has removed before, and that this request would bring back.
        revocations: The ids of all clients that the machine knows as revoked, whatever this request contains.
        clients: The lines of the tokens file after the installation. They include any that only the machine has.
        failure: In the dry run of a rollback, the last error that the node has logged since the change.
        version: The version of the intended software.
        settings: The intended settings, by their full names.
        timers: For each timer that is enabled when the call returns, the hash of its token.
        backup_drop_ins: The names of the files with which the operator has extended the backup unit.
        has_data: Whether the node has been part of a cluster.
        changes_credentials: Whether a certificate, the tokens, [tls] or [security] change.
        starts: Whether the installation starts the service.
        needs_restart: Whether the node is running with other software or settings than the intended ones.
        can_roll_back: Whether the node is running, and is not yet known to work with an earlier change.
    """

    changes: list[str] = field(default_factory=list)
    at_restart: list[str] = field(default_factory=list)
    differences: list[Difference] = field(default_factory=list)
    replaces: list[str] = field(default_factory=list)
    is_copy_behind: bool = False
    is_broken: bool = False
    kept: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    revoked: list[str] = field(default_factory=list)
    revocations: list[str] = field(default_factory=list)
    clients: list[str] = field(default_factory=list, repr=False)
    failure: str = ""
    version: str = ""
    settings: dict[str, Any] = field(default_factory=dict)
    timers: dict[str, str] = field(default_factory=dict)
    backup_drop_ins: list[str] = field(default_factory=list)
    has_data: bool = False
    changes_credentials: bool = False
    starts: bool = False
    needs_restart: bool = False
    can_roll_back: bool = False

    @property
    def returning(self) -> list[str]:
        """The removed credentials that the request would bring back. They are sent in the field `revoked`."""
        return self.revoked


class Changes:
    """Collects the changes, so that all is checked before the first one, and a dry run lists the same ones."""

    def __init__(self) -> None:
        self.report = Report()
        self.actions: list[Callable[[], object]] = []

    def add(self, sentence: str, *actions: Callable[[], object]) -> None:
        self.report.changes.append(sentence)
        self.actions += actions

    def put(self, path: Path, text: str, detail: str = "") -> bool:
        """Add the change that gives a file this text, and return whether one is needed."""
        if text_of(path) == text:
            return False
        sentence = f"write {path} ({detail})" if detail else f"write {path}"
        self.add(sentence, partial(write, path, text))
        return True

    def make(self) -> None:
        for action in self.actions:
            action()


def text_of(path: Path) -> str:
    """Return the text of a file as the node reads it, or "" if there is no such file.

    Raises:
        InstallError: The file is not in UTF-8.
    """
    try:
        return decode(path.read_bytes() if exists(path) else b"", str(path))
    except UnreadableTextError as error:
        raise InstallError(f"{error}; {error.hint}") from error


def write(path: Path, text: str) -> None:
    """Replace a file atomically and durably. A new file in /etc/raft is readable only by the service."""
    path.parent.mkdir(parents=True, exist_ok=True)
    is_unit = path.is_relative_to(UNITS)
    with atomic_file(path, 0o644 if is_unit else 0o600, writer=_WRITER) as file:
        if not is_unit:
            os.fchown(file.fileno(), int(run("id", "-u", SERVICE_USER)), -1)
        file.write(text.encode())


def link(path: Path, target: Path) -> None:
    """Create or replace a symbolic link atomically and durably."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    rename_durably(new, path)


def run(*words: str | Path, check: bool = True, cwd: str | None = None) -> str:
    """Run a program without a shell, and return its output.

    Raises:
        InstallError: The program failed. The message has the last lines of its errors.
        OSError: The program cannot be started.
    """
    done = subprocess.run(words, input="", capture_output=True, text=True, errors="replace", cwd=cwd, check=False)  # noqa: S603 (no shell)
    if check and done.returncode:
        raise InstallError(" ".join(done.stderr.splitlines()[-2:]) or f"{words[0]} exited with {done.returncode}")
    return done.stdout.strip()


def property_of(unit: str, name: str) -> str:
    return run("systemctl", "show", "--value", "--property", name, unit)
