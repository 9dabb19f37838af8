"""doctor on etcd: what it finds, and the command that fixes it."""

from __future__ import annotations

import bisect
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.common.certificates import utc
from raftctl.actions.etcd.space import Threshold
from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.doctor import examine
from raftctl.checks.recovery_advice import to_restore_quorum
from raftctl.client.etcd.metrics import metrics_of
from raftctl.client.etcd.protobuf import blobs, decode, encode, number
from raftctl.client.etcd.usage import usage_of
from raftctl.client.http_types import REPLY_BYTES_MAX
from raftctl.cluster.etcd_vitals import CertificateInUse, Metrics, PeerUrl, Vitals
from raftctl.cluster.models import Address, Alarm, EtcdStatus, Membership, NodeStatus
from raftctl.cluster.observation import NodeError, NodeReport, Observation
from raftctl.errors import CtlError
from tests.raftctl.etcd_replies import Replies, observe


def healthy(**changes):
    address = Address(raft="127.0.0.1:9201", management="http://127.0.0.1:9101")
    membership = Membership(configs=((1,),), nodes={1: address}, incarnations={1: ("a",)})
    status = NodeStatus(cluster="cp", node_id=1, incarnation="a", state="leader", leader=1, membership=membership, **changes)
    return Observation(nodes=(NodeReport(node_id=1, management=address.management, status=status),), is_etcd=True)


def diagnoses(observed, **facts):
    return examine(DoctorInput(before=observed, now=observed, **facts)).found


def test_the_endpoints_are_questioned_before_the_data_if_no_member_answers():
    fixes = {one.rule: str(one.fix) for one in diagnoses(observe(Replies({}), "m1"))}
    assert fixes["quorum"].index("endpoint") < fixes["quorum"].index("backup restore")


def test_the_remedy_of_a_full_database_of_etcd_names_the_latest_revision():
    etcd = EtcdStatus(name="m1", revision=24985, size_bytes=95, quota_bytes=100)
    alarm = Alarm(code="nospace", detail="the quota is used up", node=1)
    fixes = {one.rule: str(one.fix) for one in diagnoses(healthy(etcd=etcd, alarms=(alarm,)))}
    assert fixes["alarms"] == fixes["space"]
    assert fixes["alarms"].startswith("raftctl compact --upto 24985; then: raftctl defragment")


@pytest.mark.parametrize(("name", "advises_compaction"), [("NOSPACE", True), ("CORRUPT", False)])
def test_only_a_leftover_of_corruption_prevents_a_compaction(name, advises_compaction):
    alarms = f"memberID:9 alarm:{name} memberID:11 alarm:NOSPACE"
    fixes = [str(one.fix) for one in diagnoses(observe(Replies({"m1": 90, "m2": 90}, alarms), "m1"))]
    assert ("raftctl compact" in str(fixes)) is advises_compaction


def automatic(found):
    return [str(command) for one in found for command in one.advice.commands if command.is_automatic]


@pytest.mark.parametrize(("in_use", "commands"), [(40, ["raftctl defragment", "raftctl alarm clear"]), (90, [])])
def test_a_full_database_is_freed_automatically_only_without_a_compaction(in_use, commands):
    etcd = EtcdStatus(name="m1", revision=9, size_bytes=99, in_use_bytes=in_use, quota_bytes=100)
    assert automatic(diagnoses(healthy(etcd=etcd, alarms=(Alarm(code="nospace", node=1),)))) == commands


def test_a_full_database_without_history_is_defragmented_whatever_its_figures_say():
    etcd = EtcdStatus(name="m1", revision=9, size_bytes=99, in_use_bytes=99, quota_bytes=100)
    found = diagnoses(healthy(etcd=etcd, alarms=(Alarm(code="nospace", node=1),)), etcd=Vitals(is_compacted=True))
    assert automatic(found[:1]) == ["raftctl defragment", "raftctl alarm clear"]


def test_the_member_that_an_alarm_blames_is_not_rebuilt_automatically():
    assert automatic(diagnoses(healthy(alarms=(Alarm(code="corrupt", node=1),)))) == []


@pytest.mark.parametrize(
    ("is_open", "in_manifest", "severities"),
    [(True, "", []), (False, "", ["info"]), (True, "https://10.0.0.1:2380", ["warn"]), (True, "http://localhost:2380", [])],
)
def test_a_peer_url_that_nobody_serves(is_open, in_manifest, severities):
    own = {"name": "m1", "initial-advertise-peer-urls": in_manifest}
    vitals = Vitals(peer_urls={1: PeerUrl("http://localhost:2380", is_open)}, own_options=own)
    observed = healthy(etcd=EtcdStatus(name="m1"), advertised=Address("", "http://127.0.0.1:2379"))
    assert [one.severity for one in diagnoses(observed, etcd=vitals)] == severities


@pytest.mark.parametrize(
    ("in_manifest", "command"),
    [
        ("", "raftctl member set-address 1=PEER-URL"),
        ("http://b:1", "raftctl member set-address 1=http://b:1"),
        ("http://b:1,http://c:1", "etcdctl member update a"),
    ],
)
def test_a_wrong_peer_url_needs_a_restart_or_another_address(in_manifest, command):
    own = {"name": "m1", "initial-advertise-peer-urls": in_manifest}
    vitals = Vitals(peer_urls={1: PeerUrl("http://a:1", is_open=False)}, own_options=own)
    (found,) = diagnoses(healthy(etcd=EtcdStatus(name="m1")), etcd=vitals)
    assert command in str(found.fix).partition("restart")[2]


def test_a_fault_of_the_version_asks_for_no_defragmentation():
    assert {tuple(one.advice.commands) for one in diagnoses(healthy(version="3.4.23"))} == {()}


def test_a_command_that_etcd_lacks_asks_for_no_option(raftctl):
    assert "does not work on etcd" in raftctl("--engine etcd -e http://127.0.0.1:1 purge-log", code=5).err


def test_the_old_address_of_a_member_of_etcd_is_no_problem_of_the_cluster():
    silent = NodeReport(node_id=None, management="http://127.0.0.1:9109", error=NodeError("unreachable", "refused"))
    after = Observation(nodes=(*healthy().nodes, silent), is_etcd=True)
    endpoints = ("http://127.0.0.1:9101", silent.management)
    found = diagnoses(after, context="cp", endpoints=endpoints)
    assert {"endpoints": "raftctl context refresh -c cp"} == {one.rule: str(one.fix) for one in found}


def test_the_advice_for_a_lost_quorum_leads_to_the_restore_of_a_survivor():
    assert "raftctl backup restore --from-survivor" in to_restore_quorum(healthy())


@pytest.mark.parametrize(
    ("version", "count"),
    [("3.4.16", 3), ("3.4.38", 0), ("3.5.5", 4), ("3.5.17", 2), ("3.5.25", 1), ("3.5.26", 0), ("3.6.4", 1), ("3.6.5", 0)],
)
def test_versions_with_known_faults(version, count):
    assert [one.rule for one in diagnoses(healthy(version=version))] == ["versions"] * count


def test_a_downgrade_in_progress():
    (found,) = diagnoses(healthy(version="3.6.14", etcd=EtcdStatus(downgrade_to="3.5.0")))
    assert "downgrade to 3.5.0" in found.evidence


def test_an_expired_authority_of_etcd_is_not_renewed_by_raftctl(tmp_path):
    (tmp_path / "ca.key").touch()
    ending = [("ca.crt", tmp_path / "ca.crt", 0.0)]
    (found,) = diagnoses(healthy(), ending_certificates=ending)
    assert (found.rule, str(found.fix)) == ("own-certificates", f"renew {tmp_path / 'ca.crt'} with the tool that issued it")


def found_in(**vitals):
    return [(one.rule, one.severity) for one in diagnoses(healthy(), etcd=Vitals(**vitals))]


@pytest.mark.parametrize(
    ("metrics", "found"),
    [
        (Metrics(wal_fsync_p99_s=0.009, commit_p99_s=0.024, uptime_s=60, leader_changes=3), []),
        (Metrics(wal_fsync_p99_s=0.011), [("slow-disk", "info")]),
        (Metrics(commit_p99_s=0.3), [("slow-disk", "warn")]),
        (Metrics(uptime_s=60, leader_changes=4), [("elections", "warn")]),
        (Metrics(uptime_s=86400, leader_changes=40), []),
    ],
)
def test_disks_and_elections_are_held_to_the_limits_of_etcd(metrics, found):
    assert found_in(metrics={1: metrics}) == found


@pytest.mark.parametrize(
    ("age_days", "days_left", "found"), [(300, 65, []), (340, 25, ["warn"]), (0, 0.9, ["warn"]), (366, -1, ["bad"])]
)
def test_the_certificate_of_a_member_ends(age_days, days_left, found):
    dates = [utc(time.time() + days * 86400) for days in (-age_days, days_left)]
    certificate = CertificateInUse(1, "peer", "https://127.0.0.1:2380", "CN=etcd-ca", *dates)
    assert found_in(certificates=[certificate]) == [("certificates", severity) for severity in found]


@given(st.lists(st.integers(0, 10**7), min_size=4, max_size=4), st.text())
def test_the_99th_percentile_lies_in_its_bucket(counts, noise):
    bounds, totals = (0.001, 0.002, 0.004), [sum(counts[: at + 1]) for at in range(4)]
    lines = [
        f'etcd_disk_wal_fsync_duration_seconds_bucket{{le="{bound}"}} {total:.9g}'
        for bound, total in zip((*bounds, "+Inf"), totals, strict=True)
    ]
    p99 = metrics_of("\n".join([noise, *lines]), 0).wal_fsync_p99_s
    at = bisect.bisect_left(totals, 0.99 * totals[-1])
    assert p99 is None if totals[-1] < 100 else (0, *bounds)[at] <= p99 <= (*bounds, 0.004)[at] + 1e-12


def ranges_of(store):
    """Answer range requests as etcd does."""

    def ask(request):
        fields = decode(request)
        (first,), (end,) = blobs(fields, 1), blobs(fields, 2)
        keys = [key for key in sorted(store) if first <= key and (end == b"\0" or key < end)]
        page = [] if number(fields, 9) else keys[: number(fields, 3)]
        items = b"".join(encode({2: encode({1: key, 5: store[key]})}) for key in page)
        return items + encode({3: int(len(page) < len(keys)), 4: len(keys)})

    return ask


@pytest.mark.slow
@given(st.dictionaries(st.lists(st.sampled_from(b"a/\0\xff"), min_size=1).map(bytes), st.binary(), max_size=80))
def test_every_key_is_counted_once(store):
    whole = usage_of(ranges_of(store), 3600)
    assert sum(one.size_bytes for one in whole) == sum(map(len, [*store, *store.values()]))
    assert sum(one.keys for one in whole) == sum(one.keys for one in usage_of(ranges_of(store), 0)) == len(store)


def test_resources_of_kubernetes_are_counted_and_estimated_when_time_is_short():
    resources = {b"events/default": 900, b"example.com/widgets/default": 300, b"services/specs/default": 2}
    store = {b"/registry/%s/%04d" % (name, at): b"x" * 1000 for name, count in resources.items() for at in range(count)}
    whole, estimated = usage_of(ranges_of(store), 3600), usage_of(ranges_of(store), 0)
    assert [one.prefix for one in whole] == [
        "/registry/events/",
        "/registry/example.com/widgets/",
        "/registry/services/specs/",
    ]
    assert [(one.keys, one.size_bytes) for one in estimated] == [(one.keys, one.size_bytes) for one in whole]
    assert [one.exact for one in estimated] == [False, False, True]


@pytest.mark.slow
@pytest.mark.parametrize(("value_bytes", "is_default"), [(3 << 19, True), (10 << 20, False)])
def test_large_values_after_small_ones_are_counted(value_bytes, is_default):
    store = {b"a/%04d" % at: b"" for at in range(1000)} | {b"b/%04d" % at: b"x" for at in range(100)}
    answer, too_large = ranges_of(store), []

    def ask(request):
        reply = answer(request)
        if reply.count(b"b/") * value_bytes > REPLY_BYTES_MAX:
            too_large.append(request)
            raise CtlError("refused", "too large", measured={"is_too_large": True})
        return reply

    assert {one.prefix: one.keys for one in usage_of(ask, 3600)} == {"a/": 1000, "b/": 100}
    assert bool(too_large) is not is_default


@pytest.mark.parametrize("outer", ["/", "/registry/"])
def test_an_estimate_does_not_swallow_the_prefixes_inside_another(outer):
    store = {f"{outer}health{at}".encode(): b"" for at in range(8)}
    store |= {b"/registry/pods/%04d" % at: b"x" * 1000 for at in range(100)}
    assert {one.prefix: one.keys for one in usage_of(ranges_of(store), 0)} == {"/registry/pods/": 100, outer: 8}


@pytest.mark.slow
@given(st.integers(0, 100), st.text())
def test_a_threshold_is_a_share_or_a_size(count, noise):
    assert Threshold.parse(f"{count}%") == (count / 100, 0)
    assert [Threshold.parse(f"{count}{unit}").size_bytes for unit in ("MiB", " GB")] == [count << 20, count * 10**9]
    with pytest.raises(CtlError, match="neither a percentage nor a size"):
        Threshold.parse(f"{noise}x")


def test_one_endpoint_is_enough_for_a_context():
    assert not diagnoses(healthy(), context="cp", endpoints=("http://localhost:1",))
