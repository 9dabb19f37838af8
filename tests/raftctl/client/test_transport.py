"""The HTTP client against sockets that send scripted replies."""

from __future__ import annotations

import gzip
import queue
import re
import socket
import ssl
import threading
from contextlib import suppress

import pytest

from raft_engine.common.net import lookups
from raftctl.client import transport
from raftctl.client.http import Http
from raftctl.client.http_types import Tls
from raftctl.client.listening import accepts_connections
from raftctl.client.proxy import proxy_for
from raftctl.client.tls import inspect
from raftctl.client.transport import load_httpx
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from tests.certificates import Authority
from tests.messages import mentions
from tests.names import dropping

OK = b"HTTP/1.1 200 OK\r\n"
EMPTY = OK + b"content-length: 0\r\n\r\n"


@pytest.fixture(autouse=True)
def _kept_for_long(monkeypatch):
    """A pause of the process must not end a kept connection."""
    monkeypatch.setattr(transport, "KEEP_S", 3600)


@pytest.fixture
def serve():
    """Start a server that gives its nth connection to the nth function; return its port."""
    threads = []

    def start(*handlers):
        listener = socket.create_server(("127.0.0.1", 0))
        listener.settimeout(60)

        def run():
            with listener:
                for handle in handlers:
                    with listener.accept()[0] as connection, suppress(OSError):
                        connection.settimeout(60)
                        handle(connection)

        threads.append(threading.Thread(target=run, daemon=True))
        threads[-1].start()
        return listener.getsockname()[1]

    yield start
    for thread in threads:
        thread.join()


def request_of(connection):
    """Read one request; nothing if the client has closed the connection."""
    data = b""
    while not data.endswith(b"\r\n\r\n") and (byte := connection.recv(1)):
        data += byte
    length = re.search(rb"(?i)content-length: (\d+)", data)
    return data + (connection.recv(int(length[1]), socket.MSG_WAITALL) if length and int(length[1]) else b"")


def replying(*replies, asked=None):
    def handle(connection):
        for reply in replies:
            request = request_of(connection)
            if asked is not None:
                asked.append(request)
            connection.sendall(reply)

    return handle


def send(port, method="GET", timeout_s=60.0, **options):
    return Http(request_timeout_s=timeout_s).send(method, f"http://127.0.0.1:{port}/v1/kv/a", **options)


def test_request_and_reply(serve):
    asked = []
    reply = OK + b"Retry-After: 1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
    got = send(serve(replying(reply, asked=asked)), "PUT", body=b"blue", headers={"if-match": '"7"'})
    assert (got.status, got.headers["retry-after"], got.body) == (200, "1", b"ok")
    first, *headers, _, body = asked[0].decode().split("\r\n")
    assert (first, body) == ("PUT /v1/kv/a HTTP/1.1", "blue")
    assert {'if-match: "7"', "user-agent: raftctl", "accept-encoding: identity"} <= {*headers}


@pytest.mark.parametrize(("timeout_s", "method", "count"), [(600, "GET", 1), (600, "PUT", 2), (0, "GET", 2)])
def test_a_read_is_not_repeated_before_a_gateway_wants_it(serve, timeout_s, method, count):
    asked = []
    page = b"HTTP/1.1 503 Busy\r\nRetry-After: 60\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
    url = f"http://127.0.0.1:{serve(*[replying(page, asked=asked)] * count)}/v1/status"
    http = Http(request_timeout_s=60.0, deadline=Deadline(timeout_s))
    assert ([503, 503], count) == ([http.send(method, url).status for _ in range(2)], len(asked))


def test_plain_http_follows_no_redirect_and_uses_no_proxy(serve, monkeypatch):
    for name in ("http_proxy", "https_proxy", "ALL_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    redirect = b"HTTP/1.1 307 Temporary Redirect\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n"
    assert send(serve(replying(redirect)), "POST").status == 307


@pytest.mark.parametrize(
    "reply",
    [
        b"",
        b"SSH-2.0-OpenSSH\r\n\r\n",
        OK + b"content-length: 10\r\n\r\nshort",
        OK + b"content-length: 9\r\ncontent-length: 4\r\n\r\ndark blue",
        OK + b"content-encoding: gzip\r\n\r\n" + gzip.compress(b"blue", mtime=0),
        OK + b"transfer-encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        OK + b"\r\n" + b"x" * 101,
    ],
    ids=["none", "not HTTP", "cut", "two lengths", "compressed", "transfer coding", "too long"],
)
def test_a_bad_reply_is_a_lost_reply(serve, monkeypatch, reply):
    monkeypatch.setattr(transport, "REPLY_BYTES_MAX", 100)
    with pytest.raises(CtlError) as lost:
        send(serve(replying(reply)), "POST")
    assert lost.value.code == "reply_lost"


@pytest.mark.slow
@pytest.mark.parametrize("start", [OK + b"x: ", OK + b"content-length: 99999\r\n\r\n"], ids=["head", "body"])
def test_the_timeout_covers_a_reply_that_trickles_in(serve, start):
    over = threading.Event()

    def trickle(connection):
        replying(start)(connection)
        while not over.wait(0.01):
            connection.sendall(b"x")

    with pytest.raises(CtlError, match=r"no (answer|connection) in 0\.3 s"):
        send(serve(trickle), timeout_s=0.3)
    over.set()


def over_a_narrow_link(serve, method, deadline):
    """Exchange 4 MiB with a server whose reply ends only after the request timeout and the deadline."""
    large = b"x" * 4 * 1024 * 1024
    body, reply = (large, b"") if method == "PUT" else (None, large)

    def slowly(connection):
        with connection.makefile("rb") as request:
            while request.readline().strip():
                pass
            request.read(len(body or b""))
        connection.sendall(OK + b"\r\n" + reply)
        while not end.is_over:
            end.again(0.05)
            connection.sendall(b"x")

    transport.load_httpx()
    deadline.restart()
    end = Deadline(1.5 * deadline.seconds)
    http = Http(request_timeout_s=deadline.seconds, deadline=deadline)
    return http.send(method, f"http://127.0.0.1:{serve(slowly)}/v1/kv/a", body=body)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_a_large_body_outlasts_the_request_timeout_and_a_default_deadline(serve, method):
    deadline = Deadline(2.0, is_default=True)
    assert 200 == over_a_narrow_link(serve, method, deadline).status
    assert not deadline.is_over


@pytest.mark.slow
def test_a_large_body_does_not_outlast_the_operators_deadline(serve):
    with pytest.raises(CtlError, match="no answer"):
        over_a_narrow_link(serve, "GET", Deadline(2.0))


def test_a_change_is_not_sent_after_its_timeout(serve, monkeypatch, clock):
    asked, connect = queue.SimpleQueue(), socket.create_connection
    port = serve(lambda connection: asked.put(request_of(connection)))
    monkeypatch.setattr(transport, "time", clock)
    monkeypatch.setattr(socket, "create_connection", lambda *words: clock.sleep(60) or connect(*words))
    with pytest.raises(CtlError, match="no connection in 60 s") as error:
        send(port, "POST")
    assert (error.value.code, asked.get(timeout=60)) == ("unreachable", b"")


@pytest.mark.slow
def test_a_silent_address_is_followed_by_the_next(serve, resolver):
    port = serve(replying(EMPTY))
    resolver.answers["node.test"] = ["127.0.0.2", "127.0.0.1"]
    with dropping("127.0.0.2", port):
        assert Http(request_timeout_s=3600.0).send("GET", f"http://node.test:{port}/").status == 200


@pytest.mark.slow
def test_the_first_look_up_does_not_count_against_the_request(resolver):
    resolver.go_silent()
    threading.Timer(0.3, resolver.answer).start()
    with pytest.raises(CtlError, match="unknown host"):  # the answer, which has come long after the timeout
        Http(request_timeout_s=0.01).send("GET", "http://node.test:1/")


@pytest.mark.slow
def test_a_slow_look_up_is_named_and_not_blamed_on_the_nodes(raftctl, resolver, monkeypatch):
    monkeypatch.setattr(lookups, "FIRST_LOOKUP_S", 0.01)
    resolver.go_silent()
    error = raftctl("status -e http://a.test:1 -e http://b.test:1 --request-timeout 200ms", code=4).err
    assert mentions(error, "look-up of a.test is slow", "look-up of b.test is slow")
    assert "running" not in error


@pytest.mark.slow
def test_the_deadline_ends_the_wait_for_a_look_up(resolver, monkeypatch):
    monkeypatch.setattr(lookups, "FIRST_LOOKUP_S", 3600)
    resolver.go_silent()
    load_httpx()
    with pytest.raises(CtlError, match="is slow"):
        Http(request_timeout_s=0.5, deadline=Deadline(1.0)).send("GET", "http://node.test:1/")


@pytest.mark.slow
def test_a_slow_look_up_does_not_pass_for_an_unused_address(resolver):
    resolver.answers["node.test"] = ["127.0.0.1"]
    resolver.go_silent()
    threading.Timer(0.3, resolver.answer).start()
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert accepts_connections(f"node.test:{server.getsockname()[1]}", 0.1)


@pytest.mark.parametrize(
    ("url", "token", "why"),
    [
        ("http://127.0.0.1:1/", None, "connection refused"),
        ("http://127.0.0.1:1/\r\nx: y", None, ""),
        ("http://user@127.0.0.1:1/", None, "not the URL"),
        ("http://127.0.0.1:99999/", None, "not the URL"),
        ("http://127.0.0.1:1/", "s3cret\r\nx: y", "a header"),
    ],
)
def test_not_sent(url, token, why):
    with pytest.raises(CtlError) as error:
        Http(request_timeout_s=60.0, token=token).send("POST", url)
    assert (error.value.code, why in error.value.message, "s3cret" in error.value.message) == ("unreachable", True, False)


# -- kept connections ------------------------------------------------------------------------------


def test_a_connection_is_kept_and_replaced_after_a_restart(serve):
    restarted = threading.Event()

    def until_restart(connection):
        replying(EMPTY, EMPTY)(connection)
        connection.shutdown(socket.SHUT_RDWR)
        restarted.set()

    http, url = Http(request_timeout_s=60.0), f"http://127.0.0.1:{serve(until_restart, replying(EMPTY))}/"
    assert [http.send(method, url).status for method in ("GET", "POST")] == [200, 200]
    assert restarted.wait(60)
    assert http.send("POST", url).status == 200


def test_only_a_get_is_repeated_if_a_kept_connection_closes(serve):
    asked = []
    once = replying(EMPTY, b"", asked=asked)
    http, url = Http(request_timeout_s=60.0), f"http://127.0.0.1:{serve(once, once)}/"
    assert [http.send("GET", url).status for _ in range(2)] == [200, 200]
    with pytest.raises(CtlError) as lost:
        http.send("POST", url)
    assert (lost.value.code, [request.split()[0] for request in asked]) == ("reply_lost", [b"GET"] * 3 + [b"POST"])


# -- TLS and proxies -------------------------------------------------------------------------------


@pytest.fixture
def tunnel(tmp_path, serve, monkeypatch):
    """Start a proxy that is the server behind it as well; return the TLS settings that trust it."""
    authority = Authority(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.node(1))

    def start(reply, seen, connections=1):
        def handle(connection):
            replying(OK + b"\r\n", asked=seen)(connection)
            with context.wrap_socket(connection, server_side=True) as secure:
                replying(reply, asked=seen)(secure)

        monkeypatch.setenv("https_proxy", f"127.0.0.1:{serve(*[handle] * connections)}")
        monkeypatch.setenv("no_proxy", "")
        return Tls(cacert=authority.file)

    return start


def test_a_proxy_does_not_see_the_token(tunnel):
    seen = []
    assert (
        Http(request_timeout_s=60.0, token="s3cret", tls=tunnel(EMPTY, seen)).send("POST", "https://127.0.0.1:1/").status
        == 200
    )
    assert seen[0].startswith(b"CONNECT 127.0.0.1:1 ")
    assert [b"s3cret" in request for request in seen] == [False, True]


def test_a_certificate_is_fetched_through_the_proxy_without_a_request(tunnel):
    seen = []
    certificate, distrust = inspect("https://127.0.0.1:1", tunnel(b"", seen, connections=2), 60.0)
    assert (bool(certificate.hosts), distrust) == (True, None)
    assert not any(request.startswith(b"GET") for request in seen)


def test_a_reply_over_tls_that_is_cut_off_is_lost(tunnel):
    with pytest.raises(CtlError):
        Http(request_timeout_s=60.0, tls=tunnel(OK + b"\r\ndark", [])).send("GET", "https://127.0.0.1:1/")


@pytest.mark.parametrize("reply", [b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n", b""])
def test_a_change_that_the_proxy_refuses_was_not_sent(serve, monkeypatch, reply):
    monkeypatch.setenv("https_proxy", f"http://alice:s3cret@127.0.0.1:{serve(replying(reply))}")
    monkeypatch.setenv("no_proxy", "")
    with pytest.raises(CtlError, match="NO_PROXY") as error:
        Http(request_timeout_s=60.0).send("POST", "https://127.0.0.1:1/")
    assert (error.value.code, "s3cret" in error.value.message) == ("unreachable", False)


@pytest.mark.parametrize(
    ("entries", "host", "is_direct"),
    [
        ("*", "a.test", True),
        ("b.test, .A.test", "node.a.test", True),
        ("a.test", "data.test", False),
        ("a.test:9101", "a.test", True),
        ("a.test:443", "a.test", False),
        ("10.0.0.0/8", "10.1.2.3", True),
        ("10.0.0.0/8,,.", "11.1.2.3", False),
        ("[::1]:9101", "::1", True),
    ],
)
def test_no_proxy(monkeypatch, entries, host, is_direct):
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", entries)
    assert proxy_for(host, 9101) == (None if is_direct else "http://proxy.test:3128")


@pytest.mark.parametrize("proxy", ["socks5://proxy.test:1080", "http://a:s3/cret@proxy.test", "http://proxy.test:x"])
def test_a_wrong_proxy_is_a_configuration_error(monkeypatch, proxy):
    monkeypatch.setenv("https_proxy", proxy)
    monkeypatch.setenv("no_proxy", "")
    with pytest.raises(CtlError, match=r"^HTTPS_PROXY is not the URL of an HTTP proxy$"):
        proxy_for("a.test", 9101)
