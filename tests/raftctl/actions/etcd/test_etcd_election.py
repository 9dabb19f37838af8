"""`trigger elect` on etcd is a transfer of leadership."""

from __future__ import annotations

import pytest

from raftctl.client.etcd.protobuf import encode
from raftctl.cluster.etcd_vitals import Metrics
from raftctl.errors import CtlError

pytestmark = pytest.mark.usefixtures("among_fakes")
LEARNER = 4


class Members:
    """Stands in for `Channels`: three voters and a learner. m1 leads."""

    def __init__(self):
        self.leader = 1
        self.down = set()
        self.login_error = None
        self.lagging = None
        self.active_peers = {}
        self.obeys = True
        self.requests = []

    def __call__(self, *, deadline, **_options):
        self.deadline = deadline
        return self

    def close(self):
        pass

    def metrics(self, url, _within_s):
        return Metrics(active_peers=self.active_peers.get(url))

    def read(self, url, method, request=b"", *, within_s):
        node = int(url.removeprefix("http://m")[0])
        if node in self.down:
            raise CtlError("unreachable", f"{url}: Connection refused")
        if self.login_error:
            raise CtlError(self.login_error, f"{url}: the login failed")
        header = encode({1: encode({1: 7, 2: node, 3: 40, 4: 2})})
        if method == "Maintenance/Status":
            applied = 85 if node == self.lagging else 90
            return header + encode({2: "3.5.30", 4: self.leader, 5: 90, 6: 2, 7: applied, 10: int(node == LEARNER)})
        if method != "Cluster/MemberList":
            return header
        members = [
            {1: n, 2: f"m{n}", 3: f"http://m{n}:2380", 4: f"http://m{n}:2379", 5: int(n == LEARNER)} for n in range(1, 5)
        ]
        return header + encode({2: [*map(encode, members)]})

    def change(self, url, method, request=b"", *, within_s):
        self.requests.append((url, method))
        if self.obeys:
            self.leader = next(node for node in range(1, 5) if request == encode({1: node}))
        return b""


@pytest.fixture
def members(raftctl, monkeypatch):
    raftctl.config.write_text('current-context = "cp"\n[contexts.cp]\nengine = "etcd"\nendpoints = ["m1:2379", "m3:2379"]\n')
    found = Members()
    monkeypatch.setattr("raftctl.client.etcd.connecting.Channels", found)
    return found


@pytest.mark.parametrize(("named", "lagging", "elected"), [("", 2, 3), ("", 3, 2), ("m3", None, 3), ("--node 3", None, 3)])
def test_force_moves_leadership_to_the_best_or_the_named_follower(raftctl, members, named, lagging, elected):
    members.lagging = lagging
    result = raftctl(f"trigger elect {named} --force --yes -o json").data
    assert (result["action"], result["node"], result["leader"], result["changed"]) == ("elect", elected, elected, True)
    assert members.requests == [("http://m1:2379", "Maintenance/MoveLeader")]


@pytest.mark.parametrize(("answer", "leader"), [("cp\n", 2), ("y\n", 1)])
def test_a_person_is_asked(screen, members, answer, leader):
    code, text = screen("trigger elect", answer)
    assert "this is a transfer" in text
    assert (code == 0, members.leader) == (leader == 2, leader)


@pytest.mark.parametrize("line", ["trigger elect --force --dry-run", "explain elect --force"])
def test_a_plan_says_that_it_is_a_transfer_and_sends_nothing(raftctl, members, line):
    assert "this is a transfer" in raftctl(line).out
    assert members.requests == []


def test_a_script_replaces_the_leader_only_with_the_name_of_the_cluster(raftctl, members):
    error = raftctl("elect --yes -o json", code=2).error
    assert ("transfer-leader" in error["hint"], members.requests) == (True, [])
    raftctl(*error["hint_commands"][0][1:])
    assert members.leader == 2


@pytest.mark.parametrize("options", ["m1 --yes", "m1 --force --yes"])
def test_the_leader_is_elected_already(raftctl, members, options):
    result = raftctl(f"trigger elect {options} -o json")
    assert (result.data["changed"], members.requests) == (False, [])
    assert "trigger elect --node 2" in result.document["warnings"][0]


@pytest.mark.parametrize("how", ["--yes", "--dry-run"])
@pytest.mark.parametrize(
    ("options", "down", "rule"),
    [("m4 --force", set(), "target-voter"), ("m2 --force", {2}, "target-reachable")],
)
def test_a_refusal_sends_nothing(raftctl, members, how, options, down, rule):
    members.down = down
    assert raftctl(f"trigger elect {options} {how} -o json", code=5).error["rule_ids"] == [rule]
    assert members.requests == []


@pytest.mark.parametrize(("login_error", "code"), [("no_leader", 11), ("unauthorized", 12)])
def test_endpoints_that_are_down_do_not_hide_the_login_at_a_remembered_member(raftctl, members, login_error, code):
    raftctl("nodes")
    members.down = {1, 3}
    members.login_error = login_error
    raftctl("doctor", code=code)
    assert ("has no call" in raftctl("trigger elect --force --yes", code=code).err) == (code == 11)


@pytest.mark.parametrize("output", ["table", "json"])
def test_the_second_try_repeats_no_password(raftctl, members, output):
    login = "--user root:s3cret --insecure-allow-plaintext"
    answer = raftctl(f"trigger elect {login} --reason https://me:s3cret@wiki -o {output}", code=2)
    assert "s3cret" not in answer.out + answer.err
    assert "raftctl --user NAME:PASSWORD " in answer.err


def test_a_campaign_is_not_supported(raftctl, members):
    assert raftctl("trigger elect m2 --no-pre-vote --yes -o json", code=5).error["code"] == "not_supported"
    assert members.requests == []


@pytest.mark.slow
def test_a_transfer_that_is_not_seen_is_no_success(raftctl, members):
    members.obeys = False
    raftctl("trigger elect --force --yes", code=7)


@pytest.mark.parametrize("down", [set(), {1, 2}])
@pytest.mark.parametrize(
    ("line", "code"), [("elect --yes", 11), ("elect m3 --force --yes", 11), ("elect --dry-run", 11), ("explain elect", 0)]
)
def test_without_a_leader_etcd_has_no_such_call(raftctl, members, down, line, code):
    members.leader = 0
    members.down = down
    result = raftctl(line, code=code)
    assert "has no call" in result.out + result.err
    assert members.requests == []


def test_a_member_with_a_broken_link_is_passed_over(members, raftctl):
    members.active_peers["http://m2:2379"] = ["1", "3"]  # without the learner
    raftctl("trigger elect --force --yes")
    assert members.leader == 3
