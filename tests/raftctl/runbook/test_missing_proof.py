"""A run whose data cannot be compared finishes, and exits with 10."""

from __future__ import annotations

import pytest

from raft_engine.common.run_record import LOCK_KEY
from raftctl.cluster.models import DigestReply
from raftctl.runbook.steps import digest_proof
from tests.raftctl.asking import CASES
from tests.raftctl.rejoin_cluster import RejoinCluster

CLUSTER = RejoinCluster
CONFIRMED = "--yes --confirm demo -o json"
pytestmark = [pytest.mark.usefixtures("clock"), pytest.mark.slow]


@pytest.fixture(autouse=True)
def _each_node_has_its_own_program(monkeypatch):
    def digests_at(_run, nodes, index):
        return {node: DigestReply(index, f"{node}" * 64, program=f"version {node}") for node in nodes}

    monkeypatch.setattr(digest_proof, "digests_at", digests_at)


@pytest.mark.parametrize(
    "case", [case for case in CASES if case.line.startswith(("replace-node", "recover finish"))], ids=lambda case: case.line
)
@pytest.mark.usefixtures("among_fakes")
def test_a_replacement_or_a_recovery_does_its_work(raftctl, monkeypatch, tmp_path, case):
    monkeypatch.chdir(tmp_path)
    with case.kind().serving() as cluster:
        case.prepare(cluster, raftctl)
        done = raftctl(f"{case.line} {case.lacks} -o json", code=10)
        assert case.effect(cluster)
    assert (done.data["outcome"], done.data["retry"]) == ("done", False)
    assert "raftctl verify digest" in str(done.document["warnings"])


def test_a_repeated_admission_has_the_same_exit_code(cluster, raftctl):
    cluster.lose(3)
    first, second = (raftctl(f"rejoin-node 3 --blank {CONFIRMED}", code=10).data for _ in range(2))
    assert (second["run"], second["changed"], LOCK_KEY in cluster.keys) == (first["run"], False, False)


def test_doctor_does_not_rebuild_the_node_again(cluster, raftctl):
    cluster.target(3).update(state="reverted")
    (fix,) = raftctl(f"doctor --fix {CONFIRMED}", code=10).data["fixes"]
    assert (fix["exit_code"], fix["error"]) == (10, None)
    assert raftctl(f"doctor --fix --rebuild-interval 0 {CONFIRMED}").data["fixes"] == []
