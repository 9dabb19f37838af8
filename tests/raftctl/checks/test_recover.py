"""What a recovery would keep, which log it goes on with, and what it refuses."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import httpx
import pytest

from raft_engine.common.recovery_plan import EntryId, decode_plan
from raftctl.actions.recovery.recovery_plan import make_plan
from raftctl.checks.recovery import choose, read_report, rules
from raftctl.client.listening import accepts_connections
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.signs_of_life import SignsOfLife
from raftctl.errors import CtlError
from tests.messages import mentions
from tests.raftctl.fake_cluster import url
from tests.raftctl.killing import dies, expire
from tests.raftctl.reports import CLUSTER_ID, configuration, entry, incarnation, report

NOW = 1_800_000_000.0


def read(*documents: dict):
    return [read_report(json.dumps(document).encode(), "report") for document in documents]


def failed(choice, answering=(), **status) -> list[str]:
    statuses = {url(node): NodeStatus(cluster="orders", cluster_id=CLUSTER_ID, node_id=node, **status) for node in answering}
    return [item.rule for item in rules(choice, SignsOfLife(statuses)) if item.verdict.refuses]


# -- which log -------------------------------------------------------------------------------------


def test_a_deposed_leader_with_the_longer_log_is_not_chosen():
    longer = report(1, entry(4, 900), (1, 2, 3, 4, 5))
    later = report(
        2,
        entry(5, 700, 2),
        (1, 2, 3, 4, 5),
        runs=[{"first_index": 1, "term": 4, "node_id": 1}, {"first_index": 650, "term": 5, "node_id": 2}],
    )
    choice = choose(read(longer, later), {3: "x", 4: "x", 5: "x"})
    assert choice.chosen.node_id == 2
    assert choice.forks == {1: 650}


def test_within_a_term_the_longer_log_is_chosen():
    choice = choose(read(report(1, entry(5, 40)), report(2, entry(5, 41))), {3: "x"})
    assert choice.chosen.node_id == 2
    assert not choice.forks


def test_a_log_without_what_a_survivor_knows_to_be_committed_is_not_chosen():
    """Its term is later, but it was cut off by damage."""
    cut = report(1, entry(6, 10))
    whole = report(2, entry(5, 40), committed=entry(5, 30))
    assert choose(read(cut, whole), {3: "x"}).chosen.node_id == 2


def test_a_snapshot_counts_as_well_as_a_log():
    snapshot = {"last_log_id": entry(5, 80), "is_whole": True, "membership": configuration(1, 2, 3)}
    wiped = report(1, entry(1, 1), snapshots=[snapshot, snapshot | {"last_log_id": entry(5, 99), "is_whole": False}])
    choice = choose(read(wiped, report(2, entry(5, 40))), {3: "x"})
    assert (choice.chosen.node_id, choice.chosen.last.index, choice.committed.index) == (1, 80, 99)


def damaged(node: int, last: dict, voters=(1, 2, 3)) -> dict:
    """The report of a node whose database, the only copy of its data, has a damaged row."""
    point = {"last_log_id": last, "is_whole": False, "is_point": True, "membership": configuration(*voters)}
    found = report(
        node, last, committed=last, snapshots=[point], problems=[{"kind": "lost_entries", "part": "state_machine"}]
    )
    found["log"]["purged"] = last
    found["state_machine"]["is_salvageable"] = True
    return found


def test_a_damaged_survivor_still_names_the_newest_members_and_the_committed_entry():
    choice = choose(read(damaged(1, entry(5, 40), (1, 2, 3, 4, 5)), report(2, entry(5, 4))), {3: "x"})
    assert (choice.configuration.voters, choice.chosen.node_id) == ((1, 2, 3, 4, 5), 2)
    assert failed(choice) == ["all-accounted", "keeps-committed"]


def test_a_shorter_log_of_a_later_term_does_not_keep_what_is_committed():
    """Paper figure 8: node 2 led term 6 in vain, and the leader of term 7 committed the entries of term 5."""
    voters = (1, 2, 3, 4, 5)
    choice = choose(read(damaged(1, entry(5, 40), voters), report(2, entry(6, 10, 2), voters)), {3: "x", 4: "x", 5: "x"})
    assert failed(choice) == ["keeps-committed"]
    refused = rules(choice, SignsOfLife({}))[-1]
    assert "node 1 has committed entries up to 40" in refused.measured
    assert "--skip-damaged" in refused.hint


def test_a_longer_log_of_a_later_term_with_other_entries_does_not_keep_what_is_committed():
    voters, lost = (1, 2, 3, 4, 5), {3: "x", 4: "x", 5: "x"}
    runs = [{"first_index": 1, "term": 5, "node_id": 1}, {"first_index": 10, "term": 6, "node_id": 2}]
    deposed = report(2, entry(6, 50, 2), voters, runs=runs)
    intact = report(1, entry(5, 40), voters, committed=entry(5, 40))
    assert choose(read(intact, deposed), lost).chosen.node_id == 1
    assert failed(choose(read(damaged(1, entry(5, 40), voters), deposed), lost)) == ["keeps-committed"]


def test_the_log_of_a_survivor_with_damaged_data_shows_whether_writes_are_lost():
    assert choose(read(damaged(1, entry(5, 40)), report(2, entry(5, 40))), {3: "x"}).loses_nothing
    assert not choose(read(damaged(1, entry(5, 41)), report(2, entry(5, 40))), {3: "x"}).loses_nothing


@pytest.mark.parametrize(("intact_upto", "chosen", "skips"), [(39, 1, True), (40, 2, False)])
def test_damaged_keys_are_left_out_only_if_no_intact_data_goes_as_far(raftctl, reported, intact_upto, chosen, skips):
    (reported / "n1.json").write_text(json.dumps(damaged(1, entry(5, 40))))
    (reported / "n2.json").write_text(json.dumps(report(2, entry(5, intact_upto))))
    got = raftctl(f"recover plan {reported}/n1.json {reported}/n2.json --lost 3=burnt --skip-damaged --to {reported}/plan")
    plan = decode_plan((reported / "plan").read_bytes())
    assert (plan.chosen, plan.skips_damaged, "Left out" in got.out) == (chosen, skips, skips)


def test_a_refused_plan_promises_nothing(raftctl, reported):
    (reported / "n1.json").write_text(json.dumps(damaged(1, entry(5, 40))))
    got = raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt", code=5)
    assert "has-state" in got.err
    assert "--skip-damaged" in got.err
    assert "its data is damaged" in got.out
    assert "continue with" not in got.out
    assert "Kept" not in got.out


# -- what is lost ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("count", "left", "nothing"), [(3, 1, False), (3, 2, True), (4, 2, True), (5, 2, False), (5, 3, True)]
)
def test_nothing_is_lost_where_every_quorum_had_a_survivor(count, left, nothing):
    voters = tuple(range(1, count + 1))
    reports = [report(node, entry(5, 40), voters) for node in voters[:left]]
    assert choose(read(*reports), dict.fromkeys(voters[left:], "x")).loses_nothing is nothing


def test_a_survivor_that_lacks_what_it_had_promised_proves_nothing():
    reports = [report(node, entry(5, 40), (1, 2, 3, 4)) for node in (1, 2)]
    reports[0]["hard_state"]["recovery"] = {"until": entry(5, 90), "reason": "wiped"}
    assert not choose(read(*reports), {3: "x", 4: "x"}).loses_nothing


def test_a_survivor_that_knows_no_members_proves_nothing(raftctl, reported):
    blank = report(1, entry(0, 0), log=None, state_machine=None)
    blank["identity"]["membership"] = {"configs": [], "learners": {}, "nodes": {}}
    assert not choose(read(blank), {2: "x", 3: "x"}).loses_nothing
    (reported / "n1.json").write_text(json.dumps(blank))
    assert "every write" in raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt").out


def test_the_log_was_level_when_any_survivor_that_it_covers_was():
    choice = choose(read(report(1, entry(5, 40), contact="2026-01-01T00:00:07Z"), report(2, entry(5, 41))), {3: "x"})
    assert choice.level_until == "2026-01-01T00:00:07Z"


# -- the rules -------------------------------------------------------------------------------------


def test_survivors_with_a_quorum_need_no_recovery():
    assert failed(choose(read(report(1, entry(5, 40)), report(2, entry(5, 40))), {3: "x"})) == ["majority-lost"]


def test_each_voter_of_a_joint_configuration_is_accounted_for():
    joint = configuration(1, 2, 3, at=entry(5, 30), joint=(3, 4, 5))
    choice = choose(read(report(1, entry(5, 40), memberships=[joint])), {2: "x", 3: "x"})
    assert failed(choice) == ["all-accounted"]
    assert "nodes 4 and 5" in next(item.measured for item in rules(choice, SignsOfLife()) if item.rule == "all-accounted")


def test_the_membership_of_a_snapshot_supersedes_the_first_one():
    snapshot = {"last_log_id": entry(5, 30), "is_whole": True, "membership": configuration(1, 2, 3)}
    assert failed(choose(read(report(1, entry(5, 40), (1,), snapshots=[snapshot])), {2: "x", 3: "x"})) == []


def test_the_membership_of_a_snapshot_supersedes_a_change_that_was_never_committed():
    five = (1, 2, 3, 4, 5)
    snapshot = {"last_log_id": entry(5, 30), "is_whole": True, "membership": configuration(*five)}
    deposed = report(2, entry(4, 50), memberships=[configuration(1, 2, at=entry(4, 50))])
    assert choose(read(report(1, entry(5, 40), snapshots=[snapshot]), deposed), {}).configuration.voters == five


def test_a_lost_node_that_answers_is_not_lost():
    assert failed(choose(read(report(1, entry(5, 40))), {2: "x", 3: "x"}), [3]) == ["lost-silent"]


def test_a_node_whose_engine_is_stopped_is_lost_only_after_a_failure():
    choice = choose(read(report(1, entry(5, 40))), {2: "x", 3: "x"})
    assert failed(choice, [3], state="shutdown") == ["lost-silent"]
    assert failed(choice, [3], state="shutdown", fatal="the directory is gone") == []


def test_a_running_node_that_the_survivor_never_heard_of_refuses_the_plan():
    assert failed(choose(read(report(1, entry(5, 40))), {2: "x", 3: "x"}), [6]) == ["lost-silent"]


def test_a_survivor_that_runs_again_needs_a_new_report():
    assert failed(choose(read(report(1, entry(5, 40))), {2: "x", 3: "x"}), [1]) == ["stopped"]


def test_a_learner_needs_a_report_or_a_reason():
    members = configuration(1, 2, 3, at=entry(5, 30)) | {"learners": {"4": incarnation(4)}}
    reports = read(report(1, entry(5, 40), memberships=[members]))
    assert failed(choose(reports, {2: "x", 3: "x"})) == ["all-accounted"]
    assert failed(choose(reports, {2: "x", 3: "x", 4: "x"})) == []


def test_a_survivor_that_cannot_start_is_no_part_of_a_quorum(raftctl, reported):
    (reported / "n2.json").write_text(json.dumps(report(2, entry(5, 20), problems=[{"kind": "lost_entries"}])))
    got = raftctl(f"recover plan {reported}/n1.json {reported}/n2.json --lost 3=burnt")
    assert "1 of 3 voters left" in got.out
    assert "writes that only nodes 2 and 3 stored" in got.out


def test_contact_in_a_later_term_says_nothing_about_the_chosen_log():
    cut = report(1, entry(6, 10), contact="2026-01-01T00:00:07Z")
    assert choose(read(cut, report(2, entry(5, 40), committed=entry(5, 30))), {3: "x"}).level_until is None


def test_a_report_of_a_running_node_does_not_count():
    assert failed(choose(read(report(1, entry(5, 40), running_process=7)), {2: "x", 3: "x"})) == ["stopped"]


# -- the command -----------------------------------------------------------------------------------


@pytest.fixture
def reported(tmp_path, cluster) -> Path:
    (tmp_path / "n1.json").write_text(json.dumps(report(1, entry(5, 40), committed=entry(5, 30))))
    return tmp_path


def test_the_plan_is_written_and_says_what_to_type(raftctl, reported):
    got = raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    assert "1 of 3 voters left, 2 needed" in got.out
    assert "entries 31 to 40 may never have been acknowledged" in got.out
    assert f"new-cluster --config node.toml --plan {reported}/plan.json --confirm orders\n" in got.out
    assert f"recover finish {reported}/plan.json --add 2=127.0.0.1:9202,URL --add 3=127.0.0.1:9203,URL" in got.out
    plan = decode_plan((reported / "plan.json").read_bytes())
    assert (plan.chosen, plan.survivors[0].last) == (1, EntryId(5, 1, 40))
    assert [(lost.node_id, lost.reason) for lost in plan.lost] == [(2, "burnt"), (3, "burnt")]
    again = raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json", code=2)
    assert "already exists" in again.err


def test_the_command_for_a_served_class_names_it(raftctl, reported):
    (reported / "n1.json").write_text(json.dumps(report(1, entry(5, 40), served_class="shop:Shop")))
    got = raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    assert f"--plan {reported}/plan.json --confirm orders --state-machine shop:Shop\n" in got.out


@pytest.mark.parametrize("reply", [httpx.Response(401), httpx.ReadTimeout("paused")])
def test_a_lost_node_that_listens_without_a_status_is_not_silent(raftctl, reported, cluster, reply):
    line = f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt"
    cluster.answers("/v1/status", *[reply] * 10, method="GET", node=2)
    got = raftctl(f"{line} --to {reported}/plan.json -o json", code=5)
    assert {rule["rule"]: rule["verdict"] for rule in got.data["rules"]}["lost-silent"] == "unknown"
    assert not (reported / "plan.json").exists()
    raftctl(f"{line} --override lost-silent")
    cluster.down[2] = httpx.ConnectError("[Errno 111] Connection refused")
    raftctl(line)


def test_a_listener_that_never_answers_accepts_connections():
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        assert accepts_connections(address, 30)
        assert accepts_connections(f"https://{address}", 30)
        assert not accepts_connections(f"127.0.0.1:{closed.getsockname()[1]}", 30)


def test_a_cluster_is_not_recovered_twice(raftctl, reported, cluster):
    cluster.nodes[2]["continues"] = {CLUSTER_ID: entry(5, 40)}
    assert "not-recovered" in raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt", code=5).err


def test_without_a_reason_for_each_lost_node_nothing_is_written(raftctl, reported):
    got = raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --to {reported}/plan.json", code=5)
    assert '--lost 3="WHY"' in got.err
    assert not (reported / "plan.json").exists()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("{0}/n1.json {0}/n1.json", "reports of node 1"),
        ("{0}/n1.json --lost 1=burnt", "named in --lost"),
        ("{0}/n1.json --lost 2", "expected NODE=WHY"),
        ("{0}", "is a directory"),
        ("{0}/other", "is not a report"),
    ],
)
def test_wrong_usage_is_named(raftctl, reported, line, message):
    (reported / "other").write_text("{}")
    assert message in raftctl(f"recover plan {line.format(reported)}", code=2).err


def test_files_are_found_below_home_and_missing_ones_are_13(raftctl, reported, monkeypatch):
    monkeypatch.setenv("HOME", str(reported))
    raftctl("recover plan ~/n1.json --lost 2=burnt --lost 3=burnt --to=~/plan.json")
    assert (reported / "plan.json").exists()
    assert "~/none.json" in raftctl("recover plan ~/none.json", code=13).err
    assert "it is the report of a node" in raftctl("recover finish ~/n1.json", code=2).err


def test_numbers_are_beyond_what_the_old_cluster_can_have_given():
    choice = choose(read(report(1, entry(5, 40))), {2: "x", 3: "x"})
    first, second = make_plan(choice, NOW), make_plan(choice, NOW + 1)
    assert first.base.index > 10**13
    assert second.base.index > make_plan(choice, NOW + 0.5).base.index > first.base.index
    assert first.new_cluster_id != second.new_cluster_id


def test_the_latest_start_counts_that_any_survivor_knows():
    plan = make_plan(choose(read(report(1, entry(5, 40)), report(2, entry(5, 40))), {3: "x"}), NOW)
    assert {start.node_id: start.number for start in plan.starts} == {1: 3, 2: 3, 9: 2}


@pytest.mark.parametrize(
    ("committed", "later", "changes", "is_watched"),
    [
        pytest.param(20, [], {}, False, id="removed"),
        pytest.param(19, [], {}, True, id="the removal may be uncommitted"),
        pytest.param(20, [configuration(1, 2, 3, 9, at=entry(5, 30))], {}, True, id="added again"),
        pytest.param(20, [], {"hard_state": None}, True, id="the survivor may have lost entries"),
    ],
)
def test_a_removed_node_that_still_runs_is_no_second_cluster(committed, later, changes, is_watched):
    memberships = [configuration(1, 2, 3, 9, at=entry(5, 10)), configuration(1, 2, 3, at=entry(5, 20)), *later]
    survivor = report(1, entry(5, 40), committed=entry(5, committed), memberships=memberships, **changes)
    plan = make_plan(choose(read(survivor), {2: "x", 3: "x"}), NOW)
    assert [start.node_id for start in plan.starts] == ([1, 9] if is_watched else [1])


@pytest.mark.parametrize(
    ("status", "message"),
    [
        ({"cluster_id": "e" * 32}, "raft-engine new-cluster --config node.toml --join"),
        ({"incarnation": "e" * 32}, "raftctl rejoin-node 2"),
        (None, "start node 2"),
    ],
)
def test_a_node_that_cannot_take_part_is_named_with_the_remedy(raftctl, reported, cluster, status, message):
    raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    new_id = decode_plan((reported / "plan.json").read_bytes()).new_cluster_id
    for node in cluster.nodes.values():
        node["cluster_id"] = new_id
    if status is None:
        cluster.down[2] = httpx.ConnectError("[Errno 111] Connection refused")
    else:
        cluster.nodes[2] |= status
    others = " ".join(f"--add {node}=127.0.0.1:{9200 + node},{url(node)}" for node in (2, 3))
    assert message in raftctl(f"recover finish {reported}/plan.json {others} --yes --timeout 0", code=5).err
    assert cluster.mutations == []


@pytest.mark.slow
def test_nodes_that_start_are_waited_for_and_may_have_new_addresses(raftctl, reported, cluster):
    raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    new_id = decode_plan((reported / "plan.json").read_bytes()).new_cluster_id
    cluster.voters = [1]
    cluster.nodes = {1: cluster.nodes[1], 4: cluster._status(4) | {"cluster_id": "", "bootstrap_state": "blank"}}
    cluster.lead(None)
    cluster.nodes[1]["cluster_id"] = new_id
    refused = httpx.ConnectError("[Errno 111] Connection refused")
    starts = [refused] * 8

    def elected(_request: httpx.Request) -> httpx.Response:
        cluster.lead(1)
        cluster.nodes[4] |= {"state": "follower", "leader": None, "membership": {}}
        return httpx.Response(200, json=cluster.nodes[4])

    cluster.answers("/v1/status", *starts, elected, method="GET", node=4)
    got = raftctl(f"recover finish {reported}/plan.json --add 4=127.0.0.1:9204,{url(4)} --yes")
    assert "waiting up to 30 s" in got.err
    assert "has 2 voters: nodes 1 and 4" in got.out


@pytest.mark.slow
@pytest.mark.parametrize(("leader", "named"), [(1, [3]), (2, [2, 3])])
def test_finishing_again_keeps_the_voters_that_were_added_before(raftctl, reported, cluster, leader, named):
    raftctl("status")  # the context is pinned to another cluster
    raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    new_id = decode_plan((reported / "plan.json").read_bytes()).new_cluster_id
    cluster.voters = [1, 2]
    cluster.lead(leader)
    for status in cluster.nodes.values():
        status |= {"cluster_id": new_id, "cluster": "orders"}
    added = " ".join(f"--add {node}=127.0.0.1:920{node},{url(node)}" for node in named)
    got = raftctl(f"recover finish {reported}/plan.json {added} --yes")
    assert cluster.voters == [1, 2, 3]
    assert "has 3 voters" in got.out
    assert "equal on 3 nodes" in got.err
    assert "pinned" not in raftctl("kv put key value").err


@pytest.mark.slow
@pytest.mark.parametrize("point", ["after membership/learners", "after membership/voters", "after barrier"])
def test_finishing_again_needs_no_journal(raftctl, reported, cluster, killer, point):
    raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    cluster.voters = [1, 2]
    cluster.lead(1)
    for status in cluster.nodes.values():
        status |= {"cluster_id": decode_plan((reported / "plan.json").read_bytes()).new_cluster_id, "cluster": "orders"}
    line = f"recover finish {reported}/plan.json --add 3=127.0.0.1:9203,{url(3)} --yes"
    assert dies(killer, line, point)
    expire(cluster)
    raftctl(line)
    assert cluster.voters == [1, 2, 3]


def test_finishing_before_the_plan_was_carried_out_leaves_the_only_copy_in_place(raftctl, reported, cluster):
    raftctl(f"recover plan {reported}/n1.json --lost 2=burnt --lost 3=burnt --to {reported}/plan.json")
    cluster.nodes[1]["cluster_id"] = CLUSTER_ID
    err = raftctl(f"recover finish {reported}/plan.json --add 3=127.0.0.1:9203,{url(3)} --yes", code=5).err
    assert mentions(err, "node 1", "old cluster")
    assert "--join" not in err


def test_reports_of_two_clusters_are_refused():
    other = report(2, entry(5, 40))
    other["identity"]["cluster_id"] = "b" * 32
    with pytest.raises(CtlError, match="different clusters"):
        choose(read(report(1, entry(5, 40)), other), {3: "x"})
