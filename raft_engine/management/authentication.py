"""Identifies the client of a request, checks its role, and slows down the guessing of tokens.

A network (`network_of`) that has sent ten different wrong tokens may send a new token only every
two seconds. Faster attempts get 429 and are not checked, so a correct guess reveals nothing. A token
that the same address has sent within the last hour does not count as a new guess.
Source: RFC 6750; RFC 6585 4.
"""

from __future__ import annotations

import hashlib
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from raft_engine.common.certificates import Certificate
from raft_engine.common.net.networks import network_of
from raft_engine.management.prefix_rights import check_limit
from raft_engine.management.protocol.access import Limit, Role, Security, Token
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import AFTER_REDIRECT

_MISSING_HINT: Final = f"send it as: Authorization: Bearer TOKEN; after a redirect, {AFTER_REDIRECT}"
_UNKNOWN_HINT: Final = (
    "if the token is new, its line has not been delivered to this node; if it was revoked, ask for another"
)
_UNLISTED_HINT: Final = (
    "if the certificate is new, its line has not been delivered to this node; if it was revoked, ask for another"
)
FREE_GUESSES: Final = 10
SECONDS_PER_GUESS: Final = 2.0
"""The interval between guesses, once the free guesses are used up."""
REMEMBERED_S: Final = 3600.0
_JUST_REMEMBERED_S: Final = REMEMBERED_S - 1
NETWORKS_MAX: Final = 1024
"""The most networks whose wrong tokens are counted."""
TRIED_MAX: Final = 8192
"""The most pairs of an address and a token that are remembered: twice `admission.CONNECTIONS_MAX`."""


class Caller(msgspec.Struct, frozen=True):
    """The client of a request. `by` says what identified the client: `token`, `certificate`, or
    `nobody` if the node has no tokens. `limit` is set if the client was admitted only for some keys.
    """

    name: str = ""
    by: str = "nobody"
    limit: Limit | None = None


NOBODY: Final = Caller()


class Trust(msgspec.Struct):
    """Shared by the requests of a connection. `has_ended` is set when the TLS settings no longer
    allow the connection.
    """

    has_ended: bool = False


class Authentication:
    """Checks the requests of one endpoint, and remembers which tokens came from where."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._guessing: OrderedDict[str, float] = OrderedDict()
        """For each network, the time at which all its wrong guesses are forgiven. Each wrong guess adds
        `SECONDS_PER_GUESS`, so the distance from now measures how many guesses still count.
        """
        self._tried: OrderedDict[tuple[str, bytes], float] = OrderedDict()
        """For each pair of an address and a token's digest, the time until which the pair is
        remembered.
        """

    def admit(
        self,
        security: Security,
        authorization: bytes | None,
        client: str,
        needed: Role,
        certificate: Certificate | None = None,
        reach: Sequence[bytes] | None = None,
    ) -> Caller:
        """Return the client that sent the token. If no token is configured, every request is
        allowed.

        Args:
            authorization: The Authorization header.
            client: The address of the client, or "" if it is unknown.
            certificate: The certificate of the connection, which counts only if there is no token.
            reach: As in `check_limit`.

        Raises:
            ProblemError: The code is `unauthorized`, `forbidden` or `too_many_attempts`.
        """
        if not security.tokens or needed is Role.OPEN:
            return NOBODY
        if authorization is None and certificate is not None:
            return _admit_certificate(security, certificate, needed, reach)
        digest = digest_of(authorization)
        if digest is None:
            raise _unauthorized("the request has no token")
        is_new_guess = not self.was_tried(client, digest)
        if is_new_guess:
            self._check_may_guess(client)
        token = security.token_of(digest)
        self._remember(client, digest)
        if token is None and is_new_guess:
            self._count_guess(client)
        return _admit_token(token, needed, reach)

    def was_tried(self, client: str, digest: bytes) -> bool:
        """Return whether this token was sent from this address within the last hour."""
        return self._tried.get((client, digest), 0.0) > self._now()

    def recognise(self, client: str, digest: bytes) -> bool:
        """Return `was_tried`, and keep such a token remembered as `admit` would, so that its use never becomes a guess."""
        left_s = self._tried.get((client, digest), 0.0) - self._now()
        if left_s > _JUST_REMEMBERED_S:
            return True
        if left_s > 0:
            self._remember(client, digest)
        return left_s > 0

    def _remember(self, client: str, digest: bytes) -> None:
        """Remember an attempt, and forget the least recent one if there are too many."""
        self._tried[client, digest] = self._now() + REMEMBERED_S
        self._tried.move_to_end((client, digest))
        if len(self._tried) > TRIED_MAX:
            self._tried.popitem(last=False)

    def _check_may_guess(self, client: str) -> None:
        """Check that this network may try a new token.

        Raises:
            ProblemError: Too many wrong tokens came from this network.
        """
        # This is a leaky bucket. Ten wrong guesses at once take 20 s to be forgiven. After 2 s, only nine of them
        # (18 s) still count, so there is room for one more.
        until_forgiven_s = self._guessing.get(network_of(client), 0.0) - self._now()
        if until_forgiven_s > (FREE_GUESSES - 1) * SECONDS_PER_GUESS:
            detail = f"too many wrong tokens came from {client or 'this address'}, so this token was not checked"
            raise ProblemError("too_many_attempts", detail)

    def _count_guess(self, client: str) -> None:
        network = network_of(client)
        # `pop` moves the network to the end, so the first network is the one whose last wrong guess is the oldest.
        self._guessing[network] = max(self._guessing.pop(network, 0.0), self._now()) + SECONDS_PER_GUESS
        if len(self._guessing) > NETWORKS_MAX:
            self._guessing.popitem(last=False)


def check_again(
    security: Security,
    authorization: bytes | None,
    needed: Role,
    certificate: Certificate | None,
    reach: Sequence[bytes] | None = None,
) -> None:
    """Check again the credentials of a request that was admitted earlier. This does not count as a
    guess.

    Raises:
        ProblemError: The code is `unauthorized` or `forbidden`.
    """
    if not security.tokens:
        return
    if authorization is None and certificate is not None:
        _admit_certificate(security, certificate, needed, reach)
    elif (digest := digest_of(authorization)) is None:
        raise _unauthorized("the request has no token")
    else:
        _admit_token(security.token_of(digest), needed, reach)


def _admit_token(token: Token | None, needed: Role, reach: Sequence[bytes] | None) -> Caller:
    if token is None:
        raise _unauthorized("the request has a token that this node does not know", _UNKNOWN_HINT)
    if token.role < needed:
        return Caller(token.name, "token", _admitting_limit(token, f"token {token.name}", needed, reach))
    return Caller(token.name, "token")


def _admit_certificate(security: Security, certificate: Certificate, needed: Role, reach: Sequence[bytes] | None) -> Caller:
    token = security.token_of_certificate(certificate)
    named = ", ".join(certificate.names) or certificate.subject
    if why := security.why_not_accepted(certificate):
        detail = f"the certificate of {named} is not accepted: {why}"
        raise ProblemError("unauthorized", detail, hint="use another certificate, or send a token")
    if token is None:
        detail = f"no line of the tokens file names the certificate of {named}"
        raise ProblemError("unauthorized", detail, hint=_UNLISTED_HINT)
    if token.role < needed:
        who = f"certificate {named if token.limit is None else token.name}"
        return Caller(token.name, "certificate", _admitting_limit(token, who, needed, reach))
    return Caller(token.name, "certificate")


def _admitting_limit(token: Token, who: str, needed: Role, reach: Sequence[bytes] | None) -> Limit:
    """Return the limit within which a client may make a request, although its role is too low.

    Raises:
        ProblemError: The code is `forbidden`.
    """
    if token.limit is None:
        raise ProblemError("forbidden", f"the role of {who} is {token.role}, but this request needs {needed}")
    check_limit(token.limit, who, needed, reach)
    return token.limit


def digest_of(authorization: bytes | None) -> bytes | None:
    """Return the SHA-256 of the bearer token in the header, or None if the header has no bearer token."""
    scheme, _, token = (authorization or b"").partition(b" ")
    return hashlib.sha256(token.strip()).digest() if scheme.lower() == b"bearer" else None


def _unauthorized(detail: str, hint: str = _MISSING_HINT) -> ProblemError:
    return ProblemError("unauthorized", detail, hint=hint, headers=((b"www-authenticate", b"Bearer"),))
