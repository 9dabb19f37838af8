"""`rejoin-node` has the node copy the leader's data before the stop, and goes on without that copy if it must."""

from __future__ import annotations

import time

import httpx
import pytest

from raft_engine.common.run_record import LOCK_KEY
from raftctl.runbook.steps.early_copy import RENEW_EVERY_S
from raftctl.runbook.steps.source_check import PREPARED_FROM_BYTES
from tests.raftctl.fake_cluster import log_id, problem
from tests.raftctl.rejoin_cluster import BROKEN, LINE, RejoinCluster, assert_as_before, assert_rebuilt

SIZE = 2**30
COPY, DISCARD, STOP = "/v1/node/early-copy", "/v1/node/discard-early-copy", "/v1/node/stop-raft"
pytestmark = pytest.mark.usefixtures("clock")


class CopyingCluster(RejoinCluster):
    """Each look at the status of node 3 adds `step_bytes` to its copy, which at last gets the state `ends_as`."""

    def __init__(self):
        super().__init__()
        self.step_bytes, self.ends_as = SIZE // 4, "ready"
        self.asked_at, self.copy_at_stop = [], None
        for status in self.nodes.values():
            counts = {"keys": 1, "bytes": PREPARED_FROM_BYTES, "file_bytes": SIZE}
            status.update(
                kv=counts, purged=log_id(50), snapshot=log_id(50), snapshot_is_point=True, free_bytes=SIZE * 3 // 2
            )

    def _early_copy(self, node, body):
        self.asked_at.append(time.monotonic())
        begun = {"index": body["index"], "state": "fetching", "stored_bytes": 0, "size_bytes": SIZE, "error": "no space"}
        return httpx.Response(200, json=self.nodes[node].setdefault("early_copy", begun))

    def _discard_early_copy(self, node, _body):
        self.nodes[node]["free_bytes"] += self.nodes[node].pop("early_copy", {}).get("stored_bytes", 0)
        return httpx.Response(200, json={})

    def _stop_raft(self, node, body):
        self.copy_at_stop = self.nodes[node].get("early_copy", {}).get("state")
        return super()._stop_raft(node, body)

    def _as_reported(self, node):
        if copy := self.nodes[node].get("early_copy"):
            added = min(self.step_bytes, SIZE - copy["stored_bytes"])
            self.nodes[node]["free_bytes"] -= added
            copy["stored_bytes"] += added
            copy["state"] = self.ends_as if copy["stored_bytes"] == SIZE else "fetching"
        return super()._as_reported(node)


CLUSTER = CopyingCluster


def test_the_node_is_stopped_once_its_copy_is_ready_and_that_copy_counts_as_free_space(cluster, raftctl):
    assert "copy the leader's data" in raftctl(f"{LINE} --dry-run").out
    raftctl(LINE)
    assert_rebuilt(cluster)
    assert (cluster.copy_at_stop, DISCARD in cluster.paths) == ("ready", False)
    assert ("POST", 1, "/v1/digest/prepare", {"side": "source", "early_copy": True}) in cluster.mutations


def test_the_copy_proves_the_data_although_the_node_has_taken_a_snapshot_since(cluster, raftctl):
    cluster.hooks.append(lambda _r: cluster.copy_at_stop and cluster.nodes[3].update(snapshot=log_id(90), purged=log_id(60)))
    raftctl(LINE)
    marks = [body for _method, _node, path, body in cluster.mutations if path == "/v1/barrier" and body.get("digest")]
    assert len(marks) == 1  # a second one would make both nodes read all their data again


@pytest.mark.slow
def test_a_long_copy_keeps_its_lease_and_the_lock(cluster, raftctl):
    revisions = set()
    cluster.step_bytes = SIZE // 1000
    cluster.hooks.append(
        lambda _r: cluster.asked_at and not cluster.copy_at_stop and revisions.add(cluster.keys[LOCK_KEY][1])
    )
    raftctl(LINE)
    assert cluster.copy_at_stop == "ready"
    assert len(cluster.asked_at) >= 100 // RENEW_EVERY_S
    assert len(revisions) > 5


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["fails", "stalls", "refuses", "times out"])
def test_the_run_goes_on_without_the_copy(cluster, raftctl, trouble):
    if trouble == "refuses":
        cluster.answers(COPY, problem(404, "not_found"))
    cluster.ends_as = "failed" if trouble == "fails" else "ready"
    cluster.step_bytes = {"stalls": 0, "times out": 1}.get(trouble, SIZE)
    assert "gets the data after its wipe" in raftctl(f"{LINE} --timeout 50s").err
    assert_rebuilt(cluster)
    assert cluster.copy_at_stop is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "node", "change"),
    [
        ("--discard-old-data", 3, {}),
        ("", 1, {"version": "0.6.0"}),
        ("", 3, {"version": "0.6.0"}),
        ("", 1, {"snapshot_is_point": False}),
        ("", 1, {"purged": None}),
        ("", 1, {"kv": {"keys": 1, "bytes": 1, "file_bytes": 4096}}),
    ],
)
def test_no_copy_is_planned_or_asked_for_if_it_cannot_help(cluster, raftctl, option, node, change):
    cluster.nodes[node].update(change)
    assert "copy the leader's data" not in raftctl(f"{LINE} {option} --dry-run").out
    raftctl(f"{LINE} {option}")
    assert not any("early" in f"{path}{body}" for _, _, path, body in cluster.mutations if "/v1/kv" not in path)


@pytest.mark.slow
def test_a_copy_that_waits_for_a_long_read_has_not_stalled(cluster, raftctl):
    cluster.step_bytes = 0
    cluster.nodes[3]["reading"] = True
    assert "that --timeout allows" in raftctl(f"{LINE} --timeout 50s").err


def test_a_refused_run_discards_the_copy(cluster, raftctl):
    cluster.answers("/v1/digest", httpx.Response(200, json={"index": 101, "digest": BROKEN}), method="GET", node=1)
    assert raftctl(f"{LINE} -o json", code=5).error["rule_ids"] == ["source-agrees"]
    assert cluster.levers()[-2:] == [COPY, DISCARD]
    assert_as_before(cluster)


def test_an_interrupted_run_discards_the_copy(cluster, raftctl):
    def interrupt(request):
        if request.url.path == "/v1/status" and cluster.nodes[3].get("early_copy", {}).get("stored_bytes"):
            raise KeyboardInterrupt

    cluster.hooks.append(interrupt)
    raftctl(LINE, code=130)
    assert cluster.levers()[-2:] == [COPY, DISCARD]
    assert_as_before(cluster)


def test_a_repeated_comparison_replaces_the_copy(cluster, raftctl):
    cluster.answers("/v1/digest", problem(404, "digest_not_available"), method="GET", node=1)
    raftctl(LINE)
    assert [path for path in cluster.paths if path in {COPY, DISCARD, STOP}] == [COPY, DISCARD, COPY, COPY, STOP]
    assert cluster.copy_at_stop == "ready"
