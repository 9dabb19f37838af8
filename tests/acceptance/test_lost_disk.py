"""A lost disk that turns up after a recovery, on a cluster with TLS, tokens and a past."""

from __future__ import annotations

import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.lived_in import LivedIn

pytestmark = pytest.mark.full


def test_acknowledged_writes_come_back_and_newer_ones_stay(lived_in: LivedIn):
    cluster = lived_in
    survivor = cluster.followers()[0]
    lost = [node for node in cluster if node is not survivor]
    for key in ("old/deleted on the disk", "old/deleted since"):
        cluster.put(key, b"v")
    # A mark postpones the scrub, whose own mark after the snapshot would leave the deletion unconfirmed.
    cluster.ask_leader("/v1/barrier", {"digest": True})
    cluster.settled()
    survivor.kill()
    for key in ("lost/a", "lost/overwritten since"):
        cluster.put(key, b"acknowledged")
    cluster.raftctl("kv", "delete", "old/deleted on the disk")
    end = max(node.status()["applied"]["index"] for node in lost)
    lost[0].wait(lambda status: status["applied"]["index"] >= end, "it has applied every write")
    lost[0].post("/v1/trigger/snapshot", wait="60s").raise_for_status()
    disk, _ = cluster.lose(*(node.node_id for node in lost))

    (cluster.directory / "report.json").write_text(cluster.raft_engine("inspect", survivor.data, "-o", "json").stdout)
    given_up = [word for node in lost for word in ("--lost", f"{node.node_id}=burnt")]
    planned = cluster.raftctl("recover", "plan", "report.json", *given_up, "--to", "plan.json", "-o", "json").data
    cluster.raft_engine("new-cluster", "--config", survivor.config, "--plan", "plan.json", "--confirm", cluster.name)
    survivor.start()
    cluster.start_empty(*(node.node_id for node in lost))
    added = [word for node in lost for word in ("--add", cluster.address(node.node_id))]
    cluster.raftctl("recover", "finish", "plan.json", *added, "--yes")
    wait_until(lambda: all(node.status().get("continues") for node in cluster), "every member knows where it continues")
    cluster.put("lost/overwritten since", b"newer")
    cluster.raftctl("kv", "delete", "old/deleted since")

    cluster.raft_engine("backup", disk, "disk.raftbackup")
    after = str(planned["committed"]["index"])
    options = ("--all", "--after", after, "--deletions", "--yes", "--confirm", cluster.name, "-o", "json")
    done = cluster.raftctl("backup", "restore-keys", "disk.raftbackup", *options, code=10).data
    assert (done["written"], done["deleted"], done["skipped"]) == (1, 1, ["lost/overwritten since"])
    keys = ("lost/a", "lost/overwritten since", "old/deleted on the disk", "old/deleted since")
    assert [cluster.leader().read(key) for key in keys] == [b"acknowledged", b"newer", None, None]
