"""One HTTP request of a command or of the client for keys: its time limit, and why it has failed.

The commands send it through httpx, and the client for keys through the pools of `raft_engine.common.net`.

httpx limits each wait, but not a whole request, and its pool cannot drop the connections to one endpoint. So each
connection is a pool of its own, with a network backend that gives each wait only the time that the request has left.
httpx is used below its `Client`: a token must reach the intended host only, so there are no redirects, cookies or
credentials from `.netrc`.
"""

from __future__ import annotations

import contextlib
import math
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

lazy import httpx

from raft_engine.common.net import exchange
from raft_engine.common.net.lookups import SlowLookupError, wait_for_first_lookup, why_unresolved
from raftctl.client.http_types import REPLY_BYTES_MAX, Reply
from raftctl.client.proxy import proxy_for
from raftctl.config.endpoint_url import host_and_port

KEEP_S: Final = 5.0
"""How long an idle connection is kept. Nodes and proxies keep idle connections much longer."""
BYTES_PER_S_MIN: Final = 64 * 1024
"""The lowest rate at which a body of any size arrives in time."""


def transfer_s(size_bytes: int) -> int:
    """Return the additional time that a body gets, so that a narrow link causes no timeout."""
    return size_bytes // BYTES_PER_S_MIN


class NotSentError(Exception):
    """The request certainly did not arrive; the text says why."""


class UnknownHostError(NotSentError):
    """The name of the host cannot be resolved."""


class ConnectTimeoutError(NotSentError):
    """No connection was made in time."""


class SlowNameError(ConnectTimeoutError):
    """No connection was made, because the look-up of the host's name has not ended in time."""


class ProxyRefusedError(NotSentError):
    """The proxy wants a login before it opens a tunnel."""


class NoReplyError(Exception):
    """The request may have arrived, but there was no complete reply; the text says why."""


class StatusError(NoReplyError):
    """The request for a stream got a `reply` with a status other than 200."""

    def __init__(self, reply: Reply) -> None:
        super().__init__(f"status {reply.status}")
        self.reply = reply


def load_httpx() -> None:
    """Import httpx. That takes a tenth of a second, so call it before any timeout starts."""
    sys.modules.setdefault("httpx._main", None)  # type: ignore[arg-type]  # its own command line loads Rich, Click and Pygments
    import httpcore  # noqa: F401, PLC0415
    import httpx  # noqa: F401, PLC0415


def in_background(work: Callable[[], object]) -> None:
    """Run `work` on a thread that does not keep the program from ending."""
    threading.Thread(target=work, daemon=True).start()


@dataclass(slots=True, repr=False)  # the headers hold the token
class Attempt:
    """One HTTP request to one endpoint. Its URL is `endpoint` followed by `path`.

    Attributes:
        timeout_s: The time until the end of the reply. Large bodies add to it.
        connect_s: The part of that time for opening a connection.
        most_s: The limit that holds even with large bodies.
        lookup_s: How long the first look-up of a name may take before the times other than `most_s` begin. A slow name
            server is then not blamed on the node.
        is_direct: Whether `HTTPS_PROXY` is ignored.
    """

    method: str
    endpoint: str
    path: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    tls: ssl.SSLContext | None = None
    timeout_s: float = field(kw_only=True)
    connect_s: float = math.inf
    most_s: float = math.inf
    lookup_s: float = math.inf
    is_direct: bool = False


class Route(NamedTuple):
    """What requests must have in common to share a connection. A renewed certificate makes a new route."""

    address: tuple[str, int]
    tls: ssl.SSLContext | None
    proxy: str | None


class Exchange(exchange.Exchange):
    """An attempt whose time limit covers the whole reply. A pool records its progress, and so does `trace` for httpx.

    Args:
        only_handshake: Whether to stop before the request is sent, because only the server's `certificate` is wanted.
    """

    def __init__(self, attempt: Attempt, *, only_handshake: bool = False) -> None:
        address = host_and_port(attempt.endpoint)
        if address is None:
            raise NotSentError("not the URL of an endpoint")
        timeout_s = min(attempt.timeout_s + transfer_s(len(attempt.body)), attempt.most_s)
        headers = {name: value.strip(" ") for name, value in attempt.headers.items()} | {"accept-encoding": "identity"}
        connect_s = min(attempt.connect_s, timeout_s)
        super().__init__(attempt.method, attempt.endpoint, attempt.path, headers, attempt.body, connect_s, timeout_s)
        self.route = Route(address, attempt.tls, proxy_for(*address) if attempt.tls and not attempt.is_direct else None)
        self.certificate = b""
        self.begun = time.monotonic()
        self._only_handshake = only_handshake
        self._initial_s = timeout_s
        self._most_s = attempt.most_s
        self._lookup_s = attempt.lookup_s

    @property
    def may_repeat(self) -> bool:
        """Whether a broken request is a GET on a kept connection, which the server may have closed (RFC 9112, 9.3.1)."""
        return self.method == "GET" and self.began_sending and not self.dialed_host and not self.is_abandoned

    def left_s(self) -> float:
        left_s = self.begun + (self.reply_s if self.began_sending else self.connect_s) - time.monotonic()
        if left_s <= 0 or self.is_abandoned:
            raise TimeoutError("timed out")
        return left_s

    def wait_for_first_lookup(self) -> None:
        since = time.monotonic()
        wait_for_first_lookup(self.dialed_host, min(self._lookup_s, self._most_s - self._initial_s))
        waited_s = time.monotonic() - since
        self.begun += waited_s
        self._most_s -= waited_s

    def receive(self, piece: bytes) -> None:
        self.received += piece
        if len(self.received) > REPLY_BYTES_MAX:
            raise NoReplyError(f"the reply is longer than {REPLY_BYTES_MAX} bytes")
        self.reply_s = min(self._initial_s + transfer_s(len(self.received)), self._most_s)

    def reply(self, status: int, headers: Mapping[str, str]) -> Reply:
        """Return the reply with this head, once its body has been received.

        Raises:
            NoReplyError: The body may be incomplete, or is compressed.
        """
        if self.may_be_cut:
            raise NoReplyError("the connection was closed, perhaps before the end of the reply")
        check_coding(headers)
        return Reply(status, headers, bytes(self.received))

    def build_request(self, trace: Callable[[str, dict[str, Any]], object]) -> httpx.Request:
        """Return the request. httpx calls `trace` at each stage, which must lead to the method of that name."""
        self.check_text()
        extensions = {"timeout": httpx.Timeout(self.reply_s, connect=self.connect_s).as_dict(), "trace": trace}
        return httpx.Request(
            self.method, self.url + self.target, headers=self.headers, content=self.body, extensions=extensions
        )

    def trace(self, event: str, info: dict[str, Any]) -> None:
        """Handle an event of httpx. Raising here stops the request before it is sent."""
        if event.endswith("connect_tcp.started"):
            self.dialed_host = info["host"]
        elif event.endswith("start_tls.complete") and self._only_handshake:
            self.certificate = info["return_value"].get_extra_info("ssl_object").getpeercert(True)
        elif event.endswith("send_request_headers.started"):
            if info["request"].method == b"CONNECT":  # for the proxy
                _bracket_ipv6(info["request"])
            elif self._only_handshake:
                raise NotSentError("only the handshake was wanted")
            elif time.monotonic() >= self.begun + self.connect_s:
                raise self._connect_timed_out()
            else:
                self.began_sending = True

    @contextlib.contextmanager
    def translating(self) -> Iterator[None]:
        """Turn the errors of httpx into NotSentError and NoReplyError."""
        try:
            yield
        except (httpx.HTTPError, httpx.InvalidURL, UnicodeError) as error:  # UnicodeError: no host can have the name
            raise self._translated(error) from error

    def _translated(self, error: Exception) -> NotSentError | NoReplyError:
        is_invalid_url = not isinstance(error, httpx.HTTPError)
        could_not_connect = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
        failed_before_sending = bool(self.dialed_host) and not self.began_sending
        may_have_arrived = not (is_invalid_url or could_not_connect or failed_before_sending)
        return self._explain(error, may_have_arrived=may_have_arrived, is_timeout=isinstance(error, httpx.TimeoutException))

    def failure(self, error: Exception) -> NotSentError | NoReplyError:
        return self._explain(error, may_have_arrived=self.began_sending, is_timeout=isinstance(error, TimeoutError))

    def _explain(self, error: Exception, *, may_have_arrived: bool, is_timeout: bool) -> NotSentError | NoReplyError:
        if may_have_arrived:
            return NoReplyError(no_answer(self.reply_s) if is_timeout else self._reason(error))
        if self.route.proxy is not None and str(error).startswith("407 "):  # httpx has the status only as text
            return ProxyRefusedError(f"the proxy of HTTPS_PROXY requires a login ({error})")
        return self._connect_timed_out() if is_timeout else self._not_sent(error)

    def _connect_timed_out(self) -> NotSentError:
        if (error := why_unresolved(self.dialed_host)) is not None:
            return self._not_sent(error)
        return ConnectTimeoutError(f"no connection in {_seconds(self.connect_s)} s{self._proxy_remark()}")

    def _not_sent(self, error: Exception) -> NotSentError:
        cause = cause_of(error)
        if isinstance(cause, SlowLookupError):
            return SlowNameError(f"{cause}{self._proxy_remark()}")
        if isinstance(cause, socket.gaierror) and self.route.proxy is None:  # with a proxy, the unknown name is the proxy's
            return UnknownHostError(f"unknown host {self.route.address[0]} ({cause.strerror})")
        return NotSentError(self._reason(error) + self._proxy_remark())

    def _proxy_remark(self) -> str:
        return "" if self.route.proxy is None else " (through the proxy of HTTPS_PROXY; see also NO_PROXY)"

    def _reason(self, error: Exception) -> str:
        cause = cause_of(error)
        system_text = cause.strerror if cause is not None else None
        text = system_text or str(error)[:200].rstrip(".") or type(error).__name__
        return (
            "connection refused"
            if isinstance(cause, ConnectionRefusedError) or "connection refused" in text.lower()
            else text
        )


def check_coding(headers: Mapping[str, str]) -> None:
    """Refuse a compressed reply, whose size no limit would cover."""
    transfer = headers.get("transfer-encoding", "chunked")
    coding = headers.get("content-encoding", "identity") if transfer.lower() == "chunked" else transfer
    if coding.lower() != "identity":
        raise NoReplyError(f"the reply is encoded with {coding}, which was not asked for")


def _bracket_ipv6(connect: Any) -> None:
    """Correct a request for a tunnel: httpcore leaves out the brackets of an IPv6 address (RFC 9110, 9.3.6)."""
    host, _, port = connect.url.target.rpartition(b":")
    if b":" in host and not host.startswith(b"["):
        target = b"[%b]:%b" % (host, port)
        connect.url.target = target
        connect.headers = [(name, target if name.lower() == b"host" else value) for name, value in connect.headers]


def cause_of(error: BaseException | None) -> OSError | None:
    """Return the error of the socket or of TLS behind an error."""
    seen = set()  # a chain may have a cycle
    while error is not None and error not in seen:
        if isinstance(error, OSError):
            return error
        seen.add(error)
        error = error.__cause__ or error.__context__
    return None


def no_answer(timeout_s: float) -> str:
    return f"no answer in {_seconds(timeout_s)} s"


def _seconds(seconds: float) -> str:
    """Format seconds to three significant digits."""
    rounded = float(f"{seconds:.3g}")
    return f"{rounded:g}"  # the second format avoids an exponent, as in 1.2e+03
