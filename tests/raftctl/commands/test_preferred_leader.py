"""What raftctl does with `leader_priority`. Node 1 leads, and node 3 is preferred."""

from __future__ import annotations

from types import SimpleNamespace

import httpx
import pytest

from raft_engine.common.installer.settings import parse_settings
from raftctl.credentials.machine_folder import Machine, settings_of, with_tuning
from raftctl.runbook.lock import ClusterLock
from tests.messages import advised
from tests.raftctl.fake_cluster import REFUSED, log_id, problem

CRON = "trigger transfer-leader --preferred --yes"
TRANSFER = "/v1/trigger/transfer-leader"


@pytest.fixture
def cluster(cluster):
    cluster.nodes[3]["leader_priority"] = 10
    return cluster


def alarm(code):
    return {"alarms": [{"code": code, "detail": "because"}]}


def cut(cluster, source, target, probes=2):
    body = {"members": {str(target): {"error": {"code": "timed_out"}}}}
    cluster.answers("/v1/cluster", *(httpx.Response(200, json=body) for _ in range(probes)), method="GET", node=source)


FAULTS = {
    "full": lambda w: w.nodes[3].update(free_bytes=300_000),
    "without a link to a member": lambda w: cut(w, 3, 1),
    "without a link from a member": lambda w: cut(w, 1, 3),
}
UNFIT = {
    **FAULTS,
    "cut off from a follower": lambda w: cut(w, 2, 3),
    "drained": lambda w: w.nodes[3]["runtime_config"].update(enable_elect=False),
    "without heartbeats": lambda w: w.nodes[3]["runtime_config"].update(enable_heartbeat=False),
    "damaged": lambda w: w.nodes[3].update(alarm("state_damaged")),
    "out of service": lambda w: w.nodes[3].update(out_of_service="not verified"),
    "stalled lately": lambda w: w.nodes[3].update(stalled_recently=True),
    "slow to sync": lambda w: w.nodes[3].update(sync_ms=100.0),
    "slow to store": lambda w: w.nodes[1]["waiting_ms"].update({"3": 200}),
    "slow to apply": lambda w: w.nodes[3].update(committed=log_id(9000)),
    "silent": lambda w: w.target(3).update(last_ack_ms_ago=400.0),
    "lagging": lambda w: w.target(3).update(lag=9000),
    "cut off": lambda w: w.target(3).update(state="unreachable"),
    "recovering": lambda w: w.nodes[3].update(recovering={"until": log_id(100)}),
    "stopped": lambda w: w.nodes[3].update(state="shutdown"),
}


def test_cron_transfers_to_the_preferred_voter_once(cluster, raftctl):
    results = [raftctl(f"{CRON} -o json").data for _ in range(2)]
    assert [(one["leader"], one["changed"]) for one in results] == [(3, True), (3, False)]
    assert (cluster.leader, cluster.paths) == (3, [TRANSFER])


@pytest.mark.parametrize("fault", UNFIT)
def test_cron_skips_an_unfit_voter(cluster, raftctl, fault):
    UNFIT[fault](cluster)
    ended = raftctl(f"{CRON} -o json")
    assert (ended.data["changed"], cluster.mutations) == (False, [])
    assert "because node 3" in ended.out


def test_cron_takes_the_next_voter_that_outranks_the_leader(cluster, raftctl):
    cluster.nodes[2]["leader_priority"] = 5
    UNFIT["drained"](cluster)
    raftctl(CRON)
    assert cluster.leader == 2


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("line", ["trigger transfer-leader", "trigger elect --force", "drain 1"])
def test_a_handover_prefers_a_fit_voter_to_a_priority(cluster, raftctl, line, fault):
    FAULTS[fault](cluster)
    raftctl(f"{line} --yes --confirm demo")
    assert cluster.leader == 2


def test_a_handover_takes_the_lesser_fault_if_no_voter_is_fit(cluster, raftctl):
    FAULTS["full"](cluster)
    cut(cluster, 2, 1)
    raftctl("trigger transfer-leader --yes")
    assert cluster.leader == 2


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("line", ["transfer-leader --to 3", "elect --force --node 3"])
def test_a_named_target_only_gets_a_warning(cluster, raftctl, line, fault):
    FAULTS[fault](cluster)
    assert "target-fit" in raftctl(f"trigger {line} --yes --confirm demo").err
    assert cluster.leader == 3


@pytest.mark.parametrize("fault", FAULTS)
def test_doctor_names_the_fault_of_the_preferred_voter(cluster, raftctl, fault):
    FAULTS[fault](cluster)
    findings = raftctl("doctor -o json", code=None).data["findings"]
    [found] = [one for one in findings if one["rule"] == "preferred-leader"]
    assert "; node 3 has" in found["evidence"]


@pytest.mark.parametrize(("unreached", "leader"), [(2, 3), (3, 1)])
def test_a_member_that_nobody_reaches_is_the_only_unfit_one(cluster, raftctl, unreached, leader):
    for source in {1, 2, 3} - {unreached}:
        cut(cluster, source, unreached)
    raftctl(CRON)
    assert cluster.leader == leader


def test_a_voter_is_unfit_if_it_needs_the_vote_of_a_member_that_nobody_reaches(cluster, raftctl):
    cluster.voters, cluster.learners = [1, 3], [2]
    cluster.lead(1)
    for source in (2, 3):
        cut(cluster, source, 1)
    raftctl(CRON)
    assert cluster.leader == 1


@pytest.mark.parametrize("fault", [FAULTS["full"], UNFIT["slow to sync"]])
@pytest.mark.parametrize("verb", ["remove", "demote"])
def test_a_leader_that_leaves_the_voters_is_followed_by_a_fit_one(cluster, raftctl, verb, fault):
    fault(cluster)
    without_1 = {"voters": [2, 3], "retain": False}
    cluster.answers("/v1/membership/1", lambda _: cluster._membership_voters(cluster.leader, without_1), method="DELETE")
    raftctl(f"member {verb} 1 --yes --confirm demo")
    assert [body["to"] for _, _, path, body in cluster.mutations if path == TRANSFER] == [2]
    assert (cluster.mutations[-1][1], cluster.voters) == (2, [2, 3])


def test_a_leader_leaves_the_voters_although_the_transfer_fails(cluster, raftctl):
    FAULTS["full"](cluster)
    cluster.answers(TRANSFER, problem(504, "transfer_timed_out"))
    assert "not confirmed" in raftctl("member demote 1 --yes --confirm demo").err
    assert cluster.voters == [2, 3]


def test_one_lost_probe_is_no_broken_link(cluster, raftctl):
    cut(cluster, 3, 2, probes=1)
    raftctl(CRON)
    assert cluster.leader == 3


def test_an_equal_priority_moves_nothing(cluster, raftctl):
    cluster.nodes[1]["leader_priority"] = 10
    raftctl(CRON)
    assert TRANSFER not in cluster.paths


def test_the_priority_of_a_learner_moves_nothing(cluster, raftctl):
    cluster.voters, cluster.learners = [1, 2], [3]
    cluster.lead(1)
    raftctl(CRON)
    assert TRANSFER not in cluster.paths


def test_a_preferred_voter_that_is_down_is_no_error(cluster, raftctl):
    cluster.down[3] = REFUSED
    raftctl(CRON)
    assert TRANSFER not in cluster.paths


def test_cron_does_nothing_during_a_change_of_members(cluster, raftctl):
    cluster.nodes[1]["membership"]["committed"] = False
    raftctl(CRON)
    assert cluster.mutations == []


@pytest.mark.parametrize("expires_at", ["2999-01-01T00:00:00Z", "2001-01-01T00:00:00Z"], ids=["running", "interrupted"])
def test_cron_does_nothing_during_a_run(cluster, client, raftctl, expires_at):
    ClusterLock(client, "other", "rolling-restart").take()
    stage = {"cluster_id": "c" * 32, "what": "restart", "command": "raftctl rolling-restart", "goal": "", "nodes": [2]}
    cluster.rewrite_lock(expires_at=expires_at, stage=stage | {"titles": {"stop": "Stop node 2"}, "progress": {}})
    cluster.requests.clear()
    assert "Stop node 2" in " ".join(raftctl(CRON).err.split())
    assert cluster.mutations == []


def test_the_former_line_of_cron_deposes_no_leader_and_names_both_commands(cluster, raftctl):
    error = raftctl("trigger elect --yes -o json", code=2).error
    assert advised(error) == ["raftctl trigger elect -o json --yes --confirm demo", f"raftctl {CRON}"]
    assert cluster.mutations == []


def test_a_target_cannot_be_both_named_and_preferred(cluster, raftctl):
    raftctl(f"{CRON} --to 2", code=2)


def test_a_voter_that_becomes_unfit_during_the_question_does_not_take_over(cluster, raftctl, monkeypatch):
    person = SimpleNamespace(isatty=lambda: True, readline=lambda: UNFIT["drained"](cluster) or "y\n")
    monkeypatch.setattr("sys.stdin", person)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    raftctl("trigger transfer-leader --preferred", code=6)
    assert cluster.mutations == []


def test_a_failed_transfer_is_followed_by_no_campaign(cluster, raftctl):
    cluster.answers(TRANSFER, problem(504, "transfer_timed_out"))
    raftctl(CRON, code=7)
    assert cluster.paths == [TRANSFER]


@pytest.mark.slow
@pytest.mark.parametrize("code", ["transfer_in_progress", "precondition_failed"])
@pytest.mark.parametrize(("winner", "exit_code"), [(3, 0), (2, 6)])
def test_cron_succeeds_if_another_caller_has_made_the_same_transfer(cluster, raftctl, code, winner, exit_code):
    def overtaken(_request):
        cluster.lead(winner, 3)
        return problem(409, code)

    cluster.answers(TRANSFER, overtaken)
    raftctl(CRON, code=exit_code)


def test_cron_waits_for_the_transfer_of_another_caller(cluster, raftctl):
    def follows_for_one_more_poll(_request):
        reply = httpx.Response(200, json=cluster.nodes[3])
        cluster.lead(3, 3)
        return reply

    def overtaken(_request):
        cluster.answers("/v1/status", follows_for_one_more_poll, method="GET", node=3)
        return problem(409, "transfer_in_progress")

    cluster.answers(TRANSFER, overtaken)
    assert raftctl(f"{CRON} -o json").data["leader"] == 3


def test_a_failed_transfer_is_not_taken_for_that_of_another_caller(cluster, raftctl):
    cluster.answers(TRANSFER, lambda _request: cluster.lead(3, 3) or problem(409, "target_refused"))
    raftctl(CRON, code=5)


@pytest.mark.parametrize(("fault", "successor"), [(None, 3), ("drained", 2), ("slow to store", 2), ("stalled lately", 2)])
def test_a_transfer_without_a_target_favours_the_preferred_voter(cluster, raftctl, fault, successor):
    cluster.target(3)["lag"] = 5
    if fault:
        UNFIT[fault](cluster)
    raftctl("trigger transfer-leader --yes")
    assert cluster.leader == successor


def test_doctor_mentions_the_preferred_voter_and_does_not_fix_that(cluster, raftctl):
    cluster.settings = {node: {"settings": {"raft.leader_priority": 10 * (node == 3)}} for node in cluster.nodes}
    (finding,) = raftctl("doctor --fix --yes --confirm demo -o json").data["findings"]
    assert (finding["rule"], finding["fix"]) == ("preferred-leader", f"raftctl {CRON}")
    assert cluster.mutations == []


def test_doctor_says_why_the_preferred_voter_cannot_take_over(cluster, raftctl):
    UNFIT["stalled lately"](cluster)
    (finding,) = raftctl("doctor -o json").data["findings"]
    assert "stalled disk" in finding["evidence"]


@pytest.mark.parametrize("line", ["status", "status -o wide"])
def test_status_has_a_column_only_while_a_node_has_a_priority(cluster, raftctl, line):
    assert "PRIORITY" in raftctl(line).out
    cluster.nodes[3]["leader_priority"] = 0
    assert "PRIORITY" not in raftctl(line).out


def test_a_new_machine_does_not_inherit_a_priority(tmp_path):
    first = tmp_path / "demo-1"
    first.mkdir()
    text = settings_of("demo", Machine(1, "10.0.0.1", 9101, 7101))
    (first / "node.toml").write_text(f"{text}\n[raft]\nleader_priority = 10\nstall_timeout_ms = 5000\n")
    assert parse_settings(with_tuning("", [first])) == {"raft.stall_timeout_ms": 5000}
