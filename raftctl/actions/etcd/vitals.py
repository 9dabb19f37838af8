"""Asks etcd for what `doctor` reports: usage by prefix, metrics and certificates."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from typing import Final, cast

from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.tls import read_credentials
from raftctl.checks.etcd.doctor import is_nearly_full
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.http_types import Tls
from raftctl.client.parallel import call_all
from raftctl.client.tls import presented
from raftctl.client.transport import NotSentError
from raftctl.cluster.etcd_vitals import CertificateInUse, PrefixUsage, Vitals
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.session import Session

_READ_FOR_S: Final = 1.0
"""A cluster in trouble should not be given more work than the question is worth."""


def vitals_of(session: Session, observed: Observation, *, only_judged: bool) -> Vitals:
    """Return what the members tell. What cannot be found out is left empty.

    Args:
        only_judged: leave out what is shown, and read by no rule: usage, and this machine's certificates.
    """
    client = cast("EtcdClient", session.client)
    nodes = [status.node_id for status in observed.of_members]
    metrics = {node: one for node, one in zip(nodes, call_all(client.metrics, nodes), strict=True) if one is not None}
    served = _served_certificates(session, client, observed)
    if only_judged:
        return Vitals(metrics=metrics, certificates=served)
    usage: list[PrefixUsage] = []
    why = "no member answers"
    if source := min(observed.of_members, key=lambda one: (observed.lag(one.node_id) or 0, one.leads), default=None):
        is_wanted = session.output.wide or session.flags.timeout is not None or is_nearly_full(source)
        read_for_s = min(session.deadline.left_s / 2, math.inf if is_wanted else _READ_FOR_S)
        try:
            usage, why = client.usage(source.node_id, read_for_s), ""
        except CtlError as error:
            why = error.message
    return Vitals(usage=usage, usage_error=why, metrics=metrics, certificates=[*_own_certificates(session), *served])


def _own_certificates(session: Session) -> Iterator[CertificateInUse]:
    settings = session.settings
    if settings.cacert is not None or settings.cert is not None:
        own = read_credentials(settings.cert, settings.key, settings.cacert)
        yield from (_in_use(None, "authority", str(settings.cacert), one) for one in own.authorities[:3])
        yield from (_in_use(None, "client", str(settings.cert), one) for one in own.chain[:1])


def _served_certificates(session: Session, client: EtcdClient, observed: Observation) -> list[CertificateInUse]:
    """Members that do not answer are asked too: an expired certificate may be the reason."""
    settings = session.settings
    files = Tls(settings.cacert, settings.cert, settings.key, direct=True)
    places = [(node.node_id, "server", node.management) for node in observed.nodes]
    places += [(node, "peer", url) for node, one in sorted(client.listed_members().items()) for url in one.peer_urls[:1]]

    def ask(place: tuple[int | None, str, str]) -> CertificateInUse:
        with contextlib.suppress(NotSentError):
            return _in_use(*place, presented(place[2], files, settings.poll_timeout_s))
        return CertificateInUse(*place)

    return call_all(ask, [place for place in places if place[2].startswith("https:")])


def _in_use(node: int | None, use: str, where: str, one: Certificate) -> CertificateInUse:
    return CertificateInUse(node, use, where, one.issuer, utc(one.not_before), utc(one.not_after))
