"""Decides which client URLs lead to one member of etcd, because an address is not an identity.

An endpoint may be a balancer, and several members may advertise one URL, such as that of a Service or `localhost`.
A member's *own* URLs are those that no other member advertises.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from raftctl.client.etcd.messages import Member
from raftctl.config.endpoint_url import has_loopback_host, host_and_port

_ANY_ADDRESS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 (nothing is bound)
_THIS_MACHINE: Final = _ANY_ADDRESS | {"localhost", "127.0.0.1", "::1"}


def own_urls(member: Member, members: Collection[Member]) -> list[str]:
    """Return the URLs that only this member advertises. Those that mean the caller's machine come last."""
    of_others = {_place(url) for other in members if other.id != member.id for url in other.client_urls}
    return sorted((url for url in member.client_urls if _place(url) not in of_others), key=_is_local)


def better_than_endpoint(member: Member, members: Collection[Member]) -> list[str]:
    """Return the own URLs that are preferred to an endpoint at which the member has answered.

    A lone member is not sought on this machine, where another etcd with the default options would have the same ids.
    """
    is_alone = len(members) == 1
    return [url for url in own_urls(member, members) if not (_is_local(url) if is_alone else _host(url) in _ANY_ADDRESS)]


def on_machine_of(member: Member, members: Collection[Member], urls: Sequence[str]) -> list[str]:
    """Return those of `urls` that have the host of a peer URL of this member, and of no other member."""
    of_others = {_host(url) for other in members if other.id != member.id for url in other.peer_urls}
    hosts = {_host(url) for url in member.peer_urls} - of_others
    return [url for url in urls if _host(url) in hosts]


def ambiguous_urls(member: Member, members: Collection[Member]) -> list[str]:
    """Return the advertised URLs at which a client may reach another member, or the wrong machine."""
    own = own_urls(member, members)
    is_for_one_machine = all(map(_is_local, member.peer_urls))
    return [url for url in member.client_urls if url not in own or (_is_local(url) and not is_for_one_machine)]


def _is_local(url: str) -> bool:
    return has_loopback_host(url) or _host(url) in _ANY_ADDRESS


def _host(url: str) -> str:
    return (host_and_port(url) or (url, 0))[0]


def _place(url: str) -> tuple[str, int]:
    """Return where a URL leads. All names of the caller's machine are one host."""
    host, port = host_and_port(url) or (url, 0)
    return "localhost" if host in _THIS_MACHINE else host, port
