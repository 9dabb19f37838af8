"""Lets a learner find out that it was removed.

No leader tells a node of its removal. A voter learns of it from the answers to its campaigns, but a learner
never campaigns. So it asks the voters while its log does not grow.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.bootstrap import BootstrapQuery
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.metrics import RaftMetrics

ASK_INTERVAL_S = 3.0


class LearnerRemoval:
    """What the voters have told this node of its removal as a learner."""

    def __init__(self, ask: Ask, addresses: AddressBook) -> None:
        self._ask = ask
        self._addresses = addresses
        self._removed_at: LogId | None = None
        """The entry of a committed configuration that lacks this node."""

    def is_known(self, own: StoredMembership) -> bool:
        """Return whether this node was removed. A later configuration reaches it only if it was added again."""
        return self._removed_at is not None and own.log_id <= self._removed_at

    async def watch(self, raft: Raft, cluster: str) -> None:
        """Ask from time to time, until the call is cancelled."""
        self._removed_at = None
        while True:
            last_log = raft.metrics().last_log
            await asyncio.sleep(ASK_INTERVAL_S)
            own = raft.metrics()
            members = own.membership.membership
            is_idle_learner = own.last_log == last_log and members.is_member(own.me) and not members.is_voter(own.me)
            if is_idle_learner and not self.is_known(own.membership):
                self._removed_at = await self._ask_voters(own, cluster)

    async def _ask_voters(self, own: RaftMetrics, cluster: str) -> LogId | None:
        """Return the entry of a committed configuration that has removed this node, if a voter knows one."""
        members = own.membership.membership
        for voter in sorted(members.voters()):
            address = self._addresses.raft_address(voter.node_id, members.nodes[voter.node_id].raft)
            with suppress(RaftError):
                reply = await self._ask(address, BootstrapQuery(cluster, own.me))
                theirs = reply.recollection
                if theirs is None or (reply.node_id, reply.incarnation) != voter:
                    continue
                committed = theirs.committed_membership
                is_member = committed.membership.is_member(own.me) or theirs.membership.membership.is_member(own.me)
                if not is_member and committed.log_id > own.membership.log_id:
                    return committed.log_id
        return None
