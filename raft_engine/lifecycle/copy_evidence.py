"""Gathers what can be known about a copied data directory while its node is stopped: from the other
voters, from the address of the node, and from the directories beside it.

An operator decides the rest: `raft-engine accept-copy`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from raft_engine.common.system.threads import in_thread
from raft_engine.core.copy_confirmation import Known, judge, voters_to_ask
from raft_engine.errors import RaftError
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.storage.directory.address_file import read_moved
from raft_engine.storage.directory.misplaced_data import directories_beside
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity, load_identity
from raft_engine.storage.log.outline import memberships_in
from raft_engine.storage.log_reading import entries_in, last_readable, newest_snapshot
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply, Recollection
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import NodeAddress, StoredMembership


class OtherDirectory(msgspec.Struct, frozen=True):
    """Another data directory of the same node on this machine."""

    path: Path
    starts: int
    last: LogId


class Evidence(msgspec.Struct, frozen=True):
    """What is known about whether a copied data directory is the node's newest.

    Attributes:
        last: The end of the log in the copy.
        answers: What each answering voter knows about the node.
        silent: The voters that did not answer.
        runs_at: Where another process runs as this node.
        outdated: Why this is not the newest directory of the node, or "" if no reason is known.
        beside: The other directories of the same incarnation near this one.
        knows_members: False for a wiped log, which names no members to ask.
    """

    last: LogId
    answers: Mapping[NodeId, Recollection]
    silent: tuple[NodeId, ...]
    runs_at: str
    outdated: str
    beside: tuple[OtherDirectory, ...]
    knows_members: bool = True

    @property
    def on_copies(self) -> tuple[NodeId, ...]:
        """The voters that answer, but run on copied directories as well."""
        return tuple(node_id for node_id, answer in sorted(self.answers.items()) if answer.copied)


async def gather(path: Path, identity: Identity, ask: Ask) -> Evidence:
    """Ask every voter that the directory or an answering node names, once.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        StorageFailed: The disk failed.
        OSError: A system call failed.
    """
    membership, last = await in_thread(_newest_membership_and_last_entry, path, identity)
    moved = await in_thread(read_moved, path, Files())
    me = PeerId(identity.node_id, identity.incarnation)
    stored_addresses = _stored_addresses(identity, membership, moved)
    query = BootstrapQuery(identity.cluster, me)
    # The files do not say which configuration is committed, so the newest one also stands for the committed one.
    configurations = (membership, membership)

    asking_own_address = asyncio.create_task(_reply_at(stored_addresses.get(me.node_id), query, ask))
    answers = await _ask_voters(me, configurations, stored_addresses, query, ask)
    reply_at_own_address = await asking_own_address

    is_already_running = reply_at_own_address is not None and reply_at_own_address.node_id == me.node_id
    silent = voters_to_ask(me, configurations, answers) - answers.keys()
    outdated = _why_outdated(identity, last, configurations, answers)
    return Evidence(
        last=last,
        answers={peer.node_id: answer for peer, answer in answers.items()},
        silent=tuple(sorted(peer.node_id for peer in silent)),
        runs_at=stored_addresses[me.node_id] if is_already_running else "",
        outdated=outdated,
        beside=tuple(await in_thread(_beside, path, identity)),
        knows_members=not membership.membership.is_empty,
    )


def _why_outdated(identity: Identity, last: LogId, configurations: Known, answers: dict[PeerId, Recollection]) -> str:
    """Return why the answers show that this is not the node's newest directory, or "".

    That part of the verdict does not depend on the hard state, so an empty one is passed. `was_running` is
    the cautious case, in which the answers of voters that are themselves on copies do not count.
    """
    if not identity.boots:
        return ""
    me = PeerId(identity.node_id, identity.incarnation)
    return judge(me, HardState(), last, configurations, identity.boots, answers, was_running=True).outdated


async def _ask_voters(
    me: PeerId, configurations: Known, stored_addresses: dict[NodeId, str], query: BootstrapQuery, ask: Ask
) -> dict[PeerId, Recollection]:
    """Return what each voter that answers knows about this node.

    An answer may name voters that the directory does not know. They are asked in the next round.
    """
    answers: dict[PeerId, Recollection] = {}
    asked: set[PeerId] = set()
    while unasked := voters_to_ask(me, configurations, answers) - asked:
        asked |= unasked
        addresses = stored_addresses | _reported_addresses(answers)
        replies = await asyncio.gather(*(_reply_at(addresses.get(peer.node_id), query, ask) for peer in unasked))
        for peer, reply in zip(unasked, replies, strict=True):
            if reply is None or reply.recollection is None:
                continue
            if PeerId(reply.node_id, reply.incarnation) == peer:  # another node or incarnation may have that address
                answers[peer] = reply.recollection
    return answers


async def _reply_at(address: str | None, query: BootstrapQuery, ask: Ask) -> BootstrapReply | None:
    """Return the reply of the node at a raft address, or None if the address is unknown or the request fails."""
    if address is None:
        return None
    with suppress(RaftError, OSError):
        return await ask(address, query)
    return None


def _stored_addresses(
    identity: Identity, membership: StoredMembership, moved: Mapping[NodeId, NodeAddress]
) -> dict[NodeId, str]:
    """Return the raft addresses that the directory names. Each argument overrides the ones before it."""
    addresses = {peer.node_id: peer.address for peer in identity.known if peer.address}
    addresses |= _addresses(membership)
    addresses |= {node_id: address.raft for node_id, address in moved.items()}
    return addresses


def _reported_addresses(answers: Mapping[PeerId, Recollection]) -> dict[NodeId, str]:
    """Return the raft addresses that the answers name. A later answer overrides an earlier one."""
    addresses: dict[NodeId, str] = {}
    for answer in answers.values():
        addresses |= _addresses(answer.membership)
    return addresses


def _addresses(stored: StoredMembership) -> dict[NodeId, str]:
    return {node_id: address.raft for node_id, address in stored.membership.nodes.items()}


def _newest_membership_and_last_entry(path: Path, identity: Identity) -> tuple[StoredMembership, LogId]:
    """Read the newest snapshot and the whole log."""
    snapshot = newest_snapshot(path)
    newest = StoredMembership(membership=identity.membership)
    last = BEFORE_LOG
    if snapshot is not None:
        meta, _chunks = snapshot
        newest = meta.membership
        last = meta.last_log_id
    for entry in entries_in(path):
        newest = max([newest, *memberships_in([entry])], key=lambda stored: stored.log_id)
        last = max(last, entry.log_id)
    return newest, last


def _beside(path: Path, identity: Identity) -> list[OtherDirectory]:
    """Return the nearby directories of the same incarnation, as far as they are readable."""
    found = []
    for other in directories_beside(path, identity.cluster, identity.node_id):
        with suppress(RaftError, OSError):
            theirs = load_identity(other, Files())
            if theirs is not None and theirs.incarnation == identity.incarnation:
                found.append(OtherDirectory(other, theirs.boot_count, last_readable(other)))
    return found
