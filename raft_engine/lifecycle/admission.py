"""Tells an empty node whether its cluster is about to admit it.

An operator may have permitted the node to return without its data. Only the leader knows of that
permission, and it needs a moment to find the node. Calls on the node wait if the permission exists.
They do not wait if an operator has yet to give it.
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


def admits(metrics: RaftMetrics, config: Config, asker: PeerId) -> bool:
    """Return whether the node with these metrics has added `asker`, or holds the permission to add it."""
    return metrics.membership.membership.is_member(asker) or permits_revert(metrics, config, asker)


def permits_revert(metrics: RaftMetrics, config: Config, asker: PeerId) -> bool:
    """Return whether the node with these metrics leads, and lets `asker` return with less than it acknowledged."""
    target = (metrics.replication or {}).get(asker.node_id)
    return target is not None and (target.revert_armed_ms is not None or config.allow_log_reversion)


async def any_admits(ask: Ask, query: BootstrapQuery, members: Iterable[NodeAddress]) -> bool:
    """Return whether one of the members answers that it admits the query's asker."""
    replies = await asyncio.gather(*(ask(address.raft, query) for address in members), return_exceptions=True)
    return any(isinstance(reply, BootstrapReply) and reply.admits for reply in replies)
