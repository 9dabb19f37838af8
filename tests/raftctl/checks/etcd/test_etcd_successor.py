"""A member of etcd is removed only if its successor can join, and the successor starts only when its peers list it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftctl.advice import Command
from raftctl.checks.etcd.rebuild import rebuild_rules
from raftctl.checks.etcd.restore import best_copy
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.etcd.identity import Identity
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.etcd.polling import Poller
from raftctl.client.etcd.protobuf import encode
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from raftctl.runbook.etcd.membership import ExchangeState, await_listed, rules_to_remove

pytestmark = pytest.mark.usefixtures("clock")
STATE = ExchangeState(name="m5", old_id="5", new_id="6")


class Five:
    """Stands in for `Channels`: m1 leads five members. Those in `knowing` list the id 6 in place of m5."""

    def __init__(self, version="3.5.30", down=(), knowing=(), learner=0, ahead=0):
        self.version, self.down, self.knowing, self.learner, self.ahead = version, down, {*knowing}, learner, ahead
        self.deadline = Deadline(30.0)

    def read(self, url, method, request=b"", *, within_s):
        node = int(url.removeprefix("http://m")[0])
        if node in self.down:
            raise CtlError("unreachable", f"{url}: Connection refused")
        header = encode({1: encode({1: 7, 2: node, 3: 40, 4: 2})})
        if method != "Cluster/MemberList":
            applied = 90 + (node == self.ahead)
            return header + encode({2: self.version, 4: 1, 5: 90, 6: 2, 7: applied, 10: int(node == self.learner)})
        members = [
            {1: n, 2: f"m{n}", 3: f"http://m{n}:2380", 4: f"http://m{n}:2379", 5: int(n == self.learner)}
            for n in range(1, 6)
        ]
        if node in self.knowing:
            members[-1] = {1: 6, 3: "http://m5:2380"}
        return header + encode({2: [*map(encode, members)]})


def run_on(cluster, meanwhile=lambda: None):
    """Return the part of a run that the steps use. A wait calls `meanwhile`, and has time for one more poll."""
    poller = Poller(cluster, ["http://m1:2379"], Numbering({}, lambda _new: None), "cp", Identity(None))
    client, has_time = EtcdClient(cluster, poller, request_timeout_s=1.0, poll_timeout_s=1.0), iter([True, False])

    def again():
        meanwhile()
        return next(has_time)

    session = SimpleNamespace(etcd=client)
    return SimpleNamespace(client=client, session=session, poll=lambda *_, **__: again, has_begun=lambda _: False)


@pytest.mark.parametrize(
    ("version", "down", "refuses"),
    [
        *((version, 4, True) for version in ("3.4.23", "3.5.29", "3.6.0-rc.1", "3.6.10")),
        *((version, 4, False) for version in ("3.5.30", "3.6.11", "3.7.1")),
        ("3.4.23", 5, False),
    ],
)
def test_the_plan_and_the_removal_need_every_other_voter_on_older_versions(version, down, refuses):
    run = run_on(Five(version, down=[down]))
    observed = run.client.observe()
    for rules in (rebuild_rules(observed, 5, {}, None), rules_to_remove(run, observed, STATE.is_old)):
        advice = [[*one.hint.commands] for one in rules if one.rule == "can-add" and one.verdict.refuses]
        assert advice == [[Command("member remove", 4)]] * refuses


def test_the_start_waits_for_every_peer_that_answers():
    cluster = Five(down=[4, 5], knowing=[1, 3])
    with pytest.raises(CtlError, match="node 2 does not list"):
        await_listed(run_on(cluster), STATE, 1.0)
    await_listed(run_on(cluster, lambda: cluster.knowing.add(2)), STATE, 1.0)


@pytest.mark.parametrize(("version", "ahead", "best"), [("3.5.16", 2, 2), ("3.4.23", 2, 1), ("3.5.16", 0, 1)])
def test_a_learner_is_the_survivor_if_it_is_ahead_and_sends_snapshots(version, ahead, best):
    assert best_copy(run_on(Five(version, down=[3, 4, 5], learner=2, ahead=ahead)).client.observe()).node_id == best
