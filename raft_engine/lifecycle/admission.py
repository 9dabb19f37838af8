"""Tells an empty node whether its cluster is about to admit it.

Only the leader knows of a permission to revert, and it needs a moment to find the node. The node's
callers wait for that moment, but not for an operator who has yet to act.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from raft_engine.config import Config
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply
from raft_engine.types.ids import PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import RaftMetrics


def admits(seen: RaftMetrics, config: Config, asker: PeerId) -> bool:
    """Return whether the node with these metrics has added `asker`, or holds the permission to add it."""
    if seen.membership.membership.is_member(asker):
        return True
    target = (seen.replication or {}).get(asker.node_id)
    return target is not None and (target.revert_armed_ms is not None or config.allow_log_reversion)


async def any_admits(ask: Ask, query: BootstrapQuery, members: Iterable[NodeAddress]) -> bool:
    """Return whether one of the members answers that it admits the query's asker."""
    replies = await asyncio.gather(*(ask(address.raft, query) for address in members), return_exceptions=True)
    return any(isinstance(reply, BootstrapReply) and reply.admits for reply in replies)
