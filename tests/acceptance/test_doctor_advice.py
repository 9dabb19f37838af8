"""Does the advice of `doctor` fix real nodes? The commonest mistakes, and an operator who does
only what it says.
"""

from __future__ import annotations

import shlex
import shutil

import pytest

from tests.acceptance.cluster import Cluster, Node, wait_until
from tests.acceptance.conftest import ClusterMaker
from tests.ports import free_ports

pytestmark = pytest.mark.full


def first_finding(cluster: Cluster, *options: str) -> dict[str, str]:
    """Return the worst finding, once the cluster has noticed."""

    def found():
        bad = [
            one for one in cluster.raftctl("doctor", "-o", "json", *options, code=None).data["findings"] if one["node"] == 3
        ]
        return bad[0] if bad and bad[0]["rule"] not in {"answers", "lag"} else None

    return wait_until(found, "doctor finds the cause")


def corrected(node: Node, old: str, new: str) -> None:
    node.config.write_text(node.config.read_text().replace(old, new))


def test_following_the_advice_repairs_real_nodes(make_cluster: ClusterMaker):
    cluster = make_cluster()
    cluster.begin()
    node = cluster[3]

    # Its disk is lost, and the new node.toml has a wrong name and the id of another node.
    for old, new, expected in [
        ('cluster = "demo"', 'cluster = "dmeo"', "cluster = 'demo'"),
        ("node_id = 3", "node_id = 2", "node_id = 3"),
    ]:
        node.terminate()
        shutil.rmtree(node.data)
        corrected(node, old, new)
        node.start()
        fix = first_finding(cluster)["fix"]
        assert "correct its settings and move its data directory away" in fix
        assert expected in fix
        node.terminate()
        shutil.rmtree(node.data)
        corrected(node, new, old)
        node.start()
    fix = first_finding(cluster)["fix"]
    assert "raftctl rejoin-node 3" == fix
    cluster.raftctl(*shlex.split(fix)[1:], "--yes", "--confirm", "demo")

    # It moves to other ports.
    node.terminate()
    management, raft = free_ports(2)
    corrected(node, f":{node.management_port}", f":{management}")
    corrected(node, node.raft_address, f"127.0.0.1:{raft}")
    node.management_port, node.raft_port = management, raft
    node.speak(None)
    node.start()
    endpoints = [word for url in (node.url, cluster[1].url, cluster[2].url) for word in ("-e", url)]
    command = first_finding(cluster, *endpoints)["fix"].partition("if it moved permanently: raftctl ")[2]
    cluster.raftctl(*shlex.split(command), "--yes", *endpoints)
    cluster.raftctl("context", "refresh")
    cluster.raftctl("health", "--wait")
    cluster.settled()  # a follower without the new address cannot reach the node
    assert [] == cluster.raftctl("doctor", "-o", "json").data["findings"]
