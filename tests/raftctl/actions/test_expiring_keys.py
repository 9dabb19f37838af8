"""kv put --ttl, and the commands that must not bring an expiring key back as a permanent one."""

from __future__ import annotations

import json

import pytest

from raft_engine.common.ttl_keys import FLAG_KEY, RECORD_PREFIX, TtlRecord, encode_record, record_key
from raft_engine.storage.backup_format import LeftOut
from raftctl.actions import expiring_keys, key_requests
from raftctl.commands import doctor
from tests.raftctl.backups import backup_of
from tests.raftctl.fake_cluster import problem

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


@pytest.mark.parametrize("dry_run", ["", "--dry-run"])
def test_put_refuses_a_ttl_beside_an_older_node(cluster, raftctl, dry_run):
    cluster.nodes[3]["version"] = "0.6.0"
    assert raftctl(f"kv put k v --ttl 5s {dry_run} -o json", code=5).error["code"] == "not_supported"
    assert not cluster.keys


def test_an_export_skips_and_counts_expiring_keys(keys, raftctl, tmp_path):
    assert exported(raftctl) == ["a/overwritten", "a/plain"]
    data = raftctl(f"kv export --to {tmp_path / 'file'} -o json").data
    assert (data["keys"], data["expiring"]) == (2, 2)


@pytest.mark.parametrize("singly", [False, True])
@pytest.mark.parametrize(
    ("first", "then", "is_exported"),
    [
        (with_ttl(b"b", NEW), {}, False),
        (with_ttl(b"b", NEW), with_ttl(b"b", NEW + 1), False),
        (with_ttl(b"b", NEW), {b"b": None, record_key(b"b"): None}, False),
        ({b"b": (b"v", NEW)}, {}, True),
        ({b"b": (b"v", NEW)}, {b"b": (b"w", NEW + 1)}, True),
        (with_ttl(b"b", NEW) | {b"b": (b"v", NEW + 1)}, {}, True),
    ],
    ids=["expiring", "written again", "expired", "permanent", "permanent and busy", "made permanent"],
)
def test_a_key_that_is_written_during_an_export(cluster, keys, raftctl, monkeypatch, singly, first, then, is_exported):
    """`first` happens after the records were listed, and `then` after the key was read."""
    monkeypatch.setattr(expiring_keys, "_RECORDS_PER_LOOK_UP", 1 if singly else 1000)
    mark = expiring_keys.ExpiringKeys.mark
    start = expiring_keys.ExpiringKeys.__init__

    def start_and_write(self, *arguments, **options):
        start(self, *arguments, **options)
        keys.update(first)

    def write_and_mark(self, page):
        for key, item in then.items():
            keys.pop(key) if item is None else keys.update({key: item})
        return mark(self, page)

    monkeypatch.setattr(expiring_keys.ExpiringKeys, "__init__", start_and_write)
    monkeypatch.setattr(expiring_keys.ExpiringKeys, "mark", write_and_mark)
    assert exported(raftctl, "b") == ["b"] * is_exported


@pytest.fixture
def limited(cluster, monkeypatch):
    """The credential may read only the keys below `a/`."""
    answer = cluster._key_value

    def refuse_records(request):
        if request.url.params.get("prefix") == RECORD_PREFIX.decode():
            return problem(403, "forbidden", measured={"prefixes_base64": ["YS8="]})
        return answer(request)

    monkeypatch.setattr(cluster, "_key_value", refuse_records)


def test_an_export_with_a_limited_credential_needs_an_override(keys, limited, raftctl, tmp_path):
    file = tmp_path / "file"
    assert "ttl-known" in raftctl(f"kv export a/ --to {file}", code=None).err
    assert not file.exists()
    assert exported(raftctl, "a/ --override ttl-known") == ["a/overwritten", "a/plain", "a/renewed"]


def test_a_limited_credential_still_lists_keys_as_json(keys, limited, raftctl):
    assert [item["expiring"] for item in raftctl("kv list a/ -o json").data["items"]] == [None] * 3


def test_an_import_of_a_limited_listing_needs_an_override(keys, limited, raftctl, tmp_path):
    file = tmp_path / "listing"
    file.write_text(raftctl("kv list a/ -o jsonl").out)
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


def test_restore_keys_skips_a_key_whose_record_was_damaged(cluster, raftctl, tmp_path):
    file = tmp_path / "backup"
    file.write_bytes(backup_of({b"a": b"1", b"b": b"2"}, cluster="demo", left_out=LeftOut(1, (record_key(b"a"),))))
    raftctl(f"backup restore-keys {file} --all --yes")
    assert cluster.keys.keys() == {b"b"}


@pytest.mark.parametrize("has_ttl", [False, True])
def test_doctor_reports_expiring_keys_after_a_downgrade(cluster, raftctl, monkeypatch, has_ttl):
    monkeypatch.setattr(doctor, "_POLL_AGAIN_S", 0.0)
    cluster.keys |= with_ttl(b"k", 3) if has_ttl else {}
    for status in cluster.nodes.values():
        status["version"] = "0.6.0"
    rules = [one["rule"] for one in raftctl("doctor -o json", code=None).data["findings"]]
    assert ("expiry" in rules) == has_ttl
