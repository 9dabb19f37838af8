"""The drivers of real etcd: one line for all members, and commands that reach the wrong member."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.acceptance.etcd_cluster import CURRENT, YES, EtcdCluster, needs_etcd, needs_etcdutl
from tests.acceptance.etcd_managers import COMMANDS, ManagedCluster
from tests.raftctl import fake_ssh

pytestmark = [needs_etcd, pytest.mark.full]


@needs_etcdutl
@pytest.mark.parametrize("manager", COMMANDS)
def test_one_line_restarts_rebuilds_and_restores_over_ssh(tmp_path: Path, monkeypatch, manager: str):
    with ManagedCluster(tmp_path, manager) as cluster:
        fake_ssh.install(tmp_path / "bin", monkeypatch)
        # All members share one host, so the login gives each member its own files.
        variables = COMMANDS[manager].format(name="$name", folder=tmp_path)
        login = f"name=${{1#*RAFTCTL_MEMBER_NAME=}}; name=${{name%% *}}; export {variables}\n"
        (tmp_path / "bin/127.0.0.1.sh").write_text(login, "utf-8")
        cluster.create()
        cluster.add_context("--driver", "ssh")
        cluster.wait_for_health()
        cluster.done("rolling-restart", "--only", "3", *YES)
        snapshot = cluster.data("rejoin-node", "2", *YES)["backup"]
        restored = cluster.data("backup", "restore", snapshot, "--etcdutl", str(CURRENT.with_name("etcdutl")), *YES)
        assert len([*tmp_path.glob(f"m?/{restored['retired']}/snap/db")]) == 3
        cluster.done("retired", "remove", restored["retired"], "--node", "m3", "--override", "not-needed", *YES)
        assert [one["node"] for one in cluster.data("retired", "list")["items"]] == [1, 2, 2]

        fake_ssh.program(tmp_path / "bin", "df", "echo; echo disk 1000 900 100 90% /")
        refused = cluster.raftctl("-o", "json", "rejoin-node", "1", *YES)
        assert (refused.returncode, "data disk of m1" in refused.stdout + refused.stderr) == (5, True)


def test_a_stop_that_hits_another_member_is_undone_and_the_dead_member_stays_stopped(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        cluster.add_driver()
        config = tmp_path / "config.toml"
        config.write_text(config.read_text("utf-8").replace("stop {name}", "stop m2"), "utf-8")
        cluster.kill(3)
        shutil.rmtree(tmp_path / "m3")
        result = cluster.raftctl("rejoin-node", "3", *YES)
        assert (result.returncode, "node 2 fell silent" in result.stderr) == (8, True), result
        cluster.wait_until_settled(2)
        assert not (tmp_path / "m3").exists()
