"""The last step of an upgrade, beside real nodes of the last release."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from tests.acceptance.cluster import ROOT, wait_until
from tests.acceptance.releases import LAST_RELEASE, RELEASED, source_of
from tests.storage.digests import digest_of

pytestmark = pytest.mark.slow
SURE = ("--yes", "--confirm", "demo", "-o", "json")


@pytest.fixture
def released(tmp_path) -> Path:
    return source_of(RELEASED[LAST_RELEASE], tmp_path)


def run_engine(source, *words):
    command = [sys.executable, "-m", "raft_engine", *map(str, words)]
    return subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=120, check=False)


def restart(node, source):
    node.terminate()
    node.source = source
    node.start()


def doctor(cluster):
    return {one["rule"]: one for one in cluster.raftctl("doctor", "-o", "json", code=None).data["findings"]}


def test_the_step_waits_for_every_member_and_then_shuts_out_the_last_release(make_cluster, released):
    cluster = make_cluster()
    old = cluster[3]
    old.source = released  # so the new cluster keeps the way back
    cluster.begin()
    cluster.put("k", b"v")
    assert "all-upgraded" in str(cluster.raftctl("finish-upgrade", *SURE, code=5).error)
    if cluster.leader() is old:
        cluster.raftctl("transfer-leader", "--to", "1", *SURE)
    assert cluster.leader().post("/v1/membership/finish-upgrade").json()["code"] == "target_refused"
    assert "upgrade-finished" not in doctor(cluster)

    restart(old, ROOT)
    cluster.healthy()
    assert doctor(cluster)["upgrade-finished"]["fix"].endswith("raftctl finish-upgrade")
    assert cluster.raftctl("finish-upgrade", *SURE).data["changed"]
    assert not cluster.raftctl("finish-upgrade", "-o", "json").data["changed"]
    cluster.settled()
    assert "upgrade-finished" not in doctor(cluster)
    assert "finish-upgrade" in cluster.raftctl("history").stdout

    old.terminate()
    (old.data / "lock").unlink()
    before = digest_of(old.data)
    # `cluster apply` refuses a downgrade on this report.
    problems = json.loads(run_engine(released, "inspect", old.data, "-o", "json").stdout)["problems"]
    assert "newer_format" in {problem["kind"] for problem in problems}
    refused = run_engine(released, "serve", "--config", old.config)
    assert (refused.returncode != 0, "format 3 is newer" in refused.stderr) == (True, True), refused.stderr
    (old.data / "lock").unlink()
    assert digest_of(old.data) == before

    shutil.rmtree(old.data)
    old.source = released
    old.start()
    leader = cluster.leader(among=[1, 2])
    leader.post("/v1/trigger/allow-next-revert", {"to": 3}).raise_for_status()
    wait_until(lambda: "finished its upgrade" in leader.log.read_text("utf-8"), "the leader refuses the empty node")
    assert old.status()["last_log"] is None
    assert doctor(cluster)["upgrade-finished"]["node"] == 3
    assert "all-upgraded" in cluster.raftctl("rejoin-node", "3", *SURE, code=5).error["rule_ids"]
    cluster.raftctl("member", "remove", "3", *SURE)
    assert "earlier release" in str(cluster.raftctl("member", "add", old.member, *SURE, code=None).error)


@pytest.mark.parametrize("level", [0, 1])
def test_a_restore_and_a_recovery_keep_the_level_of_their_source(make_cluster, released, tmp_path, level):
    cluster = make_cluster(2)
    node, lost = cluster
    if not level:
        lost.source = released
    cluster.begin()
    cluster.put("k", b"v")
    cluster.raftctl("backup", "save", str(tmp_path / "online"))
    node.terminate()
    lost.kill()
    cluster.raft_engine("backup", node.data, tmp_path / "offline")

    def check():
        assert load_identity(node.data, Files()).level == level
        node.start()
        assert (cluster.leader(among=[1]).status()["upgrade_finished"], node.read("k")) == (bool(level), b"v")

    (tmp_path / "report").write_text(cluster.raft_engine("inspect", node.data, "-o", "json").stdout)
    plan = str(tmp_path / "plan")
    cluster.raftctl("recover", "plan", str(tmp_path / "report"), "--lost", "2=shredded", "--to", plan, "--confirm", "demo")
    cluster.raft_engine("new-cluster", "--config", node.config, "--plan", plan, "--confirm", "demo")
    check()
    for backup in ("online", "offline"):
        node.post("/v1/membership/finish-upgrade").raise_for_status()
        node.terminate()
        cluster.raft_engine("new-cluster", "--config", node.config, "--from", tmp_path / backup, "--confirm", "demo")
        check()
