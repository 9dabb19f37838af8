"""Lets a blank member learn the id of the cluster whose leader has added it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.common.system.threads import finish_in_thread
from raft_engine.errors import RaftError
from raft_engine.lifecycle.first_members import LATER_S
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm, RaftMetrics


class JoinedCluster:
    """Collects the cluster ids of the peers, and stores that of the leader once this node is a member.

    Args:
        lock: The member's lock, which keeps the data from being moved while the id is stored.
        on_joined: Called when the id is stored.
    """

    def __init__(self, data_dir: DataDir, lock: asyncio.Lock, on_joined: Callable[[], None]) -> None:
        self._data_dir = data_dir
        self._lock = lock
        self._on_joined = on_joined
        self._reported_ids: dict[NodeId, str] = {}
        """The cluster ids reported by peers while this node had none."""

    def note_hello(self, peer: PeerId, cluster_id: str) -> None:
        if cluster_id and not self._data_dir.identity.cluster_id:
            self._reported_ids[peer.node_id] = cluster_id

    async def adopt_id(self, raft: Raft) -> None:
        """Wait until a leader has added this node, and store the id of its cluster."""
        with suppress(RaftError):
            while not self._data_dir.identity.cluster_id:
                version = raft.version
                if cluster_id := self._id_of_leader(raft.metrics()):
                    async with self._lock:
                        joined = msgspec.structs.replace(self._data_dir.identity, cluster_id=cluster_id)
                        await finish_in_thread(self._data_dir.save_identity, joined)
                    self._on_joined()
                    return
                await raft.wait_change(version, LATER_S)

    def _id_of_leader(self, metrics: RaftMetrics) -> str | None:
        """Return the cluster id that the leader has reported, or None until that leader has added this node."""
        if metrics.leader is None or not metrics.membership.membership.is_member(metrics.me):
            return None
        return self._reported_ids.get(metrics.leader)

    def not_added(self, address: NodeAddress) -> Alarm:
        """Return the alarm of an empty node that only one cluster may admit."""
        identity = self._data_dir.identity
        detail = f"this node is empty, and waits to be added to cluster {identity.cluster_id}"
        member = f"{identity.node_id}={address.raft},{address.management}"
        hint = Hint(run("on a node of that cluster", "raftctl member add", member, "--voter"))
        return Alarm("not_added", detail, hint, identity.node_id)
