"""verify digest and snapshot list: is what should be equal equal, and what has each node written
down?
"""

from __future__ import annotations

import sys

import httpx
import pytest

from raftctl.output import render
from tests.raftctl.fake_cluster import DIGEST, REFUSED, log_id, problem, timeout_of


def at(index, digest=DIGEST, **more):
    return httpx.Response(200, json={"index": index, "digest": digest, "algorithm": "xxh3-128", **more})


def test_equal_digests_of_nodes_that_rest_are_0_and_nothing_is_written(cluster, raftctl):
    data = raftctl("verify digest -o json").data
    assert (data["equal"], data["complete"], data["index"], data["marked"]) == (True, True, 101, False)
    assert [1, 2, 3] == [node["node"] for node in data["nodes"]]
    assert [] == cluster.mutations
    assert "equal on all 3 nodes at entry 101" in raftctl("verify digest").out


def test_another_digest_is_14_and_its_node_is_named_with_the_fix(cluster, raftctl):
    cluster.answers("/v1/digest", *[at(101, "cd" * 32)] * 2, method="GET", node=2)
    result = raftctl("verify digest -o json", code=14)
    assert ([2], False) == (result.data["differing"], result.data["equal"])
    assert "raftctl rejoin-node 2" in raftctl("verify digest", code=14).out


@pytest.mark.parametrize(
    ("replies", "code", "differing", "not_comparable"),
    [
        ("a1 a1 b2", 10, [], [3]),
        ("a1 a1 a2", 0, [], []),
        ("a1 b2 b2", 10, [], [1]),
        ("a1 b1 b2", 14, [1], []),
        ("a a b1", 14, [3], []),
    ],
)
def test_another_program_is_not_other_data(cluster, raftctl, replies, code, differing, not_comparable):
    for node, reply in enumerate(replies.split(), start=1):
        cluster.answers("/v1/digest", *[at(101, reply[0] * 64, program=reply[1:])] * 2, method="GET", node=node)
    data = raftctl("verify digest -o json", code=code).data
    assert (differing, not_comparable) == (data["differing"], data["not_comparable"])
    assert {0: True, 10: None, 14: False}[code] is data["equal"]
    assert bool(differing) == ("rejoin-node" in raftctl("verify digest", code=code).out)


def test_without_a_majority_no_node_is_named_for_a_rebuild(cluster, raftctl):
    for node in (1, 2):
        cluster.answers("/v1/digest", *[at(101, str(node) * 64)] * 2, method="GET", node=node)
    data = raftctl("verify digest -o json", code=14).data
    assert (data["differing"], data["digest"]) == ([1, 2, 3], None)
    assert "rejoin-node" not in raftctl("verify digest", code=14).out


@pytest.mark.parametrize("halted", [[3], [1, 2, 3]])
def test_a_halted_node_is_not_waited_for(cluster, raftctl, halted):
    for node in halted:
        alarm = {"code": "state_damaged", "detail": "it applies no more entries", "node": node}
        cluster.nodes[node] |= {"alarms": [alarm], "out_of_service": "damaged", "applied": None}
    assert raftctl("verify digest -o json", code=14).data["damaged"] == halted
    assert not [node for _, node, path, _ in cluster.requests if path == "/v1/digest" and node in halted]


def test_a_node_without_space_for_its_snapshot_is_not_waited_for(cluster, raftctl):
    cluster.nodes[1] |= {"stalled_members": [3], "waiting_ms": {"3": 9000}}
    cluster.nodes[3] |= {"alarms": [{"code": "snapshot_rejected", "detail": "no space", "node": 3}]}
    assert raftctl("verify digest -o json", code=10).data["equal"]
    assert {node for _, node, path, _ in cluster.requests if path == "/v1/digest"} == {1, 2}


def test_the_wait_for_a_stalled_node_is_announced(cluster, raftctl):
    cluster.nodes[1] |= {"stalled_members": [3], "waiting_ms": {"3": 9000}}
    assert "--timeout" in raftctl("verify digest").err


def test_while_writes_go_on_an_entry_is_marked(cluster, raftctl):
    cluster.answers("/v1/digest", at(100), method="GET", node=3)
    data = raftctl("verify digest -o json").data
    assert (data["marked"], data["equal"]) == (True, True)
    ((_, node, path, body),) = cluster.mutations
    assert (node, path, body["digest"]) == (1, "/v1/barrier", True)


def test_the_one_try_of_timeout_0_leaves_the_nodes_time_for_the_mark(cluster, raftctl):
    cluster.nodes[3]["applied"] = log_id(99)
    waits = {}
    cluster.hooks.append(lambda request: waits.update({request.url.path: request.url.params.get("wait")}))
    raftctl("verify digest --timeout 0")
    assert "0ms" not in {waits["/v1/barrier"], waits["/v1/digest"]}


def test_nodes_at_different_entries_compute_one_digest_each(cluster, raftctl):
    cluster.nodes[3]["applied"] = log_id(99)
    assert raftctl("verify digest -o json").data["marked"]
    assert sum(path.startswith("/v1/digest") for _, _, path, _ in cluster.requests) == 3


def test_a_client_that_may_not_mark_compares_present_digests(cluster, raftctl):
    cluster.nodes[3]["applied"] = log_id(99)
    cluster.answers("/v1/barrier", problem(403, "forbidden"))
    data = raftctl("verify digest -o json").data
    assert (data["equal"], data["marked"]) == (True, False)


def test_a_mark_that_a_snapshot_jumped_over_is_made_again(cluster, raftctl):
    cluster.answers("/v1/digest", at(100), problem(409, "digest_not_available"), method="GET", node=3)
    assert raftctl("verify digest -o json").data["equal"]
    assert ["/v1/barrier"] * 2 == cluster.paths


@pytest.mark.parametrize(("changes", "code"), [(2, 0), (3, 7)])
def test_a_mark_whose_leader_was_deposed_is_made_again(cluster, raftctl, changes, code):
    cluster.nodes[3]["applied"] = log_id(99)
    cluster.answers("/v1/barrier", *(problem(504, "outcome_unknown") for _ in range(changes)))
    raftctl("verify digest", code=code)
    assert ["/v1/barrier"] * 3 == cluster.paths


def test_a_dry_run_marks_nothing(cluster, raftctl):
    cluster.answers("/v1/digest", *[at(100), at(103), at(105)], method="GET", node=3)
    assert "dry run" in raftctl("verify digest --dry-run", code=7).err
    assert [] == cluster.mutations


def test_without_a_leader_nothing_can_be_marked(cluster, raftctl):
    cluster.lead(None)
    assert raftctl("verify digest -o json").data["equal"]
    cluster.answers("/v1/digest", *[at(100), at(103), at(105)], method="GET", node=3)
    raftctl("verify digest", code=7)


def test_a_node_that_is_down_is_a_row_and_10(cluster, raftctl):
    cluster.down[3] = REFUSED
    data = raftctl("verify digest -o json", code=10).data
    assert (data["equal"], data["complete"], data["nodes"][2]["error"]["code"]) == (True, False, "unreachable")
    assert "node 3 could not be checked" in raftctl("verify digest", code=10).out


DAMAGED = {"code": "state_damaged", "detail": "the key-value store on disk is damaged", "hint": "", "node": 3}


def test_a_node_with_the_alarm_of_the_scrub_is_14_even_if_its_digest_is_equal(cluster, raftctl):
    cluster.nodes[3]["alarms"] = [DAMAGED]
    assert raftctl("verify digest -o json", code=14).data["damaged"] == [3]
    last = raftctl("verify digest", code=14).out.splitlines()[-2:]
    assert last == ["DAMAGED: node 3 reports damage in its data", "  rebuild it with: raftctl rejoin-node 3"]


@pytest.mark.parametrize(("code", "alarms"), [("storage_failed", []), ("fatal", [DAMAGED])])
def test_damage_that_the_digest_meets_is_14(cluster, raftctl, code, alarms):
    def fail(_request):
        cluster.nodes[3]["alarms"] = alarms
        return problem(500, code)

    cluster.answers("/v1/digest", fail, method="GET", node=3)
    out = raftctl("verify digest", code=14).out
    assert "2 of 3 nodes are equal at entry 101\n" in out
    assert "raftctl rejoin-node 3" in out


def test_a_node_that_cannot_read_its_data_is_unchecked_and_not_damaged(cluster, raftctl):
    cluster.nodes[3]["alarms"] = [{"code": "state_unreadable"}]
    cluster.answers("/v1/digest", problem(500, "fatal"), method="GET", node=3)
    assert raftctl("verify digest -o json", code=10).data["damaged"] == []


def test_a_damaged_single_voter_is_not_to_be_rejoined(cluster, raftctl):
    cluster.nodes, cluster.voters = {1: cluster.nodes[1] | {"alarms": [DAMAGED]}}, [1]
    cluster.lead(1)
    out = raftctl("verify digest", code=14).out
    assert ("raft-engine inspect" in out, "rejoin-node" in out) == (True, False)


def test_a_digest_of_a_restored_cluster_stays_beside_its_node_in_80_columns(cluster, raftctl, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr(render, "terminal_columns", lambda _stream: 80)
    for node in (1, 2):
        cluster.answers("/v1/digest", at(62590422682449), method="GET", node=node)
    cluster.answers("/v1/digest", problem(504, "timed_out", "the digest is still being computed"), method="GET", node=3)
    lines = raftctl("verify digest --color never", code=10).out.splitlines()
    assert lines[1:4] == [f"   1  {DIGEST}", f"   2  {DIGEST}", "   3  -"]
    assert "node 3: the digest is still being computed" in lines


@pytest.mark.parametrize(
    ("options", "reading", "code"),
    [
        ("", True, 0),
        ("--at 101", True, 0),
        ("--timeout 2h", True, 0),
        ("--timeout 15m", True, 10),
        ("--timeout 0", True, 10),
        ("", False, 10),
    ],
)
def test_only_an_explicit_timeout_ends_a_digest_that_makes_progress(cluster, raftctl, clock, options, reading, code):
    def late(request):
        asked.append(request.url.params.get("at" if "--at" in options else "resume"))
        clock.now += timeout_of(request) - 5
        return problem(504, "timed_out", measured={"index": 101, "reading": reading})

    asked = []
    cluster.answers("/v1/digest", *[late] * 5, method="GET", node=3)
    raftctl(f"verify digest {options}", code=code)
    assert set(asked[1:]) <= {"101"}


def test_an_entry_can_be_named(cluster, raftctl):
    assert raftctl("verify digest --at 101 -o json").data["index"] == 101
    cluster.answers("/v1/digest", problem(409, "digest_not_available"), method="GET", node=2)
    assert raftctl("verify digest --at 7 -o json", code=10).data["nodes"][1]["error"]["code"] == "digest_not_available"


def test_digests_by_name_are_the_different_ones(cluster, raftctl):
    assert [DIGEST] == raftctl("verify digest -o name").out.split()


def test_snapshots_are_listed_with_what_came_after_them(cluster, raftctl):
    cluster.nodes[2] |= {"snapshot": None, "purged": None, "building_snapshot": True, "kv": {"keys": 1, "bytes": 77}}
    cluster.nodes[1]["purged"] = log_id(40)
    cluster.down[3] = REFUSED
    items = raftctl("snapshot list -o json").data["items"]
    assert ("T2-N1.50", 50, 41) == (items[0]["last_log_id"], items[0]["entries_since"], items[0]["log_begins"])
    assert (None, 100, 1, 77, True) == tuple(
        items[1][name] for name in ("last_log_id", "entries_since", "log_begins", "state_bytes", "building")
    )
    assert "refused" in items[2]["error"]
    assert [["1", "entry"], ["2", "-"], ["3", "-"]] == [
        line.split()[:2] for line in raftctl("snapshot list").out.splitlines()[1:]
    ]


@pytest.mark.parametrize("line", ["snapshot --node 2 list", "snapshot --all list"])
def test_an_option_of_the_trigger_does_not_go_with_the_list(cluster, raftctl, line):
    raftctl(line, code=2)
    assert [] == cluster.mutations


def test_snapshot_without_list_is_the_trigger(cluster, raftctl):
    raftctl("snapshot --node 2")
    assert ["/v1/trigger/snapshot"] == cluster.paths


def test_other_bytes_in_a_snapshot_advise_no_rebuild(cluster, raftctl):
    reply = {"index": 101, "digest": "cd" * 32, "program": "Orders/0123456789ab/snapshot"}
    cluster.answers("/v1/digest", httpx.Response(200, json=reply), method="GET", node=3)
    out = raftctl("verify digest", code=14).out
    assert ("SuppliesDigest" in out, "rejoin-node" in out) == (True, False)


def test_a_difference_names_the_attribute(cluster, raftctl):
    for node, (program, orders, stock) in enumerate(["1aa", "1ba", "2cc"], start=1):
        reply = at(101, orders * 64, program=program, parts={"orders": orders, "stock": stock})
        cluster.answers("/v1/digest", reply, reply, method="GET", node=node)
    assert ["orders"] == raftctl("verify digest -o json", code=14).data["attributes"]
    assert "in orders" in raftctl("verify digest", code=14).out
