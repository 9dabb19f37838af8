"""The events in which two commands change a credential on all nodes, without a restart."""

from __future__ import annotations

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY, CREATE_DEPOT_TOKEN
from tests.rehearsal.programs import require


def revoke(cluster: Cluster) -> str:
    """A viewer loses its token, and the depot gets a new one while it runs."""
    cluster.operator.type(CREATE_DEPOT_TOKEN.format("new-depot"))
    cluster.operator.type("raftctl token create read viewer")
    token = (cluster.operator.home / "viewer.token").read_text().strip()
    _apply_and_expect(cluster, token, 200)
    cluster.depot.use_token(cluster.operator.home / "new-depot.token")
    cluster.operator.type("raftctl token revoke depot --yes")
    cluster.operator.type("raftctl token revoke viewer --yes")
    _apply_and_expect(cluster, token, 401)
    return "refused by every node"


def renew(cluster: Cluster) -> str:
    old = _certificates(cluster)
    cluster.operator.type("raftctl cert renew")
    cluster.operator.type(APPLY)
    require(old.isdisjoint(_certificates(cluster)), "a node still uses its old certificate")
    require(not cluster.operator.data(APPLY)["changed"], "a second call of cluster apply changed something")
    return "loaded by every node"


def _apply_and_expect(cluster: Cluster, token: str, status: int) -> None:
    cluster.operator.type(APPLY)
    replies = {node: cluster.get(node, "/v1/status", Authorization=f"Bearer {token}").status_code for node in cluster.hosts}
    require(set(replies.values()) == {status}, f"not every node answers the token with {status}: {replies}")


def _certificates(cluster: Cluster) -> set[str]:
    return {cluster.status(node)["tls"]["certificate"]["fingerprint"] for node in cluster.hosts}
