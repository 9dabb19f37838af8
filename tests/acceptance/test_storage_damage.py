"""From damage found to a node that is whole again: inspect, serve --stopped, rejoin-node, wipe, all
as an operator types them.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.cluster import ROOT, Cluster, Load, Node, missing
from tests.acceptance.mounts import failing_calls
from tests.acceptance.rejoining import allow, others
from tests.acceptance.service import with_commands
from tests.storage.logs import flip

pytestmark = pytest.mark.full


def damaged_follower(cluster: Cluster) -> Node:
    """Write something, stop a follower, and damage its log."""
    with Load(cluster, "before/") as load:
        load.more(30)
    cluster.settled()
    node = cluster.followers()[0]
    node.terminate()
    flip(min((node.data / "log").glob("*.seg")), 800)
    return node


def test_a_node_with_a_damaged_log_is_rebuilt_with_the_commands_that_inspect_names(cluster: Cluster, monkeypatch):
    monkeypatch.setenv("RAFT_ENGINE_STAY_ON_DAMAGE", "0")
    node = damaged_follower(cluster)
    report = cluster.raft_engine("inspect", node.data, "-o", "json", code=14).document
    assert [problem["kind"] for problem in report["problems"]] == ["lost_entries"]
    assert report["next"][-2:] == [
        f"start the process with its engine stopped: raft-engine serve --stopped --config {node.config}",
        f"raftctl rejoin-node {node.node_id}",
    ]
    refused = cluster.raft_engine("serve", "--config", node.config, code=4)
    assert "Traceback" not in refused.stderr
    assert min((node.data / "log").glob("*.seg")).name in refused.stderr
    assert f"serve --stopped --config {node.config}; then: raftctl rejoin-node {node.node_id};" in refused.stderr
    node.start("--stopped")
    assert node.status()["state"] == "shutdown"
    cluster.raftctl("member", "start", str(node.node_id), "--yes", code=10)
    fixes = [one["fix"] for one in cluster.raftctl("doctor", "-o", "json", code=10).document["data"]["findings"]]
    assert any(f"rejoin-node {node.node_id}" in (fix or "") for fix in fixes)
    with Load(cluster, "while/") as load:
        load.more(10)
        cluster.raftctl("rejoin-node", str(node.node_id), "--yes", "--confirm", cluster.name)
        load.more(10)
    assert missing(load, node) == []
    assert node.terminate() == 0
    cluster.raft_engine("inspect", node.data)


@pytest.mark.full
def test_doctor_rebuilds_a_service_that_stays_on_damage(cluster: Cluster):
    node = damaged_follower(cluster)
    node.start("--exit-on-failure")
    assert [node.client.get(path).status_code for path in ("/livez", "/readyz")] == [200, 503]
    with with_commands(cluster):
        cluster.raftctl("doctor", "--fix", "--yes", "--confirm", cluster.name, code=None)  # a busy machine may add a warning
        assert len([*node.data.glob("retired-*")]) == 1
        cluster.healthy()


def wipe_behind_a_barrier(cluster: Cluster, node: Node) -> list[str]:
    """Have the others write a barrier; return the command that wipes the node until there."""
    barrier = cluster.ask_leader("/v1/barrier", {"exclude": [node.node_id]}, others(cluster, node))["log_id"]
    until = "T{term}-N{node_id}.{index}".format(**barrier)
    return ["wipe", str(node.data), "--recover-until", until, "--confirm", cluster.name]


def test_a_node_is_wiped_on_its_own_machine_behind_a_barrier(cluster: Cluster):
    with Load(cluster, "load/") as load:
        load.more(30)
        node = cluster.followers()[0]
        early = wipe_behind_a_barrier(cluster, node)
        load.more(10)
        newest = max(dict(load.revisions).values())
        node.wait(
            lambda status: (status["applied"] or {"index": 0})["index"] >= newest, "it holds entries beyond the barrier"
        )
        cluster.raft_engine(*early, code=6)
        node.terminate()
        cluster.raft_engine(*early, code=5)
        wipe = wipe_behind_a_barrier(cluster, node)
        allow(cluster, node)
        wiped = cluster.raft_engine(*wipe)
        assert (Path(wiped.stdout.strip()) / "log").is_dir()
        node.start()
        node.wait(lambda status: status["recovering"] is None, "it holds the barrier again")
        load.more(10)
    cluster.settled()
    assert missing(load, node) == []


def test_a_wipe_that_is_killed_is_finished_by_repeating_it_or_by_the_next_start(cluster: Cluster):
    with Load(cluster, "load/") as load:
        load.more(30)
        node = cluster.followers()[0]
        node.terminate()
        wipe = wipe_behind_a_barrier(cluster, node)
        allow(cluster, node)
        for number in (2, 3):  # rename 1 puts the plan in place, 2 and 3 move log and snapshots
            before = failing_calls(f"rename:signal=SIGKILL:when={number}")
            killed = subprocess.run(  # without -B, each new bytecode file would count as a rename
                [*before, sys.executable, "-B", "-m", "raft_engine", *wipe], cwd=ROOT, capture_output=True, check=False
            )
            assert killed.returncode not in {0, 2}
            assert "a wipe or its undo was interrupted" in cluster.raft_engine("inspect", node.data, code=None).stdout
        assert (node.data / "wipe.json").exists()
        node.start()
        node.wait(lambda status: status["recovering"] is None, "it holds the barrier again")
        assert not (node.data / "wipe.json").exists()
        assert len(list(node.data.glob("retired-*"))) == 1
        load.more(10)
    cluster.settled()
    assert missing(load, node) == []
