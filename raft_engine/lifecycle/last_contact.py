"""Periodically records a time up to which this node holds every acknowledged write.

A recovery uses the record to estimate which writes may be missing (`storage/directory/last_contact`).

A follower asks its leader for the end of the log, waits until its own log reaches that end, and
records when it asked. A leader records when a quorum last answered it.
"""

from __future__ import annotations

import asyncio
import logging
from datetime import datetime, timedelta
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.common.system.threads import finish_in_thread
from raft_engine.errors import RaftError
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.last_contact import Contact, save_contact
from raft_engine.storage.files import Files
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.bootstrap import BootstrapQuery
from raft_engine.types.ids import PeerId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import RaftMetrics, ServerState

EVERY_S: Final = 10.0
FIRST_S: Final = 1.0
"""The delay before the first record after a start. It is shorter than the usual interval, so that a
node that is lost soon after its start also has a record.
"""
logger = logging.getLogger("raft_engine.node")


async def note_contacts(raft: Raft, data_dir: DataDir, ask: Ask, addresses: AddressBook) -> None:
    """Write a record every few seconds, until the call is cancelled."""
    await asyncio.sleep(FIRST_S)
    while True:
        try:
            contact = await _contact(raft, data_dir, ask, addresses)
            if contact is not None:
                await finish_in_thread(save_contact, data_dir.path, contact, Files())
        except (RaftError, OSError) as error:
            logger.debug("the time of the last contact with the cluster could not be saved: %s", error)
        await asyncio.sleep(EVERY_S)


async def _contact(raft: Raft, data_dir: DataDir, ask: Ask, addresses: AddressBook) -> Contact | None:
    """Return a record of when this node held every acknowledged write, or None if that cannot be shown now."""
    own = raft.metrics()
    now = Files().utc_now()
    if own.leader is None:
        return None
    if own.state is ServerState.LEADER:
        at = _last_quorum_answer(own, now)
        return None if at is None else Contact(_text(at), own.leader, own.term, own.last_log)
    stored = own.membership.membership.nodes.get(own.leader)
    if stored is None:
        return None
    address = addresses.raft_address(own.leader, stored.raft)
    leaders_last = await _catch_up_with_leader(raft, data_dir, ask, address, own.term)
    return None if leaders_last is None else Contact(_text(now), own.leader, own.term, leaders_last)


async def _catch_up_with_leader(raft: Raft, data_dir: DataDir, ask: Ask, address: str, term: Term) -> LogId | None:
    """Ask the leader at `address` for its last entry, wait until this node's log reaches it, and return its id.

    Return None if the leader reports no log, or if either node has left `term`.
    """
    identity = data_dir.identity
    # The reply to a bootstrap query includes the vote of the asked node, and the end of its log.
    reply = await ask(address, BootstrapQuery(identity.cluster, PeerId(identity.node_id, identity.incarnation)))
    of_leader = reply.recollection
    if of_leader is None or of_leader.vote.term != term:
        return None

    def is_wait_over(metrics: RaftMetrics) -> bool:
        return metrics.term != term or metrics.last_log >= of_leader.last

    reached = await raft.wait(timeout_s=EVERY_S).metrics(is_wait_over, f"a log up to {of_leader.last}")
    return of_leader.last if reached.term == term else None


def _last_quorum_answer(own: RaftMetrics, now: datetime) -> datetime | None:
    """Return when a quorum last answered this leader, or None if none has. A single voter needs no answer."""
    has_other_voters = len(own.membership.membership.voter_ids()) > 1
    if has_other_voters and own.last_quorum_acked_ms_ago is None:
        return None
    return now - timedelta(milliseconds=own.last_quorum_acked_ms_ago or 0.0)


def _text(moment: datetime) -> str:
    return f"{moment:%Y-%m-%dT%H:%M:%SZ}"
