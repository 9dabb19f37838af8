"""The layout of a node's machine, and the list of changes that an installation makes to it."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from raft_engine.common.durable import keep_attributes, sync, sync_directory
from raft_engine.common.installer.differences import Difference
from raft_engine.common.service_layout import SERVICE_CONFIG, SERVICE_USER
from raft_engine.common.text import UnreadableTextError, decode

ROOT: Final = Path(os.environ.get("RAFT_INSTALL_ROOT", "/"))
"""The variable lets tests use a directory as a machine."""
ETC: Final = ROOT / Path(SERVICE_CONFIG).parent.relative_to("/")
UNITS: Final = ROOT / "etc/systemd/system"


class InstallError(Exception):
    """The installation cannot go on. The message says why, and what to do."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """What a machine should have.

    Attributes:
        files: The texts of the node's files, by their names in its directory. A file that is absent stays as it is.
        directory: The node's directory on the machine, which may hold `data`. By default, it is in the caller's home.
        environment: The software's Python environment, relative to /opt. If it is empty, the software stays.
        wheels: The files from which to build that environment, in Base64. A single wheel needs a package index.
        sender: The user, computer and directory that the files come from.
        copy: The id of that copy of the cluster's directory.
        approved: The `Report.replaces` of a confirmed plan. Nothing is changed if anything else would be replaced.
        timers: Whether to enable or disable a timer. A timer that is absent stays as it is.
        endpoints: The URLs for the timers' contexts.
        switches: Whether a running node uses the environment and all settings from its next start. Otherwise it
            gets only what needs no restart.
        starts: Whether to start a stopped service. A new service is always started.
        is_member: False if the cluster is known to lack this node. It is then started only if it has no data.
        allows_revoked: Whether credentials may return after they were removed.
        keeps_previous: Whether to remember the node's software and settings, until it is back with the new ones.
        is_up: Whether the node takes part in its cluster. If it was started since the last change, it is back.
        is_tried: Whether the plan has found that the present software starts, which saves trying it again.
        rolls_back: Whether to put back what is remembered, instead of installing anything.
        disables: Whether to disable the units of a removed node, instead of installing anything.
        cluster_ids: The ids that the data of that node may have.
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
    is_member: bool = True
    allows_revoked: bool = False
    keeps_previous: bool = False
    is_up: bool = False
    is_tried: bool = False
    rolls_back: bool = False
    disables: bool = False
    cluster_ids: list[str] = field(default_factory=list)
    dry_run: bool = False


@dataclass(kw_only=True)
class Report:
    """What an installation has changed or would change. Only `clients` and `timers` must not be printed.

    Attributes:
        at_restart: The changes that wait for the node's restart.
        differences: The settings and the version that change, now or at that restart.
        replaces: A phrase for each setting, environment and revocation that would be overwritten.
        is_copy_behind: Whether the machine has yet to record that the sender's copy has its settings.
        is_broken: Whether the machine's present software does not start.
        kept: The edits on the machine that stay in place of what was sent.
        problems: What could not be installed, although the rest was.
        revoked: The credentials that would return after they were removed.
        revocations: The ids of all clients whose revocation the machine had recorded before.
        clients: The lines of the intended tokens file, with those that stay although they were not sent.
        failure: The error that the node has logged since the change that is rolled back.
        version: The version of the intended software.
        settings: The intended settings, by their full names.
        timers: The hash of the token of each timer that is enabled when the call returns.
        backup_drop_ins: The names of the files with which the operator has extended the backup unit.
        has_data: Whether the node has been part of a cluster.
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
    """Return the text of a file as the node reads it, or "" if there is no such file."""
    data = path.read_bytes() if path.exists() else b""
    try:
        return decode(data, str(path))
    except UnreadableTextError:
        return data.decode("utf-8-sig", "replace")


def write(path: Path, text: str) -> None:
    """Replace a file atomically and durably. A new file in /etc/raft is readable only by the service."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    is_unit = path.is_relative_to(UNITS)
    with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644 if is_unit else 0o600), "wb") as file:
        if not is_unit:
            os.fchown(file.fileno(), int(run("id", "-u", SERVICE_USER)), -1)
        keep_attributes(file.fileno(), path)
        file.write(text.encode())
        file.flush()
        sync(file.fileno())
    new.replace(path)
    sync_directory(path.parent)


def link(path: Path, target: Path) -> None:
    """Create or replace a symbolic link atomically and durably."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(path)
    sync_directory(path.parent)


def run(*words: str | Path, check: bool = True, cwd: str | None = None) -> str:
    """Run a program without a shell, and return its output.

    Raises:
        InstallError: The program failed. The message has the last lines of its errors.
    """
    done = subprocess.run(words, input="", capture_output=True, text=True, errors="replace", cwd=cwd, check=False)  # noqa: S603 (no shell)
    if check and done.returncode:
        raise InstallError(" ".join(done.stderr.splitlines()[-2:]) or f"{words[0]} exited with {done.returncode}")
    return done.stdout.strip()


def property_of(unit: str, name: str) -> str:
    return run("systemctl", "show", "--value", "--property", name, unit)
