"""doctor: each rule finds what it is for, names what fixes it, and is silent when all is well."""

from __future__ import annotations

import time
from unittest.mock import Mock

import httpx
import msgspec
import pytest

from raft_engine.common.settings.deployment import SHIPPED
from raft_engine.common.settings.token_lines import TokenLine
from raftctl.checks.diagnosis import Clock, DoctorInput
from raftctl.checks.doctor import examine
from raftctl.checks.doctor_node_rules import _if_moved
from raftctl.cluster.models import Address, Membership, NodeStatus
from raftctl.cluster.observation import NodeReport, Observation
from raftctl.commands.observe import doctor as command
from raftctl.runbook.journal import FORMAT, Journal
from tests.messages import advised, mentions
from tests.raftctl.fake_cluster import REFUSED, log_id, problem, url


@pytest.fixture(autouse=True)
def _at_once(monkeypatch):
    monkeypatch.setattr(command, "_POLL_AGAIN_S", 0.0)


def found(raftctl, code=10):
    return {one["rule"]: one for one in raftctl("doctor -o json", code=code).data["findings"]}


def test_a_cluster_that_is_well_has_no_findings_and_exits_with_0(cluster, raftctl):
    data = raftctl("doctor -o json").data
    assert (data["findings"], data["worst"]) == ([], None)
    assert {"quorum", "certificates", "settings", "disk"} <= {*data["rules"]}
    assert "no problems" in raftctl("doctor").out
    assert [] == cluster.mutations


def test_all_rules_are_listed_when_asked_for(cluster, raftctl):
    assert "ok    quorum" in raftctl("doctor -o wide").out


def test_the_passed_rules_do_not_push_the_fixes_off_the_screen(cluster, raftctl):
    cluster.down[3] = REFUSED
    shown = raftctl("doctor -o wide", code=10).out
    assert shown.rindex("\nok  ") < shown.index("fix: ")


@pytest.mark.parametrize(("cause", "severity"), [("a deploy", "info"), ("a rollback", "warn"), ("a member is down", "warn")])
def test_attributes_that_are_set_aside_are_named_but_fail_no_ordinary_deploy(cluster, raftctl, cause, severity):
    cluster.nodes[2]["set_aside"] = {
        "attributes": ["calls"],
        "prepared": cause == "a rollback",
        "detail": "calls is missing",
    }
    if cause == "a member is down":
        cluster.nodes[3]["state"] = "shutdown"
    finding = found(raftctl, code=0 if severity == "info" else 10)["set-aside"]
    assert (severity, "calls is missing") == (finding["severity"], finding["evidence"])


def four_voters(cluster):
    cluster.voters = [1, 2, 3, 4]
    cluster.nodes[4] = cluster._status(4)
    cluster.lead(1)


def two_leaders(cluster):
    cluster.nodes[3] |= {"state": "leader", "term": 1, "leader": 3}


def joint(cluster):
    for status in cluster.nodes.values():
        status["membership"] = {**status["membership"], "configs": [[1, 2, 3], [1, 2]], "committed": False}


def blank(cluster, node=3):
    cluster.nodes[node].update(incarnation="f" * 32, bootstrap_state="blank")
    cluster.nodes[node]["membership"] = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": False}


CASES = {
    "timers": (
        lambda c: c.nodes[2]["runtime_config"].update(enable_tick=False),
        "runtime-config set enable_tick=on --node 2",
    ),
    "armed": (
        lambda c: c.target(3).update(revert_armed=True, revert_armed_ms_left=9000),
        "trigger allow-next-revert --to 3 --no-allow",
    ),
    "recovering": (lambda c: c.nodes[3].update(recovering={"until": log_id(90), "reason": "wiped"}), "health --wait"),
    "engine": (lambda c: c.nodes[3].update(state="shutdown"), "raftctl member start 3"),
    "alarms": (
        lambda c: c.nodes[1].update(alarms=[{"code": "x", "detail": "d", "hint": "raftctl y", "node": 3}]),
        "raftctl y",
    ),
    "lag": (lambda c: c.target(3).update(lag=100_000), "gets a snapshot"),
    "needs-snapshot": (
        lambda c: (c.nodes[1].update(purged=log_id(50)), c.target(3).update(matching=log_id(10))),
        "gets a snapshot",
    ),
    "applying": (lambda c: c.nodes[2].update(committed=log_id(90_000)), "raftctl top"),
    "disk": (lambda c: c.nodes[2].update(free_bytes=10**8, kv={"keys": 1, "bytes": 10**8}), "--upto snapshot --node 2"),
    "life": (blank, "rejoin-node 3"),
    "stale-leader": (two_leaders, "watch --node 3"),
    "config-settled": (joint, "finishes the change"),
    "answers": (lambda c: c.down.update({3: REFUSED}), "start its process"),
    "tolerance": (lambda c: c.down.update({3: REFUSED}), "bring back node 3"),
    "strangers": (lambda c: c.nodes[1]["membership"].update(configs=[[1, 2]]), "member add 3="),
}
HARMLESS = {
    "odd-voters": (four_voters, "raftctl member demote 4"),
    "endpoints": (lambda c: c.add_learner(), "raftctl context refresh -c demo"),
    "snapshots": (lambda c: c.nodes[2].update(last_log=log_id(200_000)), "snapshot --node 2"),
    "versions": (lambda c: c.nodes[2].update(version="0.9.0"), "install one version"),
}


@pytest.mark.parametrize("rule", sorted(CASES))
def test_each_problem_is_found_with_its_fix_and_exits_with_10(cluster, raftctl, rule):
    prepare, fix = CASES[rule]
    prepare(cluster)
    assert fix in found(raftctl)[rule]["fix"]
    assert fix in raftctl("doctor", code=10).out
    assert [] == cluster.mutations


@pytest.mark.parametrize("is_local", [True, False])
@pytest.mark.parametrize("line", ["status", "rejoin-node 3 --yes", "kv get greeting", "kv put greeting hello"])
def test_a_stopped_local_cluster_is_started_by_dev_up(cluster, raftctl, line, is_local):
    if is_local:
        raftctl.config.write_text(raftctl.config.read_text("utf-8") + 'sandbox = "dev"\n', "utf-8")
    cluster.down.update(dict.fromkeys(cluster.nodes, REFUSED))
    assert is_local is ("raftctl dev up" in raftctl(line, code=4).err)


def test_a_silent_endpoint_is_named_once(cluster, raftctl):
    cluster.down.update(dict.fromkeys(cluster.nodes, REFUSED))
    lines = [line for line in raftctl("doctor", code=None).out.splitlines() if "connection refused" in line]
    assert {1} == {line.count("http://") for line in lines}


def test_dev_start_is_advised_through_one_endpoint_of_a_local_cluster(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text("utf-8") + 'sandbox = "dev"\n', "utf-8")
    cluster.down[3] = REFUSED
    assert "raftctl dev start 3" in raftctl(f"doctor -c demo -e {url(1)}", code=10).out


@pytest.mark.parametrize("is_local", [True, False])
def test_a_stopped_node_of_dev_up_is_started_by_dev_start(cluster, raftctl, is_local):
    if is_local:
        raftctl.config.write_text(raftctl.config.read_text("utf-8") + 'sandbox = "dev"\n', "utf-8")
    cluster.down[3] = REFUSED
    assert is_local is ("raftctl dev start 3" in advised(found(raftctl)["answers"], "fix"))
    assert is_local is not ("ITS-ADDRESS" in found(raftctl)["answers"]["fix"])


@pytest.mark.parametrize("rule", sorted(HARMLESS))
def test_what_is_only_worth_knowing_exits_with_0(cluster, raftctl, rule):
    prepare, fix = HARMLESS[rule]
    prepare(cluster)
    one = found(raftctl, code=0)[rule]
    assert ("info", True) == (one["severity"], fix in one["fix"])


@pytest.mark.slow
def test_a_log_that_a_snapshot_covers_and_that_was_not_purged_is_reported(cluster, raftctl):
    cluster.nodes[2] |= {"snapshot": log_id(2_000_000), "last_log": log_id(2_000_000)}
    assert "purge-log --upto 2000000 --node 2" in found(raftctl, code=0)["snapshots"]["fix"]


def test_a_node_unknown_to_a_new_leader_is_not_reported_as_lacking_entries(cluster, raftctl):
    cluster.nodes[1]["purged"] = log_id(50)
    cluster.target(3)["matching"] = None
    raftctl("doctor")


@pytest.mark.parametrize("state", ["snapshot", "reverted"])
def test_a_node_that_does_not_simply_follow_is_reported(cluster, raftctl, state):
    cluster.target(3).update(state=state, snapshot_sent_bytes=512, snapshot_size_bytes=2048)
    words = {"snapshot": "512 B of 2.0 KiB", "reverted": "lost entries that it had acknowledged"}
    assert words[state] in found(raftctl, code=None)["lag"]["evidence"]


def test_a_directory_that_was_taken_away_is_put_back_or_given_up(cluster, raftctl):
    cluster.nodes[3].update(state="shutdown", fatal="whatever it says", fatal_code="directory_gone")
    fix = found(raftctl, code=None)["engine"]["fix"]
    assert "restore the data directory of node 3" in fix
    assert fix.endswith("raftctl rejoin-node 3")


def test_findings_are_folded_between_words_on_a_narrow_terminal_and_commands_are_whole(cluster, raftctl, monkeypatch):
    cluster.target(3).update(state="reverted")
    words = raftctl("doctor", code=None).out.split()
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "60")
    monkeypatch.setenv("NO_COLOR", "1")
    shown = raftctl("doctor", code=None).out
    assert words == shown.split()
    assert max(map(len, shown.splitlines())) <= 60
    assert " raftctl rejoin-node 3\n" in shown


def test_a_node_that_hangs_is_to_be_restarted(cluster, raftctl):
    cluster.down[3] = httpx.ReadTimeout("paused")
    one = found(raftctl, code=None)["answers"]
    assert one["evidence"].endswith("no answer in 1 s")
    assert "restart it if it hangs" in one["fix"]


def test_a_voter_that_came_back_with_less_is_sent_to_begin_afresh(cluster, raftctl):
    cluster.target(3).update(state="reverted")
    assert found(raftctl, code=None)["lag"]["fix"] == "raftctl rejoin-node 3"


def test_without_a_leader_the_node_that_could_win_is_named_and_it_exits_with_11(cluster, raftctl):
    cluster.lead(None)
    cluster.nodes[1]["last_log"] = log_id(90)
    one = found(raftctl, code=11)["leader"]
    assert "raftctl trigger elect --node 2" == one["fix"]


MOVED = {"raft": "127.0.0.1:9242", "management": "http://127.0.0.1:9102"}


def cut_off(cluster, node=2):
    cluster.target(node).update(state="unreachable", lag=3)


def test_a_node_that_its_leader_does_not_reach_is_named_with_the_address_that_is_dialed(cluster, raftctl):
    cut_off(cluster)
    one = found(raftctl)["links"]
    assert (one["severity"], one["node"]) == ("bad", 2)
    assert mentions(one["evidence"], "cannot reach", "127.0.0.1:9202")
    assert mentions(one["fix"], "link", "node 1", "127.0.0.1:9202")


def test_a_node_that_listens_elsewhere_is_named_with_both_addresses_and_both_ways_out(cluster, raftctl):
    cut_off(cluster)
    cluster.nodes[2]["advertised"] = MOVED
    one = found(raftctl)["links"]
    assert mentions(one["evidence"], "127.0.0.1:9202", "127.0.0.1:9242")
    assert mentions(one["fix"], "[listen] raft", "127.0.0.1:9202", "node.toml")
    assert one["fix"].endswith("raftctl member set-address 2=127.0.0.1:9242,http://127.0.0.1:9102")


def test_a_service_that_listens_elsewhere_is_corrected_through_its_directory(cluster, raftctl):
    cut_off(cluster)
    cluster.nodes[2].update(advertised=MOVED, deployment=msgspec.to_builtins(SHIPPED))
    assert mentions(found(raftctl)["links"]["fix"], "127.0.0.1:9202", "raftctl cluster apply")


def test_leader_that_listens_elsewhere_is_named(cluster, raftctl):
    cluster.lead(2)
    cluster.nodes[2]["advertised"] = MOVED
    assert found(raftctl, code=0)["links"]["fix"].endswith("member set-address 2=127.0.0.1:9242,http://127.0.0.1:9102")


def test_node_that_missed_the_move_of_its_leader_is_told_of_it(cluster, raftctl):
    cut_off(cluster)
    cluster.nodes[2]["membership"]["nodes"]["1"]["raft"] = "127.0.0.1:9241"
    fix = found(raftctl)["links"]["fix"]
    assert fix.startswith(
        "stop node 2, then run on its machine: raft-engine set-address --config node.toml 1=127.0.0.1:9201,"
    )


def test_a_node_that_its_leader_does_not_reach_is_not_counted_as_up(cluster, raftctl):
    cut_off(cluster)
    one = found(raftctl)["tolerance"]
    assert mentions(one["evidence"], "2 of 3", "node 2", "not reachable")
    assert mentions(one["fix"], "findings", "node 2")


def test_a_link_that_is_back_at_the_second_poll_is_no_problem(cluster, raftctl):
    rows = cluster.nodes[1]["replication"]
    before = cluster.nodes[1] | {"replication": rows | {"2": rows["2"] | {"state": "unreachable"}}}
    cluster.answers("/v1/status", httpx.Response(200, json=before), method="GET", node=1)
    assert {} == found(raftctl, code=0)


def test_a_node_that_answers_no_request_is_not_reported_as_a_lost_link(cluster, raftctl):
    cut_off(cluster)
    cluster.down[2] = REFUSED
    assert "links" not in found(raftctl)


@pytest.mark.parametrize("raft", ["127.0.0.1:9202", "localhost:9202", "127.0.0.1:9242"])
def test_an_address_of_its_own_is_no_trouble_while_its_leader_reaches_it(cluster, raftctl, raft):
    cluster.nodes[2]["advertised"] = MOVED | {"raft": raft}
    assert {} == found(raftctl, code=0)


def test_without_a_leader_an_election_that_needs_a_node_that_moved_is_not_proposed(cluster, raftctl):
    cluster.lead(None)
    cluster.down[1] = REFUSED
    cluster.nodes[2].update(advertised=MOVED, last_log=log_id(90))
    rules = found(raftctl, code=11)
    assert mentions(rules["leader"]["evidence"], "node 3", "only if", "node 2")
    assert "elect" not in rules["leader"]["fix"]
    assert mentions(rules["links"]["evidence"], "peers", "127.0.0.1:9202")


def test_a_node_that_moved_reaches_the_others_itself(cluster, raftctl):
    cluster.lead(None)
    cluster.down[1] = REFUSED
    cluster.nodes[2]["advertised"] = MOVED
    assert "raftctl trigger elect --node 2" == found(raftctl, code=11)["leader"]["fix"]


@pytest.mark.parametrize(("raft", "moved"), [("localhost:9202", False), ("127.0.0.9:9202", True), ("localhost:9242", True)])
def test_a_name_may_be_the_number_that_peers_use(cluster, raftctl, raft, moved):
    cluster.lead(None)
    cluster.nodes[2]["advertised"] = MOVED | {"raft": raft}
    assert moved is ("links" in found(raftctl, code=11))


@pytest.mark.parametrize("code", ["copied_directory", "displaced", "older_copy"])
def test_a_node_that_takes_no_part_is_not_counted(cluster, raftctl, code):
    cluster.lead(None)
    cluster.down[2] = REFUSED
    cluster.nodes[3]["alarms"] = [{"code": code, "detail": "takes no part", "hint": "start node 2", "node": 3}]
    rules = found(raftctl, code=11)
    assert mentions(rules["quorum"]["evidence"], "1 of 3", "node 3", "excluded", "impossible")
    assert rules["quorum"]["fix"].startswith("start node 2")
    assert "no node could win" in rules["leader"]["evidence"]


def test_for_a_superseded_cluster_the_only_advice_is_to_join_the_new_one(cluster, raftctl):
    """Its other addresses belong to live nodes of the new cluster, whose directories must stay
    where they are.
    """
    cluster.down.update({1: REFUSED, 2: REFUSED})
    fix = "raft-engine new-cluster --config node.toml --join 3f"
    cluster.nodes[3].update(alarms=[{"code": "superseded", "detail": "d", "hint": fix, "node": 3}], leader=None)
    assert [("alarms", fix)] == [(rule, finding["fix"]) for rule, finding in found(raftctl, code=None).items()]


def test_without_a_quorum_it_exits_with_11(cluster, raftctl):
    cluster.lead(None)
    cluster.down |= {2: REFUSED, 3: REFUSED}
    rules = found(raftctl, code=11)
    assert rules["quorum"]["fix"].startswith("start nodes 2 and 3 ")
    assert "no node could win" in rules["leader"]["evidence"]


def test_without_a_quorum_the_advice_is_to_put_lost_directories_back(cluster, raftctl):
    cluster.lead(None)
    for node in (2, 3):
        blank(cluster, node)
    findings = raftctl("doctor -o json", code=11).data["findings"]
    assert not any("rejoin-node" in one["fix"] or "start node" in one["fix"] for one in findings)
    (quorum,) = [one["fix"] for one in findings if one["rule"] == "quorum"]
    assert quorum.startswith("restore the data directory of node 2 or 3 as it was when the node stopped")


def test_a_directory_that_was_taken_away_is_not_given_up_without_a_quorum(cluster, raftctl):
    cluster.nodes[3].update(state="shutdown", fatal="whatever it says", fatal_code="directory_gone")
    cluster.down[2] = REFUSED
    fixes = [one["fix"] for one in raftctl("doctor -o json", code=11).data["findings"]]
    assert any("restore the data directory of node 3" in fix for fix in fixes)
    assert not any("rejoin-node" in fix for fix in fixes)


@pytest.mark.parametrize("more", [{"state": "shutdown", "fatal": "ENOSPC"}, {"snapshot": None}, {"purged": log_id(50)}])
def test_on_a_full_disk_no_purge_is_offered_that_would_be_refused(cluster, raftctl, more):
    cluster.nodes[2].update(free_bytes=10**6, **more)
    fix = found(raftctl)["disk"]["fix"]
    assert fix.startswith("free disk space")
    assert "enlarge" in fix
    assert "purge-log" not in fix


def test_without_an_answer_it_exits_with_4(cluster, raftctl):
    cluster.down |= dict.fromkeys((1, 2, 3), REFUSED)
    assert "answers" in found(raftctl, code=4)


def test_without_permission_the_hint_is_to_give_a_token_and_it_exits_with_12(cluster, raftctl):
    for node in (1, 2, 3):
        cluster.answers("/v1/status", *[problem(401, "unauthorized")] * 2, method="GET", node=node)
    assert "--token-file" in found(raftctl, code=12)["answers"]["fix"]


def test_an_emptied_member_is_only_told_to_rejoin(cluster, raftctl):
    blank(cluster)
    cluster.nodes[3]["alarms"] = [{"code": "not_added", "detail": "empty", "hint": "raftctl member add 3=a,b", "node": 3}]
    cluster.target(3).update(lag=100_000, matching=None, last_ack_ms_ago=None)
    rules = found(raftctl)
    assert "rejoin-node 3" in rules["life"]["fix"]
    assert not {"alarms", "lag"} & rules.keys()


def test_a_lagging_node_that_never_answered_has_no_last_contact(cluster, raftctl):
    cluster.target(3).update(lag=100_000, matching=None, last_ack_ms_ago=None)
    assert found(raftctl)["lag"]["evidence"].endswith("no contact yet")


def test_a_new_incarnation_that_is_still_a_learner_is_waited_for(cluster, raftctl):
    for status in cluster.nodes.values():
        named = status["membership"]["incarnations"] | {"3": ["3" * 32, "f" * 32]}
        status["membership"] = status["membership"] | {"learners": [3], "incarnations": named}
    cluster.nodes[3]["incarnation"] = "f" * 32
    rules = found(raftctl)
    assert "not vote" in rules["recovering"]["evidence"]
    assert mentions(rules["tolerance"]["evidence"], "2 of 3", "node 3", "not admitted")


def test_what_an_operator_has_allowed_does_not_degrade_the_cluster(cluster, raftctl):
    """On three machines without TLS, nothing else would end it."""
    detail = "listen.raft (10.0.0.1:7101) can be reached from other machines, without encryption"
    for node, status in cluster.nodes.items():
        status["alarms"] = [{"code": "insecure_plaintext", "detail": detail, "hint": "h", "node": node}]
    assert "info" == found(raftctl, code=0)["alarms"]["severity"]
    raftctl("health --wait")


def test_the_worst_comes_first(cluster, raftctl):
    four_voters(cluster)
    cluster.nodes[2]["runtime_config"]["enable_elect"] = False
    cluster.down[4] = REFUSED
    severities = [one["severity"] for one in raftctl("doctor -o json", code=10).data["findings"]]
    assert severities == sorted(severities, key=["bad", "warn", "info"].index)


def test_a_term_that_rises_between_two_polls_is_found(cluster, raftctl):
    later = httpx.Response(200, json=cluster.nodes[1] | {"term": 3})
    now = httpx.Response(200, json=cluster.nodes[1])
    cluster.answers("/v1/status", now, later, method="GET", node=1)
    assert "from 2 to 3" in found(raftctl)["term-churn"]["evidence"]


def test_a_membership_change_that_is_over_at_the_second_poll_is_not_stuck(cluster, raftctl):
    moving = {**cluster.nodes[1], "membership": {**cluster.nodes[1]["membership"], "committed": False}}
    cluster.answers("/v1/status", httpx.Response(200, json=moving), method="GET", node=1)
    assert {} == found(raftctl, code=0)


def test_a_token_that_others_can_read_is_found(cluster, raftctl, tmp_path):
    token = tmp_path / "token"
    token.write_text("secret")
    token.chmod(0o644)
    result = raftctl("doctor -o json", "--token-file", str(token), code=10)
    assert f"chmod 600 {token}" == result.data["findings"][0]["fix"]
    token.chmod(0o600)
    raftctl("doctor", "--token-file", str(token))


def unfinished_rejoin(*events):
    journal = Journal.begin("rejoin-node-3")
    journal.write("run_begun", journal=FORMAT, command="rejoin-node", cluster="demo", params={}, node=3)
    for event in events:
        journal.write(event, step="catch-up")
    journal.close()
    return journal.run_id


def test_a_runbook_that_did_not_end_is_found(cluster, raftctl):
    run_id = unfinished_rejoin()
    assert f"raftctl runs resume {run_id}" in advised(found(raftctl)["unfinished-runs"], "fix")


def test_a_permission_that_a_rejoin_needs_is_not_to_be_taken_from_it(cluster, raftctl):
    cluster.target(3).update(revert_armed=True)
    assert mentions(found(raftctl)["armed"]["fix"], "unless", "rejoin")
    cluster.nodes[3]["recovering"] = {"until": log_id(90), "reason": "wiped"}
    assert "afterwards: raftctl trigger allow-next-revert --to 3 --no-allow" in found(raftctl)["armed"]["fix"]
    run_id = unfinished_rejoin()
    resume, abort = f"raftctl runs resume {run_id}", f"raftctl runs abort {run_id}"
    assert advised(found(raftctl)["armed"], "fix") == [resume, abort]


@pytest.mark.parametrize("events", [["no_way_back"], ["undoing"], ["undoing", "no_way_back"]])
def test_no_abort_is_offered_for_a_run_that_has_only_one_direction(cluster, raftctl, events):
    run_id = unfinished_rejoin(*events)
    finding = found(raftctl)["unfinished-runs"]
    assert advised(finding, "fix") == [f"raftctl runs resume {run_id}"]
    assert ("rollback" in finding["fix"]) == (events[-1] == "undoing")


def test_a_stopped_engine_is_not_asked_whether_members_are_being_changed(cluster, raftctl):
    blank_membership = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": True}
    cluster.nodes[3].update(state="shutdown", membership=blank_membership)
    assert "config-settled" not in found(raftctl)


def test_an_empty_directory_is_reported_once(cluster, raftctl):
    blank(cluster)
    cluster.nodes[1].update(alarms=[{"code": "node_reverted", "detail": "came back empty", "hint": "h", "node": 3}])
    cluster.nodes[3].update(alarms=[{"code": "not_admitted", "detail": "is blank", "hint": "h", "node": 3}])
    cluster.target(3).update(state="reverted")
    about_it = {rule for rule, one in found(raftctl).items() if one["node"] == 3}
    assert about_it == {"life"}
    assert "config-settled" not in found(raftctl)


# -- clocks and places, without a cluster ----------------------------------------------------------


def facts(**more):
    address = Address(raft="a:1", management="http://127.0.0.1:9101")
    membership = Membership(configs=((1,),), nodes={1: address}, incarnations={1: ("a",)})
    status = NodeStatus(cluster="demo", node_id=1, incarnation="a", state="leader", leader=1, membership=membership)
    observed = Observation(nodes=(NodeReport(node_id=1, management=address.management, status=status),))
    return DoctorInput(before=observed, now=observed, **more)


def clock_findings(clocks):
    return [one.evidence for one in examine(facts(clocks=clocks)).found if one.rule == "clocks"]


def test_a_clock_is_wrong_only_when_the_cut_off_second_cannot_explain_it():
    assert [] == clock_findings({1: Clock(-0.9, 0.1), 2: Clock(1.9, 3.0)})
    (ahead,) = clock_findings({1: Clock(7.0, 8.0), 2: Clock(-0.5, 0.5)})
    assert mentions(ahead, " 7 s ahead", "this machine")
    (behind,) = clock_findings({1: Clock(-6.0, -5.0)})
    assert mentions(behind, " 5 s behind", "this machine")


def test_when_all_clocks_are_off_alike_it_is_this_machines():
    (one,) = clock_findings({1: Clock(60.0, 61.0), 2: Clock(61.2, 62.2)})
    assert mentions(one, "this machine", " 60 s behind", "all nodes")


def test_a_replys_date_is_compared_with_the_time_around_it(cluster, raftctl):
    late = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(time.time() - 100))
    cluster.answers("/livez", httpx.Response(200, headers={"date": late}), method="GET", node=2)
    assert found(raftctl)["clocks"]["node"] == 2


def test_what_a_node_says_is_no_part_of_a_command_that_is_to_be_copied():
    observed = facts().now
    status = observed.statuses[0]
    bad = Address(raft="a:1", management="http://x/;rm -rf ~")
    other = msgspec.structs.replace(status, node_id=2, state="follower", advertised=bad, membership=Membership())
    row = NodeReport(node_id=2, management="http://127.0.0.1:9102", status=other)
    found = examine(DoctorInput(before=observed, now=Observation(nodes=(*observed.nodes, row)))).found
    (fix,) = [str(one.fix) for one in found if one.rule == "strangers"]
    assert fix.endswith("raftctl member add '2=a:1,http://x/;rm -rf ~' --voter")


def test_plain_http_to_another_machine_is_found():
    for far in ("http://10.0.0.1:9101", "http://127.example:9101", "http://localhost.example:9101"):
        assert "plaintext" in {one.rule for one in examine(facts(endpoints=(far,))).found}
    for near in ("http://127.0.0.1:1", "http://localhost:1", "http://[::1]:1", "https://10.0.0.1:9101"):
        assert "plaintext" not in {one.rule for one in examine(facts(endpoints=(near,))).found}


@pytest.mark.parametrize("command", ["doctor", "health"])
def test_nodes_are_not_reported_as_silent_to_a_caller_without_a_token(cluster, raftctl, command):
    for node in (1, 2, 3):
        cluster.answers("/v1/status", *[problem(401, "unauthorized")] * 2, method="GET", node=node)
    assert "denies access" in raftctl(command, code=None).out


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_node_that_may_have_moved_is_looked_for_with_its_own_scheme(scheme):
    node, other = (Mock(management=f"{scheme}://n{number}:9101") for number in (1, 2))
    assert f"raftctl -e {scheme}://ITS-ADDRESS:9101 -e {other.management} doctor" in _if_moved(
        Mock(now=Mock(nodes=[other]), context=None), node
    )


def test_a_node_that_has_yet_to_learn_of_a_finished_change_is_no_stuck_change(cluster, raftctl):
    cluster.nodes[3]["membership"] = {**cluster.membership(), "log_id": None}
    assert "membership change" not in raftctl("doctor", code=None).out


def test_a_run_that_is_at_work_is_not_unfinished(cluster, raftctl):
    journal = Journal.begin("drain-3")
    journal.write("began", cluster="demo", runbook="drain")
    assert "is unfinished" not in raftctl("doctor").out
    journal.close()
    assert "is unfinished" in raftctl("doctor", code=10).out


ADMIN, SHOP = {"role": "admin", "name": "ann"}, {"role": "write", "name": "shop"}


def test_a_node_that_lacks_a_token_is_named(cluster, raftctl):
    cluster.settings = {1: {"clients": [ADMIN, SHOP]}, 2: {"clients": [ADMIN]}, 3: {"clients": [SHOP, ADMIN]}}
    [one] = found(raftctl).values()
    assert one["evidence"].startswith("node 2 does not accept shop (write)")


@pytest.mark.parametrize("on_node_3", [[ADMIN, SHOP], [SHOP]])
def test_a_revocation_that_missed_a_node_names_that_node(cluster, raftctl, monkeypatch, tmp_path, on_node_3):
    (tmp_path / "tokens").write_text(f"{TokenLine('admin', 'ann', bytes(32))}\n")
    monkeypatch.setattr(command, "_own_folder", lambda _session: tmp_path)
    monkeypatch.setattr(command, "_uses_admins_tokens", lambda *_: {1: True, 2: True, 3: False})
    cluster.settings = {1: {"clients": [ADMIN]}, 2: {"clients": [ADMIN]}, 3: {"clients": on_node_3}}
    evidence = found(raftctl)["tokens"]["evidence"]
    assert evidence.startswith("the tokens on node 3 differ")
    assert evidence.endswith(", and still include shop")


def test_nodes_without_an_admin_are_a_warning(cluster, raftctl):
    cluster.settings = {node: {"clients": [SHOP]} for node in cluster.nodes}
    assert mentions(found(raftctl)["admin"]["evidence"], "nodes 1, 2 and 3", "admin")


@pytest.mark.parametrize(("name", "code"), [("raft.heartbeat_interval_ms", 0), ("kv.forward_writes", 0), ("tls.refuse", 10)])
def test_settings_that_differ_are_named(cluster, raftctl, name, code):
    cluster.settings = {node: {"settings": {name: node // 3, "node_id": node}} for node in cluster.nodes}
    [one] = raftctl("doctor -o json", code=code).data["findings"]
    assert one["evidence"] == f"{name} differs: 0 on nodes 1 and 2; 1 on node 3"


def test_a_default_that_an_upgrade_changes_is_no_difference(cluster, raftctl):
    cluster.settings = {node: {"settings": {"kv.forward_writes": node == 3}} for node in cluster.nodes}
    cluster.nodes[1]["version"] = cluster.nodes[2]["version"] = "0.9.0"
    assert [one["rule"] for one in raftctl("doctor -o json").data["findings"]] == ["versions"]


def test_a_change_of_voters_is_not_advised_as_workable_without_a_quorum(cluster, raftctl):
    four_voters(cluster)
    cluster.down |= {2: REFUSED, 3: REFUSED}
    (odd,) = (one for one in raftctl("doctor -o json", code=11).data["findings"] if one["rule"] == "odd-voters")
    assert "would be refused now" in odd["fix"]


def test_a_setting_that_forbids_elections_is_no_drain(cluster, raftctl):
    cluster.nodes[3]["runtime_config"]["enable_elect"] = False
    cluster.settings[3] = {"settings": {"raft.enable_elect": False}}
    assert found(raftctl, code=0)["timers"]["fix_commands"] == [["raftctl", "rolling-restart", "--only", "3"]]


def test_an_earlier_incarnation_is_not_told_to_join_as_a_new_member(cluster, raftctl):
    for status in cluster.nodes.values():
        status["membership"]["incarnations"] = {"3": ["f" * 32]}
    cluster.nodes[3]["alarms"] = [{"code": "removed", "hint": "raftctl member add HOST", "node": 3}]
    assert "member add" not in raftctl("doctor", code=10).out


@pytest.mark.parametrize(("option", "has_others"), [("", False), ("-o wide", True)])
def test_a_terminal_gets_the_likely_fix(cluster, screen, option, has_others):
    cluster.down[3] = REFUSED
    shown = screen(f"doctor {option}")[1]
    assert "start its process" in shown
    assert ("replace-node" in shown, "-o wide" in shown) == (has_others, not has_others)
