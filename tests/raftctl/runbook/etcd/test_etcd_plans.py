"""What commands decide to do on etcd: to which members, in which order, and when not at all."""

from __future__ import annotations

import datetime as dt
import hashlib
from unittest import mock

import msgspec
import pytest

from raftctl.actions.etcd.space import defragment
from raftctl.checks.etcd.rebuild import rebuild_rules
from raftctl.client.etcd.protobuf import blobs, decode, encode
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.runbook.etcd.replace import EtcdReplace, EtcdReplaceParams
from raftctl.runbook.past_runs import PAST_RUNS_KEY, PastRun
from raftctl.runbook.steps.node_outage import all_healthy
from tests.raftctl.etcd_replies import Replies, client_of, observe
from tests.raftctl.polls import named

COMMITTED = 9000
CONFIG = """current-context = "cp"
[contexts.cp]
engine = "etcd"
endpoints = ["http://m1:2379"]
[contexts.cp.nodes.1]
member = "m1"
[contexts.cp.nodes.2]
member = "m2"
[contexts.cp.nodes.3]
member = "m3"
driver = "command"
stop = "true"
wipe = "true"
start = "true {initial_cluster}"
"""
FIX = "doctor --fix --dry-run -o json"


class Member(msgspec.Struct):
    revision: int = 40
    hash: int = 1
    lag: int = 0
    is_learner: bool = False
    is_alone: bool = False
    is_down: bool = False
    is_cut_off: bool = False
    file_bytes: int = 0
    quota: int = 0


class Etcd:
    """Stands in for `Channels`: the members m1 to m3, which refuse every change."""

    def __init__(self):
        self.members = {node: Member() for node in (1, 2, 3)}
        self.leader, self.alarm, self.size, self.keys = 1, "", 1000, {}
        self.deadline = Deadline(600.0)

    def close(self):
        pass

    def metrics(self, _url, _within_s):
        return None

    def read(self, url, method, request=b"", *, within_s):
        node = int(url.removeprefix("http://m").removesuffix(":2379"))
        own = self.members[node]
        if own.is_down or (own.is_cut_off and method == "KV/Range"):
            raise CtlError("unreachable", f"{url} did not reply")
        header = encode({1: encode({1: 7, 2: node, 3: own.revision, 4: 2})})
        if method == "Cluster/MemberList":
            return header + encode({2: [self._listed(one) for one in ([node] if own.is_alone else self.members)]})
        if method == "Maintenance/HashKV":
            return header + encode({2: own.hash})
        if method == "Maintenance/Alarm":
            return header + encode({2: [encode({1: 3, 2: 1})] if self.alarm else []})
        if method == "KV/Range":
            found = [encode({1: key, 5: self.keys[key]}) for key in blobs(decode(request), 1) if key in self.keys]
            return header + encode({2: found})
        sizes = {3: own.file_bytes, 9: self.size, 12: own.quota}
        leader = 0 if own.is_cut_off else self.leader
        raft = {4: node if own.is_alone else leader, 5: COMMITTED, 6: 2, 7: COMMITTED - own.lag}
        return header + encode({2: "3.6.14", **raft, 8: self.alarm, **sizes, 10: int(own.is_learner)})

    def change(self, url, _method, _request=b"", *, within_s):
        raise CtlError("writes_refused", f"{url}: database space exceeded")

    def stream(self, _url, _method, *, within_s):
        yield encode({3: bytes(512) + hashlib.sha256(bytes(512)).digest()})

    def _listed(self, node):
        urls = {3: f"http://m{node}:2380", 4: f"http://m{node}:2379"}
        return encode({1: node, 2: f"m{node}", **urls, 5: int(self.members[node].is_learner)})


@pytest.fixture
def etcd(raftctl, among_fakes, monkeypatch):
    fake = Etcd()
    raftctl.config.write_text(CONFIG)
    monkeypatch.setattr("raftctl.client.etcd.connecting.Channels", lambda **_options: fake)
    monkeypatch.setattr("socket.create_connection", mock.Mock())  # every peer URL is open
    return fake


def fixes(result):
    return [fix["command"].removeprefix("raftctl ") for fix in result.data["fixes"]]


@pytest.mark.parametrize(("revision", "commands"), [(1, ["rejoin-node 3"]), (2, [])])
def test_a_cluster_of_its_own_is_rebuilt_only_if_nothing_was_written_to_it(etcd, raftctl, revision, commands):
    etcd.members[3] = Member(revision=revision, is_alone=True)
    assert fixes(raftctl(FIX, code=10)) == commands


@pytest.mark.parametrize(("node", "hours", "commands"), [(3, 23, []), (3, 25, ["rejoin-node 3"]), (2, 1, ["rejoin-node 3"])])
def test_doctor_rebuilds_each_member_at_most_once_in_24_hours(etcd, raftctl, node, hours, commands):
    at = dt.datetime.now(dt.UTC) - dt.timedelta(hours=hours)
    earlier = PastRun(run="earlier", cluster_id="7", goal="", operator="ann", outcome="done", at=at, repaired=node)
    etcd.keys[PAST_RUNS_KEY] = msgspec.json.encode([earlier])
    etcd.members[3].hash = 2
    assert fixes(raftctl(FIX, code=10)) == commands


@pytest.mark.parametrize(("leader", "order"), [(1, [2, 3, 1]), (2, [1, 3, 2])])
def test_the_leader_is_defragmented_last(etcd, leader, order):
    etcd.leader = leader
    client = client_of(etcd)
    assert [action.node for action in defragment(client, client.observe(), None, None)] == order


def test_defragment_says_that_no_voter_answers_if_only_a_learner_does():
    replies = Replies({"m1": 90, "m2": 90, "m3": 90})
    client = client_of(replies)
    replies.applied = {"m3": 90}
    with pytest.raises(CtlError, match="no voter answers"):
        defragment(client, observe(replies, "m1", "m2", "m3"), None, None)


@pytest.mark.parametrize(("lag", "verdict"), [(100, "ok"), (101, "fail")])
def test_a_restart_allows_a_lag_of_100_entries(etcd, lag, verdict):
    etcd.members[2].lag = lag
    assert all_healthy(observe(etcd, "m1")).verdict == verdict


@pytest.mark.parametrize(("node", "lag", "verdict"), [(2, 5000, "ok"), (2, 5001, "fail"), (3, 5001, "ok")])
def test_a_rebuild_allows_the_other_voters_a_lag_of_5000_entries(etcd, node, lag, verdict):
    etcd.members[node].lag = lag
    assert named("others-healthy", rebuild_rules(observe(etcd, "m1"), 3, {}, None)).verdict == verdict


@pytest.mark.parametrize("node", [1, 2, 3])
def test_compare_saves_nothing_if_a_voter_of_a_large_database_differs(etcd, raftctl, tmp_path, node):
    etcd.size, etcd.members[node].hash = 1 << 30, 2
    error = raftctl("backup save --compare -o json", str(tmp_path / "cp.db"), code=14).err
    assert "digest_mismatch" in error
    assert list(tmp_path.glob("*cp.db*")) == []


@pytest.mark.parametrize(("is_learner", "advice"), [(False, "defragment --node 3"), (True, "member remove 3")])
def test_no_alarm_is_cleared_while_a_file_exceeds_its_quota(etcd, raftctl, is_learner, advice):
    etcd.alarm = "memberID:3 alarm:NOSPACE "
    etcd.members[3] = Member(file_bytes=9000, quota=8000, is_learner=is_learner)
    refused = raftctl("alarm clear --yes", code=5).err
    assert ("space-free" in refused, advice in refused) == (True, True)


@pytest.mark.parametrize(("returns", "code"), [(False, 0), (True, 5)])
def test_alarm_clear_fails_if_its_write_brings_the_alarm_back(etcd, raftctl, returns, code):
    def change(_url, method, _request, *, within_s):
        etcd.alarm = "memberID:3 alarm:NOSPACE " if returns and method == "Lease/LeaseGrant" else ""
        return b""

    etcd.alarm, etcd.change = "memberID:3 alarm:NOSPACE ", change
    raftctl("alarm clear --yes", code=code)


def test_alarm_clear_asks_a_follower_whose_quota_is_not_known(etcd, raftctl):
    refuse = etcd.change
    etcd.change = lambda url, *more, within_s: refuse(url, *more, within_s=within_s) if "m3" in url else b""
    assert "m3" in raftctl("alarm clear --yes", code=5).err


@pytest.mark.parametrize("target", ["{}/cp.db", "{}/", "-"])
def test_no_backup_is_saved_without_a_quorum(etcd, raftctl, tmp_path, target):
    etcd.members = {1: Member(is_cut_off=True), 2: Member(is_down=True), 3: Member(is_down=True)}
    refused = raftctl("backup save", target.format(tmp_path), code=11)
    assert ("snapshot save FILE" in refused.err, refused.out, list(tmp_path.glob("*.db*"))) == (True, "", [])
    raftctl("snapshot save", str(tmp_path / "cp.db"))


def test_a_backup_that_is_not_recorded_is_kept_but_is_no_success(etcd, raftctl, tmp_path):
    assert raftctl("backup save -o json", str(tmp_path / "cp.db"), code=10).data["recorded"] is False
    assert (tmp_path / "cp.db").exists()


@pytest.mark.parametrize("leader", [1, 2])
def test_the_only_member_within_reach_of_a_healthy_cluster_makes_the_backup(etcd, raftctl, tmp_path, leader):
    etcd.leader = leader
    etcd.members[2].is_down = etcd.members[3].is_down = True  # only for raftctl: member 1 still confirms its reads
    raftctl("backup save", str(tmp_path / "cp.db"), code=10)  # these members refuse the record
    assert (tmp_path / "cp.db").exists()


def test_a_leader_that_has_yet_to_notice_its_loss_of_the_quorum_makes_no_backup(etcd, raftctl, tmp_path, monkeypatch):
    etcd.members[2].is_down = etcd.members[3].is_down = True
    no_reply = mock.Mock(side_effect=CtlError("unreachable", "m1 did not reply"))
    monkeypatch.setattr("raftctl.client.etcd.etcd_client.EtcdClient.confirmed_revision", no_reply)
    raftctl("backup save", str(tmp_path / "cp.db"), code=11)
    assert list(tmp_path.glob("*.db*")) == []


def test_a_follower_that_is_cut_off_does_not_make_the_backup(etcd, raftctl, tmp_path):
    etcd.members[2].is_cut_off = True
    assert raftctl("backup save --dry-run -o json", str(tmp_path / "cp.db")).data["node"] == 3


@pytest.mark.parametrize(
    ("alarm", "first"), [("", "add"), ("memberID:3 alarm:NOSPACE ", "remove"), ("memberID:3 alarm:CORRUPT ", "remove")]
)
def test_a_replaced_member_with_an_alarm_is_removed_first(etcd, alarm, first):
    etcd.alarm = alarm
    client = client_of(etcd)
    session = mock.Mock(client=client, etcd=client, deadline=etcd.deadline)
    runbook = EtcdReplace(EtcdReplaceParams(old=3, new="m4=http://m4:2380", timeout_s=1.0))
    plan = runbook.plan(session, client.observe(), None)
    runbook.state = plan.state
    assert [one.rule for one in plan.findings if one.verdict.refuses] == []
    assert runbook.steps()[0].name == first


@pytest.mark.parametrize(("differing", "blamed", "code"), [(3, 1, 5), (1, 3, 0), (None, 3, 0)])
def test_the_hashes_decide_whether_a_removal_leaves_intact_data(etcd, raftctl, differing, blamed, code):
    etcd.alarm = f"memberID:{blamed} alarm:CORRUPT "
    if differing:
        etcd.members[differing].hash = 2
    assert ("intact-copy" in raftctl("member remove 1 2 --dry-run -o json", code=code).out) == bool(code)


@pytest.mark.parametrize("hashes", [(1, 2, 1), (1, 2, 3)])
def test_no_member_is_rebuilt_while_the_others_differ(etcd, raftctl, hashes):
    etcd.leader = 3
    for node, value in enumerate(hashes, start=1):
        etcd.members[node].hash = value
    line = "replace-node 3 --with m4=http://m4:2380 --dry-run -o json"
    rules = {one["rule"]: one for one in raftctl(line, code=5).data["rules"]}
    assert (rules["data-agrees"]["verdict"], rules["data-agrees"]["overridable"]) == ("fail", False)


@pytest.mark.parametrize(("options", "restored", "left_out"), [("", [1, 3], [2]), ("--member m1 --member m2", [1, 2], [3])])
def test_a_restore_leaves_a_learner_out_unless_it_is_named(etcd, raftctl, options, restored, left_out):
    etcd.members[2].is_learner = True
    with (
        mock.patch("raftctl.commands.backups.etcd_restore.find_etcdutl"),
        mock.patch("raftctl.commands.backups.etcd_restore.start") as start,
    ):
        raftctl(f"backup restore --from-survivor --driver manual {options}")
    _session, runbook = start.call_args.args
    assert (sorted(runbook.params.members), sorted(runbook.params.left_out)) == (restored, left_out)


@pytest.mark.parametrize("option", ["--reboot", "--while-stopped true"])
def test_patching_does_not_replace_the_driver_of_a_member(etcd, raftctl, monkeypatch, option):
    monkeypatch.setattr("raftctl.commands.operate.maintenance.start", mock.Mock())
    assert "command for node 3" in raftctl(f"rolling-restart {option} --yes -o json", code=2).error["message"]
    raftctl(f"rolling-restart {option} --only m2 --yes")


@pytest.mark.parametrize("command", ["set-address m3", "add m4"])
@pytest.mark.parametrize("url", ["http://m3:2379", "https://m2:2379", "http://m2:2380"])
def test_an_address_in_use_is_no_new_peer_url(etcd, raftctl, command, url):
    assert raftctl(f"member {command}={url} --yes -o json", code=5).error["rule_ids"] == ["not-a-member"]


def test_the_result_of_a_new_peer_url_asks_for_the_restart(etcd, raftctl):
    as_before = etcd._listed

    def change(_url, method, _request=b"", *, within_s):
        if method == "Cluster/MemberUpdate":
            etcd._listed = lambda node: as_before(node).replace(b"m3:2380", b"m3:2390")
        return b""

    etcd.change = change
    assert "restart the member" in raftctl("member set-address m3=http://m3:2390 --yes").out
