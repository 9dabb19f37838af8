"""Access control: bearer tokens with roles, allowed Host headers, and no browsers.

A loopback address is no authentication, as every page in a browser of the same machine can send
requests to it. Therefore the Host header must be an address or a name in the allow-list, which a
rebound DNS name is not, and a request with an Origin is refused.

Only the hashes of tokens are stored. Tokens are random strings, so a fast hash is sufficient; the
file, logs and errors never contain a token.
Source: OWASP DNS rebinding.
"""

from __future__ import annotations

import enum
import hashlib
import hmac
import ipaddress
import os
import stat
import time
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from shlex import quote

import msgspec

from raft_engine.common.certificates import Certificate, utc
from raft_engine.common.text import UnreadableTextError, read_text
from raft_engine.common.tls import node_ids, why_exposed
from raft_engine.common.token_lines import DIGEST_PREFIX, parse_line
from raft_engine.errors import ConfigError
from raft_engine.management.proxies import Network
from raft_engine.transport.tls_settings import TlsSettings

_LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")
_WRITABLE_BY_OTHERS = stat.S_IWGRP | stat.S_IWOTH


class Role(enum.IntEnum):
    """The role of a token. A higher role includes the permissions of the lower ones."""

    OPEN = 0
    """No token is required: for probes."""
    MONITOR = 1
    """Status and metrics, but no key."""
    READ = 2
    WRITE = 3
    """Keys, except those of raftctl."""
    OPERATE = 4
    ADMIN = 5

    def __str__(self) -> str:
        return self.name.lower()


class Token(msgspec.Struct, frozen=True):
    """The SHA-256 of a token, or the DNS name in a certificate, with its role and the name of its
    owner.
    """

    role: Role
    name: str
    digest: bytes
    host: str = ""


class Security(msgspec.Struct, frozen=True):
    """`tokens` empty: every client that reaches the endpoint has all permissions (loopback).
    `hosts`: lower case, without port.
    """

    hosts: frozenset[str]
    tokens: tuple[Token, ...] = ()
    tls: TlsSettings | None = None
    trusted_proxies: tuple[Network, ...] = ()

    @property
    def has_admin(self) -> bool:
        """Whether some client has all permissions."""
        return not self.tokens or any(one.role is Role.ADMIN for one in self.tokens)

    def token_of_certificate(self, certificate: Certificate) -> Token | None:
        """Return the line for a verified certificate; None: there is none, or it is not accepted
        any more. A node of the cluster may see the status.
        """
        if self.tls is None or self.why_not_accepted(certificate):
            return None
        found = [known for known in self.tokens if known.host and known.host in certificate.hosts]
        if found:
            return max(found, key=lambda known: known.role)
        nodes = sorted(node_ids(certificate, self.tls.domain))
        return Token(Role.MONITOR, f"node-{nodes[0]}", b"") if nodes else None

    def why_not_accepted(self, certificate: Certificate) -> str:
        """Return why a verified certificate does not count any more, or ""."""
        if self.tls is None:
            return "TLS was switched off"
        if certificate.fingerprint in self.tls.refuse:
            return "it is listed in tls.refuse"
        if certificate.not_after < time.time() and not self.tls.accept_expired:
            return f"it expired on {utc(certificate.not_after)}"
        return ""

    def token_of(self, digest: bytes) -> Token | None:
        """Return the token with this SHA-256; None: it is unknown. The duration does not depend on
        the digest.
        """
        found: Token | None = None
        for known in self.tokens:
            if hmac.compare_digest(known.digest, digest):
                found = known
        return found

    def answers_for(self, host_header: str) -> bool:
        """Return whether a Host header (with or without port) is accepted.

        An IP address always is: probes and port mappings use addresses that this node does not
        know, and a web page cannot forge one.
        """
        host = host_name(host_header)
        return host in self.hosts or is_address(host)


@lru_cache(maxsize=64)
def host_name(authority: str) -> str:
    """Return the lower-case host of `host`, `host:port`, `[v6]` or `[v6]:port`."""
    if authority.startswith("["):
        return authority[1:].partition("]")[0].lower()
    return authority.partition(":")[0].lower().rstrip(".")


def allowed_hosts(listen: str, advertised: str, extra: Iterable[str] = ()) -> frozenset[str]:
    """Return the accepted hosts: the listening one, the advertised one, and `localhost`, which a
    forwarded port brings to any address and no web page can rebind.

    Args:
        listen: host:port.
        advertised: http(s) URL.
        extra: further names from the node file.
    """
    hosts = {host_name(listen), host_name(advertised.partition("://")[2].partition("/")[0]), *map(host_name, extra)}
    hosts.update(_LOOPBACK_NAMES)
    return frozenset(hosts - {"", "0.0.0.0", "::"})  # noqa: S104 (taken out: no host has this name)


@lru_cache(maxsize=64)
def is_address(host: str) -> bool:
    """Return whether `host` is an IP address."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Return whether `host` is reachable only from this machine."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def hash_token(token: str) -> str:
    """Return a token in the form used in a token file."""
    return DIGEST_PREFIX + hashlib.sha256(token.encode()).hexdigest()


def why_tokens_exposed(path: Path) -> str:
    """Return why the hashes of a token file are not secret, or its tokens not those of this node;
    "" if neither is known.
    """
    owner = path.stat().st_uid
    if owner not in {0, os.geteuid()}:
        return f"{path} belongs to user {owner}, who can change its tokens; this node runs as user {os.geteuid()}"
    return why_exposed(path)


def load_tokens(path: Path) -> tuple[Token, ...]:
    """Return the tokens of a file.

    Raises: ConfigError: it is unreadable, other users can write it, or a line is invalid; the
    message never quotes a line.
    """
    try:
        if path.stat().st_mode & _WRITABLE_BY_OTHERS:
            raise ConfigError(f"other users can write {path}; fix it with: chmod go-w {quote(str(path))}")
        lines = read_text(path).splitlines()
    except (OSError, UnreadableTextError) as error:
        raise ConfigError(f"{path} cannot be read: {error}") from error
    tokens: list[Token] = []
    for number, text in enumerate(lines, start=1):
        try:
            line = parse_line(text)
        except ValueError as error:
            raise ConfigError(f"{path} line {number}: {error}") from None
        if line is not None:
            tokens.append(Token(Role[line.role.upper()], line.name, line.digest, line.host))
    if not tokens:
        raise ConfigError(f"{path} has no token; a line is `role name sha256:HEX`")
    return tuple(tokens)
