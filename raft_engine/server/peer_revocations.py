"""Learns from the other members which credentials were revoked while this node's machine was off.

After its start, a node asks each member until that member has answered once. It goes on asking those whose answer
takes a credential away, so that a revocation can be undone. A change of the node's own tokens file ends all of this,
because an operator has then reached the machine. A node reports only its own file, so nothing that it has learned spreads.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec

from raft_engine.common.system.tasks import wait_set
from raft_engine.errors import TransportError
from raft_engine.management.protocol.access import Security
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.unreadable import UNREADABLE

logger = logging.getLogger("raft_engine.node")

ASK_REVOKED: Final = -3
"""The `digest_at` of a status request that asks for a `RevokedReport`."""
START_DELAY_MAX_S = 1.8
"""How long clients wait for a member that does not answer. A later answer still counts."""
ASK_INTERVAL_S = 1.0


class RevokedReport(msgspec.Struct, frozen=True):
    """The ids that a node's tokens file revokes. What 0.9.0 answers has none."""

    revoked: frozenset[str] = frozenset()


def report_of(own: Security) -> bytes:
    """Return this node's answer. An id that has its line again is not revoked any more."""
    return msgspec.json.encode(RevokedReport(own.notes.revoked - _admitted_ids(own)))


def _admitted_ids(own: Security) -> set[str]:
    return {token.line.id for token in own.tokens}


class PeerRevocations:
    """The credentials of this node's tokens file that other members have revoked.

    Args:
        own: The access rules from the files with which the node has started.
        members: Returns the other members.
        ask: Sends a status request.
        on_change: Called when `ids` has changed by an answer.
    """

    def __init__(
        self,
        own: Security,
        members: Callable[[], Mapping[NodeId, NodeAddress]],
        ask: Callable[[NodeId, NodeAddress, int], Awaitable[bytes]],
        on_change: Callable[[], None],
    ) -> None:
        self._own = own
        self._members = members
        self._ask = ask
        self._on_change = on_change
        self._is_learning = bool(own.tokens)
        self._answers: dict[NodeId, frozenset[str]] = {}
        self._has_asked = asyncio.Event()

    @property
    def ids(self) -> frozenset[str]:
        return frozenset().union(*self._answers.values())

    def note_file(self, own: Security) -> None:
        """Forget what was learned, if the node's tokens file has changed."""
        if (own.tokens, own.notes) != (self._own.tokens, self._own.notes):
            self._is_learning = False
            self._answers.clear()

    async def first_answers(self) -> None:
        """Return when `keep_asking` has asked every member once, or the clients have waited long enough."""
        if self._is_learning:
            await wait_set(self._has_asked, START_DELAY_MAX_S)

    async def keep_asking(self) -> None:
        while self._is_learning:
            due = {node: address for node, address in self._members().items() if self._answers.get(node) != frozenset()}
            await asyncio.gather(*(self._ask_member(node, address) for node, address in due.items()))
            self._has_asked.set()
            await asyncio.sleep(ASK_INTERVAL_S)

    async def _ask_member(self, node_id: NodeId, address: NodeAddress) -> None:
        try:
            answer = await self._ask(node_id, address, ASK_REVOKED)
            report = msgspec.json.decode(answer, type=RevokedReport | None) or RevokedReport()
        except (TransportError, *UNREADABLE):
            return  # its last answer stays in force
        if not self._is_learning:
            return
        before = self.ids
        self._answers[node_id] = report.revoked & _admitted_ids(self._own)
        if learned := self.ids - before:
            logger.warning(
                "node %d has revoked %s, so this node refuses that too (hint: deliver the latest tokens file to this node)",
                node_id,
                ", ".join(f"{one.name} (id {one.line.id})" for one in self._own.tokens if one.line.id in learned),
            )
        if self.ids != before:
            self._on_change()
