"""Asks a running cluster for its members, on behalf of a stopped node that is to join it, or to
begin another one.

The node looks where its old cluster was: a cluster that was made from a survivor has kept that
node's address.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.errors import RaftError, TransportError
from raft_engine.lifecycle.new_cluster import Site
from raft_engine.storage.directory.address_file import read_moved
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity, new_incarnation
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, read_snapshot_metas
from raft_engine.transport.bootstrap import bootstrap_call
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply
from raft_engine.types.ids import PeerId
from raft_engine.types.membership import Membership

_WITHIN_S: Final = 2.0


def members_of(cluster_id: str, directory: Path, identity: Identity | None, tls: NodeTls) -> Membership | None:
    """Return the configuration of a running cluster; None: none of its nodes was found.

    Args:
        directory: the data directory of the stopped node.
    """
    if identity is None:
        return None
    asker = PeerId(identity.node_id, identity.incarnation)
    replies = asyncio.run(_ask(identity.cluster, asker, sorted(_known_addresses(directory, identity)), tls))
    found = [
        reply.recollection.committed_membership
        for reply in replies
        if reply is not None and reply.cluster_id == cluster_id and reply.recollection is not None
    ]
    return max(found, key=lambda stored: stored.log_id).membership if found else None


def cluster_counting_on(site: Site, identity: Identity | None, members: Membership, tls: NodeTls) -> BootstrapReply | None:
    """Return the reply of a running node that has a member at the address of a stopped one.

    Args:
        members: those of a backup. They are asked only if one of them had that address; otherwise
            this is a rehearsal.
    """
    own = site.address.raft
    addresses = {address.raft for address in members.nodes.values()}
    addresses = addresses if own in addresses else set()
    addresses |= set() if identity is None else _known_addresses(site.directory, identity)
    asker = PeerId(site.node_id, new_incarnation(Files()) if identity is None else identity.incarnation)
    for reply in asyncio.run(_ask(site.cluster, asker, sorted(addresses - {own}), tls)):
        known = reply.recollection if reply is not None else None
        if (
            known is not None
            and known.copied != "fenced"
            and any(address.raft == own for address in known.membership.membership.nodes.values())
        ):
            return reply
    return None


def _known_addresses(directory: Path, identity: Identity) -> set[str]:
    """Return the raft addresses of all nodes that the directory names, as far as it is readable."""
    files = Files()
    known = {address.raft for address in identity.membership.nodes.values()}
    known |= {peer.address for peer in identity.known if peer.address}
    with suppress(RaftError, OSError):
        known |= {address.raft for address in read_moved(directory, files).values()}
    with suppress(RaftError, OSError):
        for meta in read_snapshot_metas(directory / SNAPSHOT_DIRECTORY, files):
            known |= {address.raft for address in meta.membership.membership.nodes.values()}
    return known


async def _ask(cluster: str, asker: PeerId, addresses: Iterable[str], tls: NodeTls) -> list[BootstrapReply | None]:
    query = BootstrapQuery(cluster, asker)

    async def one(address: str) -> BootstrapReply | None:
        try:
            return await bootstrap_call(address, cluster, query, _WITHIN_S, tls)
        except TransportError:
            return None

    return await asyncio.gather(*map(one, addresses))
