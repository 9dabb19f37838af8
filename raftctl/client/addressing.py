"""Sends a request to one specific node, even if a load balancer stands at the address.

A request for one node goes to the member's own address if that address answers, and names the node in a
header. Any other node refuses the request, and raftctl then sends the request again.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from raftctl.advice import Advice, see
from raftctl.client.http import Http
from raftctl.client.http_types import Reply
from raftctl.client.replies import code_of
from raftctl.client.transport import StatusError
from raftctl.deadline import Deadline
from raftctl.errors import CtlError

TRIES_MAX: Final = 100
"""The most attempts for one request.

A balancer that picks one of seven nodes at random misses a given node this many times in a row once in five
million requests.
"""
_TRIES_PER_NODE: Final = 12
"""With this many attempts per node, a search misses a node at most once in 160,000 searches."""
_SAME_NODE_MAX: Final = 16
"""An endpoint that leads to the same node this many times counts as another name of that node."""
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
        CtlError: As `Http.send`; `unreachable` if only other nodes answer; `needs_attention` if another node has
            carried out a change.
    """
    named = {**(headers or {}), "x-raft-node": str(node)}
    for _ in range(TRIES_MAX):
        reply = http.send(method, url, body=body, headers=named, wait_s=wait_s, within_s=within_s)
        answering = reply.headers.get("x-raft-node", str(node))  # a reply without the header counts as the right node's
        is_refused = reply.status == 409 and code_of(reply) == "other_node"
        is_from_node = answering == str(node) and not is_refused
        if is_from_node:
            return reply
        # Another node has answered. A read can always be repeated, but a change only if that node has refused it.
        if method != "GET" and reply.status < 300:  # a proxy has dropped the header of the request
            message = f"{method} {url} was meant for node {node}, but node {answering} has carried it out"
            raise CtlError("needs_attention", message, hint=Advice(see("status"), f"then {_HINT}"))
        if method != "GET" and reply.status >= 500:
            return reply  # the outcome of the request may be unknown
        named["connection"] = "close"  # a balancer that assigns whole connections picks a node again for the next connection
    raise CtlError("unreachable", f"requests to {url} reach other nodes, but never node {node}", unchanged=True, hint=_HINT)


def stream_from_node(http: Http, node: int, url: str, headers: Mapping[str, str], silent_s: float) -> Iterator[bytes]:
    """Yield a stream of `node`.

    Raises:
        CtlError: As `Http.pieces`.
    """
    named = {**headers, "x-raft-node": str(node), "connection": "close"}
    for _ in range(TRIES_MAX):
        try:
            yield from http.pieces(url, headers=named, silent_s=silent_s)
        except CtlError as error:
            cause = error.__cause__
            is_refused_by_other_node = isinstance(cause, StatusError) and code_of(cause.reply) == "other_node"
            if not is_refused_by_other_node:
                raise
        else:
            return
    raise CtlError("unreachable", f"requests to {url} reach other nodes, but never node {node}", hint=_HINT)


class Search:
    """Polls one URL repeatedly, to reach each of the nodes that may be behind the URL.

    Args:
        nodes: How many nodes are expected behind the URL. More nodes get more tries.
        first_node: The node that answered at the URL before the search.
        is_balancer: Whether the URL is known to be a balancer. The attribute becomes true once two nodes have answered.
    """

    def __init__(self, http: Http, url: str, nodes: int, *, first_node: int, is_balancer: bool) -> None:
        self.is_balancer = is_balancer
        self.tries = 0
        self._http = http
        self._url = url
        self._expected_nodes = nodes
        self._ids_met = {str(first_node)}
        """The ids of the nodes that have answered, as their header `x-raft-node` gives them."""
        self._deadline = Deadline(max(http.full_timeout_s, 0.001))

    def next(self) -> Reply | CtlError | None:
        """Return another reply, or None when the search should end."""
        if self._deadline.is_over or self.tries >= self._tries_max():
            return None
        self.tries += 1
        try:
            reply = self._http.send("GET", self._url, headers={"connection": "close"}, within_s=self._http.poll_timeout_s)
        except CtlError as error:
            return error
        if (answering := reply.headers.get("x-raft-node")) is not None:
            self._ids_met.add(answering)
        if len(self._ids_met) > 1:
            self.is_balancer = True
        return reply

    def _tries_max(self) -> int:
        if not self.is_balancer:
            return _SAME_NODE_MAX
        nodes = max(self._expected_nodes, len(self._ids_met))
        return max(_TRIES_PER_NODE * nodes, _SAME_NODE_MAX)
