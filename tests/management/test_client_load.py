"""Reads, writes and polls are counted under the name of their credential, alike on both paths."""

from __future__ import annotations

import hashlib
import random

import pytest

from raft_engine.kv.commands import encode_put
from raft_engine.management import client_load
from raft_engine.management.client_load import NO_CREDENTIAL, OTHERS, ClientLoad
from raft_engine.management.protocol.access import Limit, Role, Security, Token
from raftctl.cluster.client_load import counts_in
from tests.management.class_calls import Client, call
from tests.management.samples import GET, PUT, access
from tests.management.wire import until

PUT_BYTES = len(encode_put(b"key", b"v"))


def tokens(*names, role=Role.WRITE, limit=None):
    """Return access rules in which each name is also its token."""
    lines = (Token(role, name, hashlib.sha256(name.encode()).digest(), limit=limit) for name in names)
    return Security(frozenset({"localhost", "testserver"}), tuple(lines))


def sent_by(name, request):
    return request.replace(b"Host:", b"Authorization: Bearer %b\r\nHost:" % name.encode())


def loads(wire):
    return wire.server.app.context.loads.by_label()


@pytest.fixture(params=[True, False], ids=["fast path", "parser"])
async def wire(request, serve):
    client = Client(await serve(fast_path=request.param))
    yield client
    client.connection.connection_lost(None)


async def test_each_request_of_a_connection_counts_for_its_own_token(wire):
    wire.node.security = tokens("a", "b")
    for _ in range(3):
        await wire.ask(sent_by("b", GET) + sent_by("a", PUT) + sent_by("b", GET.replace(b"key", b"a/b")), replies=3)
    assert loads(wire) == {"a": ClientLoad(writes=3, written_bytes=3 * PUT_BYTES), "b": ClientLoad(reads=6)}


async def test_without_tokens_all_clients_share_a_name(wire):
    await wire.ask(PUT + sent_by("secret", GET), replies=2)
    assert loads(wire) == {NO_CREDENTIAL: ClientLoad(1, 1, PUT_BYTES)}


async def test_a_client_that_is_not_admitted_adds_no_name(wire):
    wire.node.security = tokens("a", role=Role.MONITOR)
    await wire.ask(GET + sent_by("unknown", GET) + sent_by("a", GET) * 2, replies=4)
    assert (wire.statuses, loads(wire)) == ([401, 401, 403, 403], {})


async def test_a_limited_credential_counts_without_its_prefixes(wire):
    wire.node.security = tokens("a", role=Role.MONITOR, limit=Limit(Role.WRITE, (b"k",)))
    await wire.ask(sent_by("a", PUT))
    assert loads(wire) == {"a": ClientLoad(writes=1, written_bytes=PUT_BYTES)}


async def test_further_names_share_one_until_a_credential_is_revoked(wire, monkeypatch):
    monkeypatch.setattr(client_load, "NAMES_MAX", 2)
    wire.node.security = tokens(*"abcd")
    for name in "abcdabcd":
        await wire.ask(sent_by(name, GET))
    assert loads(wire) == {"a": ClientLoad(2), "b": ClientLoad(2), OTHERS: ClientLoad(4)}
    wire.node.security = tokens(*"bcd")
    await wire.ask(sent_by("d", GET))
    assert loads(wire) == {"b": ClientLoad(2), "d": ClientLoad(1), OTHERS: ClientLoad(4)}


async def test_each_call_of_a_class_counts(wire):
    wire.node.security = access(Role.WRITE)
    for path in ("/v1/queries", "/v1/queries/batch", "/v1/commands", "/v1/commands/batch"):
        await wire.ask(call(path, b"12345"))
    await wire.ask(call(data=b"rejected"))
    assert loads(wire) == {"s": ClientLoad(reads=3, writes=3, written_bytes=10)}


async def test_a_query_is_a_poll_while_it_waits(wire):
    wire.connection.data_received(call("/v1/queries", b"wait", watch_ms=1000))
    await wire.application.waiting.wait()
    assert loads(wire) == {NO_CREDENTIAL: ClientLoad(reads=1, polls=1)}
    wire.application.gate.set()
    await until(lambda: wire.statuses)
    assert loads(wire) == {NO_CREDENTIAL: ClientLoad(reads=1)}


@pytest.mark.parametrize("target", [b"kv/key?wait=10m", b"changes?after_revision=12&wait=10m"])
async def test_a_poll_counts_until_its_client_is_gone(endpoint, target):
    wire = Client(endpoint)
    wire.node.security = tokens("a")
    wire.connection.data_received(sent_by("a", GET.replace(b"kv/key", target)))
    await until(lambda: loads(wire) == {"a": ClientLoad(reads=1, polls=1)})
    wire.connection.connection_lost(None)
    await until(lambda: loads(wire) == {"a": ClientLoad(reads=1)})


async def test_a_batch_a_deletion_and_a_failed_condition_are_one_write_each(app, client):
    await client.post("/v1/kv", json={"ops": [{"op": "put", "key": key, "value_base64": "AAAA" * 1000} for key in "ab"]})
    await client.delete("/v1/kv/a")
    assert (await client.put("/v1/kv/b", headers={"if-none-match": "*"})).status_code == 412
    await client.get("/v1/kv")
    await client.get("/v1/status")
    [load] = app.context.loads.values()
    assert (load.reads, load.writes) == (1, 3)
    assert 6000 < load.written_bytes < 6100


async def test_raftctl_reads_back_any_name_from_the_metrics(app, client):
    draw = random.Random(1)
    names = ["".join(draw.choices('\\n"{}=,# 1\n\x1bé\u2028', k=draw.randint(1, 8))) for _ in range(200)]
    app.context.loads.update({name: ClientLoad(1, 2, 2**60 + 1, 4) for name in names})
    counts = {"reads": 1, "writes": 2, "written_bytes": 2**60 + 1, "polls": 4}
    assert counts_in((await client.get("/metrics")).content) == dict.fromkeys(names, counts)
