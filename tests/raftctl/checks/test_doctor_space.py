"""What `doctor`, `status` and `health` say about a lack of disk space."""

from __future__ import annotations

import httpx
import pytest

from raftctl.commands.observe import doctor
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, log_id

MIB = 2**20
FOR_KEYS = ["kv usage", "kv delete --prefix PREFIX"]


@pytest.fixture
def found(cluster, raftctl, monkeypatch):
    """Return a function that returns the findings of one rule."""
    monkeypatch.setattr(doctor, "_POLL_AGAIN_S", 0.0)
    return lambda rule="disk": [one for one in raftctl("doctor -o json", code=None).data["findings"] if one["rule"] == rule]


def commands(finding):
    return [" ".join(words[1:]) for words in finding["fix_commands"]]


def fill(cluster, *nodes, left=48, keys=100, log=16, spare=0, retired=0, other=0, **reserve):
    """Give nodes a reserve of 48 MiB. All sizes are in MiB."""
    sizes = {"log": log + spare, "state": keys, "retired": retired, "other": other}
    space = {f"{name}_bytes": size * MIB for name, size in sizes.items()}
    reserve |= {"reserve_bytes": 48 * MIB, "available_bytes": left * MIB, "has_space": left > 50}
    counts = {"keys": 9, "bytes": keys * MIB, "file_bytes": keys * MIB}
    for node in nodes:
        cluster.nodes[node].update(
            free_bytes=left * MIB, log_bytes=log * MIB, kv=counts, reserve=reserve, snapshot_is_point=True
        )
        cluster.retired[node] = [{"name": "retired-1", "size_bytes": retired * MIB}] if retired else []
        cluster.answers("/v1/node/space", lambda _: httpx.Response(200, json=space), method="GET", node=node)


def stop(cluster, *nodes, purgeable=32):
    full_disk = {"purgeable_bytes": purgeable * MIB, "needed_bytes": 20 * MIB}
    for node in nodes:
        cluster.nodes[node].update(state="shutdown", fatal="ENOSPC", free_bytes=0, full_disk=full_disk, leader=None)


@pytest.mark.parametrize(
    ("sizes", "severities"),
    [
        ({"left": 80}, []),
        ({"left": 79}, ["warn"]),
        ({"left": 1000, "keys": 10_000}, ["warn"]),
        ({"left": 100, "keeps_log": True}, ["warn"]),
        ({"left": 49}, ["bad"]),
    ],
)
def test_the_warning_comes_before_the_reserve(cluster, found, sizes, severities):
    fill(cluster, 2, **sizes)
    assert [one["severity"] for one in found()] == severities


def test_unused_space_in_the_nodes_files_hides_no_full_disk(cluster, found):
    fill(cluster, 2, left=200)
    cluster.nodes[2]["free_bytes"] = 0
    assert [one["severity"] for one in found()] == ["warn"]


@pytest.mark.parametrize(("left", "advised"), [(47, ["rejoin-node 3 --discard-old-data"]), (20, []), (500, [])])
def test_a_node_without_room_for_a_second_copy_can_give_up_its_first(cluster, found, left, advised):
    fill(cluster, 1, 2, 3, left=left)
    cluster.nodes[3]["alarms"] = [{"code": "snapshot_rejected", "detail": "no space", "hint": "free space"}]
    assert commands(found("alarms")[0]) == advised


def test_a_full_store_keeps_its_third_voter(cluster, raftctl):
    fill(cluster, 1, 2, 3)
    demote = "member demote 3 --yes --confirm demo"
    raftctl(demote, code=5)
    raftctl(f"{demote} --override space")
    assert cluster.learners == [3]


def test_the_largest_part_is_named_first(cluster, found):
    fill(cluster, 2, retired=30, other=500)
    parts = "files outside this node's data 500.0 MiB, database 100.0 MiB, retired data 30.0 MiB, log 16.0 MiB"
    assert found()[0]["evidence"].endswith(parts)


def test_a_database_that_is_larger_than_its_keys_is_explained(cluster, found):
    fill(cluster, 2)
    cluster.nodes[2]["kv"]["bytes"] = 60 * MIB
    assert mentions(found()[0]["evidence"], "database 100.0 MiB", "values take 60.0 MiB", "frees whole pages")


def test_a_database_that_the_node_could_not_open_is_not_called_empty(cluster, found):
    fill(cluster, 2)
    cluster.nodes[2]["kv"] = {"keys": 0, "bytes": 0}
    evidence = found()[0]["evidence"]
    assert "database 100.0 MiB" in evidence
    assert "values take" not in evidence


def test_a_quota_is_named_in_place_of_the_free_space(cluster, found):
    fill(cluster, 2)
    stop(cluster, 2, purgeable=0)
    cluster.nodes[2]["over_quota"] = True
    (finding,) = found()
    assert finding["evidence"].startswith("has reached its disk quota")
    assert "raise the disk quota" in finding["fix"]


def test_the_advice_for_a_lost_quorum_names_the_quota(cluster, found):
    stop(cluster, 1, 2, 3, purgeable=0)
    for status in cluster.nodes.values():
        status["over_quota"] = True
    advice = found("leader")[0]["fix"]
    assert "quota" in advice
    assert "disk space" not in advice


def test_a_node_that_has_not_measured_its_space_is_described_by_its_status(cluster, found):
    cluster.nodes[2].update(free_bytes=MIB, log_bytes=64 * MIB, kv={"bytes": MIB, "file_bytes": 2 * MIB})
    (finding,) = found()
    assert mentions(finding["evidence"], "log 64.0 MiB, database 2.0 MiB", "not report")
    assert commands(finding) == ["purge-log --upto snapshot --node 2"]  # a snapshot would not fit


@pytest.mark.parametrize(("short", "down", "advised"), [([2], [], []), ([2], [3], []), ([2, 3], [], FOR_KEYS)])
def test_keys_are_given_up_only_if_too_few_voters_have_space(cluster, found, short, down, advised):
    fill(cluster, *short)
    cluster.down |= dict.fromkeys(down, REFUSED)
    assert commands(found()[0]) == advised


def test_keys_are_given_up_for_a_full_store_of_which_only_the_leader_answers(cluster, found):
    fill(cluster, 1, refuses_writes=True)
    cluster.down |= {2: REFUSED, 3: REFUSED}
    cluster.nodes[1]["election_timeout_max_ms"] = 1000
    for node in (2, 3):
        cluster.target(node).update(state="replicate", last_ack_ms_ago=1)
    assert commands(found("store-full")[0]) == FOR_KEYS


@pytest.mark.parametrize("state", ["snapshot", "probe"])
def test_a_node_that_rejects_snapshots_is_not_waited_for(cluster, found, state):
    cluster.nodes[1] |= {"purged": log_id(50), "waiting_ms": {"3": 60_000}, "stalled_members": [3]}
    cluster.target(3).update(state=state, matching=log_id(10), lag=100_000)
    assert found("lag")
    cluster.nodes[3]["alarms"] = [{"code": "snapshot_rejected", "detail": "no space", "hint": "free space"}]
    assert (found("lag"), found("needs-snapshot"), len(found("alarms"))) == ([], [], 1)


@pytest.mark.parametrize(
    ("sizes", "advised"),
    [
        ({"spare": 16}, FOR_KEYS),
        ({"keys": 0, "log": 64}, ["purge-log --upto snapshot --snapshot --all"]),
        ({"keys": 0, "spare": 64}, ["purge-log --upto snapshot --all"]),
        ({"keys": 0, "retired": 64}, ["retired remove --node 1"]),
        ({"keys": 0, "other": 64}, []),
        ({"keys": 4, "other": 130, "left": 10}, []),
    ],
)
def test_only_commands_that_free_space_are_advised(cluster, found, sizes, advised):
    fill(cluster, 1, 2, 3, **sizes)
    assert commands(found()[0]) == advised


def test_no_command_is_advised_that_needs_the_missing_quorum(cluster, found):
    fill(cluster, 2, retired=64)
    cluster.down |= {1: REFUSED, 3: REFUSED}
    assert commands(found()[0]) == []


def test_an_application_is_not_told_to_delete_keys(cluster, found):
    fill(cluster, 1, 2, 3)
    for status in cluster.nodes.values():
        status.update(application="v1", reserve=None)
    assert commands(found()[0]) == []


@pytest.mark.parametrize("rule", ["leader", "engine", "disk"])
def test_each_finding_about_stopped_engines_leads_to_one_purge(cluster, found, rule):
    stop(cluster, 1, 2, 3)
    assert commands(found(rule)[0]) == ["purge-log --upto snapshot --all"]


def test_a_stopped_engine_without_old_log_needs_space(cluster, found):
    stop(cluster, 2, purgeable=0)
    stop(cluster, 3)
    without_log, with_log = found()
    assert (commands(without_log), commands(with_log)) == ([], ["purge-log --upto snapshot --node 3"])
    assert "20.0 MiB" in without_log["fix"]


@pytest.mark.usefixtures("found")
def test_fix_deletes_nothing(cluster, raftctl):
    fill(cluster, 1, 2, 3, log=64, retired=64, refuses_writes=True)
    assert raftctl("doctor --fix --yes --confirm demo -o json", code=10).data["fixes"] == []
    assert cluster.mutations == []


def test_a_full_store_is_not_healthy(cluster, raftctl):
    fill(cluster, 1, 2, 3, refuses_writes=True)
    status = raftctl("status")
    assert mentions(status.out + status.err, "FULL", "reserve", "raftctl doctor")
    assert "space" in raftctl("health", code=10).out
