"""kv watch."""

from __future__ import annotations

import json

import httpx
import pytest

from tests.raftctl.fake_cluster import node_of, problem

CHANGES = "/v1/changes"


def reply(upto: int, *changes: tuple[str, str, int]) -> httpx.Response:
    listed = [
        {"op": op, "key": key, "revision": revision} | ({"value_base64": "bmV3"} if op == "put" else {})
        for op, key, revision in changes
    ]
    return httpx.Response(200, json={"changes": listed, "upto_revision": upto})


@pytest.fixture(autouse=True)
def polls(cluster, clock):
    """The node and the `after_revision` of each poll."""
    seen = []

    def note(request):
        if request.url.path == CHANGES:
            assert request.headers["x-raft-cluster"] == cluster.nodes[1]["cluster_id"]
            seen.append((node_of(request), request.url.params.get("after_revision")))

    cluster.hooks.append(note)
    return seen


def test_the_present_keys_come_first(cluster, raftctl, polls):
    cluster.keys = {b"a/1": (b"one\n", 7), b"a/2": (b"two", 9), b"b": (b"", 8)}
    cluster.answers(
        CHANGES, reply(10), reply(13, ("delete", "a/1", 13)), reply(20), reply(21, ("put", "a/2", 21)), method="GET"
    )
    assert raftctl("kv watch --prefix a/ --count 4").out.splitlines() == [
        r"7  put     a/1  one\x0a",
        "9  put     a/2  two",
        "13  delete  a/1",
        "21  put     a/2  new",
    ]
    assert [None, "10", "13", "20"] == [after for _, after in polls]


@pytest.mark.parametrize("output", ["json", "jsonl"])
def test_each_change_is_one_document(cluster, raftctl, output):
    cluster.keys = {b"k": (b"old", 7), b"k2": (b"", 8)}
    cluster.answers(CHANGES, reply(10), reply(11, ("delete", "k", 11)), method="GET")
    assert [json.loads(line)["data"] for line in raftctl(f"kv watch k --count 2 -o {output}").out.splitlines()] == [
        {"op": "put", "key": "k", "value_base64": "b2xk", "value": "old", "revision": 7, "listed": True},
        {"op": "delete", "key": "k", "value_base64": None, "value": None, "revision": 11, "listed": False},
    ]


BATCH = [("delete", "a/1", 12), ("delete", "a/2", 12), ("delete", "a/3", 12)]


@pytest.mark.parametrize(("count", "printed"), [(1, 3), (2, 3), (3, 3), (4, 4)])
def test_with_after_the_count_finishes_its_revision(cluster, raftctl, polls, count, printed):
    cluster.answers(CHANGES, reply(13, *BATCH, ("put", "a/4", 13)), method="GET")
    ended = raftctl(f"kv watch --prefix a/ --after 11 --count {count} -o name")
    assert (["a/1", "a/2", "a/3", "a/4"][:printed], "", 1) == (ended.out.split(), ended.err, len(polls))


@pytest.mark.parametrize(("count", "warned"), [(1, "present keys"), (2, None), (3, "--after 11"), (5, None)])
def test_without_after_the_count_is_exact_and_a_cut_gets_a_warning(cluster, raftctl, count, warned):
    cluster.keys = {b"a/1": (b"", 7), b"a/2": (b"", 7)}
    cluster.answers(CHANGES, reply(10), reply(13, *BATCH, ("put", "a/4", 13)), method="GET")
    lines = raftctl(f"kv watch --prefix a/ --count {count} -o json").out.splitlines()
    assert count == len(lines)
    assert [warned in warning for warning in json.loads(lines[-1])["warnings"]] == ([True] if warned else [])


@pytest.mark.parametrize("options", ["", "--quiet", "-o name", "-o json", "-o jsonl"])
def test_a_script_learns_of_a_cut_in_every_format(cluster, raftctl, options):
    cluster.answers(CHANGES, reply(10), reply(12, *BATCH), method="GET")
    ended = raftctl(f"kv watch --prefix a/ --count 1 {options}")
    assert ("json" in options, "json" not in options) == ("leaves out" in ended.out, "leaves out" in ended.err)


def test_the_end_of_the_time_cuts_no_revision(cluster, raftctl, clock):
    def late(_request):
        clock.sleep(2)
        return reply(12, *BATCH)

    cluster.answers(CHANGES, late, method="GET")
    assert ["a/1", "a/2", "a/3"] == raftctl("kv watch --prefix a/ --after 11 --for 1s -o name").out.split()


def test_the_notes_about_expiring_keys_are_not_listed(cluster, raftctl):
    cluster.keys = {b"raftctl/ttl": (b"", 7), b"z": (b"", 7)}
    cluster.answers(CHANGES, reply(10), method="GET")
    assert "z\n" == raftctl("kv watch --count 1 -o name --prefix", "").out


@pytest.mark.parametrize(
    "failure",
    [
        httpx.ReadError("reset"),
        problem(503, "no_quorum"),
        problem(410, "changes_unavailable"),
        httpx.Response(502),
        problem(500, "internal"),
    ],
    ids=["killed", "cut off", "restarted", "behind a balancer", "faulty"],
)
def test_the_watch_continues_at_another_node_and_stays_there(cluster, raftctl, polls, failure):
    cluster.keys = {b"k": (b"not listed", 1)}
    cluster.answers(CHANGES, reply(6, ("put", "k", 6)), failure, reply(7), reply(8, ("delete", "k", 8)), method="GET")
    assert "6  put     k  new\n8  delete  k\n" == raftctl("kv watch k --after 5 --count 2").out
    assert [(1, "5"), (1, "6"), (2, "6"), (2, "7")] == polls


@pytest.mark.parametrize(
    "gap", [problem(410, "changes_unavailable"), problem(409, "other_cluster")], ids=["old", "replaced"]
)
@pytest.mark.parametrize("down", [(), (3,)])
def test_changes_that_no_node_has_are_exit_code_6(cluster, raftctl, gap, down):
    cluster.down |= dict.fromkeys(down, httpx.ConnectError("refused"))
    cluster.answers(CHANGES, *[lambda _: httpx.Response(gap.status_code, content=gap.content)] * 99, method="GET")
    error = raftctl("kv watch --prefix a/ --after 5 -o json", code=6).error
    assert (error["code"], "raftctl kv watch --prefix a/" in error["hint"]) == ("changes_unavailable", True)


def test_an_outage_is_waited_out_until_the_timeout(cluster, raftctl):
    outage = [lambda _: problem(503, "no_quorum")] * 30
    cluster.answers(CHANGES, *outage, reply(6, ("put", "k", 6)), *outage * 9, method="GET")
    ended = raftctl("kv watch k --after 5 --timeout 5s", code=11)
    assert "6  put     k  new\n" == ended.out


def test_another_kind_of_server_is_not_asked_again(cluster, raftctl, polls):
    cluster.answers(CHANGES, *[lambda _: httpx.Response(404, text="404 page not found")] * 999, method="GET")
    assert "--engine etcd" in raftctl("kv watch k", code=4).err
    assert [1, 2, 3] == [node for node, _ in polls]


@pytest.mark.parametrize(("status", "code"), [(500, "internal"), (500, "of_a_newer_node"), (503, "of_a_newer_node")])
def test_a_faulty_node_is_left_at_the_start(cluster, raftctl, polls, status, code):
    cluster.answers(CHANGES, problem(status, code), reply(6, ("put", "k", 6)), method="GET")
    raftctl("kv watch k --after 5 --count 1")
    assert [1, 2] == [node for node, _ in polls]


def test_a_balancer_without_nodes_is_waited_out_at_the_start(cluster, raftctl):
    cluster.answers(CHANGES, *[lambda _: httpx.Response(503)] * 9, reply(6, ("put", "k", 6)), method="GET")
    assert raftctl("kv watch k --after 5 --count 1").out.split() == ["6", "put", "k", "new"]


def test_a_proxy_that_loses_its_route_later_is_waited_out(cluster, raftctl):
    cluster.answers(CHANGES, reply(5), *[lambda _: httpx.Response(404)] * 9, reply(6, ("put", "k", 6)), method="GET")
    assert raftctl("kv watch k --after 5 --count 1").out.split() == ["6", "put", "k", "new"]


def test_a_revoked_token_ends_the_watch(cluster, raftctl, polls):
    cluster.answers(CHANGES, problem(401, "unauthorized"), method="GET")
    raftctl("kv watch k --after 5", code=12)
    assert 1 == len(polls)


def test_the_watch_ends_after_its_time(cluster, raftctl, clock):
    def quiet(request):
        clock.sleep(int(request.url.params["wait"].removesuffix("ms")) / 1000)
        return reply(5)

    begun = clock.now
    cluster.answers(CHANGES, *[quiet] * 9, method="GET")
    raftctl("kv watch k --after 5 --for 7s")
    assert clock.now - begun == pytest.approx(7, abs=0.01)


@pytest.mark.parametrize("words", ["", "k --prefix a/", "k --for soon"])
def test_a_wrong_command_line_is_refused(raftctl, words):
    raftctl(f"kv watch {words}", code=2)


def test_a_key_that_looks_like_a_prefix_gets_a_note(cluster, raftctl):
    cluster.answers(CHANGES, reply(21, ("put", "a/", 21)), method="GET")
    assert "kv watch --prefix a/" in raftctl("kv watch a/ --after 20 --count 1").err
