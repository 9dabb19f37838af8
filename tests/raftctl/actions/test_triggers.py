"""The six triggers: what is sent, what is asked first, what is believed, and the exit code."""

from __future__ import annotations

import io
import re

import httpx
import pytest

from tests.messages import advised, mentions
from tests.raftctl.fake_cluster import log_id, problem, url

LINES = {
    "elect": "elect --node 2 --no-pre-vote --yes --confirm demo",
    "heartbeat": "heartbeat",
    "snapshot": "snapshot",
    "purge-log": "purge-log --upto 40 --yes",
    "transfer-leader": "transfer-leader --to 2 --yes",
    "allow-next-revert": "allow-next-revert --to 3 --yes --confirm demo",
}
SENT = {
    "elect": (2, {"pre_vote": False}),
    "heartbeat": (1, {}),
    "snapshot": (1, {}),
    "purge-log": (1, {"upto": 40, "strict": False}),
    "transfer-leader": (1, {"to": 2}),
    "allow-next-revert": (1, {"to": 3, "allow": True, "ttl_ms": 600000}),
}
ALL = sorted(LINES)


class Terminal(io.StringIO):
    """What a person types."""

    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("name", ["elect", "purge-log", "transfer-leader", "allow-next-revert"])
def test_a_dangerous_trigger_says_on_what_its_plan_rests(cluster, raftctl, name):
    raftctl(LINES[name])
    assert {"term": 2, "leader": 1} == cluster.mutations[0][3]["expect"]


@pytest.mark.parametrize("name", ALL)
def test_what_was_seen_is_one_json_document_and_nothing_else(cluster, raftctl, name):
    result = raftctl(LINES[name] + " -o json")
    assert (result.document["schema"], result.data["observed"], result.err) == ("raftctl/v1", True, "")


@pytest.mark.slow
@pytest.mark.parametrize("name", ALL)
def test_what_is_accepted_and_never_seen_exits_with_7(cluster, raftctl, clock, name):
    cluster.answers(f"/v1/trigger/{name}", cluster.accepted(1, name))
    if name == "heartbeat":
        for target in (2, 3):
            cluster.target(target)["last_ack_ms_ago"] = None
    if name == "snapshot":
        cluster.nodes[1]["snapshot"] = None
    if name == "purge-log":
        cluster.nodes[1]["snapshot"] = log_id(100)
    error = raftctl(LINES[name] + " --timeout 9s -o json", code=7).error
    assert (error["code"], error["exit_code"]) == ("not_observed", 7)


@pytest.mark.slow
@pytest.mark.parametrize(("options", "code"), [("", 0), ("--timeout 30s", 7)])
def test_a_snapshot_is_awaited_as_long_as_it_is_built_unless_a_time_is_named(cluster, raftctl, clock, options, code):
    cluster.answers("/v1/trigger/snapshot", cluster.accepted(1, "snapshot"))

    def builds(_request):
        cluster.nodes[1]["building_snapshot"] = clock.now < 1500
        cluster.nodes[1]["snapshot"] = log_id(50 if clock.now < 1500 else 100)
        clock.sleep(10)
        return httpx.Response(200, json=cluster.nodes[1])

    cluster.answers("/v1/status", *[builds] * 100, method="GET", node=1)
    raftctl(f"snapshot {options}", code=code)


@pytest.mark.parametrize("status", [None, 502])
@pytest.mark.parametrize("name", ["elect", "snapshot", "transfer-leader", "allow-next-revert"])
def test_after_a_lost_reply_the_cluster_is_checked_and_the_request_never_repeated(cluster, raftctl, name, status):
    """`status`: of a page that something on the way gives instead."""

    def done_and_lost(request: httpx.Request) -> httpx.Response:
        cluster._act(SENT[name][0], f"/v1/trigger/{name}", {**SENT[name][1]})
        if status is not None:
            return httpx.Response(status, html="<html>Bad Gateway</html>")
        raise httpx.ReadError("connection reset", request=request)

    cluster.answers(f"/v1/trigger/{name}", done_and_lost)
    raftctl(LINES[name])
    assert [f"/v1/trigger/{name}"] == cluster.paths


def test_the_same_refusal_of_all_nodes_is_shown_once(cluster, raftctl):
    for node in (1, 2, 3):
        cluster.answers("/v1/status", *[problem(401, "unauthorized") for _ in range(2)], method="GET", node=node)
    assert ";" not in raftctl("heartbeat -o json", code=12).error["message"]


@pytest.mark.parametrize(
    ("status", "code", "exit_code"),
    [
        (400, "malformed", 2),
        (401, "unauthorized", 12),
        (403, "forbidden", 12),
        (404, "node_not_found", 13),
        (409, "target_unreachable", 5),
        (409, "recovering", 5),
        (412, "precondition_failed", 6),
        (503, "no_leader", 11),
        (503, "no_quorum", 11),
        (503, "overloaded", 4),
        (500, "fatal", 10),
        (500, "internal", 1),
        (409, "something_of_a_later_version", 5),
        (503, "another_of_those", 4),
    ],
)
def test_a_problem_has_its_exit_code_and_keeps_its_words(cluster, raftctl, status, code, exit_code):
    cluster.answers("/v1/trigger/heartbeat", problem(status, code, "told by the node", hint="do this"))
    error = raftctl("heartbeat -o json", code=exit_code).error
    assert (error["code"], error["message"], error["hint"]) == (code, "told by the node", "do this")


def test_a_421_is_followed_once_to_the_leader_it_names(cluster, raftctl):
    cluster.answers("/v1/trigger/heartbeat", problem(421, "not_leader", leader={"id": 2, "management": url(2)}), node=1)
    cluster.answers("/v1/trigger/heartbeat", cluster.done(2, "heartbeat", acked_by=[1, 3]), node=2)
    assert raftctl("heartbeat -o json").data["effective"]["acked_by"] == [1, 3]
    assert [1, 2] == [node for _, node, _, _ in cluster.mutations]


def test_a_421_that_names_a_stranger_is_not_followed(cluster, raftctl):
    stranger = {"id": 2, "management": "http://127.0.0.1:9166"}
    cluster.nodes[2]["membership"]["nodes"]["2"]["management"] = "http://127.0.0.1:9102"
    cluster.answers("/v1/trigger/heartbeat", problem(421, "not_leader", leader={**stranger, "id": 8}))
    raftctl("heartbeat", code=6)
    assert 66 not in {node for _, node, _, _ in cluster.requests}


@pytest.mark.parametrize("name", ["elect", "purge-log", "transfer-leader"])
def test_a_moderate_trigger_needs_yes_without_a_terminal(cluster, raftctl, name):
    if name == "elect":
        cluster.lead(None)  # beside a leader, an election is severe
    result = raftctl(LINES[name].replace(" --yes", ""), code=2)
    assert "--yes" in result.err
    assert [] == cluster.mutations


@pytest.mark.parametrize("options", ["", "--yes", "--confirm demo"])
def test_a_severe_trigger_wants_the_name_as_well(cluster, raftctl, options):
    assert "--confirm demo" in raftctl(f"allow-next-revert --to 3 {options}", code=2).err
    assert [] == cluster.mutations


def test_a_name_that_was_given_is_not_asked_for_again(cluster, raftctl):
    stderr = raftctl("allow-next-revert --to 3 --confirm demo", code=2).err
    assert "--confirm demo alone" in stderr
    assert stderr.endswith("--to 3 --confirm demo --yes\n")


def test_another_name_than_the_cluster_s_is_refused(cluster, raftctl):
    assert "'production'" in raftctl("allow-next-revert --to 3 --yes --confirm production", code=5).err
    assert [] == cluster.mutations


@pytest.mark.parametrize("line", ["heartbeat", "purge-log --upto 40 --yes", "snapshot --all", "explain elect --node 2"])
def test_a_name_that_is_given_is_checked_whatever_the_tier(cluster, raftctl, line):
    assert "'production'" in raftctl(f"{line} --confirm production", code=5).err
    assert [] == cluster.mutations


@pytest.mark.parametrize("line", ["purge-log --upto 40 --all", "transfer-leader --to 2", "transfer-leader --to 2 --quiet"])
def test_a_missing_yes_is_one_document_with_json_and_a_list_of_steps_without(cluster, raftctl, line):
    assert "confirmation_needed" == raftctl(f"{line} -o json", code=2).error["code"]
    assert raftctl(line, code=2).err.startswith("Plan: ")


@pytest.mark.parametrize(("seen", "asked"), [(True, True), (False, False)])
def test_no_question_is_asked_that_is_not_visible(cluster, raftctl, monkeypatch, seen, asked):
    monkeypatch.setattr("sys.stdin", Terminal("yes\n"))
    monkeypatch.setattr("sys.stderr.isatty", lambda: seen)
    result = raftctl("purge-log --upto 40 -o json", code=0 if asked else 2)
    assert asked == ("[y/N]" in result.err)
    assert asked == bool(cluster.mutations)


def test_an_election_without_pre_vote_is_severe_while_there_is_a_leader(cluster, raftctl):
    raftctl("elect --node 2 --no-pre-vote --yes", code=2)
    raftctl("elect --node 2 --no-pre-vote --yes --confirm demo")
    assert cluster.leader == 2


def test_an_election_without_pre_vote_is_moderate_without_a_leader(cluster, raftctl):
    cluster.lead(None)
    raftctl("elect --node 2 --no-pre-vote --yes")
    assert raftctl("status -o json").data["leader"] == 2


def test_elect_on_the_leader_changes_nothing_and_says_so(cluster, raftctl):
    assert "already" in raftctl("elect --node 1 --yes").out
    assert "node 1 already leads term 2, and stays" in raftctl("elect --node 1 --dry-run").out


def test_a_purge_says_what_was_asked_when_it_is_cut(cluster, raftctl):
    assert "asked for 70" in raftctl("purge-log --upto 70 --no-snapshot --yes").out


def test_a_purge_without_a_snapshot_is_refused_by_its_rule(cluster, raftctl):
    cluster.nodes[1]["snapshot"] = None
    error = raftctl("purge-log --upto 70 --no-snapshot --yes -o json", code=5).error
    assert ["snapshot-covers"] == error["rule_ids"]
    assert "entry 70" in error["message"]
    assert error["measured"]["snapshot-covers"] == {"measured": "node 1 has no snapshot", "threshold": "a snapshot"}
    assert " ".join(error["hint_commands"][0]) == "raftctl purge-log --upto 70 -o json --yes --snapshot"
    assert [] == cluster.mutations


def test_a_purge_up_to_a_missing_snapshot_names_no_entry(cluster, raftctl):
    cluster.nodes[1]["snapshot"] = None
    assert "up to its snapshot" in raftctl("purge-log --upto snapshot --no-snapshot --yes -o json", code=5).error["message"]


@pytest.mark.parametrize(
    ("upto", "hint"),
    [
        (
            70,
            "without --strict, the log is purged up to entry 50",
        ),
        (1000, "node 1 has applied only 100 entries, so no snapshot can cover more; leave out --strict"),
    ],
)
def test_a_strict_purge_beyond_the_snapshot_says_what_would_help(cluster, raftctl, upto, hint):
    assert hint in raftctl(f"purge-log --upto {upto} --strict --no-snapshot --yes -o json", code=5).error["hint"]
    assert [] == cluster.mutations


def test_a_purge_after_a_snapshot_ends_at_its_limit(cluster, raftctl):
    cluster.target(3)["matching"] = log_id(60)
    line = "purge-log --upto 60 --snapshot -o json"
    assert raftctl(f"explain {line}").data["data_to_send"] == []
    assert raftctl(f"{line} --yes").document["warnings"] == []
    assert cluster.mutations[0][-1] == {"keep_log": True}


def test_a_skipped_node_is_advised_the_typed_line(cluster, raftctl):
    cluster.nodes[3]["state"] = "shutdown"
    advised = "raftctl purge-log 70 --snapshot --timeout 9s --yes --node 3"
    assert advised in raftctl("purge-log 70 --all --snapshot --timeout 9s --yes", code=10).err


def test_a_strict_purge_beyond_the_snapshot_is_advised_the_typed_line(cluster, raftctl):
    cluster.nodes[1]["free_bytes"] = 1000
    line = "purge-log 70 --strict --timeout 9s --yes"
    assert f"raftctl {line} --snapshot\n" in raftctl(line, code=5).err


LATER = {"snapshot": "trigger snapshot --node 3", "purge-log --upto 40 --yes": "purge-log --upto 40 --yes --node 3"}


@pytest.fixture(params=["dead", "stopped"])
def without_3(cluster, request):
    """Node 3 is a member and cannot be asked."""
    if request.param == "dead":
        cluster.down[3] = httpx.ConnectError("[Errno 111] Connection refused")
    else:
        cluster.nodes[3]["state"] = "shutdown"
    return cluster


@pytest.mark.parametrize("line", sorted(LATER))
def test_all_has_a_row_and_a_warning_for_a_node_that_cannot_be_asked_and_exits_with_10(without_3, raftctl, line):
    result = raftctl(f"{line} --all", code=10)
    assert ["node 1", "node 2", "node 3"] == [row.partition(":")[0] for row in result.out.splitlines()]
    assert "node 3: not done: node 3 " in result.out
    assert "(nothing to change)" not in result.out
    assert "warning: node 3 " in result.err
    assert f"raftctl {LATER[line]}" in result.err
    assert [1, 2] == sorted(node for _, node, _, _ in without_3.mutations)


@pytest.mark.parametrize("line", sorted(LATER))
def test_all_reports_the_omitted_node_to_scripts_too(without_3, raftctl, line):
    document = raftctl(f"{line} --all -o json", code=10).document
    assert [(1, True), (2, True), (3, False)] == [(row["node"], row["observed"]) for row in document["data"]["items"]]
    (warning,) = document["warnings"]
    assert LATER[line] in warning.replace(" -o json", "")
    assert raftctl(f"{line} --all -o name", code=10).out.split() == ["1", "2"]


@pytest.mark.parametrize("line", sorted(LATER))
@pytest.mark.parametrize("reading", ["{} --dry-run", "explain {}"])
def test_a_plan_for_all_warns_of_the_node_that_would_be_left_out(without_3, raftctl, line, reading):
    result = raftctl(reading.format(f"{line} --all"))
    assert re.search("once it is ready: raftctl (explain .*|.* --dry-run) --node 3", result.err)
    assert [] == without_3.mutations


@pytest.mark.parametrize("line", sorted(LATER))
def test_one_chosen_node_is_done_whether_another_answers_or_not(without_3, raftctl, line):
    result = raftctl(f"{line} --node 2 -o json")
    assert (result.data["node"], result.document["warnings"]) == (2, [])


def test_a_removed_node_is_not_missed(without_3, raftctl):
    without_3.voters.remove(3)
    without_3.lead(1)
    assert [] == raftctl("snapshot --all -o json").document["warnings"]


@pytest.mark.parametrize("line", sorted(LATER))
def test_all_is_refused_where_every_engine_is_stopped(cluster, raftctl, line):
    for status in cluster.nodes.values():
        status["state"] = "shutdown"
    assert raftctl(f"{line} --all -o json", code=5).error["code"] == "raft_stopped"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("prepare", "rule"),
    [
        (lambda cluster: cluster.target(2).update(lag=9000), "target-caught-up"),
        (lambda cluster: cluster.target(2).update(state="unreachable"), "target-reachable"),
    ],
)
def test_a_transfer_to_a_node_that_lags_is_refused_with_the_number(cluster, raftctl, clock, prepare, rule):
    prepare(cluster)
    error = raftctl("transfer-leader --to 2 --yes -o json", code=5).error
    assert [rule] == error["rule_ids"]
    assert [] == cluster.mutations


def test_a_transfer_to_a_node_that_does_not_answer_is_refused_for_that_and_not_for_its_lag(cluster, raftctl):
    cluster.down[2] = httpx.ReadTimeout("paused")
    cluster.target(2).update(lag=63, state="unreachable")
    error = raftctl("transfer-leader --to 2 --yes -o json", code=5).error
    assert ["target-reachable"] == error["rule_ids"]
    assert mentions(error["message"], "node 2", "http://127.0.0.1:9102/v1/status", " 5 s")
    assert "behind" not in error["message"]
    assert [] == cluster.mutations


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"state": "shutdown"}, "the engine of node 2 is stopped"),
        ({"state": "shutdown", "fatal": "disk full"}, "the engine of node 2 failed: disk full"),
        ({"incarnation": "f" * 32}, "node 2 lost its data directory"),
    ],
)
def test_a_transfer_to_a_node_that_takes_no_part_is_refused_for_what_keeps_it_from_it(cluster, raftctl, changes, words):
    cluster.nodes[2].update(changes)
    assert words in raftctl("transfer-leader --to 2 --yes", code=5).err


def test_a_target_that_only_we_do_not_reach_can_be_answered_for(cluster, raftctl):
    cluster.down[2] = httpx.ReadTimeout("paused")
    raftctl("transfer-leader --to 2 --yes --override target-reachable", code=None)
    assert ["/v1/trigger/transfer-leader"] == cluster.paths


@pytest.mark.parametrize("options", ["", "--yes", "--dry-run"])
def test_a_transfer_to_the_leader_changes_nothing_and_is_done(cluster, raftctl, options):
    assert "node 1 already leads" in raftctl(f"transfer-leader --to 1 {options}").out
    assert [] == cluster.mutations


@pytest.mark.parametrize("line", ["allow-next-revert --to 9 --no-allow", "drain 9 --undo", "rejoin-node 9 --blank"])
def test_an_unknown_node_is_13_whatever_the_variant_of_the_command(cluster, raftctl, line):
    error = raftctl(f"{line} --yes -o json", code=13).error
    assert "no member 9" in error["message"] or "node 9" in error["message"]
    assert [] == cluster.mutations


def test_the_error_for_a_transfer_to_a_learner_says_how_to_promote_it(cluster, raftctl):
    cluster.voters, cluster.learners = [1, 2], [3]
    cluster.lead(1)
    assert "raftctl member promote 3" in advised(raftctl("transfer-leader --to 3 --yes -o json", code=5).error)


@pytest.mark.slow
def test_no_leader_is_11(cluster, raftctl, clock):
    cluster.lead(None)
    for line in ("heartbeat", "transfer-leader --to 2 --yes", "allow-next-revert --to 3 --yes --confirm demo"):
        raftctl(line, code=11)
    assert [] == cluster.mutations


def test_a_node_that_is_silent_is_4(cluster, raftctl):
    cluster.down[3] = httpx.ConnectError("[Errno 111] Connection refused")
    assert "connection refused" in raftctl("snapshot --node 3", code=4).err


@pytest.mark.parametrize(
    "line", ["purge-log --yes", "purge-log --upto 0", "transfer-leader --to 1.5", "elect --node -1", "nonsense"]
)
def test_a_wrong_command_line_is_2_and_nothing_is_sent(cluster, raftctl, line):
    raftctl(line, code=2)
    assert [] == cluster.requests


def test_two_nodes_for_an_option_that_takes_one_are_2(cluster, raftctl):
    for line in ("snapshot --node 1 --node 2", "purge-log --upto 5 --node=1 --node 2 --yes"):
        assert mentions(raftctl(line, code=2).err, "--node", "1 and 2")
    assert [] == cluster.requests
    raftctl("snapshot --node 2 --node 2 --timeout 5s --timeout 9s")


def test_an_unknown_rule_cannot_be_overridden(cluster, raftctl):
    assert "no such rule" in raftctl("transfer-leader --to 2 --yes --override gravity", code=2).err
    assert [] == cluster.mutations


@pytest.mark.parametrize("stopped", [True, False])
def test_a_purge_without_a_snapshot_sends_to_one_only_where_it_can_be_made(cluster, raftctl, stopped):
    cluster.nodes[2].update(snapshot=None, **({"state": "shutdown", "fatal": "ENOSPC"} if stopped else {}))
    hint = raftctl("purge-log --upto 5 --node 2 --no-snapshot --yes -o json", code=5).error["hint"]
    assert mentions(hint, "--node 2", "--snapshot") is not stopped
    assert ("raftctl doctor" in hint) is stopped


@pytest.mark.parametrize(("down", "code"), [((3,), 0), ((2, 3), 11)])
def test_keeping_the_leader_sends_no_request_and_needs_a_quorum(cluster, raftctl, down, code):
    for node in down:
        cluster.down[node] = httpx.ConnectError("[Errno 111] Connection refused")
        cluster.target(node)["state"] = "unreachable"
    raftctl("transfer-leader --preferred --yes", code=code)
    assert [] == cluster.mutations


@pytest.mark.parametrize("line", ["elect --pre-vote", "elect --node 1", "elect --node 1 --no-pre-vote"])
def test_an_election_by_the_leader_changes_nothing_and_needs_no_yes(cluster, raftctl, line):
    assert raftctl(f"{line} -o json").data["changed"] is False


@pytest.mark.parametrize(("upto", "code"), [(49, 0), (50, 0), (51, 5)])
def test_a_strict_purge_reaches_the_end_of_the_snapshot_and_no_further(cluster, raftctl, upto, code):
    raftctl(f"purge-log --upto {upto} --strict --no-snapshot --yes", code=code)
    assert [request[3]["upto"] for request in cluster.mutations] == ([] if code else [upto])


@pytest.mark.slow
@pytest.mark.parametrize(("acknowledging", "code"), [(2, 0), (3, 7)])
def test_only_voters_count_for_the_quorum_of_a_heartbeat(cluster, raftctl, clock, acknowledging, code):
    cluster.voters, cluster.learners = [1, 2], [3]
    for status in cluster.nodes.values():
        status["membership"] = cluster.membership()
    cluster.answers("/v1/trigger/heartbeat", cluster.accepted(1, "heartbeat"))
    cluster.target(5 - acknowledging)["last_ack_ms_ago"] = None
    raftctl("heartbeat --timeout 9s", code=code)


def test_a_purge_that_one_node_has_done_does_not_say_that_nothing_was_changed(cluster, raftctl):
    refusal = problem(412, "precondition_failed", "term is 3, not 2; nothing was changed")
    cluster.answers("/v1/trigger/purge-log", refusal, node=2)
    ran = raftctl("purge-log --upto 40 --all --yes", code=6)
    assert "node 1" in ran.out
    assert "nothing was changed" not in " ".join(ran.err.split())


def test_a_purge_that_is_refused_after_its_snapshot_does_not_deny_the_snapshot(cluster, raftctl):
    cluster.answers("/v1/trigger/purge-log", problem(412, "precondition_failed", "term is 3, not 2; nothing was changed"))
    message = raftctl("purge-log --upto 70 --snapshot --yes -o json", code=6).error["message"]
    assert (cluster.paths[0], "nothing was changed" in message) == ("/v1/trigger/snapshot", False)


def test_a_heartbeat_names_the_nodes_that_did_not_acknowledge_it(cluster, raftctl):
    cluster.answers("/v1/trigger/heartbeat", cluster.done(1, "heartbeat", acked_by=[2], not_acked_by=[3]))
    assert "acknowledged by node 2, not by 3\n" == raftctl("heartbeat").out.partition(": ")[2]


def test_the_reason_reaches_the_audit_log_of_the_node(cluster, raftctl):
    raftctl("snapshot", "--reason", "before the café closes")
    expected = {
        request[0]: headers.get("x-raft-reason") for request, headers in zip(cluster.requests, cluster.headers, strict=True)
    }
    assert {"GET": None, "POST": "before%20the%20caf%C3%A9%20closes"} == expected


@pytest.mark.parametrize("leader", [1, None])
def test_a_refused_pre_vote_suggests_a_transfer_if_there_is_a_leader(cluster, raftctl, leader):
    cluster.lead(leader)
    cluster.answers("/v1/trigger/elect", problem(409, "pre_vote_refused"))
    said = " ".join(raftctl("elect --node 2 --pre-vote --yes", code=5).err.split())
    assert ("transfer-leader --to 2" in said) == ("elect --node 2" in said) == (leader is not None)


@pytest.mark.parametrize(("command", "prefix"), [("elect", ""), ("transfer-leader", "leadership transferred: ")])
@pytest.mark.usefixtures("cluster")
def test_a_change_of_leader_names_only_the_new_leader(raftctl, command, prefix):
    assert raftctl(LINES[command]).out == f"{prefix}node 2 leads term 3\n"


def test_a_forced_election_that_does_not_start_is_named(cluster, raftctl):
    assert "no election is started" in raftctl("elect --node 1 --no-pre-vote --yes").err


@pytest.mark.parametrize("line", ["heartbeat", "elect --node 1"])
def test_a_leader_without_a_quorum_is_warned_of(cluster, raftctl, line):
    cluster.down |= dict.fromkeys((2, 3), httpx.ConnectError("refused"))
    for node in (2, 3):
        cluster.target(node).update(state="unreachable", last_ack_ms_ago=60_000.0)
    assert "only 1 of 3" in raftctl(line).err


def test_a_second_voter_of_three_may_revert_only_with_an_override(cluster, raftctl):
    line = "allow-next-revert --yes --confirm demo -o json --to"
    raftctl(f"{line} 2")
    raftctl(f"{line} 2")
    assert raftctl(f"{line} 3", code=5).error["rule_ids"] == ["few-reverts"]
    raftctl(f"{line} 3 --override few-reverts")


@pytest.mark.parametrize("nodes", [(2, 4), (4, 2)])
def test_a_learner_may_revert_beside_a_voter(cluster, raftctl, nodes):
    cluster.add_learner()
    first, second = (raftctl(f"allow-next-revert --to {node} --yes --confirm demo").err for node in nodes)
    assert ("no-other-recovering" in first, "no-other-recovering" in second) == (False, True)


@pytest.mark.parametrize(
    "prepare",
    [
        lambda c: c.target(2).update(lag=3),
        lambda c: c.target(2).update(state="probe"),
        lambda c: c.nodes[2]["runtime_config"].update(enable_elect=False),
        lambda c: c.down.update({2: httpx.ConnectError("refused")}),
    ],
)
def test_a_transfer_without_a_target_picks_the_best_voter(cluster, raftctl, prepare):
    prepare(cluster)
    raftctl("transfer-leader --yes")
    assert cluster.leader == 3


def test_a_transfer_needs_another_voter(cluster, raftctl):
    cluster.voters, cluster.learners = [1], [2, 3]
    cluster.lead(1)
    assert "no other voter" in raftctl("transfer-leader --yes", code=5).err


def test_an_election_that_starts_nothing_says_how_to_start_one(cluster, raftctl):
    assert "raftctl trigger elect --node 2" in raftctl("trigger elect 1 -o json").document["warnings"][0]


@pytest.mark.parametrize(
    ("line", "rule"),
    [
        ("elect --node 2 --pre-vote", "can-win"),
        ("elect --node 3 --pre-vote", "target-runs"),
        ("purge-log --upto 5 --node 3", "target-runs"),
    ],
)
def test_no_question_is_asked_for_a_request_that_will_be_refused(cluster, raftctl, line, rule):
    cluster.nodes[3]["state"] = "shutdown"
    assert raftctl(f"{line} -o json", code=5).error["rule_ids"] == [rule]
    assert cluster.mutations == []


@pytest.mark.parametrize(
    ("upto", "taken", "purged"), [("40", False, 40), ("70", True, 70), ("snapshot", True, 100), ("999", True, 100)]
)
def test_a_purge_takes_the_snapshot_that_it_needs(cluster, raftctl, upto, taken, purged):
    raftctl(f"purge-log --upto {upto} --snapshot --dry-run")
    assert cluster.mutations == []
    raftctl(f"purge-log --upto {upto} --snapshot --yes")
    assert cluster.paths == ["/v1/trigger/snapshot"] * taken + ["/v1/trigger/purge-log"]
    assert cluster.mutations[-1][3]["upto"] == purged


@pytest.mark.parametrize("runs", [True, False])
def test_a_permission_for_a_running_node_is_said_to_end_with_the_next_write(cluster, raftctl, runs):
    cluster.nodes[3]["state"] = "follower" if runs else "shutdown"
    said = raftctl("allow-next-revert --to 3 --yes --confirm demo").err
    assert ("ends when it acknowledges" in said) is runs


def test_a_stopped_engine_is_started(cluster, raftctl):
    cluster.nodes[3]["state"] = "shutdown"
    raftctl("member start 3 --yes")
    assert cluster.all_run()


# -- replacing a working leader --------------------------------------------------------------------

FORCE = "trigger elect --force --yes --confirm demo -o json"
HANDOVER, CAMPAIGN = "/v1/trigger/transfer-leader", "/v1/trigger/elect"


@pytest.fixture
def types(monkeypatch):
    """Return a function that gives raftctl a terminal with this answer."""

    def answer(text: str) -> None:
        monkeypatch.setattr("sys.stdin", Terminal(f"{text}\n"))
        monkeypatch.setattr("sys.stderr.isatty", lambda: True)

    return answer


@pytest.mark.parametrize("options", ["", "-o json", "--quiet"])
def test_a_person_sees_each_warning_once_before_the_question(cluster, raftctl, types, options):
    cluster.down[1] = httpx.ConnectError("refused")
    types("y")
    said = raftctl(f"trigger elect --node 2 --force {options}", code=None).err
    before, question, _ = said.partition("Type the name")
    assert (before.count("one-leader:"), bool(question), cluster.mutations) == (1, True, [])


def test_a_plain_yes_does_not_depose_a_leader_that_was_elected_during_the_question(cluster, raftctl, types, monkeypatch):
    cluster.lead(None)
    types("y")
    monkeypatch.setattr("sys.stdin.readline", lambda: cluster.lead(1, term=3) or "y\n")
    said = raftctl("trigger elect --node 2 --force", code=6).err
    assert mentions(said, "deposing node 1")
    assert cluster.mutations == []


@pytest.mark.parametrize("options", ["-o json", "--quiet"])
def test_a_person_sees_the_plan_of_a_runbook_before_the_question(cluster, raftctl, types, options):
    types("n")
    before, question, _ = raftctl(f"drain 2 {options}", code=None).err.partition("[y/N]")
    assert ("Plan: drain" in before, bool(question)) == (True, True)


def test_force_hands_over_to_the_best_follower(cluster, raftctl):
    cluster.target(2).update(lag=3)
    raftctl("trigger elect --force --yes", code=2)
    data = raftctl(FORCE).data
    assert cluster.paths == [HANDOVER]
    assert (data["action"], data["node"], data["requested"], data["leader"]) == ("elect", 3, {"pre_vote": False}, 3)


@pytest.mark.parametrize(
    ("failures", "paths", "code"),
    [
        (["transfer_timed_out"], [HANDOVER] * 2, 0),
        (["election_lost", "precondition_failed"], [HANDOVER] * 3, 0),
        (["transfer_timed_out"] * 3, [*[HANDOVER] * 3, CAMPAIGN], 0),
        (["target_lagging"] * 3, [HANDOVER] * 3, 5),
        (["target_unreachable"], [HANDOVER], 5),
        (["precondition_failed"], [HANDOVER], 6),
        (["transfer_in_progress"], [HANDOVER], 6),
        (["timed_out"], [HANDOVER], 7),
    ],
)
def test_force_campaigns_only_if_the_handover_has_certainly_failed(cluster, raftctl, clock, failures, paths, code):
    cluster.answers(HANDOVER, *(problem(409, failure) for failure in failures))
    raftctl(f"{FORCE} --timeout 2s", code=code)
    assert cluster.paths == paths


def test_a_second_handover_expects_the_leader_that_the_first_has_left(cluster, raftctl, clock):
    cluster.answers(HANDOVER, lambda _request: cluster.lead(1, 4) or problem(409, "election_lost"))
    raftctl(FORCE)
    assert [body["expect"]["term"] for *_, body in cluster.mutations] == [2, 4]


def test_force_sends_nothing_more_to_a_node_that_won_late(cluster, raftctl, clock):
    cluster.answers(HANDOVER, lambda _request: cluster.lead(2, 3) or problem(409, "transfer_timed_out"))
    data = raftctl(FORCE).data
    assert (data["leader"], data["changed"], cluster.paths) == (2, True, [HANDOVER])


def test_force_reports_a_change_if_its_campaign_finds_that_the_handover_has_worked(cluster, raftctl, clock):
    cluster.answers(HANDOVER, *(problem(409, "transfer_timed_out") for _ in range(3)))
    cluster.answers(CAMPAIGN, lambda _request: cluster.lead(2, 3) or cluster.done(2, "elect", changed=False))
    assert raftctl(FORCE).data["changed"]
    assert cluster.mutations[-1][2:] == (CAMPAIGN, {"pre_vote": False})


def test_force_campaigns_without_a_leader(cluster, raftctl):
    cluster.lead(None)
    raftctl("trigger elect --force --yes")
    assert [body for *_, body in cluster.mutations] == [{"pre_vote": False}]


@pytest.mark.parametrize(("last_of_3", "elected"), [(log_id(101), 2), (log_id(101, term=3), 3)])
def test_without_a_leader_the_voter_with_the_most_up_to_date_log_campaigns(cluster, raftctl, last_of_3, elected):
    cluster.lead(None, term=3)
    cluster.nodes[2]["last_log"], cluster.nodes[3]["last_log"] = log_id(105), last_of_3
    raftctl("trigger elect --yes")
    assert (cluster.paths, cluster.leader) == ([CAMPAIGN], elected)


def test_force_is_refused_if_no_follower_runs(cluster, raftctl):
    cluster.down |= dict.fromkeys((2, 3), httpx.ConnectError("refused"))
    raftctl(FORCE, code=5)


def test_a_campaign_warns_that_it_may_lose_and_names_the_winner(cluster, raftctl):
    line = "trigger elect --node 2 --no-pre-vote --yes --confirm demo"
    assert "often loses" in raftctl(f"{line} --dry-run").out
    cluster.answers(CAMPAIGN, lambda _request: cluster.lead(3, 4) or problem(409, "election_lost"))
    assert "node 3 now leads term 4" in raftctl(line, code=7).err


def test_a_lost_campaign_advises_a_handover(cluster, raftctl):
    cluster.answers(CAMPAIGN, problem(409, "election_lost"))
    error = raftctl("trigger elect --node 2 --no-pre-vote --yes --confirm demo -o json", code=7).error
    assert "raftctl trigger elect --node 2" in advised(error)


@pytest.mark.parametrize(
    ("options", "answer", "code", "paths", "leader"),
    [
        ("", "demo", 0, [HANDOVER], 2),
        ("--node 3", "demo", 0, [HANDOVER], 3),
        ("--no-pre-vote", "demo", 0, [CAMPAIGN], 2),
        ("", "no", 20, [], 1),
        ("--yes --confirm demo", "", 0, [HANDOVER], 2),
        ("--yes", "", 2, [], 1),
        ("--no-input", "", 2, [], 1),
        ("--node 3 --pre-vote", "demo", 5, [], 1),
    ],
)
def test_an_election_replaces_the_leader_once_the_cluster_is_named(
    cluster, raftctl, types, options, answer, code, paths, leader
):
    types(answer)
    raftctl(f"trigger elect {options}", code=code)
    assert (cluster.paths, cluster.leader) == (paths, leader)


# -- the snapshot and the space of a purge ---------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "snapshot", "answer", "code", "purged"),
    [
        ("70", None, "y", 0, 70),
        ("70", 50, "y", 0, 70),
        ("70 --strict", 50, "y", 0, 70),
        ("snapshot", None, "y", 0, 100),
        ("snapshot", 50, "y", 0, 50),
        ("70", None, "n", 20, None),
        ("70 --yes", None, "", 0, 70),
        ("70 --yes", 50, "", 0, 70),
        ("999 --yes", 50, "", 0, 100),
        ("999 --strict --yes", 50, "", 5, None),
        ("snapshot --yes", None, "", 0, 100),
        ("70 --no-snapshot", 50, "y", 0, 50),
    ],
)
def test_a_purge_ends_at_its_limit_with_or_without_a_person(
    cluster, raftctl, types, options, snapshot, answer, code, purged
):
    cluster.nodes[1]["snapshot"] = snapshot and log_id(snapshot)
    types(answer)
    raftctl(f"purge-log --upto {options}", code=code)
    assert (cluster.nodes[1]["purged"], bool(cluster.paths)) == (purged and log_id(purged), code == 0)


@pytest.mark.parametrize("how", ["--yes", "--yes -o json", "--dry-run"])
@pytest.mark.parametrize(("upto", "helps"), [("50", False), ("51", False), ("snapshot", True), ("999 --snapshot", False)])
def test_a_purge_names_the_option_that_would_purge_more(cluster, raftctl, how, upto, helps):
    assert ("--snapshot" in raftctl(f"purge-log --upto {upto} {how}").out) is helps


@pytest.mark.parametrize(
    ("effective", "words"), [({"freed_bytes": 2**25}, "32"), ({"freed_bytes": 0}, "whole log files"), ({}, "unknown")]
)
def test_a_purge_reports_the_freed_space(cluster, raftctl, effective, words):
    cluster.answers("/v1/trigger/purge-log", cluster.done(1, "purge_log", **effective))
    assert words in raftctl(LINES["purge-log"]).out


def test_a_purge_reports_the_typed_index_as_requested(cluster, raftctl):
    data = raftctl("purge-log --upto 999 --snapshot --yes -o json").data
    assert (data["requested"]["upto"], data["effective"]["upto"]) == (999, 100)


def test_the_audit_log_gets_the_word_snapshot(cluster, raftctl):
    raftctl("purge-log --upto snapshot --yes")
    assert "--upto%20snapshot" in cluster.headers[-1]["x-raft-command"]


def test_the_word_snapshot_means_the_present_one_even_if_that_frees_nothing(cluster, raftctl):
    cluster.nodes[1]["purged"] = log_id(50)
    raftctl("purge-log --upto snapshot")
    assert cluster.nodes[1]["purged"] == log_id(50)


def test_a_purge_that_a_node_ends_early_is_no_success(cluster, raftctl):
    cluster.answers("/v1/trigger/snapshot", cluster.done(1, "snapshot", upto=50))
    raftctl("purge-log --upto 70 --yes --timeout 2s", code=7)


@pytest.mark.parametrize("line", ["trigger elect --yes", "trigger elect --node 2 --force --yes"])
def test_a_leader_that_only_its_followers_reach_is_deposed_only_with_the_name(cluster, raftctl, line):
    cluster.down[1] = httpx.ConnectError("refused")
    raftctl(line, code=2)
    assert cluster.mutations == []
    raftctl(f"{line} --confirm demo")
    assert [body for *_, body in cluster.mutations] == [{"pre_vote": False}]


@pytest.mark.parametrize("line", ["trigger elect", "trigger elect --pre-vote", "trigger transfer-leader --preferred"])
def test_without_a_leader_a_yes_starts_an_election_with_a_pre_vote(cluster, raftctl, line):
    cluster.lead(None)
    raftctl(f"{line} --yes")
    assert [body for *_, body in cluster.mutations] == [{"pre_vote": True}]


@pytest.mark.parametrize(("words", "node", "upto"), [("40", 1, 40), ("snapshot --node 2", 2, 50), ("2 --upto 40", 2, 40)])
def test_a_bare_word_is_the_limit_of_a_purge_unless_upto_is_given(cluster, raftctl, words, node, upto):
    raftctl(f"purge-log {words} --yes")
    assert [(one[1], one[3]["upto"]) for one in cluster.mutations] == [(node, upto)]


@pytest.mark.parametrize("words", ["0", "db3", "2 --upto 40 --node 3"])
def test_a_bare_word_that_fits_nowhere_is_2(cluster, raftctl, words):
    raftctl(f"purge-log {words} --yes", code=2)
    assert [request for request in cluster.requests if request.method != "GET"] == []


@pytest.mark.parametrize(("options", "is_noted"), [("", True), ("--node 1", False), ("--all", False)])
def test_a_person_learns_that_only_the_leader_was_purged(cluster, raftctl, types, options, is_noted):
    types("y")
    assert ("--all" in raftctl(f"purge-log 40 {options}").err) is is_noted


def test_a_forced_election_starts_no_campaign_at_the_end_of_its_time(cluster, raftctl, clock):
    def fails_late(_request):
        clock.sleep(2.8)
        return problem(409, "transfer_timed_out")

    cluster.answers(HANDOVER, fails_late)
    raftctl(f"{FORCE} --timeout 3s", code=7)
    assert cluster.paths == [HANDOVER]
