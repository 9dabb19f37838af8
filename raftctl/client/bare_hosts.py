"""Finds the port of an endpoint that is only a host.

A bare host means port 9101. Earlier versions read a bare host as port 80 or 443, so a node that answers there
is preferred. No token is sent until the port is known.
"""

from __future__ import annotations

import enum
import ssl
from collections.abc import Collection
from http import HTTPStatus

from raftctl.client.connections import Transport
from raftctl.client.http import is_plain
from raftctl.client.http_types import Reply, Tls
from raftctl.client.parallel import call_all
from raftctl.client.tls import load_tls
from raftctl.client.transport import Attempt, NoReplyError, NotSentError, load_httpx


class _Port(enum.Enum):
    USUAL = "9101"
    WEB = "80 or 443"


def urls_of_bare_hosts(urls: Collection[str], tls: Tls, timeout_s: float) -> dict[str, list[str]]:
    """Return the URLs to use for each host: one URL, or the URLs of both ports if the port stays unknown.

    A host at which neither port answers is assumed to use the same port as the other hosts.

    Args:
        urls: The URL of each bare host, with the usual port.
        tls: The files for https.
        timeout_s: How long a port has to answer.

    Raises:
        CtlError: `config` if a TLS file cannot be used.
    """
    ports = _probe_ports(urls, tls, timeout_s)
    ports_in_use = [port for port in _Port if port in ports]
    ports_of_silent_hosts = ports_in_use or list(_Port)
    found = {}
    for url, port in zip(urls, ports, strict=True):
        candidates = ports_of_silent_hosts if port is None else [port]
        found[url] = [_with_port(url, candidate) for candidate in candidates]
    return found


def _with_port(usual_url: str, port: _Port) -> str:
    """Return a host's URL for a port. A URL without a port means 80 or 443, depending on its scheme."""
    return usual_url if port is _Port.USUAL else usual_url.rpartition(":")[0]


def _probe_ports(urls: Collection[str], tls: Tls, timeout_s: float) -> list[_Port | None]:
    """Ask both ports of all hosts in parallel. Return the port of each host, or None for a silent host."""
    load_httpx()
    transport = Transport()
    context: ssl.SSLContext | None = None if all(map(is_plain, urls)) else load_tls(tls).context

    def ask(url: str) -> Reply | None:
        secure = None if is_plain(url) else context
        try:
            reply = transport.send(Attempt("GET", url, tls=secure, timeout_s=timeout_s))
        except (NotSentError, NoReplyError):
            return None
        return reply if reply.status < HTTPStatus.BAD_GATEWAY else None  # 502 and above come from a proxy whose node is down

    web_probes = [f"{_with_port(url, _Port.WEB)}/v1/status" for url in urls]
    usual_probes = [f"{url}/livez" for url in urls]
    replies = call_all(ask, web_probes + usual_probes)
    transport.close()
    web_replies = replies[: len(web_probes)]
    usual_replies = replies[len(web_probes) :]
    return [_port_of(at_web, at_usual) for at_web, at_usual in zip(web_replies, usual_replies, strict=True)]


def _port_of(at_web: Reply | None, at_usual: Reply | None) -> _Port | None:
    """Return the port to use for a host with these replies, or None if neither port answers."""
    if _is_of_node(at_web):
        return _Port.WEB
    if at_web is None and at_usual is None:
        return None
    return _Port.USUAL  # also if only some other web server answers: the host is up, and its node may be stopped


def _is_of_node(reply: Reply | None) -> bool:
    """Return whether a reply is a node's status, or a node's refusal of a client without a token."""
    return reply is not None and any(
        part in reply.body for part in (b'"node_id"', b'"code":"unauthorized"', b'"code":"forbidden"')
    )
