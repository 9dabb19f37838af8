"""The bare HTTP client against sockets that send scripted replies."""

from __future__ import annotations

import re
import socket
import threading
from contextlib import suppress

import pytest

from raftctl.client import socket_transport
from raftctl.client.http import Http
from raftctl.client.socket_transport import NoReplyError, NotSentError
from raftctl.errors import CtlError


class Server:
    """Accepts one connection, remembers what it was asked, and sends `pieces`; `None` keeps the
    connection open.
    """

    def __init__(self, pieces, *, hold=False):
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self.asked = b""
        self.done = threading.Event()
        self._thread = threading.Thread(target=self._serve, args=(pieces, hold), daemon=True)
        self._thread.start()

    def _serve(self, pieces, hold):
        connection, _ = self._listener.accept()
        with connection:
            while b"\r\n\r\n" not in self.asked:
                self.asked += connection.recv(65536)
            head, _, body = self.asked.partition(b"\r\n\r\n")
            length = re.search(rb"content-length: (\d+)", head)
            while length is not None and len(body) < int(length[1]):
                body += connection.recv(65536)
            self.asked = head + b"\r\n\r\n" + body
            with suppress(ConnectionError):  # the client leaves as soon as it knows enough
                for piece in pieces:
                    connection.sendall(piece)
            if hold:
                self.done.wait(120)

    def close(self):
        self.done.set()
        self._thread.join()
        self._listener.close()


@pytest.fixture
def server():
    made = []

    def make(*pieces, hold=False):
        made.append(Server(pieces, hold=hold))
        return made[-1]

    yield make
    for one in made:
        one.close()


def get(port, path="/v1/status", *, headers=None, timeout_s=20.0):
    url = f"http://127.0.0.1:{port}{path}"
    answer = socket_transport.ask(url, headers or {}, connect_timeout_s=20, timeout_s=timeout_s)
    try:
        return answer.status, answer.headers, b"".join(answer.body())
    finally:
        answer.close()


OK = b"HTTP/1.1 200 OK\r\n"


@pytest.mark.parametrize(
    ("reply", "body"),
    [
        (OK + b"Content-Length: 5\r\n\r\nhello", b"hello"),
        (OK + b"content-length: 0\r\n\r\n", b""),
        (OK + b"\r\nto the end", b"to the end"),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n6;a=b\r\n world\r\n0\r\n\r\n", b"hello world"),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"content-length: 2\r\n\r\nok", b"ok"),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b""),
        (b"HTTP/1.0 200\r\ncontent-length: 1\r\n\r\nx", b"x"),
    ],
)
@pytest.mark.parametrize("step", [1, 7, 100000])
def test_a_reply_is_read_however_it_is_cut(server, reply, body, step):
    pieces = [reply[at : at + step] for at in range(0, len(reply), step)]
    assert body == get(server(*pieces).port)[2]


def test_status_and_headers_are_returned(server):
    status, headers, _ = get(
        server(b"HTTP/1.1 503 Service Unavailable\r\nRetry-After:  1 \r\ncontent-length: 0\r\n\r\n").port
    )
    assert (503, "1") == (status, headers["retry-after"])


def test_the_question_is_a_get_with_host_and_headers(server):
    asked = server(OK + b"content-length: 0\r\n\r\n")
    get(asked.port, "?a=1", headers={"authorization": "Bearer secret"})
    lines = asked.asked.decode().split("\r\n")
    assert lines[0] == "GET /?a=1 HTTP/1.1"
    assert {f"host: 127.0.0.1:{asked.port}", "authorization: Bearer secret", "connection: close"} <= set(lines)


@pytest.mark.parametrize("body", [b"", b"{}", b"v" * 1_000_000])
@pytest.mark.parametrize("method", ["POST", "PUT", "PATCH", "DELETE"])
def test_a_change_carries_its_body_and_how_long_it_is(server, method, body):
    asked = server(OK + b"content-length: 2\r\n\r\nok")
    url = f"http://127.0.0.1:{asked.port}/v1/kv/a"
    reply = Http(request_timeout_s=20.0).send(method, url, body=body or None, headers={"if-match": '"7"'})
    assert b"ok" == reply.body
    head, _, sent = asked.asked.partition(b"\r\n\r\n")
    first, *headers = head.decode().split("\r\n")
    assert (f"{method} /v1/kv/a HTTP/1.1", body) == (first, sent)
    assert {f"content-length: {len(body)}", 'if-match: "7"', "user-agent: raftctl", "accept: application/json"} <= {*headers}


def test_a_redirect_is_not_followed_and_a_proxy_of_the_environment_not_used(server, monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("ALL_PROXY", "http://127.0.0.1:1")
    elsewhere = b"HTTP/1.1 307 Temporary Redirect\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n"
    url = f"http://127.0.0.1:{server(elsewhere).port}/v1/trigger/heartbeat"
    assert 307 == Http(request_timeout_s=20.0).send("POST", url, body=b"{}").status


def test_a_node_that_refuses_a_body_before_it_has_read_it_is_heard():
    """It closes the connection while the body is still being sent."""
    refusal = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 0\r\n\r\n"

    class Refusing(Trickle):
        def sendall(self, _data):
            raise BrokenPipeError

    connection = Refusing(refusal)
    socket_transport._send(connection, b"v")
    assert 413 == socket_transport.Answer(connection, 20.0, socket_transport.time.monotonic()).status


@pytest.mark.parametrize(
    ("reply", "why"),
    [
        (b"", "closed before"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", "not HTTP"),
        (b"HTTP/1.1 2000 OK\r\n\r\n", "not HTTP"),
        (OK + b"no colon\r\n\r\n", "no colon"),
        (OK + b"content-length: 10\r\n\r\nshort", "in the middle"),
        (OK + b"content-length: -1\r\n\r\n", "is not a number"),
        (OK + b"transfer-encoding: chunked\r\n\r\nzz\r\n", "no size"),
        (OK + b"transfer-encoding: chunked\r\n\r\n2\r\nabc\r\n", "longer than"),
        (OK + b"x: " + b"y" * (socket_transport.HEAD_BYTES_MAX + 8), "longer than"),
    ],
)
def test_an_incomplete_reply_is_reported_as_none(server, reply, why):
    with pytest.raises(NoReplyError, match=why):
        get(server(reply).port)


def test_silence_is_no_answer_in_the_time_that_was_given(server):
    with pytest.raises(NoReplyError, match=r"no answer in 0\.05 s"):
        get(server(OK + b"content-length: 5\r\n\r\nhel", hold=True).port, timeout_s=0.05)


class Trickle:
    """A connection over which a piece comes each second, on a clock of its own. `connecting_s`,
    `handshake_s`, `sending_s`: how long each of them takes.
    """

    def __init__(self, *pieces):
        self.pieces = [*pieces]
        self.now = self.connecting_s = self.handshake_s = self.sending_s = 0.0
        self._within_s = 0.0

    def monotonic(self):
        return self.now

    def settimeout(self, seconds):
        assert seconds > 0
        self._within_s = seconds

    def connected(self, *_words):
        self.now += self.connecting_s
        return self

    def wrap_socket(self, connection, **_more):
        """It is also what stands for `ssl.SSLContext`."""
        self._takes(self.handshake_s)
        return connection

    def sendall(self, _data):
        self._takes(self.sending_s)

    def _takes(self, seconds):
        self.now += min(seconds, self._within_s)
        if seconds > self._within_s:
            raise TimeoutError

    def recv(self, _most):
        self.now += 1.0
        return self.pieces.pop(0)

    def close(self):
        """There is no connection."""


def letters(text):
    return [bytes([byte]) for byte in text]


@pytest.fixture
def trickle(monkeypatch):
    def made(*pieces):
        one = Trickle(*pieces)
        monkeypatch.setattr(socket_transport, "time", one)
        monkeypatch.setattr(socket_transport, "connected", one.connected)
        monkeypatch.setattr(Http, "_context", one)
        return one

    return made


@pytest.mark.parametrize(
    "pieces",
    [
        letters(OK + b"content-length: 5\r\n\r\nhello"),
        [OK + b"content-length: 50\r\n\r\n", *letters(b"h" * 50)],
        [OK + b"\r\n", *letters(b"h" * 50)],
        [OK + b"transfer-encoding: chunked\r\n\r\n", *letters(b"5\r\nhello\r\n0\r\n\r\n")],
    ],
    ids=["head", "body", "to the end", "chunks"],
)
def test_a_reply_that_trickles_in_is_no_answer_in_the_time_that_was_given(trickle, pieces):
    clock = trickle(*pieces)
    with pytest.raises(NoReplyError, match=r"^no answer in 7 s$"):
        get(1, timeout_s=7.0)
    assert 7.0 == clock.now


def post(scheme="http"):
    return Http(request_timeout_s=7.0).send("POST", f"{scheme}://127.0.0.1:1/v1/trigger/heartbeat", body=b"{}")


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_change_whose_reply_trickles_in_may_have_been_carried_out(trickle, scheme):
    clock = trickle(OK + b"content-length: 50\r\n\r\n", *letters(b"h" * 50))
    with pytest.raises(CtlError, match="was sent, but there was no reply: no answer in 7 s") as lost:
        post(scheme)
    assert ("reply_lost", True, 7.0) == (lost.value.code, lost.value.outcome_unknown, clock.now)


@pytest.mark.parametrize("part", ["connecting_s", "handshake_s", "sending_s"])
def test_what_comes_before_the_reply_is_part_of_the_time_of_a_request(trickle, part):
    clock = trickle(*letters(OK + b"content-length: 50\r\n\r\n"))
    setattr(clock, part, 3.0)
    with pytest.raises(CtlError, match="no answer in 7 s"):
        post("https")
    assert 7.0 == clock.now


def test_a_change_without_a_connection_in_time_was_not_sent(trickle):
    clock = trickle()
    clock.connecting_s = clock.handshake_s = 4.0
    with pytest.raises(CtlError, match="no connection in 7 s") as lost:
        post("https")
    assert ("unreachable", 7.0) == (lost.value.code, clock.now)


def test_a_body_that_is_taken_slowly_is_given_up_in_time(trickle):
    clock = trickle()
    clock.sending_s = 100.0
    with pytest.raises(CtlError) as lost:
        post()
    assert ("reply_lost", 7.0) == (lost.value.code, clock.now)


def test_a_reply_that_is_there_in_time_is_whole(trickle):
    trickle(OK + b"content-length: 50\r\n\r\n", b"h" * 25, b"h" * 25)
    assert b"h" * 50 == post().body


def test_a_stream_may_last_and_be_silent_for_so_long(trickle):
    trickle(OK + b"\r\n", *letters(b"hello"), b"")
    answer = socket_transport.ask("http://127.0.0.1:1/", {}, connect_timeout_s=20, timeout_s=1.5, is_stream=True)
    assert b"hello" == b"".join(answer.body())


def test_no_listener_is_connection_refused():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    with pytest.raises(NotSentError, match="connection refused"):
        get(port)


@pytest.mark.parametrize(
    ("url", "headers"),
    [
        ("http://127.0.0.1:1/a b", {}),
        ("http://127.0.0.1:1/\r\nx: y", {}),
        ("http://user@127.0.0.1:1/", {}),
        ("ftp://127.0.0.1/", {}),
        ("http://127.0.0.1:1/", {"authorization": "Bearer a\r\nx: y"}),
        ("http://127.0.0.1:99999/", {}),
        ("http://h\u00f6st:1/", {}),
    ],
)
def test_what_cannot_be_asked_is_not_sent(url, headers):
    with pytest.raises(NotSentError):
        socket_transport.ask(url, headers, connect_timeout_s=1, timeout_s=1)


# -- names -----------------------------------------------------------------------------------------


class Silence:
    """A clock that only connecting makes go on, and a network in which no address answers."""

    def __init__(self):
        self.now = 0.0
        self.tried = []

    def monotonic(self):
        return self.now

    def connect(self, address, timeout, *_, **__):
        self.tried.append(address[0])
        self.now += timeout
        raise TimeoutError


def named(*addresses):
    """Return a resolver that knows these addresses for every name."""
    return lambda _, port, *__: [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port)) for address in addresses]


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_all_addresses_of_a_name_share_the_time_of_one_request(monkeypatch, method):
    silence = Silence()
    monkeypatch.setattr(socket_transport, "time", silence)
    monkeypatch.setattr(socket, "getaddrinfo", named("127.0.0.1", "127.0.0.2", "127.0.0.3"))
    monkeypatch.setattr(socket, "create_connection", silence.connect)
    with pytest.raises(CtlError, match="no connection in 1 s"):
        Http(request_timeout_s=1.0).send(method, "http://node-1:9101/livez")
    assert (3, 1.0) == (len(silence.tried), pytest.approx(silence.now))


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_slow_resolver_is_not_awaited_for_longer_than_a_request(monkeypatch, method):
    over = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: over.wait(30) and [])
    with pytest.raises(CtlError, match=r"no connection in 0\.05 s"):
        Http(request_timeout_s=0.05).send(method, "http://node-1:9101/livez")
    assert not over.is_set()
    over.set()


def test_the_second_address_of_a_name_is_reached(server, monkeypatch):
    one = server(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
    monkeypatch.setattr(socket, "getaddrinfo", named("127.0.0.2", "127.0.0.1"))
    answer = socket_transport.ask(f"http://node-1:{one.port}/", {}, connect_timeout_s=20, timeout_s=20)
    answer.close()
    assert 200 == answer.status
