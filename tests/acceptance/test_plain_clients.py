"""While a quorum lives, does a client that knows only docs/clients.md get true answers at every node?"""

from __future__ import annotations

import httpx
import pytest

from raftctl.errors import ExitCode
from tests.acceptance.cluster import CALM, STEADY, Cluster, Node, wait_until
from tests.acceptance.conftest import ClusterMaker
from tests.acceptance.keyed_puts import put_with_new_keys
from tests.acceptance.peer_links import NO_NODE, Linked, linked_cluster
from tests.acceptance.plain_clients import Clients
from tests.acceptance.rejoining import SURE

pytestmark = pytest.mark.full

FORWARDING = (1, 2)
"""The nodes with `kv.forward_writes`. The other node forwards a write only on request."""
NOT_NOW = {ExitCode.NO_QUORUM, ExitCode.REFUSED, ExitCode.CONFLICT}
"""The exit codes with which raftctl refuses a command during an election."""


def is_ready(node: Node) -> bool:
    try:
        return node.client.get("/readyz").status_code == 200
    except httpx.TransportError:
        return False


class Disturbances:
    """Disturbs a cluster. Each method returns when every node serves again."""

    def __init__(self, linked: Linked, clients: Clients) -> None:
        self._linked = linked
        self._links = linked.links
        self._cluster = linked.cluster
        self._clients = clients

    def until_all_serve(self) -> None:
        has_served = self._clients.watch()
        for node in self._cluster:
            wait_until(lambda node=node: has_served(node.node_id) and is_ready(node), f"node {node.node_id} serves")

    def _until_ready_nodes_serve(self) -> None:
        """Wait until the quorum serves, and each node either serves or admits that it cannot."""
        has_served = self._clients.watch()
        wait_until(lambda: any(has_served(node.node_id) for node in self._cluster), "some node serves")
        for node in self._cluster:
            what = f"node {node.node_id} serves or fails /readyz"
            wait_until(lambda node=node: has_served(node.node_id) or not is_ready(node), what, pause_max_s=0.2)

    def _heal(self) -> None:
        self._links.wait_until_felt()
        self._until_ready_nodes_serve()
        self._links.heal()
        self.until_all_serve()

    def _raftctl(self, *arguments: str) -> None:
        """Run a command. Repeat it if it is refused, because a busy machine may hold an election at any time."""

        def is_done() -> bool:
            ran = self._cluster.raftctl(*arguments, code=None)
            assert ran.code in {0, *NOT_NOW}, ran.transcript()
            return ran.code == 0

        wait_until(is_done, f"raftctl {arguments[0]} is done")
        self.until_all_serve()

    def kill_the_leader(self) -> None:
        leader = self._cluster.leader()
        self._clients.expect_exit(leader.node_id)
        leader.kill()
        self._until_ready_nodes_serve()
        leader.start()
        self.until_all_serve()

    def transfer_to(self, target: Node) -> None:
        def leads() -> bool:
            leader = self._cluster.leader()
            if leader is not target:
                leader.post("/v1/trigger/transfer-leader", {"to": target.node_id})
            return leader is target

        wait_until(leads, f"node {target.node_id} leads")
        self.until_all_serve()

    def restart_each_engine(self) -> None:
        self._raftctl("rolling-restart", "--yes")

    def restart_each_process(self) -> None:
        for node in self._cluster:
            self._clients.expect_exit(node.node_id)
            node.terminate()
            node.start()
            self.until_all_serve()

    def rebuild_a_follower(self) -> None:
        self._raftctl("rejoin-node", str(self._cluster.followers()[0].node_id), *SURE)

    def close_the_leader_s_port(self) -> None:
        """No node can connect to the leader, but the leader's own connections work. So it keeps its quorum."""
        leader = self._cluster.leader().node_id
        self._links.sever([*self._linked.ways_to(leader), (NO_NODE, leader)])
        self._heal()

    def drop_what_the_leader_receives(self) -> None:
        self._links.cut(self._linked.ways_to(self._cluster.leader().node_id))
        self._heal()

    def drop_what_a_follower_receives(self) -> None:
        self._links.cut(self._linked.ways_to(self._cluster.followers()[0].node_id))
        self._heal()


def test_each_status_is_documented_the_history_is_linearizable_and_a_ready_node_serves(make_cluster: ClusterMaker):
    def make_forwarding(count: int, **raft: int | bool) -> Cluster:
        cluster = make_cluster(count, **raft)
        for node in cluster:
            if node.node_id not in FORWARDING:
                node.extra = "[kv]\nforward_writes = false\n"
        return cluster

    with linked_cluster(make_forwarding, **STEADY | CALM) as linked:
        with Clients({node.node_id: node.management_port for node in linked.cluster}, FORWARDING) as clients:
            disturb = Disturbances(linked, clients)
            disturb.until_all_serve()
            for node in linked.cluster:
                disturb.transfer_to(node)
            disturb.kill_the_leader()
            disturb.close_the_leader_s_port()
            disturb.drop_what_the_leader_receives()
            disturb.drop_what_a_follower_receives()
            disturb.restart_each_engine()
            disturb.rebuild_a_follower()
            disturb.restart_each_process()
        clients.check_history()
    # The history proves little unless the clients have raced each other, and have met followers.
    assert {("swap", 200), ("swap", 412), ("put", 421), ("lease_read", 421)} <= clients.record.statuses


def test_a_retry_after_more_than_65536_keyed_writes_and_a_crash_is_linearizable(make_cluster: ClusterMaker):
    cluster = make_cluster(1)
    cluster.begin()
    node = cluster[1]
    with Clients({1: node.management_port}, [1]) as clients:
        for _ in range(10):
            has_served = clients.watch()
            wait_until(lambda has_served=has_served: has_served(1), "the node serves")
    assert put_with_new_keys(node.management_port, 66_000) == 66_000
    node.kill()
    node.start()
    cluster.leader()
    clients.repeat_puts()
    clients.check_history()
