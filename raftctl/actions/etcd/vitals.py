"""Asks etcd for what `doctor` reports: usage by prefix, hashes, metrics and certificates."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.tls import read_credentials
from raftctl.actions.etcd.certificates import peer_listeners, presented_at
from raftctl.actions.reports.digest_comparison import WAIT_S_MAX
from raftctl.checks.etcd.certificates import Listener
from raftctl.checks.etcd.doctor import is_nearly_full
from raftctl.checks.etcd.hashes import find_outvoted, is_in_doubt, is_worth_hashing
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.listening import accepts_connections
from raftctl.client.parallel import ask_each
from raftctl.cluster.etcd_vitals import CertificateInUse, Metrics, PeerUrl, Vitals
from raftctl.cluster.key_usage import PrefixUsage
from raftctl.cluster.observation import Observation
from raftctl.config.manifest import read_manifest
from raftctl.config.paths import config_path, path_of
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import human_bytes

_OWN_OPTIONS: Final = ("name", "initial-advertise-peer-urls", "initial-cluster", "initial-cluster-state")
_READ_FOR_S: Final = 1.0
"""The time limit for reading values. The diagnosis must not add much load to a cluster that is in trouble."""


def vitals_of(session: Session, observed: Observation, *, only_judged: bool) -> Vitals:
    """Return what the members report. Values that cannot be determined are left empty.

    Args:
        only_judged: Skip the values that are only displayed and that no rule reads: the usage, and this
            machine's certificates.
    """
    client = session.etcd
    nodes = [status.node_id for status in observed.of_members]
    metrics = ask_each(client.metrics, nodes)
    peer_urls = _peer_urls(session, nodes)
    # With wide output or an explicit --timeout, the user asks for details even if they take long to read.
    is_thorough = not only_judged and (session.output.wide or session.flags.timeout is not None)
    hashes, hashes_error = _hashes(session, observed, is_thorough=is_thorough)
    metrics_errors = [answer.message for answer in metrics.values() if isinstance(answer, CtlError)]
    judged = Vitals(
        metrics={node: answer for node, answer in metrics.items() if isinstance(answer, Metrics)},
        metrics_error=metrics_errors[0] if metrics_errors else "",
        certificates=_served_certificates(session, client, observed),
        peer_urls=peer_urls,
        ambiguous_urls=client.ambiguous_urls(),
        own_options=_own_options(session),
        hashes=hashes,
        hashes_error=hashes_error,
        differing=_only_differing(observed, hashes),
        is_compacted=_is_full_and_compacted(client, observed),
    )
    if only_judged:
        return judged
    usage, usage_error = _usage(session, observed, is_thorough=is_thorough)
    certificates = [*_own_certificates(session), *judged.certificates]
    return msgspec.structs.replace(judged, usage=usage, usage_error=usage_error, certificates=certificates)


def _peer_urls(session: Session, nodes: Sequence[int]) -> dict[int, PeerUrl]:
    """Return the first peer URL of each of these members, and whether it accepts connections."""
    members = session.etcd.listed_members()
    urls = {node: member.peer_urls[0] for node, member in members.items() if node in nodes and member.peer_urls}
    is_open = ask_each(lambda node: accepts_connections(urls[node], session.settings.poll_timeout_s), [*urls])
    return {node: PeerUrl(url, is_open[node] is True) for node, url in urls.items()}


def _only_differing(observed: Observation, hashes: dict[int, str]) -> int | None:
    """Return the member whose hash differs from that of a majority, if there is exactly one."""
    differing = find_outvoted(observed, hashes)
    return differing[0] if len(differing) == 1 else None


def _is_full_and_compacted(client: EtcdClient, observed: Observation) -> bool:
    status = observed.view
    if not observed.has_alarm("nospace") or status is None or status.etcd is None:
        return False
    return client.is_compacted(status.node_id, status.etcd.revision)


def _usage(session: Session, observed: Observation, *, is_thorough: bool) -> tuple[list[PrefixUsage], str]:
    """Return the usage by prefix, or why there is none. The member with the least lag is asked, if possible a follower."""
    if not observed.of_members:
        return [], "no member answers"
    source = min(observed.of_members, key=lambda one: (observed.lag(one.node_id) or 0, one.leads))
    read_for_s = session.deadline.left_s / 2  # the rest of the command needs time too
    if not is_thorough and not is_nearly_full(source):
        read_for_s = min(read_for_s, _READ_FOR_S)
    try:
        return session.etcd.usage(source.node_id, read_for_s), ""
    except CtlError as error:
        return [], error.message


def _hashes(session: Session, observed: Observation, *, is_thorough: bool) -> tuple[dict[int, str], str]:
    """Return the hash of each voter, and why any are missing.

    Unless the data is in doubt, a single member is not hashed, and a large database is hashed only if `is_thorough`.
    """
    sizes = [status.etcd.in_use_bytes for status in observed.of_members if status.etcd]
    if len(sizes) < 2 and not is_in_doubt(observed):
        return {}, ""
    if not is_thorough and not is_worth_hashing(observed):
        return {}, f"each member would have to read {human_bytes(max(sizes))}"
    return session.etcd.hashes(observed, session.deadline.server_wait_s(WAIT_S_MAX) / 2)


def _own_options(session: Session) -> dict[str, str]:
    """Return the options that identify the member in this machine's static pod.

    The result is empty if the manifest cannot be read.
    """
    context = session.settings.context
    if context is None or not context.manifest:
        return {}
    try:
        manifest = read_manifest(path_of(context.manifest, "manifest", config_path().parent))
        return {name: value for name, value in manifest.options.items() if name in _OWN_OPTIONS}
    except CtlError:
        return {}


def _own_certificates(session: Session) -> Iterator[CertificateInUse]:
    """Yield the first three authorities that raftctl trusts, and its client certificate."""
    settings = session.settings
    if settings.cacert is None and settings.cert is None:
        return
    credentials = read_credentials(settings.cert, settings.key, settings.cacert)
    for authority in credentials.authorities[:3]:  # the file may be a bundle with many more
        yield _in_use(None, "authority", str(settings.cacert), authority)
    if credentials.chain:
        yield _in_use(None, "client", str(settings.cert), credentials.chain[0])


def _served_certificates(session: Session, client: EtcdClient, observed: Observation) -> list[CertificateInUse]:
    """Return the certificates that the members present.

    Unreachable members are tried too, because an expired certificate may be why they do not answer.
    """
    servers = [Listener(report.node_id, "server", report.management) for report in observed.nodes]
    found = presented_at(session, [*servers, *peer_listeners(client.listed_members())])
    return [CertificateInUse(*listener) if one is None else _in_use(*listener, one) for listener, one in found.items()]


def _in_use(node: int | None, use: str, where: str, certificate: Certificate) -> CertificateInUse:
    return CertificateInUse(node, use, where, certificate.issuer, utc(certificate.not_before), utc(certificate.not_after))
