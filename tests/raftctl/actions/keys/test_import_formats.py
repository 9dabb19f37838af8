"""kv import writes what its file says: edited listings, and the exports of Consul and etcd."""

from __future__ import annotations

import base64
import io
import json
import random

import pytest

from raftctl.actions.keys import foreign_exports, key_lines
from raftctl.errors import CtlError

ITEMS = {b"app/bin": b"\xff\x00", b"app/colour": b"blue", b"app/empty": b""}


def encoded(data):
    return base64.b64encode(data).decode()


def of_consul(items, flags=0):
    return [{"key": key.decode(), "flags": flags, "value": encoded(value)} for key, value in items.items()]


def of_etcd(items):
    entries = [
        {"key": encoded(key), "create_revision": 2, "mod_revision": 2, "version": 1}
        | ({"value": encoded(value)} if value else {})
        for key, value in items.items()
    ]
    return {"header": {"cluster_id": 2**64 - 1, "revision": 5}} | ({"kvs": entries, "count": len(entries)} if items else {})


def read(data):
    with key_lines.read_sorted(io.BufferedReader(io.BytesIO(data)), "file") as rows:
        return dict(rows)


def values(cluster):
    return {key: value for key, (value, _) in cluster.keys.items()}


@pytest.fixture
def run_import(cluster, raftctl, tmp_path):
    def run(content, options="", code=0):
        (tmp_path / "keys").write_text(content if isinstance(content, str) else json.dumps(content))
        return raftctl(f"kv import {tmp_path / 'keys'} --yes {options}", code=code)

    return run


@pytest.mark.parametrize(
    "edited",
    [
        {"key": "a", "value": "edited", "value_base64": "eA=="},
        {"key": "c", "value": "", "value_base64": "/w=="},
        {"key": "edited", "key_base64": "/w==", "value": "x"},
    ],
)
def test_a_line_whose_forms_differ_is_refused_before_any_write(cluster, run_import, edited):
    lines = [{"key": "b", "value": "x", "value_base64": "eA=="}, edited]
    assert "line 2:" in run_import("\n".join(map(json.dumps, lines)), code=2).err
    assert values(cluster) == {}


def test_an_unedited_listing_gets_no_warning(cluster, raftctl, run_import):
    odd = [
        b"\xff\xc3",
        b"\x00\x1b[0m\r\n",
        "\ufeff\u2028\ufffdü".encode(),
        b"https://bob:secret@example.test/",
        b'[{"flags":',
    ]
    cluster.keys |= {one: (one, 1) for one in odd}
    assert run_import(raftctl("kv list -o jsonl").out, "-o json").document["warnings"] == []


@pytest.mark.parametrize("export", [of_consul, of_etcd])
def test_any_foreign_export_is_decoded(export, monkeypatch):
    monkeypatch.setattr(key_lines, "LINE_CHARACTERS_MAX", 50)  # a document's lines have no limit
    chance = random.Random(1)
    for _ in range(50):
        keys = ["".join(chance.choices('aü/"}\n', k=4)).encode() for _ in range(chance.randrange(4))]
        items = {key: chance.randbytes(chance.randrange(5)) for key in keys}
        text = json.dumps(export(items), indent=chance.choice([None, "\t"]), sort_keys=chance.random() < 0.5)
        assert read(text.encode(chance.choice(["utf-8", "utf-8-sig"]))) == items


@pytest.mark.parametrize("export", [of_consul, of_etcd])
def test_a_foreign_export_that_is_cut_anywhere_is_refused(export):
    data = json.dumps(export(ITEMS)).encode()
    for length in range(1, len(data)):
        with pytest.raises(CtlError):
            read(data[:length])


def test_keys_with_a_lease_are_skipped(cluster, run_import):
    export = of_etcd(ITEMS | {b"lock": b"me"})
    export["kvs"][-1]["lease"] = 524285435722570248
    assert "1 key skipped" in run_import(export).out
    assert values(cluster) == ITEMS


def test_dropped_flags_are_reported(cluster, run_import):
    assert "flags of 3 keys" in run_import(of_consul(ITEMS, flags=2**64 - 1), "--quiet").err
    assert values(cluster) == ITEMS


@pytest.mark.parametrize("export", [of_etcd(ITEMS) | {"more": True, "count": 9}, of_etcd(dict.fromkeys(ITEMS, b""))])
def test_a_partial_export_of_etcd_needs_an_override(cluster, run_import, export):
    assert run_import(export, "-o json", code=5).error["rule_ids"] == ["whole-export"]
    run_import(export, "--override whole-export")
    assert cluster.keys.keys() == ITEMS.keys()


@pytest.mark.parametrize("line", [of_consul(ITEMS)[0], of_etcd(ITEMS)["kvs"][0]])
def test_a_converted_export_is_not_guessed_at(run_import, line):
    assert "as it is" in run_import(line, code=2).err


def test_text_that_looks_like_base64_stays_text():
    assert read(b'{"key": "YQ==", "value": "Ymx1ZQ=="}') == {b"YQ==": b"Ymx1ZQ=="}


def test_a_wrong_entry_is_named(run_import):
    assert "entry 4:" in run_import(of_consul(ITEMS | {b"k" * 1025: b""}), code=2).err


def test_a_foreign_export_has_a_size_limit(run_import, monkeypatch):
    monkeypatch.setattr(foreign_exports, "CHARACTERS_MAX", 100)
    assert "more than 100" in run_import(of_etcd(ITEMS), code=2).err


def test_a_listing_in_one_document_gets_the_command_that_saves_lines(cluster, raftctl, tmp_path):
    cluster.keys = {b"a": (b"one", 7)}
    file = tmp_path / "listing.json"
    file.write_text(raftctl("kv list -o json").out)
    error = raftctl(f"kv import {file} --yes -o json", code=2).error
    assert error["hint_commands"] == [["raftctl", "kv", "list", "-o", "jsonl"]]


@pytest.mark.parametrize("mark", ['"ttl_ms": 15000', '"expiring": true'])
def test_a_line_with_a_ttl_is_skipped_and_counted(cluster, raftctl, tmp_path, mark):
    (tmp_path / "keys").write_text(f'{{"key": "a", "value": "v", {mark}}}\n{{"key": "b", "value": "v"}}\n')
    data = raftctl(f"kv import {tmp_path / 'keys'} --yes -o json").data
    assert (list(cluster.keys), data["expiring"]) == ([b"b"], 1)
