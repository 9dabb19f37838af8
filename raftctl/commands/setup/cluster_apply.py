"""cluster apply: installs, updates and upgrades the machines of a cluster over ssh."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Final

from raft_engine.common.installer.clients import ID
from raftctl.advice import HOST, NAME, Advice, Command
from raftctl.command_table import instead_on_etcd
from raftctl.commands.access.credential_steps import folder_at
from raftctl.commands.options import CertDirOption, option
from raftctl.commands.setup.cluster_context import use_context_of
from raftctl.config.paths import path_of
from raftctl.config.settings import Engine
from raftctl.credentials.machine_notes import NOWHERE
from raftctl.credentials.machines import machines_in_use
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, usage
from raftctl.runbook.apply.planning import ApplyParams
from raftctl.runbook.apply.runbook import Apply
from raftctl.runbook.outcome import reporting
from raftctl.runbook.runner import start
from raftctl.session import Session
lazy from raftctl.credentials.certificate_folder import CertificateFolder

_RETURN_TIMEOUT_S: Final = 120.0


@timeout_means(_RETURN_TIMEOUT_S, "How long to wait for each node to come back")
def apply(
    session: Session,
    package: Annotated[Path | None, option("--package PATH", "Install this wheel, or directory of wheels.")] = None,
    backups_on: Annotated[str | None, option("--backups-on NODE", "Node for daily backups, or the word none.")] = None,
    repairs_on: Annotated[str | None, option("--repairs-on NODE", "Node for automatic repairs, or the word none.")] = None,
    no_init: Annotated[bool, option("--no-init", "Leave new nodes empty, for a restore.")] = False,
    keep: Annotated[list[str] | None, option("--keep ID", "Keep a credential that only the machines have.")] = None,
    revoke: Annotated[list[str] | None, option("--revoke ID", "Revoke a credential that only the machines have.")] = None,
    directory: CertDirOption = None,
) -> None:
    """Install or update the nodes on their machines, over ssh.

    Each machine gets its settings, certificates and tokens, and runs its node under systemd. If the cluster
    is new, raftctl initialises it. Where necessary, nodes restart one at a time. The machines of
    removed nodes are disabled. The command may be repeated.

    To serve Shared or your own class, set state_machine.class in each node.toml.
    """
    with reporting(session):
        _refuse_etcd(session)
        _check_ids(keep or [], revoke or [])
        folder = folder_at(session, directory)
        if not folder.node_ids():
            hint = Advice("pass the cluster's directory with --dir", "for a new cluster", Command("cluster new", NAME, HOST))
            raise CtlError("config", f"{folder.path} has no certificates of nodes", hint=hint)
        use_context_of(session, folder)
        _prefer_name_in_directory(session, folder)
        nodes_by_host = _nodes_by_host(folder)
        params = ApplyParams(
            directory=str(folder.path.absolute()),
            package=str(path_of(str(package), "--package", code="usage").absolute()) if package else "",
            timers=_timers(session, {"backups": backups_on, "repairs": repairs_on}, nodes_by_host),
            keep=keep or [],
            revoke=revoke or [],
            may_init=not no_init,
            timeout_s=session.timeout_s,
        )
    start(session, Apply(params))


def _refuse_etcd(session: Session) -> None:
    """Refuse a cluster of etcd.

    A context that does not exist yet passes, because `use_context_of` may still derive it from the directory.
    """
    if session.settings.context_name and session.settings.context_if_readable is None:
        return
    if session.settings.engine is Engine.ETCD:
        raise CtlError("not_supported", "cluster apply does not work on etcd", hint=instead_on_etcd(session.command))


def _prefer_name_in_directory(session: Session, folder: CertificateFolder) -> None:
    """Choose what the cluster is called while no node reports its name.

    A directory that describes machines names the cluster by the domain of its CA. That name replaces the
    context's, unless the two differ only in case.
    """
    if not folder.machines:
        return
    cluster_name = folder.domain
    context_name = session.settings.context_name or ""
    if context_name.lower() != cluster_name:
        session.described_cluster = cluster_name


def _nodes_by_host(folder: CertificateFolder) -> dict[str, int]:
    nodes = {}
    for machine in machines_in_use(folder):
        host, _port = machine.host_port
        nodes[host] = machine.node_id
    return nodes


def _timers(session: Session, typed: Mapping[str, str | None], nodes_by_host: Mapping[str, int]) -> dict[str, int]:
    """Return the node of each timer whose option was given."""
    ids_by_word = {"none": NOWHERE, **nodes_by_host}
    timers = {}
    for timer, node in typed.items():
        if node is not None:
            timers[timer] = ids_by_word[node] if node in ids_by_word else session.node_id(node)
    return timers


def _check_ids(keep: list[str], revoke: list[str]) -> None:
    """Check the ids of credentials. An invalid one is not quoted, because it may be a token."""
    if not all(map(ID.fullmatch, [*keep, *revoke])):
        hint = Advice("to see the ids", Command("cluster apply", dry_run=True))
        raise usage("--keep and --revoke take the id of one credential, which has 8 hex digits", hint)
    if both := sorted({*keep} & {*revoke}):
        raise usage(f"both --keep and --revoke name {both[0]}", "leave one of them out")
