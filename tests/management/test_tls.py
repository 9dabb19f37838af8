"""The management endpoint over TLS: certificates of clients on both paths, and connections that the
present settings would not allow.
"""

from __future__ import annotations

import asyncio
import gc
import re
import socket
import ssl
import time
import weakref
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest
import pytest_asyncio

from raft_engine.common.certificates import read_certificates
from raft_engine.common.tls import client_context, read_credentials
from raft_engine.management.context import Context
from raft_engine.management.convert import metrics_of, status_body
from raft_engine.management.http.server import ManagementServer
from raft_engine.management.protocol.access import Role, Security, Token
from raft_engine.management.request_state import state_of
from raft_engine.management.routes.prometheus import exposition
from raft_engine.store_access.store_reads import Counts
from raft_engine.transport.credentials import NodeTls, load_tls
from raft_engine.types.outcomes import Refusal, RefusalCode
from tests.certificates import DAY, Authority
from tests.management.fakes import FakeNode
from tests.management.tls_settings import settings_of
from tests.management.wire import read_reply, until

PUT = b"PUT /v1/kv/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n%b\r\nv"
GET = b"GET /v1/kv/k HTTP/1.1\r\nhost: localhost\r\n\r\n"
FOR_THE_PARSER = b"sec-fetch-site: none\r\n"
"""Sends the request to the parser instead of the fast path."""


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    made = Authority(tmp_path_factory.mktemp("ca"))
    made.node(1, "demo", "raft-client", "*.raft.data.svc")
    for name in ("writer", "reader", "stranger"):
        made.client(name)
    return made


class Endpoint:
    def __init__(self, authority) -> None:
        self.authority = authority
        self.node = FakeNode()
        settings = settings_of(authority)
        self.node.tls = NodeTls(load_tls(settings, 1))
        lines = [(Role.WRITE, "writer"), (Role.READ, "reader")]
        tokens = tuple(Token(role, name, b"", f"client-{name}.demo") for role, name in lines)
        self.node.security = Security(frozenset({"localhost"}), tokens, settings)
        self.server = ManagementServer(self.node)

    async def connect(self, name: str | None):
        files = [self.authority.folder / f"client-{name}.{end}" for end in ("crt", "key")] if name else [None, None]
        context = client_context(read_credentials(*files, self.authority.file))
        return await asyncio.open_connection("127.0.0.1", self.port, ssl=context, server_hostname="localhost")


@pytest_asyncio.fixture
async def endpoint(authority):
    made = Endpoint(authority)
    made.port = await made.server.start("127.0.0.1", 0)
    yield made
    await made.server.stop()


async def ask(connection, request: bytes) -> int:
    reader, writer = connection
    writer.write(request)
    return (await read_reply(reader)).status


@pytest.mark.parametrize("header", [b"", FOR_THE_PARSER], ids=["fast path", "parser"])
async def test_the_load_is_counted_under_the_name_of_each_certificate(endpoint, header):
    for name in ("writer", "reader", "stranger"):
        connection = await endpoint.connect(name)
        await ask(connection, GET)
        await ask(connection, PUT % header)
        connection[1].close()
    loads = endpoint.server.app.context.loads
    assert {name: (load.reads, load.writes) for name, load in loads.items()} == {"writer": (1, 1), "reader": (1, 0)}


@pytest.mark.parametrize("header", [b"", FOR_THE_PARSER], ids=["fast path", "parser"])
@pytest.mark.parametrize(
    ("name", "statuses"), [("writer", (200, 200)), ("reader", (403, 404)), ("stranger", (401, 401)), (None, (401, 401))]
)
async def test_the_certificate_decides_where_there_is_no_token(endpoint, name, statuses, header):
    connection = await endpoint.connect(name)
    assert statuses == (await ask(connection, PUT % header), await ask(connection, GET))
    assert await ask(connection, PUT % b"authorization: Bearer wrong\r\n") == 401
    connection[1].close()


@pytest.mark.parametrize("header", [b"", FOR_THE_PARSER], ids=["fast path", "parser"])
@pytest.mark.parametrize(
    ("host", "status"),
    [
        (b"raft-client:9101", 200),
        (b"RAFT-0.raft.data.svc.", 200),
        (b"raft-client.example.com", 403),
        (b"raft.data.svc", 403),
    ],
)
async def test_the_names_in_the_node_s_certificate_are_accepted_as_hosts(endpoint, host, status, header):
    connection = await endpoint.connect("writer")
    assert await ask(connection, (PUT % header).replace(b"localhost", host)) == status
    connection[1].close()


async def test_a_poll_gets_its_change_and_the_next_one_ends_with_its_connection(endpoint):
    poll = b"GET /v1/changes?after_revision=%d&wait=10m HTTP/1.1\r\nhost: localhost\r\n\r\n"
    window = endpoint.node.store._change_window
    (reader, writer), other = await endpoint.connect("reader"), await endpoint.connect("writer")
    writer.write(poll % 12)
    await until(lambda: window.listener)
    assert await ask(other, PUT % b"") == 200
    assert b'"key":"k"' in (await read_reply(reader)).body
    writer.write(poll % 13)
    await until(lambda: window.listener)
    writer.close()
    other[1].close()
    await until(lambda: not endpoint.server.app.context.watchers.count)


@pytest.mark.parametrize("why", ["expired", "distrusted"])
async def test_a_poll_that_has_passed_a_check_still_ends_with_its_certificate(endpoint, monkeypatch, why):
    monkeypatch.setattr("raft_engine.management.revocation.CHECK_INTERVAL_S", 0.001)
    reader, writer = await endpoint.connect("reader")
    writer.write(b"GET /v1/kv/k?wait=10m HTTP/1.1\r\nhost: localhost\r\n\r\n")
    await until(lambda: endpoint.node.store._change_window.listener)
    [connection] = endpoint.server._server.server_state.connections
    state = state_of(connection.scope)
    await until(lambda: state.checked_under)
    if why == "expired":
        monkeypatch.setattr(time, "time", lambda: state.certificate.not_after + 1)
    else:
        connection.distrust()
    assert (await read_reply(reader)).status == 401
    writer.close()


async def test_a_refused_certificate_loses_its_role_on_open_connections(endpoint):
    connection = await endpoint.connect("writer")
    assert await ask(connection, PUT % b"") == 200
    mark = next(iter(endpoint.server._server.server_state.connections)).certificate.fingerprint
    settings = settings_of(endpoint.authority, refuse=frozenset({mark}))
    endpoint.node.security = msgspec.structs.replace(endpoint.node.security, tls=settings)
    assert await ask(connection, PUT % b"") == 401
    connection[1].close()


@pytest.mark.slow
async def test_connections_end_when_their_authority_is_removed_or_tls_is_required(endpoint, tmp_path):
    endpoint.node.tls.use(load_tls(settings_of(endpoint.authority, mode="allow"), 1))
    plain = await asyncio.open_connection("127.0.0.1", endpoint.port)
    certified, anonymous = await endpoint.connect("writer"), await endpoint.connect(None)
    for connection, status in ((plain, 401), (certified, 404), (anonymous, 401)):
        assert await ask(connection, GET) == status
    endpoint.node.tls.use(load_tls(settings_of(endpoint.authority), 1))
    assert await plain[0].read() == b""
    assert await ask(certified, GET) == 404
    other = Authority(tmp_path)
    other.node(1)
    endpoint.node.tls.use(load_tls(settings_of(other), 1))
    assert await certified[0].read() == b""
    assert await ask(anonymous, GET) == 401
    for _, writer in (plain, certified, anonymous):
        writer.close()


def change_on_arrival(endpoint, settings, monkeypatch) -> None:
    """Switch to `settings` when a connection has been accepted, before its first byte is read."""
    port = endpoint.server._port
    arrived = port.arrived

    def arrive_and_change(arrival):
        arrived(arrival)
        endpoint.node.tls.use(load_tls(settings, 1))

    monkeypatch.setattr(port, "arrived", arrive_and_change)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "reply"), [("writer", b""), (None, b"HTTP/1.1 401")])
async def test_an_authority_that_is_removed_during_a_handshake_admits_no_certificate(
    endpoint, tmp_path, monkeypatch, name, reply
):
    other = Authority(tmp_path)
    other.node(1)
    change_on_arrival(endpoint, settings_of(other), monkeypatch)
    reader, writer = await endpoint.connect(name)
    with closing(writer):
        writer.write(GET)
        assert await reader.read(len(b"HTTP/1.1 401")) == reply


@pytest.mark.slow
async def test_plaintext_is_refused_if_tls_is_required_before_the_first_byte(endpoint, authority, monkeypatch):
    endpoint.node.tls.use(load_tls(settings_of(authority, mode="allow"), 1))
    change_on_arrival(endpoint, settings_of(authority), monkeypatch)
    reader, writer = await asyncio.open_connection("127.0.0.1", endpoint.port)
    with closing(writer):
        assert await ask((reader, writer), GET) == 400


@pytest.mark.parametrize("is_tls", [True, False])
async def test_connections_are_freed_without_the_garbage_collector(endpoint, is_tls):
    """It hardly ever runs in a node, and a TLS connection holds much memory outside of Python."""
    if not is_tls:
        endpoint.node.tls.use(None)
    gc.disable()
    try:
        ended = []
        for _ in range(3):
            if is_tls:
                connection = await endpoint.connect("writer")
            else:
                connection = await asyncio.open_connection("127.0.0.1", endpoint.port)
            await ask(connection, GET)
            ended += map(weakref.ref, endpoint.server._server.server_state.connections)
            connection[1].transport.abort()
            while endpoint.server._server.server_state.connections:  # noqa: ASYNC110 (no event to await)
                await asyncio.sleep(0)
        assert len(ended) == 3
        async with asyncio.timeout(60):  # the event loop holds a connection for some turns after its end
            while any(found() is not None for found in ended[:-1]):  # noqa: ASYNC110 (no event to await)
                await asyncio.sleep(0)
    finally:
        gc.enable()


@pytest.mark.slow
async def test_a_session_of_tls_1_2_ends_with_the_settings_of_its_handshake(endpoint):
    """Python cannot switch its resumption off, and a resumed session is not verified again."""
    context = client_context(read_credentials(None, None, endpoint.authority.file))
    context.maximum_version = ssl.TLSVersion.TLSv1_2

    def connect(session: ssl.SSLSession | None) -> tuple[bool | None, ssl.SSLSession | None]:
        with (
            socket.create_connection(("127.0.0.1", endpoint.port)) as raw,
            context.wrap_socket(raw, server_hostname="localhost", session=session) as client,
        ):
            return client.session_reused, client.session

    _, session = await asyncio.to_thread(connect, None)
    endpoint.node.tls.use(load_tls(settings_of(endpoint.authority), 1))
    assert (await asyncio.to_thread(connect, session))[0] is False


def test_status_and_metrics_have_only_certificates_in_use(tmp_path):
    old = Authority(tmp_path / "old", "Root", begins=-9 * DAY, ends=-DAY)
    root = Authority(tmp_path / "new", "Root", key_of=old)
    issuing = Authority(tmp_path, "Issuing", issuer=root)
    cert, _ = issuing.node(1)
    cert.write_bytes(cert.read_bytes() + issuing.pem)
    issuing.file.write_bytes(old.pem + root.pem)
    node = Endpoint(issuing).node
    for member_or_not in (2, 9):
        node.tls.met(read_certificates(issuing.node(member_or_not)[0].read_bytes())[0], member_or_not)
    lines = [line.rpartition(" ") for line in exposition(Context(node), Counts(0, 0)).splitlines()]
    ends = {series: float(value) for series, _, value in lines if series.startswith("raft_tls_not_after_seconds")}
    assert [series.partition("{")[2] for series in ends] == [
        'which="own",node="0",subject="CN=node-1"}',
        'which="intermediate",node="0",subject="CN=Issuing"}',
        'which="ca",node="0",subject="CN=Root"}',
        'which="peer",node="2",subject="CN=node-2"}',
    ]
    assert min(ends.values()) > time.time()
    series = [series for series, _, _ in lines if series.startswith("raft_tls")]
    assert len(series) == len(set(series))
    shown = status_body(node, metrics_of(node), Counts(0, 0)).tls
    assert (["CN=Issuing"], [2]) == ([one.subject for one in shown.intermediates], list(shown.peers))
    assert shown.authority == shown.authorities[1]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["refused", "expired", "authority"])
async def test_a_stream_ends_with_the_access_of_its_certificate(endpoint, authority, cause, monkeypatch, tmp_path):
    monkeypatch.setattr("raft_engine.management.revocation.CHECK_INTERVAL_S", 0.01)
    reader, writer = await endpoint.connect("reader")
    writer.write(b"GET /v1/events HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
    async with asyncio.timeout(120):
        await reader.readuntil(b"event: status")
        (certificate,) = read_certificates((authority.folder / "client-reader.crt").read_bytes())
        if cause == "refused":
            settings = settings_of(authority, refuse=frozenset({certificate.fingerprint}))
            endpoint.node.security = msgspec.structs.replace(endpoint.node.security, tls=settings)
        elif cause == "expired":
            monkeypatch.setattr(
                "raft_engine.management.protocol.access.time", SimpleNamespace(time=lambda: certificate.not_after + 1)
            )
        else:
            other = Authority(tmp_path)
            other.node(1)
            endpoint.node.tls.use(load_tls(settings_of(other), 1))
        assert (await reader.read()).endswith(b"\r\n0\r\n\r\n")
    writer.close()


@pytest.mark.slow
@pytest.mark.parametrize("header", [b"", FOR_THE_PARSER], ids=["fast path", "parser"])
@pytest.mark.parametrize(("mode", "scheme"), [("require", "https"), ("allow", "http")])
async def test_a_node_that_requires_tls_sends_no_client_to_plaintext(endpoint, authority, header, mode, scheme):
    endpoint.node.tls.use(load_tls(settings_of(authority, mode=mode), 1))
    endpoint.node.raft.write_answer = Refusal(RefusalCode.NOT_LEADER, "node 2 leads", 2)
    for query, status in ((b"", 421), (b"?forward=redirect", 307)):
        reader, writer = await endpoint.connect("writer")
        writer.write(b"PUT /v1/kv/k%b HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n%b\r\nv" % (query, header))
        reply = await read_reply(reader)
        writer.close()
        assert status == reply.status
        assert {scheme} == set(re.findall(r"(https?)://127", str(reply)))


async def test_a_long_message_does_not_enlarge_the_buffers_of_tls(endpoint, monkeypatch):
    reader, writer = await endpoint.connect("writer")
    connections = endpoint.server._server.server_state.connections
    await until(lambda: connections)
    layer = next(iter(connections)).socket
    pending = []

    def measured(call):
        def run(*arguments):
            pending.append(layer._incoming.pending)
            result = call(*arguments)
            pending.append(layer._outgoing.pending)
            return result

        return run

    for name in ("read", "write"):
        monkeypatch.setattr(layer._ssl, name, measured(getattr(layer._ssl, name)))
    value = bytes(range(250)) * 2000
    with closing(writer):
        writer.write(b"PUT /v1/kv/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 500000\r\n\r\n" + value)
        assert (await read_reply(reader)).status == 200
        for read in (GET, GET.replace(b"/k ", b"/k?wait=1s ")):
            writer.write(read)
            assert (await read_reply(reader)).body == value
    assert max(pending) < 10_000
