"""The client of etcd on the replies of several members: its observation, and what follows from it."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from raftctl.actions import membership
from raftctl.actions.etcd import members
from raftctl.actions.etcd.vitals import vitals_of
from raftctl.actions.explain import explain_action
from raftctl.advice import Advice, Command
from raftctl.checks.advice import workable
from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.doctor import examine
from raftctl.checks.etcd.rebuild import data_agrees
from raftctl.checks.health import health_of
from raftctl.client.etcd import sightings
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.etcd.metrics import metrics_of
from raftctl.client.etcd.protobuf import encode
from raftctl.cluster.models import Expect
from raftctl.config.known_clusters import recall
from raftctl.config.paths import state_path
from raftctl.errors import CtlError
from raftctl.views.etcd_vitals import vitals_view
from tests.raftctl.etcd_replies import Replies, client_of, observe, poller


def digests(hash_of):
    replies = Replies({"m1": 90, "m2": 90})
    replies.hash_of = hash_of
    return client_of(replies).digests([1, 2], None, wait_s=1.0)


def test_a_longer_request_timeout_holds_for_every_request(monkeypatch):
    replies, limits = Replies({"m1": 90, "m2": 90}), {}
    client = EtcdClient(replies, poller(replies, "m1"), request_timeout_s=30.0, poll_timeout_s=30.0)
    read = replies.read

    def noting(url, method, request=b"", *, within_s):
        limits[method] = within_s
        return read(url, method, request, within_s=within_s)

    monkeypatch.setattr(replies, "read", noting)
    client.observe()
    client.heartbeat(wait_s=0.0)
    assert limits["KV/Range"] == 30.0


def test_a_learner_that_is_ahead_does_not_hide_the_members():
    seen = observe(Replies({"m1": 88, "m2": 88, "m3": 90}), "m1", "m2", "m3")
    assert [status.node_id for status in seen.statuses] == [1, 2, 3]
    assert seen.statuses[0].etcd.quota_bytes == 8192
    assert (seen.leader.node_id, seen.lag(2)) == (1, 2)


def test_an_endpoint_that_is_a_learner_says_so():
    (row,) = observe(Replies({"m3": 90}), "m3").nodes
    assert "is a learner" in row.error.detail
    assert "voter" in row.error.hint


def test_the_alarm_of_a_silent_member_is_shown_once():
    seen = observe(Replies({"m1": 90, "m3": 90}, "memberID:12 alarm:NOSPACE "), "m1")
    assert [(status.node_id, alarm.node) for status in seen.statuses for alarm in status.alarms] == [(1, 2)]
    assert seen.report(2).error.detail.endswith("Connection refused")


def test_members_are_found_after_the_only_endpoint_has_stopped():
    replies = Replies({"m1": 90, "m2": 90, "m3": 90})
    polling = poller(replies, "m2")
    polling.observe(1.0)
    del replies.applied["m2"]
    seen = polling.observe(1.0)
    assert (seen.leader.node_id, list(seen.down), len(seen.nodes)) == (1, [2], 3)


def test_a_context_remembers_its_cluster_and_its_members(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path))
    replies = Replies({"m1": 90, "m2": 90})
    observe(replies, "m2", context="cp")
    assert observe(Replies({"m1": 90}), "m2", context="cp").leader.node_id == 1
    replies.cluster = 8
    (row,) = observe(replies, "m2", context="cp").nodes
    assert row.error.code == "other_cluster"
    assert str(row.error.hint).endswith("raftctl context use cp")


def test_an_empty_first_member_with_the_old_ids_is_not_the_cluster(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path))
    replies = Replies({"m1": 90, "m2": 90})
    observe(replies, "m1", context="cp")
    replies.empty, replies.applied = {"m1"}, {"m1": 4}
    for _ in range(2):
        seen = observe(replies, "m1", context="cp")
        assert (health_of(seen).condition, sorted(recall("cp").peers)) == ("degraded", [1, 2])
    assert [one.severity for one in examine(DoctorInput(before=seen, now=seen)).found if one.rule == "revision"] == ["bad"]

    replies.applied["m2"] = 90
    seen = observe(replies, "m1", context="cp")
    assert (seen.went_back_from, seen.status(1), seen.status(2).etcd.revision) == (0, None, 40)
    assert "cluster of its own" in seen.report(1).error.detail


def test_every_client_url_of_a_member_is_tried():
    replies = Replies({"m1": 90, "m2": 90})
    urls = {1: ["http://away:2379", "http://m1:2379"], 2: ["http://m2:2379"]}
    replies.members = encode({2: [encode({1: 10 + n, 2: f"m{n}", 4: urls[n]}) for n in urls]})
    seen = observe(replies, "m2")
    assert (seen.leader.node_id, len(seen.nodes)) == (1, 2)
    assert seen.membership.nodes[1].management == "http://m1:2379"


def test_a_hash_that_was_cached_before_a_compaction_is_no_difference():
    found = digests(lambda name, revision: (5, 0) if name == "m1" and revision else (6, 40))
    assert data_agrees(found, "").verdict == "ok"


def test_hashes_after_different_compactions_are_unknown():
    found = digests(lambda name, _revision: (5, 30) if name == "m1" else (6, 40))
    assert "cannot be compared" in found[2].message
    assert data_agrees(found, "").verdict == "unknown"


def test_different_hashes_after_the_same_compaction_differ():
    assert data_agrees(digests(lambda name, _revision: (int(name[1]), 40)), "").verdict == "fail"


def advertising(*urls: str) -> Replies:
    """Return three voters, of which m3 cannot list the members. `{n}` in a URL is the member's number."""
    replies = Replies({"m1": 90, "m2": 90, "m3": 90})
    members = [{1: 10 + n, 2: f"m{n}", 3: f"http://m{n}:2380", 4: [url.format(n=n) for url in urls]} for n in (1, 2, 3)]
    replies.members = encode({2: [*map(encode, members)]})
    replies.behind["any"] = itertools.repeat("m1")
    return replies


def asked_at(seen) -> list[str]:
    return [node.management.removeprefix("http://").removesuffix(":2379") for node in seen.nodes]


@pytest.mark.parametrize(
    ("urls", "endpoints"),
    [
        (["http://m{n}:2379"], ["any"]),
        (["http://any:2379", "http://m{n}:2379"], ["any"]),
        (["http://localhost:2379"], ["any", "m1", "m2", "m3"]),
        (["http://away{n}:2379"], ["m1", "m2", "m3"]),
    ],
)
def test_each_member_is_asked_at_a_url_that_leads_only_to_it(urls, endpoints):
    assert asked_at(observe(advertising(*urls), *endpoints)) == ["m1", "m2", "m3"]


def test_an_advertised_url_that_is_out_of_reach_is_tried_once(monkeypatch):
    replies, asked = advertising("http://away{n}:2379"), []
    read = replies.read
    monkeypatch.setattr(replies, "read", lambda url, *more, **named: asked.append(url) or read(url, *more, **named))
    polling = poller(replies, "m1", "m2", "m3")
    polling.observe(1.0)
    polling.observe(1.0)
    assert asked.count("http://away1:2379") == 1


def test_a_balancer_does_not_stay_in_the_place_of_a_member():
    replies = advertising("http://m{n}:2379")
    polling = poller(replies, "any")
    polling.observe(1.0)
    replies.behind["m1"] = itertools.repeat("nobody")
    assert asked_at(polling.observe(1.0))[0] == "any"
    replies.behind["any"] = itertools.repeat("m2")
    assert asked_at(polling.observe(1.0))[0] == "m1"


def test_a_watch_does_not_follow_a_balancer_to_another_member():
    replies = advertising("http://localhost:2379")
    replies.behind["any"] = itertools.repeat("m1")
    client = EtcdClient(replies, poller(replies, "any"), request_timeout_s=1.0, poll_timeout_s=1.0)
    client.observe()
    assert next(client.listen(1, None))
    replies.behind["any"] = itertools.repeat("m2")
    with pytest.raises(CtlError, match="not to node 1"):
        next(client.listen(1, None))


def test_a_lone_member_is_not_confused_with_an_etcd_of_this_machine():
    replies = Replies({"m1": 90})
    replies.members = encode({2: [encode({1: 11, 2: "m1", 4: "http://localhost:2379"})]})
    replies.behind["localhost"] = itertools.repeat("m1")
    assert asked_at(observe(replies, "m1")) == ["m1"]


def test_a_context_remembers_the_endpoint_of_a_member_that_advertises_localhost(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path))
    replies = advertising("http://localhost:2379")
    replies.behind["tunnel"] = itertools.repeat("m2")
    observe(replies, "m1", "tunnel", "m3", context="cp")
    del replies.applied["m2"]
    assert asked_at(observe(replies, "m1", "tunnel", "m3", context="cp")) == ["m1", "tunnel", "m3"]


def test_a_member_without_a_url_is_neither_called_down_nor_operated():
    client = client_of(advertising("http://0.0.0.0:2379"))
    seen = client.observe()
    found = examine(DoctorInput(before=seen, now=seen)).found
    assert ["--advertise-client-urls" in str(one.fix) for one in found if one.rule == "answers"] == [True, True]
    with pytest.raises(CtlError, match="no client URL of its own"):
        client.location_of(2)


def test_the_metrics_of_another_member_show_no_broken_link():
    replies = Replies({"m1": 90, "m2": 90})
    replies.metrics = lambda _url, _within_s: metrics_of('etcd_network_active_peers{Local="c",Remote="b"} 1\n', 0.0)
    assert 1 not in client_of(replies).unreached_peers([1])


@pytest.mark.parametrize("call", [lambda client: client.defragment(2), lambda client: list(client.snapshot_pieces(2))])
def test_nothing_is_sent_to_another_member_at_the_same_url(call):
    replies = Replies({"m1": 90, "m2": 90})
    client = client_of(replies)
    replies.behind["m2"] = itertools.repeat("m1")
    with pytest.raises(CtlError, match=r"leads to the member b, not to node 2|node 2 does not answer"):
        call(client)


def test_no_member_is_removed_after_the_members_have_changed():
    replies = Replies({"m1": 90, "m2": 90})
    client = client_of(replies)
    replies.members += encode({2: encode({1: 14})})
    with pytest.raises(CtlError, match="have changed since the plan"):
        client.remove_member(2, expect=Expect(leader=1), wait_s=0.0)


def test_the_polls_for_a_fresh_entry_hide_no_change_of_the_members():
    replies = Replies({"m1": 90, "m2": 90})
    client = client_of(replies)
    session = SimpleNamespace(client=client, deadline=replies.deadline)
    removal = membership.remove(session, client.observe(), 2)
    replies.members += encode({2: encode({1: 14})})
    with pytest.raises(CtlError, match="have changed since the plan"):
        removal.send()


def test_a_leader_that_is_out_of_reach_is_no_lost_quorum():
    seen = observe(Replies({"m2": 90}), "m2")
    evidence = {one.rule: one.evidence for one in examine(DoctorInput(before=seen, now=seen)).found}
    assert "leader" not in evidence
    assert evidence["quorum"].endswith("writes may be possible")


@pytest.mark.parametrize(
    ("advice", "obstacle"),
    [
        (Command("rejoin-node", 2), "; that command would be refused now: 1 other voter up"),
        (
            Advice(Command("compact", upto=40), "then", Command("defragment")),
            "; that command would be refused now: unreachable: 3",
        ),
        (Command("member remove", 3), ""),
    ],
)
def test_advice_says_which_rule_of_etcd_would_refuse_it(advice, obstacle):
    assert str(workable(observe(Replies({"m1": 90, "m2": 90}), "m1"), advice)) == str(advice) + obstacle


def test_a_new_member_is_explained_by_its_name():
    client = client_of(Replies({"m1": 90, "m2": 90, "m3": 90}))
    observed = client.observe()
    explanation = explain_action(observed, members.add(client, observed, "b=http://b:2380"))
    assert (str(explanation.undo), explanation.data_to_send[0].to) == ("raftctl member remove b", "b")


def test_every_answer_is_recorded_for_an_unfinished_restore_under_the_members_own_url(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path))
    replies = Replies({"m1": 90})
    replies.behind = {"localhost": itertools.repeat("m1")}
    state_path().mkdir(parents=True, exist_ok=True)
    observe(replies, "localhost")
    assert sightings.seen("run") == set()
    observe(replies, "localhost")
    assert sightings.seen("run") == {("7", "http://localhost:2379"), ("7", "http://m1:2379")}
    sightings.forget("run")
    observe(replies, "localhost")
    assert sightings.seen("run") == set()


@pytest.mark.parametrize(("is_slow", "reason"), [(True, "m1 did not reply"), (False, "the client URLs serve no /metrics")])
def test_slow_metrics_are_not_called_missing(is_slow, reason):
    def metrics(_url, _within_s):
        if is_slow:
            raise CtlError("unreachable", "m1 did not reply")

    replies = Replies({"m1": 90})
    replies.metrics = metrics
    client = client_of(replies)
    settings = SimpleNamespace(poll_timeout_s=1.0, context=None, cacert=None, cert=None, key=None)
    vitals = vitals_of(SimpleNamespace(etcd=client, settings=settings), client.observe(), only_judged=True)
    assert f"Disks and elections were not checked: {reason}." in vitals_view(client.observe(), vitals, wide=False)


@pytest.mark.slow
def test_a_member_that_stays_one_entry_behind_is_stalled(clock):
    assert list(client_of(Replies({"m1": 90, "m2": 89, "m3": 90})).observe().absences) == [2]


@pytest.mark.slow
def test_no_member_is_defragmented_while_another_stores_nothing(clock):
    client = client_of(replies := Replies({"m1": 90, "m2": 90, "m3": 90}))
    replies.applied["m3"] = 89
    with pytest.raises(CtlError) as refused:
        client.defragment(2)
    assert list(refused.value.rule_ids) == ["all-caught-up"]


def test_the_metrics_name_the_peers_that_a_member_cannot_reach():
    replies = Replies({"m1": 90, "m2": 90, "m3": 90})
    page = 'etcd_network_active_peers{Local="c",Remote="b"} 1\netcd_network_active_peers{Local="c",Remote="d"} 0\n'
    replies.metrics = lambda url, _within_s: metrics_of(page * ("m2" in url), 0.0)
    assert client_of(replies).unreached_peers([1, 2]) == {2: {3}}


def test_a_file_in_place_of_the_sightings_blocks_no_restore(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path))
    state_path().mkdir(parents=True, exist_ok=True)
    (state_path() / "sightings").touch()
    assert sightings.seen("run") == set()
    sightings.note("7", ["http://m1:2379"])
    assert sightings.seen("run") == {("7", "http://m1:2379")}
