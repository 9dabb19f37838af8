"""`raft-engine install`: makes the node in a directory of `raftctl cluster new` a service of this machine."""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import argparse
import json
import sys
import sysconfig
from pathlib import Path
from typing import Final

from raft_engine.commands.exit_codes import DONE, REFUSED, SETTINGS
from raft_engine.commands.messages import say
from raft_engine.commands.options import add_flag, add_option
from raft_engine.commands.path_arguments import written_path
from raft_engine.common.system.paths import exists
from raft_engine.server.node_config import NodeConfig, load_node_config
lazy from raft_engine.common.installer.clients import REVOKED, label_of, unknown_to
lazy from raft_engine.common.installer.credentials import file_names
lazy from raft_engine.common.installer.install import install
lazy from raft_engine.common.installer.machine import InstallError, Report, Request, text_of
lazy from raft_engine.common.installer.software import require_visible
lazy from raft_engine.common.installer.timers import TIMERS

SUMMARY: Final = "Install a node as a systemd service, or update its files."


def add_options(command: argparse.ArgumentParser) -> None:
    add_option(command, "directory DIR", "the node's directory, such as orders-1", type=written_path)
    add_flag(command, "--dry-run", "list the changes, and make none")
    add_flag(command, "--allow-revoked", "install credentials that were removed earlier")
    add_option(command, "-o --output", "default: text", default="text", choices=["text", "json"])


def run(options: argparse.Namespace) -> int:
    directory = options.directory.absolute()
    environment = sysconfig.get_path("data")
    config = load_node_config(directory / "node.toml")
    try:
        files = _files_of(directory, config)
    except InstallError as error:
        return _refuse(options, str(error))
    request = Request(
        cluster=config.cluster,
        node=config.node_id,
        files=files,
        directory=str(directory),
        environment=environment,
        timers={name: True for name, timer in TIMERS.items() if timer.token in files},
        sender=f"raft-engine install {directory}",
        copy="install",  # takes the place of the id of an operator's copy of the cluster's directory
        switches=True,  # also install what takes effect only at a restart
        allows_revoked=options.allow_revoked,
        owns_clients=True,
        dry_run=options.dry_run,
    )
    try:
        require_visible(environment, sys.executable)
        report = install(request)
    except InstallError as error:
        return _refuse(options, str(error))
    if "tokens" in files:
        report.problems += _clients_still_valid(report.clients, files["tokens"])
    _print_report(options, report)
    return SETTINGS if report.problems else DONE


def _print_report(options: argparse.Namespace, report: Report) -> None:
    if options.output == "json":
        print(_as_json(report, dry_run=options.dry_run))
    else:
        print(_as_text(report, dry_run=options.dry_run))
    for problem in report.problems:
        say(f"error: {problem}")


def _files_of(directory: Path, config: NodeConfig) -> dict[str, str]:
    """Return `Request.files`: the settings, the timers' tokens, and the credentials that the settings name."""
    paths = {"node.toml": directory / "node.toml"}
    paths |= {timer.token: directory / timer.token for timer in TIMERS.values()}
    names = file_names(config.node_id)
    if config.tls:
        paths[names["tls.ca"]] = config.tls.ca
        paths[names["tls.key"]] = config.tls.key
        paths[names["tls.cert"]] = config.tls.cert
    if config.tokens_file:
        paths[names["security.tokens"]] = config.tokens_file
    return {name: text_of(path) for name, path in paths.items() if exists(path)}


def _as_json(report: Report, *, dry_run: bool) -> str:
    return json.dumps(
        {
            "changed": bool(report.changes),
            "dry_run": dry_run,
            "changes": report.changes,
            "kept": report.kept,
            "problems": report.problems,
            "version": report.version,
            "needs_restart": report.needs_restart,
        }
    )


def _as_text(report: Report, *, dry_run: bool) -> str:
    prefix = "would" if dry_run else "done:"
    lines = [f"{prefix} {change}" for change in report.changes] or ["nothing to change"]
    lines += [f"kept: {edit}" for edit in report.kept]
    if report.needs_restart:
        lines.append("the node needs a restart; restart one node at a time")
    return "\n".join(lines)


def _clients_still_valid(installed: list[str], sent: str) -> list[str]:
    """Return a sentence for each client that stays on the machine, although the directory's tokens file lacks it."""
    return [
        f"{label_of(one)} stays valid, although the directory's tokens file lacks it; to keep it, copy its line from "
        f"this machine's tokens file; to revoke it, add the line `{REVOKED}{one.id}`"
        for one in unknown_to(sent, "\n".join(installed))
    ]


def _refuse(options: argparse.Namespace, why: str) -> int:
    say(f"error: {why}")
    if options.output == "json":
        print(json.dumps({"error": why}))
    return REFUSED
