"""Do explain, watch, top, doctor, verify digest and snapshot list tell the truth about real
nodes?
"""

from __future__ import annotations

import json
import signal

import pytest

from tests.acceptance.cluster import Cluster, Load, wait_until

pytestmark = pytest.mark.slow


def test_what_is_explained_is_what_then_happens(shared: Cluster):
    leader = shared.leader().node_id
    heir = shared.followers()[0].node_id
    explanation = shared.raftctl("explain", "transfer-leader", "--to", str(heir), "-o", "json").data
    assert [True] == [chance["can_win"] for chance in explanation["elections"][0]["candidates"] if chance["node"] == heir]
    assert (explanation["refused"], explanation["undo"]) == (False, f"raftctl trigger transfer-leader --to {leader}")
    shared.raftctl("transfer-leader", "--to", str(heir), "--yes")
    assert shared.leader().node_id == heir


def test_what_explain_says_would_be_refused_is_refused(shared: Cluster):
    leader = str(shared.leader().node_id)
    explanation = shared.raftctl("explain", "allow-next-revert", "--to", leader, "-o", "json").data
    rules = [rule["rule"] for rule in explanation["rules"] if rule["verdict"] == "fail"]
    assert (explanation["refused"], rules) == (
        True,
        shared.raftctl("allow-next-revert", "--to", leader, "--yes", "--confirm", "demo", "-o", "json", code=5).error[
            "rule_ids"
        ],
    )


def test_watch_shows_a_transfer_until_ctrl_c(shared: Cluster):
    heir = shared.followers()[0].node_id
    watcher = shared.start_raftctl("watch", "--node", str(heir), "--kind", "status", "--kind", "leader", "-o", "json")
    events = (json.loads(line)["data"] for line in watcher.lines())
    first = next(events)
    assert (first["event"], first["data"]["state"]) == ("status", "follower")
    shared.raftctl("transfer-leader", "--to", str(heir), "--yes")
    assert any(event["data"]["leader"] == heir for event in events)
    watcher.send_signal(signal.SIGINT)
    _out, errors = watcher.communicate(timeout=60)
    assert (watcher.returncode, errors) == (-signal.SIGINT, "")


def test_digests_are_equal_at_rest_and_while_writes_go_on(shared: Cluster):
    at_rest = shared.raftctl("verify", "digest", "-o", "json").data
    assert (at_rest["equal"], at_rest["complete"]) == (True, True)
    with Load(shared, "digest") as load:
        load.more(20)
        under_load = shared.raftctl("verify", "digest", "-o", "json").data
    assert (under_load["equal"], under_load["complete"]) == (True, True)


def test_snapshots_are_listed_as_they_are(shared: Cluster):
    shared.raftctl("kv", "put", "snapshot-list", "1")
    end = shared.raftctl("snapshot", "-o", "json").data["effective"]["upto"]
    items = shared.raftctl("snapshot", "list", "-o", "json").data["items"]
    leader = next(item for item in items if item["node"] == shared.leader().node_id)
    assert leader["last_log_id"].endswith(f".{end}")


def test_top_counts_the_writes(shared: Cluster):
    with Load(shared, "top") as load:
        load.more(5)

        def counted() -> bool:
            lines = shared.raftctl("top", "--count", "3", "--interval", "500ms", "-o", "jsonl").stdout.splitlines()
            first, *rates = [json.loads(line)["data"]["committed_per_s"] for line in lines]
            assert first is None
            return any(rates)

        wait_until(counted, "top sees writes, unless none is committed within the second that it looks")
