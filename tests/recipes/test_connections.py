"""The connections of a client: raft_engine/common/net/pool.py and awaited_pool.py."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import gzip
import socket
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import uvicorn
import uvloop
from starlette.routing import Mount, Router

from raft_engine import ConfigError, connect, sync
from raft_engine.api.call_style import AWAITED, BLOCKING
from raft_engine.common.net import lookups
from raft_engine.common.net.exchange import NoResponseError, NotSentError
from raft_engine.common.net.pool import Response, _Connection, is_readable
from raft_engine.common.tls import client_context, read_credentials
from raft_engine.errors import ForwardToLeader, OutcomeUnknown, TransportError
from raft_engine.recipes import Shared
from raft_engine.recipes.client.endpoints import Access, Endpoints, pool_class
from tests.certificates import DAY, Authority
from tests.names import dropping
from tests.nginx import nginx
from tests.polling import DEADLINE_S, until, wait_until
from tests.ports import free_ports
from tests.service.services import Services

pytestmark = pytest.mark.slow
OK = b"HTTP/1.1 200 OK\r\nX-Raft-Node: 1\r\nx-raft-leader: 2\r\nset-cookie: a=b\r\ncontent-length: 2\r\n\r\nok"


class Handler(BaseHTTPRequestHandler):
    """Answers with the body of the request. `hang` is not answered, and `close` ends the connection."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.server.seen.append(self)
        self.server.has_request.set()
        self.close_connection = body.endswith(b"close")
        self.wfile.write(body.removesuffix(b"close").removesuffix(b"hang"))


@contextlib.contextmanager
def serving(host="127.0.0.1"):
    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

    with Server((host.strip("[]"), 0), Handler) as server:
        server.url, server.seen, server.has_request = f"http://{host}:{server.server_port}", [], threading.Event()
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def server():
    with serving() as made:
        yield made


@pytest.fixture(params=[BLOCKING, AWAITED], ids=["blocking", "awaited"])
def post(request):
    """A function that sends a request. The event loop does not run between two requests."""
    pool = pool_class(request.param)(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        run = BLOCKING.run if request.param is BLOCKING else runner.run
        headers = {"authorization": "Bearer secret"}
        yield lambda url, body=OK, reply_s=DEADLINE_S, connect_s=DEADLINE_S: run(
            pool.request(url, "/call", headers, body, connect_s, reply_s)
        )


def test_a_silent_address_is_followed_by_the_next(server, post, resolver):
    resolver.answers["db.test"] = ["127.0.0.2", "127.0.0.1"]
    with dropping("127.0.0.2", server.server_port):
        assert post(f"http://db.test:{server.server_port}", connect_s=3600).content == b"ok"


def test_a_slow_look_up_is_named_and_serves_later_connections(server, post, resolver, monkeypatch):
    monkeypatch.setattr(lookups, "FIRST_LOOKUP_S", 0.01)
    url = f"http://db.test:{server.server_port}"
    resolver.answers["db.test"] = ["127.0.0.1"]
    resolver.go_silent()
    with pytest.raises(NotSentError, match=r"look-up of db\.test is slow"):
        post(url, connect_s=0.5)
    resolver.answer()
    wait_until(lambda: lookups.why_unresolved("db.test") is None)
    resolver.go_silent()
    assert post(url).content == b"ok"


async def test_the_first_call_begins_the_look_ups_of_all_names(resolver):
    resolver.go_silent()
    endpoints = Endpoints(["http://a.test:1", "http://b.test:1"], Access.of(None, None, None, None, None), AWAITED)
    with pytest.raises(ForwardToLeader, match="is slow"):
        await endpoints.post("/call", {"data": b""}, 0.05)
    await until(lambda: "b.test" in resolver.asked)


def test_a_closed_connection_is_noticed_without_poll_as_under_eventlet(monkeypatch):
    monkeypatch.delattr("select.poll")
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert not is_readable(ours.fileno())
        theirs.shutdown(socket.SHUT_WR)
        assert is_readable(ours.fileno())


def test_a_connection_is_kept_and_uses_no_proxy_cookie_or_netrc(server, post, monkeypatch, tmp_path):
    (tmp_path / "netrc").write_text("default login me password other")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    monkeypatch.setenv("http_proxy", server.url)
    monkeypatch.setenv("no_proxy", "")
    for _ in range(2):
        assert post(f"{server.url}/é") == Response(200, b"ok", "1", "2")
    first, second = server.seen
    assert first is second
    assert (second.path, second.headers["cookie"], second.headers["authorization"]) == (
        "/%C3%A9/call",
        None,
        "Bearer secret",
    )


def test_a_redirect_is_not_followed(server, post):
    assert post(server.url, b"HTTP/1.1 307 Moved\r\nlocation: /b\r\ncontent-length: 0\r\n\r\n") == Response(307)
    assert len(server.seen) == 1


def test_ipv6(post):
    with contextlib.ExitStack() as stack:
        try:
            server = stack.enter_context(serving("[::1]"))
        except OSError:
            pytest.skip("this machine has no IPv6")
        post(server.url)
        assert server.seen[0].headers["host"] == f"[::1]:{server.server_port}"


def test_a_compressed_and_chunked_response_is_read(server, post):
    data, head = gzip.compress(b"ok"), b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ntransfer-encoding: chunked\r\n\r\n"
    assert post(server.url, b"%b%x\r\n%b\r\n0\r\n\r\n" % (head, len(data), data)).content == b"ok"


@pytest.mark.parametrize("post", [BLOCKING], indirect=True)
def test_the_name_of_a_compression_may_have_capitals(server, post):
    assert (
        post(server.url, b"HTTP/1.0 200 OK\r\nContent-Encoding: GZIP\r\n\r\n%bclose" % gzip.compress(b"ok")).content == b"ok"
    )


def test_interim_responses_are_skipped(server, post):
    interim = b"HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
    assert post(server.url, interim + b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nfinal").content == b"final"
    post(server.url)
    assert len({*server.seen}) == 1


def test_a_connection_that_the_server_has_closed_costs_no_error(server, post):
    post(server.url)
    server.seen[0].connection.shutdown(socket.SHUT_WR)
    assert post(server.url).status == 200
    assert len(server.seen) == 2


@pytest.mark.parametrize(
    "answer", [b"", b"nonsense\r\n\r\n", OK[:-1], OK.replace(b"set-cookie: a=b", b"content-encoding: gzip")]
)
def test_a_broken_response_is_in_doubt_is_not_retried_and_shows_no_token(server, post, answer):
    post(server.url)
    with pytest.raises(NoResponseError) as raised:
        post(server.url, answer + b"close")
    assert (raised.type, len(server.seen)) == (NoResponseError, 2)
    error = raised.value
    while error is not None:
        assert "secret" not in repr(error)
        error = error.__cause__ or error.__context__


def test_without_a_connection_nothing_is_sent(post):
    with pytest.raises(NotSentError):
        post(f"http://127.0.0.1:{free_ports(1)[0]}")


@pytest.mark.parametrize("size", [1, 20_000_000])
def test_a_server_that_reads_nothing_times_out(post, size):
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(NoResponseError) as raised:
        post(f"http://127.0.0.1:{silent.getsockname()[1]}", b"x" * size, 0.1)
    assert (raised.type, isinstance(raised.value.__cause__, TimeoutError)) == (NoResponseError, True)


@pytest.mark.parametrize("post", [BLOCKING], indirect=True)
def test_a_request_is_one_send_without_delay(server, post, monkeypatch):
    sends, send, caller = [], socket.socket.sendall, threading.get_ident()

    def recording(self, data):
        if threading.get_ident() == caller:
            sends.append(self.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
        send(self, data)

    monkeypatch.setattr(socket.socket, "sendall", recording)
    post(server.url)
    assert sends == [1]


@pytest.mark.parametrize("post", [BLOCKING], indirect=True)
def test_an_interrupted_connection_is_not_used_again(server, post, monkeypatch):
    def interrupt(*_):
        server.has_request.wait(DEADLINE_S)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(_Connection, "read", interrupt)
        with pytest.raises(KeyboardInterrupt):
            post(server.url, b"hang")
    post(server.url)
    assert len({*server.seen}) == 2


async def test_a_cancelled_connection_is_not_used_again(server):
    pool = pool_class(AWAITED)(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    hanging = asyncio.create_task(pool.request(server.url, "/", {}, b"hang", DEADLINE_S, DEADLINE_S))
    await asyncio.to_thread(server.has_request.wait, DEADLINE_S)
    hanging.cancel()
    await asyncio.wait([hanging])
    await pool.request(server.url, "/", {}, OK, DEADLINE_S, DEADLINE_S)
    assert len({*server.seen}) == 2


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_a_request_to_a_tls_server_that_hangs_leaves_nothing_open(server, tmp_path, new_loop):
    authority, tls, may_end = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), threading.Event()
    tls.load_cert_chain(*authority.node(1))

    class Hanging(Handler):
        def handle(self):
            with tls.wrap_socket(self.connection.dup(), server_side=True):
                may_end.wait(DEADLINE_S)

    server.RequestHandlerClass = Hanging
    pool = pool_class(AWAITED)(client_context(read_credentials(None, None, authority.file)))
    with asyncio.Runner(loop_factory=new_loop) as runner, pytest.raises(NoResponseError):
        runner.run(pool.request(server.url.replace("http", "https"), "/", {}, b"hang", DEADLINE_S, 0.1))
    del pool
    gc.collect()  # an open connection warns here
    may_end.set()


@pytest.fixture
async def member(tmp_path):
    services = Services(tmp_path, 1, Shared)
    await services.start()
    yield services.url(1, "")
    await services.stop()


@pytest.mark.parametrize("kind", [connect, sync.connect], ids=["awaited", "blocking"])
async def test_nginx_with_a_prefix_and_a_renewed_client_certificate(member, tmp_path, kind):
    authority, (port,) = Authority(tmp_path / "ca"), free_ports(1)
    cert, key = authority.node(1)
    text = f"""server {{ listen 127.0.0.1:{port} ssl; ssl_certificate {cert}; ssl_certificate_key {key};
        ssl_protocols TLSv1.3; ssl_verify_client on; ssl_client_certificate {authority.file}; keepalive_requests 2;
        gzip on; gzip_types *; location /raft/ {{ proxy_pass {member}/; proxy_http_version 1.1; }} }}"""
    url, (own, own_key) = f"https://127.0.0.1:{port}/raft/", authority.client("app", begins=-2 * DAY, ends=-DAY)

    def call(method, *args):
        return method(*args) if kind is connect else asyncio.to_thread(method, *args)

    with nginx(tmp_path, port, text):
        with pytest.raises(TransportError, match="ca_file"):
            await call(kind(Shared, url, timeout_s=120).dict("d").get, "k")
        with pytest.raises(TransportError, match="stranger"):
            await call(
                kind(Shared, url, ca_file=Authority(tmp_path / "stranger", "other").file, timeout_s=120).dict("d").get, "k"
            )
        items = kind(Shared, url, ca_file=authority.file, cert_file=own, key_file=own_key, timeout_s=120).dict("d")
        with pytest.raises(ConfigError):
            await call(items.get, "k")
        authority.client("app")
        await call(items.set, "k", "v" * 200_000)
        assert await call(items.get, "k") == "v" * 200_000


@pytest.mark.parametrize("kind", [connect, sync.connect], ids=["awaited", "blocking"])
async def test_a_certificate_that_is_refused_after_the_handshake_is_explained(tmp_path, kind):
    authority, tls = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.node(1))
    tls.verify_mode = ssl.CERT_REQUIRED

    class Refusing(Handler):
        def handle(self):
            with contextlib.suppress(OSError):
                tls.wrap_socket(self.connection.dup(), server_side=True).close()
            with contextlib.suppress(OSError):
                self.rfile.read()

    with serving() as server:
        server.RequestHandlerClass = Refusing
        add = kind(Shared, server.url.replace("http", "https"), ca_file=authority.file, timeout_s=120).counter("n").add
        with pytest.raises(TransportError, match="cert_file"):
            await (add() if kind is connect else asyncio.to_thread(add))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [connect, sync.connect], ids=["awaited", "blocking"])
async def test_plain_text_after_the_handshake_is_no_refusal(tmp_path, kind):
    authority, tls = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.node(1))

    class Breaking(Handler):
        def handle(self):
            with contextlib.suppress(OSError), tls.wrap_socket(self.connection.dup(), server_side=True) as secured:
                secured.recv(65536)
                self.wfile.write(b"HTTP/1.1 502 Bad Gateway\r\n\r\n")
                self.rfile.read()

    with serving() as server:
        server.RequestHandlerClass = Breaking
        add = kind(Shared, server.url.replace("http", "https"), ca_file=authority.file, timeout_s=1).counter("n").add
        with pytest.raises((OutcomeUnknown, ForwardToLeader)):  # the latter if no command was sent in time
            await (add() if kind is connect else asyncio.to_thread(add))


async def test_a_mounted_endpoint(tmp_path):
    services = Services(tmp_path, 1, Shared)
    await services.start(insecure_allow_anyone=True)
    app = Router([Mount("/raft", services.rafts[1].management_app)])
    host = uvicorn.Server(uvicorn.Config(app, lifespan="off", ws="none", log_config=None))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, running = f"http://127.0.0.1:{listener.getsockname()[1]}/raft", asyncio.create_task(host.serve([listener]))
        try:
            assert await connect(Shared, url, timeout_s=120).counter("n").add() == 1
            assert await asyncio.to_thread(sync.connect(Shared, url, timeout_s=120).counter("n").add) == 2
        finally:
            host.should_exit = True
            await running
            await services.stop()


AWAITED_ADD = "add = raft_engine.connect(Shared, URL, timeout_s=120).counter('n').add\n"
OWN_LOOP = AWAITED_ADD + "loop = asyncio.new_event_loop(); loop.run_until_complete(add())\n"
ENDINGS = {
    "threads": "s = sync.connect(Shared, URL, timeout_s=120); s.counter('n').add(); assert not {'aiohttp', 'httpx'} & {*sys.modules}",
    "two loops": AWAITED_ADD + "asyncio.run(add()); import uvloop; uvloop.run(add())",
    "dropped": f"async def main():\n {AWAITED_ADD} await add()\nasyncio.run(main())",
    "at exit": "import atexit; atexit.register(lambda: asyncio.run(add()))\n" + AWAITED_ADD + "asyncio.run(add())",
    "open loop": OWN_LOOP,
    "closed loop": OWN_LOOP + "loop.close(); asyncio.run(add())",
    "fork": OWN_LOOP + "if os.fork(): os.wait(); assert loop.run_until_complete(add()) == 3\nelse: asyncio.run(add())",
}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("program", ENDINGS.values(), ids=ENDINGS)
async def test_a_program_ends_in_silence(member, program):
    head = f"import asyncio, os, sys, raft_engine\nfrom raft_engine import sync\nfrom raft_engine.recipes import Shared\nURL = {member!r}\n"
    flags = [] if OWN_LOOP in program else ["-Werror"]  # asyncio itself warns about a loop that was not shut down
    words = [sys.executable, *flags, "-c", head + program]
    ended = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True, timeout=300, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.parametrize("failure", [b"hang", b"close"])
def test_one_dead_connection_ends_the_use_of_all_idle_ones(server, post, failure):
    with serving() as other:
        post(server.url)
        post(other.url)
        with pytest.raises(NoResponseError):
            post(server.url, failure, 0.05)
        post(other.url)
        post(other.url)
        old, new, kept = other.seen
        assert old is not new is kept


@pytest.mark.parametrize("padding", [0, 2_000_000])
async def test_a_request_needs_no_thread_of_the_application(server, padding):
    await asyncio.get_running_loop().shutdown_default_executor()
    pool, url = pool_class(AWAITED)(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)), f"http://localhost:{server.server_port}"
    body = b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (padding, bytes(padding))
    assert bytes(padding) == (await pool.request(url, "/call", {}, body, DEADLINE_S, DEADLINE_S)).content
