"""The id and addresses of a node that is to be a member: what was typed, and what the node says.

A URL is enough, as the node knows the rest. `ID=RAFT,URL` is for a node that does not run yet, or
that others reach at addresses that it does not advertise.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.common.tls import with_https
from raftctl.actions.new_cluster import may_be_starting
from raftctl.client.interface import ClusterClient
from raftctl.cluster.models import Address, NodeStatus
from raftctl.config.endpoint_url import endpoint_url
from raftctl.deadline import STARTED_WITHIN_S, Deadline
from raftctl.errors import CtlError, usage
from raftctl.session import Session

_OTHERWISE: Final = "name it with its id and addresses: ID=RAFT,URL"


class _Named(msgspec.Struct, frozen=True):
    """A node as it was typed. `url` may lack its scheme. `node` None: there is only the URL."""

    url: str
    node: int | None = None
    raft: str = ""


def _parse(text: str) -> _Named:
    """Return the parts of `URL` or `ID=RAFT,URL`. Raises: CtlError: usage."""
    node, equals, addresses = (part.strip() for part in text.partition("="))
    raft, _comma, url = (part.strip() for part in addresses.partition(","))
    host, _colon, port = raft.rpartition(":")
    try:
        endpoint_url(url if equals else node)
    except CtlError:
        pass
    else:
        if not equals and ":" in node:
            return _Named(node)
        if node.isdecimal() and int(node) > 0 and host and port.isdecimal():
            return _Named(url, int(node), raft)
    hint = "write ID=RAFT,URL, as in 4=10.0.0.4:7101,https://10.0.0.4:9101, or the URL alone"
    raise usage(f"{text!r} is not a member", hint)


def urls_of(texts: Sequence[str]) -> list[str]:
    """Return the URLs as they were typed, without asking. Raises: CtlError: usage."""
    return [_parse(text).url for text in texts]


def ask_member(session: Session, text: str) -> tuple[int, Address]:
    """Return the id and the addresses to store for one node. Raises: CtlError."""
    return ask_members(session, [text]).popitem()


def ask_members(session: Session, texts: Sequence[str]) -> dict[int, Address]:
    """Return the addresses to store, by id, in the order given.

    Raises: CtlError: a node of which only the URL is known does not answer; an id occurs twice.
    """
    named = [_parse(text) for text in texts]
    _check_distinct([one.node for one in named if one.node is not None])
    members = [_ask(session, one) for one in named]
    _check_distinct([node for node, _address in members])
    return dict(members)


def _check_distinct(nodes: list[int]) -> None:
    twice = [node for node in nodes if nodes.count(node) > 1]
    if twice:
        raise usage(f"node {twice[0]} is named twice", "every node needs an id of its own")


def _ask(session: Session, named: _Named) -> tuple[int, Address]:
    scheme = next(iter(session.settings.endpoints_or_none), "http").partition(":")[0]
    url = endpoint_url(named.url, scheme=scheme)
    asked = with_https(url) if session.settings.always_tls else url
    client = session.client_of([asked])
    if named.node is None:
        return _advertised(_await_status(session, client, asked), asked)
    status = client.statuses_at([asked])[asked]
    if isinstance(status, NodeStatus) and status.node_id != named.node:
        session.output.warn(f"node {status.node_id} answers at {asked}, not node {named.node}")
    if url != asked:
        witnesses = [status] if isinstance(status, NodeStatus) else _members_of_context(session)
        if any(one.tls is not None and one.tls.mode == "require" for one in witnesses):
            session.output.note(f"TLS is required, so node {named.node} gets the URL {asked}")
            url = asked
    return named.node, Address(named.raft, url)


def _members_of_context(session: Session) -> list[NodeStatus]:
    endpoints = session.settings.endpoints_or_none
    answers = session.client_of(endpoints).statuses_at(endpoints)
    return [status for status in answers.values() if isinstance(status, NodeStatus)]


def _await_status(session: Session, client: ClusterClient, url: str) -> NodeStatus:
    """A node that does not answer may have been started a moment ago. Raises: CtlError."""
    starting, is_noted = Deadline(STARTED_WITHIN_S), False
    while isinstance(status := client.statuses_at([url])[url], CtlError):
        if not may_be_starting(status) or starting.is_over or not session.deadline.again(every_s=0.5):
            message = f"the node cannot be asked for its addresses: {status.message}"
            raise CtlError(status.code, message, hint=f"{status.hint or 'start it'}; or {_OTHERWISE}")
        if not is_noted:
            session.output.note(f"waiting up to {STARTED_WITHIN_S:g} s for {url}")
            is_noted = True
    return status


def _advertised(status: NodeStatus, url: str) -> tuple[int, Address]:
    """Return what a node says of itself; with https, if raftctl speaks nothing else.

    Raises: CtlError: it does not say.
    """
    if not status.advertised.raft:
        raise usage(f"the node at {url} does not report its addresses", _OTHERWISE)
    return status.node_id, Address(status.advertised.raft, status.advertised.management or url)
