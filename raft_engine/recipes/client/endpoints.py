"""How a client of `connect` reaches the management endpoints of a cluster.

This module keeps the credentials, chooses a member, and turns the member's refusals
into exceptions.

A request goes either to the leader or to the *current URL*. That is one of the client's URLs, and the next one
takes its place when it fails. A *long poll* is a query that waits for a change. `unless` in its body stands for
the result that the client already has, and the member holds back its reply while the result stays the same.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from raft_engine.api.call_style import BLOCKING, Style
from raft_engine.api.session import AskedToPause
from raft_engine.build import __version__
from raft_engine.common.net.endpoint_urls import endpoint_urls
from raft_engine.common.net.exchange import NoResponseError, NotSentError
from raft_engine.common.net.hosts import host_named
from raft_engine.common.net.lookups import begin_first_lookup
from raft_engine.common.net.pool import BlockingPool, Response
from raft_engine.common.net.problem_type import is_verdict_of_node
from raft_engine.common.system.file_stamp import stamp_of
from raft_engine.common.texts.text import UnreadableTextError, read_text
from raft_engine.common.tls import Credentials, TlsFileError, client_context, explain, read_credentials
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
from raft_engine.recipes.client.batches import Batches, SenderInterruptedError
from raft_engine.recipes.client.leader_search import LeaderSearch
from raft_engine.recipes.definition.calls import NoSuchCall, NotYetSupported
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.reply import Reply
lazy from raft_engine.common.net.awaited_pool import AwaitedPool

CALLS_MAX: Final = 16
"""The most calls that one event loop sends at a time."""
CONNECT_S: Final = 2.0
REPLY_S: Final = 0.5
"""How long to wait for a member's reply after the member's own time limit has passed."""
LEADER_WATCH_S: Final = 0.5
"""The longest time that a long poll waits at the leader. If nothing changes, the next polls go to the current URL.

A frozen leader would hold a poll until its timeout, whereas a follower ends the poll as soon as that leader is
replaced. Leaving the leader also spreads idle clients over the members.
"""
BATCHED_BYTES_MAX: Final = 8 * 1024
"""A larger call gets a request of its own, so that a full batch stays below the 1 MiB that nginx allows."""
ALONE_S: Final = 10.0
"""After a member or its proxy has refused a batch, calls to that member are not batched for this long."""
BALANCED_REQUESTS: Final = 12
"""A single URL may be a load balancer. This many requests are likely to reach every member behind it."""
_LIMIT_MIN_S: Final = 0.05
"""The least time that a member gets to serve a request."""
_FINAL_ANSWERS: Final[Mapping[str, type[RaftError]]] = {
    "rejected": Rejected,
    "too_large": Rejected,
    "not_yet_supported": NotYetSupported,
    "unknown_call": NoSuchCall,
    "session_expired": SessionExpired,
}
"""The refusals that every member would give, so that trying another member is pointless."""
_REFUSED_BY_EVERY_MEMBER: Final = tuple(_FINAL_ANSWERS.values())
_REFUSED_AT_THIS_URL: Final = (AccessDenied, ConfigError, TransportError)
"""The errors that a retry at the same URL cannot cure, although another member may accept the client."""
_CA_HINT: Final = "ca_file must name the cluster's CA"
_CERTIFICATE_HINT: Final = "check that this is the management port, and that cert_file and key_file belong to this cluster"
_NOT_DONE: Final = frozenset({"not_leader", "no_leader", "no_quorum", "raft_stopped", "blank", "recovering"})
"""The codes with which a member says that it cannot serve a request. It has carried out nothing, so a retry is safe."""
_BUSY: Final = frozenset({"overloaded", "too_many_connections", "request_timeout"})
"""The codes with which a member says that it is too busy for a request. A retry is safe here too."""


class _Problem(msgspec.Struct):
    type: str = ""
    code: str = ""
    detail: str = ""
    hint: str | None = None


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
        except UnreadableTextError as error:
            raise ConfigError(f"token_file cannot be read: {error}; {error.hint}") from None
        except OSError as error:
            raise ConfigError(f"token_file cannot be read: {error}") from None
        if token is None:
            return headers
        token = token.strip()
        is_one_word = bool(token) and " " not in token
        if not (is_one_word and token.isascii() and token.isprintable()):
            raise ConfigError(
                f"{self.token_file or 'token'} must hold one token, in the form that `raftctl token create` prints"
            )
        return headers | {"authorization": f"Bearer {token}"}

    def tls(self) -> tuple[Credentials, ssl.SSLContext]:
        """Return the content of the client's TLS files, and its TLS context.

        Raises:
            ConfigError: The certificate, key or CA file cannot be used.
        """
        try:
            credentials = read_credentials(self.cert_file, self.key_file, self.ca_file)
            return credentials, client_context(credentials)
        except TlsFileError as error:
            raise ConfigError(f"{error}; {error.hint}") from error


def checked_urls(endpoints: str | Sequence[str], *, has_secret: bool) -> list[str]:
    """Return the `endpoint_urls`, or raise `ConfigError`."""
    try:
        return endpoint_urls(endpoints, has_secret=has_secret)
    except ValueError as error:
        raise ConfigError(str(error)) from None


def pool_class(style: Style) -> type[BlockingPool | AwaitedPool]:
    """Return the class of a style's connections, and import its library."""
    if style is BLOCKING:
        return BlockingPool

    return AwaitedPool


class _Link:
    """The loaded credentials, and the connections that use them. It is replaced when the files change."""

    def __init__(self, access: Access, urls: Sequence[str], style: Style) -> None:
        self.stamps = access.stamps()
        self.headers = access.headers()
        has_tls = any(url[:5].lower() == "https" for url in urls)
        self.credentials: Credentials | None = None
        self.tls: ssl.SSLContext | None = None
        if has_tls:
            self.credentials, self.tls = access.tls()
        self.pool = pool_class(style)(self.tls)
        for url in urls:  # with a slow name server, each change of member would otherwise wait for another look-up
            with contextlib.suppress(ValueError):  # the request to that URL reports the invalid name
                begin_first_lookup(host_named(url).strip("[]"))


class _Attempt(msgspec.Struct, frozen=True):
    """Where one attempt of a call goes, and its time limits, which `Endpoints.post` describes."""

    link: _Link
    url: str
    path: str
    limit_s: float
    watch_s: float


class Endpoints:
    """Sends requests to the leader if its URL is known, and otherwise to the member that answered
    last. One object serves one process.

    `post` makes one attempt, and its caller retries. An attempt that fails has one of three effects:

    - Every member would refuse the call, as with invalid arguments. The error is final.
    - The member cannot serve the call now, or does not answer. The next attempt avoids its URL (`_avoid`).
    - The member refuses this client, as with an unknown token. Only that member may be misconfigured, so its URL is
      avoided too. The error becomes final once most URLs refuse and the rest are unreachable (`_raise_if_most_refuse`).
    """

    def __init__(self, urls: Sequence[str], access: Access, style: Style, scale: float = 1) -> None:
        """Prepare the requests.

        Args:
            scale: A factor of at most 1 for `REPLY_S`, for a client with a short timeout. It does not
                apply after a failure, until a member has answered again.
        """
        self._margin_scale = scale
        self.last_failure = ""
        """Which member failed last and how, for error messages. It is empty after a success."""
        self._urls = urls
        self._access = access
        self._style = style
        self._position = 0
        """The position of the current URL, which gets the requests that do not go to the leader."""
        self._leader = LeaderSearch(urls)
        self._is_idle = False
        """Whether the last long poll ended without a change."""
        self._cluster = ""
        """The id of the cluster that answered first. A session is valid only in that cluster."""
        self._link: _Link | None = None
        self._unusable_urls: dict[str, RaftError | None] = {}
        """The URLs that have proved unusable since the last answer.

        `{a: AccessDenied(…), b: None}` means that `a` has refused this client, and that `b` is unreachable.
        """
        self._alone_until: dict[str, float] = {}
        """Until when a URL gets no batches."""
        self._batches: Batches[Mapping[str, Any], Response | None] = Batches(style, (NoResponseError,))

    def __len__(self) -> int:
        """Return how many requests reach every member, with `move_on` between them. This may exceed the number of URLs."""
        if len(self._urls) == 1:
            return BALANCED_REQUESTS
        if self._leader.url is not None:
            return len(self._urls) + 1  # the first request goes to the leader, and the list follows
        return len(self._urls)

    def move_on(self) -> None:
        """Send the next request to another member."""
        self._position = (self._position + 1) % len(self._urls)
        self._leader.url = None
        if len(self._urls) == 1 and (link := self._link) is not None:
            link.pool.drop_idle()  # a load balancer may choose a member once for each connection

    async def post(
        self,
        path: str,
        body: dict[str, object],
        limit_s: float,
        watch_s: float = 0,
        stay_until: float = 0,
        *,
        to_leader: bool = True,
    ) -> Reply:
        """Send a request to one member. After a failure, the next request goes to another member.

        Args:
            limit_s: How long the member may wait for a quorum.
            watch_s: How much longer the member may hold back its reply to a long poll. It is 0 for other requests.
            stay_until: Until this moment on `time.monotonic`, the same member is asked again while
                it reports that the query is running.
            to_leader: Whether to prefer the leader. Pass False for a query that may be slow, which
                would hold up all commands there. Also pass False for a renewal, because a short
                lease could expire during one attempt at a frozen leader.

        Raises:
            ForwardToLeader, Overloaded: The request was not carried out. Try again.
            OutcomeUnknown: The request may have been carried out. Try again.
            RaftError: Any other error is final.
        """
        link = self._link = self._link or _Link(self._access, self._urls, self._style)

        start_position = self._position
        url = self._urls[start_position]
        is_poll = watch_s != 0
        is_idle_poll = is_poll and self._is_idle
        prefers_leader = to_leader and not is_idle_poll
        leader_url = self._leader.url
        if prefers_leader and leader_url and leader_url != url:
            url = leader_url
            if watch_s > LEADER_WATCH_S:  # a frozen leader must not hold the poll for long
                watch_s = LEADER_WATCH_S
                body = body | {"watch_ms": int(LEADER_WATCH_S * 1000)}

        attempt = _Attempt(link, url, path, max(limit_s, _LIMIT_MIN_S), watch_s)
        self._unusable_urls.pop(url, None)
        try:
            response = await self._send_while_running(attempt, body, stay_until)
            reply = self._reply(url, response)
        except _REFUSED_BY_EVERY_MEMBER:
            self._unusable_urls = {}
            raise
        except RaftError as error:
            self._avoid(url, start_position, error)
            self._note_failure(attempt, error)
            self._raise_if_most_refuse()
            if isinstance(error, _REFUSED_AT_THIS_URL):  # another member may accept this client, so let the caller retry
                raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, str(error))) from error
            raise

        # The member has answered. Forget the failures, and note what helps to choose the next URL.
        self._unusable_urls = {}
        self.last_failure = ""
        if is_poll:
            self._is_idle = reply.value == body["unless"]
        self._leader.notice(url, response, lambda other: self._status(link, other))
        return reply

    def _avoid(self, url: str, start_position: int, error: RaftError) -> None:
        """Direct the next requests away from a URL that has failed.

        Args:
            start_position: The position of the current URL when the request began. Counting from there
                lets concurrent requests that fail together advance the position only once.
        """
        failure = error.__cause__  # `_send` chains the pool's error, and the pool chains that of the socket
        timed_out = isinstance(failure, NoResponseError) and isinstance(failure.__cause__, TimeoutError)
        self._leader.leave(url, hangs=timed_out)
        if url == self._urls[start_position]:
            self._position = (start_position + 1) % len(self._urls)

    def _note_failure(self, attempt: _Attempt, error: RaftError) -> None:
        """Record in `_unusable_urls` why an attempt has failed, or start afresh if there are new credentials."""
        has_new_credentials = attempt.link.stamps != self._access.stamps()
        if has_new_credentials:
            self._link = None
            self._unusable_urls = {}
        elif isinstance(error, _REFUSED_AT_THIS_URL):
            self._unusable_urls[attempt.url] = error
        elif isinstance(error.__cause__, NotSentError):
            self._unusable_urls[attempt.url] = None

    def _raise_if_most_refuse(self) -> None:
        """Raise the members' error if most members refuse this client and the others are unreachable."""
        unusable = self._unusable_urls.copy()  # other threads may change the original
        if len(unusable) != len(self._urls):  # some URL may still work
            return
        refusals = [refusal for refusal in unusable.values() if refusal is not None]
        unreachable_count = len(unusable) - len(refusals)
        if len(refusals) > unreachable_count:
            self._unusable_urls = {}  # so that the next call tries every URL again
            raise refusals[0] from None

    def _status(self, link: _Link, url: str) -> Response:
        """Request a member's status on a new connection. This blocks, and runs in a thread of `LeaderSearch`."""
        return BLOCKING.run(
            BlockingPool(link.tls).request(url, "/v1/status", self._headers(link), b"", CONNECT_S, CONNECT_S)
        )

    def _headers(self, link: _Link) -> Mapping[str, str]:
        return link.headers | {"x-raft-cluster": self._cluster} if self._cluster else link.headers

    async def _send_while_running(self, attempt: _Attempt, body: Mapping[str, Any], stay_until: float) -> Response:
        """Send a call. A query that is still running is asked for again until `stay_until`."""
        response = await self._send(attempt, body)
        while _problem(response).code == "still_running":
            left_s = stay_until - time.monotonic()
            if left_s <= 0:
                break
            shortened = msgspec.structs.replace(attempt, limit_s=min(attempt.limit_s, left_s))
            response = await self._send(shortened, body)
        return response

    async def _send(self, attempt: _Attempt, body: Mapping[str, Any]) -> Response:
        """Return the member's response to one call, which may share a request with other calls."""
        loop = None if self._style is BLOCKING else asyncio.get_running_loop()
        may_share_request = (
            attempt.watch_s == 0
            and len(body["data"]) <= BATCHED_BYTES_MAX
            and time.monotonic() >= self._alone_until.get(attempt.url, 0)
        )
        try:
            if may_share_request:
                destination = attempt, loop  # only calls that agree in these share a request
                response = await self._batches.exchange(destination, body, functools.partial(self._request_batch, attempt))
                if response is not None:  # otherwise the batch was refused, and the call goes alone
                    return response
            return await self._request(attempt, attempt.path, body)
        except (NoResponseError, SenderInterruptedError) as error:
            if (refusal := _tls_refusal(error)) is not None:
                raise _tls_error(refusal, attempt.url, attempt.link.credentials) from error
            self.last_failure = f"{attempt.url} did not reply: {error}"
            if isinstance(error, NotSentError):
                raise _unreachable_error(attempt.url, error) from error
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, self.last_failure)) from error

    async def _request_batch(self, attempt: _Attempt, bodies: list[Mapping[str, Any]]) -> Sequence[Response | None]:
        """Send calls in one request. Return the response to each, or None for each if the batch is refused."""
        if len(bodies) == 1:
            return [await self._request(attempt, attempt.path, bodies[0])]
        response = await self._request(attempt, f"{attempt.path}/batch", {"calls": bodies})
        if 400 <= response.status < 500:
            self._alone_until[attempt.url] = time.monotonic() + ALONE_S
            if _problem(response).code:  # else a gateway has answered, and may have passed the batch on
                return [None] * len(bodies)
        return _responses_in(response, len(bodies))

    async def _request(self, attempt: _Attempt, path: str, content: object) -> Response:
        """Send one HTTP request. The member gets `limit_s`, and this client waits a margin longer."""
        has_just_failed = self.last_failure != ""
        margin_s = REPLY_S if has_just_failed else REPLY_S * self._margin_scale
        connect_timeout_s = min(attempt.limit_s + margin_s, CONNECT_S)
        reply_timeout_s = attempt.limit_s + margin_s + attempt.watch_s
        target = f"{path}?wait={int(attempt.limit_s * 1000)}ms"
        headers = self._headers(attempt.link)
        return await attempt.link.pool.request(
            attempt.url, target, headers, msgspec.json.encode(content), connect_timeout_s, reply_timeout_s
        )

    def _reply(self, url: str, response: Response) -> Reply:
        """Return the result in a response. If there is none, set `last_failure` and raise the matching error."""
        if response.status != 200 or response.node is None:
            problem = _problem(response)
            self.last_failure = f"{url} replied with HTTP {response.status} {problem.code}".rstrip()
            if problem.code:
                raise _error(url, response.status, problem)
            error = _error_of_page(url, response.status, has_worked=bool(self._cluster))
            if len(self._urls) == 1 and response.retry_after_s:  # or else another URL is next
                raise error from AskedToPause(response.retry_after_s)
            raise error
        try:
            reply = _decode_reply(response.content)
        except msgspec.MsgspecError:
            self.last_failure = f"the reply of {url} cannot be read"
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, self.last_failure)) from None
        self._cluster = self._cluster or response.cluster or ""
        return reply


def _unreachable_error(url: str, error: NotSentError) -> ForwardToLeader:
    """Return the error for a request that was not sent. The application sees it only if no later attempt follows."""
    detail = f"no member accepted the call in time, and the last member tried ({url}) cannot be reached: {error}"
    return ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail))


def _responses_in(batch: Response, count: int) -> list[Response]:
    """Return the response that each call of a batch would have received alone.

    Raises:
        NoResponseError: The batch was accepted, but its reply cannot be read.
    """
    if batch.status != 200 or batch.node is None:
        return [batch] * count
    with contextlib.suppress(msgspec.MsgspecError, RecursionError):
        items = _decode_batch(batch.content).replies
        if len(items) == count:
            return [
                Response(item.status, bytes(item.result or item.problem), batch.node, batch.leader, batch.cluster)
                for item in items
            ]
    raise NoResponseError("the reply to a batch cannot be read")


def _tls_refusal(error: BaseException | None) -> ssl.SSLError | None:
    """Return the cause of `error` if the cause is a refused TLS handshake. No request was read then."""
    words = ["CERTIFICATE", "UNKNOWN_CA", "HANDSHAKE"]
    if isinstance(error, NotSentError):  # later, plain text does not show that the request was unread
        words.append("WRONG_VERSION")
    while error is not None:
        if isinstance(error, ssl.SSLError) and hasattr(error, "reason"):  # aiohttp's own `SSLError` has no reason
            return error if any(word in (error.reason or "") for word in words) else None
        error = error.__cause__ or error.__context__
    return None


def _tls_error(refusal: ssl.SSLError, url: str, credentials: Credentials | None) -> TransportError:
    """Return the error for a refused handshake. Where the arguments of `connect` are the cure, its hint names them."""
    explanation = explain(refusal, url, own=credentials, host=urlsplit(url).hostname or "")
    if explanation.hint and explanation.reason not in {"unknown_authority", "no_certificate"}:
        hint = explanation.hint
    elif isinstance(refusal, ssl.SSLCertVerificationError):
        hint = _CA_HINT
    else:
        hint = _CERTIFICATE_HINT
    return TransportError(f"{explanation.detail}; {hint}")


def _problem(response: Response) -> _Problem:
    """Return the error body of a response. It is empty after a success, and if it is not a member's verdict."""
    if response.status == 200:
        return _Problem()
    try:
        problem = msgspec.json.decode(response.content, type=_Problem)
    except msgspec.MsgspecError, RecursionError:
        return _Problem()
    return problem if is_verdict_of_node(problem.type, response.status, names_node=response.node is not None) else _Problem()


def _error_of_page(url: str, status: int, *, has_worked: bool) -> RaftError:
    """Return the exception for a reply of a gateway or of another server, which may have passed the request on.

    A client to which no member has answered yet has no session, and so has sent no command.
    """
    detail = f"{url} replied with HTTP {status}, but the reply is not from a member"
    if has_worked or status >= 500 or status in {408, 429}:
        return OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail, hint="read the state before you retry"))
    return ConfigError(detail)


def _error(url: str, status: int, problem: _Problem) -> RaftError:
    """Return the exception for a member's error."""
    code = problem.code
    if code in _FINAL_ANSWERS:
        return _FINAL_ANSWERS[code](problem.detail)
    detail = f"{url}: {problem.detail}"
    if code in _NOT_DONE:
        return ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail))
    if code in _BUSY:
        return Overloaded(Refusal(RefusalCode.OVERLOADED, detail))
    if status >= 500 and code != "not_supported":
        return OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail, hint="read the state before you retry"))
    hints = {
        "not_found": "the URL is not that of a management endpoint",
        "other_cluster": "if the cluster was recovered or restored, restart this process",
        "unauthorized": "pass a valid token or token_file to connect()",
    }
    hint = hints.get(code, problem.hint)
    if hint and hint not in detail:
        detail += f"; {hint}"
    is_denied = status in {401, 403, 429}  # a member sends 429 after too many failed attempts to authenticate
    return AccessDenied(detail) if is_denied else ConfigError(detail)
