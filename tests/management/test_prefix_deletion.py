"""DELETE /v1/kv."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import msgspec
import pytest

from raft_engine.common.replies import Deletion
from raft_engine.kv.commands import ConditionFailed, encode_put
from raft_engine.management.routes import kv
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome


async def put(client, *keys):
    reply = await client.post("/v1/kv", json={"ops": [{"op": "put", "key": key, "value_base64": ""} for key in keys]})
    return reply.json()["revision"]


async def delete(client, query):
    reply = await client.delete(f"/v1/kv?{query}")
    assert reply.status_code == 200, reply.text
    return msgspec.structs.astuple(msgspec.json.decode(reply.content, type=Deletion))


def keys_of(node):
    return node.store.scan_keys(b"", b"", 10_000)[0]


async def test_a_prefix_is_deleted_in_few_entries_except_for_newer_keys(node, client):
    await put(client, "a", "b")
    seen = await put(client, *(f"a/{number:04}" for number in range(4000)))
    assert msgspec.msgpack.decode((await client.get("/v1/kv?packed=count")).content)["applied"] == seen
    last = await put(client, "a/0007", "a/new")
    assert await delete(client, f"prefix=a/&upto_revision={seen}") == (255, [b"a/0007"], b"a/0255")
    assert await delete(client, f"prefix=a/&upto_revision={seen}&after=a/0255") == (3744, [b"a/new"], None)
    assert await delete(client, f"prefix=a/&upto_revision={seen}") == (0, [b"a/0007", b"a/new"], None)
    assert (keys_of(node), node.store.last_applied.index) == ([b"a", b"a/0007", b"a/new", b"b"], last + 2)


async def test_a_key_that_changes_between_the_read_and_the_entry_is_kept(node, client, monkeypatch):
    seen, read = await put(client, "a", "b", "c"), kv.next_deletion

    def overtaken(store, *arguments):
        part = read(store, *arguments)
        store._change({b"b": (b"newer", seen + 1)})
        return part

    monkeypatch.setattr(kv, "next_deletion", overtaken)
    assert await delete(client, f"prefix=&upto_revision={seen}") == (2, [b"b"], None)
    assert keys_of(node) == [b"b"]


async def test_a_follower_catches_up_after_a_conflict_within_the_time_that_is_left(node, client, monkeypatch):
    seen = await put(client, "a")
    loop = asyncio.get_running_loop()
    clock = loop.time
    skipped_s = 0
    monkeypatch.setattr(loop, "time", lambda: clock() + skipped_s)

    async def conflict_after_the_deadline(*_):
        nonlocal skipped_s
        skipped_s = 11
        node.raft.read_answer = Refusal(RefusalCode.TIMED_OUT, "still behind")
        return WriteOutcome(LogId(term=7, node_id=2, index=seen + 2), ConditionFailed(b"a", seen + 1))

    monkeypatch.setattr(kv.KeyValueRoutes, "_write", conflict_after_the_deadline)
    node.raft.submit_read = Mock(wraps=node.raft.submit_read)
    await client.delete(f"/v1/kv?prefix=&upto_revision={seen}&timeout=10s")
    waits_ms = [call.args[1] for call in node.raft.submit_read.call_args_list]
    assert waits_ms == [10_000, 0]


@pytest.mark.parametrize("prefix", ["", "raft", "raftctl/", "raftctl/l"])
async def test_the_keys_of_raftctl_stay(node, client, prefix):
    seen = await put(client, "raftctl/lock")
    assert await delete(client, f"prefix={prefix}&upto_revision={seen}") == (0, [], None)
    assert keys_of(node) == [b"raftctl/lock"]


@pytest.mark.parametrize(
    "query", ["", "prefix=a", "upto_revision=99", "prefix=a&upto_revision=-1", "prefx=a&upto_revision=99"]
)
async def test_an_incomplete_request_deletes_nothing(node, client, query):
    await put(client, "a")
    assert ((await client.delete(f"/v1/kv?{query}")).status_code, keys_of(node)) == (400, [b"a"])


async def test_a_node_that_may_be_behind_does_not_report_an_empty_prefix(node, client):
    node.raft.read_answer = Refusal(RefusalCode.NO_QUORUM, "cut off")
    assert (await client.delete("/v1/kv?prefix=a&upto_revision=99")).json()["code"] == "no_quorum"


@pytest.mark.parametrize("has_writer", [False, True])
async def test_a_deletion_yields_to_clients_that_write_meanwhile(node, client, monkeypatch, has_writer):
    seen, read, yielded = await put(client, *map(str, range(300))), kv.next_deletion, []

    def beside_a_writer(store, *arguments):
        if has_writer:
            node.raft.submit_write(encode_put(b"other", b""), lambda _: None)
        return read(store, *arguments)

    monkeypatch.setattr(kv, "next_deletion", beside_a_writer)
    monkeypatch.setattr(node.store, "yield_to_writers", lambda _, are_active: yielded.append(are_active))
    await delete(client, f"prefix=&upto_revision={seen}")
    assert yielded == [has_writer]
