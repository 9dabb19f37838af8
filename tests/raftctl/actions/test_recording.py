"""The record that a command leaves below raftctl/history/."""

from __future__ import annotations

import httpx
import msgspec
import pytest

from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.cluster.command_record import RECORDS_KEPT, CommandRecord, records_in
from tests.raftctl.fake_cluster import problem, url
from tests.raftctl.killing import the_run
from tests.raftctl.maintenance_cluster import OperationsCluster

CLUSTER = OperationsCluster
CONFIRMED = "--yes --confirm demo"
RESTART = f"rolling-restart --only 2 {CONFIRMED}"


def records(cluster) -> list[CommandRecord]:
    return records_in((key, *item) for key, item in cluster.records.items())


@pytest.mark.parametrize(
    "typed", ["trigger snapshot", "transfer-leader --to 2", "rolling-restart --only 2", "drain 3", "kv delete --prefix a"]
)
def test_a_change_leaves_one_record(cluster, raftctl, typed):
    cluster.keys[b"a"] = (b"", 5)
    raftctl(f"{typed} {CONFIRMED} --reason why")
    [record] = records(cluster)
    assert (typed, "why", "done") == (record.command, record.reason, record.outcome)
    assert record.began_at <= record.ended_at
    assert not any("idempotency-key" in request.headers for _, request in cluster.record_writes)


@pytest.mark.parametrize(
    "typed",
    [
        "status",
        "trigger heartbeat",
        "trigger snapshot --dry-run",
        "trigger transfer-leader --to 1 --yes",
        "kv put a b",
        "kv delete a",
        f"kv delete --prefix b {CONFIRMED}",
    ],
)
def test_reads_writes_of_keys_and_idle_commands_leave_none(cluster, raftctl, typed):
    cluster.keys[b"a"] = (b"", 5)
    raftctl(typed)
    assert cluster.record_writes == []


def test_an_action_that_its_node_found_done_leaves_none(cluster, raftctl):
    reply = cluster.done(1, "snapshot", "nothing is new").json() | {"changed": False}
    cluster.answers("/v1/trigger/snapshot", httpx.Response(200, json=reply))
    raftctl("trigger snapshot")
    assert cluster.record_writes == []


def test_a_refused_request_leaves_none(cluster, raftctl):
    cluster.answers("/v1/trigger/snapshot", problem(409, "blank"))
    raftctl("trigger snapshot", code=5)
    assert cluster.record_writes == []


def test_an_unobserved_change_is_recorded_with_its_error(cluster, raftctl):
    cluster.answers("/v1/trigger/transfer-leader", cluster.accepted(1, "transfer_leader"))
    raftctl("trigger transfer-leader --to 2 --yes", code=7)
    assert ["not_observed"] == [record.outcome for record in records(cluster)]


@pytest.mark.parametrize(("typed", "changes_before"), [("elect --node 2", 1), ("allow-next-revert --to 3", 0)])
def test_an_election_is_recorded_afterwards_and_a_permission_beforehand(cluster, raftctl, typed, changes_before):
    raftctl(f"trigger {typed} {CONFIRMED}")
    assert [changes_before] == [count for count, _ in cluster.record_writes]


def test_a_killed_run_shows_and_its_resumption_too(cluster, raftctl, killer):
    assert killer.kills(RESTART, "before node/stop-raft")
    killer.go_on("resume")
    run = the_run().run_id
    assert [(run, "unfinished"), (run, "done")] == [(record.run, record.outcome) for record in records(cluster)]


def test_a_run_that_is_resumed_from_another_context_is_recorded_in_its_own_cluster(cluster, raftctl, killer):
    assert killer.kills(RESTART, "before node/stop-raft")
    other = f'[contexts.other]\nendpoints = ["{url(4)}"]\n'
    raftctl.config.write_text(raftctl.config.read_text().replace('context = "demo"', 'context = "other"') + other)
    assert killer.go_on("resume").document["context"] == "demo"
    assert ["unfinished", "done"] == [record.outcome for record in records(cluster)]


def test_a_record_that_is_refused_is_only_a_warning(cluster, raftctl):
    cluster.record_refusal = problem(507, "no_space")
    [warning] = raftctl("trigger snapshot -o json").document["warnings"]
    assert "audit log" in warning


def test_a_bulk_change_by_the_role_write_has_no_warning(cluster, raftctl):
    cluster.keys[b"a"] = (b"", 5)
    cluster.record_refusal = problem(403, "forbidden")
    assert raftctl(f"kv delete --prefix a {CONFIRMED} -o json").document["warnings"] == []


def test_a_fix_that_a_timer_repeats_displaces_no_other_record(cluster, raftctl, monkeypatch):
    monkeypatch.setattr("raftctl.client.unconfirmed_changes.utc_text", lambda _now: "2026-01-01T00:00:00.000Z")
    for _ in range(2):
        cluster.nodes[3] |= {"stopped": True, "state": "shutdown"}
        assert raftctl(f"doctor --fix {CONFIRMED} -o json", code=None).data["fixes"]
    assert (2, ["member start 3"]) == (len(cluster.record_writes), [record.command for record in records(cluster)])


def test_a_run_that_follows_another_change_is_recorded_before_its_own():
    changes, runs = UnconfirmedChanges(), []
    changes.on_begin = lambda: runs.append(changes.run)
    for changes.run, path in (("", "new-cluster"), ("r-1", "membership/learners"), ("r-1", "membership/voters")):
        with changes.track("POST", f"{url(1)}/v1/{path}") as answered:
            answered(200)
    assert runs == ["r-1"]


def test_without_a_quorum_no_record_is_sent(cluster, raftctl):
    cluster.down |= dict.fromkeys((2, 3), httpx.ConnectError("refused"))
    cluster.lead(None)
    warnings = raftctl("trigger snapshot --node 1 -o json").document["warnings"]
    assert ([], True) == (cluster.record_writes, "audit log" in warnings[-1])


def test_a_cluster_that_cannot_list_its_records_gets_none(cluster, raftctl):
    cluster.lists_records = False
    assert raftctl("trigger snapshot -o json").document["warnings"]
    assert cluster.record_writes == []


def test_the_record_that_was_written_first_makes_room_whatever_its_clock_said(cluster, raftctl):
    cluster.records |= {b"raftctl/history/9%03d" % -age: (b"", age + 500) for age in range(-RECORDS_KEPT, 0)}
    raftctl("trigger snapshot")
    assert (RECORDS_KEPT, 1) == (len(cluster.records), len(records(cluster)))
    assert b"raftctl/history/9%03d" % RECORDS_KEPT not in cluster.records


def test_a_record_is_small_however_long_the_reason(cluster, raftctl):
    raftctl("trigger snapshot --reason", "€" * 450)
    assert len(msgspec.json.encode(records(cluster))) < 700
