"""Looks for nodes that still run, before a command treats their cluster as dead.

A rejected token, a failed handshake and a paused process all look like a missing reply. An address
therefore counts as down only if it accepts no connection.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from raftctl.client.listening import accepts_connections
from raftctl.client.parallel import call_all
from raftctl.cluster.models import Address, NodeStatus
from raftctl.cluster.signs_of_life import SignsOfLife
from raftctl.config.endpoint_url import host_and_port
from raftctl.session import Session


def survey(session: Session, addresses: Collection[Address], others: Collection[str] = ()) -> SignsOfLife:
    """Return what runs at the addresses.

    Args:
        addresses: The addresses of the members.
        others: Further URLs, which may belong to any cluster. Such a URL counts only if it returns a status.
    """
    given = [address.management for address in addresses] + list(others)
    urls = [url for url in dict.fromkeys(given) if url]
    answers = session.engine_at(urls).statuses_at(urls) if urls else {}
    statuses = {url: answer for url, answer in answers.items() if isinstance(answer, NodeStatus)}
    reasons = _reasons_for_silence(addresses, answers, statuses)
    return SignsOfLife(statuses, _still_listening(reasons, session.settings.request_timeout_s))


def _still_listening(reasons: Mapping[str, str], timeout_s: float) -> dict[str, str]:
    """Return the silent addresses that accept a connection, each with the reason why it gave no status."""
    silent = list(reasons)
    accepts = call_all(lambda address: accepts_connections(address, timeout_s), silent)
    return {address: reasons[address] for address, is_listening in zip(silent, accepts, strict=True) if is_listening}


def _reasons_for_silence(
    addresses: Collection[Address], answers: Mapping[str, object], statuses: Mapping[str, NodeStatus]
) -> dict[str, str]:
    """Return why no status came, for the management URL and the raft address of each member that gave none.

    A member has given a status if one came from its management URL, or if any status advertises its raft address.
    """
    advertised = {status.advertised.raft for status in statuses.values()}
    answered = {host_and_port(url) for url in statuses}
    reasons: dict[str, str] = {}
    for address in addresses:
        if host_and_port(address.management) in answered or (address.raft and address.raft in advertised):
            continue
        why = "it has no management address"
        if address.management in answers:
            why = str(answers[address.management])  # the error of the request
        if address.management:
            reasons[address.management] = why
        if address.raft:
            reasons[address.raft] = why
    return reasons
