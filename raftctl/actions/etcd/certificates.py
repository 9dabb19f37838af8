"""Reads the certificates that the members of etcd present, for `doctor` and for the runs that stop a member."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable, Mapping

from raft_engine.common.certificates import Certificate
from raftctl.checks.etcd.certificates import Listener, certificates_valid
from raftctl.checks.findings import Finding
from raftctl.client.etcd.messages import Member
from raftctl.client.http_types import Tls
from raftctl.client.parallel import call_all
from raftctl.client.tls import presented
from raftctl.client.transport import NotSentError
from raftctl.session import Session


def presented_at(session: Session, listeners: Iterable[Listener]) -> dict[Listener, Certificate | None]:
    """Return the certificate at each listener that uses TLS, or None if it cannot be read."""
    settings = session.settings
    tls = Tls(settings.cacert, settings.cert, settings.key, direct=True)

    def certificate_at(listener: Listener) -> Certificate | None:
        with contextlib.suppress(NotSentError):
            return presented(listener.url, tls, settings.poll_timeout_s)
        return None

    with_tls = [listener for listener in listeners if listener.url.startswith("https:")]
    return dict(zip(with_tls, call_all(certificate_at, with_tls), strict=True))


def peer_listeners(members: Mapping[int, Member]) -> list[Listener]:
    """Return the first peer URL of each member."""
    return [Listener(node, "peer", member.peer_urls[0]) for node, member in sorted(members.items()) if member.peer_urls]


def can_return(session: Session, client_urls: Mapping[int, str], members: Mapping[int, Member]) -> Finding:
    """Return the rule `certificates-valid` for a run that stops members.

    A member needs its server certificate, so that the run sees it return. Unless it is alone, it also needs its
    own peer certificate, and that of every voter, because any voter may lead.

    Args:
        client_urls: The URL at which the run awaits each member that it stops.
        members: The members that these rejoin, including themselves.
    """
    listeners = [Listener(node, "server", url) for node, url in client_urls.items()]
    if len(members) > 1:
        listeners += peer_listeners(
            {node: one for node, one in members.items() if node in client_urls or not one.is_learner}
        )
    return certificates_valid(presented_at(session, listeners), time.time())
