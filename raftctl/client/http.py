"""Sends one HTTP request, and explains a missing reply.

A request that certainly never arrived is distinguished from one whose reply was lost, as the latter
may have taken effect.

Three time limits apply. The *deadline* ends the whole command. The *request timeout* limits one request. A poll only asks
for a node's status or whether it runs, and usually has a shorter timeout, so that a dead node delays little.

Near the deadline, the timeouts shrink to fit the time that is left, and even a healthy node may miss them. Such a
request is *cut short*. It fails with `NoTimeLeftError`, so that the node is not reported as down.
"""

from __future__ import annotations

import math
import ssl
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import quote

from raft_engine.common.net.retry_after import retry_after_s
from raftctl.advice import NO_ADVICE, Advice, Command, Hint
from raftctl.client.access import Access
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.connections import Transport
from raftctl.client.http_types import NO_TLS_FILES, Reply, Tls
from raftctl.client.replies import code_of, lacks_verdict
from raftctl.client.tls import explained
from raftctl.client.transport import (
    Attempt,
    ConnectTimeoutError,
    NoReplyError,
    NotSentError,
    ProxyRefusedError,
    SlowNameError,
    StatusError,
    UnknownHostError,
    load_httpx,
    transfer_s,
)
from raftctl.client.unconfirmed_changes import UnconfirmedChanges, operator_and_host
from raftctl.config.endpoint_url import ENDPOINT_HINT
from raftctl.deadline import Deadline
from raftctl.errors import IS_IT_THERE, CtlError
from raftctl.text import printable

_DEFAULT_HEADERS: Final = {"user-agent": "raftctl", "accept": "application/json"}
_PROBE: Final = "/livez"
"""The path of a probe. It needs no authentication, so no token has to be sent there."""
_POLLS: Final = ("/v1/status", _PROBE)
REASON_CHARACTERS_MAX: Final = 500
"""The length limit of a reason, which must still fit into the headers when it is percent-encoded."""
_DENIED: Final = (401, 403)
_POLL_SHARE_MAX: Final = 0.5
"""The share of the time left that a poll may take, because another request follows the poll."""
_ENOUGH_S: Final = 0.1
"""A timeout shorter than this proves nothing: connecting and asking take two round trips, perhaps on a busy machine."""
_LAST_TRIES_S: Final = 1.0
"""This close to the deadline, a request is sent although a gateway has asked for a longer pause."""
SLOW_NAME_HINT: Final = "to wait longer for the look-up, use a longer --request-timeout and --timeout"


class NoTimeLeftError(CtlError):
    """A request was not sent, or a GET had no time for a reply: nothing is known about the node."""

    def __init__(self, message: str, option: str) -> None:
        super().__init__("unreachable", message, hint=f"use a longer {option}")


class _VerboseLine:
    """The line that --verbose prints for a request: `METHOD URL -> OUTCOME 3 ms`."""

    outcome = "interrupted, after"
    """The words before the duration. A reply or a transport error replaces this default, but Ctrl-C leaves it."""


@dataclass(kw_only=True, repr=False)
class Http:
    """Sends the HTTP requests of one command.

    Attributes:
        configured_poll_timeout_s: The timeout of a status poll of several nodes, before the deadline shortens it.
            By default, polls use the request timeout.
        deadline: No request starts or lasts beyond it. If the user did not set it with `--timeout`, the time in which
            large bodies travel does not count.
        token_file: The file from which `token` was read. Like the TLS files, it is read again after a refusal.
        read_only: Whether this is a dry run. Any request but a GET is then a bug, and is not sent.
        has_longer_timeout: Whether a request gets more time than a poll.
    """

    request_timeout_s: float
    configured_poll_timeout_s: float = math.inf
    deadline: Deadline = field(default_factory=lambda: Deadline(0.0))
    token: str | None = None
    token_file: Path | None = None
    tls: Tls = NO_TLS_FILES
    read_only: bool = False
    verbose: bool = False
    changes: UnconfirmedChanges = field(default_factory=UnconfirmedChanges)

    def __post_init__(self) -> None:
        self.has_longer_timeout = self.configured_poll_timeout_s < self.request_timeout_s
        self.access = Access.of(self.tls, self.token, self.token_file)
        load_httpx()
        self.transport = Transport()
        self._answered_polls: set[str] = set()
        """The URLs of the polls that have been answered so far."""
        self._gateway_pages: dict[str, tuple[float, Reply]] = {}
        """By URL, a gateway's reply with Retry-After. Until that time, it answers each GET of a command with a deadline."""
        self.identity = ClusterIdentity()
        """The cluster that requests are for. Nodes of other clusters refuse the requests. Polls carry no id."""

    @property
    def poll_timeout_s(self) -> float:
        """The timeout of an ordinary status poll. It is never longer than `full_timeout_s`."""
        return min(self.configured_poll_timeout_s, self.full_timeout_s)

    @property
    def full_timeout_s(self) -> float:
        """The timeout of a status poll that the next step depends on.

        It is the request timeout, capped at half of the time that is left.
        """
        return min(self.request_timeout_s, self.deadline.left_s * _POLL_SHARE_MAX)

    @property
    def has_time(self) -> bool:
        """Whether there is time for another request."""
        return not self.deadline.is_over

    def send(
        self,
        method: str,
        url: str,
        *,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        wait_s: float = 0.0,
        within_s: float | None = None,
    ) -> Reply:
        """Return the reply, whatever its status. The timeout covers the whole reply, and large bodies
        add to it.

        Args:
            wait_s: How long the node may hold back its reply, in addition to the timeout.
            within_s: Replaces the request timeout.

        Raises:
            CtlError: `unreachable` if the request never arrived or was a GET; `reply_lost` if the request may
                have been carried out; `out_of_time` if the deadline has passed and the request was not sent.
            NoTimeLeftError: A GET had too little time. The error code is `unreachable`.
        """
        url = self.with_scheme_in_use(url)
        if self.read_only and method != "GET":
            raise CtlError("bug", f"a dry run was about to send {method} {url}; nothing was sent")
        left_s = self.deadline.left_s
        if left_s <= 0.0:
            raise self._out_of_time(method, url)
        page_until, page = self._gateway_pages.get(url, (0.0, None))
        if page is not None and method == "GET" and time.monotonic() < page_until and _LAST_TRIES_S < left_s < math.inf:
            return page
        access_version = self.access.version
        all_headers = self._headers(url, headers)
        if method != "GET":
            all_headers |= self.audit_headers(url)

        wanted_s = self.request_timeout_s if within_s is None else within_s
        timeout_s = min(wanted_s + wait_s, left_s)
        attempt = Attempt(
            method,
            url,
            headers=all_headers,
            body=body or b"",
            tls=None if is_plain(url) else self._context,
            timeout_s=timeout_s,
            connect_s=min(wanted_s, left_s),
            most_s=math.inf if self.deadline.is_default else left_s,
            lookup_s=left_s - timeout_s,
            is_direct=self.tls.direct,
        )
        begun = time.monotonic()
        # A transport error passes these from the last to the first: it is printed for --verbose, becomes a `CtlError`,
        # and then tells `changes` whether the outcome of the request is known.
        with (
            self.changes.track(method, url) as note_reply,
            self._translated_errors(method, url, is_cut_short=self._is_cut_short(url, timeout_s, left_s)),
            traced(method, url, verbose=self.verbose) as line,
        ):
            reply = self.transport.send(attempt)
            line.outcome = f"{reply.status} in"
            may_have_changed = method != "GET" and lacks_verdict(reply)
            note_reply(HTTPStatus.BAD_GATEWAY if may_have_changed else reply.status)
        if reply.status in _DENIED and not may_have_changed and self.access.refresh() != access_version:
            return self.send(method, url, body=body, headers=headers, wait_s=wait_s, within_s=within_s)
        self._extend_deadline_by_transfer(begun, size_bytes=len(body or b"") + len(reply.body))
        if (pause_s := retry_after_s(reply.headers)) and lacks_verdict(reply):
            self._gateway_pages[url] = time.monotonic() + pause_s, reply
        if url.endswith(_POLLS):
            self._answered_polls.add(url)
        return reply

    def _extend_deadline_by_transfer(self, begun: float, *, size_bytes: int) -> None:
        """Keep the time in which large bodies have travelled from counting against a deadline that the user did not set."""
        took_s = time.monotonic() - begun
        self.deadline.extend_if_default(min(took_s, transfer_s(size_bytes)))

    def _is_cut_short(self, url: str, timeout_s: float, left_s: float) -> bool:
        """Return whether a missing reply must be blamed on the deadline, and not on the node."""
        if timeout_s >= self.request_timeout_s:
            return False
        is_deadline_near = left_s < self.request_timeout_s
        is_too_short_for_any_node = timeout_s < _ENOUGH_S
        if is_deadline_near and is_too_short_for_any_node:
            return True
        if url not in self._answered_polls:
            return False
        # The node has answered this poll before. Blame the deadline if it has capped the timeout (see `full_timeout_s`).
        deadline_cap_s = left_s * _POLL_SHARE_MAX
        return timeout_s >= deadline_cap_s

    def _out_of_time(self, method: str, url: str) -> CtlError:
        """Return the error of a request that was not sent."""
        option = self.deadline.option
        over = f"{option} of {self.deadline.seconds:g} s has expired"
        if method == "GET":
            return NoTimeLeftError(f"{url}: not polled: {over}", option)
        return CtlError("out_of_time", f"{method} {url} was not sent: {over}", hint=f"use a longer {option}")

    def _headers(self, url: str, headers: Mapping[str, str] | None) -> dict[str, str]:
        all_headers = {**_DEFAULT_HEADERS, **(headers or {})}
        if self.identity.id and not url.endswith(_POLLS):
            all_headers["x-raft-cluster"] = self.identity.id
        if not url.endswith(_PROBE):
            all_headers |= self.access.headers_for(url)
        return all_headers

    def audit_headers(self, url: str) -> dict[str, str]:
        """Return the headers that the node writes into its audit log together with the change."""
        changes = self.changes
        fields = {
            "reason": changes.reason,
            "run": changes.run,
            "operator": operator_and_host(),
            "command": changes.command_of(url),
        }
        return {
            f"x-raft-{name}": quote(text[:REASON_CHARACTERS_MAX], errors="replace") for name, text in fields.items() if text
        }

    def pieces(self, url: str, *, headers: Mapping[str, str], silent_s: float) -> Iterator[bytes]:
        """Yield the body of an endless stream as it arrives. Thread-safe.

        Args:
            silent_s: The stream has failed if nothing arrives for this time.

        Raises:
            CtlError: `unreachable` if the stream fails; `unauthorized` or `forbidden` if the node denies
                access.
        """
        url = self.with_scheme_in_use(url)
        self.access.refresh()  # a node ends a stream whose credential has expired, and a refusal would end the command
        tls = None if is_plain(url) else self._context
        attempt = Attempt(
            "GET",
            url,
            headers=self._headers(url, headers),
            tls=tls,
            timeout_s=silent_s,
            connect_s=self.request_timeout_s,
            is_direct=self.tls.direct,
        )
        with self._translated_errors("GET", url), traced("GET", url, verbose=self.verbose) as line:
            yield from self.transport.stream(attempt)
            line.outcome = "the stream ended, after"

    def close(self) -> None:
        """Close the pooled connections."""
        self.transport.close()

    def check_tls(self) -> None:
        """Load the certificates, before anything is sent.

        Raises:
            CtlError: `config` if a TLS file cannot be used.
        """
        _ = self._context  # the first use loads the files

    @property
    def _context(self) -> ssl.SSLContext:
        return self.access.tls.last().context

    def with_scheme_in_use(self, url: str) -> str:
        """Return a URL as requests use it: with `https` if this client always uses TLS."""
        return f"https{url[4:]}" if self.tls.always and is_plain(url) else url

    @contextmanager
    def _translated_errors(self, method: str, url: str, *, is_cut_short: bool = False) -> Iterator[None]:
        """Turn transport errors into `CtlError`.

        Args:
            is_cut_short: Whether the deadline has left so little time that a missing reply proves nothing.
        """
        try:
            yield
        except (NotSentError, NoReplyError) as error:
            if not is_plain(url) and (why := explained(error, url, self.tls)) is not None:
                self.access.refresh()
                raise why from error
            raise _translated(error, method, url, self.deadline, is_cut_short=is_cut_short) from error


@contextmanager
def traced(method: str, url: str, *, verbose: bool) -> Iterator[_VerboseLine]:
    """With --verbose, print a line such as `GET URL -> 200 in 3 ms`, however the request ends.

    If the request succeeds, the caller sets the outcome, here `200 in`.
    """
    begun = time.monotonic()
    line = _VerboseLine()
    try:
        yield line
    except (NotSentError, NoReplyError) as error:
        line.outcome = f"{printable(str(error))}, after"
        raise
    finally:
        if verbose:
            took_ms = (time.monotonic() - begun) * 1000
            sys.stderr.write(f"{method} {url} -> {line.outcome} {took_ms:.0f} ms\n")


def is_plain(url: str) -> bool:
    """Whether a URL is without TLS."""
    return url[:7].lower() == "http://"


def _translated(
    error: NotSentError | NoReplyError, method: str, url: str, deadline: Deadline, *, is_cut_short: bool
) -> CtlError:
    why = printable(str(error))
    status_of_node = error.reply.status if isinstance(error, StatusError) and code_of(error.reply) else None
    if status_of_node == HTTPStatus.UNAUTHORIZED:
        return CtlError("unauthorized", f"{url}: the token or certificate is not accepted ({why})")
    if status_of_node == HTTPStatus.FORBIDDEN:
        return CtlError("forbidden", f"{url}: access is forbidden ({why})")
    if is_cut_short and _may_only_need_time(error, method):
        return NoTimeLeftError(f"{url}: {why}, and no time was left to try again", deadline.option)
    return missing_reply(error, method, url)


def missing_reply(error: NotSentError | NoReplyError, method: str, url: str) -> CtlError:
    """Return `reply_lost` for a change that may have arrived, and otherwise `unreachable`."""
    why = printable(str(error))
    if isinstance(error, ProxyRefusedError):
        hint = "write the login into HTTPS_PROXY, as http://USER:PASSWORD@HOST:PORT, or add the nodes to NO_PROXY"
        return CtlError("unreachable", f"{url}: {why}", hint=hint)
    if isinstance(error, SlowNameError):
        return CtlError("unreachable", f"{url}: {why}", hint=SLOW_NAME_HINT, measured={"cause": why})
    if isinstance(error, NotSentError):
        hint = ENDPOINT_HINT if isinstance(error, UnknownHostError) else IS_IT_THERE
        return CtlError("unreachable", f"{url}: {why}", hint=hint, measured={"cause": why})
    if method == "GET":
        return CtlError("unreachable", f"{url}: {why}", measured={"cause": why})
    message = f"{method} {url} was sent, but there was no reply: {why}"
    return CtlError(
        "reply_lost", message, hint=Advice("the change may have been carried out", "check with", Command("status"))
    )


def _may_only_need_time(error: NotSentError | NoReplyError, method: str) -> bool:
    """Return whether a failure may be reported as a mere lack of time.

    A change that was sent never is, because it may have been carried out.
    """
    if isinstance(error, NotSentError):
        return isinstance(error, ConnectTimeoutError)
    return method == "GET"


def no_node_answers(silent: Sequence[tuple[str, Advice]], check_with: Command) -> CtlError:
    """Return the error for the case that no node answers. `silent` has the reason and the hint for each node."""
    hints = list(dict.fromkeys(hint for _reason, hint in silent))
    hint = _hint_for_all(hints, check_with)
    return CtlError("unreachable", "no node answers", reasons=[reason for reason, _hint in silent], hint=hint)


def _hint_for_all(hints: Sequence[Advice], check_with: Command) -> Hint:
    if Advice(ENDPOINT_HINT) in hints:
        return ENDPOINT_HINT
    are_all_specific = NO_ADVICE not in hints and Advice(IS_IT_THERE) not in hints
    if are_all_specific:
        return Advice(*hints)
    return Advice("are the nodes running? see", check_with)
