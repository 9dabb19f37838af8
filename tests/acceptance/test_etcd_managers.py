"""The scripts in `examples/etcd`: a member is restarted and rebuilt through its service manager."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.acceptance.etcd_cluster import CURRENT, YES, needs_etcd, needs_etcdutl
from tests.acceptance.etcd_control_plane import ControlPlane
from tests.acceptance.etcd_managers import COMMANDS, ManagedCluster
from tests.acceptance.releases import RELEASED, source_of

pytestmark = pytest.mark.full


@needs_etcd
@pytest.mark.parametrize("manager", COMMANDS)
def test_a_member_is_rebuilt_and_all_are_restored_by_the_script_of_its_service_manager(tmp_path: Path, manager: str):
    with ManagedCluster(tmp_path, manager) as cluster:
        cluster.create()
        cluster.add_context()
        cluster.wait_for_health()
        cluster.call("stop", "m2")
        cluster.call("stop", "m2")
        cluster.wait_until_settled(2)
        assert cluster.raftctl("health").returncode == 10
        cluster.call("start", "m2")
        cluster.wait_for_health()
        cluster.add_commands(cluster.commands)
        if manager == "systemd":
            cluster.move_options_to_a_file(2)
        receipt = cluster.data("rejoin-node", "2", "--yes", "--confirm", "cp")
        assert receipt["new_id"] != receipt["old_id"]
        assert len([*(tmp_path / "m2").glob("retired-*/snap/db")]) == 1
        assert cluster.data("verify", "digest")["equal"] is True
        if CURRENT is not None:
            etcdutl = str(CURRENT.with_name("etcdutl"))
            restored = cluster.data("backup", "restore", receipt["backup"], "--etcdutl", etcdutl, "--yes", "--confirm", "cp")
            assert len([*tmp_path.glob(f"m?/{restored['retired']}/snap/db")]) == 3
            assert cluster.data("retired", "remove", *YES)["items"] == []  # the restore has made both kinds the only copy
            cluster.done("retired", "remove", restored["retired"], "--override", "not-needed", *YES)
            assert [path.parent.name for path in tmp_path.glob("m?/retired-*")] == ["m2"]


@needs_etcd
def test_a_copy_of_the_released_script_still_restarts_and_rebuilds(tmp_path: Path):
    scripts = source_of(RELEASED["0.5.0"], tmp_path) / "raftctl/runbook/etcd/scripts"
    with ManagedCluster(tmp_path, "systemd", scripts) as cluster:
        cluster.create()
        cluster.add_context()
        cluster.wait_for_health()
        cluster.add_commands(cluster.commands)
        cluster.done("rolling-restart", "--only", "3", *YES)
        receipt = cluster.data("rejoin-node", "2", *YES)
        assert receipt["new_id"] != receipt["old_id"]


@needs_etcdutl
def test_an_interrupted_rebuild_of_another_machine_is_finished_by_what_is_printed(tmp_path: Path):
    with ControlPlane(tmp_path) as plane:
        plane.form()
        stopped = plane.follow("raftctl rejoin-node cp2", code=9, until="[6/8]")
        resume = re.search(r"raftctl runs resume \S+", stopped)[0]
        for command in ("status", "doctor", "rejoin-node cp2"):
            done = plane.raftctl(*command.split())
            assert (resume if command != "rejoin-node cp2" else f"(run {resume.split()[-1]})") in done.stdout + done.stderr
            assert "member remove" not in done.stdout
        assert (tmp_path / "cp2/data/member").exists()
        plane.follow(resume)
        assert len([*tmp_path.glob("cp2/data/retired-*")]) == 1
