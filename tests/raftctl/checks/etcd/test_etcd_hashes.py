"""The hashes of etcd's members decide what doctor advises, and which member makes a backup."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftctl.actions.etcd.snapshot import source_of
from raftctl.actions.etcd.vitals import vitals_of
from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.doctor import examine
from raftctl.client.etcd.protobuf import decode, encode, number
from raftctl.cluster.etcd_vitals import PeerUrl, Vitals
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.views.cluster import headline
from tests.raftctl.etcd_replies import Replies, client_of, observe

LARGE = 1 << 30
COMPARE = "verify digest --timeout 10m"


class Voters:
    """Stands in for `Channels`. Member 1 leads. `data` has a letter for each voter's data: `-` is a silent
    member, and `?` one that sends no hash.
    """

    def __init__(self, data, *, blamed=None, revisions=None, size=1000):
        self.data, self.size = dict(enumerate(data, start=1)), size
        self.revisions = dict.fromkeys(self.data, 40) | (revisions or {})
        self.alarm = f"memberID:{blamed} alarm:CORRUPT " if blamed else ""
        self.deadline, self.index, self.hashed, self.is_busy = Deadline(600.0), 90, [], False

    def metrics(self, _url, _within_s):
        return None

    def read(self, url, method, request=b"", *, within_s):
        node = int(url.removeprefix("http://m").removesuffix(":2379"))
        if self.data[node] == "-" or (self.data[node], method) == ("?", "Maintenance/HashKV"):
            raise CtlError("unreachable", f"{url} did not reply")
        header = encode({1: encode({1: 7, 2: node, 3: self.revisions[node], 4: 2})})
        if method == "Cluster/MemberList":
            return header + encode({2: [encode({1: n, 2: f"m{n}", 4: f"http://m{n}:2379"}) for n in self.data]})
        if method == "Maintenance/HashKV":
            self.hashed.append(node)
            self.index += self.is_busy
            return header + encode({2: 1000 * ord(self.data[node]) + (number(decode(request), 1) or self.revisions[node])})
        return header + encode({2: "3.6.14", 4: 1, 5: self.index, 6: 2, 7: self.index, 8: self.alarm, 9: self.size})

    def session(self):
        settings = SimpleNamespace(poll_timeout_s=1.0, context=None, cacert=None, cert=None, key=None)
        self.warnings = []
        output = SimpleNamespace(warn=self.warnings.append)
        return SimpleNamespace(etcd=client_of(self), settings=settings, deadline=self.deadline, output=output)

    def findings(self, rule):
        session = self.session()
        seen = session.etcd.observe()
        report = examine(DoctorInput(before=seen, now=seen, etcd=vitals_of(session, seen, only_judged=True)))
        return [(one.severity, one.node, commands(one)) for one in report.found if one.rule == rule]

    def source(self, node=None, **options):
        session = self.session()
        return source_of(session, session.etcd.observe(), node, **options).node_id


def commands(finding):
    return [str(command).removeprefix("raftctl ") for command in finding.advice.commands]


@pytest.mark.parametrize(
    ("voters", "found"),
    [
        (Voters("aaa"), []),
        (Voters("aab"), [("bad", 3, ["rejoin-node 3"])]),
        (Voters("baa", blamed=2), [("bad", 1, ["rejoin-node 1"])]),
        (Voters("aaa", revisions={3: 88}), [("bad", 3, ["rejoin-node 3"])]),
        (Voters("aaa", revisions={3: 39}, size=LARGE), [("bad", 3, ["rejoin-node 3"])]),
        (Voters("aab", blamed=3, size=LARGE), [("bad", 3, ["rejoin-node 3"])]),
        (Voters("aaabc"), [("bad", node, ["member remove 5", "rejoin-node 4"]) for node in (4, 5)]),
        (Voters("ab-"), [("bad", None, [COMPARE, "backup restore FILE"])]),
        (Voters("aab--"), [("bad", None, [COMPARE, "backup restore FILE"])]),
        (Voters("aa?"), [("info", None, [COMPARE])]),
        (Voters("aa?", revisions={3: 88}), [("warn", None, [COMPARE])]),
    ],
)
def test_doctor_names_the_members_that_differ_from_a_majority(voters, found):
    voters.deadline.restart()
    assert voters.findings("diverged") == found


def test_a_write_during_the_comparison_is_no_difference():
    voters = Voters("aaa", revisions={3: 41})
    voters.is_busy = True
    assert voters.findings("diverged") == []


def test_doctor_says_that_it_has_not_read_a_large_database():
    voters = Voters("aab", size=LARGE)
    assert (voters.findings("diverged"), voters.hashed) == ([("info", None, [COMPARE])], [])


@pytest.mark.parametrize(("data", "advised"), [("aaa", ["alarm clear"]), ("aa?", [COMPARE]), ("aa-", [])])
def test_the_alarm_is_cleared_only_if_all_hashes_are_equal(data, advised):
    assert Voters(data, blamed=2).findings("alarms") == [("bad", 2, advised)]


@pytest.mark.parametrize(
    ("data", "blamed", "source"), [("aba", 2, 3), ("aba", 3, 3), ("a?a", 1, 3), ("???", 2, 3), ("aaa", 2, 2)]
)
def test_a_backup_avoids_a_member_that_may_be_corrupt(data, blamed, source):
    assert Voters(data, blamed=blamed).source() == source


@pytest.mark.parametrize(("data", "node"), [("aba", 2), ("ab-", None), ("abc", None)])
def test_unconfirmed_data_is_saved_only_on_request(data, node):
    voters = Voters(data, blamed=2)
    with pytest.raises(CtlError) as refused:
        voters.source(node)
    assert refused.value.code == "digest_mismatch"
    assert (voters.source(2, may_differ=True), len(voters.warnings)) == (2, 1)


@pytest.mark.parametrize(("data", "source"), [("aba", 3), ("???", 2), ("a--", 1)])
def test_a_small_database_is_compared_before_every_backup(data, source):
    voters = Voters(data)
    assert (voters.source(), voters.warnings) == (source, [])


def test_a_large_backup_without_a_doubt_needs_no_hash():
    voters = Voters("aaa", size=LARGE)
    assert (voters.source(), voters.hashed) == (2, [])


def test_a_missing_hash_alone_refuses_no_backup():
    assert Voters("aa?", revisions={3: 41}).source(3) == 3


def test_the_revision_of_one_member_is_not_remembered():
    client = client_of(voters := Voters("aaa", revisions={3: 88}))
    voters.data[3] = "-"
    assert (client.observe().went_back_from, client.identity.known.revision) == (0, 40)


def test_the_headline_promises_no_tolerance_while_writes_are_refused():
    assert "tolerates" not in headline(client_of(Voters("aaa", blamed=2)).observe())


def test_the_peer_url_of_a_learner_is_not_updated():
    seen = observe(Replies({"m1": 90, "m2": 90, "m3": 90}), "m1")
    report = examine(DoctorInput(before=seen, now=seen, etcd=Vitals(peer_urls={3: PeerUrl("http://m3:2380", False)})))
    assert [commands(one) for one in report.found if one.rule == "peer-urls"] == [["member remove 3"]]
