"""Stores which clusters this cluster has replaced, as other members report them.

A blank node receives such reports before it knows its own cluster, so the reports are kept by
cluster id.
Source: docs/disaster.md.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from typing import Any

from raft_engine.common.system.threads import in_thread
from raft_engine.errors import RaftError
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.transport.replaced_cluster import Succession
from raft_engine.types.hints import Hint
from raft_engine.types.metrics import Alarm
from raft_engine.types.replaced import Replaced, merged

logger = logging.getLogger("raft_engine.node")


class ReplacedClusters:
    """Connects `succession`, which the transport uses, with the data directory.

    Args:
        run: Starts a task that the member awaits when it closes.
        superseded: Called with a cluster id and a message, when a peer reports that the cluster with
            that id has replaced this node's cluster.
    """

    def __init__(
        self, data_dir: DataDir, run: Callable[[Coroutine[Any, Any, None]], object], superseded: Callable[[str, str], None]
    ) -> None:
        self._data_dir = data_dir
        self._run = run
        self._reported: dict[str, Replaced] = {}
        self.succession = Succession(
            lambda: data_dir.identity.cluster_id, lambda: data_dir.identity.replaces, self._on_report, superseded
        )

    def alarms(self) -> tuple[Alarm, ...]:
        """Return `two_clusters` if both the replaced cluster and its successor are running."""
        rivals = self.succession.rivals
        if not rivals:
            return ()
        hint = Hint(
            "decide which cluster's writes to keep, and stop all nodes of the other cluster",
            "if only a removed node of the old cluster runs, just stop that node",
            "afterwards, restart the process of each remaining node that has this alarm",
        )
        return (Alarm("two_clusters", rivals[min(rivals)], hint, self._data_dir.identity.node_id),)

    def store(self) -> None:
        """Start saving the reports from this node's cluster, if they contain anything new."""
        identity = self._data_dir.identity
        reported = self._reported.get(identity.cluster_id, ()) if identity.cluster_id else ()
        if merged(identity.replaces, reported) != identity.replaces:
            self._run(self._save(reported))

    def _on_report(self, cluster_id: str, replaced: Replaced) -> None:
        self._reported[cluster_id] = merged(self._reported.get(cluster_id, ()), replaced)
        self.store()

    async def _save(self, replaced: Replaced) -> None:
        try:
            await in_thread(self._data_dir.keep_replaced, replaced)
        except RaftError as error:
            logger.warning("the list of clusters that this one replaced could not be saved: %s", error)
