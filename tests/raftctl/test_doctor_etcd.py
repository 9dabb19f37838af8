"""doctor on etcd: what it finds, and the command that fixes it."""

from __future__ import annotations

import msgspec
import pytest

from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.doctor import examine
from raftctl.checks.recovery_advice import to_restore_quorum
from raftctl.cluster.models import Address, Alarm, EtcdStatus, Membership, NodeStatus
from raftctl.cluster.observation import NodeError, NodeReport, Observation


def healthy():
    address = Address(raft="127.0.0.1:9201", management="http://127.0.0.1:9101")
    membership = Membership(configs=((1,),), nodes={1: address}, incarnations={1: ("a",)})
    status = NodeStatus(cluster="cp", node_id=1, incarnation="a", state="leader", leader=1, membership=membership)
    return Observation(nodes=(NodeReport(node_id=1, management=address.management, status=status),), is_etcd=True)


def test_the_remedy_of_a_full_database_of_etcd_names_the_latest_revision():
    observed = healthy()
    etcd = EtcdStatus(name="m1", revision=24985, size_bytes=95, quota_bytes=100)
    alarm = Alarm(code="nospace", detail="the quota is used up", node=1)
    status = msgspec.structs.replace(observed.statuses[0], etcd=etcd, alarms=(alarm,))
    full = Observation(nodes=(msgspec.structs.replace(observed.nodes[0], status=status),), is_etcd=True)
    fixes = {one.rule: one.fix for one in examine(DoctorInput(before=full, now=full)).found}
    assert fixes["alarms"] == fixes["space"]
    assert fixes["alarms"].startswith("raftctl compact --upto 24985, then raftctl defragment")


def test_the_old_address_of_a_member_of_etcd_is_no_problem_of_the_cluster():
    observed = healthy()
    silent = NodeReport(node_id=None, management="http://127.0.0.1:9109", error=NodeError("unreachable", "refused"))
    after = Observation(nodes=(*observed.nodes, silent), is_etcd=True)
    endpoints = ("http://127.0.0.1:9101", silent.management)
    found = examine(DoctorInput(before=after, now=after, context="cp", endpoints=endpoints)).found
    assert {"endpoints": "raftctl context refresh -c cp"} == {one.rule: one.fix for one in found}


def test_the_advice_for_a_lost_quorum_saves_the_survivor_and_bumps_the_revision():
    advice = to_restore_quorum(healthy())
    assert advice.index("raftctl snapshot save") < advice.index("etcdutl snapshot restore")
    assert "--bump-revision 1000000000 --mark-compacted" in advice


def diagnoses(**changes):
    node = healthy().nodes[0]
    status = msgspec.structs.replace(node.status, **changes)
    observed = Observation(nodes=(msgspec.structs.replace(node, status=status),), is_etcd=True)
    return examine(DoctorInput(before=observed, now=observed)).found


@pytest.mark.parametrize(
    ("version", "count"),
    [("3.4.16", 2), ("3.4.38", 0), ("3.5.5", 3), ("3.5.25", 1), ("3.5.26", 0), ("3.6.4", 1), ("3.6.5", 0)],
)
def test_versions_with_known_faults(version, count):
    assert [one.rule for one in diagnoses(version=version)] == ["versions"] * count


def test_a_downgrade_in_progress():
    (found,) = diagnoses(version="3.6.14", etcd=EtcdStatus(downgrade_to="3.5.0"))
    assert "downgrade to 3.5.0" in found.evidence


def test_an_expired_authority_of_etcd_is_not_renewed_by_raftctl(tmp_path):
    (tmp_path / "ca.key").touch()
    ending = [("ca.crt", tmp_path / "ca.crt", 0.0)]
    (found,) = examine(DoctorInput(before=healthy(), now=healthy(), ending_certificates=ending)).found
    assert (found.rule, found.fix) == ("own-certificates", f"renew {tmp_path / 'ca.crt'} where it was made")
