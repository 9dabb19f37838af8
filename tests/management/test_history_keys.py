"""Who gets the records below raftctl/history/, and by which requests."""

from __future__ import annotations

import base64

import msgspec
import pytest

from raft_engine.kv.commands import encode_put
from raft_engine.management.protocol.access import Role
from tests.management.secured import TOKENS, secured

RECORDS = [b"raftctl/history/%d-secret" % number for number in range(5)]
NEIGHBOURS = [[], [b"a"], [b"z"], [b"a", b"raftctl/backup", b"raftctl/history", b"raftctl/history0", b"z"]]
NAMING = [
    "/v1/kv/raftctl/history/0-secret",
    "/v1/kv/raftctl%2Fhistory%2F0-secret?consistency=stale",
    "/v1/kv/%72aftctl/history/0-secret?wait=1s",
    "/v1/kv?prefix=raftctl/history/",
    "/v1/kv?prefix=raftctl/history/0&packed=rows&consistency=stale",
    f"/v1/kv?prefix_base64={base64.b64encode(b'raftctl/history/0-').decode()}",
    "/v1/changes?prefix=raftctl/history/&after_revision=12",
    "/v1/changes?key=raftctl/history/0-secret&after_revision=12",
]


def fill(node, others=()):
    for key in [*RECORDS, *others]:
        node.raft.apply(encode_put(key, b"secret" if key in RECORDS else b""))


async def packed(client, **query):
    reply = await client.get("/v1/kv", params=query)
    assert reply.status_code == 200, reply.text
    assert b"secret" not in reply.content
    return msgspec.msgpack.decode(reply.content)


@pytest.mark.parametrize("path", NAMING)
async def test_a_request_that_names_the_records_needs_the_role_operate(node, http, path):
    fill(node)
    node.security = secured(frozenset({"127.0.0.1"}))
    statuses = [
        (await http.get(path, headers={"authorization": f"Bearer {TOKENS[role]}"})).status_code
        for role in (Role.READ, Role.WRITE, Role.OPERATE)
    ]
    assert statuses == [403, 403, 200]


@pytest.mark.parametrize("others", NEIGHBOURS, ids=len)
@pytest.mark.parametrize("content", ["rows", "revisions", "keys"])
async def test_the_pages_of_a_wider_prefix_have_all_other_keys_and_no_record(node, client, others, content):
    fill(node, others)
    for prefix in ("", "raftctl/", "raftctl/history"):
        for limit in (1, 2, 3, 100):
            found, after = [], b""
            while after is not None:
                page = await packed(client, prefix=prefix, after=after.decode(), limit=limit, packed=content)
                found += page["keys"] if content == "keys" else [row[0] for row in page["rows"]]
                after = page["next"]
            assert found == [key for key in others if key.startswith(prefix.encode())]


@pytest.mark.parametrize("query", ["", "after=raftctl/history/", "after=raftctl/history/1", "expiry=true"])
async def test_a_list_in_json_has_no_record(node, client, query):
    fill(node, [b"z"])
    assert ["z"] == [item["key"] for item in (await client.get(f"/v1/kv?{query}")).json()["items"]]


async def test_counts_and_usage_leave_the_records_out(node, client):
    fill(node, [b"a", b"z"])
    counts = [(await packed(client, packed="count", after=after))["count"] for after in ("", "raftctl/history/2", "s")]
    assert counts == [2, 1, 1]
    assert "raftctl" not in str((await packed(client, packed="usage"))["usage"])
    assert (await node.counts.read(node.store, node.cluster_id)).keys == 2


@pytest.mark.parametrize(("prefix", "count"), [("", 1), ("raftctl/", 0), ("raftctl/history/", 5)])
async def test_a_watch_gets_the_records_only_if_it_names_them(node, client, prefix, count):
    fill(node, [b"z"])
    assert count == len((await client.get(f"/v1/changes?prefix={prefix}&after_revision=12")).json()["changes"])


@pytest.mark.parametrize("prefix", ["", "raftctl/history/"])
async def test_a_deletion_by_prefix_neither_deletes_nor_names_a_record(node, client, prefix, monkeypatch):
    monkeypatch.setattr("raft_engine.management.routes.kv.FIRST_KEYS", 2)
    fill(node, [b"a", b"z"])
    following = (await client.delete(f"/v1/kv?prefix={prefix}&upto_revision=99")).json()["next_base64"]
    assert b"secret" not in base64.b64decode(following or "")
    assert all(map(node.store.get, RECORDS))


async def test_a_node_without_the_store_lists_only_the_records(node, client):
    fill(node)
    node.has_store = False
    assert len((await client.get("/v1/kv?prefix=raftctl/history/")).json()["items"]) == len(RECORDS)
    assert (await client.get("/v1/kv?prefix=raftctl/")).json()["code"] == "not_supported"
