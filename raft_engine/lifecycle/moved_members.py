"""Updates the cluster's configuration with the new addresses of members that moved while there was
no leader.
`raft-engine set-address` stores these addresses: storage/directory/address_file.py.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping

from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

logger = logging.getLogger("raft_engine.node")

RETRY_S = 1.0


async def commit_new_addresses(raft: Raft, moved: Mapping[NodeId, NodeAddress]) -> None:
    """Return when the newest configuration has all new addresses, and is committed.

    While this node leads, it proposes the change itself. A moved node that is no longer a member is ignored.
    """
    while True:
        version = raft.version
        metrics = raft.metrics()
        nodes = metrics.membership.membership.nodes
        differing: dict[int, NodeAddress] = {
            node_id: address for node_id, address in moved.items() if node_id in nodes and nodes[node_id] != address
        }
        is_configuration_known = bool(nodes)
        if is_configuration_known and not differing and metrics.membership == metrics.committed_membership:
            logger.info("the cluster's membership now has the new addresses of node %s", ", ".join(map(str, sorted(moved))))
            return
        if raft.is_leader and differing:
            # The change fails if another one is in progress, or if another leader takes over. The loop then checks again.
            with contextlib.suppress(RaftError):
                await raft.change_membership(set_addresses=differing)
        await raft.wait_change(version, RETRY_S)
