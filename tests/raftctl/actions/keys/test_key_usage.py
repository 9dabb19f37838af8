"""kv usage."""

from __future__ import annotations

import base64
import random

import pytest

from raftctl.actions.keys import key_requests, key_usage
from tests.raftctl.fake_cluster import problem


@pytest.fixture
def keys(cluster, monkeypatch):
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 2)
    sizes = {b"a/1": 7, b"b": 4, b"b/x/1": 95, b"b/x/2": 95, b"b/y/1": 45}
    cluster.keys |= {key: (bytes(size), 5) for key, size in sizes.items()}


def rows(data):
    return [(item["prefix"], item["keys"], item["size_bytes"]) for item in data["items"]]


def refuse(cluster, is_refused, *reply, **fields):
    answer = cluster._key_value
    cluster._key_value = lambda request: problem(*reply, **fields) if is_refused(request.url.params) else answer(request)


def test_the_table_begins_with_the_largest_prefix(keys, raftctl):
    lines = [" ".join(line.split()) for line in raftctl("kv usage").out.splitlines()]
    assert lines == ["PREFIX KEYS SIZE", "b/ 3 250 B", "a/ 1 10 B", "other keys 1 5 B", "in total 5 265 B"]


def test_a_prefix_is_broken_down(keys, raftctl):
    assert raftctl("kv usage b/ -o name").out.split() == ["b/x/", "b/y/"]


def test_an_empty_store_has_a_total(cluster, raftctl):
    assert raftctl("kv usage -o json").data["keys"] == 0


def test_only_the_largest_prefixes_are_kept(keys, raftctl, monkeypatch):
    monkeypatch.setattr(key_usage, "PREFIXES_MAX", 1)
    data = raftctl("kv usage -o json").data
    assert (rows(data), data["other"]) == ([("b/", 3, 250)], {"keys": 2, "size_bytes": 15})


def test_a_limited_credential_counts_its_own_prefixes_once(cluster, keys, raftctl):
    allowed = {"prefixes_base64": [base64.b64encode(one).decode() for one in (b"b/x/", b"b/")]}
    refuse(cluster, lambda query: not query["prefix"].startswith("b/"), 403, "forbidden", measured=allowed)
    ran = raftctl("kv usage -o json")
    assert (ran.data["keys"], len(ran.document["warnings"])) == (3, 1)
    raftctl("kv usage a/", code=12)


@pytest.mark.parametrize("seed", range(3))
def test_a_row_counts_every_key_with_its_prefix(cluster, raftctl, monkeypatch, seed):
    monkeypatch.setattr(key_requests, "PAGE_KEYS", 20)
    chance = random.Random(seed)
    cluster.keys |= {bytes(chance.choices(b"ab/:-1\n\xff", k=chance.randint(1, 4))): (b"", 5) for _ in range(100)}
    data = raftctl("kv usage -o json").data
    assert data["items"]
    assert data["keys"] == len(cluster.keys)
    for item in data["items"]:
        prefix = base64.b64decode(item.get("prefix_base64", "")) or item["prefix"].encode()
        sizes = [len(key) for key in cluster.keys if key.startswith(prefix)]
        assert (item["keys"], item["size_bytes"]) == (len(sizes), sum(sizes))
