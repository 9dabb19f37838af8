"""Questions and refusals of real clusters fit a terminal of 80 x 24."""

from __future__ import annotations

import pytest

from raftctl.errors import ExitCode
from tests.acceptance.etcd_cluster import EtcdCluster, environment, needs_etcd
from tests.screens import assert_fits, on_terminal

pytestmark = pytest.mark.full


def check(lines, variables, *codes):
    for line in lines:
        code, shown = on_terminal(line, variables)
        assert code in codes, shown
        assert_fits(shown.rpartition("error:")[0] if code == ExitCode.DECLINED else shown)


def test_screens_of_the_engine(lived_in, tmp_path):
    backup, leader = tmp_path / "orders.raftbackup", lived_in.leader().node_id
    lived_in.raftctl("backup", "save", str(backup))
    lived_in.put("config/a", b"newer")
    lines = [
        f"rejoin-node {leader}",
        "rolling-restart",
        f"member remove {leader}",
        f"backup restore-keys {backup} --all --delete-newer",
    ]
    check(lines, lived_in.environment(), ExitCode.DECLINED)


@needs_etcd
def test_screens_of_etcd(tmp_path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        leader = cluster.data("status")["leader"]
        changes = [f"rejoin-node {leader}", f"replace-node {leader} --with m4=http://127.0.0.1:1", "rolling-restart"]
        check(
            [*changes, f"drain {leader}", f"member remove {leader}", "defragment"], environment(tmp_path), ExitCode.DECLINED
        )
        cluster.kill(leader % 3 + 1)
        check([f"{line} --timeout 10s" for line in changes], environment(tmp_path), ExitCode.REFUSED)


@needs_etcd
def test_a_whole_rejoin_of_etcd_fits(tmp_path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        cluster.add_driver()
        code, shown = on_terminal("rejoin-node 3", environment(tmp_path), f"{cluster.data('status')['cluster']}\n")
        assert code == 0, shown
        assert_fits(shown.replace(str(tmp_path), "~/.local"))
