"""Finds the id and addresses of a future member, from what was typed and what the node reports.

A host or a URL is enough, because the node knows the rest. `ID=RAFT,URL` is for a node that is not
running yet, or that its peers reach at addresses that it does not advertise.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from raft_engine.common.tls import with_https
from raftctl.actions.recovery.new_cluster import ask_again, may_be_starting
from raftctl.actions.settling import Starting
from raftctl.advice import Advice
from raftctl.checks.deployment_advice import to_install
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.models import Address, NodeStatus
from raftctl.config.endpoint_url import endpoint_url, with_port
from raftctl.config.node_number import id_in
from raftctl.errors import CtlError, usage
from raftctl.session import Session

_OTHERWISE: Final = "give the node's id and addresses: ID=RAFT,URL"


class _Named(msgspec.Struct, frozen=True):
    """A node as it was typed. `url` may lack its scheme. If `raft` is empty, the node is asked for its raft address."""

    url: str
    node: int | None = None
    raft: str = ""


def _parse(text: str) -> _Named:
    """Return the parts of `HOST`, `ID=HOST`, `URL` or `ID=RAFT,URL`.

    Raises:
        CtlError: `usage` if the text has none of these forms.
    """
    id_or_host, equals, addresses = (part.strip() for part in text.partition("="))
    with suppress(CtlError):  # an invalid host or URL gets the general error below
        if not equals:
            return _Named(_checked_with_port(id_or_host))
        if (node := id_in(id_or_host)) and (named := _with_id(node, addresses)):
            return named
    hint = "write the node's host or URL, as in 10.0.0.4, or ID=RAFT,URL, as in 4=10.0.0.4:7101,https://10.0.0.4:9101"
    raise usage(f"{text!r} is not the address of a node", hint)


def _with_id(node: int, addresses: str) -> _Named | None:
    """Return the node that `HOST` or `RAFT,URL` describes, or None if the text has neither form.

    Raises:
        CtlError: The host or the URL is invalid.
    """
    if "," not in addresses:
        url = _checked_with_port(addresses)
        is_bare_host = url != addresses  # only a bare host gets a port added
        # A typed port would be ambiguous: it could be the raft port or the management port.
        return _Named(url, node) if is_bare_host else None
    raft, _comma, url = (part.strip() for part in addresses.partition(","))
    host, _colon, port = raft.rpartition(":")
    if not host or not port.isdecimal():
        return None
    endpoint_url(url)  # only checks
    return _Named(url, node, raft)


def _checked_with_port(text: str) -> str:
    """Return a URL unchanged, or a bare host with the default port.

    Raises:
        CtlError: The text is neither a valid URL nor a valid host.
    """
    whole = with_port(text)
    endpoint_url(whole)  # only checks
    return whole


def urls_of(texts: Sequence[str]) -> list[str]:
    """Return the URLs as they were typed, without asking the nodes.

    Raises:
        CtlError: `usage` if a text is not the address of a node.
    """
    return [_parse(text).url for text in texts]


def ask_member(session: Session, text: str) -> tuple[int, Address]:
    """Return the id and the addresses to store for one node.

    Raises:
        CtlError: As for `ask_members`.
    """
    return ask_members(session, [text]).popitem()


def ask_members(session: Session, texts: Sequence[str]) -> dict[int, Address]:
    """Return the addresses to store, by id, in the order given.

    Raises:
        CtlError: A node does not answer and only its URL is known, or an id occurs twice.
    """
    named = [_parse(text) for text in texts]
    _check_distinct([one.node for one in named if one.node is not None])
    members = [_ask(session, one) for one in named]
    _check_distinct([node for node, _address in members])
    return dict(members)


@contextmanager
def advising_installation(session: Session) -> Iterator[None]:
    """If a new node does not answer inside the block, say how its machine becomes one of the cluster's services."""
    try:
        yield
    except CtlError as error:
        if error.code == "unreachable" and not error.hint.commands:  # a command in the hint mends a certificate
            with suppress(CtlError):
                error.add_hint(to_install(session.client.observe()).under("if its machine is not installed yet"), first=True)
        raise


def _check_distinct(nodes: list[int]) -> None:
    twice = [node for node in nodes if nodes.count(node) > 1]
    if twice:
        raise usage(f"node {twice[0]} is named twice", "every node needs its own id")


def _ask(session: Session, named: _Named) -> tuple[int, Address]:
    """Return the id and the addresses of a node: the typed ones if they are complete, else those that it advertises."""
    endpoints = session.settings.endpoints_if_any
    scheme = endpoints[0].partition(":")[0] if endpoints else "http"
    typed_url = endpoint_url(named.url, scheme=scheme)
    asked_url = with_https(typed_url) if session.settings.always_tls else typed_url
    client = session.engine_at([asked_url])
    if named.node is None or not named.raft:
        return _ask_for_addresses(session, client, asked_url, named.node)

    # Everything was typed, so the node need not answer.
    answer = client.statuses_at([asked_url])[asked_url]
    _warn_of_wrong_answer(session, answer, asked_url, named.node)
    was_typed_without_tls = typed_url != asked_url
    if was_typed_without_tls and _requires_tls(session, answer):
        session.output.note(f"TLS is required, so node {named.node} gets the URL {asked_url}")
        return named.node, Address(named.raft, asked_url)
    return named.node, Address(named.raft, typed_url)


def _warn_of_wrong_answer(session: Session, answer: NodeStatus | CtlError, url: str, typed_id: int) -> None:
    """Warn if another node answers at `url`, or a node whose certificate is not trusted.

    A node that does not answer causes no warning.
    """
    if isinstance(answer, NodeStatus) and answer.node_id != typed_id:
        session.output.warn(f"node {answer.node_id} answers at {url}, not node {typed_id}")
    elif isinstance(answer, CtlError) and _is_not_trusted(answer):
        session.output.warn(answer.message, answer.hint)


def _ask_for_addresses(session: Session, client: HttpClusterClient, url: str, typed_id: int | None) -> tuple[int, Address]:
    """Return the id and the addresses that the node at `url` advertises.

    Raises:
        CtlError: The node does not answer, does not report its addresses, or has another id than the typed one.
    """
    node, address = _advertised(_await_status(session, client, url), url)
    if typed_id not in {None, node}:
        raise usage(f"node {node} answers at {url}, not node {typed_id}", "give only the host, without an id")
    return node, address


def _is_not_trusted(error: CtlError) -> bool:
    """Return whether a node answers with a certificate that needs fixing. Such an error's hint has a command."""
    return bool(error.hint.commands) and not may_be_starting(error)


def _requires_tls(session: Session, answer: NodeStatus | CtlError) -> bool:
    """Return whether a node requires TLS. If it does not answer, the members of the context decide."""
    witnesses = [answer] if isinstance(answer, NodeStatus) else _members_of_context(session)
    return any(one.tls is not None and one.tls.mode == "require" for one in witnesses)


def _members_of_context(session: Session) -> list[NodeStatus]:
    endpoints = session.settings.endpoints_if_any
    answers = session.engine_at(endpoints).statuses_at(endpoints)
    return [status for status in answers.values() if isinstance(status, NodeStatus)]


def _await_status(session: Session, client: HttpClusterClient, url: str) -> NodeStatus:
    """Return the status of a node, and wait a while if the node may still be starting.

    Raises:
        CtlError: The node does not answer in time.
    """
    starting = Starting(session)
    status = client.statuses_at([url])[url]
    while isinstance(status, CtlError):
        if not may_be_starting(status):
            raise _cannot_ask_error(status)
        has_time_left = starting.again(f" for {url}")  # sleeps until the next try
        if not has_time_left:
            raise _cannot_ask_error(status)
        status = ask_again(client, {url: status})[url]
    return status


def _cannot_ask_error(cause: CtlError) -> CtlError:
    message = f"cannot ask the node for its addresses: {cause.message}"
    # If the node is not trusted, typing its addresses would not help.
    otherwise = None if _is_not_trusted(cause) else f"or {_OTHERWISE}"
    return CtlError(cause.code, message, hint=Advice(cause.hint or "start the node", otherwise))


def _advertised(status: NodeStatus, url: str) -> tuple[int, Address]:
    """Return the id and the addresses that a node advertises.

    Raises:
        CtlError: `usage` if the node does not report its addresses.
    """
    if not status.advertised.raft:
        raise usage(f"the node at {url} does not report its addresses", _OTHERWISE)
    return status.node_id, Address(status.advertised.raft, status.advertised.management or url)
