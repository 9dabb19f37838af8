"""Makes gRPC calls to etcd, with TLS, login and time limits, and turns etcd's errors into `CtlError`.

This is the only module that imports grpcio.

If a user is given, a login exchanges the password for a token, which all members accept. A login needs a leader, but
raftctl must also work without one. So a login that gives no token does not stop a call, unless the password is wrong:

1. The call is sent with the token if there is one, and otherwise without.
2. If etcd denies the call for lack of a valid token, it is repeated once, after a login.
3. If it is denied again because there is still no token, the login's error is reported (`_root_cause`).

Every call takes these steps, also one with a streamed reply (`_send_with_login`).
"""

from __future__ import annotations

import codecs
import functools
import itertools
import os
import re
import ssl
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

lazy import grpc

from raft_engine.common.certificates import Certificate
from raftctl.advice import Advice, Command, Hint, see
from raftctl.client.etcd.key_types import failed_handshake, unsupported_key
from raftctl.client.etcd.metrics import metrics_of
from raftctl.client.etcd.protobuf import decode, encode, text
from raftctl.client.etcd.targets import authority_of, ips_of, target_of
from raftctl.client.http import Http
from raftctl.client.http_types import REPLY_BYTES_MAX, Tls
from raftctl.client.plaintext import check_may_send
from raftctl.client.tls import inspect, load_tls
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.cluster.etcd_vitals import Metrics
from raftctl.cluster.observation import UNTRUSTED
from raftctl.config.settings import REQUEST_TIMEOUT_S
from raftctl.deadline import Deadline
from raftctl.errors import CtlError, os_errors_as
from raftctl.text import printable, typed_bytes

_TEXT_MAX: Final = 300
_GRPC_PREFIXES: Final = re.compile(r"^(?:UNKNOWN|UNAVAILABLE): |ipv[46]:\S+: (?:Failed to connect to remote host: )?")
"""Matches the status and address prefixes that grpcio repeats in its error messages."""
_MENTIONS_TLS: Final = re.compile(r"SSL|TSI|[Hh]andshake|verification")
_TLS_DISAGREES: Final = re.compile(r"SSL_ERROR_SSL|verification")
"""Matches grpcio's messages for a handshake that one side has refused, unlike one whose connection has broken."""
_FAILS_AT_ONCE: Final = re.compile(r"Connection refused|Network is unreachable|Cannot assign requested address")
_NOT_SENT: Final = re.compile(r"failed to connect|resolution failed", re.IGNORECASE)
"""Matches grpcio's messages for a call that got no connection, and so has certainly changed nothing."""
_PROBE_TIMEOUT_S: Final = 2.0
_LOGIN_PAUSE_S: Final = 3.0
"""The time between two logins at a member that gives no token."""
_CODE_OF_DENIAL: Final = {"UNAUTHENTICATED": "unauthorized", "PERMISSION_DENIED": "forbidden"}
"""raftctl's error code for each gRPC status that denies access."""
_ACCESS_ERROR_CODES: Final = frozenset(_CODE_OF_DENIAL.values())
_MAY_BE_DONE: Final = Advice("it may have been carried out", see("status"))
_SILENT: Final = Advice(
    "the member may hang, or may have been started without a quorum", "check its log, and start the other members"
)
_LOGIN: Final = "log in with --user and --password-file, or with --cert and --key"
_TO_FINISH_LOGIN: Final = Advice(
    "start the members that are down",
    "if all members run, use a longer --request-timeout",
    "or use a client certificate with the role root, which needs no login: --cert FILE --key FILE",
)
_BY_TEXT: Final[tuple[tuple[str, str, Hint], ...]] = (
    ("no leader", "no_leader", see("doctor")),
    ("leader changed", "no_leader", "run the command again"),
    ("not leader", "not_leader", "leadership has moved; run the command again"),
    ("user name is empty", "unauthorized", _LOGIN),
    ("user name not found", "unauthorized", Advice("etcd has no user with the CN of the client certificate", _LOGIN)),
    ("etcdserver: permission denied", "forbidden", "the user needs the role root"),
    ("auth: permission denied", "forbidden", "the user needs the role root"),
    ("authentication failed", "unauthorized", "check the user and the password, in which spaces at either end count too"),
    ("auth", "unauthorized", _LOGIN),
    ("unhealthy cluster", "refused", Advice("a voter is down, or returned less than 5 s ago", see("status"))),
    ("database space exceeded", "writes_refused", Advice("to see how to free space", Command("doctor"))),
    ("corrupt cluster", "writes_refused", Advice("members have different data", Command("doctor"))),
    ("member not found", "node_not_found", see("nodes")),
    ("in sync with leader", "refused", Advice("wait until it has caught up", see("status"))),
    ("not enough started members", "refused", Advice("start the members that were added, or remove them", see("status"))),
    ("has been compacted", "digest_not_available", "run the command again"),
    ("future revision", "digest_not_available", "run the command again"),
)
"""Each row has a part of etcd's error message, raftctl's error code, and a hint. The first row that matches
is used, so the general row `auth` must follow the specific ones.

The gRPC status alone is ambiguous: etcd reports missing permissions with three different status codes.
"""


class _NoToken(NamedTuple):
    """Why a login gave no token, although the password was not refused.

    Attributes:
        error: What went wrong, or None if authentication is not enabled.
        retry_at: No further login is tried at this member before this monotonic time.
    """

    error: CtlError | None
    retry_at: float = 0.0


class _Opened(NamedTuple):
    """A channel of grpcio, and the IP addresses to which it connects."""

    channel: Any
    ips: set[str]


class Login:
    """A user of etcd, and the time limit of one login."""

    def __init__(self, user: str, password: str, within_s: float = REQUEST_TIMEOUT_S) -> None:
        self.user = typed_bytes(user)
        self.password = typed_bytes(password)
        self.within_s = within_s
        self.token = ""


class Channels:
    """One connection for each endpoint. Calls may come from several threads.

    Raises:
        CtlError: `config` if grpcio is not installed, or if a file of `tls` cannot be read.
    """

    def __init__(
        self, *, tls: Tls, login: Login | None, deadline: Deadline, changes: UnconfirmedChanges, verbose: bool = False
    ) -> None:
        self._grpc = _grpc()
        self._tls = tls
        self._login = login
        self.deadline = deadline
        self._changes = changes
        self._verbose = verbose
        self._channel_by_url: dict[str, _Opened] = {}
        self._all_channels: list[Any] = []
        """Also the channels to former addresses, on which calls may still be in progress."""
        self._failed_urls: set[str] = set()
        """The URLs that have not answered since their last look-up, and so may have another address."""
        self._no_token_at: dict[str, _NoToken] = {}
        """Why the last login at each URL gave no token. A member that hangs or is cut off says nothing about the others."""

    def close(self) -> None:
        for channel in self._all_channels:
            channel.close()

    def log_out(self) -> None:
        """Forget the token.

        Call this when the token has expired, and after a restore. A token contains a log index, and a restored
        cluster would wait for that index instead of refusing the old token.
        """
        if self._login is not None:
            self._login.token = ""

    def read(self, url: str, method: str, request: bytes = b"", *, within_s: float) -> bytes:
        """Return the reply to a call that changes nothing.

        Raises:
            CtlError: The call failed.
        """
        return self._call(url, method, request, within_s, is_change=False)

    def change(self, url: str, method: str, request: bytes = b"", *, within_s: float) -> bytes:
        """Return the reply to a change.

        Raises:
            CtlError: The call failed. The error has `outcome_unknown` if the change may have been carried
                out.
        """
        with self._changes.track("POST", f"{url} {method}") as answered:
            reply = self._call(url, method, request, within_s, is_change=True)
            answered(200)  # the tracker thinks in HTTP, so a gRPC change counts as a successful POST
            return reply

    def stream(self, url: str, method: str, *, within_s: float) -> Iterator[bytes]:
        """Yield the messages of a streamed reply.

        Raises:
            CtlError: The stream broke off.
        """
        call = self._channel(url, within_s).unary_stream(f"/etcdserverpb.{method}")
        limit_s = self._limit_s(url, within_s)

        def begin(token: str) -> Iterator[bytes]:
            replies = call(b"", timeout=limit_s, metadata=_metadata(token))
            first = [*itertools.islice(replies, 1)]  # a denial arrives in place of the first message
            return itertools.chain(first, replies)

        messages = self._send_with_login(url, method, begin, limit_s, is_change=False)
        try:
            yield from messages
        except self._grpc.RpcError as error:
            raise self._error(error, url, limit_s, is_change=False) from None

    def metrics(self, url: str, within_s: float) -> Metrics | None:
        """Return the metrics of a member, or None if the member's client URL does not serve metrics.

        Raises:
            CtlError: The member has not replied.
        """
        reply = self._http.send("GET", f"{url}/metrics", within_s=within_s)
        found = metrics_of(reply.body.decode("utf-8", "replace"), time.time())
        return found if found != Metrics() else None

    def _call(self, url: str, method: str, request: bytes, within_s: float, *, is_change: bool) -> bytes:
        call: Callable[..., bytes] = self._channel(url, within_s).unary_unary(f"/etcdserverpb.{method}")
        limit_s = self._limit_s(url, within_s)

        def ask(token: str) -> bytes:
            return call(request, timeout=limit_s, metadata=_metadata(token))

        return self._send_with_login(url, method, ask, limit_s, is_change=is_change)

    def _send_with_login[T](self, url: str, method: str, call: Callable[[str], T], limit_s: float, *, is_change: bool) -> T:
        """Make a call, which takes the token. If it is denied for lack of a valid token, log in and make it once more."""

        def send(token: str) -> T | CtlError:
            if self._verbose:
                sys.stderr.write(f"{method} {printable(url)}\n")
            try:
                return call(token)
            except self._grpc.RpcError as error:
                return self._error(error, url, limit_s, is_change=is_change)

        # If the last login at this URL gave no token, try without one. Many versions of etcd report their status anyway.
        if url not in self._no_token_at:
            self._log_in_if_due(url)
        first_token = self._token
        first = send(first_token)
        if not isinstance(first, CtlError):
            return first
        if self._login is None or not _may_need_new_token(first, first_token):
            raise first from None

        # A token expires after some idle minutes. Forget it, unless another thread has replaced it already.
        if first_token and self._token == first_token:
            self.log_out()
        self._log_in_if_due(url)
        second_token = self._token
        second = send(second_token)
        if not isinstance(second, CtlError):
            return second
        raise self._root_cause(url, second_token, second) from None

    def _root_cause(self, url: str, token: str, error: CtlError) -> CtlError:
        """Return the login's error if a call was denied for lack of a token, otherwise `error`.

        Without a token, etcd takes the client certificate's name for the user, and complains about that user.
        """
        was_denied_without_token = not token and error.code in _ACCESS_ERROR_CODES
        no_token = self._no_token_at.get(url)
        login_error = no_token.error if no_token is not None else None
        if was_denied_without_token and login_error is not None:
            return CtlError(login_error.code, login_error.message, hint=login_error.hint)  # a copy, as callers add hints
        return error

    def _limit_s(self, url: str, within_s: float) -> float:
        left_s = self.deadline.left_s
        if left_s <= 0.0:
            raise CtlError("no_time", f"{url} was not asked, because --timeout has expired", hint="use a longer --timeout")
        return min(within_s, left_s)

    @property
    def _token(self) -> str:
        """The current token, which is valid on all members, or "" if there is none."""
        return "" if self._login is None else self._login.token

    def _log_in_if_due(self, url: str) -> None:
        """Log in if there is a user without a token, and remember why if that gives no token.

        Raises:
            CtlError: `unauthorized` or `forbidden` if etcd refuses the password.
        """
        login = self._login
        if login is None or login.token:
            return
        last_attempt = self._no_token_at.get(url)
        if last_attempt is not None and time.monotonic() < last_attempt.retry_at:
            return
        outcome = self._request_token(login, url)
        if isinstance(outcome, _NoToken):
            self._no_token_at[url] = outcome
        else:
            login.token = outcome
            self._no_token_at.clear()

    def _request_token(self, login: Login, url: str) -> str | _NoToken:
        """Return a new token, or why there is none.

        A learner cannot handle a login. So if the member at `url` is a learner, the other endpoints that have a
        channel are asked in turn, and those that are learners or down are skipped.

        Raises:
            CtlError: etcd refuses the password, or `--timeout` has expired.
        """
        for candidate in dict.fromkeys((url, *self._channel_by_url)):
            call = self._channel(candidate, login.within_s).unary_unary("/etcdserverpb.Auth/Authenticate")
            limit_s = self._limit_s(candidate, login.within_s)
            try:
                reply = call(encode({1: login.user, 2: login.password}), timeout=limit_s)
            except self._grpc.RpcError as error:
                is_learner = "learner" in (error.details() or "")
                is_substitute_down = candidate != url and _is_down(error)
                if is_learner or is_substitute_down:
                    continue
                return self._judge_login_error(error, url, candidate, limit_s)
            return text(decode(reply), 2)
        message = f"{url} is a learner, which cannot handle a login"
        return _NoToken(CtlError("not_an_endpoint", message, hint="name a voter: --endpoint URL"))

    def _judge_login_error(self, error: Any, url: str, asked_url: str, limit_s: float) -> _NoToken:
        """Return why the login for `url` gave no token. `error` is grpcio's error of the call to `asked_url`.

        Raises:
            CtlError: etcd refuses the password.
        """
        is_authentication_off = "not enabled" in (error.details() or "")
        if is_authentication_off:
            return _NoToken(error=None)
        cause = self._error(error, asked_url, limit_s, is_change=False)
        if _is_down(error):
            return _NoToken(cause)
        if cause.code in _ACCESS_ERROR_CODES:
            raise cause from None
        # The member runs, but has not finished the login. Pause, so that not every call waits for a login in vain.
        return _NoToken(_unfinished_login(url, cause), retry_at=time.monotonic() + _LOGIN_PAUSE_S)

    def _channel(self, url: str, within_s: float) -> Any:
        """Return the channel for a call that may take `within_s`. After a failure, the name is looked up again.

        Raises:
            CtlError: The URL lacks TLS, or no address of its host is known.
        """
        if self._tls.always and not url.startswith("https:"):
            message = f"{url} does not use TLS, unlike the other endpoints"
            raise CtlError("tls_required", message, hint="let the member advertise an https client URL")
        if self._login is not None:
            check_may_send("password", url, allows_plaintext=self._tls.allows_plaintext)
        current = self._channel_by_url.get(url)
        if current is not None and url not in self._failed_urls:
            return current.channel
        credentials = self._credentials if url.startswith("https:") else None  # a bad file is reported before a bad name
        self._failed_urls.discard(url)
        try:
            ips = ips_of(url, within_s, self.deadline)
        except CtlError:
            if current is None:
                raise
            return current.channel
        if current is None or current.ips != set(ips):
            current = self._channel_by_url[url] = _Opened(self._open(url, ips, credentials), set(ips))
        return current.channel

    def _open(self, url: str, ips: list[str], credentials: Any) -> Any:
        options = (
            ("grpc.default_authority", authority_of(url)),
            ("grpc.enable_http_proxy", 0),
            ("grpc.max_receive_message_length", REPLY_BYTES_MAX),
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 1000),  # by default a member that was down is not seen for up to 2 minutes
        )
        if credentials is None:
            channel = self._grpc.insecure_channel(target_of(url, ips), options)
        else:
            channel = self._grpc.secure_channel(target_of(url, ips), credentials, options)
        self._all_channels.append(channel)
        return channel

    @functools.cached_property
    def _credentials(self) -> Any:
        """grpcio gets the certificates that were validated, because it reads fewer forms of a file and names no file."""
        checked = load_tls(self._tls).credentials
        authorities = _as_pem(checked.authorities) or _contents(_authorities_of_system())
        key, certificate = _contents(checked.key), _as_pem(checked.chain)
        return self._grpc.ssl_channel_credentials(authorities, key, certificate)

    def _error(self, error: Any, url: str, within_s: float, *, is_change: bool) -> CtlError:
        """Translate an error of grpcio.

        The error comes either from etcd, whose message `_BY_TEXT` looks up, or from gRPC itself. Wherever a change
        may have arrived without being refused, `_no_reply` reports its outcome as unknown.
        """
        status = error.code().name
        details = str(error.details() or status)
        message = _shortened(details)
        is_from_etcd = "etcdserver" in message

        if status == "DEADLINE_EXCEEDED":
            self._failed_urls.add(url)
            return _no_reply(f"{url} did not reply within {within_s:.3g} s", is_change=is_change)
        if status == "UNIMPLEMENTED":
            hint = "check that it is a client URL of etcd 3.4 or later"
            return CtlError("not_an_endpoint", f"{url} does not support this request: {message}", hint=hint)
        if status == "UNAVAILABLE" and not is_from_etcd:
            self._failed_urls.add(url)
            if is_change and not _NOT_SENT.search(details):
                return _no_reply(f"{url} sent no reply: {message}", is_change=True)
            return self._connection_error(url, message)
        if "timed out" in message or "server stopped" in message:
            return _no_reply(f"{url}: {message}", is_change=is_change)
        for part, code, advice in _BY_TEXT:
            if part in message:
                return CtlError(code, f"{url}: {message}", hint=advice)
        if status in _CODE_OF_DENIAL:
            return CtlError(_CODE_OF_DENIAL[status], f"{url}: {message}", hint=_LOGIN)
        if is_change and not is_from_etcd and status in {"UNKNOWN", "INTERNAL", "DATA_LOSS"}:
            return _no_reply(f"{url} failed: {message}", is_change=True)
        is_too_large = status == "RESOURCE_EXHAUSTED" and not is_from_etcd
        return CtlError("refused", f"{url}: {message}", measured={"is_too_large": True} if is_too_large else {})

    def _connection_error(self, url: str, message: str) -> CtlError:
        has_tls = url.startswith("https:")
        if "Socket closed" in message:
            other_scheme = "http" if has_tls else "https"
            return CtlError("unreachable", f"{url} closed the connection", hint=f"it may need {other_scheme} in its URL")
        if has_tls and self._may_be_tls(url, message) and (why := self._why_no_tls(url, message)) is not None:
            return why
        hint = Advice("check that etcd runs, and that this is its client URL", "for TLS, pass --cacert, --cert and --key")
        return CtlError("unreachable", f"{url}: {message}", hint=hint, measured={"cause": message})

    @functools.cached_property
    def _http(self) -> Http:
        return Http(
            request_timeout_s=_PROBE_TIMEOUT_S,
            deadline=self.deadline,
            tls=self._tls,
            read_only=True,
            verbose=self._verbose,
        )

    def _may_be_tls(self, url: str, cause: str) -> bool:
        """Return whether a connection may have failed in its handshake.

        Of a name with several addresses, grpcio reports only the last error, which may be that of an unused address.
        """
        if _MENTIONS_TLS.search(cause):
            return True
        return _FAILS_AT_ONCE.search(cause) is not None and self._inspect(url)[0] is not None

    def _why_no_tls(self, url: str, cause: str) -> CtlError | None:
        """Return why TLS fails at a URL, or None if only the connection has broken, as when the member restarts.

        grpcio's error `cause` is vague, so this sends a request with httpx, whose errors name the certificate at fault.
        """
        try:
            self._http.send("GET", f"{url}/version", within_s=_PROBE_TIMEOUT_S)
        except CtlError as error:
            if error.code == "unreachable" and self._inspect(url)[1]:
                return CtlError(error.code, error.message, hint=error.hint, measured={"cause": UNTRUSTED})
            if error.code != "certificate_refused":
                return error
            if self._tls.cert is None:
                return CtlError(error.code, f"{url} asks for a client certificate", hint="name it: --cert FILE --key FILE")
            hint = "use an unexpired client certificate from a CA in etcd's --trusted-ca-file"
            return CtlError(error.code, f"{url} refuses the certificate {self._tls.cert}", hint=hint)
        certificate, _why_distrusted = self._inspect(url)
        if certificate is None:
            return None
        other_cause = failed_handshake(url, cause) if _TLS_DISAGREES.search(cause) else None
        return unsupported_key(url, certificate, self._tls) or other_cause

    def _inspect(self, url: str) -> tuple[Certificate | None, str | None]:
        """Return the certificate that is presented at a URL, if any, and why it is not trusted."""
        try:
            return inspect(url, self._tls, _PROBE_TIMEOUT_S)
        except CtlError:
            return None, None


def _shortened(details: str) -> str:
    """Return the cause in an error message of grpcio, which may read `…; last error: UNKNOWN: ipv4:HOST:PORT: CAUSE`."""
    last_error = printable(details).rpartition("last error: ")[2]
    return _GRPC_PREFIXES.sub("", last_error)[:_TEXT_MAX]


def _may_need_new_token(error: CtlError, token: str) -> bool:
    """Return whether a call that failed with this token, which may be empty, could succeed after a login."""
    if token and error.code == "forbidden":
        return False  # the user lacks the role, and would lack it with any token
    return error.code in _ACCESS_ERROR_CODES


def _is_down(error: Any) -> bool:
    """Return whether an error of grpcio says that the connection failed. etcd's own messages name `etcdserver`."""
    status: str = error.code().name
    return status == "UNAVAILABLE" and "etcdserver" not in (error.details() or "")


def _no_reply(message: str, *, is_change: bool) -> CtlError:
    if is_change:
        return CtlError("outcome_unknown", message, hint=_MAY_BE_DONE)
    return CtlError("unreachable", message, hint=_SILENT)


def _as_pem(certificates: Sequence[Certificate]) -> bytes | None:
    return "".join(ssl.DER_cert_to_PEM_cert(one.der) for one in certificates).encode() or None


def _contents(path: Path | None) -> bytes | None:
    if path is None:
        return None
    with os_errors_as("config", f"{path} cannot be read"):
        return path.read_bytes().replace(codecs.BOM_UTF8, b"")


def _authorities_of_system() -> Path | None:
    """Return the file with the CAs that this machine trusts, as etcdctl does. grpcio would use a list of its own."""
    file = ssl.get_default_verify_paths().cafile
    return Path(file) if file else None


def _metadata(token: str) -> tuple[tuple[str, str], ...]:
    return (("token", token),) if token else ()


def _unfinished_login(url: str, cause: CtlError) -> CtlError:
    """Return the error for a member that answers other calls, but has not finished a login."""
    if cause.code in {"unreachable", "no_leader"}:
        message = f"{url} runs, but the login timed out. A login needs a leader, so the quorum may be lost"
        return CtlError("no_leader", message, hint=_TO_FINISH_LOGIN)
    return CtlError(cause.code, f"the login did not finish: {cause.message}", hint=cause.hint)


def _grpc() -> Any:
    """Import and return the module `grpc`."""
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # grpcio's log lines must not appear in our output

    return grpc
