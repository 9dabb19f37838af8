"""Finds nodes that answer but do not belong to the observed cluster.

Such a node belongs to another cluster, or has the id of another node. The cause is a wrong endpoint, a wrong
name in node.toml, or a node.toml that was copied to another machine. The node is not a member, whatever it
reports: its status must neither hide a member's status nor count as a member's status.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from raftctl.advice import NAME, Advice, Command, EngineCommand
from raftctl.cluster.models import Membership, NodeStatus
from raftctl.cluster.sites import site_of
from raftctl.errors import CtlError
from raftctl.text import printable

_START_EMPTY_STEPS = "stop the node, correct its settings and move its data directory away"


class SupersededError(CtlError):
    """The error for a node whose cluster was replaced by another cluster."""


def misplaced(statuses: Mapping[str, NodeStatus], meant: tuple[str, str] | None = None) -> dict[str, CtlError]:
    """Return why the node at a URL is not counted, with the remedy as hint.

    Args:
        statuses: The status at each URL, with the endpoints in their configured order.
        meant: The name and the id of the expected cluster, if they are known. The name may be empty.
    """
    foreign = _of_other_clusters(statuses, meant)
    return foreign | _with_the_id_of_another({url: status for url, status in statuses.items() if url not in foreign})


def _of_other_clusters(statuses: Mapping[str, NodeStatus], expected: tuple[str, str] | None) -> dict[str, CtlError]:
    """Return the error of each node of another cluster. While no node belongs to a formed cluster, none is foreign."""
    if not formed_and_valid(statuses):
        return {}
    name, cluster_id = _expected_cluster(statuses, expected)
    does_expected_answer = any(status.cluster_id == cluster_id for status in statuses.values())
    errors: dict[str, CtlError] = {}
    for url, status in statuses.items():
        mismatch = _mismatch(status, name, cluster_id)
        if not mismatch:
            continue
        if superseded := next((alarm for alarm in status.alarms if alarm.code == "superseded"), None):
            message = f"is node {status.node_id} of the replaced cluster {status.cluster_id[:8]}"
            errors[url] = SupersededError("other_cluster", message, hint=superseded.advice)
        else:
            hint = _remedy(url, status, name, cluster_id, does_expected_answer=does_expected_answer)
            errors[url] = CtlError("other_cluster", mismatch, hint=hint)
    return errors


def _expected_cluster(statuses: Mapping[str, NodeStatus], expected: tuple[str, str] | None) -> tuple[str, str]:
    """Return the name and the id of the expected cluster. At least one node must belong to a formed cluster.

    Unless `expected` names the cluster, the cluster of most endpoints is expected, and the first endpoint
    decides a tie. An empty name is filled in from a node that has the cluster's id, if there is one.
    """
    if expected is None:
        counts = Counter((status.cluster, status.cluster_id) for status in formed_and_valid(statuses).values())
        expected, _count = counts.most_common(1)[0]
    name, cluster_id = expected
    if not name:
        name = next((status.cluster for status in statuses.values() if status.cluster_id == cluster_id), "")
    return name, cluster_id


def _mismatch(status: NodeStatus, name: str, cluster_id: str) -> str:
    """Return how a node's cluster differs from the expected one, or "". An empty node has no cluster id yet."""
    theirs = f"node {status.node_id} of cluster {printable(status.cluster)!r}"
    if name and status.cluster != name:
        return f"answers as {theirs}, not of {printable(name)!r}"
    if status.cluster_id not in {"", cluster_id}:
        return f"answers as {theirs} with the id {status.cluster_id[:8]}; the expected cluster has the id {cluster_id[:8]}"
    return ""


def _remedy(url: str, status: NodeStatus, name: str, cluster_id: str, *, does_expected_answer: bool) -> Advice:
    """Return what to do about a node of another cluster. If the node has data, that data may be the only copy.

    Args:
        name: The name of the expected cluster.
        cluster_id: The id of the expected cluster.
        does_expected_answer: Whether any node of the expected cluster answers.
    """
    or_remove = f"otherwise remove {url} from the context"
    is_empty = not status.membership.configs
    if is_empty:
        correct = f"if it is meant for this cluster: {_START_EMPTY_STEPS}, so that it starts empty with cluster = {name!r}"
        return Advice(correct, or_remove)
    if not does_expected_answer:
        use = Advice("if that is the right cluster now, as after a recovery", Command("context use", NAME))
        return Advice(
            "keep the node's data", use, f'if the context sets cluster-id, change it to "{status.cluster_id}"', or_remove
        )
    if status.cluster == name:
        site = site_of(status)
        return Advice(
            "two clusters of this name run, and each may hold writes that the other lacks: decide which one to keep",
            'stop all nodes of the other cluster, and save its data (docs/disaster.md, "Two clusters")',
            site.fit(site.offline_backup),
            f"if {cluster_id[:8]} is the one to keep, then on each node of the other cluster",
            site.fit(EngineCommand("new-cluster", config="node.toml", join=cluster_id)),
        )
    return Advice(
        f"if it is meant for this cluster: back up cluster {status.cluster!r} and remove the node from it first", or_remove
    )


def formed_and_valid(statuses: Mapping[str, NodeStatus]) -> dict[str, NodeStatus]:
    """Return the nodes of formed clusters. Nodes of a replaced cluster count only if no other node answers."""
    formed = {url: status for url, status in statuses.items() if status.cluster_id}
    not_replaced = {url: status for url, status in formed.items() if not status.is_superseded}
    return not_replaced or formed


def _with_the_id_of_another(statuses: Mapping[str, NodeStatus]) -> dict[str, CtlError]:
    """Return the error of each node that repeats another node's id, or answers at the address of another member.

    The URLs claim their node ids in turn, the most credible first:

    - If the id is taken, the node is a duplicate, unless both URLs lead to one process.
    - If the URL is another member's, and the membership does not know the node's incarnation, the node has a wrong id.
    - Otherwise the URL gets the id.
    """
    membership = _membership(statuses)
    member_at = {address.management.rstrip("/"): node_id for node_id, address in membership.nodes.items()}
    errors: dict[str, CtlError] = {}
    accepted_urls: dict[int, str] = {}  # the URL that counts for each node id
    for url in _most_credible_first(statuses, membership, member_at):
        status = statuses[url]
        other_owner = _other_member_at(url, status, member_at)
        accepted_url = accepted_urls.get(status.node_id)
        if accepted_url is not None:
            if not _are_same_process(status, statuses[accepted_url]):
                right_id = _unused_id(statuses, membership) if other_owner is None else other_owner
                message = f"answers as a second node {status.node_id}, besides {accepted_url}"
                errors[url] = _wrong_id(message, right_id=right_id)
        elif other_owner is not None and not _has_known_incarnation(membership, status):
            message = f"answers as node {status.node_id}, but is the address of node {other_owner}"
            errors[url] = _wrong_id(message, right_id=other_owner)
        else:
            accepted_urls[status.node_id] = url
    return errors


def _most_credible_first(
    statuses: Mapping[str, NodeStatus], membership: Membership, member_at: Mapping[str, int]
) -> list[str]:
    """Return the URLs. A known incarnation counts most, and then an answer at the member's own address."""

    def credibility(url: str) -> tuple[bool, bool]:
        is_at_own_address = member_at.get(url) == statuses[url].node_id
        return _has_known_incarnation(membership, statuses[url]), is_at_own_address

    return sorted(statuses, key=credibility, reverse=True)  # equally credible URLs keep their order


def _other_member_at(url: str, status: NodeStatus, member_at: Mapping[str, int]) -> int | None:
    """Return the member whose address is `url`. Return None if that is the node that answers, or if there is none."""
    owner = member_at.get(url)
    return None if owner == status.node_id else owner


def _unused_id(statuses: Mapping[str, NodeStatus], membership: Membership) -> int:
    used_ids = [*membership.nodes, *(status.node_id for status in statuses.values())]
    return max(used_ids, default=0) + 1


def _wrong_id(message: str, *, right_id: int) -> CtlError:
    return CtlError("duplicate_id", message, hint=f"{_START_EMPTY_STEPS}, so that it starts empty with node_id = {right_id}")


def _membership(statuses: Mapping[str, NodeStatus]) -> Membership:
    """Return the latest membership. A leader's membership takes precedence."""
    latest = max(statuses.values(), key=lambda status: (status.leads, status.term, status.membership.order), default=None)
    return latest.membership if latest is not None else Membership()


def _has_known_incarnation(membership: Membership, status: NodeStatus) -> bool:
    return status.incarnation in membership.incarnations.get(status.node_id, ())


def _are_same_process(status: NodeStatus, other: NodeStatus) -> bool:
    """Whether two URLs lead to one process."""
    return (status.incarnation, status.advertised) == (other.incarnation, other.advertised)
