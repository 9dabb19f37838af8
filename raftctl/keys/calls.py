"""Sends a request to one endpoint after another, until a node gives its verdict or the call's time is over.

No request names a node, and any node forwards a write. After a failure, the endpoint's idle connections are closed,
because a balancer may have tied them to the node that has failed.

A write is repeated with the same idempotency key. The store remembers only the latest keys of all clients, and each
takes a revision. So a retry is trusted only if it is close enough to a revision from before the first attempt.
Source: docs/clients.md.
"""

from __future__ import annotations

import contextlib
import math
import os
import ssl
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from http import HTTPStatus
from typing import Final, Generic, TypeVar

import msgspec

from raft_engine.common.limits import IDEMPOTENCY_KEYS_REMEMBERED
from raftctl.client.access import Access
from raftctl.client.http import is_plain, missing_reply, traced
from raftctl.client.http_types import NO_TLS_FILES, Reply
from raftctl.client.key_protocol import duration, escaped
from raftctl.client.replies import code_of, failure, require_endpoint, require_explanation
from raftctl.client.tls import explained
from raftctl.client.transport import NoReplyError, NotSentError, cause_of
from raftctl.errors import CtlError, ExitCode, or_error
from raftctl.keys.driver import Attempt, Driver
from raftctl.keys.endpoints import Endpoints
from raftctl.keys.retries import Call as Call  # noqa: PLC0414 (callers find it here)
from raftctl.keys.retries import DistrustError, Position, Retries, is_worth_repeating

T = TypeVar("T")

POSITION_AGE_MAX_S: Final = 10.0
"""After this time without a reply, a write first asks for the present revision. An old one would make retries look late."""
_SPARE_CONNECT_S: Final = 1.0
_PAUSE_MIN_S: Final = 0.001


@dataclass(slots=True, repr=False)
class Request(Generic[T]):
    """What a call asks.

    Attributes:
        decode: Returns the result in a reply from an endpoint, or raises the reply's error.
        wait_s: How long the node may hold back its reply, if this is a long poll.
        is_write: Whether the request needs an idempotency key. A renewal does not.
        key: A key of the write, which the client may therefore read.
    """

    method: str
    path: str
    decode: Callable[[Reply, str], T]
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    wait_s: float | None = None
    is_write: bool = False
    key: bytes = b""


@dataclass(repr=False)
class Caller:
    """Makes the calls of one client. Threads and tasks may share it.

    Args:
        attempt_s: The time for one attempt, after which another endpoint is tried.
        cluster: The id of the cluster for calls that name none. If it is empty, any cluster may serve them.
        find_cluster: Returns that id anew after another cluster has answered, which may be the successor. If it cannot
            tell, it raises the error that counts for the attempt.
        write_headers: Further headers of every change, for the audit log.
        timeout_option: The name of the timeout in messages.
        read_only: Whether this is a dry run, in which a change is a bug.
    """

    driver: Driver
    endpoints: Endpoints
    access: Access
    _: KW_ONLY
    attempt_s: float = 2.0
    cluster: str = ""
    find_cluster: Callable[[], str] | None = None
    write_headers: Mapping[str, str] = field(default_factory=dict)
    timeout_option: str = "timeout_s"
    read_only: bool = False
    verbose: bool = False

    def __post_init__(self) -> None:
        self._position = Position()

    async def ask(self, request: Request[T], call: Call) -> T:
        """Return the result of a request.

        Raises:
            CtlError: A node's verdict, or why there is none. An attempt that may have taken effect decides the code.
        """
        if self.read_only and request.method != "GET":
            raise CtlError("bug", f"a dry run was about to send {request.method} {request.path}; nothing was sent")
        if request.is_write and not call.request_id:
            call.request_id = os.urandom(16).hex()
        retries = Retries(call, self.driver.now(), self.attempt_s, request.wait_s or 0.0)
        while True:
            url = call.endpoint = self.endpoints.choose(retries.tried)
            access_version = self.access.refresh()
            try:
                return await self._attempt(url, request, call, retries)
            except _TooLateError:
                if not call.errors:
                    call.errors[url] = CtlError("unreachable", f"{url} has answered too slowly to send the request in time")
                raise retries.at_deadline(self.timeout_option) from None
            except CtlError as error:
                if error.code == "precondition_failed" or isinstance(error, _ForgottenError):
                    raise
                cure = or_error(self._is_cured, error, call, access_version)
                if cure is not True:
                    await self._prepare_retry(url, cure or error, call, retries)

    def _is_cured(self, error: CtlError, call: Call, access_version: int) -> bool:
        """Return whether the client has found newer credentials, or the successor of its cluster."""
        if error.exit_code is ExitCode.AUTH:
            return self.access.refresh() != access_version
        if error.code == "other_cluster" and not call.cluster and self.find_cluster is not None:
            before, self.cluster = self.cluster, self.find_cluster()
            return self.cluster != before
        return False

    async def _prepare_retry(self, url: str, error: CtlError, call: Call, retries: Retries) -> None:
        """Turn away from an endpoint that has failed, and wait for the next attempt. Raise if there is none."""
        driver = self.driver
        # One node may lack a token or a feature that the others have, so the next call goes elsewhere after that too.
        if is_worth_repeating(error) or error.meaning.is_lasting:
            self.endpoints.move_to_end(url)
            driver.disconnect(url)
        retries.note(url, error, driver.now())
        has_ever_worked = self._position != Position()
        if not has_ever_worked and not call.undecided and retries.distrusts_all(self.endpoints.urls):
            raise error  # this is a mistake in the settings, and not a renewal in progress
        pause_s = retries.pause_s(error, self.endpoints.urls)
        slack_s = retries.ends_at - driver.now() - retries.last_attempt_s
        if slack_s < _PAUSE_MIN_S or pause_s == math.inf:
            raise retries.at_deadline(self.timeout_option) from error
        if call.on_retry is not None:
            call.on_retry(error)
        await driver.sleep(min(pause_s, slack_s))

    async def _attempt(self, url: str, request: Request[T], call: Call, retries: Retries) -> T:
        if call.attempts:
            self._require_time(retries)
        call.attempts += 1
        if request.method == "GET":
            return request.decode(await self._send(url, request, call, retries), url)
        if request.is_write and not call.undecided:
            if self.driver.now() - self._position.seen_at > POSITION_AGE_MAX_S:
                await self._probe(url, request.key, call, retries)
                self._require_time(retries)
            call.before = self._position
            call.access_version = self.access.version
        call.undecided += 1  # it stays so if the attempt is interrupted
        try:
            reply = await self._send(url, request, call, retries)
            reply = require_endpoint(require_explanation(reply, request.method, url), request.method, url, request.path)
            if request.is_write and call.undecided > 1:
                _check_retry(reply, call, self.access.version)
            result = request.decode(reply, url)
        except CtlError as error:
            if not error.meaning.may_have_taken_effect:
                call.undecided -= 1
            elif retries.unknown_outcome is None or self.driver.now() < retries.ends_at:  # else it was cut short
                retries.unknown_outcome = error
            raise
        call.has_succeeded = True
        call.undecided -= 1
        return result

    def _require_time(self, retries: Retries) -> None:
        """Send nothing if most of the time for the last attempt is gone, as after a slow probe or a pause of the process."""
        if retries.ends_at - self.driver.now() < retries.last_attempt_s / 4:
            raise _TooLateError

    async def _probe(self, url: str, key: bytes, call: Call, retries: Retries) -> None:
        """Learn the present revision from the headers of a read. Any refusal is left to the write itself.

        This read needs no quorum, and returns no value. A balancer may answer or block other paths, such as `/livez`.
        """
        probe = Request("GET", f"/v1/kv/{escaped(key)}?consistency=stale", lambda _reply, _url: None, {"if-none-match": "*"})
        reply = await self._send(url, probe, call, retries)
        if reply.status >= HTTPStatus.INTERNAL_SERVER_ERROR and not code_of(reply):
            raise failure(reply, url)

    async def _send(self, url: str, request: Request[T], call: Call, retries: Retries) -> Reply:
        method, path = request.method, _timed_path(request, retries, self.driver.now())
        tls = None if is_plain(url) else self.access.tls.last()
        headers = self._headers(request, call)
        call.sent_at = self.driver.now()
        attempt = Attempt(
            method,
            url,
            path,
            headers,
            request.body,
            tls=tls.context if tls else None,
            connect_s=min(retries.attempt_s, _SPARE_CONNECT_S) if self.endpoints.is_spare(url) else retries.attempt_s,
            timeout_s=retries.attempt_s + retries.wait_s,
            most_s=max(retries.ends_at - call.sent_at, 0.0),
        )
        try:
            with traced(method, url + path, verbose=self.verbose) as line:
                reply = await self.driver.send(attempt)
                line.outcome = f"{reply.status} in"
        except (NotSentError, NoReplyError) as error:
            if isinstance(error, NotSentError):
                self.endpoints.note_unreachable(url)
            of_tls = explained(error, url, NO_TLS_FILES, tls.credentials) if tls else None
            if of_tls and isinstance(cause_of(error), ssl.SSLCertVerificationError):
                of_tls = DistrustError(of_tls.code, of_tls.message, hint=of_tls.hint)
            was_change_sent = method != "GET" and isinstance(error, NoReplyError)
            raise of_tls or missing_reply(error, method, url + path if was_change_sent else url) from error
        self._note_reply(url, reply, call)
        return reply

    def _headers(self, request: Request[T], call: Call) -> dict[str, str]:
        headers = {"user-agent": "raftctl"}
        if (token := self.access.token.last()) is not None:
            headers["authorization"] = f"Bearer {token}"
        if cluster := call.cluster or self.cluster:
            headers["x-raft-cluster"] = cluster
        if request.method != "GET":
            headers |= self.write_headers
        headers |= request.headers
        if request.is_write:
            headers["idempotency-key"] = call.request_id
        return headers

    def _note_reply(self, url: str, reply: Reply, call: Call) -> None:
        self.endpoints.note_answer(url)
        call.answered_by = cluster = reply.headers.get("x-raft-cluster", "")
        if self._position.cluster and not cluster:  # a balancer has answered by itself
            return
        if reply.status < HTTPStatus.BAD_REQUEST or reply.status in {HTTPStatus.NOT_FOUND, HTTPStatus.PRECONDITION_FAILED}:
            known = self._position
            revision = max(_applied(reply) or 0, known.revision if known.cluster == cluster else 0)
            self._position = Position(cluster, revision, self.driver.now())


def _timed_path(request: Request[T], retries: Retries, now: float) -> str:
    """Return the path with the node's time limits.

    A node holds a write while it knows no leader. Its refusal must arrive in time, or the outcome would be unknown.
    """
    if request.method == "GET" and request.wait_s is None:
        return request.path
    wait = "" if request.wait_s is None else f"wait={duration(retries.wait_s)}&"
    return f"{request.path}{'&' if '?' in request.path else '?'}{wait}timeout={duration(retries.node_timeout_s(now))}"


class _TooLateError(Exception):
    """The call has no time for the request that it was about to send."""


class _ForgottenError(CtlError):
    """The store may not have recognised a retry. A further retry would not tell more."""


def _check_retry(reply: Reply, call: Call, access_version: int) -> None:
    """Check that the verdict on a repeated write also covers the earlier attempts that may have taken effect."""
    if reply.status not in {HTTPStatus.OK, HTTPStatus.PRECONDITION_FAILED} or call.before is None:
        return
    revision = _applied(reply)
    with contextlib.suppress(msgspec.MsgspecError, ValueError, TypeError, AttributeError):  # `decode` reports that
        verdict = msgspec.json.decode(reply.body)
        call.is_duplicate = verdict.get("duplicate") is True
        if reply.status == HTTPStatus.OK:
            revision = int(verdict.get("revision"))
    earlier_attempts = call.undecided - 1
    if call.is_duplicate and earlier_attempts == 1:  # among several, it may be the duplicate of a late one
        return
    why = _why_forgotten(call.before, call.answered_by, revision or 0)
    if access_version != call.access_version:  # credentials with other prefixes have other idempotency keys
        why = "the client's credentials changed before its retry"
    if why:
        call.before = None  # a caller that repeats the call has been told
        outcome = "twice" if reply.status == HTTPStatus.OK else "before its condition ceased to hold"
        message = f"the write may have been carried out {outcome}: {why}"
        raise _ForgottenError("outcome_unknown", message, hint="read the key before you retry")


def _why_forgotten(before: Position, cluster: str, revision: int) -> str:
    """Return why a cluster at this revision may have forgotten a write that came after `before`, or an empty string."""
    since = before.revision if before.cluster == cluster else 0
    if revision - since <= IDEMPOTENCY_KEYS_REMEMBERED:
        return ""
    if before.cluster not in {"", cluster}:
        return "another cluster has answered its retry, as after a restore"
    passed = f"up to {revision - since:,}" if since else "an unknown number of"
    return (
        f"{passed} revisions passed before its retry, and the cluster remembers only {IDEMPOTENCY_KEYS_REMEMBERED:,} writes"
    )


def _applied(reply: Reply) -> int | None:
    text = reply.headers.get("x-raft-applied", "")
    return int(text) if text.isdecimal() else None
