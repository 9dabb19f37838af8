"""Spreads the members' reports of how far they have come (`Synced`), and stores them from time to time.

A follower sends its report to the leader, whose answer has the reports of all members. It does so when it has
come further, and before each save. An idle cluster stores nothing.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.lifecycle.known_starts import KnownStarts
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.bootstrap import BootstrapQuery
from raft_engine.types.metrics import RaftMetrics

EXCHANGE_S = 2.0
EXCHANGES_PER_SAVE: Final = 5


async def exchange_reports(raft: Raft, cluster: str, starts: KnownStarts, ask: Ask, addresses: AddressBook) -> None:
    """Exchange and store reports until the call is cancelled."""
    boots = starts.boots
    for number in count(1):
        await asyncio.sleep(EXCHANGE_S)
        metrics = raft.metrics()
        has_news = boots.note_own_progress(metrics)
        is_save_due = number % EXCHANGES_PER_SAVE == 0
        if (has_news or is_save_due) and (address := _address_of_other_leader(metrics, addresses)):
            with suppress(RaftError):  # a later exchange makes up for this one
                reply = await ask(address, BootstrapQuery(cluster, metrics.me, synced=boots.synced_by(metrics.me.node_id)))
                if reply.recollection is not None:
                    boots.note_synced(reply.recollection.synced)
        if is_save_due:
            starts.save()


def _address_of_other_leader(metrics: RaftMetrics, addresses: AddressBook) -> str:
    """Return the raft address of the node that this node follows, or "" if it follows none."""
    leader = metrics.leader
    if leader is None or leader == metrics.me.node_id:
        return ""
    stored = metrics.membership.membership.nodes.get(leader)
    return "" if stored is None else addresses.raft_address(leader, stored.raft)
