"""Changing members: the plan, its rules, and what is sent."""

from __future__ import annotations

import httpx
import pytest

from raftctl.actions.perform import sentence
from raftctl.cluster.models import ActionReply
from tests.raftctl.fake_cluster import REFUSED, FakeCluster, log_id

NEW = "4=127.0.0.1:9204,http://127.0.0.1:9104"


def test_a_learner_is_added(cluster, raftctl):
    raftctl(f"member add {NEW} --yes")
    ((_, node, path, body),) = cluster.mutations
    assert (node, path, body["id"], body["raft"]) == (1, "/v1/membership/learners", 4, "127.0.0.1:9204")
    assert body["expect"]["membership_log_id"] == {"term": 0, "node_id": 0, "index": 1}


@pytest.mark.slow
def test_a_learner_that_lags_is_not_promoted(cluster, raftctl, clock):
    cluster.add_learner()
    cluster.target(4).update(lag=6000)
    error = raftctl("member promote 4 --yes -o json", code=5).error
    assert ["target-caught-up"] == error["rule_ids"]
    assert "6000" in error["measured"]["target-caught-up"]["measured"]


@pytest.mark.parametrize(("verb", "node"), [("promote", 3), ("demote", 4)])
def test_what_a_member_is_already_is_done(cluster, raftctl, verb, node):
    cluster.add_learner()
    cluster.target(3).update(lag=6000)
    raftctl(f"member {verb} {node} --yes")
    assert ([1, 2, 3], [4]) == (cluster.voters, cluster.learners)


@pytest.mark.parametrize("verb", ["demote", "remove"])
def test_what_lowers_the_tolerance_wants_the_cluster_s_name(cluster, raftctl, verb):
    assert "--confirm demo" in raftctl(f"member {verb} 3 --yes", code=2).err
    assert [] == cluster.mutations


@pytest.mark.parametrize(
    "prepare", [lambda c: c.down.update({2: REFUSED}), lambda c: c.target(2).update(state="unreachable")]
)
@pytest.mark.parametrize("verb", ["demote", "remove"])
def test_what_would_lose_the_quorum_is_refused(cluster, raftctl, verb, prepare):
    prepare(cluster)
    error = raftctl(f"member {verb} 3 --yes --confirm demo -o json", code=5).error
    assert ["quorum-after"] == error["rule_ids"]
    assert [] == cluster.mutations


@pytest.mark.slow
def test_a_change_while_another_one_is_under_way_is_refused(cluster, raftctl, clock):
    cluster.nodes[1]["membership"]["committed"] = False
    assert "config-settled" in raftctl("member remove 3 --yes --confirm demo -o json", code=5).error["rule_ids"]


@pytest.mark.parametrize("line", ["remove 4", "remove 3", "demote 3"])
def test_a_member_that_receives_a_snapshot_blocks_no_removal(cluster, raftctl, line):
    cluster.add_learner()
    cluster.target(4).update(state="snapshot", matching=None)
    cluster.nodes[4]["membership"] = {"configs": [], "log_id": None}
    cluster.down[3] = REFUSED
    raftctl(f"member {line} --dry-run")


def test_the_test_write_does_not_wait_for_the_voter_that_leaves(cluster, raftctl, clock):
    def write(_request):
        cluster.nodes[1]["waiting_ms"] = {"3": 1}
        cluster.target(3).update(state="snapshot", matching=None)
        return httpx.Response(200, json={"log_id": log_id(100)})

    cluster.answers("/v1/barrier", write)
    raftctl("member demote 3 --yes --confirm demo")
    assert len(cluster.requests) < 50


@pytest.mark.slow
def test_an_addition_times_out_if_the_node_rejects_its_snapshot(cluster, raftctl, clock):
    def limit_polls(_request):
        assert len(cluster.requests) < 5000

    cluster.add_learner()
    cluster.target(4).update(state="snapshot", matching=None)
    cluster.nodes[4]["alarms"] = [{"code": "snapshot_rejected", "node": 4}]
    accepted = cluster.done(1, "add_learner", "the change continues").json() | {"observed": False}
    cluster.answers("/v1/membership/learners", httpx.Response(202, json=accepted))
    cluster.hooks.append(limit_polls)
    raftctl("member add 127.0.0.1:9104 --yes", code=7)


def test_a_promotion_warns_of_a_learner_that_lacks_a_few_old_entries(cluster, raftctl):
    cluster.add_learner()
    cluster.target(4).update(matching=log_id(0), lag=100)
    assert "target-caught-up" in raftctl("member promote 4 --yes").err


def test_a_learner_is_removed_with_a_yes(cluster, raftctl):
    cluster.add_learner()

    def gone(_request: httpx.Request) -> httpx.Response:
        cluster.learners = []
        cluster.lead(1)
        return cluster.done(1, "remove_member", voters=[1, 2, 3], learners=[])

    cluster.answers("/v1/membership/4", gone, method="DELETE")
    assert "voters are 1, 2 and 3" in raftctl("member remove 4 --yes").out


@pytest.mark.parametrize("endpoint", ["", "-e http://127.0.0.1:9101"], ids=["context", "no context"])
def test_a_removal_says_how_to_replace_the_access_files(cluster, raftctl, endpoint):
    def gone(_request: httpx.Request) -> httpx.Response:
        cluster.voters.remove(3)
        cluster.lead(1)
        return cluster.done(1, "remove_member", voters=cluster.voters, learners=[])

    cluster.answers("/v1/membership/3", gone, method="DELETE")
    said = raftctl(f"member remove 3 --yes --confirm demo {endpoint}").err
    assert "name http://127.0.0.1:9103 are outdated" in said
    assert "raftctl context export" in said


def test_several_members_are_removed_under_one_plan(cluster, raftctl):
    def gone(request: httpx.Request) -> httpx.Response:
        cluster.voters.remove(int(request.url.path[-1]))
        cluster.lead(cluster.voters[0])
        return cluster.done(1, "remove_member", voters=cluster.voters, learners=[])

    for node in (1, 3):
        cluster.answers(f"/v1/membership/{node}", gone, method="DELETE")
    raftctl("member remove 1 2 3 --yes --confirm demo", code=5)
    raftctl("member remove 1 3 --yes --confirm demo")
    assert cluster.paths == ["/v1/barrier", "/v1/membership/3", "/v1/barrier", "/v1/membership/1"]
    assert raftctl("context show -o json").data["endpoints"] == ["http://127.0.0.1:9102"]


def test_a_voter_that_is_down_leaves_without_a_write(cluster, raftctl):
    cluster.down[3] = REFUSED
    raftctl("member demote 3 --yes --confirm demo")
    assert cluster.paths == ["/v1/membership/voters"]


def test_the_last_voter_stays(cluster, raftctl):
    cluster.voters = [1]
    del cluster.nodes[2], cluster.nodes[3]
    cluster.lead(1)
    error = raftctl("member remove 1 --yes --confirm demo -o json", code=5).error
    assert "quorum-after" in error["rule_ids"]
    assert "no voter" in error["measured"]["quorum-after"]["measured"]


@pytest.mark.parametrize("word", ["4", "4=", "4=x", "x=127.0.0.1:1,http://h:1", "0=127.0.0.1:1,http://h:1", "4=h:1,ftp:/h"])
def test_what_is_no_member_is_2(cluster, raftctl, word):
    raftctl(f"member add {word}", code=2)
    assert [] == cluster.mutations


def test_a_plan_shows_before_and_after(cluster, raftctl):
    plan = raftctl("member remove 3 --dry-run -o json").data
    assert ["before: 3 voters (2 needed), tolerates 1 failure", "after:  2 voters (2 needed), tolerates no failure"] == plan[
        "steps"
    ][:2]
    assert [] == cluster.mutations


def test_without_a_leader_because_all_have_moved_the_way_to_tell_them_is_named(cluster, raftctl):
    cluster.lead(None)
    for node, status in cluster.nodes.items():
        status["advertised"] = {"raft": f"127.0.0.1:{9300 + node}", "management": f"http://127.0.0.1:{9100 + node}"}
    error = raftctl("member set-address 1=127.0.0.1:9301,http://127.0.0.1:9101 --yes --timeout 0 -o json", code=11).error
    assert "raft-engine set-address --config node.toml 1=127.0.0.1:9301," in error["hint"]


def test_voter_that_the_quorum_needs_is_not_given_an_address_where_it_does_not_listen(cluster, raftctl):
    move = "member set-address 2=127.0.0.1:9302,http://127.0.0.1:9102 --yes"
    raftctl(f"{move} --dry-run")
    cluster.down[3] = REFUSED
    assert raftctl(f"{move} -o json", code=5).error["rule_ids"] == ["quorum-without-target"]
    assert [] == cluster.mutations
    raftctl(f"{move} --override quorum-without-target")


def test_a_new_address_is_named_once_the_cluster_has_it():
    moved = {"id": 3, "raft": "h:7103", "management": "https://h:9103"}
    members = {"voters": [1, 2, 3], "learners": []}
    reply = ActionReply(action="set_address", node=1, requested=moved, effective=members, changed=True)
    assert "node 3 has the addresses h:7103 and https://h:9103" == sentence(reply)


def with_new_nodes(cluster: FakeCluster) -> str:
    cluster.nodes |= {node: cluster._status(node) for node in (4, 5)}
    return "127.0.0.1:9104 127.0.0.1:9105"


def test_several_nodes_become_voters_in_one_change(cluster, raftctl):
    raftctl(f"member add {with_new_nodes(cluster)} --voter --yes")
    assert [body.get("id") or body["voters"] for *_, body in cluster.mutations] == [4, 5, [1, 2, 3, 4, 5]]


@pytest.mark.slow
@pytest.mark.parametrize("lines", [["add {} --voter"], ["add {}", "promote 4 5"]])
def test_a_change_waits_until_a_slow_voter_knows_the_one_before(cluster, raftctl, clock, lines):
    def lag(request):
        if request.url.path.endswith("/learners"):
            behind = cluster.nodes[3] | {"membership": cluster.membership() | {"log_id": log_id(0, 0, 0)}}
            cluster.answers("/v1/status", *[httpx.Response(200, json=behind)] * 4, method="GET", node=3)

    cluster.hooks.append(lag)
    hosts = with_new_nodes(cluster)
    for line in lines:
        raftctl(f"member {line.format(hosts)} --yes")
    assert cluster.voters == [1, 2, 3, 4, 5]


@pytest.mark.slow
def test_the_promotion_waits_for_the_entries_that_were_written_during_a_snapshot(cluster, raftctl, clock):
    def stalled_status(_request):
        stall = {"waiting_ms": {"5": 4900}, "stalled_members": [5]}
        return httpx.Response(200, json=cluster.nodes[1] | stall)

    def stall_after_last_addition(request):
        if request.url.path.endswith("/learners") and 4 in cluster.learners:
            cluster.answers("/v1/status", *[stalled_status] * 3, method="GET", node=1)

    cluster.hooks.append(stall_after_last_addition)
    raftctl(f"member add {with_new_nodes(cluster)} --voter --yes")
    assert cluster.voters == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("form", ["member add {} --voter --dry-run", "explain member add {} --voter"])
def test_the_plan_shows_the_voters_afterwards(cluster, raftctl, form):
    assert "5 voters (3 needed), tolerates 2 failures" in raftctl(form.format(with_new_nodes(cluster))).out
    assert cluster.mutations == []


def test_no_node_is_promoted_after_the_voters_changed(cluster, raftctl):
    def demote(request):
        if request.url.path.endswith("/learners"):
            cluster.voters = [1, 2]

    cluster.hooks.append(demote)
    assert "learner is 4" in raftctl(f"member add {with_new_nodes(cluster)} --voter --yes", code=6).out
    assert cluster.paths == ["/v1/membership/learners"]


@pytest.mark.slow
@pytest.mark.parametrize(("lag", "code", "voters"), [(0, 0, [1, 2, 3, 4, 5]), (6000, 5, [1, 2, 3])])
def test_several_learners_are_promoted_together_or_not_at_all(cluster, raftctl, clock, lag, code, voters):
    with_new_nodes(cluster)
    cluster.learners = [4, 5]
    cluster.lead(1)
    cluster.target(5).update(lag=lag)
    raftctl("member promote 4 5 --yes", code=code)
    assert cluster.voters == voters


@pytest.mark.slow
def test_adding_voters_again_asks_nothing_and_says_so_once(cluster, raftctl):
    line = f"member add {with_new_nodes(cluster)} --voter"
    raftctl(f"{line} --yes")
    assert "receives all data" not in raftctl(f"{line} --dry-run").out
    lines = raftctl(line).out.splitlines()
    assert len(lines) == len({*lines})
