"""kv put --ttl, and the commands that must not bring an expiring key back as a permanent one."""

from __future__ import annotations

import json

import httpx
import pytest
from msgspec import msgpack

from raft_engine.common.ttl_keys import FLAG_KEY, TtlRecord, encode_record, record_key
from raft_engine.storage.backup_format import LeftOut
from raftctl.actions.keys import key_changes, key_requests
from raftctl.actions.keys.key_lines import encode_line
from tests.raftctl.backups import backup_of
from tests.raftctl.fake_cluster import REFUSED, node_of, url

NEW = 5000
"""A revision after the start of a command."""


def record(key, revision=0):
    return {record_key(key): encode_record(TtlRecord(key, 5000, revision))}


def with_ttl(key, revision):
    return {name: (value, revision) for name, value in {key: b"v", FLAG_KEY: b"", **record(key)}.items()}


@pytest.fixture
def keys(cluster, monkeypatch):
    """Of these keys, `a/renewed` and `z` expire. `a/overwritten` has only an outdated record."""
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 2)
    cluster.keys |= with_ttl(b"z", 3) | with_ttl(b"a/overwritten", 4) | {b"a/overwritten": (b"v", 5), b"a/plain": (b"v", 6)}
    cluster.keys |= {b"a/renewed": (b"v", 7)} | {name: (value, 8) for name, value in record(b"a/renewed", 7).items()}
    return cluster.keys


def exported(raftctl, prefix=""):
    return [json.loads(line)["key"] for line in raftctl(f"kv export {prefix}").out.splitlines()]


def test_put_sends_and_shows_the_ttl(cluster, raftctl):
    queries = []
    cluster.hooks.append(lambda request: request.method == "PUT" and queries.append(request.url.params["ttl"]))
    assert raftctl("kv put k v --ttl 1m --dry-run -o json").data["ttl_ms"] == 60_000
    assert raftctl("kv put k v --ttl 1m -o json").data["ttl_ms"] == 60_000
    assert queries == ["60000ms"]


@pytest.mark.parametrize("words", ["k v --ttl 0", "k v --ttl 999ms", "k v --ttl 25h", "k v --ttl x", "raftctl/k v --ttl 5s"])
def test_put_refuses_an_impossible_ttl(cluster, raftctl, words):
    raftctl(f"kv put {words}", code=2)
    assert not cluster.keys


def test_an_export_skips_and_counts_expiring_keys(keys, raftctl, tmp_path):
    assert exported(raftctl) == ["a/overwritten", "a/plain"]
    data = raftctl(f"kv export --to {tmp_path / 'file'} -o json").data
    assert (data["keys"], data["expiring"]) == (2, 2)


def test_a_page_is_one_read(cluster, keys, raftctl):
    paths = []
    cluster.hooks.append(lambda request: paths.append(request.url.path))
    items = raftctl("kv list a/ --limit 2 -o json").data["items"]
    assert (["expiring" in item for item in items], paths.count("/v1/kv")) == ([False, False], 1)


def test_a_needless_override_is_accepted(keys, raftctl, tmp_path):
    raftctl(f"kv export --to {tmp_path / 'file'} --override ttl-known")
    raftctl(f"kv import {tmp_path / 'file'} --override ttl-known")


def test_a_limited_credential_exports_no_expiring_key_even_with_the_override(cluster, keys, raftctl, monkeypatch):
    page = cluster._page
    monkeypatch.setattr(cluster, "_page", lambda query: page(query) | {"limited": True})
    assert exported(raftctl, "a/ --override ttl-known") == ["a/overwritten", "a/plain"]


@pytest.mark.parametrize("line", ["kv export", "kv list -o jsonl", "kv list --expiring"])
def test_a_proxy_that_drops_the_question_for_ttls_is_refused(cluster, keys, raftctl, monkeypatch, line):
    page = cluster._page
    monkeypatch.setattr(cluster, "_page", lambda query: page({name: query[name] for name in query.keys() - {"expiry"}}))
    ran = raftctl(line, code=5)
    assert "proxy" in ran.out + ran.err
    assert "a/renewed" not in ran.out


def test_an_import_of_a_listing_with_unknown_ttls_needs_an_override(keys, raftctl, tmp_path):
    file = tmp_path / "listing"
    file.write_text(raftctl("kv list a/ -o jsonl").out.replace("true", "null"))
    keys.clear()
    assert "ttl-known" in raftctl(f"kv import {file} --yes", code=None).err
    assert not keys
    raftctl(f"kv import {file} --yes --override ttl-known")
    assert keys.keys() == {b"a/overwritten", b"a/plain", b"a/renewed"}


def test_an_import_of_a_listing_skips_expiring_keys(keys, raftctl, tmp_path):
    file = tmp_path / "listing"
    file.write_text(raftctl("kv list a/ -o jsonl").out)
    keys.clear()
    assert "1 key skipped" in raftctl(f"kv import {file} --yes").out
    assert keys.keys() == {b"a/overwritten", b"a/plain"}


def test_restore_keys_skips_expiring_keys_on_both_sides_of_the_records(cluster, raftctl, tmp_path):
    saved = {b"a": b"1", b"b": b"2", b"c": b"3", b"z": b"4"} | record(b"a", 1) | record(b"b", 1) | record(b"z", 4)
    file = tmp_path / "backup"
    file.write_bytes(backup_of(saved, cluster="demo"))
    cluster.keys |= {b"c": (b"newer", 50), b"z": (b"another owner", 51), b"y": (b"", 52)}
    data = raftctl(f"backup restore-keys {file} --all --delete-newer --yes --confirm demo -o json").data
    assert {fate: keys["names"] for fate, keys in data["keys"].items() if keys["count"]} == {
        "added": ["b"],
        "replaced": ["c"],
        "deleted": ["y"],
        "expiring": ["a", "z"],
    }
    assert {key: value for key, (value, _) in cluster.keys.items()} == {b"b": b"2", b"c": b"3", b"z": b"another owner"}


@pytest.fixture(
    params=["kv import {lines}", "backup restore-keys {backup} --prefix a/", "backup restore-keys {backup} {only}"]
)
def copy_back(request, cluster, tmp_path):
    """A command that writes four keys. `a/` is absent, and `a/equal` and `a/other` have a ttl in the cluster."""
    saved = {b"a/": b"v", b"a/equal": b"v", b"a/other": b"saved", b"a/plain": b"v"}
    cluster.keys |= with_ttl(b"a/equal", 50) | with_ttl(b"a/other", 51) | with_ttl(b"a/unrelated", 52)
    cluster.keys[b"a/plain"] = (b"v", 53)
    (tmp_path / "lines").write_bytes(b"".join(encode_line(*item) for item in saved.items()))
    (tmp_path / "backup").write_bytes(backup_of(saved, cluster="demo"))
    only = " ".join(f"--only {key.decode()}" for key in saved)
    return request.param.format(lines=tmp_path / "lines", backup=tmp_path / "backup", only=only)


def effects(data):
    return {effect: keys["names"] for effect, keys in data["with_ttl"].items() if keys["count"]}


def test_an_equal_key_loses_its_ttl(copy_back, raftctl):
    for option in ("--dry-run", "--yes"):
        data = raftctl(f"{copy_back} {option} -o json").data
        assert (data["written"], effects(data)) == (3, {"made_permanent": ["a/equal"], "overwritten": ["a/other"]})
    assert exported(raftctl) == ["a/", "a/equal", "a/other", "a/plain"]
    assert raftctl(f"{copy_back} -o json").data["written"] == 0


def test_missing_leaves_and_counts_expiring_keys(copy_back, raftctl):
    assert effects(raftctl(f"{copy_back} --missing --yes -o json").data) == {"left": ["a/equal", "a/other"]}
    assert exported(raftctl) == ["a/", "a/plain"]


def test_missing_names_an_expiring_key_once(copy_back, raftctl):
    assert raftctl(f"{copy_back} --missing --yes").out.count("a/other") == 1


def test_a_lock_that_is_taken_after_the_plan_is_not_reported_as_changed(copy_back, cluster, raftctl, monkeypatch):
    monkeypatch.setattr(key_changes, "NAMES_MAX", 0)
    cluster.hooks.append(lambda request: request.method == "POST" and cluster.keys.update(with_ttl(b"a/equal", 60)))
    assert effects(raftctl(f"{copy_back} --yes -o json", code=10).data) == {"overwritten": ["a/other"]}


@pytest.mark.parametrize("option", ["--dry-run", "--yes --confirm demo"])
def test_every_deleted_lock_is_named(cluster, raftctl, tmp_path, option):
    locks = [f"lock/{number}" for number in range(9)]
    for lock in locks:
        cluster.keys |= with_ttl(lock.encode(), 50)
    (tmp_path / "backup").write_bytes(backup_of({b"a": b""}, cluster="demo"))
    assert ", ".join(locks) in raftctl(f"backup restore-keys {tmp_path / 'backup'} --all --delete-newer {option}").out


@pytest.mark.parametrize(("records", "option"), [(record(b"a", 1), ""), ({}, "--after 0")], ids=["in both", "newer"])
def test_an_equal_key_keeps_its_ttl_if_another_value_would_stay(cluster, raftctl, tmp_path, records, option):
    cluster.keys |= with_ttl(b"a", NEW)
    (tmp_path / "backup").write_bytes(backup_of({b"a": b"v"} | records, cluster="demo"))
    assert raftctl(f"backup restore-keys {tmp_path / 'backup'} --all {option} -o json").data["written"] == 0


def test_restore_keys_skips_a_key_whose_record_was_damaged(cluster, raftctl, tmp_path):
    file = tmp_path / "backup"
    file.write_bytes(backup_of({b"a": b"1", b"b": b"2"}, cluster="demo", left_out=LeftOut(1, (record_key(b"a"),))))
    raftctl(f"backup restore-keys {file} --all --yes")
    assert cluster.keys.keys() == {b"b"}


@pytest.fixture
def lock(cluster, keys):
    cluster.keys[b"z"] = (b'{"holder":"ann@web1","pid":7,"id":"x"}', 3)


def test_get_shows_the_ttl_and_the_holder(lock, raftctl):
    data = raftctl("kv get z -o json").data
    assert (data["ttl_ms"], data["holder"]) == (5000, {"name": "ann@web1", "pid": 7})
    assert "ttl_ms" not in raftctl("kv get a/overwritten -o json").data


def test_get_never_shows_the_neighbour_of_a_key_that_has_just_expired(cluster, keys, raftctl):
    keys[b"zz"] = (b"other", 9)

    def expire(request):
        if "expiry" in request.url.params:
            del keys[b"z"]

    cluster.hooks.append(expire)
    ran = raftctl("kv get z -o json")
    assert (ran.data["value"], len(ran.document["warnings"])) == ("v", 1)


def table(ran):
    return [" ".join(line.split()) for line in ran.out.splitlines()]


def test_a_wide_list_shows_the_ttls(keys, raftctl):
    assert table(raftctl("kv list a/ -o wide"))[2:] == ["a/plain 6 - - - v", "a/renewed 7 5.0 s 2.5 s - v"]


@pytest.mark.parametrize(
    ("words", "lines"), [("", ["a/renewed", "z"]), ("--limit 1", ["a/renewed"]), ("--count", ["2"]), ("a/p", [])]
)
def test_expiring_leaves_out_permanent_keys(keys, raftctl, words, lines):
    assert raftctl(f"kv list --expiring {words} -o name").out.split() == lines


def test_an_import_skips_a_listing_of_locks(lock, raftctl, tmp_path):
    (tmp_path / "listing").write_text(raftctl("kv list --expiring -o jsonl").out)
    assert raftctl(f"kv import {tmp_path / 'listing'} -o json").data["written"] == 0


def test_plain_json_lines_have_no_times(lock, raftctl):
    item = json.loads(raftctl("kv list z -o jsonl").out)["data"]
    assert item.keys() == {"key", "value", "value_base64", "revision", "expiring"}


@pytest.mark.parametrize(("is_leader_down", "left_ms"), [(False, 1), (True, 2)])
def test_the_time_left_is_the_leaders_if_it_tells(cluster, keys, raftctl, is_leader_down, left_ms):
    def page_of_node(request):
        node = node_of(request)
        if node == 1 and is_leader_down:
            raise REFUSED
        page = {"rows": [(b"z", b"v", 3)], "expiring": [{"key": b"z", "ttl_ms": 5000, "ttl_left_ms": node}]}
        headers = {"content-type": "application/vnd.msgpack", "x-raft-node": str(node), "x-raft-leader": "1"}
        return httpx.Response(200, content=msgpack.encode(page), headers=headers)

    cluster._key_value = page_of_node
    assert raftctl(f"kv list --expiring -e {url(2)} -o json").data["items"][0]["ttl_left_ms"] == left_ms
