"""Sends a request to one endpoint after another, until a node gives its verdict or the call's time is over.

Every request for keys passes here, that of an application as well as that of a command.
After a failure, the endpoint's idle connections are closed,
because a balancer may have tied them to the node that has failed.

A write is repeated with the same idempotency key. The store remembers only the latest keys of all clients, and each
takes a revision. So a retry is trusted only if it is close enough to a revision from before the first attempt, or if the
cluster had finished its upgrade by then, and so still remembers the key for its age.
Source: docs/clients.md.
"""

from __future__ import annotations

import contextlib
import math
import os
import time
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Final

import msgspec

from raft_engine.common.limits import IDEMPOTENCY_KEYS_PER_WINDOW, IDEMPOTENCY_KEYS_REMEMBERED, IDEMPOTENCY_WINDOW_S
from raftctl.client.access import Access
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.http import is_plain, missing_reply, traced
from raftctl.client.http_types import NO_TLS_FILES, Reply
from raftctl.client.key_protocol import duration, escaped
from raftctl.client.replies import decode_status, failure, lacks_verdict, problem_of, require_endpoint, require_explanation
from raftctl.client.tls import explained
from raftctl.client.transport import Attempt, NoReplyError, NotSentError
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.deadline import Deadline
from raftctl.errors import CtlError, ExitCode, or_error
from raftctl.keys.driver import Driver
from raftctl.keys.endpoints import Endpoints
from raftctl.keys.retries import BALANCER_TRIES, Call, Position, Retries, TooLateError, is_worth_repeating

POSITION_AGE_MAX_S: Final = 10.0
"""After this time without a reply, a write first asks for the present revision. An old one would make retries look late."""
_PAUSE_MIN_S: Final = 0.001
_IDENTITY_POLL_S: Final = 0.01
_STATUS: Final = "/v1/status"
_YOUNG_S: Final = 0.95 * IDEMPOTENCY_WINDOW_S
"""The age up to which a key is trusted to be in the window. The leader's clock may run faster than the client's."""


def new_request_id() -> str:
    """Return an idempotency key. It begins with the time, so that a commit rewrites few pages of the store's index."""
    return f"{time.time_ns() // 1_000_000:012x}{os.urandom(10).hex()}"


@dataclass(slots=True, repr=False)
class Request[T]:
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
        identity: The cluster for calls that name none. If its id is empty, any cluster may serve them.
        pinned_cluster: The `cluster-id` of an application's context. Every call names it.
        learn_identity: Asks the endpoints for their cluster, and blocks until the deadline at the latest.
        saves_identity: Whether a context is bound to the successor of its cluster beyond this process.
        write_headers: Further headers of every change, for the audit log.
        timeout_option: The name of the timeout in messages.
        read_only: Whether this is a dry run, in which a change is a bug.
    """

    driver: Driver
    endpoints: Endpoints
    access: Access
    _: KW_ONLY
    attempt_s: float = 2.0
    identity: ClusterIdentity = field(default_factory=ClusterIdentity)
    pinned_cluster: str = ""
    learn_identity: Callable[[Deadline], None] | None = None
    saves_identity: bool = False
    write_headers: Mapping[str, str] = field(default_factory=dict)
    timeout_option: str = "timeout_s"
    read_only: bool = False
    verbose: bool = False
    _learns_until: float = field(default=-math.inf, init=False)

    async def ask[T](self, request: Request[T], call: Call) -> T:
        """Return the result of a request.

        Raises:
            CtlError: A node's verdict, or why there is none. An attempt that may have taken effect decides the code.
        """
        if self.read_only and request.method != "GET":
            raise CtlError("bug", f"a dry run was about to send {request.method} {request.path}; nothing was sent")
        if request.is_write and not call.request_id:
            call.request_id = new_request_id()
        call.cluster = call.cluster or self.pinned_cluster
        retries = Retries(call, self.driver.now(), self.attempt_s, request.wait_s or 0.0)
        while True:
            await self._identify_cluster(retries)
            access_version = self.access.refresh()
            call.sent_at = self.driver.now()
            try:
                call.endpoint = call.only_at or self.endpoints.choose(call, retries)
                return await self._attempt(call.endpoint, request, call, retries)
            except TooLateError:
                if not call.errors:
                    message = f"{call.endpoint} has answered too slowly to send the request in time"
                    call.errors[call.endpoint] = CtlError("unreachable", message)
                raise retries.build_timeout_error(self.endpoints.select_round(call), self.timeout_option) from None
            except CtlError as error:
                if error.code == "precondition_failed" or isinstance(error, ForgottenError):
                    raise
                has_new_credentials = error.exit_code is ExitCode.AUTH and self.access.refresh() != access_version
                if not has_new_credentials:
                    await self._prepare_retry(call.endpoint, error, call, retries)

    async def _identify_cluster(self, retries: Retries) -> None:
        """Raise if the endpoints are divided. Endpoints that serve keys may hide their status, so they get one more poll."""
        if (learn := self.learn_identity) is not None and not self.identity.id:
            self.learn_identity = None if self.endpoints.have_worked else learn
            await self._learn_or_wait(learn, retries)
        if (division := or_error(self.identity.check_is_one)) is not None:
            raise retries.build_final_error(division)

    async def _learn_or_wait(self, learn: Callable[[Deadline], None], retries: Retries) -> None:
        """Let only one call of a burst ask. The others poll, because no lock suits threads, loops and forks alike."""
        begun = self.driver.now()
        within_s = min(2 * retries.attempt_s, (retries.ends_at - begun) / 2)
        if begun >= self._learns_until:
            self._learns_until = begun + within_s
            with contextlib.suppress(RuntimeError):  # no thread can be started, as at the interpreter's exit
                await self.driver.run_blocking(partial(learn, Deadline(within_s)))
            self._learns_until = -math.inf
        while not self.identity.id and self.driver.now() < min(self._learns_until, begun + within_s):
            await self.driver.sleep(_IDENTITY_POLL_S)

    async def _prepare_retry(self, url: str, error: CtlError, call: Call, retries: Retries) -> None:
        """Turn away from an endpoint that has failed, and wait for the next attempt. Raise if there is none."""
        driver = self.driver
        # One node may lack a token or a feature that the others have, so the next call goes elsewhere after that too.
        if is_worth_repeating(error) or error.meaning.is_lasting:
            self.endpoints.move_to_end(url)
            driver.disconnect(url)
        retries.note(url, error, driver.now())
        if not self.endpoints.have_worked and not call.undecided and retries.distrusts_all(self.endpoints.urls):
            retries.distrust_count += 1
            if call.once or retries.distrust_count >= BALANCER_TRIES:
                raise error  # this is a mistake in the settings, and not a renewal in progress
            return
        has_round_failed = is_worth_repeating(error) and retries.tried.issuperset(self.endpoints.select_round(call))
        if has_round_failed and not call.once and await self._rediscover(call, retries):
            retries.tried.clear()
        pause_s = retries.pause_s(error, self.endpoints.select_round(call), driver.now())
        slack_s = retries.ends_at - driver.now() - retries.last_attempt_s
        if slack_s < _PAUSE_MIN_S or pause_s == math.inf:
            raise retries.build_timeout_error(self.endpoints.select_round(call), self.timeout_option) from error
        if call.on_retry is not None:
            call.on_retry(error)
        await driver.sleep(min(pause_s, slack_s))

    async def _rediscover(self, call: Call, retries: Retries) -> bool:
        """Return whether a failed round is to be repeated at once, because a successor has replaced the cluster."""
        errors = {url: call.errors[url] for url in retries.tried if not self.endpoints.cluster_at(url)}
        if call.cluster or self.identity.is_final or all(error.code != "other_cluster" for error in errors.values()):
            return False
        statuses: dict[str, NodeStatus] = {}
        for url in (url for url, error in errors.items() if error.code not in {"unreachable", "reply_lost"}):
            try:
                reply = await self._exchange(url, Request("GET", _STATUS, _ignore_reply), call, retries)
            except CtlError as error:
                call.errors[url] = error  # it is still open whether this node's cluster is the successor
                continue
            if (status := decode_status(reply)) is not None:
                statuses[url] = status
        before = self.identity.id
        self.identity.learn(statuses, is_sure=self.saves_identity)
        return self.identity.id != before

    async def _attempt[T](self, url: str, request: Request[T], call: Call, retries: Retries) -> T:
        if call.attempts:
            retries.check_time(self.driver.now())
        call.attempts += 1
        if request.method == "GET":
            return request.decode(await self._send(url, request, call, retries), url)
        if request.is_write and not call.undecided:
            if self.driver.now() - self.endpoints.position.seen_at > POSITION_AGE_MAX_S:
                await self._probe(url, request.key, call, retries)
                retries.check_time(self.driver.now())
            call.before = self.endpoints.position
            call.begun_at = self.driver.now(), time.time()
            call.access_version = self.access.version
        call.undecided += 1  # it stays so if the attempt is interrupted
        try:
            reply = await self._send(url, request, call, retries)
            reply = require_endpoint(require_explanation(reply, request.method, url), request.method, url, request.path)
            if request.is_write and call.undecided > 1:
                await self._check_retry(reply, url, call, retries)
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

    async def _check_retry(self, reply: Reply, url: str, call: Call, retries: Retries) -> None:
        """Check that the verdict on a repeated write also covers the earlier attempts that may have taken effect."""
        if reply.status not in {HTTPStatus.OK, HTTPStatus.PRECONDITION_FAILED} or call.before is None:
            return
        revision = _applied(reply) or 0
        with contextlib.suppress(msgspec.MsgspecError, ValueError, TypeError, AttributeError):  # `decode` reports that
            verdict = msgspec.json.decode(reply.body)
            call.is_duplicate = verdict.get("duplicate") is True
            if reply.status == HTTPStatus.OK:
                revision = int(verdict.get("revision"))
        earlier_attempts = call.undecided - 1
        if call.is_duplicate and earlier_attempts == 1:  # among several, it may be the duplicate of a late one
            return
        why = _why_forgotten(call.before, call.answered_by or call.before.cluster, revision)
        if self.access.version != call.access_version:  # credentials with other prefixes have other idempotency keys
            why = "the client's credentials changed before its retry"
        elif why and await self._is_in_long_window(call.before, revision, url, call, retries):
            return
        if why:
            call.before = None  # a caller that repeats the call has been told
            outcome = "twice" if reply.status == HTTPStatus.OK else "before its condition ceased to hold"
            message = f"the write may have been carried out {outcome}: {why}"
            raise ForgottenError("outcome_unknown", message, hint="read the key before you retry")

    async def _is_in_long_window(self, before: Position, revision: int, url: str, call: Call, retries: Retries) -> bool:
        """Return whether the cluster has promised to remember the first attempt, because that was made so recently."""
        monotonic_s, wall_s = call.begun_at
        age_s = max(self.driver.now() - monotonic_s, time.time() - wall_s)  # only the wall clock counts a machine's sleep
        if (
            before.cluster != call.answered_by
            or age_s >= _YOUNG_S
            or revision - before.revision > IDEMPOTENCY_KEYS_PER_WINDOW
        ):
            return False
        try:
            status = decode_status(await self._exchange(url, Request("GET", _STATUS, _ignore_reply), call, retries))
        except CtlError:
            return False
        if status is None or status.cluster_id != before.cluster or not status.upgrade_finished:
            return False
        return index_of(status.membership.log_id) <= before.revision  # the last step of an upgrade is a new membership

    async def _probe(self, url: str, key: bytes, call: Call, retries: Retries) -> None:
        """Learn the present revision from the headers of a read. A node's refusal is left to the write itself.

        This read needs no quorum, and returns no value. A balancer may answer or block other paths, such as `/livez`.

        Raises:
            CtlError: A gateway or another server has answered. Its answer to the write would leave the outcome unknown.
        """
        probe = Request("GET", f"/v1/kv/{escaped(key)}?consistency=stale", _ignore_reply, {"if-none-match": "*"})
        reply = await self._send(url, probe, call, retries)
        may_allow_only_writes = reply.status in {HTTPStatus.FORBIDDEN, HTTPStatus.METHOD_NOT_ALLOWED}
        if lacks_verdict(reply) and problem_of(reply) is None and not may_allow_only_writes:
            raise failure(reply, url)

    async def _send[T](self, url: str, request: Request[T], call: Call, retries: Retries) -> Reply:
        call.sent_at = self.driver.now()
        reply = await self._exchange(url, request, call, retries)
        self._note_reply(url, reply, call)
        retries.note_retry_after(url, reply, self.driver.now())
        return reply

    async def _exchange[T](self, url: str, request: Request[T], call: Call, retries: Retries) -> Reply:
        """Return the reply to one request, whatever its status."""
        method, path = request.method, add_time_limits(request, retries, self.driver.now())
        tls = None if is_plain(url) else self.access.tls.last()
        attempt = Attempt(
            method,
            url,
            path,
            self._headers(url, request, call),
            request.body,
            tls=tls.context if tls else None,
            connect_s=retries.attempt_s,
            timeout_s=retries.attempt_s + retries.wait_s,
            most_s=max(retries.ends_at - self.driver.now(), 0.0),
            lookup_s=0.0,  # the look-up goes on, and a later attempt gets its answer
        )
        try:
            if not self.verbose:
                return await self.driver.send(attempt)
            with traced(method, url + path, verbose=True) as line:
                reply = await self.driver.send(attempt)
                line.outcome = f"{reply.status} in"
        except (NotSentError, NoReplyError) as error:
            of_tls = explained(error, url, NO_TLS_FILES, tls.credentials) if tls else None
            was_change_sent = method != "GET" and isinstance(error, NoReplyError)
            raise of_tls or missing_reply(error, method, url + path if was_change_sent else url) from error
        return reply

    def _headers[T](self, url: str, request: Request[T], call: Call) -> dict[str, str]:
        headers = {"user-agent": "raftctl"} | self.access.headers_for(url)
        if (cluster := call.cluster or self.identity.id or self.endpoints.cluster_at(url)) and request.path != _STATUS:
            headers["x-raft-cluster"] = cluster
        if request.method != "GET":
            headers |= self.write_headers
        headers |= request.headers
        if request.is_write:
            headers["idempotency-key"] = call.request_id
        return headers

    def _note_reply(self, url: str, reply: Reply, call: Call) -> None:
        self.endpoints.note_reply(url, reply)
        call.answered_by = cluster = reply.headers.get("x-raft-cluster", "")
        if lacks_verdict(reply) or (self.endpoints.position.cluster and not cluster):  # a balancer has answered by itself
            return
        if reply.status < HTTPStatus.BAD_REQUEST or reply.status in {HTTPStatus.NOT_FOUND, HTTPStatus.PRECONDITION_FAILED}:
            self.endpoints.note_revision(cluster, _applied(reply) or 0, self.driver.now())


def _ignore_reply(_reply: Reply, _url: str) -> None:
    """Stand in for the decoding of a request whose reply is read directly."""


def add_time_limits[T](request: Request[T], retries: Retries, now: float) -> str:
    """Return the path with the node's time limits.

    A node holds a write while it knows no leader. Its refusal must arrive in time, or the outcome would be unknown.
    """
    if request.method == "GET" and request.wait_s is None:
        return request.path
    wait = "" if request.wait_s is None else f"wait={duration(retries.wait_s)}&"
    return f"{request.path}{'&' if '?' in request.path else '?'}{wait}timeout={duration(retries.allot_node_timeout_s(now))}"


class ForgottenError(CtlError):
    """The store may not have recognised a retry. A further retry would not tell more."""


def _why_forgotten(before: Position, cluster: str, revision: int) -> str:
    """Return why a cluster at this revision may have forgotten a write that came after `before`, or an empty string."""
    since = before.revision if before.cluster == cluster else 0
    if revision - since <= IDEMPOTENCY_KEYS_REMEMBERED:
        return ""
    if before.cluster not in {"", cluster}:
        return "another cluster has answered its retry, as after a restore"
    passed = f"up to {revision - since:,}" if since else "an unknown number of"
    return f"{passed} revisions passed before its retry, and the cluster may remember only {IDEMPOTENCY_KEYS_REMEMBERED:,} writes"


def _applied(reply: Reply) -> int | None:
    text = reply.headers.get("x-raft-applied", "")
    return int(text) if text.isdecimal() else None
