"""The lines of a tokens file, as nodes and raftctl read them.

A line is `role name sha256:HEX` for a token, or `role name cert:DNS-NAME` for a client with a
certificate; `#` begins a comment, also after a line.

`GET /v1/settings/compare` uses the *tag* of a tokens file, which is the SHA-256 in hex of the file's
distinct lines. For the tag, comments are removed, words are separated by single spaces, and the third
word is in lower case. The lines are then sorted and joined by line feeds.

Source: docs/internals/formats.md.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from raft_engine.common.hosts import is_domain

ROLES: Final = ("monitor", "read", "write", "operate", "admin")
"""Each role includes the permissions of the roles before it."""
DIGEST_PREFIX: Final = "sha256:"
HOST_PREFIX: Final = "cert:"
ID_DIGITS: Final = 8
_WITH_ID: Final = re.compile(rf"([0-9a-f]{{{ID_DIGITS}}})\.(client-.+)")
"""Matches a client's DNS name with an id, which begins like `5f3a9c1e.client-alice`. The groups are the id and the rest."""


class TokenLine(NamedTuple):
    """One client. It has either the SHA-256 of a token (`digest`), or the DNS name in a certificate (`host`)."""

    role: str
    name: str
    digest: bytes = b""
    host: str = ""

    @property
    def id(self) -> str:
        """The short name of the credential: the start of a token's hash, or the id in a certificate.
        A DNS name without an id gets one from its hash.
        """
        found = _WITH_ID.fullmatch(self.host)
        if found:
            return found[1]
        digest = self.digest or hashlib.sha256(self.host.encode()).digest()
        return digest.hex()[:ID_DIGITS]

    def __str__(self) -> str:
        credential = HOST_PREFIX + self.host if self.host else DIGEST_PREFIX + self.digest.hex()
        return f"{self.role} {self.name} {credential}"


def owner_of(host: str) -> str:
    """Return the DNS name of a client's certificate without the id of the credential."""
    found = _WITH_ID.fullmatch(host)
    return host if found is None else found[2]


def parse_line(line: str) -> TokenLine | None:
    """Return the client in a line, or None if the line is empty or a comment.

    Raises:
        ValueError: The line is invalid. The message never quotes the line.
    """
    words = _without_comment(line.split())
    if not words:
        return None
    if len(words) == 4 and words[3] == "-":
        words = words[:3]  # the output of sha256sum ends with a dash
    if len(words) != 3:
        raise ValueError(f"found {len(words)} words; a line is `role name sha256:HEX`")
    role, name, credential = words
    if role not in ROLES:
        raise ValueError(f"the role must be one of {', '.join(ROLES)}")
    if credential.startswith(HOST_PREFIX) and is_domain(credential.removeprefix(HOST_PREFIX)):
        return TokenLine(role, name, host=credential.removeprefix(HOST_PREFIX).lower())
    if not credential.startswith(DIGEST_PREFIX):
        raise ValueError("the third word must be sha256: and 64 hex digits, not the token itself; or cert:NAME")
    digits = credential.removeprefix(DIGEST_PREFIX)
    if not re.fullmatch("[0-9A-Fa-f]{64}", digits):
        raise ValueError("the third word must be sha256: and 64 hex digits")
    return TokenLine(role, name, bytes.fromhex(digits))


def _without_comment(words: list[str]) -> list[str]:
    for at, word in enumerate(words):
        if word.startswith("#") and at != 1:  # the second word is a name, which may begin with `#`
            return words[:at]
    return words


def tag_of(lines: Iterable[TokenLine]) -> str:
    """Return a hash that is equal for files with the same clients. The hash is as secret as the file."""
    return hashlib.sha256("\n".join(sorted(set(map(str, lines)))).encode()).hexdigest()
