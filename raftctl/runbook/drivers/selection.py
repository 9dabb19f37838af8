"""Chooses the driver for a node: by option, else from the context, else `http`."""

from __future__ import annotations

import grp
import os
import pwd
import shlex
from collections.abc import Iterable
from stat import S_IWGRP, S_IWOTH
from typing import Final

from raftctl.advice import Command
from raftctl.config.file import DRIVERS
from raftctl.config.paths import config_path
from raftctl.errors import CtlError, usage
from raftctl.local_cluster import Sandbox, sandbox_of, sandbox_path
from raftctl.runbook.drivers.command import CommandDriver, check_templates, warn_of_templates
from raftctl.runbook.drivers.http_local import HttpDriver, LocalDriver
from raftctl.runbook.drivers.interface import START_STOP_S, Driver
from raftctl.runbook.drivers.manual import ManualDriver
from raftctl.runbook.drivers.ssh import SshDriver
from raftctl.runbook.framework import Run
from raftctl.runbook.shell_syntax import check_program
from raftctl.session import Session

_HOW: Final = {
    "http": "through its API",
    "ssh": "over ssh",
    "local": "on this machine",
    "command": "with the configured command",
    "manual": "by hand",
}


def check_commands_are_ours() -> None:
    """Check that no other user can change the commands of the context.

    Raises:
        CtlError: `config` if other users can change the file with the commands that raftctl is going to run.
    """
    path = config_path()
    try:
        stat = path.stat()
    except OSError:
        return  # no file, no commands
    if stat.st_uid not in {0, os.geteuid()}:
        raise CtlError(
            "config", f"{path} belongs to another user, so its commands are not run", hint="use your own copy of the file"
        )
    others_write = stat.st_mode & S_IWOTH or (stat.st_mode & S_IWGRP and not _is_private_group(stat.st_gid))
    if others_write:
        fix = f"chmod go-w {shlex.quote(str(path))}"
        raise CtlError("config", f"other users can change {path}, so its commands are not run", hint=f"fix it with: {fix}")


def _is_private_group(group: int) -> bool:
    """Return whether a group has this user's name and no other member. Many distributions create such a group
    for each user.
    """
    try:
        entry = grp.getgrgid(group)
        user = pwd.getpwuid(os.geteuid())
    except KeyError:
        return False
    return entry.gr_name == user.pw_name and set(entry.gr_mem) <= {user.pw_name}


def driver_name(session: Session, node: int, asked: str | None) -> str:
    """Return the name of a node's driver. For the driver `command`, also check its commands, and warn of doubtful ones.

    Raises:
        CtlError: `usage` if there is no such driver; `config` if other users could change the driver's
            commands.
    """
    name = asked or session.settings.node(node).driver
    if name not in DRIVERS:
        raise usage(f"there is no driver {name!r}", f"known drivers: {', '.join(DRIVERS)}")
    if name == "command":
        check_commands_are_ours()
        warn_of_templates(session.output, session.settings.node(node), node)
    return name


def process_driver(session: Session, node: int) -> str:
    """Return the driver that starts a node's process, or `http` if there is none. A local cluster always has one."""
    name = session.settings.node(node).driver
    sandbox = sandbox_of(session.settings.context_if_readable)
    return "local" if name == "http" and sandbox is not None else name


def how_by(name: str) -> str:
    """Return how a driver reaches a node, in words for a plan: "stop node 3 over ssh"."""
    return _HOW.get(name, f"with the driver {name}")


def with_driver(command: Command, names: Iterable[str]) -> Command:
    """Return a command with its `--driver` option.

    The option is omitted for the default driver. It is also omitted for several drivers, which only a context
    can name.
    """
    distinct = set(names)
    if len(distinct) != 1 or distinct == {"http"}:
        return command
    return command.with_options(driver=distinct.pop())


def check_driver(session: Session, node: int, name: str, *, wipes: bool = False) -> None:
    """Check the settings of a node's driver before the first node is restarted.

    Raises:
        CtlError: `usage` if there is no such driver; `config` if the driver's settings are missing or wrong.
    """
    checked_name = driver_name(session, node, name)  # refuses an unknown driver
    if checked_name == "command":
        for where, program in check_templates(session.settings.node(node), node, wipes=wipes).items():
            check_program(program, where)
    elif name == "local":
        _sandbox_with(session, node)


def undoes_wipes(session: Session, node: int, name: str) -> bool:
    """Whether this driver can undo a wipe, for the plan."""
    return name != "command" or session.settings.node(node).restore is not None


def driver_of(run: Run, node: int, name: str, limit_s: float, *, wipes: bool = False) -> Driver:
    """Return the driver `name` for a node.

    Args:
        limit_s: how long to wait for a person.
        wipes: whether the node is going to be wiped.

    Raises:
        CtlError: The context lacks settings for this driver.
    """
    match name:
        case "local":
            return LocalDriver(run, node, _sandbox_with(run.session, node))
        case "command":
            check_commands_are_ours()
            return CommandDriver(run, node, run.session.settings.node(node), wipes=wipes)
        case "ssh":
            return SshDriver(run, node)
        case "manual":
            return ManualDriver(run, node, limit_s)
        case _:
            return HttpDriver(run, node, min(START_STOP_S, run.session.settings.timeout_s(START_STOP_S)))


def _sandbox_with(session: Session, node: int) -> Sandbox:
    """Return the local cluster, which must have the node."""
    sandbox = Sandbox.load(sandbox_of(session.settings.context_if_readable) or sandbox_path(None))
    sandbox.check_has(node)
    return sandbox
