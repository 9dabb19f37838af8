"""Sends a request to the node that it is for, whatever stands at the address.

An endpoint may be a load balancer. So a request for one node goes to the member's own address if
that answers, and names the node; any other node refuses it, and it is sent again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftctl.client.http import Http
from raftctl.client.http_types import Reply
from raftctl.client.replies import code_of
from raftctl.errors import CtlError

TRIES_MAX: Final = 100
"""A balancer that draws one of seven nodes at random misses one this often once in five million."""
_HINT: Final = "make the members' own addresses reachable, or give the context one endpoint for each node"


def send_to_node(
    http: Http,
    node: int,
    method: str,
    url: str,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    wait_s: float = 0.0,
    within_s: float | None = None,
) -> Reply:
    """Return the reply of `node`, whatever its status. Thread-safe.

    Raises:
        CtlError: As `Http.send`; `unreachable` if only other nodes answer; `needs_attention` if
            another node, which is too old to refuse it, has carried out a change.
    """
    named = {**(headers or {}), "x-raft-node": str(node)}
    for _ in range(TRIES_MAX):
        reply = http.send(method, url, body=body, headers=named, wait_s=wait_s, within_s=within_s)
        answering = reply.headers.get("x-raft-node", str(node))
        if answering == str(node) and (reply.status != 409 or code_of(reply) != "other_node"):
            return reply
        if method != "GET" and reply.status < 300:
            message = f"{method} {url} was meant for node {node}, but node {answering} has carried it out"
            raise CtlError("needs_attention", message, hint=f"see: raftctl status; then {_HINT}")
        if method != "GET" and reply.status >= 500:
            return reply  # its outcome may be unknown
        named["connection"] = "close"  # a balancer of connections chooses anew for the next one
    raise CtlError("unreachable", f"{url} leads to other nodes, not to node {node}; nothing was changed", hint=_HINT)
