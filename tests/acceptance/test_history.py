"""The records of commands and the notes of outages, on real nodes."""

from __future__ import annotations

import shutil

import pytest

from tests.acceptance.cluster import wait_until

pytestmark = pytest.mark.slow

CONFIRMED = ("--yes", "--confirm", "demo")


def events(cluster, kind):
    return cluster.raftctl("history", "--kind", kind, "-o", "json").data["items"]


def test_a_command_outlives_the_machine_that_carried_it_out(cluster):
    leader = cluster.leader()
    cluster.raftctl("member", "remove", str(leader.node_id), *CONFIRMED, "--reason", "old disk")
    leader.kill()
    shutil.rmtree(leader.data)
    [removal] = wait_until(lambda: [one for one in events(cluster, "action") if one["recorded"]], "the record is applied")
    assert (f"member remove {leader.node_id}", "old disk", "done") == (
        removal["what"],
        removal["reason"],
        removal["outcome"],
    )


def test_commands_for_all_keys_neither_see_nor_change_the_records(cluster, tmp_path):
    def records():
        return cluster.raftctl("kv", "list", "raftctl/history/", "-o", "name").stdout.split()

    cluster.put("a", b"1")
    backup = str(tmp_path / "one.raftbackup")
    cluster.raftctl("trigger", "snapshot")
    cluster.raftctl("backup", "save", backup)
    cluster.raftctl("trigger", "snapshot")
    before = records()
    assert len(before) == 2
    for reading in (("kv", "list"), ("kv", "export"), ("kv", "usage", "raftctl/"), ("backup", "list", backup)):
        assert "history" not in cluster.raftctl(*reading).stdout
    cluster.raftctl("kv", "delete", "--prefix", "", "--override", "not-all-keys", *CONFIRMED)
    cluster.raftctl("backup", "restore-keys", backup, "--all", "--delete-newer", *CONFIRMED)
    after = set(records())
    assert (after >= set(before), len(after)) == (True, 4)  # each of these two commands has added its own


def test_the_outage_of_a_follower_is_shown(cluster):
    follower = cluster.followers()[0]

    def has_notes(count):
        return [one["node"] for one in events(cluster, "outage")].count(follower.node_id) >= count

    follower.kill()
    wait_until(lambda: has_notes(1), "the leader notes the silence")
    follower.start()
    wait_until(lambda: has_notes(2), "the leader notes the return")
