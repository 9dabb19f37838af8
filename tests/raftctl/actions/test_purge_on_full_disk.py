"""`purge-log` on nodes whose engines a full disk has stopped."""

from __future__ import annotations

import httpx
import pytest

MIB = 2**20
PURGE = "purge-log --upto snapshot -o json"


def fill(cluster, *nodes, purgeable=32 * MIB, free=4 * MIB):
    cluster.lead(None)
    for node in nodes:
        cluster.nodes[node] |= {
            "state": "shutdown",
            "fatal": "writing failed with ENOSPC",
            "free_bytes": free,
            "full_disk": {"purgeable_bytes": purgeable, "needed_bytes": 64 * MIB},
        }


@pytest.mark.parametrize("options", ["", "--snapshot", "--strict"])
def test_all_nodes_are_purged_without_a_leader_or_a_new_snapshot(cluster, raftctl, options):
    fill(cluster, 1, 2, 3)
    assert [item["node"] for item in raftctl(f"{PURGE} --all --yes {options}").data["items"]] == [1, 2, 3]
    assert len(cluster.mutations) == 3


def test_no_request_relies_on_a_term_that_the_returning_nodes_will_end(cluster, raftctl):
    fill(cluster, 1, 2)
    raftctl(f"{PURGE} --all --yes")
    assert ["expect" in body for *_, body in cluster.mutations] == [False] * 3


@pytest.mark.parametrize("disk", [{}, {"purgeable": None}, {"purgeable": 0, "free": 99 * MIB}])
def test_a_dry_run_passes_if_the_node_may_return(cluster, raftctl, disk):
    fill(cluster, 1, **disk)
    assert raftctl(f"{PURGE} --node 1 --dry-run").data["changed"]


def test_the_plan_names_a_node_that_will_need_a_snapshot(cluster, raftctl):
    fill(cluster, 1, 2, 3)
    covered = cluster.nodes[1]["snapshot"]
    cluster.nodes[3]["last_log"] = covered | {"index": covered["index"] - 1}
    assert "node 3 still needs" in str(raftctl(f"{PURGE} --node 1 --dry-run").data)


@pytest.mark.parametrize(
    ("full", "missing", "free", "warnings"),
    [((1, 2, 3), 1, MIB, 1), ((2, 3), 1, MIB, 1), ((1, 2), 1, MIB, 1), ((1, 2), 1, 999 * MIB, 0), ((1, 2, 3), 0, MIB, 0)],
)
def test_a_script_is_warned_of_a_snapshot_that_may_not_fit(cluster, raftctl, full, missing, free, warnings):
    fill(cluster, *full)
    covered = cluster.nodes[1]["snapshot"]
    log_end = covered["index"] - missing
    cluster.nodes[3] |= {"last_log": covered | {"index": log_end}, "free_bytes": free}
    assert raftctl(f"{PURGE} --all --yes").out.count(f"on node 3, or --upto {log_end}") == warnings


def test_a_skipped_node_is_advised_space_and_no_second_purge(cluster, raftctl):
    fill(cluster, 1, 3)
    fill(cluster, 2, purgeable=0)
    shown = raftctl(f"{PURGE} --all --yes", code=10).out
    assert ("60.0 MiB" in shown, "--node 2" in shown) == (True, False)


def test_with_nothing_to_free_the_refusal_names_the_missing_space(cluster, raftctl):
    fill(cluster, 1, 2, 3, purgeable=0)
    cluster.nodes[3]["free_bytes"] = MIB
    hint = raftctl(f"{PURGE} --all --yes", code=5).error["hint"]
    assert all(part in hint for part in ("node 1", "node 2", "node 3", "60.0 MiB", "63.0 MiB"))
    assert not cluster.mutations


def test_a_node_with_nothing_to_free_does_not_hold_up_the_others(cluster, raftctl):
    fill(cluster, 1, purgeable=0)
    fill(cluster, 2, 3)
    assert [item["changed"] for item in raftctl(f"{PURGE} --all --yes", code=10).data["items"]] == [False, True, True]


def test_a_purged_log_is_no_success_while_the_engine_is_stopped(cluster, raftctl):
    fill(cluster, 1)
    cluster.nodes[1]["purged"] = cluster.nodes[1]["snapshot"]
    cluster.answers("/v1/trigger/purge-log", httpx.Response(202, json={"action": "purge_log", "node": 1, "observed": False}))
    raftctl(f"{PURGE} --node 1 --yes --timeout 1s", code=7)


def test_a_snapshot_is_still_refused(cluster, raftctl):
    fill(cluster, 1, 2, 3)
    raftctl("snapshot --all", code=5)


@pytest.mark.parametrize(("free_bytes", "is_advised"), [(0, False), (2**30, True)])
def test_a_running_node_is_advised_a_snapshot_only_if_it_has_space(cluster, raftctl, free_bytes, is_advised):
    cluster.nodes[1]["free_bytes"] = free_bytes
    assert ("add --snapshot" in raftctl("purge-log --upto snapshot --node 1 --dry-run").out) == is_advised


@pytest.mark.parametrize(("options", "code"), [("70", 10), ("70 --snapshot", 10), ("70 --no-snapshot", 0), ("50", 0)])
def test_a_stopped_engine_purges_what_its_snapshot_covers_and_says_if_that_is_less(cluster, raftctl, options, code):
    fill(cluster, 1)
    data = raftctl(f"purge-log --node 1 --yes -o json --upto {options}", code=code).data
    assert (data["effective"]["upto"], cluster.paths, cluster.all_run()) == (50, ["/v1/trigger/purge-log"], True)


@pytest.mark.parametrize(("options", "code", "end"), [("", 10, 50), ("--snapshot", 0, 70)])
@pytest.mark.parametrize("state", ["nearly full", "keys", "application"])
def test_a_node_without_room_takes_a_snapshot_only_on_request(cluster, raftctl, state, options, code, end):
    cluster.nodes[1] |= {
        "nearly full": {"free_bytes": 1000},
        "keys": {"free_bytes": 50 * MIB, "kv": {"keys": 1, "bytes": 40 * MIB}},
        "application": {"free_bytes": 50 * MIB, "kv": None, "application": "shop"},
    }[state]
    cluster.answers("/v1/node/space", httpx.Response(200, json={"snapshot_bytes": 40 * MIB}), method="GET")
    result = raftctl(f"purge-log --upto 70 --yes -o json {options}", code=code)
    assert (result.data["effective"]["upto"], "ends-at-upto" in result.out) == (end, code == 10)
