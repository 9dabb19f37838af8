"""Parses the header blocks of the fast path, and remembers the results.

A block begins each of its lines with CRLF, and has none at its end. Headers that have no effect are dropped first,
because a proxy gives some of them a new value in each request. Some of the other headers vary too: the length, the
address behind a proxy, the Idempotency-Key and the conditions. Their lines are cut out, and the constant rest is parsed
only once.
"""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

import msgspec
from msgspec.structs import replace

from raft_engine.common.certificates import Certificate
from raft_engine.kv.commands import VALUE_BYTES_MAX, Condition
from raft_engine.management.authentication import TRIED_MAX, digest_of
from raft_engine.management.protocol.access import Limit, Role, Security, Token
from raft_engine.management.protocol.conditions import read_preconditions
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.proxies import client_address
from raft_engine.management.protocol.request_response import (
    HEADER_COUNT_MAX,
    USED_HEADERS,
    Fields,
    HeaderList,
    admit_origin,
    idempotency_key,
    read_fields,
)
from raft_engine.transport.credentials import NodeTls

HEADS_MAX = 512
"""The number of header blocks that each cache keeps; a client uses one or two."""
SAMPLED_EVERY: Final = 61
"""Of the blocks with dropped headers, one in so many is remembered whole.

A block that a client repeats is soon among them, and blocks that never come again take little room. The number is a
prime, so that clients which take turns are all sampled.
"""
FORWARDED_BYTES_MAX: Final = 256
"""A longer X-Forwarded-For goes to the parser, so that the remembered addresses take little memory."""
_LENGTH_DIGITS_MAX: Final = len(str(VALUE_BYTES_MAX))

_NAME: Final = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+"


def _any_of(names: list[bytes]) -> bytes:
    """Return a pattern for these sorted names in any case. Grouping them by their first letter makes it faster."""
    return b"|".join(
        [
            b"[%b%b](?i:%b)" % (first, first.upper(), b"|".join([name[1:] for name in group]))
            for first, group in groupby(names, lambda name: name[:1])
        ]
    )


_replace_unused: Final = re.compile(
    rb"\r\n(?!(?:%b):)%b:[\t\x20-\x7e\x80-\xff]*(?=\r\n|\Z)" % (_any_of(sorted(USED_HEADERS)), _NAME)
).sub
"""Replaces the whole, well-formed lines of headers that have no effect."""
_split_at_varying: Final = re.compile(
    rb"\r\n((?i:content-length|x-forwarded-for|idempotency-key|if-match|if-none-match)):[ ]?"
    rb"([\x21-\x7e][\x20-\x7e]*)(?<! )(?=\r\n|\Z)"
).split
"""Splits a block at each whole, well-formed line of a varying header: [constant, name, value, constant, ...].

A malformed line stays in the constant rest, and sends the request to the parser from there.
"""
_HEADER: Final = re.compile(rb"(%b):[ ]?([\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?)" % _NAME)
"""A header line. The groups are the name, and a value of printable ASCII that neither begins nor ends with a space."""
_FAST_HEADERS: Final = {b"host", b"content-type", b"authorization", b"connection", b"upgrade", b"x-raft-cluster"}
"""The constant `USED_HEADERS` that a fast request may have. Every Upgrade is ignored (RFC 9110 7.8)."""
_CONNECTION_OPTIONS: Final = {b"keep-alive", b"upgrade", b"http2-settings"}
"""The accepted values of the Connection header."""


class Head(msgspec.Struct, frozen=True, gc=False):
    """A parsed header block.

    Attributes:
        content_length: The declared length of the body, or None.
        needs_check: Whether the block has a token, a cluster or `forwarded_for`. Each request then needs a check,
            because the verdict depends on the client's address and on the node's present cluster id.
        needs_certificate: Whether the connection's certificate decides the access, because the block has no token.
        token: The digest of the token, or empty if there is none or the node needs none.
        credential: The name of the token or certificate, or empty if there is none.
        may_read: Whether the credential has the role `read` for all keys. `may_write` and `may_operate` are alike.
        limit: What the credential may do with some keys, although it lacks those roles.
        cluster: The cluster id in X-Raft-Cluster, or None.
        fields: The constant headers as a handler gets them. Requests share them, so they must not be changed.
        forwarded_for: The X-Forwarded-For header, or None if there is none or the node trusts no proxy.
        is_plain: Whether there is neither a `repeat_key` nor a `condition`.
        repeat_key: The Idempotency-Key as the client has sent it.
    """

    fields: Fields
    content_length: int | None = None
    needs_check: bool = False
    needs_certificate: bool = False
    token: bytes = b""
    credential: str = ""
    may_read: bool = False
    may_write: bool = False
    may_operate: bool = False
    limit: Limit | None = None
    cluster: bytes | None = None
    forwarded_for: bytes | None = None
    is_plain: bool = True
    repeat_key: bytes | None = None
    condition: Condition | None = None


class Heads:
    """What is known about clients under one version of the access rules. Other rules need another instance.

    Attributes:
        recent: Whole blocks that are likely to come again. Looking here first saves cutting them.
    """

    def __init__(self, security: Security) -> None:
        self.security = security
        self.recent: dict[bytes, Head] = {}
        self._used: dict[bytes, Head] = {}
        """Like `recent`, for blocks without their unused headers."""
        self._until_sample = 0
        self._constant: dict[bytes, Head] = {}
        self._addresses: dict[tuple[str, bytes], str] = {}
        self._certified: dict[str, dict[str, object]] = {}
        """The rights of each certificate, by its fingerprint."""

    def read(self, block: bytes, tls: NodeTls) -> Head | None:
        """Return the parsed header block, or None if the block does not suit the fast path."""
        if block.count(b"\n") > HEADER_COUNT_MAX:
            return None
        used: bytes = _replace_unused(b"", block)
        head = self._used.get(used)
        if head is None:
            return self._parse(used, tls)
        self._until_sample -= 1
        if self._until_sample <= 0:
            self._until_sample = SAMPLED_EVERY
            _keep(self.recent, block, head, HEADS_MAX)
        return head

    def _parse(self, block: bytes, tls: NodeTls) -> Head | None:
        parts: list[bytes] = _split_at_varying(block)
        constant = b"".join(parts[::3])
        shared = self._constant.get(constant)
        if shared is None:
            shared = _read_constant(constant, self.security, tls)
            if shared is None:
                return None
            _keep(self._constant, constant, shared, HEADS_MAX)
        varying: dict[bytes, bytes] = {}
        for at in range(1, len(parts), 3):
            name = parts[at].lower()
            if name in varying:
                return None
            varying[name] = parts[at + 1]
        head = self._with_varying(shared, varying)
        if head is not None and head.repeat_key is None and b"if-match" not in varying:
            _keep(self._used, block, head, HEADS_MAX)
        return head

    def _with_varying(self, head: Head, varying: dict[bytes, bytes]) -> Head | None:
        length = varying.get(b"content-length")
        if length is not None and (not length.isdigit() or len(length) > _LENGTH_DIGITS_MAX):
            return None
        forwarded_for = varying.get(b"x-forwarded-for") if self.security.trusted_proxies else None
        if forwarded_for is not None and len(forwarded_for) > FORWARDED_BYTES_MAX:
            return None
        fields = Fields(
            idempotency_key=varying.get(b"idempotency-key"),
            if_match=varying.get(b"if-match"),
            if_none_match=varying.get(b"if-none-match"),
        )
        try:
            repeat_key = idempotency_key(fields)
            preconditions = read_preconditions(fields)
        except ProblemError:
            return None
        condition = None if preconditions is None else preconditions.as_condition()
        if preconditions is not None and condition is None:  # it needs a read first
            return None
        return replace(
            head,
            content_length=None if length is None else int(length),
            needs_check=head.needs_check or forwarded_for is not None,
            forwarded_for=forwarded_for,
            is_plain=repeat_key is None and condition is None,
            repeat_key=repeat_key,
            condition=condition,
        )

    def client_behind(self, peer: str, forwarded_for: bytes) -> str:
        """Return the client's address, as `client_address` finds it."""
        client = self._addresses.get((peer, forwarded_for))
        if client is None:
            client = client_address(peer, forwarded_for, self.security.trusted_proxies)
            _keep(self._addresses, (peer, forwarded_for), client, TRIED_MAX)
        return client

    def with_certificate(self, head: Head, certificate: Certificate) -> Head:
        """Return a header block without a token, with the name and the rights of the certificate."""
        if self.security.why_not_accepted(certificate):  # it may expire while the rules stay the same
            return head
        rights = self._certified.get(certificate.fingerprint)
        if rights is None:
            rights = _rights_of(self.security.token_of_certificate(certificate))
            _keep(self._certified, certificate.fingerprint, rights, HEADS_MAX)
        return replace(head, **rights)


def _keep[K, V](cache: dict[K, V], key: K, value: V, count_max: int) -> None:
    if len(cache) >= count_max:
        cache.clear()
    cache[key] = value


def _rights_of(token: Token | None) -> dict[str, object]:
    """Return the fields of a `Head` that a credential sets. An unknown one leaves the defaults, which allow nothing."""
    if token is None:
        return {}
    return {
        "credential": token.name,
        "may_read": token.role >= Role.READ,
        "may_write": token.role >= Role.WRITE,
        "may_operate": token.role >= Role.OPERATE,
        "limit": token.limit,
    }


def _fast_headers(block: bytes) -> HeaderList | None:
    """Return the headers of a block, or None if one of them needs the parser."""
    values: dict[bytes, bytes] = {}
    for line in block.split(b"\r\n")[1:]:
        match = _HEADER.fullmatch(line)
        if match is None:
            return None
        name = match[1].lower()
        if name not in _FAST_HEADERS or name in values:
            return None
        values[name] = match[2]
    options = values.get(b"connection", b"keep-alive").lower().split(b",")
    if any(option.strip() not in _CONNECTION_OPTIONS for option in options):
        return None
    if values.get(b"content-type", b"").lower().startswith(b"multipart/"):
        return None
    return list(values.items())


def _read_constant(block: bytes, security: Security, tls: NodeTls) -> Head | None:
    """Parse a block without its varying headers. Return None if it does not suit the fast path."""
    headers = _fast_headers(block)
    if headers is None:
        return None
    try:
        fields = read_fields(headers)
        admit_origin(security, tls, fields)
    except ProblemError:
        return None

    head = Head(fields, needs_check=fields.x_raft_cluster is not None, cluster=fields.x_raft_cluster)
    if not security.tokens:  # such a node allows everything
        return replace(head, may_read=True, may_write=True, may_operate=True)
    if fields.authorization is None:
        return replace(head, needs_certificate=True)
    digest = digest_of(fields.authorization)
    return None if digest is None else replace(head, needs_check=True, token=digest, **_rights_of(security.token_of(digest)))
