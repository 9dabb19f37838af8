"""Which etcd cluster a command is meant for, and where its members were last seen."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from raftctl.config.known_clusters import KnownCluster, recall, remember


class Identity:
    """The id of a cluster and the client URLs of its members.

    Args:
        context: The context for which they are remembered beyond this process, if any.
        named: The id that the context names.
    """

    def __init__(self, context: str | None = None, named: str | None = None) -> None:
        self._context = context
        self._is_named = bool(named)
        known = recall(context) if context is not None else None
        self._known = known if known is not None and named in {None, known.id} else None
        self.id = named or (self._known.id if self._known is not None else "")
        self.urls: tuple[str, ...] = tuple(self._known.nodes) if self._known is not None else ()
        self.is_in_use = False
        """Whether this process, or the run that it continues, has worked with the cluster."""

    def meant_among(self, ids: Sequence[str]) -> str:
        """Return the known id, else the most frequent one. That of a majority is kept."""
        if self.id or not ids:
            return self.id
        most, count = Counter(ids).most_common(1)[0]
        if 2 * count > len(ids):
            self.id = most
        return most

    def learn(self, nodes: Mapping[str, int], peers: Mapping[int, tuple[str, ...]]) -> None:
        """Take note of the current members: the node number at each client URL, and the peer URLs
        of each voter.
        """
        if not self.id:
            return
        self.urls, self.is_in_use = tuple(nodes), True
        known = KnownCluster(self.id, self._context or self.id, dict(nodes), peers=dict(peers))
        if self._context is not None and known != self._known:
            remember(self._context, known)
        self._known = known

    def resume(self, cluster_id: str, urls: Iterable[str]) -> None:
        """Add the members from the journal of a run, unless another cluster is meant."""
        if self.id in {"", cluster_id}:
            self.id, self.urls, self.is_in_use = cluster_id, (*self.urls, *urls), True

    def follow(self, cluster_id: str, urls: Iterable[str]) -> None:
        """Mean the cluster that has taken the place of the known one."""
        self.id, self.urls, self.is_in_use = cluster_id, tuple(urls), True

    @property
    def hint(self) -> str:
        """What to do if the endpoints belong to another cluster."""
        if self._is_named:
            return "correct the endpoints or the cluster-id of the context; a restore changes the id"
        if self._context is None:
            return "name endpoints of one cluster only"
        return (
            f"correct the endpoints; if that is the right cluster, as after a restore: raftctl context use {self._context}"
        )
