"""Access ends when it is revoked, also for requests in progress."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import httpx
import msgspec
import pytest

from raft_engine.kv.commands import encode_put
from raft_engine.management import revocation
from raft_engine.management.protocol.access import Role
from tests.management.samples import BEARER, access
from tests.management.wire import read_reply, request, until


@pytest.fixture(autouse=True)
def quick_checks(node, monkeypatch):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(revocation, "CHANGE_GRACE_S", 0.0)
    node.security = access(Role.ADMIN)


async def test_an_event_stream_ends_with_its_token_and_not_with_another(endpoint, node):
    async with endpoint.connect() as (reader, writer):
        writer.write(request("GET", "/v1/events", b"", BEARER))
        await reader.readuntil(b"event: status")
        await node.raft.watched.wait()
        node.security = access(Role.MONITOR)
        node.raft.change(term=8)
        await reader.readuntil(b"event: term")
        node.security = access()
        assert (await reader.read()).endswith(b"\r\n0\r\n\r\n")
    await until(lambda: node.audited)
    assert node.audited[0]["event"] == "refused"


async def test_no_event_is_sent_between_the_revocation_and_the_next_check(endpoint, node, monkeypatch):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 3600)
    async with endpoint.connect() as (reader, writer):
        writer.write(request("GET", "/v1/events", b"", BEARER))
        await node.raft.watched.wait()
        node.security = access()
        node.raft.change(term=8)
        assert b"event: term" not in await reader.read()


@pytest.mark.parametrize(("roles", "status"), [((), 401), ((Role.MONITOR,), 403)])
async def test_a_waiting_read_is_refused(endpoint, node, roles, status):
    node.raft.read_answer = "never"
    async with endpoint.connect() as (reader, writer):
        writer.write(request("GET", "/v1/kv/k?timeout=10m", b"", BEARER))
        await until(lambda: node.raft._ticket)
        node.security = access(*roles)
        reply = await read_reply(reader)
    assert reply.status == status
    assert ("x-raft-term" in reply.headers) == bool(roles)


async def test_a_waiting_query_is_a_read_although_it_is_a_post(endpoint, node):
    waiting = asyncio.Event()

    async def query(*_):
        waiting.set()
        await asyncio.Event().wait()

    node.application = SimpleNamespace(query=query)
    async with endpoint.connect() as (reader, writer):
        writer.write(request("POST", "/v1/queries?wait=10m", b'{"data":""}', BEARER, "Content-Type: application/json"))
        await waiting.wait()
        node.security = access()
        assert (await read_reply(reader)).status == 401


async def test_a_write_whose_body_is_still_arriving_is_refused(endpoint, node):
    async with endpoint.connect() as (reader, writer):
        writer.write(request("PUT", "/v1/kv/k", b"value", BEARER, "Expect: 100-continue")[:-5])
        await reader.readuntil(b"\r\n\r\n")
        node.security = access()
        assert (await read_reply(reader)).status == 401
    assert node.store.get(b"k") is None


async def test_a_change_continues_and_is_audited_but_its_client_gets_no_result(endpoint, node):
    node.raft.trigger.gate = asyncio.Event()
    async with endpoint.connect() as (reader, writer):
        writer.write(request("POST", "/v1/trigger/snapshot?wait=10m", b"", BEARER))
        await node.raft.trigger.called.wait()
        node.security = access()
        assert (await read_reply(reader)).problem == "outcome_unknown"
    node.raft.trigger.gate.set()
    await until(lambda: len(node.audited) == 2)
    assert (node.audited[1]["event"], node.audited[1]["status"]) == ("end", 200)


@pytest.mark.slow
async def test_a_download_is_cut_off(endpoint, node):
    for number in range(24):
        node.raft.apply(encode_put(b"%d" % number, bytes(2**20)))
    async with httpx.AsyncClient(base_url=endpoint.url, headers={"authorization": "Bearer secret"}, timeout=120) as http:
        made = msgspec.json.decode((await http.post("/v1/backup?wait=2m")).content)
        async with http.stream("GET", f"/v1/backup/{made['id']}") as download:
            node.security = access()
            with pytest.raises(httpx.RemoteProtocolError):
                await download.aread()
