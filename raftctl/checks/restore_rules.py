"""The rules of `backup restore`: the named nodes are empty, and no running cluster has them as members.

Source: docs/backups.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from raftctl.advice import REPORT, Advice, Command, EngineCommand
from raftctl.checks.findings import Finding, finding
from raftctl.checks.recovery import not_identified
from raftctl.checks.recovery_advice import to_readmit
from raftctl.cluster import pods
from raftctl.cluster.models import Address, NodeStatus
from raftctl.cluster.signs_of_life import SignsOfLife
from raftctl.cluster.sites import Site, site_among, site_of
from raftctl.config.endpoint_url import host_and_port
from raftctl.text import human_bytes, listed, node_list, printable

_KEEPS_A_COPY: Final = "new-cluster keeps a copy of the old data"


def member_rules(
    members: Mapping[int, Address], statuses: Mapping[int, NodeStatus], cluster_id: str, file: Path
) -> list[Finding]:
    """Return the rules about the named nodes.

    A restore may be repeated, so some nodes may already belong to the new cluster. Their data is no obstacle.

    Args:
        members: The nodes of the new cluster.
        statuses: The status at the address of each member.
        cluster_id: The id of the new cluster, which starts from the backup.
        file: The backup.
    """
    cluster_names = sorted({printable(status.cluster) for status in statuses.values()})
    with_other_data = sorted(node for node, status in statuses.items() if status.cluster_id not in {"", cluster_id})
    has_begun = any(status.cluster_id == cluster_id for status in statuses.values())
    if has_begun:
        way_out = _to_join_new_cluster(with_other_data, statuses, cluster_id)
    else:
        first_member = next(iter(members), None)
        way_out = _to_restore_over_data(site_among([*statuses.values()], first_member), cluster_names, file)
    return [_right_nodes(members, statuses), _all_empty(with_other_data, way_out), _same_cluster(cluster_names)]


def _to_join_new_cluster(nodes: Sequence[int], statuses: Mapping[int, NodeStatus], cluster_id: str) -> Advice:
    """Return how nodes with other data join the new cluster, which another node has begun."""
    join = EngineCommand("new-cluster", config="node.toml", join=cluster_id)
    return Advice(*(site_of(statuses[node]).while_stopped(f"node {node}", join) for node in nodes), _KEEPS_A_COPY)


def _right_nodes(members: Mapping[int, Address], statuses: Mapping[int, NodeStatus]) -> Finding:
    mismatches = [
        f"{members[node].management} is node {status.node_id}, not node {node}"
        for node, status in statuses.items()
        if status.node_id != node
    ]
    measured = "; ".join(mismatches) or "every node has the id that --member gives it"
    required = "the id of each --member is the node_id of its node"
    return finding("right-nodes", not mismatches, measured, required, hint="correct --member")


def _all_empty(with_other_data: Sequence[int], way_out: Advice) -> Finding:
    measured = node_list(with_other_data, "has data", "have data") if with_other_data else "no node has other data"
    return finding("all-empty", not with_other_data, measured, "every node is empty", hint=way_out)


def _same_cluster(cluster_names: Sequence[str]) -> Finding:
    measured = f"the nodes are set up for {listed(cluster_names)}"
    hint = "set the same cluster name in every node.toml"
    return finding("same-cluster", len(cluster_names) == 1, measured, "all nodes have the same cluster name", hint=hint)


def _to_restore_over_data(first_site: Site, cluster_names: Sequence[str], file: Path) -> Advice:
    """Return the two ways to use a backup although the nodes have data. `first_site` is that of the first member."""
    keys = Advice("to restore keys into a running cluster", Command("backup restore-keys", file, all=True, dry_run=True))
    if first_site.pod:  # it cannot read the backup, and its node runs
        return Advice(keys, f"to give up the data of this cluster, follow {pods.EMPTY}, and repeat this command")
    anew = EngineCommand("new-cluster", config="node.toml", from_=file)
    if first_site.deployment.is_service:  # its user cannot read the operator's files
        anew = anew.with_options(from_="-", confirm=cluster_names[0]).reading(str(file))
    start = "to start a new cluster, stop all nodes, then run on the first machine"
    return Advice(keys, start, first_site.fit(anew), _KEEPS_A_COPY)


def room_for_backup(statuses: Mapping[int, NodeStatus], first: int, size_bytes: int) -> Finding:
    """Return the rule that no empty node reports too little space.

    The first node needs space for the backup file as well as for the restored data.
    """
    shortages = []
    for node, status in sorted(statuses.items()):
        is_empty = not status.cluster_id
        needed = 2 * size_bytes if node == first else size_bytes
        if is_empty and status.free_bytes is not None and status.free_bytes < needed:
            shortages.append(f"node {node} has {human_bytes(status.free_bytes)} free")
    measured = "; ".join(shortages) or "every node has enough free space"
    required = f"{human_bytes(size_bytes)} free on each empty node, and twice that on node {first}"
    hint = "free space on that disk, then repeat this command"
    return finding("space", not shortages, measured, required, hint=hint, overridable=True)


class _Claim(NamedTuple):
    """A running cluster's claim to an empty node: the cluster has a member at that node's address.

    Attributes:
        reporter: The status of the running node that lists the member.
        reporter_url: Where that node answered.
        node: The member's id in the running cluster.
        address: The member's address in the running cluster.
    """

    reporter: NodeStatus
    reporter_url: str
    node: int
    address: Address


def no_living_cluster(members: Mapping[int, Address], signs: SignsOfLife, cluster_id: str, context: str | None) -> Finding:
    """Return the rule that no running cluster has a member at the address of one of the empty nodes.

    A node may be empty merely because it has lost its disk. It then still belongs to an old cluster.

    Args:
        members: The empty nodes that are to form the new cluster.
        signs: What answered at the addresses of the old clusters' other nodes.
        cluster_id: The id of the new cluster; empty if there is no id yet.
        context: The context whose credentials reached the nodes in `signs`.
    """
    rule = "no-living-cluster"
    required = "no running cluster has a member at these addresses"
    claim = _first_claim(members, _running_in_old_clusters(signs, cluster_id))
    if claim is not None:
        hint = _to_keep_living_cluster(claim, context)
        return finding(rule, False, _described(claim), required, hint=hint)
    if signs.unidentified:
        return not_identified(rule, required, signs)
    return finding(rule, True, "no running cluster was found", required, overridable=True)


def _running_in_old_clusters(signs: SignsOfLife, new_cluster_id: str) -> dict[str, NodeStatus]:
    """Return the status of each node that runs another cluster and is not superseded, by URL. Leaders come first."""
    running = {url: one for url, one in signs.statuses.items() if one.cluster_id != new_cluster_id and not one.is_superseded}
    leaders = {url: one for url, one in running.items() if one.leads}
    others = {url: one for url, one in running.items() if not one.leads}
    return leaders | others


def _first_claim(members: Mapping[int, Address], running: Mapping[str, NodeStatus]) -> _Claim | None:
    """Return the first claim that a `running` node makes to one of the new cluster's `members`, or None."""
    for url, status in running.items():
        for node, address in sorted(status.membership.nodes.items()):
            if not any(shares_address(address, member) for member in members.values()):
                continue
            return _Claim(status, url, node, address)
    return None


def _described(claim: _Claim) -> str:
    still_runs = f"cluster {claim.reporter.cluster_id[:8]} still runs on node {claim.reporter.node_id}"
    return printable(f"{still_runs}, and has member {claim.node} at {claim.address.raft}")


def _to_keep_living_cluster(claim: _Claim, context: str | None) -> Advice:
    """Return what to do instead of a restore."""
    if claim.reporter.leader is None:
        start = "that cluster has the newest data, so start its other nodes"
        return Advice(start, "if they are destroyed", Command("recover plan", REPORT))
    readmit = to_readmit(claim.reporter.membership, claim.node).with_options(c=context, e=claim.reporter_url)
    return Advice("the running cluster has the newest data", "to let the empty node rejoin that cluster", readmit)


def shares_address(one: Address, other: Address) -> bool:
    """Return whether two nodes have the same raft address, or the same management address."""
    management = host_and_port(one.management)
    same_management = management is not None and management == host_and_port(other.management)
    same_raft = bool(one.raft) and one.raft == other.raft
    return same_raft or same_management
