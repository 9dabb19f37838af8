"""Finds the port of an endpoint that is only a host.

A bare host means port 9101. Earlier versions read a bare host as port 80 or 443, so a node that answers there
is preferred. No token is sent until the port is known.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from http import HTTPStatus

from raftctl.client.http import is_plain
from raftctl.client.http_types import Reply, Tls
from raftctl.client.parallel import call_all
from raftctl.client.tls import context_of
from raftctl.client.transport import NoReplyError, NotSentError, Transport, load_httpx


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
    load_httpx()
    transport = Transport()
    context: ssl.SSLContext | None = None if all(map(is_plain, urls)) else context_of(tls)

    def ask(url: str) -> Reply | None:
        secure = None if is_plain(url) else context
        try:
            reply = transport.send("GET", url, {}, b"", connect_timeout_s=timeout_s, timeout_s=timeout_s, tls=secure)
        except (NotSentError, NoReplyError):
            return None
        return reply if reply.status < HTTPStatus.BAD_GATEWAY else None  # 502 and above come from a proxy whose node is down

    web = [url.rpartition(":")[0] for url in urls]
    replies = call_all(ask, [*(f"{url}/v1/status" for url in web), *(f"{url}/livez" for url in urls)])
    transport.close()
    pairs = list(zip(replies[: len(web)], replies[len(web) :], strict=True))
    is_usual = [False if _is_of_node(there) else True if there or here else None for there, here in pairs]
    of_silent = sorted({one for one in is_usual if one is not None}, reverse=True) or [True, False]
    return {
        usual: [usual if one else earlier for one in (of_silent if found is None else [found])]
        for usual, earlier, found in zip(urls, web, is_usual, strict=True)
    }


def _is_of_node(reply: Reply | None) -> bool:
    """Return whether a reply is a node's status, or a node's refusal of a client without a token."""
    return reply is not None and any(
        part in reply.body for part in (b'"node_id"', b'"code":"unauthorized"', b'"code":"forbidden"')
    )
