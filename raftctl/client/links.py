"""Finds the broken links between members that are up. A poll shows only the leader's links."""

from __future__ import annotations

import itertools
from typing import Final

from raftctl.client.interface import ClusterClient
from raftctl.cluster.observation import Observation
from raftctl.deadline import Deadline

_TIME_FOR_PROBES_S: Final = 8.0
"""A node waits 2 s for a silent peer, and is asked twice. The handover should have as much time again."""


def with_links(client: ClusterClient, observed: Observation) -> Observation:
    """Return the poll with the links that fail twice. A busy machine may miss one reply."""
    members = [node for node in observed.membership.members if observed.is_up(node) and observed.moved_from(node) is None]
    links = frozenset(itertools.permutations(members, 2))
    absent = sorted(set(observed.membership.members).difference(members))
    return observed.with_broken_links(_failing(client, _failing(client, links, absent), absent))


def with_links_for_handover(client: ClusterClient, observed: Observation, deadline: Deadline) -> Observation:
    """Return the poll `with_links`, unless there is no link between followers, or the handover would run out of time."""
    if observed.broken_links is not None:  # they are probed already
        return observed
    followers = [node for node in observed.membership.members if observed.is_up(node) and not observed.leads(node)]
    if observed.leader is None or len(followers) < 2 or deadline.left_s < _TIME_FOR_PROBES_S:
        return observed
    return with_links(client, observed)


def _failing(client: ClusterClient, links: frozenset[tuple[int, int]], absent: list[int]) -> frozenset[tuple[int, int]]:
    """Have the source of each link probe its peers, and return the links whose target it does not reach."""
    unreached = client.unreached_peers(sorted({source for source, _target in links}), absent)
    return frozenset((source, target) for source, target in links if target in unreached.get(source, ()))
