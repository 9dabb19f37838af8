"""Asks a running cluster for its members, on behalf of a stopped node that is to join it.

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
from raft_engine.storage.directory.address_file import read_moved
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity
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
    replies = asyncio.run(_ask(identity, sorted(_known_addresses(directory, identity)), tls))
    found = [
        reply.recollection.committed_membership
        for reply in replies
        if reply is not None and reply.cluster_id == cluster_id and reply.recollection is not None
    ]
    return max(found, key=lambda stored: stored.log_id).membership if found else None


def _known_addresses(directory: Path, identity: Identity) -> set[str]:
    """Return the raft addresses of all nodes that the directory names, as far as it is readable."""
    files = Files()
    known = {address.raft for address in identity.membership.nodes.values()}
    with suppress(RaftError, OSError):
        known |= {address.raft for address in read_moved(directory, files).values()}
    with suppress(RaftError, OSError):
        for meta in read_snapshot_metas(directory / SNAPSHOT_DIRECTORY, files):
            known |= {address.raft for address in meta.membership.membership.nodes.values()}
    return known


async def _ask(identity: Identity, addresses: Iterable[str], tls: NodeTls) -> list[BootstrapReply | None]:
    query = BootstrapQuery(identity.cluster, PeerId(identity.node_id, identity.incarnation))

    async def one(address: str) -> BootstrapReply | None:
        try:
            return await bootstrap_call(address, identity.cluster, query, _WITHIN_S, tls)
        except TransportError:
            return None

    return await asyncio.gather(*map(one, addresses))
