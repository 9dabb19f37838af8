"""Triggers, `health` and `doctor` on a cluster in trouble: the cases that `tests/operator/table.py` does not have."""

from __future__ import annotations

import httpx
import pytest

from raft_engine.common.limits import LAG_MAX
from tests.messages import advised, mentions
from tests.raftctl.fake_cluster import REFUSED, log_id, node_of, problem, url

FORCE = "trigger elect --node 3 --force --yes --confirm demo -o json"
HANDOVER, CAMPAIGN = "/v1/trigger/transfer-leader", "/v1/trigger/elect"


def lose_quorum(cluster):
    cluster.lead(None)
    cluster.down |= dict.fromkeys((1, 2), REFUSED)


@pytest.mark.parametrize(("option", "code"), [("--force", "pre_vote_refused"), ("--no-pre-vote", "election_lost")])
def test_an_election_without_a_quorum_names_the_missing_voters(cluster, raftctl, option, code):
    lose_quorum(cluster)
    cluster.answers(CAMPAIGN, problem(409, code))
    assert "nodes 1 and 2" in raftctl(f"trigger elect {option} --yes -o json", code=11).error["message"]
    assert [body for *_, body in cluster.mutations] == [{"pre_vote": option == "--force"}]


@pytest.mark.parametrize("line", ["snapshot", "purge-log 5", "heartbeat --dry-run", "transfer-leader --dry-run"])
def test_a_trigger_for_the_leader_names_the_missing_voters(cluster, raftctl, line):
    lose_quorum(cluster)
    assert "nodes 1 and 2" in raftctl(f"{line} -o json", code=11).error["message"]


def test_a_recovering_voter_is_not_the_default_candidate(cluster, raftctl):
    cluster.lead(None)
    cluster.nodes[1]["recovering"] = {"until": log_id(120)}
    assert raftctl("trigger elect --yes -o json").data["node"] == 2


def test_the_loser_of_an_election_points_to_the_newer_log(cluster, raftctl):
    cluster.lead(None)
    cluster.nodes[3]["last_log"] = log_id(90)
    cluster.answers(CAMPAIGN, problem(409, "pre_vote_refused"))
    assert "raftctl trigger elect --node 1" in advised(raftctl("elect --node 3 --yes -o json", code=5).error)


@pytest.mark.slow
def test_force_gives_up_a_node_that_gets_no_closer(cluster, raftctl, clock):
    cluster.target(3).update(state="snapshot")
    assert (raftctl(FORCE, code=5).error["code"], cluster.mutations) == ("target_lagging", [])


@pytest.mark.slow
@pytest.mark.parametrize(("option", "code", "paths"), [("", 0, [HANDOVER]), ("--timeout 30s", 5, [])])
def test_force_waits_for_a_node_that_gets_closer_unless_a_time_is_named(cluster, raftctl, clock, option, code, paths):
    target = cluster.target(3)
    target["lag"] = LAG_MAX + 100

    def catch_up_slowly(request):
        if node_of(request) == 1:
            clock.sleep(1)
            target["lag"] -= 1

    cluster.hooks.append(catch_up_slowly)
    raftctl(f"{FORCE} {option}", code=code)
    assert cluster.paths == paths


def test_force_expects_the_leader_of_the_plan_after_it_has_waited(cluster, raftctl, clock, monkeypatch):
    cluster.target(3).update(state="snapshot")
    monkeypatch.setattr("raftctl.actions.forced_election.show_catch_up", lambda *_: cluster.lead(2, term=3))
    cluster.answers(HANDOVER, problem(409, "precondition_failed"))
    raftctl(FORCE, code=6)
    assert [body["expect"] for *_, body in cluster.mutations] == [{"term": 2, "leader": 1}]


def test_force_starts_no_campaign_of_a_node_that_lacks_committed_entries(cluster, raftctl, clock):
    cluster.nodes[3]["last_log"] = log_id(99)
    cluster.answers(HANDOVER, *(problem(409, "transfer_timed_out") for _ in range(3)))
    raftctl(FORCE, code=7)
    assert CAMPAIGN not in cluster.paths


@pytest.mark.parametrize(("last", "code"), [(99, 5), (100, 0)])
def test_force_deposes_an_unreachable_leader_only_for_a_complete_log(cluster, raftctl, last, code):
    cluster.down[1] = REFUSED
    cluster.nodes[3]["last_log"] = log_id(last)
    raftctl(FORCE, code=code)
    assert bool(cluster.mutations) is (code == 0)


def test_the_raw_trigger_campaigns_whatever_the_lag(cluster, raftctl):
    cluster.target(3).update(state="snapshot")
    raftctl(f"{FORCE} --no-pre-vote")
    assert cluster.paths == [CAMPAIGN]


@pytest.mark.parametrize(
    ("option", "prepare"),
    [
        ("--no-snapshot", lambda c: c.nodes[2].update(snapshot=None) or c.target(2).update(state="unreachable")),
        ("--snapshot", lambda c: c.nodes[2].update(alarms=[{"code": "disk_stalled"}])),
        ("--snapshot", lambda c: c.nodes[2].update(restoring={"size_bytes": 9})),
        ("--snapshot", lambda c: c.answers("/v1/trigger/snapshot", problem(409, "snapshot_deferred"), node=2)),
        ("--snapshot", lambda c: c.answers("/v1/trigger/purge-log", problem(500, "storage_failed"), node=2)),
    ],
)
def test_one_unfit_node_does_not_block_the_purge_of_the_others(cluster, raftctl, option, prepare):
    prepare(cluster)
    document = raftctl(f"purge-log --upto snapshot --all --yes -o json {option}", code=10).document
    assert [row["observed"] for row in document["data"]["items"]] == [True, False, True]
    assert [bool(cluster.nodes[node]["purged"]) for node in (1, 2, 3)] == [True, False, True]
    assert mentions(document["warnings"][0], "node 2", "--node 2")


def test_a_strict_purge_of_all_nodes_is_refused_as_a_whole(cluster, raftctl):
    cluster.nodes[2].update(snapshot=log_id(30))
    raftctl("purge-log --upto 40 --strict --no-snapshot --all --yes", code=5)
    assert cluster.mutations == []


def test_all_fails_if_no_node_is_served(cluster, raftctl):
    cluster.answers("/v1/trigger/snapshot", *(problem(409, "snapshot_deferred") for _ in range(3)))
    assert raftctl("snapshot --all -o json", code=5).error["code"] == "snapshot_deferred"


@pytest.mark.parametrize(("down", "blocked", "warns"), [([3], [], False), ([2, 3], [], True), ([2, 3], [2], False)])
def test_a_permission_warns_if_the_other_voters_are_no_quorum(cluster, raftctl, down, blocked, warns):
    cluster.down |= dict.fromkeys(down, REFUSED)
    cluster.blocked |= {*blocked}
    assert ("quorum-without-target" in raftctl("allow-next-revert --to 3 --yes --confirm demo").err) is warns


@pytest.mark.parametrize("command", ["status", "health", "doctor"])
@pytest.mark.parametrize(
    "changes", [{"state": "shutdown"}, {"state": "learner", "bootstrap_state": "blank", "cluster_id": ""}]
)
def test_unknown_members_are_not_called_uninitialised(cluster, raftctl, clock, command, changes):
    lose_quorum(cluster)
    cluster.nodes[3].update(changes, membership={"nodes": {}})
    printed = raftctl(command, code=None).out
    assert ("members unknown" in printed, "not initialised" in printed, "raftctl init" in printed) == (True, False, False)


@pytest.mark.parametrize("timeout_ms", [3000, 3200, 3400])
def test_the_end_of_a_wait_is_no_failure_of_a_slow_node(cluster, raftctl, clock, timeout_ms):
    lose_quorum(cluster)

    def slowly(request):
        limit_s = request.extensions["timeout"]["read"]
        clock.sleep(min(0.4, limit_s))
        if limit_s < 0.4:
            raise httpx.ReadTimeout("timed out", request=request)
        return httpx.Response(200, json=cluster.nodes[3])

    cluster.answers("/v1/status", *[slowly] * 50, method="GET", node=3)
    raftctl(f"health --wait --timeout {timeout_ms}ms", code=11)


def test_a_lone_node_that_cannot_start_is_not_advised_to_rejoin(cluster, raftctl, clock):
    cluster.lead(None)
    alarm = {"code": "cannot_start", "hint": "raftctl rejoin-node 1"}
    cluster.nodes[1].update(state="shutdown", membership={"nodes": {}}, alarms=[alarm])
    printed = raftctl(f"doctor -e {url(1)}", code=11).out
    assert ("raft-engine inspect" in printed, "rejoin-node" in printed) == (True, False)


@pytest.mark.parametrize("index", ["", "many"])
@pytest.mark.parametrize("options", ["--node 2 --dry-run", "--all --strict --snapshot"])
def test_the_hint_for_a_missing_index_keeps_the_other_options(cluster, raftctl, index, options):
    error = raftctl(f"purge-log {index} {options} -o json", code=2).error
    assert all(words in error["hint"] for words in ("raftctl purge-log", "--upto snapshot", *options.split()))


def test_a_deposed_leader_hides_no_member(cluster, raftctl):
    deposed = cluster.nodes[1] | {"membership": cluster.membership() | {"log_id": log_id(0, 0, 0)}}
    cluster.voters = [1, 2, 3, 4]
    cluster.nodes[4] = cluster._status(4)
    cluster.lead(4, term=3)
    cluster.nodes[1] = deposed
    assert [1, 2, 3, 4] == [one["node"] for one in raftctl("snapshot --all -o json").data["items"]]


def test_a_member_without_a_management_address_is_reported_as_skipped(cluster, raftctl):
    cluster.moved[4] = cluster.address(4) | {"management": ""}
    cluster.add_learner(4)
    assert "node 4 has no management address" in raftctl("snapshot --all", code=10).err


@pytest.mark.parametrize("line", ["purge-log snapshot --all", "snapshot --all", "elect --node 1"])
def test_a_dry_run_suggests_its_variants_as_dry_runs(cluster, raftctl, line):
    cluster.down[3] = REFUSED
    assert "--dry-run" in raftctl(f"{line} --dry-run -o json", code=None).document["warnings"][0]


def fill_disk(cluster):
    cluster.nodes[3] |= {"state": "shutdown", "fatal": "writing failed with ENOSPC; hint: free space"}


@pytest.mark.parametrize("line", ["snapshot --all", "transfer-leader --to 3 --yes"])
def test_the_hint_of_a_failed_engine_is_no_part_of_a_reason(cluster, raftctl, line):
    fill_disk(cluster)
    printed = raftctl(line, code=None).err
    assert "ENOSPC" in printed
    assert "; hint:" not in printed


def test_the_hint_of_a_failed_engine_is_the_fix_of_doctor(cluster, raftctl):
    fill_disk(cluster)
    (found,) = [one for one in raftctl("doctor -o json", code=10).data["findings"] if one["rule"] == "engine"]
    assert found["fix"].startswith("free space")
    assert "free space" not in found["evidence"]


def test_a_removed_node_without_an_endpoint_is_to_be_added(cluster, raftctl):
    assert "raftctl member add HOST --voter" in advised(raftctl("rejoin-node 7 -o json", code=13).error)
