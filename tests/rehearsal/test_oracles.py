"""Do the oracles of the rehearsal notice each fault, and accept what is allowed?"""

from __future__ import annotations

from types import SimpleNamespace

import httpx
import msgspec
import pytest

from tests.rehearsal import checks
from tests.rehearsal.applications import holders_in_turn, replayed
from tests.rehearsal.clients import Clients
from tests.rehearsal.depot_records import Records, broken_leases, judge_breaks
from tests.rehearsal.etcd.store import encoded
from tests.rehearsal.etcd.watcher import Watcher
from tests.rehearsal.events.triggers import repeat_until_snapshots
from tests.rehearsal.ledger import Ledger
from tests.rehearsal.programs import Failure
from tests.rehearsal.services import Service
from tests.rehearsal.store import Store


@pytest.fixture
def ledger():
    ledger = Ledger()
    for value in (b"old", b"acknowledged"):
        ledger.sending("a", value)
        ledger.acknowledged("a")
    ledger.sending("a", b"in doubt")
    ledger.sending("b", b"in doubt")
    return ledger


def store_with(answer):
    return Store(httpx.Client(transport=httpx.MockTransport(answer), trust_env=False), ["n1", "n2", "n3"])


def cluster_that_reports(**data):
    return SimpleNamespace(hosts=dict.fromkeys((1, 2, 3)), operator=SimpleNamespace(data=lambda _line: data))


@pytest.mark.parametrize("copy", [{"a": b"acknowledged"}, {"a": b"in doubt", "b": b"in doubt"}])
def test_a_write_in_doubt_may_be_there_or_not(ledger, copy):
    assert ledger.judge_copy(copy.items) == []
    assert ledger.judge_read("b", lambda: copy.get("b")) == []


@pytest.mark.parametrize(("copy", "word"), [({}, "missing"), ({"a": b"old"}, "stale"), ({"a": b"other"}, "no client wrote")])
def test_a_wrong_value_is_noticed(ledger, copy, word):
    (problem,) = ledger.judge_copy(copy.items)
    assert word in problem
    assert ledger.judge_read("a", lambda: copy.get("a")) == [problem]


def test_a_key_that_no_client_wrote_is_noticed(ledger):
    assert len(ledger.judge_copy({"a": b"acknowledged", "c": b""}.items)) == 1


@pytest.mark.parametrize(
    "judge",
    [lambda ledger, read: ledger.judge_read("a", read), lambda ledger, read: ledger.judge_copy(lambda: [("a", read())])],
)
def test_a_read_need_only_see_what_was_acknowledged_before_it_began(ledger, judge):
    def read():
        ledger.acknowledged("a")
        return b"acknowledged"

    assert judge(ledger, read) == []
    assert judge(ledger, read) != []


def test_a_write_is_repeated_with_one_idempotency_key():
    requests, statuses = [], [421, 504, 200]

    def answer(request):
        requests.append(request)
        return httpx.Response(statuses.pop(0))

    store_with(answer).write({"a": b"1"})
    assert [request.url.host for request in requests] == ["n1", "n2", "n3"]
    assert len({request.headers["Idempotency-Key"] for request in requests}) == 1


def test_a_node_that_stores_nothing_is_noticed():
    empty = msgspec.msgpack.encode({"rows": [], "next": None})
    clients = Clients(lambda: store_with(lambda _request: httpx.Response(200, content=empty)))
    clients.fill(1)
    assert len(clients.judge_node("n2")) == len(clients.ledger.keys) > 0


def test_an_internal_error_is_a_problem_and_is_not_retried():
    clients = Clients(lambda: store_with(lambda request: httpx.Response(200 if request.method == "POST" else 500)))
    clients.fill(1)
    clients.start()
    clients.wait_for_progress()
    assert "status 500" in clients.problems[0]


@pytest.mark.parametrize(
    ("now", "is_fine", "is_fine_if_asked_for"),
    [
        (Service("running", "first", 0), True, True),
        (Service("running", "second", 0), False, True),
        (Service("running", "second", 1), False, False),
        (Service("auto-restart", "first", 0), False, False),
        (Service("dead", "", 0), False, False),
    ],
)
def test_a_service_may_start_anew_only_on_request(now, is_fine, is_fine_if_asked_for):
    assert (now.problem(Service("running", "first", 0)) is None) == is_fine
    assert (now.problem(None) is None) == is_fine_if_asked_for


@pytest.mark.parametrize(("digests", "count"), [("aaa", 0), ("aab", 1), ("aa", 1), ([None] * 3, 1)])
def test_every_node_needs_the_same_digest(digests, count):
    nodes = [{"node": node, "digest": digest} for node, digest in enumerate(digests, 1)]
    assert len(checks.digests_are_equal(cluster_that_reports(nodes=nodes))) == count


@pytest.mark.parametrize(("severity", "count"), [("info", 0), ("warning", 1)])
def test_only_information_from_doctor_is_no_problem(severity, count):
    cluster = SimpleNamespace(findings=lambda: [{"rule": "disk", "severity": severity, "evidence": "full"}])
    assert len(checks.doctor_finds_no_problem(cluster)) == count


def test_a_check_that_cannot_run_is_a_problem_and_hides_no_other(monkeypatch):
    def broken(_cluster):
        raise Failure("no answer")

    monkeypatch.setattr(checks, "CHECKS", (broken, lambda _cluster: ["restarted"]))
    assert checks.problems_of(None) == ["no answer", "restarted"]


def watcher_after(message):
    lists = iter([(5, {"a": 5}), (9, {"b": 9})])
    watcher = Watcher(SimpleNamespace(revisions=lambda _prefix: next(lists), watch=lambda *_: [message]))
    watcher.follow()
    return watcher


def change_of(key, revision):
    return {"events": [{"kv": {"key": encoded(key), "mod_revision": str(revision)}}]}


@pytest.mark.parametrize(("stored", "count"), [({"a": 5, "b": 7}, 0), ({"a": 6, "b": 7}, 1), ({"b": 7}, 1)])
def test_a_watcher_that_missed_a_change_is_noticed(stored, count):
    assert len(watcher_after(change_of("b", 7)).judge(stored)) == count


def test_a_watch_that_goes_back_is_noticed():
    with pytest.raises(Failure, match="not later"):
        watcher_after(change_of("b", 5))


def test_a_watcher_lists_again_when_the_history_is_gone():
    assert watcher_after({"compact_revision": "8"}).judge({"b": 9}) == []


def test_holders_of_a_lock_may_follow_each_other_but_not_overlap():
    first, second = [(1.0, 7), (2.0, 7)], [(3.0, 9), (4.0, 9)]
    assert holders_in_turn(second + first) == [7, 9]
    with pytest.raises(Failure, match="token 7 has acted after"):
        holders_in_turn([*first, *second, (3.5, 7)])


def test_a_replayed_copy_has_the_latest_values_and_no_deleted_key():
    changes = [("put", "a", "1"), ("put", "b", "1"), ("delete", "a", None), ("put", "b", "2")]
    assert replayed({"op": op, "key": key, "value": value} for op, key, value in changes) == {"b": "2"}


def wrote(*numbers):
    return [{"wrote": number, "took_s": 0.1} for number in numbers]


def copied(counter, *counted):
    return {"copy": {"a/counter": str(counter)}, "counted": counted}


@pytest.mark.parametrize(
    ("printed", "stored", "problems"),
    [
        ([*wrote(1, 2), copied(2, 1, 2)], {"b/counter": "7"}, []),
        ([*wrote(1, 2), copied(1), copied(2, 2)], {}, []),
        ([*wrote(1, 2, 3), copied(2, 1, 2)], {}, ["3 was acknowledged, but the counter is 2"]),
        ([*wrote(1, 2, 2), copied(2, 1, 2)], {}, ["the writer went from 2 to 2"]),
        ([*wrote(1, 2), copied(2, 2)], {}, ["the watcher went from 0 to 2"]),
        ([*wrote(1, 2), copied(1, 1), copied(2, 1, 2)], {}, ["the watcher went from 1 to 1"]),
        ([*wrote(1, 2), copied(2), copied(1), copied(2, 2)], {}, ["the copy went back from 2 to 1"]),
        (
            [*wrote(1, 2), copied(2, 1, 2)],
            {"a/1": "1"},
            ["the copy is {'a/counter': '2'}, but the store has {'a/counter': '2', 'a/1': '1'}"],
        ),
    ],
)
def test_the_depots_writer_and_watcher_must_agree_with_the_store(printed, stored, problems):
    records = Records("a/")
    records.add(printed)
    assert records.judge({"a/counter": "2"} | stored) == problems


def test_only_a_long_outage_excuses_a_break_of_a_lock():
    broken = broken_leases({"kept": 1, "taken again": 2, "gone": 3}, {"kept": 1, "taken again": 9})
    assert broken == ["taken again", "gone"]
    assert judge_breaks(broken, 5.2) == [f"{key} was lost, although writes paused for only 5.2 s" for key in broken]
    assert judge_breaks(broken, 7.6) == []


def test_a_step_is_repeated_until_every_node_has_taken_a_snapshot():
    snapshots = [{1: 5, 2: 5}, {1: 8, 2: 5}, {1: 9, 2: 9}]
    cluster = SimpleNamespace(hosts=[1, 2], status=lambda node: {"snapshot": {"index": snapshots[0][node]}})
    assert repeat_until_snapshots(cluster, lambda: snapshots.pop(0)) == "snapshots by run 2"
    with pytest.raises(Failure, match="not every node"):
        repeat_until_snapshots(cluster, lambda: None)
