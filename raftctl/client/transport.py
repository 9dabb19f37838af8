"""Sends HTTP requests with httpx over pooled connections, with a time limit on each request as a whole.

httpx limits each wait, not the request. So a request runs on a thread, which the caller abandons at
the deadline. The wait for the first look-up of a name does not count, so that a slow name server is not
blamed on a node. httpx is used below its `Client`: a token must reach the intended host only, so there
are no redirects, cookies or credentials from `.netrc`.
"""

from __future__ import annotations

import contextlib
import math
import socket
import ssl
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from raft_engine.common.net.lookups import SlowLookupError, wait_for_first_lookup, why_unresolved
from raftctl.client.http_types import REPLY_BYTES_MAX, Reply
from raftctl.client.proxy import proxy_for
from raftctl.config.endpoint_url import host_and_port

if TYPE_CHECKING:
    import httpx

T = TypeVar("T")

_KEEP_S: Final = 5.0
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
    """The request for a stream was answered with a status other than 200, by `node` if the reply names one."""

    def __init__(self, status: int, node: str | None = None) -> None:
        super().__init__(f"status {status}")
        self.status = status
        self.node = node


def load_httpx() -> None:
    """Import httpx. That takes a tenth of a second, so call it before any timeout starts."""
    sys.modules.setdefault("httpx._main", None)  # type: ignore[arg-type]  # its own command line loads Rich, Click and Pygments
    import raftctl.client.connector  # noqa: F401, PLC0415 (imports httpx and httpcore)


def in_background(work: Callable[[], object]) -> None:
    """Run `work` on a thread that does not keep the program from ending."""
    threading.Thread(target=work, daemon=True).start()


class Transport:
    """A pool of connections. Thread-safe.

    Raises:
        NotSentError: A request certainly did not arrive.
        NoReplyError: A request may have arrived, but there was no complete reply.
    """

    def __init__(self, *, direct: bool = False) -> None:
        self.direct = direct
        """Whether `HTTPS_PROXY` is ignored."""
        self._pools: dict[tuple[ssl.SSLContext | None, str | None], httpx.HTTPTransport] = {}
        self._lock = threading.Lock()
        # Close the connections when this object is garbage-collected, but not when the program exits.
        weakref.finalize(self, _close_all, self._pools).atexit = False

    def close(self) -> None:
        """Close the pooled connections."""
        _close_all(self._pools)

    def send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes,
        *,
        connect_timeout_s: float,
        timeout_s: float,
        tls: ssl.SSLContext | None,
        most_s: float = math.inf,
        lookup_s: float = math.inf,
    ) -> Reply:
        """Return the reply, whatever its status.

        `timeout_s` covers everything up to the last byte of the reply. It grows by the `transfer_s` of the
        body, and of the reply as far as it has arrived, but not beyond `most_s`. Up to `lookup_s` of the
        wait for the first look-up of a name count only towards `most_s`.
        """
        initial_timeout_s = min(timeout_s + transfer_s(len(body)), most_s)
        lookup_s = min(lookup_s, most_s - initial_timeout_s)
        exchange: _Exchange[Reply] = _Exchange(self, url, tls, connect_timeout_s, initial_timeout_s, lookup_s)

        def work() -> Reply:
            with contextlib.closing(exchange.request(method, headers, body)) as response:
                received = bytearray()
                for piece in response.iter_raw():
                    received += piece
                    exchange.timeout_s = min(initial_timeout_s + transfer_s(len(received)), most_s - exchange.stopped_s())
                    check_size(len(received))
                    if exchange.is_abandoned:
                        raise NoReplyError("abandoned")  # ends this thread, for which no caller waits
            return Reply(response.status_code, dict(response.headers), bytes(received))

        return exchange.run(work)

    def stream(
        self, url: str, headers: Mapping[str, str], *, connect_timeout_s: float, silent_s: float, tls: ssl.SSLContext | None
    ) -> Iterator[bytes]:
        """Yield the body of a GET as it arrives, until nothing has arrived for `silent_s`."""
        exchange: _Exchange[httpx.Response] = _Exchange(self, url, tls, connect_timeout_s, silent_s)
        response = exchange.run(lambda: exchange.request("GET", headers, b""))
        with contextlib.closing(response), exchange.translating():
            if response.status_code != 200:
                raise StatusError(response.status_code, response.headers.get("x-raft-node"))
            yield from response.iter_raw()

    def certificate_of(self, url: str, tls: ssl.SSLContext, timeout_s: float) -> bytes:
        """Return the certificate that a server presents in the handshake. No request is sent."""
        exchange: _Exchange[httpx.Response] = _Exchange(self, url, tls, timeout_s, timeout_s, only_handshake=True)
        try:
            exchange.run(lambda: exchange.request("GET", {}, b""))
        except NotSentError:  # this is also how `only_handshake` ends the request after a successful handshake
            if not exchange.certificate:
                raise
        return exchange.certificate

    def pool(self, tls: ssl.SSLContext | None, proxy: str | None) -> httpx.HTTPTransport:
        """Return the connections of this TLS context and proxy."""
        load_httpx()
        from raftctl.client.connector import new_pool  # noqa: PLC0415

        with self._lock:
            if (tls, proxy) not in self._pools:
                self._pools[tls, proxy] = new_pool(tls, proxy, _KEEP_S)
            return self._pools[tls, proxy]


def _close_all(pools: Mapping[Any, httpx.HTTPTransport]) -> None:
    for pool in list(pools.values()):
        pool.close()


class Stages:
    """Follows one request through the stages of httpx, to tell whether a request that failed may have arrived."""

    def __init__(self, url: str, connect_timeout_s: float, timeout_s: float, *, may_use_proxy: bool) -> None:
        address = host_and_port(url)
        if address is None:
            raise NotSentError("not the URL of an endpoint")
        self.url = url
        self.timeout_s = timeout_s
        self.connect_timeout_s = min(connect_timeout_s, timeout_s)
        self._host, port = address
        self.proxy = proxy_for(self._host, port) if may_use_proxy else None
        self._began_connecting = False
        """Whether this request began to open a new connection, instead of using one from the pool."""
        self._dialed_host = ""
        """The host to which the new connection is opened, which may be the proxy."""
        self._began_sending = False

    def prepared(
        self, method: str, headers: Mapping[str, str], body: bytes, trace: Callable[[str, dict[str, Any]], object]
    ) -> httpx.Request:
        """Return the request. httpx calls `trace` at each stage, which must lead to the method of that name."""
        import httpx  # noqa: PLC0415

        for name, value in headers.items():
            if not (value.isascii() and value.isprintable()):  # httpx's own error would show the value, perhaps a token
                raise NotSentError(f"the value of {name} is not allowed in a header")
        timeout = httpx.Timeout(self.timeout_s, connect=self.connect_timeout_s).as_dict()
        fields = {name: value.strip() for name, value in headers.items()} | {"accept-encoding": "identity"}
        return httpx.Request(method, self.url, headers=fields, content=body, extensions={"timeout": timeout, "trace": trace})

    def trace(self, event: str, info: dict[str, Any]) -> None:
        """Handle an event of httpx on the request's thread. Raising here stops the request before it is sent."""
        if event.endswith("connect_tcp.started"):
            self._began_connecting = True
            self._dialed_host = info["host"]
        elif event.endswith("send_request_headers.started"):
            is_for_proxy = info["request"].method == b"CONNECT"
            if is_for_proxy:
                _bracket_ipv6(info["request"])
            else:
                self._begin_sending()

    def _begin_sending(self) -> None:
        self._began_sending = True

    @contextlib.contextmanager
    def translating(self) -> Iterator[None]:
        """Turn the errors of httpx into NotSentError and NoReplyError."""
        import httpx  # noqa: PLC0415

        try:
            yield
        except (httpx.HTTPError, httpx.InvalidURL, UnicodeError) as error:  # UnicodeError: no host can have the name
            raise self._translated(error) from error

    def _translated(self, error: Exception) -> NotSentError | NoReplyError:
        import httpx  # noqa: PLC0415

        if isinstance(error, httpx.ProxyError) and str(error).startswith("407"):  # httpx has the status only as text
            return ProxyRefusedError(f"the proxy of HTTPS_PROXY requires a login ({error})")
        is_invalid_url = not isinstance(error, httpx.HTTPError)
        could_not_connect = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout)
        failed_before_sending = self._began_connecting and not self._began_sending
        is_timeout = isinstance(error, httpx.TimeoutException)
        if is_invalid_url or could_not_connect or failed_before_sending:
            return self._connect_timed_out() if is_timeout else self._not_sent(error)
        return NoReplyError(no_answer(self.timeout_s) if is_timeout else self._reason(error))

    def _connect_timed_out(self) -> NotSentError:
        if (error := why_unresolved(self._dialed_host)) is not None:
            return self._not_sent(error)
        return ConnectTimeoutError(f"no connection in {_seconds(self.connect_timeout_s)} s{self._proxy_remark()}")

    def _not_sent(self, error: Exception) -> NotSentError:
        cause = cause_of(error)
        if isinstance(cause, SlowLookupError):
            return SlowNameError(f"{cause}{self._proxy_remark()}")
        if isinstance(cause, socket.gaierror) and self.proxy is None:  # with a proxy, the unknown name is the proxy's
            return UnknownHostError(f"unknown host {self._host} ({cause.strerror})")
        return NotSentError(self._reason(error) + self._proxy_remark())

    def _proxy_remark(self) -> str:
        return "" if self.proxy is None else " (through the proxy of HTTPS_PROXY; see also NO_PROXY)"

    def _reason(self, error: Exception) -> str:
        cause = cause_of(error)
        system_text = cause.strerror if cause is not None else None
        text = system_text or str(error)[:200].rstrip(".") or type(error).__name__
        return "connection refused" if "connection refused" in text.lower() else text


@dataclass
class _Exchange(Stages, Generic[T]):
    """One request, shared by the caller's thread and a worker thread. `T` is the result of the worker.

    The caller waits in `run`, while the worker makes the `request`. httpx calls `trace` on the worker at each stage,
    which shows whether sending has begun. The caller gives up at one of two times:

    - After `connect_timeout_s`, if sending has not begun. This is a `NotSentError`.
    - After `timeout_s`. This is a `NoReplyError`.

    A thread cannot be killed, so the worker could still send a request that was reported as not sent. `_lock` prevents
    that: either the worker sets `_began_sending` first, or the caller sets `is_abandoned` first and the worker stops.
    """

    transport: Transport
    """Keeps the transport alive, because a transport closes its connections when it is garbage-collected."""
    url: str
    tls: ssl.SSLContext | None
    connect_timeout_s: float
    timeout_s: float
    """The limit of the whole request. The worker extends it while a large reply arrives."""
    lookup_s: float = math.inf
    """For how long the clock may stop while the worker waits for the first look-up of a name."""
    only_handshake: bool = False
    """Whether to stop before the request is sent, because only the server's `certificate` is wanted."""

    def __post_init__(self) -> None:
        super().__init__(
            self.url,
            self.connect_timeout_s,
            self.timeout_s,
            may_use_proxy=self.tls is not None and not self.transport.direct,
        )
        self._pool = self.transport.pool(self.tls, self.proxy)
        self._lock = threading.Lock()
        self._stopped = (0.0, 0.0)
        """From when until when the clock of this request stands still. The end is infinite while it does."""
        self.is_abandoned = False
        self.certificate = b""

    def run(self, work: Callable[[], T]) -> T:
        """Return the result of `work`, which runs on a thread, or abandon it at the deadline."""
        future: Future[T] = Future()

        def run_worker() -> None:
            try:
                with self.translating():
                    future.set_result(work())
            except BaseException as error:  # noqa: BLE001 (raised in the caller)
                future.set_exception(error)

        begun = time.monotonic()
        try:
            in_background(run_worker)
            left_s = self.connect_timeout_s
            while left_s > 0:
                with contextlib.suppress(TimeoutError):
                    return future.result(left_s)
                left_s = begun + self.stopped_s() + self.connect_timeout_s - time.monotonic()
            self._abandon_if_still_connecting()
            return self._await_reply(future, begun + self.stopped_s())
        finally:
            self.is_abandoned = True  # a worker that still runs must stop, also after Ctrl-C

    def stopped_s(self) -> float:
        """Return for how long the clock of this request has stood still."""
        since, until = self._stopped
        return min(until, time.monotonic()) - since

    def _wait_for_lookup(self) -> None:
        """On the worker's thread, stop the clock until the first look-up of the host has ended."""
        since = time.monotonic()
        self._stopped = (since, math.inf)
        try:
            wait_for_first_lookup(self._dialed_host, self.lookup_s)
        finally:
            self._stopped = (since, time.monotonic())

    def _abandon_if_still_connecting(self) -> None:
        """On the caller's thread, give up the request unless `_begin_sending` came first."""
        with self._lock:
            if not self._began_sending:
                self.is_abandoned = True
                raise self._connect_timed_out()

    def _begin_sending(self) -> None:
        """On the worker's thread, let the request go out unless the caller has given it up, or wants only a handshake."""
        with self._lock:
            if self.is_abandoned or self.only_handshake:
                raise NotSentError("abandoned")
            self._began_sending = True

    def _await_reply(self, future: Future[T], begun: float) -> T:
        """Wait until `timeout_s` after `begun`. This takes a loop, because `timeout_s` grows while a large body arrives."""
        while True:
            with contextlib.suppress(TimeoutError):
                return future.result(begun + self.timeout_s - time.monotonic())
            if time.monotonic() >= begun + self.timeout_s:
                raise NoReplyError(no_answer(self.timeout_s))

    def request(self, method: str, headers: Mapping[str, str], body: bytes) -> httpx.Response:
        """Send the request, and return the reply once its headers have arrived."""
        import httpx  # noqa: PLC0415

        request = self.prepared(method, headers, body, self.trace)
        try:
            response = self._pool.handle_request(request)
        except (httpx.NetworkError, httpx.RemoteProtocolError):
            # The server may have closed a kept connection just now. A GET can safely be repeated (RFC 9112, 9.3.1).
            has_reused_connection = self._began_sending and not self._began_connecting
            if method != "GET" or not has_reused_connection:
                raise
            response = self._pool.handle_request(request)
        try:
            check_coding(response)
        except NoReplyError:
            response.close()
            raise
        return response

    def trace(self, event: str, info: dict[str, Any]) -> None:
        super().trace(event, info)
        if event.endswith("connect_tcp.started"):
            self._wait_for_lookup()
        elif event.endswith("start_tls.complete"):
            connection = info["return_value"].get_extra_info("socket")
            # Without close_notify, anyone on the network path could truncate a reply.
            connection.suppress_ragged_eofs = False
            self.certificate = info["return_value"].get_extra_info("ssl_object").getpeercert(True)


def check_coding(response: httpx.Response) -> None:
    """Refuse a compressed reply, whose size no limit would cover."""
    coding = response.headers.get("content-encoding", "identity")
    if coding.lower() != "identity":
        raise NoReplyError(f"the reply is encoded with {coding}, which was not asked for")


def check_size(size_bytes: int) -> None:
    if size_bytes > REPLY_BYTES_MAX:
        raise NoReplyError(f"the reply is longer than {REPLY_BYTES_MAX} bytes")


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
