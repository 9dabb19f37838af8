"""Decides which cluster a command's requests are for, so that no request reaches a different cluster.

Addresses outlive clusters: a machine is reused, a context has one wrong endpoint, or a restore starts a new
cluster on the old nodes. The name of the cluster cannot decide, because staging and a restored copy may have
the same name. A fixed id cannot decide either, because a recovery gives the operator's own cluster a new id,
and every context would stop working at the worst time.

So the id comes from the first of these: the `cluster-id` of the context, the cluster that the context has
reached before, the cluster of most endpoints. A remembered id gives way only to a successor: a cluster of the
same name that reports that it continues the old cluster, or that has the same nodes at the same addresses. If
the endpoints are divided and nothing decides, no change is sent.

Every request but a status poll carries the id, and nodes refuse requests for another cluster.
Source: docs/configuration.md (cluster-id).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from raft_engine.common.start_position import has_predecessor
from raftctl.advice import Advice, Command, Hint, see
from raftctl.cluster.foreign_nodes import formed_and_valid
from raftctl.cluster.models import NodeStatus
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.known_clusters import KnownCluster, recall, remember
from raftctl.config.settings import Settings
from raftctl.errors import CtlError
from raftctl.text import listed, printable


class ClusterIdentity:
    """The identity of the expected cluster. `id` is empty until the id is known.

    Args:
        context: The context whose cluster is remembered beyond this process, or None to remember nothing.
        named: The id that the context names.
        confirmed: The name that the user gave with --confirm.
        report: Tells the user which cluster a context is for, when that cluster is first remembered. Only the
            user can know whether the cluster is the right one.
    """

    def __init__(
        self,
        context: str | None = None,
        named: str | None = None,
        confirmed: str | None = None,
        report: Callable[[Hint], None] = lambda _text: None,
    ) -> None:
        self._context = context
        self._is_named = bool(named)
        self._confirmed = confirmed
        self._known = recall(context) if context is not None and not named else None
        """The record of the cluster that was last reached."""
        self.id = named or (self._known.id if self._known is not None else "")
        self._saved_id = self.id
        """The id that the context's record has on disk. The user is told when it changes."""
        self._report = report
        self._division = ""
        """A text that names the endpoints' clusters, if they are divided and nothing decides between them; else empty."""
        self.is_final = self._is_named
        """Whether not even a successor may take the place of the cluster."""

    @classmethod
    def from_settings(cls, settings: Settings, report: Callable[[Hint], None] = lambda _text: None) -> ClusterIdentity:
        """Return which cluster must answer. The context has a say only if the endpoints are its own."""
        if settings.endpoints_are_of_context and settings.context is not None:
            return cls(settings.context_name, settings.context.cluster_id, settings.flags.confirm, report)
        return cls(confirmed=settings.flags.confirm)

    @property
    def _is_divided(self) -> bool:
        """Whether no cluster has a majority of the endpoints. `id` is then provisional, and is not remembered."""
        return bool(self._division)

    def must_be_learned(self, endpoints: int) -> bool:
        """Return whether the cluster's id must be determined before a request is sent.

        That is the case if the id is unknown, and there are several endpoints or the endpoints come from a
        context.
        """
        return not self.id and (endpoints > 1 or self._context is not None)

    def learn(self, statuses: Mapping[str, NodeStatus], *, is_sure: bool = True) -> None:
        """Record the cluster that the endpoints belong to.

        An id that is already known is kept if any endpoint has it. Otherwise it gives way only to a successor.

        Args:
            statuses: The status at each URL.
            is_sure: Whether the statuses are reliable enough to remember the cluster beyond this process.
        """
        formed = formed_and_valid(statuses)  # a blank node has no cluster id, and so has no say
        if not formed or self.is_final:
            return
        is_id_reported = any(status.cluster_id == self.id for status in formed.values())
        if not is_id_reported:
            if self.id and not self._is_successor(formed):
                return  # the endpoints lead to an unrelated cluster
            self._choose_by_majority(formed)
        if not self._is_divided:
            of_this_cluster = {url: status for url, status in formed.items() if status.cluster_id == self.id}
            self._remember(of_this_cluster, is_sure=is_sure)

    def _choose_by_majority(self, statuses: Mapping[str, NodeStatus]) -> None:
        """Take the id that most endpoints have. Without a majority for it, record that the endpoints are divided.

        If some nodes have the name that was given with --confirm, only those nodes have a vote.
        """
        confirmed = [status.cluster_id for status in statuses.values() if status.cluster == self._confirmed]
        votes = confirmed or [status.cluster_id for status in statuses.values()]
        self.id = max(votes, key=votes.count)
        has_majority = 2 * votes.count(self.id) > len(votes)
        self._division = "" if has_majority else _clusters_text(statuses)

    def adopt(self, statuses: Mapping[str, NodeStatus]) -> None:
        """Remember the single cluster of these endpoints, in place of any cluster that was known before."""
        self.id = next(iter(statuses.values())).cluster_id
        self._remember(statuses, is_sure=True)

    def _is_successor(self, statuses: Mapping[str, NodeStatus]) -> bool:
        """Return whether another cluster of the same name has replaced the known cluster.

        After a recovery, the new cluster reports that it continues the old cluster. After a restore, the new
        cluster has the same nodes.
        """
        known = self._known
        if known is None or any(status.cluster != known.name for status in statuses.values()):
            return False
        if all(known.id in status.continues for status in statuses.values()):
            return True
        former_node_at = {host_and_port(url): node for url, node in known.nodes.items()}
        at_former_addresses = {url: status for url, status in statuses.items() if host_and_port(url) in former_node_at}
        if not at_former_addresses:
            return False

        def is_former_node(url: str, status: NodeStatus) -> bool:
            if status.node_id == former_node_at[host_and_port(url)]:
                return True
            # A balancer leads to any node, so a restored node is also known by the address that it advertises.
            own = status.membership.nodes.get(status.node_id)
            if own is None or not own.management or not has_predecessor(status.term):
                return False
            return status.node_id == former_node_at.get(host_and_port(own.management))

        return all(is_former_node(url, status) for url, status in at_former_addresses.items())

    def _remember(self, statuses: Mapping[str, NodeStatus], *, is_sure: bool) -> None:
        """Remember the cluster with all its members, because any member may be the only one to survive."""
        newest = max(statuses.values(), key=lambda status: status.membership.order)
        members = {address.management: node for node, address in newest.membership.nodes.items() if address.management}
        answered = {url: status.node_id for url, status in statuses.items()}
        self._known = self._updated_record(newest, members | answered)
        if self._context is not None and is_sure:
            self._save(self._context, self._known)

    def _updated_record(self, newest: NodeStatus, ids_by_url: dict[str, int]) -> KnownCluster:
        """Return the record of the expected cluster: the earlier record with these nodes added, or a new record."""
        earlier = self._known
        if earlier is not None and earlier.id == self.id:
            return msgspec.structs.replace(earlier, name=newest.cluster, nodes=earlier.nodes | ids_by_url)
        # A cluster that is made from a backup or by a recovery begins with a very high term. Any other began empty.
        began_empty = not has_predecessor(newest.term)
        lost_id = earlier.id if earlier is not None and began_empty else ""
        return KnownCluster(id=self.id, name=newest.cluster, nodes=ids_by_url, lost=lost_id)

    def _save(self, context: str, record: KnownCluster) -> None:
        """Write the context's record to disk, and tell the user if it names another cluster than before."""
        is_saved = remember(context, record)
        if not is_saved or self._saved_id == self.id:
            return
        self._saved_id = self.id
        self._report(f"context {printable(context)} now belongs to cluster {printable(record.name)} (id {self.id})")
        if record.lost:
            self._report(Advice(f"this cluster began empty, without the data of cluster {record.lost[:8]}", see("doctor")))

    @property
    def former_members(self) -> Mapping[str, int]:
        """The node id at each URL at which the context has reached its cluster."""
        return self._known.nodes if self._known is not None else {}

    @property
    def meant(self) -> tuple[str, str] | None:
        """The name and the id of the expected cluster, or None if the cluster is not known. A context may
        name the id alone.
        """
        if not self.id:
            return None
        return (self._known.name if self._known is not None else "", self.id)

    def refusal(self, url: str, cluster_id: str) -> CtlError | None:
        """Return the error for a node of another cluster, to which nothing may be sent. Return None for any other node."""
        if not self.id or cluster_id in {"", self.id}:
            return None
        ours = self.id[:8] if self._known is None else f"{printable(self._known.name)!r} ({self.id[:8]})"
        return CtlError("other_cluster", f"{url} belongs to cluster {cluster_id[:8]}, not to {ours}", hint=self._hint())

    def _hint(self) -> Hint:
        if self._is_named:
            return "correct the endpoints or the cluster-id of the context"
        if self._context is None:
            return "name endpoints of one cluster only"
        return Advice("correct the endpoints", "if that is the right cluster now", Command("context use", self._context))

    def check_is_one(self) -> None:
        """Check that the endpoints identify a single cluster.

        Raises:
            CtlError: The endpoints belong to several clusters, and nothing says which cluster to use.
        """
        if self._is_divided:
            message = f"the endpoints belong to different clusters: {self._division}; nothing was sent"
            raise CtlError("other_cluster", message, hint="name endpoints of one cluster only: -e URL, or in the context")


def _clusters_text(statuses: Mapping[str, NodeStatus]) -> str:
    """Return a text that names each cluster once, with one of the cluster's endpoints."""
    first: dict[str, str] = {}
    for url, status in statuses.items():
        first.setdefault(status.cluster_id, f"{printable(status.cluster)} ({url})")
    return listed(first.values())
