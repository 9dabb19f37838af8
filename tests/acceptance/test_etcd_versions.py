"""One pass over what raftctl does with etcd, on each further version that is installed."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.acceptance.etcd_cluster import OTHER_PROGRAMS, EtcdCluster

pytestmark = pytest.mark.full


@pytest.mark.skipif(not OTHER_PROGRAMS, reason="there is no second version of etcd: sh scripts/install_etcd.sh")
@pytest.mark.parametrize("program", OTHER_PROGRAMS, ids=lambda path: path.parent.name)
def test_another_version_is_read_changed_and_rebuilt(tmp_path: Path, program: Path):
    with EtcdCluster(tmp_path, program=program) as cluster:
        cluster.form()
        cluster.add_driver()
        nodes = cluster.data("nodes")["nodes"]
        assert program.parent.name.removeprefix("etcd-") in nodes[0]["status"]["version"]
        follower = cluster.data("status")["leader"] % 3 + 1
        cluster.done("transfer-leader", "--to", str(follower), "--yes")
        cluster.done("heartbeat")
        cluster.done("compact", "--upto", "1", "--yes")  # the latest revision
        cluster.done("defragment", "--yes")
        cluster.done("snapshot", "save", str(tmp_path / "cp.db"))
        cluster.done("rejoin-node", str(follower), "--yes", "--confirm", "cp")
        assert cluster.data("verify", "digest")["equal"] is True
        assert cluster.data("status")["failure_tolerance"] == 1
