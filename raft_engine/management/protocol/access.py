"""Access control: bearer tokens with roles, allowed Host headers, and no requests from web pages.

A loopback address does not authenticate a client, because any page in a browser on the same machine
can send requests to it. So the Host header must be an IP address, an allowed name or a name in the
node's certificate, which defeats DNS rebinding, and a request with an Origin header is refused.

Only the hashes of tokens are stored. Tokens are random strings, so a fast hash is sufficient. The
file, logs and errors never contain a token. Source: OWASP DNS rebinding.
"""

from __future__ import annotations

import enum
import hmac
import os
import stat
import time
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from shlex import quote
from typing import NamedTuple

import msgspec

from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.installer.clients import decommissioned_in, revoked_in
from raft_engine.common.net.hosts import is_ip_address
from raft_engine.common.settings.token_lines import TokenLine, parse_line
from raft_engine.common.texts.text import UnreadableTextError, read_text
from raft_engine.common.tls import node_ids, why_exposed
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.proxies import Network
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId

_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
_WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH


class Role(enum.IntEnum):
    """The role of a token. A higher role includes the permissions of the lower roles."""

    OPEN = 0
    """No token is required: for probes."""
    MONITOR = 1
    """May read the status and metrics, but no keys."""
    READ = 2
    WRITE = 3
    """May write keys, except the keys of raftctl."""
    OPERATE = 4
    ADMIN = 5

    def __str__(self) -> str:
        return self.name.lower()


class Limit(msgspec.Struct, frozen=True):
    """A role that holds only for the keys with certain prefixes. `prefix_rights.py` applies it."""

    role: Role
    prefixes: tuple[bytes, ...]


class Token(msgspec.Struct, frozen=True):
    """One line of the tokens file: a credential, with its role and the name of its owner.

    The credential is either a token, whose SHA-256 is `digest`, or a certificate with the DNS name `host`.
    A credential with a `limit` has the role `monitor`, so code that looks only at the role refuses it every key.
    """

    role: Role
    name: str
    digest: bytes
    host: str = ""
    limit: Limit | None = None

    @classmethod
    def of(cls, line: TokenLine) -> Token:
        role = Role[line.role.upper()]
        if line.prefixes:
            return cls(Role.MONITOR, line.name, line.digest, line.host, Limit(role, line.prefixes))
        return cls(role, line.name, line.digest, line.host)

    @property
    def line(self) -> TokenLine:
        if self.limit is None:
            return TokenLine(str(self.role), self.name, self.digest, self.host)
        return TokenLine(str(self.limit.role), self.name, self.digest, self.host, self.limit.prefixes)


class Notes(msgspec.Struct, frozen=True):
    """What the comments of a tokens file record: the ids of revoked credentials, and of decommissioned nodes."""

    revoked: frozenset[str] = frozenset()
    decommissioned: frozenset[NodeId] = frozenset()


class TokensFile(NamedTuple):
    tokens: tuple[Token, ...] = ()
    notes: Notes = Notes()


class Security(msgspec.Struct, frozen=True):
    """Who may use an endpoint.

    Attributes:
        tokens: If this is empty, every client that reaches the endpoint has all permissions.
        hosts: The accepted host names, in lower case and without a port.
        refused_ids: The ids among `tokens` that other members have revoked.
        refused_nodes: The decommissioned nodes that are refused at present.
    """

    hosts: frozenset[str]
    tokens: tuple[Token, ...] = ()
    tls: TlsSettings | None = None
    trusted_proxies: tuple[Network, ...] = ()
    notes: Notes = Notes()
    refused_ids: frozenset[str] = frozenset()
    refused_nodes: frozenset[NodeId] = frozenset()

    @property
    def has_admin(self) -> bool:
        """Whether some client has all permissions."""
        return not self.tokens or any(one.role is Role.ADMIN for one in self.tokens)

    def token_of_certificate(self, certificate: Certificate) -> Token | None:
        """Return the line of the tokens file for a verified certificate.

        The result is None if there is no such line, or the certificate is no longer accepted. A
        node of the cluster may always see the status.
        """
        if self.tls is None or self.why_not_accepted(certificate):
            return None
        matching = [line for line in self.tokens if line.host and line.host in certificate.hosts and self._is_valid(line)]
        if matching:
            return max(matching, key=_rank)
        nodes = sorted(node_ids(certificate, self.tls.domain))
        return Token(Role.MONITOR, f"node-{nodes[0]}", b"") if nodes else None

    def why_not_accepted(self, certificate: Certificate) -> str:
        """Return why a verified certificate does not count any more, or ""."""
        if self.tls is None:
            return "TLS was switched off"
        if certificate.fingerprint in self.tls.refuse:
            return "it is listed in tls.refuse"
        if self.refused_nodes and (nodes := node_ids(certificate, self.tls.domain)) and nodes <= self.refused_nodes:
            return "its node is decommissioned"
        if certificate.not_after < time.time() and not self.tls.accept_expired:
            return f"it expired on {utc(certificate.not_after)}"
        return ""

    def token_of(self, digest: bytes) -> Token | None:
        """Return the token with this SHA-256, or None if it is unknown. The time taken does not
        depend on the digest.
        """
        found: Token | None = None
        for known in self.tokens:
            if hmac.compare_digest(known.digest, digest):
                found = known
        return found if found is not None and self._is_valid(found) else None

    def _is_valid(self, token: Token) -> bool:
        return not self.refused_ids or token.line.id not in self.refused_ids

    def answers_for(self, host_header: str) -> bool:
        """Return whether a Host header (with or without port) is accepted.

        An IP address is always accepted. Probes and port mappings use addresses that this node does
        not know, and a web page cannot forge an address.
        """
        host = host_name(host_header)
        return host in self.hosts or is_ip_address(host)


def _rank(token: Token) -> tuple[Role, Role]:
    """Order the lines that match one certificate. A limited line ranks above `monitor`, and below `read`."""
    return token.role, token.role if token.limit is None else token.limit.role


@lru_cache(maxsize=64)
def host_name(authority: str) -> str:
    """Return the lower-case host of `host`, `host:port`, `[v6]` or `[v6]:port`."""
    if authority.startswith("["):
        return authority[1:].partition("]")[0].lower()
    return authority.partition(":")[0].lower().rstrip(".")


def allowed_hosts(listen: str, advertised: str, extra: Iterable[str] = ()) -> frozenset[str]:
    """Return the accepted hosts: the listen host, the advertised host and `localhost`.

    `localhost` is included because port forwarding can bring it to any address, and no web page can
    rebind it.

    Args:
        listen: The `host:port` on which the node listens.
        advertised: The advertised URL.
        extra: Further names from node.toml.
    """
    without_scheme = advertised.partition("://")[2]
    advertised_authority = without_scheme.partition("/")[0]
    hosts = {host_name(listen), host_name(advertised_authority), *map(host_name, extra)}
    hosts.update(_LOOPBACK_NAMES)
    return frozenset(hosts - {"", "0.0.0.0", "::"})  # noqa: S104 (taken out: no host has this name)


def why_tokens_exposed(path: Path) -> str:
    """Return why other users can read or change a tokens file, or "" if no reason is known."""
    owner = path.stat().st_uid
    if owner not in {0, os.geteuid()}:
        return f"{path} belongs to user {owner}, who can change its tokens; this node runs as user {os.geteuid()}"
    return why_exposed(path)


def load_tokens(path: Path) -> TokensFile:
    """Return the tokens and the notes of a file.

    Raises:
        ConfigError: The file is unreadable, other users can write it, or a line is invalid. The
            message never quotes a line.
    """
    try:
        if path.stat().st_mode & _WRITABLE_BY_OTHERS:
            raise ConfigError(f"other users can write {path}; fix it with: chmod go-w {quote(str(path))}")
        lines = read_text(path).splitlines()
    except UnreadableTextError as error:
        raise ConfigError(f"{error}; {error.hint}") from error
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error}") from error
    tokens: list[Token] = []
    for number, text in enumerate(lines, start=1):
        try:
            line = parse_line(text)
        except ValueError as error:
            raise ConfigError(f"{path} line {number}: {error}") from None
        if line is not None:
            tokens.append(Token.of(line))
    if not tokens:
        raise ConfigError(f"{path} has no token; a line is `role name sha256:HEX`")
    content = "\n".join(lines)
    return TokensFile(
        tuple(tokens), Notes(frozenset(revoked_in(content)), frozenset(map(NodeId, decommissioned_in(content))))
    )
