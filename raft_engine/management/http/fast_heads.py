"""Parses the header blocks of the fast path."""

from __future__ import annotations

import re
from typing import Final

import msgspec

from raft_engine.kv.commands import VALUE_BYTES_MAX
from raft_engine.management.authentication import digest_of
from raft_engine.management.protocol.access import Role, Security
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import (
    Fields,
    HeaderList,
    admit_origin,
    read_fields,
)
from raft_engine.transport.credentials import NodeTls

_HEADER: Final = re.compile(rb"([!#$%&'*+.^_`|~0-9A-Za-z-]+):[ ]?([\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?)")
"""A header line. The groups are the name, and a value of printable ASCII that neither begins nor ends with a space."""
_FAST_HEADERS: Final = {
    b"host",
    b"content-length",
    b"content-type",
    b"authorization",
    b"user-agent",
    b"accept",
    b"accept-encoding",
    b"accept-language",
    b"connection",
    b"upgrade",
    b"http2-settings",
    b"sec-fetch-mode",
    b"x-raft-cluster",
}
"""The headers that a fast request may have. Headers that have no effect here are ignored, and so
is every Upgrade header (RFC 9110 7.8).
"""
_CONNECTION_OPTIONS: Final = {b"keep-alive", b"upgrade", b"http2-settings"}
"""The accepted values of the Connection header."""


class Head(msgspec.Struct, frozen=True, gc=False):
    """A parsed header block.

    Attributes:
        content_length: The declared length of the body, or None.
        needs_check: Whether the block has a token or names a cluster. `FastPath._may_use` must then approve each
            request, because the verdict depends on the client's address and on the node's present cluster id.
        needs_certificate: Whether the connection's certificate decides the access, because the block has no token.
        token: The digest of the token, or empty if there is none or the node needs none.
        credential: The name of the token or certificate, or empty if there is none.
        may_read: Whether the token's role includes `read`. `may_write` and `may_operate` are alike.
        cluster: The cluster id in X-Raft-Cluster, or None.
        fields: The headers as a handler gets them.
    """

    content_length: int | None
    needs_check: bool
    needs_certificate: bool
    token: bytes
    credential: str
    may_read: bool
    may_write: bool
    may_operate: bool
    cluster: bytes | None
    fields: Fields


def _fast_headers(block: bytes) -> HeaderList | None:
    """Return the headers of a block, or None if one of them needs the parser."""
    headers: HeaderList = []
    for line in block.split(b"\r\n")[:-1]:
        match = _HEADER.fullmatch(line)
        if match is None:
            return None
        headers.append((match[1].lower(), match[2]))
    values = dict(headers)
    has_repeated_name = len(values) < len(headers)
    if has_repeated_name or not _FAST_HEADERS.issuperset(values):
        return None
    options = values.get(b"connection", b"keep-alive").lower().split(b",")
    if any(option.strip() not in _CONNECTION_OPTIONS for option in options):
        return None
    if values.get(b"content-type", b"").lower().startswith(b"multipart/"):
        return None
    length = values.get(b"content-length")
    if length is not None and (not length.isdigit() or len(length) > len(str(VALUE_BYTES_MAX))):
        return None
    return headers


def read_head(block: bytes, security: Security, tls: NodeTls) -> Head | None:
    """Return the parsed header block, or None if the block does not suit the fast path."""
    headers = _fast_headers(block)
    if headers is None:
        return None
    try:
        fields = read_fields(headers)
        admit_origin(security, tls, fields)
    except ProblemError:
        return None

    digest = None
    token = None
    role = Role.ADMIN  # a node without tokens allows everything
    if security.tokens:
        digest = digest_of(fields.authorization)
        token = None if digest is None else security.token_of(digest)
        role = Role.OPEN if token is None else token.role
    return Head(
        content_length=int(fields.content_length) if fields.content_length else None,
        needs_check=bool(digest) or fields.x_raft_cluster is not None,
        needs_certificate=bool(security.tokens) and fields.authorization is None,
        token=digest or b"",
        credential="" if token is None else token.name,
        may_read=role >= Role.READ,
        may_write=role >= Role.WRITE,
        may_operate=role >= Role.OPERATE,
        cluster=fields.x_raft_cluster,
        fields=fields,
    )
