"""Decides which etcd cluster a command is for, and remembers where the members were last seen.

The id of a cluster is no proof of identity, because etcd derives the id from the initial members. An initial
member that starts empty has the old id, and so has a cluster that etcdutl has restored. But in both cases the
revision is lower than before: it has *gone back*.

So the highest revision is remembered too. While the cluster's revision is lower, raftctl keeps its record of the
earlier members. A revision is remembered only once a majority of the voters has reached it, because a corrupt member
may report any revision.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from raftctl.advice import Advice, Command, Hint
from raftctl.cluster.majority import majority
from raftctl.config.known_clusters import KnownCluster, recall, remember

_REMEMBER_EVERY_S: Final = 10.0
"""The shortest interval between writes of the file, so that a polling command does not write for each new revision."""


class Identity:
    """The id of a cluster and the client URLs of its members.

    Args:
        context: The context for which the id and the URLs are remembered beyond this process, if any.
        named: The id that the context names.
    """

    def __init__(self, context: str | None = None, named: str | None = None) -> None:
        self._context = context
        self._is_named = bool(named)
        recalled = recall(context) if context is not None else None
        is_usable = recalled is not None and (named is None or named == recalled.id)
        self._last_record = recalled if is_usable else None
        """The last record of a cluster. If a restore has changed `id` since, the property `known` ignores this record."""
        recorded_id = self._last_record.id if self._last_record is not None else ""
        self.id = named or recorded_id
        self.urls: tuple[str, ...] = tuple(self._last_record.nodes) if self._last_record is not None else ()
        self._next_save_at = 0.0
        self.is_in_use = False
        """Whether this process, or the run that it continues, has worked with the cluster."""

    def choose_among(self, ids: Sequence[str]) -> str:
        """Return the known cluster id, or else the most frequent of `ids`. An id that a majority reports
        becomes the known id.
        """
        if self.id or not ids:
            return self.id
        most, count = Counter(ids).most_common(1)[0]
        if 2 * count > len(ids):
            self.id = most
        return most

    @property
    def known(self) -> KnownCluster:
        """What was last seen of the cluster. The value has no members if the cluster was never seen."""
        if self._last_record is None or self._last_record.id != self.id:
            return KnownCluster(self.id, "", {})
        return self._last_record

    def learn(
        self,
        nodes: Mapping[str, int],
        peers: Mapping[int, tuple[str, ...]],
        revisions: Mapping[int, int],
        *,
        is_latest: bool,
    ) -> int:
        """Record a poll. Return the revision from which the cluster has gone back, or 0 if the cluster has
        not gone back.

        Args:
            nodes: The node number at each client URL.
            peers: The peer URLs of each voter.
            revisions: The revision of each member that answers.
            is_latest: Whether a leader shows that there is no higher revision.
        """
        if not self.id:
            return 0
        self.is_in_use = True
        before = self.known
        if _has_gone_back(before, peers, max(revisions.values(), default=0), is_latest=is_latest):
            present_and_earlier_nodes = {**nodes, **before.nodes}  # the earlier members may still have the data
            self.urls = tuple(present_and_earlier_nodes)
            self._record(msgspec.structs.replace(before, went_back=True), before)
            return before.revision

        revision = max(_reached_by_majority(peers, revisions), before.revision)
        present = KnownCluster(
            id=self.id, name=self._context or self.id, nodes=dict(nodes), peers=dict(peers), revision=revision
        )
        self.urls = tuple(nodes)
        self._record(present, before)
        return 0

    def _record(self, known: KnownCluster, before: KnownCluster) -> None:
        """Replace the record, and save it for the context: at intervals while only the revision changes, or else at once."""
        self._last_record = known
        with_only_new_revision = msgspec.structs.replace(before, revision=known.revision)
        has_other_changes = known != with_only_new_revision
        is_due = time.monotonic() >= self._next_save_at or has_other_changes
        if self._context is not None and is_due:
            remember(self._context, known)
            self._next_save_at = time.monotonic() + _REMEMBER_EVERY_S

    def resume(self, cluster_id: str, urls: Iterable[str]) -> None:
        """Add the members from the journal of a run, unless the command is for a different cluster."""
        if self.id in {"", cluster_id}:
            self.id = cluster_id
            self.urls = (*self.urls, *urls)
            self.is_in_use = True

    def follow(self, cluster_id: str, urls: Iterable[str]) -> None:
        """Switch to the cluster that has replaced the known cluster."""
        self.id = cluster_id
        self.urls = tuple(urls)
        self.is_in_use = True

    @property
    def hint(self) -> Hint:
        """What to do if the endpoints belong to another cluster."""
        if self._is_named:
            return "correct the endpoints or the cluster-id of the context (a restore changes the id)"
        if self._context is None:
            return "name endpoints of one cluster only"
        return Advice(
            "correct the endpoints",
            "if that is the right cluster, as after a restore",
            Command("context use", self._context),
        )


def _has_gone_back(before: KnownCluster, peers: Mapping[int, tuple[str, ...]], revision: int, *, is_latest: bool) -> bool:
    """Return whether the cluster counts as gone back, given the highest `revision` of a poll.

    That state begins when a leader confirms a lower revision; without a leader, the members may merely lag.
    It ends when the cluster has regained both its earlier revision and most of its earlier voters.
    """
    if revision < before.revision:
        return is_latest or before.went_back
    earlier_voters_present = [urls for urls in before.peers.values() if urls in peers.values()]
    has_its_voters = 2 * len(earlier_voters_present) > len(before.peers)
    return before.went_back and not has_its_voters


def _reached_by_majority(voters: Collection[int], revisions: Mapping[int, int]) -> int:
    """Return the highest revision that a majority of the voters has reached: 7 for the revisions 9, 7 and 4."""
    if not voters:
        return 0
    highest_first = sorted((revisions.get(voter, 0) for voter in voters), reverse=True)
    return highest_first[majority(len(voters)) - 1]
