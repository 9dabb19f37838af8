"""Remembers the newest membership that a client has seen of each cluster."""

from __future__ import annotations

from collections.abc import Callable

from raftctl.cluster.models import NodeStatus


class KnownMembers:
    """The members, by the id of their cluster. Threads may share it. `with_scheme` gives a URL the client's scheme."""

    def __init__(self, with_scheme: Callable[[str], str]) -> None:
        self._with_scheme = with_scheme
        self.newest: dict[str, NodeStatus] = {}
        """The status with the newest membership of each cluster."""

    def note(self, cluster: str, status: NodeStatus) -> None:
        if status.membership.order >= self.newest.get(cluster, status).membership.order:
            self.newest[cluster] = status

    def urls(self, cluster: str) -> dict[int, str]:
        """Return the members' own URLs, by node."""
        newest = self.newest.get(cluster)
        nodes = {} if newest is None else newest.membership.nodes
        urls = {node: address.management.rstrip("/") for node, address in nodes.items()}
        return {node: self._with_scheme(url) for node, url in urls.items() if url}
