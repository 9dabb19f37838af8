"""A call of a class gets the same reply on the fast path as through the parser and the router."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.management import admission, revocation
from raft_engine.management.context import Context
from raft_engine.management.http import connection, server
from raft_engine.management.http.fast_path import INCOMPLETE, FastPath
from raft_engine.management.http.parser import ParsingConnection
from raft_engine.management.protocol.access import Role
from raft_engine.management.routes.calls import routes
from tests.management.class_calls import ERRORS, Client, call
from tests.management.fakes import FakeNode
from tests.management.piped import DATE
from tests.management.samples import BEARER, GET, PUT, access
from tests.management.wire import until

PATHS = [endpoint.path for endpoint in routes.endpoints]


@pytest.fixture
def alike(serve):
    """Run a script at both entrances, compare all that it leaves behind, and return the statuses."""

    async def traces(script, fast_path):
        client = Client(await serve(fast_path=fast_path))
        client.node.security = access(Role.WRITE)
        await client.ask(call())  # the first request with a token always goes to the parser
        client.pipe.written = b""
        await script(client)
        client.application.gate.set()
        await until(lambda: not client.connection.tasks)
        is_closed, context = client.pipe.is_closed, client.server.app.context
        client.connection.connection_lost(None)
        await client.node.audit.close()
        assert context.bodies.held_bytes == 0
        audited = [(line["event"], line["from"], line["code"], line["detail"]) for line in client.node.audited]
        replies = DATE.sub(b"", client.pipe.written)
        return client.statuses, replies, is_closed, context.requests, audited, client.application.finished

    async def compare(script):
        fast = await traces(script, True)
        assert fast == await traces(script, False)
        return fast[0]

    return compare


@pytest.mark.parametrize("has_store", [True, False])
async def test_calls_bypass_the_parser(serve, monkeypatch, has_store):
    node = FakeNode()
    node.has_store = has_store
    monkeypatch.setattr(ParsingConnection, "_feed", None)
    client = Client(await serve(node))
    for path in PATHS:
        await client.ask(call(path)[:-5], call(path)[-5:])
    client.connection.connection_lost(None)
    assert client.statuses == [200] * len(PATHS)


def test_a_node_without_a_store_leaves_keys_to_the_parser(node):
    node.has_store = False
    fast_path = FastPath(Context(node), list, float)
    assert fast_path.find(PUT, 0) is fast_path.find(GET, 0) is None


def test_the_beginning_of_a_call_is_not_whole(lane):
    assert all(lane.find(call()[:length], 0) is INCOMPLETE for length in range(12, len(call())))


def test_calls_need_only_the_roles_that_the_fast_path_checks():
    assert {endpoint.role for endpoint in routes.endpoints} == {Role.READ, Role.WRITE}


@pytest.mark.slow
@pytest.mark.parametrize("path", PATHS)
async def test_results_and_refusals(alike, path):
    queries = ["", "?", "?wait=0ms", "?wait=2s", "?wait=600001ms", "?wait=1ms&wait=1ms", "?other=1", "/", "x"]
    headers = ["X-Raft-Cluster: other", "X-Raft-Node: 9", "Idempotency-Key: a", "Origin: x", 'If-Match: "1"']
    requests = [
        *(call(path, data) for data in (b"", bytes(70_000), *ERRORS)),
        *(call(path, query=query) for query in queries),
        *(call(path, header=f"{BEARER}\r\n{header}") for header in headers),
        *(call(path, header=header) for header in ("Accept: */*", f"{BEARER}s", f"{BEARER}s")),
        call(path, unless="", watch_ms=20),
        call(path, version=99),
        call(path, expect={"term": 99}),
        call(path).replace(b"{", b"["),
        call(path).replace(b"/json", b"/xml"),
        call(path).replace(b"localhost", b"elsewhere"),
    ]

    async def script(client):
        for request in requests:
            await client.ask(request)
        for role in (Role.MONITOR, Role.READ, Role.WRITE):
            client.node.security = access(role)
            await client.ask(call(path, header=f"{BEARER}\r\nX-Raft-Cluster: {client.node.cluster_id}"))
        for missing in ("application", "raft"):
            setattr(client.node, missing, None)
            await client.ask(call(path))

    assert {200, 400, 401, 403, 404, 415, 503} <= set(await alike(script))


async def test_pipelined_requests_keep_their_order(alike):
    async def script(client):
        await client.ask(PUT.replace(b"Host", f"{BEARER}\r\nHost".encode()) + call() + GET + call(data=b"y"), replies=4)

    assert await alike(script) == [200, 200, 401, 200]


async def test_a_waiting_call_counts_towards_the_limit_of_bodies(alike, monkeypatch):
    monkeypatch.setattr(admission, "BODIES_BYTES_MAX", 30)

    async def script(client):
        await client.ask(call(data=bytes(30)))
        await client.begin_to_wait("/v1/commands")
        assert client.server.app.context.bodies.held_bytes == 20

    refused, accepted = await alike(script)
    assert refused > accepted == 200


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("what", ["token", "tls"])
async def test_a_waiting_call_is_revoked(alike, monkeypatch, path, what):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 0.001)
    monkeypatch.setattr(revocation, "CHANGE_GRACE_S", 0.0)

    async def script(client):
        await client.begin_to_wait(path)
        if what == "token":
            client.node.security = access()
        else:
            client.connection.distrust()
        await client.ask()
        assert (b"unauthorized" if "queries" in path else b"outcome_unknown") in client.pipe.written

    assert len(await alike(script)) == 1


async def test_a_query_gets_no_result_between_the_revocation_and_the_next_check(alike, monkeypatch):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 3600)

    async def script(client):
        await client.begin_to_wait("/v1/queries")
        client.node.security = access()

    assert await alike(script) == [401]


@pytest.mark.parametrize(
    ("event", "statuses"),
    [(lambda it: it.connection_lost(None), []), (lambda it: it.eof_received(), [200]), (lambda it: it.shutdown(), [200])],
    ids=["lost", "half-closed", "shutdown"],
)
async def test_a_connection_ends_during_a_call(alike, event, statuses):
    async def script(client):
        await client.begin_to_wait("/v1/commands")
        event(client.connection)

    assert await alike(script) == statuses


@pytest.mark.slow
async def test_an_endpoint_that_stops_answers_a_waiting_call(alike, monkeypatch):
    monkeypatch.setattr(server, "GRACE_S", 0)
    monkeypatch.setattr(server, "LAST_WORD_S", 120)

    async def script(client):
        await client.begin_to_wait("/v1/commands")
        await client.server.stop()
        assert b"outcome_unknown" in client.pipe.written

    await alike(script)


async def test_a_connection_is_idle_only_after_its_call(alike):
    async def script(client):
        await client.begin_to_wait("/v1/queries")
        later = asyncio.get_running_loop().time() + 100 * connection.KEEP_ALIVE_S
        client.connection.check_timeouts(later)
        client.application.gate.set()
        await client.ask()
        client.connection.check_timeouts(later)
        assert client.pipe.is_closed

    assert await alike(script) == [200]


async def test_a_request_that_begins_just_before_the_keep_alive_limit_is_answered(alike):
    async def script(client):
        client.connection.idle_from -= connection.KEEP_ALIVE_S - 1
        client.connection.data_received(call()[:-5])
        client.connection.check_timeouts(asyncio.get_running_loop().time() + 2)
        assert not client.pipe.is_closed
        await client.ask(call()[-5:])

    assert await alike(script) == [200]


async def test_empty_lines_do_not_keep_a_connection_open(alike):
    async def script(client):
        client.connection.data_received(b"\r\n")
        client.connection.check_timeouts(asyncio.get_running_loop().time() + 100 * connection.KEEP_ALIVE_S)
        assert client.pipe.is_closed

    await alike(script)
