"""Asks a running cluster for its members, on behalf of a stopped node that will join that cluster
or begin a new cluster.

After a lost quorum, one surviving node begins a new cluster at its old address. So the other nodes look
for that cluster at the addresses of their old one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.errors import RaftError, TransportError, WouldLose
from raft_engine.lifecycle.new_cluster import Site
from raft_engine.storage.directory.address_file import read_moved
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity, new_incarnation
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, read_snapshot_metas
from raft_engine.transport.bootstrap import NoAnswerError, bootstrap_call
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import PeerId
from raft_engine.types.membership import Membership

_WITHIN_S: Final = 2.0


def members_of(cluster_id: str, directory: Path, identity: Identity | None, tls: NodeTls) -> Membership | None:
    """Return the configuration of a running cluster, or None if no node of that cluster was found.

    Args:
        directory: the data directory of the stopped node.
    """
    if identity is None:
        return None
    asker = PeerId(identity.node_id, identity.incarnation)
    replies = _ask(identity.cluster, asker, sorted(_known_addresses(directory, identity)), tls)
    committed = [
        reply.recollection.committed_membership
        for reply in replies
        if isinstance(reply, BootstrapReply) and reply.cluster_id == cluster_id and reply.recollection is not None
    ]
    if not committed:
        return None
    return max(committed, key=lambda stored: stored.log_id).membership


def refuse_second_cluster(site: Site, identity: Identity | None, backup_members: Membership, tls: NodeTls) -> None:
    """Check that no running cluster still lists the address of this stopped node as a member.

    The members in the backup are asked only if one of them had the stopped node's address. Otherwise the
    restore is a rehearsal on another machine, and their cluster may keep running.

    Raises:
        WouldLose: A running node has a member at that address, or something answers at a member's
            address and cannot be asked.
    """
    own_address = site.address.raft
    in_backup = {address.raft for address in backup_members.nodes.values()}
    is_rehearsal = own_address not in in_backup
    addresses: set[str] = set() if is_rehearsal else in_backup
    if identity is not None:
        addresses |= _known_addresses(site.directory, identity)
    incarnation = new_incarnation(Files()) if identity is None else identity.incarnation
    asker = PeerId(site.node_id, incarnation)
    for reply in _ask(site.cluster, asker, sorted(addresses - {own_address}), tls):
        _check_reply(site, reply)


def _check_reply(site: Site, reply: BootstrapReply | TransportError) -> None:
    """Raise `WouldLose` if the replying node lists the stopped node's address as a member, or cannot be asked."""
    if isinstance(reply, NoAnswerError):
        return
    if isinstance(reply, TransportError):
        raise WouldLose(
            f"a node of the old cluster may be running, but cannot be asked ({reply}); nothing was changed",
            path=str(site.directory),
            hint="stop all other nodes and any proxy at their raft addresses, or correct the TLS settings of this node",
        )
    recollection = reply.recollection
    if recollection is None:  # the reply names no members
        return
    is_excluded_for_good = recollection.copied == "fenced"
    if is_excluded_for_good:
        return
    own_address = site.address.raft
    member_addresses = {address.raft for address in recollection.membership.membership.nodes.values()}
    if own_address in member_addresses:
        raise WouldLose(
            f"node {reply.node_id} of cluster {reply.cluster_id[:8]} is still running, and lists {own_address} as a member: "
            "there would be two clusters; nothing was changed",
            path=str(site.directory),
            hint=Hint(
                run("to rebuild this node from that cluster, start it, then", "raftctl rejoin-node", site.node_id),
                "to go back to the backup, stop all nodes first",
            ),
        )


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


def _ask(cluster: str, asker: PeerId, addresses: Iterable[str], tls: NodeTls) -> list[BootstrapReply | TransportError]:
    """Ask the nodes in a separate thread, because the caller's thread may run an event loop."""
    query = BootstrapQuery(cluster, asker)

    async def reply_at(address: str) -> BootstrapReply | TransportError:
        try:
            return await bootstrap_call(address, cluster, query, _WITHIN_S, tls, is_last_try=True)
        except TransportError as error:
            return error

    async def ask_all() -> list[BootstrapReply | TransportError]:
        return await asyncio.gather(*map(reply_at, addresses))

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, ask_all()).result()
