"""Keys and values from the command line."""

from __future__ import annotations

import io
import json
from types import SimpleNamespace

import httpx
import pytest

from raftctl.actions.keys import key_requests
from tests.messages import advised, mentions
from tests.raftctl.fake_cluster import packed, problem, url


def test_a_key_that_is_not_there_is_13(cluster, raftctl):
    error = raftctl("kv get nothing -o json", code=13).error
    assert (error["code"], "key nothing" in error["message"]) == ("key_not_found", True)


def test_a_put_with_another_revision_is_6_and_changes_nothing(cluster, raftctl):
    raftctl("kv put colour blue")
    raftctl("kv put colour red --if-revision 1", code=6)
    assert cluster.keys[b"colour"][0] == b"blue"


@pytest.mark.parametrize("key", ["a/b", "..", "a b", "ü", "%2f", "?x=1"])
def test_a_key_is_never_a_path(cluster, raftctl, key):
    raftctl("kv put", key, "v")
    assert {key.encode()} == cluster.keys.keys()


def test_a_list_has_the_keys_that_begin_so(cluster, raftctl):
    for key in ("a/1", "a/2", "b/1"):
        raftctl(f"kv put {key} v")
    assert [item["key"] for item in raftctl("kv list a/ -o json").data["items"]] == ["a/1", "a/2"]


@pytest.mark.parametrize(("key", "has_hint"), [("shop/", True), ("shop/*", True), ("shop/1", False)])
def test_a_missing_key_that_looks_like_a_prefix_points_to_the_list(cluster, raftctl, key, has_hint):
    assert ("kv list shop/" in raftctl(f"kv get {key}", code=13).err) == has_hint


def test_an_empty_list_explains_that_a_star_is_no_wildcard(cluster, raftctl):
    assert "no wildcards" in raftctl("kv list shop/*").err
    raftctl("kv put shop/* v")
    assert raftctl("kv list shop/*").err == ""


def test_deleting_what_is_not_there_says_so_and_writes_nothing(cluster, raftctl):
    assert "there is no key colour" in raftctl("kv delete colour").out
    assert raftctl("kv delete colour -o json").data["changed"] is False
    assert [] == cluster.mutations


def test_a_write_whose_reply_was_lost_is_repeated_under_the_same_number(cluster, raftctl):
    cluster.answers("/v1/kv/colour", httpx.ReadTimeout("slow"), method="PUT")
    raftctl("kv put colour blue")
    assert len(cluster.mutations) == 2
    (number,) = {headers["idempotency-key"] for headers in cluster.headers if "idempotency-key" in headers}
    assert len(number) >= 16


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (409, "raft_stopped"),
        (504, "timed_out"),
        *((503, code) for code in ("recovering", "blank", "shutting_down", "no_leader")),
    ],
)
def test_a_node_that_cannot_serve_a_read_is_passed_over(cluster, raftctl, status, code):
    raftctl("kv put colour blue")
    cluster.answers("/v1/kv/colour", problem(status, code), method="GET", node=1)
    assert raftctl("kv get colour").out.strip() == "blue"


def test_a_member_that_is_no_endpoint_is_asked_when_no_endpoint_takes_part(cluster, raftctl):
    cluster.keys[b"raftctl/lock"] = (b"x", 7)
    cluster.answers("/v1/kv/raftctl/lock", problem(409, "raft_stopped"), method="GET", node=3)
    assert "no-lock" in raftctl(f"rejoin-node 2 --dry-run -e {url(3)}", code=0).out
    asked = [node for method, node, path, _ in cluster.requests if method == "GET" and path == "/v1/kv/raftctl/lock"]
    assert [3, 1] == asked


def test_a_value_that_looks_like_a_refusal_is_a_value(cluster, raftctl):
    raftctl("kv put", "colour", '{"code": "no_leader"}')
    assert raftctl("kv get colour").out.strip() == '{"code": "no_leader"}'


def test_a_write_goes_to_another_node_when_one_does_not_answer(cluster, raftctl):
    cluster.down[1] = httpx.ReadTimeout("paused")
    cluster.lead(2)
    raftctl("kv put colour blue")
    assert [2] == [node for _, node, _, _ in cluster.mutations]


@pytest.mark.slow
def test_after_a_second_the_reason_of_the_wait_is_printed(cluster, raftctl, clock, monkeypatch):
    monkeypatch.setattr(key_requests, "_REPORT_AFTER_S", 0.0)
    cluster.down |= dict.fromkeys((1, 2, 3), httpx.ConnectError("[Errno 111] Connection refused"))
    stderr = raftctl("kv get colour --timeout 5s", code=4).err
    assert 1 == stderr.count("connection refused; retrying for up to 5 s\n")
    assert "retrying" not in raftctl("kv get colour --timeout 5s -q", code=4).err
    assert "unreachable" == raftctl("kv get colour --timeout 5s -o json", code=4).error["code"]


@pytest.mark.slow
def test_a_write_that_is_never_answered_is_7(cluster, raftctl, clock):
    cluster.answers("/v1/kv/colour", *[httpx.ReadTimeout("slow")] * 1000, method="PUT")
    raftctl("kv put colour blue --timeout 5s", code=7)


def test_a_read_that_no_quorum_could_confirm_is_7(cluster, raftctl):
    for node in (1, 2, 3):
        cluster.answers("/v1/kv/colour", *[problem(504, "timed_out")] * 9, method="GET", node=node)
    raftctl("kv get colour --timeout 0", code=7)


@pytest.mark.parametrize(
    ("key", "typed"),
    [("colour", "colour"), ("it's", """'it'"'"'s'"""), ("-a b", "-- '-a b'"), ("a\n'", "$'a\\x0a\\''"), ("ü", "'ü'")],
)
def test_after_a_lost_reply_the_hint_is_the_command_that_shows_the_key(cluster, raftctl, key, typed):
    cluster.answers(f"/v1/kv/{key}", *[httpx.ReadTimeout("slow")] * 9, method="PUT")
    hint = raftctl("kv put --timeout 0 -o json --", key, "blue", code=7).error["hint"]
    assert hint.startswith(f"the write may have taken effect; check with: raftctl kv get {typed}; with a longer --timeout")


@pytest.mark.parametrize(("line", "method"), [("kv put colour blue", "PUT"), ("kv delete colour", "DELETE")])
def test_an_unknown_outcome_speaks_of_nothing_that_a_user_of_this_program_cannot_do(cluster, raftctl, line, method):
    cluster.keys[b"colour"] = (b"red", 7)
    unknown = problem(504, "outcome_unknown", hint="read the key, or repeat with the same Idempotency-Key")
    cluster.answers("/v1/kv/colour", *[unknown] * 9, method=method)
    hint = raftctl(f"{line} --timeout 0 -o json", code=7).error["hint"]
    assert mentions(hint, "raftctl kv get colour", "--timeout")
    assert "Idempotency-Key" not in hint


@pytest.mark.parametrize("headers", [{}, {"etag": '"2aa6-5ee"'}, {"etag": '"7"'}])
def test_a_page_of_another_server_is_no_value(cluster, raftctl, headers):
    raftctl("nodes")  # before the first answers, the fastest node is asked
    page = httpx.Response(200, html="<html>It works!</html>", headers=headers)
    cluster.answers("/v1/kv/colour", *[page] * 3, method="GET")
    got = raftctl("kv get colour", code=4)
    assert "" == got.out
    assert mentions(got.err, url(1), "X-Raft-Node")
    assert "raftctl context list" in got.err


def test_a_proxy_that_drops_our_headers_is_no_other_server(cluster, raftctl):
    written = httpx.Response(200, json={"log_id": {"term": 2, "node_id": 1, "index": 9}, "revision": 9})
    cluster.answers("/v1/kv/colour", httpx.Response(200, content=b"red", headers={"etag": '"7"'}), method="GET")
    cluster.answers("/v1/kv/colour", written, method="PUT")
    cluster.answers("/v1/kv", packed({}), method="GET")
    assert "red" in raftctl("kv get colour", code=0).out
    assert "9" in raftctl("kv put colour blue", code=0).out
    raftctl("kv list", code=0)


@pytest.mark.parametrize(("line", "method"), [("kv put colour blue", "PUT"), ("kv delete colour", "DELETE")])
def test_whether_another_server_has_handed_a_write_on_is_not_known(cluster, raftctl, line, method):
    raftctl("nodes")  # before the first answers, the fastest node is asked
    cluster.keys[b"colour"] = (b"red", 7)
    cluster.answers("/v1/kv/colour", *[httpx.Response(200, text="<html>It works!</html>")] * 9, method=method)
    error = raftctl(f"{line} --timeout 0 -o json", code=7).error
    assert (error["code"], mentions(error["message"], method, "status 200", url(3))) == ("unclear_answer", True)
    assert advised(error) == ["raftctl context list", "raftctl kv get colour"]


@pytest.mark.parametrize("status", [404, 500, 502, 503, 504])
@pytest.mark.parametrize(("line", "method"), [("kv put colour blue", "PUT"), ("kv delete colour", "DELETE")])
def test_a_write_that_a_proxy_gave_up_may_have_been_carried_out(cluster, raftctl, line, method, status):
    raftctl("nodes")  # before the first answers, the fastest node is asked
    cluster.keys[b"colour"] = (b"red", 7)
    cluster.answers("/v1/kv/colour", *[httpx.Response(status, json={"code": "unavailable"})] * 9, method=method)
    error = raftctl(f"{line} --timeout 0 -o json", code=7).error
    assert (error["code"], mentions(error["message"], url(3), method, status)) == ("unclear_answer", True)
    assert advised(error) == ["raftctl context list", "raftctl kv get colour"]


def test_a_read_that_is_not_answered_in_time_says_what_to_check(cluster, raftctl):
    cluster.answers("/v1/kv/colour", *[httpx.ReadTimeout("slow")] * 9, method="GET")
    error = raftctl(f"kv get colour -e {url(1)} --timeout 0 -o json", code=4).error
    assert advised(error) == [f"raftctl -e {url(1)} status"]


# -- long lists ------------------------------------------------------------------------------------


@pytest.fixture
def many(cluster, monkeypatch):
    """More keys than one page has; pages of 10 keys."""
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 10)
    cluster.keys |= {f"key{number:0{3 + number // 20}}".encode(): (b"v\nw" * number, number + 1) for number in range(35)}
    return cluster


def test_all_keys_are_listed_in_every_format(many, raftctl):
    names = sorted(name.decode() for name in many.keys)
    assert names == raftctl("kv list -o name").out.split()
    whole = raftctl("kv list -o json")
    assert (names, True) == ([item["key"] for item in whole.data["items"]], whole.data["complete"])
    assert whole.out == json.dumps(whole.document, indent=2) + "\n"
    assert names == [json.loads(line)["data"]["key"] for line in raftctl("kv list -o jsonl").out.splitlines()]
    lines = raftctl("kv list").out.splitlines()
    assert ["KEY", *names] == [line.split()[0] for line in lines]


def test_a_list_without_keys_is_a_whole_document(cluster, raftctl):
    whole = raftctl("kv list -o json")
    assert ([], whole.out) == (whole.data["items"], json.dumps(whole.document, indent=2) + "\n")


def test_a_limit_cuts_a_list_and_says_so(many, raftctl):
    cut = raftctl("kv list --limit 25 -o json")
    (warning,) = cut.document["warnings"]
    assert (len(cut.data["items"]), cut.data["complete"], mentions(warning, 25, "--limit")) == (25, False, True)
    assert raftctl("kv list --limit 35 -o json").data["complete"]


@pytest.fixture
def with_own_keys(cluster, monkeypatch):
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 2)
    cluster.keys |= {name.encode(): (b"v", 3) for name in ("a", "rain", *(f"raftctl/{n}" for n in range(9)), "raftctl0")}


@pytest.mark.parametrize(
    ("words", "count"), [("", 3), ("ra", 2), ("--prefix ra", 2), ("raftctl/", 9), ("--prefix raftctl", 10), ("raftctl/3", 1)]
)
def test_the_keys_of_raftctl_are_listed_only_on_request(with_own_keys, raftctl, words, count):
    assert count == len(raftctl(f"kv list {words} -o name").out.split())
    assert count == int(raftctl(f"kv list {words} --count").out)


def test_hidden_keys_do_not_count_towards_the_limit(with_own_keys, cluster, raftctl):
    assert ["a", "raftctl0"] == raftctl("kv list --limit 2 -o name").out.split()
    del cluster.keys[b"rain"], cluster.keys[b"raftctl0"]
    assert raftctl("kv list --limit 1 -o json").data["complete"]


def test_a_list_takes_one_prefix(cluster, raftctl):
    raftctl("kv list a --prefix b", code=2)


def test_several_keys_are_printed_in_the_given_order(with_own_keys, raftctl):
    assert ["KEY", "rain", "a"] == [line.split()[0] for line in raftctl("kv get rain a rain").out.splitlines()]
    data = raftctl("kv get rai a -o json", code=13).data
    assert (["a"], ["rai"]) == ([item["key"] for item in data["items"]], data["missing"])
    assert "rai" in raftctl("kv get rai a -o name --quiet", code=13).err


def test_an_error_before_the_first_page_leaves_no_half_document(cluster, raftctl):
    cluster.answers("/v1/kv", problem(403, "forbidden"), problem(403, "forbidden"), method="GET")  # records, then keys
    assert "" == raftctl("kv list -o json", code=12).out


@pytest.mark.parametrize("key", ["K\udcf6ln", "\udcff"])
def test_a_key_that_is_not_utf_8_is_taken_as_the_bytes_that_were_typed(cluster, raftctl, key):
    raftctl("kv put", key, "v")
    assert {key.encode("utf-8", "surrogateescape")} == cluster.keys.keys()
    assert raftctl("kv get", key, "-o", "json").data["value"] == "v"
    raftctl("kv delete", key)
    assert raftctl("kv get", key, "-o", "json", code=13).error["code"] == "key_not_found"


def test_a_value_is_read_from_standard_input_or_a_file_below_home(cluster, raftctl, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "value").write_bytes(b"\xff\x00")
    raftctl("kv put key --file=~/value")
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(b"typed")))
    raftctl("kv put other --file -")
    assert [b"\xff\x00", b"typed"] == [value for value, _revision in cluster.keys.values()]


@pytest.mark.parametrize("code", ["raft_stopped", "shutting_down"])
def test_a_write_goes_on_while_every_node_is_restarting_for_a_moment(cluster, raftctl, clock, code):
    cluster.answers("/v1/kv/colour", *[problem(409, code)] * 4, method="PUT")
    raftctl("kv put colour blue")
    assert b"blue" == cluster.keys[b"colour"][0]


@pytest.mark.parametrize("line", ["kv put a\x1b[2J v", "kv delete a\x1b[2J", "kv delete b\x1b[2J"])
def test_a_dry_run_prints_no_control_character(cluster, raftctl, line):
    cluster.keys[b"a\x1b[2J"] = (b"v", 3)
    assert "\x1b" not in raftctl(line, "--dry-run").out


def test_a_read_that_a_balancer_fails_does_not_suggest_etcd(cluster, raftctl):
    cluster.answers("/v1/kv/a", *[httpx.Response(503, html="no server")] * 9, method="GET")
    assert "etcd" not in raftctl("kv get a --timeout 0", code=4).err


def test_a_read_without_a_leader_offers_a_stale_one(cluster, raftctl):
    cluster.answers("/v1/kv/a", *[problem(503, "no_leader")] * 9, method="GET")
    assert "raftctl kv get a --consistency stale" in advised(raftctl("kv get a --timeout 0 -o json", code=None).error)


def test_a_list_that_is_too_wide_for_a_grid_keeps_the_first_key_of_each_page(cluster, screen, monkeypatch):
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 1)
    cluster.keys |= {b"first": (b"v" * 70, 5), b"second": (b"v" * 70, 6)}
    assert "\n\nKEY       second\n" in screen("kv list -o wide")[1]
