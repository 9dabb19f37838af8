"""Both clients for keys on real sockets: against scripted servers, and against the endpoint of a node."""

import asyncio
import contextlib
import inspect
import os
import socket
import ssl
import struct
import subprocess
import sys
from functools import partial

import pytest

from raft_engine.common.tls import read_credentials, server_context
from raft_engine.management.app import ManagementApp
from raft_engine.management.http.server import ManagementServer
from raftctl.client.http import Http
from raftctl.client.http_types import NO_TLS_FILES
from raftctl.client.tls import explained
from raftctl.client.transport import Attempt, NoReplyError, NotSentError, ProxyRefusedError
from raftctl.config.access_file import AccessFile
from raftctl.keys import (
    AsyncItems,
    AsyncKeys,
    Check,
    ConfigError,
    Delete,
    ForwardToLeader,
    Item,
    Keys,
    PreconditionFailed,
    Put,
    Rejected,
    TransportError,
)
from raftctl.keys.threads import run
from tests.certificates import Authority, trusting
from tests.management.fakes import FakeNode
from tests.polling import DEADLINE_S
from tests.raftctl.fake_cluster import log_id

HEAD = b'HTTP/1.1 200 OK\r\nx-raft-node: 1\r\netag: "7"\r\nset-cookie: a=b\r\n'
FOUND = HEAD + b"content-length: 1\r\n\r\nv"


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """A pause of the process must end neither an attempt nor a kept connection."""
    monkeypatch.setattr("raft_engine.common.net.pool.KEEP_ALIVE_S", 3600)
    monkeypatch.setattr("raft_engine.common.net.awaited_pool.KEEP_ALIVE_S", 3600)
    monkeypatch.setattr("raftctl.keys.retries._GROWTH", (100,))
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture(params=[Keys, AsyncKeys])
def kind(request):
    return request.param


async def do(method, *arguments, **options):
    """Call a method of either client."""
    call = partial(method, *arguments, **{"timeout_s": DEADLINE_S, **options})
    if method.__name__ == "list":
        items = call()
        return [item async for item in items] if isinstance(items, AsyncItems) else await asyncio.to_thread(list, items)
    return await (call() if inspect.iscoroutinefunction(method) else asyncio.to_thread(call))


@pytest.fixture
async def node_url():
    server = ManagementServer(FakeNode())
    yield f"http://127.0.0.1:{await server.start('127.0.0.1', 0)}"
    await server.stop()


class Server:
    """Answers each request with `answer`, and records the request's head and connection."""

    def __init__(self):
        self.heads = []
        self.writers = []
        self.tasks = []

    async def answer(self, writer):
        writer.write(FOUND)

    async def start(self, tls=None):
        self.listener = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=tls)
        return f"{'https' if tls else 'http'}://127.0.0.1:{self.listener.sockets[0].getsockname()[1]}"

    async def _serve(self, reader, writer):
        self.tasks.append(asyncio.current_task())
        with contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                self.heads.append((await reader.readuntil(b"\r\n\r\n")).decode().lower())
                self.writers.append(writer)
                await self.answer(writer)
        writer.transport.abort()


@pytest.fixture
async def server():
    server = Server()
    yield server
    server.listener.close()
    for task in server.tasks:
        task.cancel()
    await asyncio.gather(*server.tasks)


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


def tls_of(authority, clients=ssl.CERT_OPTIONAL):
    return server_context(read_credentials(*authority.node(1), authority.file), clients=clients)


@pytest.mark.slow
async def test_the_revision_none_holds_for_an_absent_key(kind, node_url):
    keys = kind(node_url)
    await do(keys.delete, "k", if_revision=None)
    revision = await do(keys.put, "k", "v", if_revision=None)
    assert await do(keys.get, "k") == Item("k", b"v", revision)


@pytest.mark.parametrize(
    ("operation", "count"),
    [(Delete("k"), 4097), (Put("k", bytes(2**20)), 6), (Put("k", bytes(2**20 + 1)), 1), (Check("k" * 1025, 1), 1)],
    ids=["operations", "bytes", "value", "key"],
)
async def test_a_batch_is_refused_at_the_operation_that_exceeds_a_limit(kind, operation, count):
    operations = iter([operation] * (count + 1))
    with pytest.raises(Rejected):
        await do(kind("http://127.0.0.1:1").batch, operations)
    assert len([*operations]) == 1


@pytest.mark.slow
async def test_conditions(kind, node_url):
    keys = kind(node_url)
    first = await do(keys.put, "k", "é", if_absent=True)
    assert await do(keys.get, "k") == Item("k", "é".encode(), first)
    second = await do(keys.put, "k", b"", if_revision=first)
    for method, arguments, options in [
        (keys.put, ("k", "v"), {"if_absent": True}),
        (keys.put, ("k", "v"), {"if_revision": first}),
        (keys.put, ("k", "v"), {"if_revision": None}),
        (keys.delete, ("k",), {"if_revision": first}),
        (keys.delete, ("k",), {"if_revision": None}),
        (keys.batch, ([Check("k", None), Delete("k")],), {}),
    ]:
        with pytest.raises(PreconditionFailed):
            await do(method, *arguments, **options)
    third = await do(keys.batch, [Check("k", second), Delete("k"), Put(b"\xff", "v")])
    assert await do(keys.list) == [Item("\udcff", b"v", third)]
    await do(keys.delete, "\udcff", if_revision=third)
    assert await do(keys.get, b"\xff") is None


async def test_requests_for_one_key_take_the_fast_path(node_url, monkeypatch):
    monkeypatch.setattr("raftctl.keys.retries._GROWTH", (1,))
    monkeypatch.setattr("raftctl.keys.calls.POSITION_AGE_MAX_S", 3600)
    parsed = []
    answer = ManagementApp.__call__

    async def record(app, scope, receive, send):
        parsed.append(scope["path"])
        await answer(app, scope, receive, send)

    monkeypatch.setattr(ManagementApp, "__call__", record)
    keys = AsyncKeys(node_url, timeout_s=DEADLINE_S)
    revision = await keys.put("a/b", "v", if_absent=True)
    await keys.get("a/b")
    await keys.delete("a/b", if_revision=revision)
    assert parsed == ["/v1/kv/a/b"]  # the conditional read before the first write


async def test_odd_keys_stay_intact_across_pages(kind, node_url, monkeypatch):
    monkeypatch.setattr("raftctl.keys.store.PAGE_KEYS", 2)
    keys = kind(node_url)
    odd = sorted([b".", b"..", b"/", b"a/../b//", b"%", b"%2F", b"a+b c", b"?a&b#", b"\0\n", b"\xfe\xff"])
    for key in odd:
        await do(keys.put, key, key)
    items = await do(keys.list)
    assert [item.value for item in items] == odd
    assert [await do(keys.get, item.key) for item in items] == items


@pytest.mark.slow
async def test_concurrent_calls_with_large_values(kind, node_url):
    keys = kind(node_url)
    values = [bytes([number]) * 2**20 for number in range(6)]
    await asyncio.gather(*(do(keys.put, value[:1], value) for value in values))
    assert [item.value for item in await do(keys.list)] == values
    with pytest.raises(Rejected):
        await do(keys.put, "k", bytes(2**25))


async def test_a_connection_is_kept_and_no_cookie(kind, server):
    keys = kind(await server.start())
    await do(keys.get, "k")
    await do(keys.get, "k")
    assert server.writers[0] is server.writers[1]
    assert server.heads[0] == server.heads[1]


@pytest.mark.slow
async def test_a_connection_that_leads_to_a_failed_node_is_left(kind, server):
    async def balance(writer):
        writer.write(b"HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n" if writer is server.writers[0] else FOUND)

    server.answer = balance
    assert await do(kind(await server.start()).get, "k")


@pytest.mark.slow
@pytest.mark.parametrize("start", [HEAD, HEAD + b"content-length: 999999\r\n\r\n"])
async def test_a_trickle_does_not_extend_the_deadline(kind, server, start):
    async def trickle(writer):
        writer.write(start)
        while not writer.is_closing():
            writer.write(b"x")
            await asyncio.sleep(0.01)

    server.answer = trickle
    async with asyncio.timeout(DEADLINE_S):
        with pytest.raises(ForwardToLeader):
            await do(kind(await server.start()).get, "k", timeout_s=0.2)


@pytest.mark.parametrize("is_secure", [False, True])
async def test_cancelling_ends_a_long_poll(kind, server, authority, is_secure):
    asked = asyncio.Event()

    async def hold(_writer):
        asked.set()

    server.answer = hold
    store = kind(await server.start(tls_of(authority) if is_secure else None), ca_file=authority.file)._store
    task = store.driver.spawn(store.wait_for_change(b"k", store.call(), revision=7, wait_s=600), "poll")
    async with asyncio.timeout(DEADLINE_S):
        await asked.wait()
        await task.stop()
        await server.tasks[0]
    assert len(server.heads) == 1


@pytest.mark.parametrize("source", ["files", "access file"])
async def test_a_renewed_certificate_replaces_the_kept_connection(kind, server, authority, source):
    url = await server.start(tls_of(authority))
    access = authority.folder / "access.toml"

    def renew():
        cert, key = authority.client("shop")
        new = authority.folder / "new"
        new.write_bytes(
            AccessFile(1, "shop", (url,), None, authority.pem.decode(), cert.read_text(), key.read_text()).encoded()
        )
        new.replace(access)
        new.write_text(cert.read_text() + key.read_text())
        return new.replace(authority.folder / "both.pem")

    both = renew()
    keys = kind(url, ca_file=authority.file, cert_file=both) if source == "files" else kind.from_access_file(access)
    serials = set()
    for _ in range(2):
        await do(keys.get, "k")
        serials.add(server.writers[-1].get_extra_info("peercert")["serialNumber"])
        renew()
    assert len(serials) == 2


@pytest.mark.slow
async def test_a_node_of_another_ca_gets_no_token(kind, server, authority, tmp_path):
    keys = kind(await server.start(tls_of(authority)), token="s3cret", ca_file=Authority(tmp_path / "other", "other").file)
    with pytest.raises(TransportError, match="CA") as raised:
        await do(keys.put, "k", "v")
    assert server.heads == []
    assert "s3cret" not in f"{raised.value!r} {keys!r} {vars(keys._store._caller)}"


@pytest.mark.slow
async def test_one_node_of_another_ca_behind_a_balancer_ends_no_call(kind, server, authority, tmp_path):
    nodes = [tls_of(authority), tls_of(Authority(tmp_path / "other", "other"))]
    balancer = tls_of(authority)
    balancer.sni_callback = lambda connection, *_: setattr(connection, "context", nodes.pop())
    await do(kind(await server.start(balancer), ca_file=authority.file).get, "k")
    assert (nodes, len(server.heads)) == ([], 1)


@pytest.mark.slow
async def test_a_reply_over_tls_that_is_cut_off_is_not_believed(kind, server, authority):
    async def cut_first(writer):
        writer.write(FOUND if server.heads[1:] else HEAD + b"\r\ncut")
        if not server.heads[1:]:
            writer.transport.abort()

    server.answer = cut_first
    assert (await do(kind(await server.start(tls_of(authority)), ca_file=authority.file).get, "k")).value == b"v"


async def test_plain_text_in_answer_to_a_write_over_tls_leaves_it_in_doubt(kind, server, authority):
    async def break_tls(writer):
        os.write(writer.get_extra_info("socket").fileno(), b"HTTP/1.1 502 Bad Gateway\r\n\r\n")

    server.answer = break_tls
    url = await server.start(tls_of(authority))
    with pytest.raises(NoReplyError) as raised:
        await send(kind(url), url, tls=trusting(authority.file))
    assert explained(raised.value, url, NO_TLS_FILES) is None, "each explanation denies that the request was read"


async def test_a_gateway_may_add_a_long_header(kind, server):
    async def answer(writer):
        writer.write(FOUND.replace(b"a=b", b"a=" + b"b" * 20_000))

    server.answer = answer
    assert (await send(kind(url := await server.start()), url)).body == b"v"


@pytest.mark.parametrize(("reply", "text"), [(b"", "closed the connection"), (b"SSH-2.0\r\n\r\n", "not valid HTTP")])
async def test_a_missing_reply_is_described_in_words(kind, server, reply, text):
    async def answer(writer):
        writer.write(reply)
        writer.close()

    server.answer = answer
    with pytest.raises(NoReplyError, match=text):
        await send(kind(url := await server.start()), url)


async def test_a_proxy_does_not_see_the_token(kind, server, authority, monkeypatch):
    async def tunnel(writer):
        writer.write(FOUND if server.heads[1:] else b"HTTP/1.1 200 OK\r\n\r\n")
        if not server.heads[1:]:
            await writer.start_tls(tls_of(authority))

    server.answer = tunnel
    proxy = await server.start()
    monkeypatch.setenv("https_proxy", proxy)
    monkeypatch.setenv("no_proxy", "")
    assert await do(kind(proxy.replace("http", "https"), token="s3cret", ca_file=authority.file).get, "k")
    assert ["s3cret" in head for head in server.heads] == [False, True]


async def send(keys, url, method="PUT", **options):
    """Make one attempt with the driver of either client."""
    step = keys._store.driver.send(Attempt(method, url, "/", **{"timeout_s": DEADLINE_S} | options))
    return await (step if isinstance(keys, AsyncKeys) else asyncio.to_thread(run, step))


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_a_write_that_breaks_a_kept_connection_is_in_doubt_and_is_not_repeated(kind, server, method):
    async def end_at_second(writer):
        if server.heads[1:]:
            server.listener.close()
            writer.close()
        else:
            writer.write(FOUND)

    server.answer = end_at_second
    keys = kind(url := await server.start())
    await send(keys, url, method)
    with pytest.raises(NoReplyError):
        await send(keys, url, method)
    with pytest.raises(NotSentError, match=r"^connection refused$"):
        await send(keys, url, method)
    assert len(server.heads) == 2


@pytest.mark.parametrize(
    "reply",
    [
        b"SSH-2.0-OpenSSH\r\n\r\n",
        HEAD + b"content-length: 10\r\n\r\nshort",
        HEAD + b"content-length: 9\r\ncontent-length: 4\r\n\r\ndark blue",
        HEAD + b"content-encoding: gzip\r\ncontent-length: 1\r\n\r\nx",
        HEAD + b"transfer-encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        HEAD + b"\r\n" + b"x" * 101,
        HEAD + b"x: " + b"x" * 300_000 + b"\r\ncontent-length: 0\r\n\r\n",
    ],
    ids=["not HTTP", "cut", "two lengths", "compressed", "transfer coding", "too long", "long head"],
)
async def test_a_bad_reply_leaves_a_write_in_doubt(kind, server, monkeypatch, reply):
    async def answer(writer):
        writer.write(reply)
        writer.close()

    monkeypatch.setattr("raftctl.client.transport.REPLY_BYTES_MAX", 100)
    server.answer = answer
    with pytest.raises(NoReplyError):
        await send(kind(url := await server.start()), url)


@pytest.mark.parametrize("end", ["close", "reset", pytest.param("silence", marks=pytest.mark.slow)])
async def test_only_an_orderly_close_completes_a_reply_without_a_length(kind, server, end):
    async def answer(writer):
        writer.write(HEAD + b"\r\nv")
        if end == "reset":
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if end != "silence":
            writer.close()

    server.answer = answer
    keys = kind(url := await server.start())
    with contextlib.nullcontext() if end == "close" else pytest.raises((NoReplyError, NotSentError)):
        assert (await send(keys, url, timeout_s=0.2 if end == "silence" else DEADLINE_S)).body == b"v"


async def test_a_request_without_time_is_not_sent_on_a_kept_connection(kind, server):
    keys = kind(url := await server.start())
    await send(keys, url)
    with pytest.raises(NotSentError):
        await send(keys, url, most_s=0.0)
    await send(keys, url)
    assert len(server.heads) == 2


async def test_a_line_break_in_a_token_is_neither_sent_nor_shown(kind, server):
    with pytest.raises(NotSentError) as raised:
        await send(kind(url := await server.start()), url, headers={"authorization": "s3cret\r\nx: y"})
    assert ("s3cret" in str(raised.value), server.heads) == (False, [])


async def test_close_ends_the_idle_connections(kind, server):
    keys = kind(url := await server.start())
    await send(keys, url)
    if inspect.isawaitable(closing := keys.close()):
        await closing
    await asyncio.wait_for(server.tasks[0], DEADLINE_S)


@pytest.mark.parametrize(("status", "error"), [(407, ProxyRefusedError), (403, NotSentError)])
async def test_a_write_that_the_proxy_refuses_was_not_sent(kind, server, monkeypatch, status, error):
    async def refuse(writer):
        writer.write(b"HTTP/1.1 %d No\r\ncontent-length: 0\r\n\r\n" % status)

    server.answer = refuse
    proxy = await server.start()
    monkeypatch.setenv("https_proxy", proxy.replace("//", "//alice:s3cret@"))
    monkeypatch.setenv("no_proxy", "")
    with pytest.raises(error, match="HTTPS_PROXY") as raised:
        await send(kind(proxy), proxy.replace("http", "https"), tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    assert "s3cret" not in f"{raised.value} {raised.value.__cause__}"
    assert "proxy-authorization: basic " in server.heads[0]


async def test_the_clusters_ca_does_not_vouch_for_a_proxy(kind, server, authority, monkeypatch):
    proxy = await server.start(tls_of(authority))
    monkeypatch.setenv("https_proxy", proxy)
    monkeypatch.setenv("no_proxy", "")
    with pytest.raises(NotSentError, match="CERTIFICATE_VERIFY_FAILED"):
        await send(kind(proxy), proxy, tls=trusting(authority.file))


async def test_a_context_gives_its_token_and_cluster(kind, server, raftctl):
    (raftctl.config.parent / "token").write_text("s3cret\n")
    raftctl.config.write_text(
        f'[contexts.shop]\nendpoints = ["{await server.start()}"]\ntoken-file = "token"\ncluster-id = "{"a" * 32}"\n'
    )
    await do(kind.from_context("shop").get, "k")
    assert {"authorization: bearer s3cret", f"x-raft-cluster: {'a' * 32}"} <= {*server.heads[0].splitlines()}
    with pytest.raises(ConfigError):
        kind.from_context("other")


async def test_other_commands_read_the_token_again_after_a_refusal(server, tmp_path):
    async def check(writer):
        writer.write(FOUND if "bearer new" in server.heads[-1] else b"HTTP/1.1 401 No\r\ncontent-length: 0\r\n\r\n")

    server.answer = check
    url = await server.start()
    with contextlib.closing(Http(request_timeout_s=DEADLINE_S, token="old", token_file=tmp_path / "token")) as http:
        for token, status in (("old\n", 401), ("new", 200)):
            (tmp_path / "token").write_text(token)
            assert (await asyncio.to_thread(http.send, "GET", url)).status == status
    assert len(server.heads) == 3


@pytest.mark.parametrize(
    "options",
    [
        {"endpoints": ""},
        {"endpoints": "http://localhost/v1/kv"},
        {"endpoints": "http://localhost/raft/v1/kv/shop/"},
        {"endpoints": "http://me:s3cret@localhost"},
        {"endpoints": "http://node.test", "token": "s3cret"},
        {"token": "s3cret s3cret"},
        {"token": "s3cret", "token_file": "token"},
        {"timeout_s": 0},
    ],
)
def test_wrong_arguments(options):
    with pytest.raises(ConfigError) as raised:
        Keys(**{"endpoints": "http://localhost", **options})
    assert "s3cret" not in str(raised.value)


PROGRAM = """
import asyncio, os, sys
from raftctl.keys import Keys

keys = Keys(sys.argv[1], timeout_s=60)
keys.get("parent")
assert not {"aiohttp", "click", "httpx", "rich"} & {*sys.modules}
if os.fork() == 0:
    keys.get("child")
    os._exit(0)
assert os.wait()[1] == 0
from raftctl.keys import AsyncKeys
awaited = AsyncKeys(sys.argv[1], timeout_s=60)
for _ in range(2):
    asyncio.run(awaited.get("loop"))
print(*{"typer", "starlette", "uvicorn", "httpx", "apsw", "raftctl.session", "raft_engine.api"} & {*sys.modules}, end="")
"""


@pytest.mark.slow
async def test_a_program_forks_and_changes_loops_without_loading_the_server(server):
    command = [sys.executable, "-W", "error", "-c", PROGRAM, await server.start()]
    ran = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "", "")
    assert len({*server.writers}) == len(server.heads) >= 4


FORKED_GREENLETS = """
from gevent import monkey
monkey.patch_all()
import json, os, time
from raftctl.client.http_types import Reply
from raftctl.keys import Keys
from raftctl.keys.threads import ThreadDriver

sent = []

async def send(_driver, attempt):
    sent.append(attempt.method)
    if attempt.method == "PATCH" and FAILS:
        return Reply(503, {"x-raft-node": "1"}, b"{}")
    return Reply(200, {"x-raft-node": "1"}, json.dumps({"log_id": LOG_ID, "revision": 7}).encode())

ThreadDriver.send = send
with Keys("http://127.0.0.1:1").register("k", "v", ttl_s=1):
    while "PATCH" not in sent:
        time.sleep(0.01)
    if os.fork() == 0:
        sent.clear()
        time.sleep(0.5)
        print(sent, flush=True)
        os._exit(0)
    os.wait()
"""


@pytest.mark.slow
@pytest.mark.parametrize("fails", [False, True], ids=["between renewals", "between attempts"])
def test_a_forked_child_renews_nothing_under_gevent(fails):
    command = [sys.executable, "-c", f"FAILS = {fails}; LOG_ID = {log_id(7)}{FORKED_GREENLETS}"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=DEADLINE_S)
    assert (ran.returncode, ran.stdout, "Traceback" in ran.stderr) == (0, "[]\n", False), ran.stderr
