"""How a client of `connect` reaches the management endpoints of a cluster.

This module keeps the connections and credentials, chooses a member, and turns the member's refusals
into exceptions.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl
import threading
import time
import weakref
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from raft_engine import __version__
from raft_engine.api.call_style import BLOCKING, Style
from raft_engine.common.file_stamp import stamp_of
from raft_engine.common.forks import PerProcess
from raft_engine.common.text import UnreadableTextError, read_text
from raft_engine.common.tls import TlsFileError, client_context, explain, read_credentials
from raft_engine.errors import (
    AccessDenied,
    ConfigError,
    ForwardToLeader,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    Rejected,
    SessionExpired,
    TransportError,
)
from raft_engine.management.access import is_loopback
from raft_engine.recipes.batches import Batches, SenderInterruptedError
from raft_engine.recipes.calls import PLAIN_VERSION, NoSuchCall, NotYetSupported
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.reply import Reply

if TYPE_CHECKING:
    import httpx

CALLS_MAX: Final = 16
"""The most calls that one event loop sends at a time. With more, httpx's pool gets slower."""
CONNECT_S: Final = 2.0
REPLY_S: Final = 0.5
"""How long to wait for a member's reply after the member's own time limit has passed."""
KEEP_ALIVE_S: Final = 50.0
"""How long an idle connection is kept. Members and common proxies keep idle connections for longer."""
CLOSE_AFTER_S: Final = 5.0
PLAIN_S: Final = 1.0
"""After a member has refused the exact form of a call, that member gets only the plain form for
this long.
"""
BATCHED_BYTES_MAX: Final = 8 * 1024
"""A larger call gets a request of its own, so that a full batch stays below the 1 MiB that nginx allows."""
ALONE_S: Final = 10.0
"""After a member or its proxy has refused a batch, calls to that member are not batched for this long."""
_ANSWERS: Final[Mapping[str, type[RaftError]]] = {
    "rejected": Rejected,
    "too_large": Rejected,
    "not_yet_supported": NotYetSupported,
    "unknown_call": NoSuchCall,
    "session_expired": SessionExpired,
}
"""The refusals that every member would give, so that trying another member is pointless."""
_NOT_DONE: Final = frozenset({"not_leader", "no_leader", "no_quorum", "raft_stopped", "blank", "recovering"})
_BUSY: Final = frozenset({"overloaded", "too_many_connections", "request_timeout"})


class _Problem(msgspec.Struct):
    code: str = ""
    detail: str = ""
    hint: str | None = None


class _Response(NamedTuple):
    """What a member or a proxy has answered to one call. `cluster` is None unless a member has answered."""

    status: int
    content: bytes = b""
    cluster: str | None = None


class _BatchItem(msgspec.Struct):
    result: msgspec.Raw = msgspec.Raw()
    problem: msgspec.Raw = msgspec.Raw()
    status: int = 200


class _BatchReply(msgspec.Struct):
    replies: list[_BatchItem]


_decode_reply: Final = msgspec.json.Decoder(Reply).decode
_decode_batch: Final = msgspec.json.Decoder(_BatchReply).decode


class Access(msgspec.Struct, frozen=True):
    """The credentials that were passed to `connect`."""

    token: str | None
    token_file: Path | None
    ca_file: Path | None
    cert_file: Path | None
    key_file: Path | None

    @classmethod
    def of(cls, token: str | None, *files: str | Path | None) -> Access:
        """Return the credentials with absolute paths. `files` are in the order of the fields."""
        return cls(token, *(None if path is None else Path(path).expanduser().absolute() for path in files))

    def __repr__(self) -> str:
        return "Access(…)"

    def stamps(self) -> list[object]:
        return [stamp_of(path) for path in (self.token_file, self.ca_file, self.cert_file, self.key_file)]

    def headers(self) -> dict[str, str]:
        """Return the headers of every request.

        Raises:
            ConfigError: The token cannot be read, or is malformed.
        """
        headers = {"content-type": "application/json", "user-agent": f"raft-engine/{__version__}"}
        try:
            token = self.token if self.token_file is None else read_text(self.token_file)
        except (OSError, UnreadableTextError) as error:
            raise ConfigError(f"token_file cannot be read: {error}") from None
        if token is None:
            return headers
        token = token.strip()
        if not (token and token.isascii() and token.isprintable()) or " " in token:
            raise ConfigError(
                f"{self.token_file or 'token'} must hold one token, in the form that `raftctl token create` prints"
            )
        return headers | {"authorization": f"Bearer {token}"}

    def tls(self) -> ssl.SSLContext:
        """Return the client's TLS context.

        Raises:
            ConfigError: The certificate, key or CA file cannot be used.
        """
        try:
            return client_context(read_credentials(self.cert_file, self.key_file, self.ca_file))
        except TlsFileError as error:
            raise ConfigError(f"{error}; {error.hint}") from error


def checked_urls(endpoints: str | Sequence[str], *, has_secret: bool) -> list[str]:
    """Return the URLs of a list, or of a string with commas.

    Args:
        has_secret: Whether a token will be sent. Other machines must then be reached over TLS.

    Raises:
        ConfigError: There is no URL, or a URL is invalid or would expose the token.
    """
    written = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    urls = list(dict.fromkeys(url.strip().rstrip("/") for url in written if url.strip()))
    if not urls:
        raise ConfigError("endpoints is empty; name the management endpoints of the members")
    for url in urls:
        if "@" in url or "?" in url or "#" in url:
            raise ConfigError(
                "an endpoint must not contain a user, a query or a fragment; pass a token as token or token_file"
            )
        scheme, host = _scheme_and_host(url)
        if scheme not in {"http", "https"} or not host:
            raise ConfigError(f"the endpoint {url!r} is not a URL such as https://10.0.0.1:9101")
        if has_secret and scheme == "http" and not is_loopback(host):
            hint = "use https, or accept the risk with insecure_allow_plaintext=True"
            raise ConfigError(f"the token would be sent to {url} without encryption; {hint}")
    return urls


def _scheme_and_host(url: str) -> tuple[str, str | None]:
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.port != 0 and url.isprintable() and " " not in url:
            return parts.scheme, parts.hostname
    return "", None


class _Pools:
    """The connection pools of one process. They are replaced when the credential files change.

    The pools are httpx's transports. Its clients add cookies, redirects and a log line, which would
    make each request cost half as much again.
    """

    def __init__(self, access: Access, *, has_tls: bool) -> None:
        import httpx

        self.stamps = access.stamps()
        self.headers = access.headers()
        self._options: dict[str, Any] = {
            "verify": access.tls() if has_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
            "limits": httpx.Limits(max_keepalive_connections=2 * CALLS_MAX, keepalive_expiry=KEEP_ALIVE_S),
            "trust_env": False,
        }
        self._guard = threading.Lock()
        self._by_loop: dict[asyncio.AbstractEventLoop, tuple[httpx.AsyncHTTPTransport, object]] = {}
        self.blocking = httpx.HTTPTransport(**self._options)
        weakref.finalize(self, _close, self.blocking, self._by_loop, _HERE.get())

    async def awaited(self) -> httpx.AsyncHTTPTransport:
        """Return the pool of the running event loop. The pool is closed when that loop shuts down."""
        import httpx

        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            client = httpx.AsyncHTTPTransport(**self._options)
            closing = _close_with_loop(client)
            with self._guard:
                for ended in [known for known in self._by_loop if known.is_closed()]:
                    del self._by_loop[ended]
                self._by_loop[loop] = client, closing
            await anext(closing)
        return self._by_loop[loop][0]


_HERE: Final = PerProcess(object)


def _close(client: httpx.HTTPTransport, by_loop: Mapping[asyncio.AbstractEventLoop, object], process: object) -> None:
    """Close the pools of a client that is no longer used."""
    if process is not _HERE.get():  # in a forked child, a thread that is gone may hold a pool's lock
        return
    client.close()
    for loop, pool in by_loop.items():
        # Close the pool after a delay. A client is often dropped just before its loop stops, which
        # would cancel the closing. In that case the loop's own shutdown closes the pool.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(loop.call_later, CLOSE_AFTER_S, [pool].clear)


async def _close_with_loop(client: httpx.AsyncHTTPTransport) -> AsyncGenerator[None, None]:
    """Close `client` when this generator is dropped, or its event loop shuts down."""
    try:
        yield
    finally:
        await client.aclose()


class Endpoints:
    """Sends requests to the member that answered last. One object serves one process."""

    def __init__(self, urls: Sequence[str], access: Access, style: Style) -> None:
        import httpx

        self.last_failure = ""
        """Which member last failed to give a result, and how, without any claim about the outcome."""
        self._urls = urls
        self._access = access
        self._style = style
        self._at = 0
        self._cluster = ""
        """The id of the cluster that answered first. A session is valid only in that cluster."""
        self._pools: _Pools | None = None
        self._failed: dict[str, RaftError | None] = {}
        """The URLs that have failed since the last answer. The value is an error that a retry
        cannot cure, or None if the URL was unreachable.
        """
        self._plain_until: dict[tuple[str, str], float] = {}
        self._alone_until: dict[str, float] = {}
        self._batches: Batches[Mapping[str, Any], _Response | None] = Batches(style, (httpx.RequestError, ssl.SSLError))

    def __len__(self) -> int:
        return len(self._urls)

    def move_on(self) -> None:
        """Send the next request to another member."""
        self._at = (self._at + 1) % len(self._urls)

    def try_exact(self) -> None:
        """Send the next call in the exact form, even to a member that has just refused that form."""
        self._plain_until.clear()

    async def post(
        self,
        path: str,
        body: dict[str, object],
        limit_s: float,
        watch_s: float = 0,
        plain: Callable[[], bytes] | None = None,
        stay_until: float = 0,
    ) -> Reply:
        """Send a request to one member. After a failure, the next request goes to another member.

        Args:
            limit_s: How long the member may wait for a quorum.
            watch_s: How much longer the member may hold back its reply.
            plain: Returns the `data` of the body in the plain form, for a cluster that needs that
                form.
            stay_until: Until this moment on `time.monotonic`, the same member is asked again while
                it reports that the query is running.

        Raises:
            ForwardToLeader, Overloaded: The request was not carried out. Try again.
            OutcomeUnknown: The request may have been carried out. Try again.
            RaftError: Any other error is final.
        """
        pools = self._pools = self._pools or _Pools(
            self._access, has_tls=any(url[:5].lower() == "https" for url in self._urls)
        )
        at = self._at
        url = self._urls[at]
        self._failed.pop(url, None)
        try:
            response, limit_s = None, max(limit_s, 0.05)
            if plain is not None and time.monotonic() >= self._plain_until.get((url, path), 0):
                exact = body | {"version": PLAIN_VERSION + 1}
                response = await self._send(pools, url, path, exact, limit_s, watch_s)
                while _problem(response).code == "still_running" and (left_s := stay_until - time.monotonic()) > 0:
                    response = await self._send(pools, url, path, exact, min(limit_s, left_s), watch_s)
                if response.status == 400 and _problem(response).code == "malformed":
                    response, self._plain_until[url, path] = None, time.monotonic() + PLAIN_S
            if response is None:
                response = await self._send(pools, url, path, body | {"data": plain()} if plain else body, limit_s, watch_s)
            reply = self._reply(url, response)
        except (*_ANSWERS.values(),):
            self._failed = {}
            raise
        except RaftError as error:
            self._at = (at + 1) % len(self._urls)
            is_lasting = isinstance(error, AccessDenied | ConfigError | TransportError)
            if pools.stamps != self._access.stamps():  # a token or certificate was renewed
                self._pools, self._failed = None, {}
            elif is_lasting:
                self._failed[url] = error
            self._raise_if_refused()
            if is_lasting:
                raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, str(error))) from error
            raise
        self._failed, self.last_failure = {}, ""
        return reply

    def _raise_if_refused(self) -> None:
        """Raise the members' error if most members refuse this client and the others are unreachable."""
        failed = self._failed.copy()
        refusals = [error for error in failed.values() if error is not None]
        if len(failed) == len(self._urls) and 2 * len(refusals) > len(failed):
            self._failed = {}
            raise refusals[0] from None

    async def _send(
        self, pools: _Pools, url: str, path: str, body: Mapping[str, Any], limit_s: float, watch_s: float
    ) -> _Response:
        """Return the member's response to one call, which may share a request with other calls."""
        import httpx

        client = pools.blocking if self._style is BLOCKING else await pools.awaited()

        async def request(target: str, content: object) -> _Response:
            reply_s, connect_s = limit_s + watch_s + REPLY_S, min(limit_s + REPLY_S, CONNECT_S)
            sent = httpx.Request(
                "POST",
                _parsed(f"{url}{target}?wait={int(limit_s * 1000)}ms"),
                content=msgspec.json.encode(content),
                headers=pools.headers | {"x-raft-cluster": self._cluster} if self._cluster else pools.headers,
                extensions={"timeout": {"connect": connect_s, "read": reply_s, "write": reply_s, "pool": reply_s}},
            )
            return await _exchange(client, sent)

        async def request_all(bodies: list[Mapping[str, Any]]) -> Sequence[_Response | None]:
            if len(bodies) == 1:
                return [await request(path, bodies[0])]
            response = await request(f"{path}/batch", {"calls": bodies})
            if 400 <= response.status < 500:  # nothing was carried out; a member of 0.3.0 has no such path
                self._alone_until[url] = time.monotonic() + ALONE_S
                return [None] * len(bodies)
            return _responses_in(response, len(bodies))

        try:
            if watch_s or len(body["data"]) > BATCHED_BYTES_MAX or time.monotonic() < self._alone_until.get(url, 0):
                return await request(path, body)
            return await self._batches.exchange((client, url, path, limit_s), body, request_all) or await request(path, body)
        except (httpx.RequestError, ssl.SSLError, SenderInterruptedError) as error:
            if (refusal := _tls_refusal(error)) is not None:
                why = explain(refusal, url, host=urlsplit(url).hostname or "")
                hint = "ca_file must name the cluster's CA, and cert_file and key_file must name this client's certificate and key"
                raise TransportError(f"{why.detail}; {why.hint if why.reason == 'plaintext' else hint}") from error
            cause = str(error) or type(error).__name__
            self.last_failure = f"{url} did not reply: {cause}"
            if isinstance(error, httpx.ConnectError | httpx.ConnectTimeout):
                self._failed[url] = None
                detail = f"no member accepted the call in time, and the last member tried ({url}) cannot be reached: {cause}"
                raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail)) from error
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, self.last_failure)) from error

    def _reply(self, url: str, response: _Response) -> Reply:
        if response.status == 200 and response.cluster is not None:
            with contextlib.suppress(msgspec.MsgspecError):
                reply = _decode_reply(response.content)
                self._cluster = self._cluster or response.cluster
                return reply
            self.last_failure = f"the reply of {url} cannot be read"
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, self.last_failure))
        self.last_failure = f"{url} replied with HTTP {response.status} {_problem(response).code}".rstrip()
        raise _error(url, response)


@functools.lru_cache(64)
def _parsed(url: str) -> httpx.URL:
    import httpx

    return httpx.URL(url)


async def _exchange(pool: httpx.HTTPTransport | httpx.AsyncHTTPTransport, request: httpx.Request) -> _Response:
    """Send a request and read its response. With a blocking pool, the coroutine never suspends."""
    import httpx

    if isinstance(pool, httpx.HTTPTransport):
        with contextlib.closing(pool.handle_request(request)) as response:
            content = response.read()
    else:
        async with contextlib.aclosing(await pool.handle_async_request(request)) as response:
            content = await response.aread()
    cluster = response.headers.get("x-raft-cluster", "") if "x-raft-node" in response.headers else None
    return _Response(response.status_code, content, cluster)


def _responses_in(batch: _Response, count: int) -> list[_Response]:
    """Return the response that each call of a batch would have received alone.

    Raises:
        httpx.DecodingError: The batch was accepted, but its reply cannot be read.
    """
    import httpx

    if batch.status != 200 or batch.cluster is None:
        return [batch] * count
    with contextlib.suppress(msgspec.MsgspecError, RecursionError):
        items = _decode_batch(batch.content).replies
        if len(items) == count:
            return [_Response(item.status, bytes(item.result or item.problem), batch.cluster) for item in items]
    raise httpx.DecodingError("the reply to a batch cannot be read")


def _tls_refusal(error: BaseException | None) -> ssl.SSLError | None:
    """Return the cause of `error` if the cause is a refused TLS handshake. No request was read then."""
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__cause__ or error.__context__
    reason = getattr(error, "reason", None) or ""
    is_refusal = any(word in reason for word in ("CERTIFICATE", "UNKNOWN_CA", "WRONG_VERSION", "HANDSHAKE"))
    return error if is_refusal else None


def _problem(response: _Response) -> _Problem:
    try:
        return _Problem() if response.status == 200 else msgspec.json.decode(response.content, type=_Problem)
    except (msgspec.MsgspecError, RecursionError):
        return _Problem()


def _error(url: str, response: _Response) -> RaftError:
    """Return the exception for a reply that is not a result. The reply may come from a proxy."""
    problem = _problem(response)
    status, code = response.status, problem.code
    if code in _ANSWERS:
        return _ANSWERS[code](problem.detail)
    detail = f"{url}: {problem.detail}" if code else f"{url} replied with HTTP {status}, but the reply is not from a member"
    if code in _NOT_DONE:
        return ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail))
    if code in _BUSY or (status in {408, 429} and not code):
        return Overloaded(Refusal(RefusalCode.OVERLOADED, detail))
    if status >= 500 and code != "not_supported":
        return OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail, hint="read the state before you retry"))
    hints = {
        "not_found": "the URL is not that of a management endpoint, or the member is older than 0.3.0",
        "other_cluster": "if the cluster was recovered or restored, restart this process",
        "unauthorized": "pass a valid token or token_file to connect()",
    }
    hint = hints.get(code, problem.hint)
    if hint and hint not in detail:
        detail += f"; {hint}"
    return (AccessDenied if status in {401, 403, 429} else ConfigError)(detail)
