"""`rejoin-node` has the node copy the leader's data before the stop, and goes on without that copy if it must."""

from __future__ import annotations

import time

import httpx
import pytest

from raft_engine.common.run_record import LOCK_KEY
from raftctl.runbook.steps import catch_up
from raftctl.runbook.steps.early_copy import RENEW_EVERY_S
from raftctl.runbook.steps.source_check import PREPARED_FROM_BYTES
from tests.raftctl.fake_cluster import log_id, problem
from tests.raftctl.rejoin_cluster import BROKEN, LINE, RejoinCluster, assert_as_before, assert_rebuilt

SIZE = 2**30
COPY, DISCARD, STOP = "/v1/node/early-copy", "/v1/node/discard-early-copy", "/v1/node/stop-raft"
SOURCE = "/v1/node/early-copy-source"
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
        return httpx.Response(200, json=self.nodes[node].setdefault("early_copy", begun | {"file_hash": "aa"}))

    def _early_copy_source(self, _node, _body):
        return httpx.Response(200, json={"kept": True, "file_hash": "aa"})

    def lead(self, leader, term=2):
        """The followers of a new leader have every entry."""
        super().lead(leader, term)
        for follower in self.nodes[leader]["replication"].values():
            follower["matching"] = self.nodes[leader]["last_log"]

    def during_copies(self, count, happen):
        """Call `happen` with the index of each of the first copies, while that copy arrives."""
        seen = set()

        def hook(_request):
            copy = self.nodes[3].get("early_copy", {})
            if copy.get("stored_bytes") and copy["index"] not in seen and len(seen) < count:
                seen.add(copy["index"])
                happen(copy["index"])

        self.hooks.append(hook)

    @property
    def copy_count(self):
        return len({body["index"] for _method, _node, path, body in self.mutations if path == COPY})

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


@pytest.mark.slow
def test_the_node_is_stopped_once_its_copy_is_ready_and_that_copy_counts_as_free_space(cluster, raftctl):
    assert "copy the leader's data" in raftctl(f"{LINE} --dry-run").out
    raftctl(LINE)
    assert_rebuilt(cluster)
    assert (cluster.copy_at_stop, DISCARD in cluster.paths) == ("ready", False)
    assert ("POST", 1, "/v1/digest/prepare", {"side": "source", "keep_state": True, "early_copy": True}) in cluster.mutations


@pytest.mark.slow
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
    assert cluster.paths.count(SOURCE) >= 100 // RENEW_EVERY_S
    assert len(revisions) > 5


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["fails", "stalls", "refuses"])
def test_the_run_goes_on_without_the_copy(cluster, raftctl, trouble):
    if trouble == "refuses":
        cluster.answers(COPY, problem(404, "not_found"))
    cluster.ends_as = "failed" if trouble == "fails" else "ready"
    cluster.step_bytes = 0 if trouble == "stalls" else SIZE
    assert "gets the data after its wipe" in raftctl(f"{LINE} --timeout 50s").err
    assert_rebuilt(cluster)
    assert (cluster.copy_at_stop, cluster.copy_count) == (None, 1)


@pytest.mark.slow
@pytest.mark.parametrize(("matching", "notes"), [(None, 1), (log_id(999), 0)], ids=["unused", "installed"])
def test_a_copy_that_is_spoiled_after_the_stop_is_explained_once(cluster, raftctl, matching, notes):
    polls = iter(range(3))
    report = cluster._as_reported

    def with_transfer(node):
        status = report(node)
        if node != 1 or "/v1/node/start-raft" not in cluster.paths or next(polls, None) is None:
            return status
        sending = {"state": "snapshot", "matching": matching, "snapshot_sent_bytes": 1, "snapshot_size_bytes": SIZE}
        replication = {peer: one | sending if int(peer) == 3 else one for peer, one in status["replication"].items()}
        return status | {"replication": replication, "purged": status["last_log"]}

    cluster._as_reported = with_transfer
    explanation = "sends its data again: the leader has purged"
    assert raftctl(LINE).err.count(explanation) == notes
    assert raftctl(f"runs show {raftctl('runs list -o name').out.strip()} -o json").out.count(explanation) == notes


@pytest.mark.slow
def test_a_repeated_comparison_that_allows_no_copy_says_so(cluster, raftctl):
    def complete_log(_request):
        cluster.nodes[1]["purged"] = None
        return problem(404, "digest_not_available")

    cluster.answers("/v1/digest", complete_log, method="GET", node=1)
    assert "the cluster then allowed no copy" in raftctl(LINE).err


SPOILERS = {
    "purged": lambda cluster, index: cluster.nodes[1].update(snapshot=log_id(index + 1), purged=log_id(index + 1)),
    "node 2 has become": lambda cluster, _: cluster.elect(2, cluster.nodes[1]["term"] + 1),
    "node 3 has become": lambda cluster, _: cluster.elect(3, cluster.nodes[1]["term"] + 1),
    "differs": lambda cluster, _: cluster.nodes[3]["early_copy"].update(file_hash="bb"),
    "no longer keeps": lambda cluster, _: cluster.answers(SOURCE, httpx.Response(200, json={"kept": False})),
    "has no copy": lambda cluster, _: cluster._discard_early_copy(3, {}),
}


@pytest.mark.slow
@pytest.mark.parametrize("why", SPOILERS)
def test_a_spoiled_copy_is_repeated_before_the_stop(cluster, raftctl, why):
    cluster.during_copies(1, lambda index: SPOILERS[why](cluster, index))
    assert why in raftctl(LINE).err
    assert (cluster.copy_at_stop, cluster.copy_count) == ("ready", 2)


@pytest.mark.slow
def test_the_run_goes_on_after_two_spoiled_copies_and_waits_for_neither(cluster, raftctl):
    cluster.step_bytes = 1
    cluster.during_copies(2, lambda index: SPOILERS["purged"](cluster, index))
    assert "copying it first failed: the leader has purged" in raftctl(f"{LINE} --timeout 10s").err
    assert (cluster.copy_at_stop, cluster.copy_count) == (None, 2)


@pytest.mark.slow
def test_a_copy_that_exceeds_the_timeout_ends_the_run_before_the_stop(cluster, raftctl):
    cluster.step_bytes = 1
    raftctl(f"{LINE} --timeout 5s", code=8)
    assert (STOP in cluster.paths, cluster.levers()[-1]) == (False, DISCARD)


@pytest.mark.slow
def test_a_node_that_falls_silent_during_its_copy_is_not_stopped(cluster, raftctl):
    cluster.during_copies(1, lambda _: cluster.down.update({3: httpx.ConnectError("[Errno 111] Connection refused")}))
    assert raftctl(f"{LINE} --timeout 5s -o json", code=5).error["rule_ids"] == ["identity"]


def test_the_plan_promises_no_copy_without_the_space_for_it(cluster, raftctl):
    cluster.nodes[3]["free_bytes"] = SIZE + 200 * 2**20
    assert "copy the leader's data" not in raftctl(f"{LINE} --dry-run").out


@pytest.mark.slow
def test_the_plan_for_a_learner_says_that_it_stays_one(cluster, raftctl):
    cluster.voters, cluster.learners = [1, 2], [3]
    cluster.elect(1, cluster.nodes[1]["term"])
    assert "stays a learner" in raftctl(f"{LINE} --dry-run").out


@pytest.mark.slow
def test_a_proof_at_a_marker_entry_reads_the_disk(cluster, raftctl):
    cluster.nodes[1]["purged"] = None
    cluster.nodes[3].update(snapshot=None, purged=None)
    raftctl(LINE)
    levers = cluster.levers()
    assert levers[levers.index("/v1/node/drop-cache") + 1] == "/v1/barrier"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "node", "change"),
    [
        ("--discard-old-data", 3, {}),
        ("", 1, {"snapshot_is_point": False}),
        ("", 1, {"purged": None}),
        ("", 1, {"kv": {"keys": 1, "bytes": 1, "file_bytes": 4096}}),
    ],
)
def test_no_copy_is_planned_or_asked_for_if_it_cannot_help(cluster, raftctl, option, node, change):
    cluster.nodes[node].update(change)
    assert "copy the leader's data" not in raftctl(f"{LINE} {option} --dry-run").out
    raftctl(f"{LINE} {option}")
    assert not any(
        "early" in path or body.get("early_copy") for _, _, path, body in cluster.mutations if "/v1/kv" not in path
    )


@pytest.mark.slow
def test_a_copy_that_waits_for_a_long_read_has_not_stalled(cluster, raftctl):
    cluster.step_bytes = 0
    cluster.nodes[3]["reading"] = True
    assert "that --timeout allows" in raftctl(f"{LINE} --timeout 50s").err


@pytest.mark.slow
def test_endless_reads_on_the_leader_do_not_hide_a_stalled_copy(cluster, raftctl, monkeypatch):
    monkeypatch.setattr(catch_up, "_READ_BASE_S", 10.0)
    monkeypatch.setattr(catch_up, "_READ_S_PER_GIB", 10.0)
    cluster.step_bytes = 0
    cluster.nodes[1]["reading"] = True
    assert "it makes no progress" in raftctl(f"{LINE} --timeout 50s").err
    assert_rebuilt(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["after the plan", "during the comparison"])
def test_a_target_that_is_elected_hands_over_and_copies(cluster, raftctl, when):
    def elect_once(_request):
        if cluster.leader == 1 and LOCK_KEY in cluster.keys and "/v1/trigger/transfer-leader" not in cluster.paths:
            cluster.elect(3, cluster.nodes[1]["term"] + 1)

    if when == "after the plan":
        cluster.hooks.append(elect_once)
    else:
        cluster.answers("/v1/barrier", lambda request: elect_once(request) or problem(503, "no_leader"))
    assert "node 3 has become the leader" in raftctl(LINE).err
    assert (cluster.copy_at_stop, cluster.copy_count) == ("ready", 1)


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


@pytest.mark.slow
def test_a_repeated_comparison_replaces_the_copy(cluster, raftctl):
    cluster.answers("/v1/digest", problem(404, "digest_not_available"), method="GET", node=1)
    raftctl(LINE)
    assert [path for path in cluster.paths if path in {COPY, DISCARD, STOP}] == [COPY, DISCARD, COPY, COPY, STOP]
    assert cluster.copy_at_stop == "ready"


@pytest.mark.slow
def test_damage_in_the_new_data_ends_the_run_as_a_mismatch(cluster, raftctl):
    def damaged(_request):
        cluster.nodes[3]["alarms"] = [{"code": "state_damaged"}]
        return problem(500, "storage_failed")

    cluster.answers("/v1/digest", damaged, damaged, method="GET", node=3)
    raftctl(LINE, code=14)
