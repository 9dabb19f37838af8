"""Compares what a node reports with what `cluster apply` has installed, and says why a node does not follow the leader."""

from __future__ import annotations

from contextlib import closing

from raft_engine.common.certificates import utc
from raft_engine.common.installer.machine import Report
from raft_engine.common.settings.token_lines import tag_of
from raft_engine.common.system.paths import exists
from raftctl.cluster.models import NodeSettings, NodeStatus
from raftctl.cluster.observation import Absence, Observation
from raftctl.credentials.certificate_folder import CertificateFolder, certificates_in
from raftctl.errors import CtlError
from raftctl.runbook.apply.delivery import host_in
from raftctl.runbook.apply.gaps import how_to_get_key
from raftctl.runbook.apply.restart import takes_part
from raftctl.runbook.apply.strays import strays_in
from raftctl.session import Session
from raftctl.text import printable

_NOT_LOADED = frozenset({"certificates_not_loaded", "tokens_not_loaded"})


def outdated_settings(report: Report, running: NodeSettings | CtlError) -> list[str]:
    """Return the names of the tuning settings whose value in the running node differs from its node.toml.

    Paths and addresses are not compared, because a node reports them in another form than the file has.
    A setting is also skipped if the node does not report it, or reports a value of another type.
    """
    used = running.settings if isinstance(running, NodeSettings) else {}
    tuning = {name: value for name, value in report.settings.items() if name.startswith(("raft.", "storage.", "kv."))}
    comparable = {name: value for name, value in tuning.items() if type(used.get(name)) is type(value)}
    return [name for name, value in comparable.items() if used[name] != value]


def why_inactive(observed: Observation, node: int, url: str) -> str:
    """Return why no installation can make a node follow a leader, as the rest of a sentence, or "".

    Such a node waits for another command or for a quorum, which is no failure of the run.
    """
    address = observed.membership.nodes.get(node)
    if address is None:
        return "is no member" if observed.membership.nodes else "is in no cluster yet"
    if host_in(url) != host_in(address.management):
        return "has moved, and the members have its old address"
    if (absence := observed.absence(node)) in {Absence.NOT_ADMITTED, Absence.EXCLUDED, Absence.RECOVERING}:
        return str(absence)
    return "has no leader to follow" if observed.leader is None else ""


def why_not_following(observed: Observation, node: int, url: str) -> str:
    """Return why a node that should follow the leader does not, as the rest of a sentence, or ""."""
    if takes_part(observed, node) or why_inactive(observed, node, url):
        return ""
    status = observed.status(node)
    if status is not None and (known_as := observed.moved_from(node)):
        return f"advertises {status.advertised.raft}, but the leader sends to {known_as}"
    return str(observed.absence(node) or "does not follow the leader")


def why_not_applied(
    session: Session, folder: CertificateFolder, observed: Observation, node: int, url: str, report: Report
) -> str:
    """Return how the running node differs from what was installed, as the rest of a sentence, or "" if it does not.

    The node is asked over a new connection, which proves that its present certificate works.
    """
    with closing(session.engine_at([url])) as client:
        status = client.statuses_at([url])[url]
        if isinstance(status, CtlError):
            return f"cannot be asked: {status.message}"
        if status.cluster.lower() != folder.domain or status.node_id != node:
            return f"is not the node that answers at {url}"
        is_id_known = bool(observed.cluster_id) or observed.has_other_cluster
        if is_id_known and status.cluster_id not in {"", observed.cluster_id}:
            return f"belongs to another cluster of this name (id {printable(status.cluster_id[:8])})"
        # The node must confirm the directory's tokens, and any further ones that its machine has.
        expected_tokens = [*folder.tokens(), *strays_in(folder, [report])]
        hash_of_tokens = tag_of(expected_tokens)
        settings = client.settings([node], hash_of_tokens)[node]
    if isinstance(settings, CtlError):
        return f"does not confirm the tokens of {folder.tokens_file}: {settings.message}"
    return _credentials_problem(status, folder, node) or _settings_or_version_problem(status, settings, report)


def _credentials_problem(status: NodeStatus, folder: CertificateFolder, node: int) -> str:
    """Describe certificates or tokens that the node has not loaded or does not use. Return "" if there are none."""
    for alarm in status.alarms:
        if alarm.code in _NOT_LOADED:
            return f"reports: {alarm.detail}"
    if _uses_certificates(status, folder, node):
        return ""
    problem = f"does not use the certificates of {folder.path}"
    remedy = how_to_get_key(folder, node)
    return f"{problem}; {remedy}" if remedy else problem


def _settings_or_version_problem(status: NodeStatus, settings: NodeSettings, report: Report) -> str:
    """Describe how the node's settings or version differ from the installed ones. Return "" if they do not."""
    if report.needs_restart:
        return ""  # the difference is expected until the restart, which the caller of `why_not_applied` reports as due
    if names := outdated_settings(report, settings):
        return f"does not use the new {', '.join(names)}"
    if status.version != report.version:
        return f"runs version {status.version}, not {report.version}"
    return ""


def _uses_certificates(status: NodeStatus, folder: CertificateFolder, node: int) -> bool:
    """Return whether a node reports the folder's authorities, and its own certificate if the folder has that.

    Certificates are compared by their subjects and their periods of validity.
    """
    path = folder.certificate(f"node-{node}")
    node_certificate = certificates_in(path)[:1] if exists(path) else ()
    authorities = certificates_in(folder.certificate("ca"))
    in_folder = {(one.subject, utc(one.not_before), utc(one.not_after)) for one in (*authorities, *node_certificate)}
    if status.tls is None:
        return not in_folder
    reported = list(status.tls.authorities)
    if node_certificate:
        reported.append(status.tls.certificate)
    return in_folder == {(one.subject, one.not_before, one.not_after) for one in reported}
