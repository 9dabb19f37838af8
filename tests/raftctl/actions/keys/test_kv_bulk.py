"""kv list --count, kv delete --prefix, kv export and kv import."""

from __future__ import annotations

import io
import json
from types import SimpleNamespace

import httpx
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftctl.actions.keys import key_requests
from raftctl.actions.keys.key_lines import encode_line, read_sorted
from raftctl.errors import CtlError
from raftctl.keys.threads import ThreadDriver
from tests.raftctl.backups import KEYS, backup_of
from tests.raftctl.fake_cluster import REFUSED, problem

CONFIRMED = "--yes --confirm demo"
GOOD = b'{"key": "a", "value": "1"}\n'


@pytest.fixture
def keys(cluster, monkeypatch):
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 2)
    names = [b"a/1", b"a/2", b"a/\xff", b"b", b"raftctl/backup"]
    cluster.keys |= {name: (b"\xfe" + name, revision) for revision, name in enumerate(names, 1)}
    return cluster.keys


def rows_in(stream):
    with read_sorted(stream, "file") as rows:
        return list(rows)


def stream_of(data):
    return io.BufferedReader(io.BytesIO(data))


def before_the_first_write(cluster, changes):
    def hook(request):
        if request.method != "GET" and not cluster.mutations:
            cluster.keys.update(changes)

    cluster.hooks.append(hook)


def test_a_prefix_is_deleted_only_with_the_name_of_the_cluster(keys, raftctl):
    raftctl("kv delete --prefix a/ --yes", code=2)
    assert "3 keys deleted: a/1, a/2, a/\\xff" in raftctl("kv delete --prefix a/ --dry-run").out
    assert 3 == raftctl(f"kv delete --prefix a/ {CONFIRMED} -o json").data["deleted"]
    assert {b"b", b"raftctl/backup"} == keys.keys()


def test_keys_written_after_the_plan_are_not_deleted(cluster, keys, raftctl):
    before_the_first_write(cluster, {b"a/2": (b"newer", 150), b"a/3": (b"new", 150)})
    data = raftctl(f"kv delete --prefix a/ {CONFIRMED} -o json", code=10).data
    assert (2, ["a/2"], ["a/3"]) == (data["deleted"], data["skipped"], data["created"])
    assert {b"a/2", b"a/3", b"b", b"raftctl/backup"} == keys.keys()


def deletion(deleted, kept=(), following=None):
    body = {"deleted": deleted, "kept_base64": kept, "next_base64": following}
    return httpx.Response(200, content=msgspec.json.encode(body), headers={"x-raft-node": "1"})


def test_the_leader_deletes_a_prefix_up_to_the_revision_that_the_plan_saw(cluster, keys, raftctl):
    asked = []
    cluster.hooks.append(
        lambda request: asked.append(request.url.query.partition(b"&timeout")[0]) if request.method == "DELETE" else None
    )
    lost = httpx.ReadError("the reply is lost")
    cluster.answers("/v1/kv", deletion(1, [b"a/0"], b"a/1"), lost, deletion(0), method="DELETE")
    shown = raftctl(f"kv delete --prefix a/ {CONFIRMED}").out
    assert "deleted: 3 keys\n  1 key left (created after the plan): a/0" in shown
    assert [b"prefix=a%%2F&after=%b&upto_revision=100" % after for after in (b"", b"a%2F1", b"a%2F1")] == asked


def test_a_key_that_a_client_has_deleted_meanwhile_is_counted_apart(cluster, keys, raftctl):
    cluster.answers("/v1/kv", deletion(2), method="DELETE")
    assert (
        "deleted: 2 keys\n  1 key deleted by a client or expired in the meantime"
        in raftctl(f"kv delete --prefix a/ {CONFIRMED}").out
    )


def test_a_prefix_without_keys_is_pointed_out(keys, raftctl):
    assert "no key begins with a/*" in raftctl(f"kv delete --prefix a/* {CONFIRMED}").err


def test_an_interrupted_deletion_says_how_to_check_and_finish_it(cluster, keys, raftctl):
    def interrupt(_request):
        raise KeyboardInterrupt

    cluster.answers("/v1/kv", interrupt, method="DELETE")
    shown = raftctl(f"kv delete --prefix a/ {CONFIRMED}", code=130).err
    assert ("kv list a/ --count" in shown, "repeat the command" in shown) == (True, True)


def test_a_deletion_does_not_follow_a_cluster_that_was_restored_after_the_plan(cluster, keys, raftctl):
    def restored(request):
        if request.method == "DELETE" and request.headers["x-raft-cluster"] != "d" * 32:
            for status in cluster.nodes.values():
                status["cluster_id"] = "d" * 32
            cluster.answers("/v1/kv", problem(409, "other_cluster"), method="DELETE")

    cluster.hooks.append(restored)
    assert "other_cluster" == raftctl(f"-c demo kv delete --prefix a/ {CONFIRMED} -o json", code=None).error["code"]
    assert 5 == len(keys)


@pytest.mark.parametrize("line", ["kv import {export}", "backup restore-keys {backup} --all", "kv delete --prefix a/"])
def test_a_retried_write_does_not_follow_a_cluster_that_was_restored(cluster, keys, raftctl, tmp_path, monkeypatch, line):
    export = tmp_path / "keys.jsonl"
    export.write_bytes(GOOD)
    backup = tmp_path / "x.raftbackup"
    backup.write_bytes(backup_of(KEYS, cluster="demo"))
    before = dict(keys)

    def stop_at_the_first_write(request):
        if request.method != "GET" and not cluster.mutations:
            cluster.down |= dict.fromkeys(cluster.nodes, REFUSED)

    async def restore_during_the_pause(_driver, seconds):
        if not seconds:
            return
        for status in cluster.nodes.values():
            status["cluster_id"] = "d" * 32
        cluster.down.clear()

    cluster.hooks.append(stop_at_the_first_write)
    monkeypatch.setattr(ThreadDriver, "sleep", restore_during_the_pause)
    ran = raftctl(f"-c demo {line.format(export=export, backup=backup)} {CONFIRMED} -o json", code=None)
    assert before == keys
    assert "other_cluster" == ran.error["code"]


def test_a_wrong_file_is_reported_before_the_cluster_is_asked(cluster, raftctl, tmp_path):
    (tmp_path / "keys.jsonl").write_bytes(GOOD + b"{")
    raftctl("kv import --yes", str(tmp_path / "keys.jsonl"), code=2)
    assert [] == cluster.requests


def test_an_empty_prefix_needs_an_override_and_spares_the_keys_of_raftctl(keys, raftctl):
    assert "--override not-all-keys" in raftctl(f"kv delete {CONFIRMED} --prefix", "", code=5).err
    raftctl(f"kv delete {CONFIRMED} --override not-all-keys --prefix", "")
    raftctl(f"kv delete {CONFIRMED} --prefix raftctl/")
    assert {b"raftctl/backup"} == keys.keys()


@pytest.mark.parametrize("line", ["kv delete", "kv delete a --prefix a", "kv delete --prefix a --if-revision 1"])
def test_a_deletion_names_a_key_or_a_prefix(keys, cluster, raftctl, line):
    before = dict(cluster.keys)
    raftctl(f"{line} {CONFIRMED}", code=2)
    assert cluster.keys == before


def test_an_export_is_imported_from_a_pipe(keys, raftctl, monkeypatch):
    expected = {key: value for key, (value, _) in keys.items() if not key.startswith(b"raftctl/")}
    stream = stream_of(raftctl("kv export").out.encode() + b'{"key": "raftctl/lock", "value": ""}')
    keys.clear()
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=stream, isatty=lambda: False))
    raftctl("kv import - --yes")
    assert not stream.closed
    assert expected == {key: value for key, (value, _) in keys.items()}


def test_an_export_replaces_no_file_and_leaves_no_part_of_one(cluster, keys, raftctl, tmp_path):
    raftctl("kv export --to", str(raftctl.config), code=5)
    cluster.answers("/v1/kv", *[cluster._key_value] * 2, problem(403, "forbidden"), method="GET")
    raftctl("kv export --to", str(tmp_path / "out.jsonl"), code=12)
    assert [] == list(tmp_path.glob("*out.jsonl*"))


@pytest.mark.slow
def test_an_import_names_what_it_overwrites_and_skips_what_changes_meanwhile(cluster, keys, raftctl, tmp_path):
    file = tmp_path / "keys.jsonl"
    file.write_text("\n".join(json.dumps({"key": key, "value": "new"}) for key in ("c", "b", "a/1")))
    assert "2 keys overwritten (--missing skips these): a/1, b" in raftctl(f"kv import {file} --dry-run").out
    assert 1 == raftctl(f"kv import {file} --missing --dry-run -o json").data["written"]
    raftctl(f"kv import {file}", code=2)
    before_the_first_write(cluster, {b"b": (b"newer", 50)})
    raftctl(f"kv import {file} --yes", code=10)
    assert [b"new", b"newer", b"new"] == [keys[key][0] for key in (b"a/1", b"b", b"c")]


@pytest.mark.parametrize(
    "line",
    [
        b'{"key": "b"',
        b'{"key": "b"}',
        b'{"key": "b", "value": 1}',
        b'{"key": "", "value": ""}',
        b'{"key": "b", "value": "", "ttl": 1}',
        b'{"key": "b", "value_base64": "!"}',
        b'{"key": "b", "value": "K\xf6ln"}',
        b'{"key": "b", "value": "\\ud800"}',
        b'{"key": "a", "value": "2"}',
        pytest.param(b'{"key": "b", "value": "%s"}' % (b"x" * (2**20 + 1)), id="long value"),
        pytest.param(b"[" * 9_000_000, id="long line"),
    ],
)
def test_a_wrong_line_is_named_before_anything_is_written(cluster, raftctl, tmp_path, line):
    (tmp_path / "keys.jsonl").write_bytes(GOOD + b"\n" + line)
    assert "keys.jsonl, line 3: " in raftctl("kv import --yes", str(tmp_path / "keys.jsonl"), code=2).err
    assert [] == cluster.mutations


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_from_windows_is_read(encoding):
    text = '{"key": "ü", "value": ""}\r\n\r\n'
    assert [("ü".encode(), b"")] == rows_in(stream_of(text.encode(encoding)))


_BYTES = st.binary() | st.text().map(str.encode)


@pytest.mark.slow
@settings(deadline=None)
@given(st.dictionaries(_BYTES.filter(bool), _BYTES))
def test_any_keys_and_values_survive_the_round_trip(items):
    lines = b"".join(encode_line(key, value) for key, value in items.items())
    assert sorted(items.items()) == rows_in(stream_of(lines))


@settings(deadline=None)
@given(st.integers(0, len(GOOD)), st.binary(max_size=4))
def test_a_damaged_line_is_read_or_refused(place, damage):
    try:
        rows_in(stream_of(GOOD[:place] + damage + GOOD[place + 1 :]))
    except CtlError as error:
        assert "usage" == error.code  # noqa: PT017 (either outcome is right)


def test_a_file_that_is_taken_for_a_prefix_is_pointed_out(keys, raftctl):
    assert "no key begins with out.jsonl" in raftctl("kv export out.jsonl").err
    assert "no key begins" not in raftctl("kv export a/").err


@pytest.mark.parametrize("key", ["a/", "a/*"])
def test_a_prefix_that_is_taken_for_a_key_is_pointed_out(keys, raftctl, key):
    assert "raftctl kv delete --prefix a/" in raftctl("kv delete", key).err
    assert b"a/1" in keys


@pytest.mark.slow
def test_an_export_that_is_cut_at_any_line_is_refused(keys, raftctl, tmp_path):
    file = tmp_path / "keys.jsonl"
    raftctl(f"kv export --to {file}")
    lines = file.read_bytes().splitlines(keepends=True)
    assert all(len(json.loads(line)) == 2 for line in lines)  # other readers see no mark
    for count in range(1, len(lines)):
        file.write_bytes(b"".join(lines[:count]))
        assert ["whole-export"] == raftctl(f"kv import {file} {CONFIRMED} -o json", code=5).error["rule_ids"]
    raftctl(f"kv import {file} {CONFIRMED} --override whole-export")
    file.write_bytes(b"".join(lines[1:-1]))
    assert "does not show whether it is complete" in raftctl(f"kv import {file} --dry-run -o json").out
    for kept, warnings in (([], 1), ([lines[0], lines[-1]], 0), (lines[1:-1], 0), ([*lines[::-1], *lines], 0)):
        file.write_bytes(b"".join(kept))
        assert warnings == len(raftctl(f"kv import {file} {CONFIRMED} -o json").document["warnings"])


def test_a_list_can_be_imported(keys, raftctl):
    listed = raftctl("kv list a/ -o jsonl").out + '{"key": "b", "value": "", "revision": "7"}'
    expected = [(key, value) for key, (value, _) in sorted(keys.items()) if key.startswith(b"a/")]
    assert [*expected, (b"b", b"")] == rows_in(stream_of(listed.encode()))


def test_a_plan_names_the_last_key_of_a_prefix(keys, raftctl):
    keys |= {b"test/%d" % number: (b"", 9) for number in range(8)} | {b"test2/x": (b"", 9)}
    assert "and 4 more, up to test2/x" in raftctl("kv delete --prefix test --dry-run").out


def test_every_command_reads_a_typed_key_as_utf_8(keys, raftctl, monkeypatch):
    monkeypatch.setattr("os.fsencode", lambda text: str(text).encode("latin-1"))
    raftctl("kv put café/1 x")
    assert "café/1" in raftctl("kv export café/").out
    assert ["café/1"] == raftctl("kv delete --prefix café/ --dry-run -o json").data["keys"]


@pytest.fixture
def four_keys(tmp_path):
    file = tmp_path / "keys.jsonl"
    file.write_text("\n".join(json.dumps({"key": key, "value": "new"}) for key in "abcd"))
    return file


def test_a_refused_import_keeps_the_hint_of_its_cause(cluster, raftctl, four_keys):
    cluster.answers("/v1/kv", problem(403, "forbidden", hint="use a token of role write"))
    assert raftctl(f"kv import {four_keys} --yes -o json", code=12).error["hint"] == "use a token of role write"


def test_an_import_into_a_full_store_is_refused_without_a_retry(cluster, raftctl, four_keys):
    cluster.answers("/v1/kv", problem(507, "no_space"))
    assert raftctl(f"kv import {four_keys} --yes -o json", code=5).error["code"] == "no_space"
    assert not cluster.keys


def test_a_batch_that_a_proxy_finds_too_large_is_halved(cluster, raftctl, four_keys):
    cluster.answers("/v1/kv", *[httpx.Response(413, text="<h1>nginx</h1>")] * 2)
    raftctl(f"kv import {four_keys} --yes")
    assert sorted(cluster.keys) == [b"a", b"b", b"c", b"d"]


def test_one_key_that_a_proxy_finds_too_large_names_its_limit(cluster, raftctl, four_keys):
    cluster.answers("/v1/kv", *[httpx.Response(413, text="<h1>nginx</h1>")] * 3)
    assert "client_max_body_size" in raftctl(f"kv import {four_keys} --yes -o json", code=7).error["hint"]
