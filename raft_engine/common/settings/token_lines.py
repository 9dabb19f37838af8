"""The lines of a tokens file, as nodes and raftctl read them.

A line is `role name sha256:HEX` for a token, or `role name cert:DNS-NAME` for a client with a
certificate; `#` begins a comment, also after a line.

A client that is *limited* to some keys has the line `monitor name:prefix-rights:role:PREFIX,PREFIX CREDENTIAL`.
The second word has only one valid spelling, so that all nodes compute the same tag.

`GET /v1/settings/compare` uses the *tag* of a tokens file, which is the SHA-256 in hex of the file's
distinct lines. For the tag, comments are removed, words are separated by single spaces, and the third
word is in lower case. The lines are then sorted and joined by line feeds.

Source: docs/internals/formats.md.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from raft_engine.common.net.hosts import is_domain
from raft_engine.common.texts.text import printable

ROLES: Final = ("monitor", "read", "write", "operate", "admin")
"""Each role includes the permissions of the roles before it."""
DIGEST_PREFIX: Final = "sha256:"
HOST_PREFIX: Final = "cert:"
ID_DIGITS: Final = 8
LIMITED_ROLES: Final = ("read", "write")
PREFIXES_MAX: Final = 32
PREFIX_BYTES_MAX: Final = 256
_LIMITED: Final = ":prefix-rights:"
_RESERVED: Final = b"raftctl/"
_WITH_ID: Final = re.compile(rf"([0-9a-f]{{{ID_DIGITS}}})\.(client-.+)")
"""Matches a client's DNS name with an id, which begins like `5f3a9c1e.client-alice`. The groups are the id and the rest."""


class TokenLine(NamedTuple):
    """One client. It has either the SHA-256 of a token (`digest`), or the DNS name in a certificate (`host`).

    If there are `prefixes`, the role holds only for the keys that begin with one of them.
    """

    role: str
    name: str
    digest: bytes = b""
    host: str = ""
    prefixes: tuple[bytes, ...] = ()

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

    @property
    def rights(self) -> str:
        """The role and the prefixes for a message, such as `write on shop/, jobs/`."""
        return f"{self.role} on {shown_prefixes(self.prefixes)}" if self.prefixes else self.role

    @property
    def words(self) -> tuple[str, str]:
        """The first two words of the line, which are the role and the name unless the client is limited."""
        if not self.prefixes:
            return self.role, self.name
        return "monitor", f"{self.name}{_LIMITED}{self.role}:{_encoded(self.prefixes)}"

    def __str__(self) -> str:
        credential = HOST_PREFIX + self.host if self.host else DIGEST_PREFIX + self.digest.hex()
        return " ".join([*self.words, credential])


def shown_prefixes(prefixes: Iterable[bytes], separator: str = ", ") -> str:
    """Return prefixes as text for a message."""
    return separator.join(printable(prefix.decode("utf-8", "backslashreplace")) for prefix in prefixes)


def check_prefixes(role: str, prefixes: Sequence[bytes]) -> None:
    """Check that a role can be limited to these prefixes.

    Raises:
        ValueError: It cannot. The message quotes no prefix.
    """
    if role not in LIMITED_ROLES:
        raise ValueError(f"only the roles {' and '.join(LIMITED_ROLES)} can be limited to prefixes")
    if len(prefixes) > PREFIXES_MAX:
        raise ValueError(f"there are {len(prefixes)} prefixes; at most {PREFIXES_MAX} are allowed")
    for prefix in prefixes:
        if not 1 <= len(prefix) <= PREFIX_BYTES_MAX:
            raise ValueError(f"a prefix has {len(prefix)} bytes; 1 to {PREFIX_BYTES_MAX} are allowed")
        if prefix.startswith(_RESERVED) or _RESERVED.startswith(prefix):
            raise ValueError(f"a prefix matches keys below {_RESERVED.decode()}, which belong to raftctl")


def client_of(first_word: str, second_word: str) -> TokenLine:
    """Return the client, without a credential, that the first two words of a line describe.

    Raises:
        ValueError: The words have the mark of a limited client, but are invalid. The message never quotes them.
    """
    name, is_limited, rights = second_word.partition(_LIMITED)
    if not is_limited:
        return TokenLine(first_word, second_word)
    role, _, encoded = rights.partition(":")
    if first_word != "monitor" or not name:
        raise ValueError(f"a line with prefixes begins with `monitor name{_LIMITED}role:`")
    prefixes = tuple(map(unquote_to_bytes, encoded.split(","))) if encoded.isascii() else ()
    if _encoded(prefixes) != encoded:
        raise ValueError("in a prefix, write letters, digits and / : . _ - ~ as they are, and every other byte like %2C")
    check_prefixes(role, prefixes)
    return TokenLine(role, name, prefixes=prefixes)


def _encoded(prefixes: Iterable[bytes]) -> str:
    return ",".join(quote(prefix, safe="/:") for prefix in prefixes)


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
    if is_conflict_marker(line):
        raise ValueError("found a merge conflict; keep the lines of both sides, and delete the markers")
    if len(words) == 4 and words[3] == "-":
        words = words[:3]  # the output of sha256sum ends with a dash
    if len(words) != 3:
        raise ValueError(f"found {len(words)} words; a line is `role name sha256:HEX`")
    role, name, credential = words
    if role not in ROLES:
        raise ValueError(f"the role must be one of {', '.join(ROLES)}")
    client = client_of(role, name)
    if credential.startswith(HOST_PREFIX) and is_domain(credential.removeprefix(HOST_PREFIX)):
        return client._replace(host=credential.removeprefix(HOST_PREFIX).lower())
    if not credential.startswith(DIGEST_PREFIX):
        raise ValueError("the third word must be sha256: and 64 hex digits, not the token itself; or cert:NAME")
    digits = credential.removeprefix(DIGEST_PREFIX)
    if not re.fullmatch("[0-9A-Fa-f]{64}", digits):
        raise ValueError("the third word must be sha256: and 64 hex digits")
    return client._replace(digest=bytes.fromhex(digits))


def is_conflict_marker(line: str) -> bool:
    """Return whether git has written a line to delimit the sides of a merge conflict."""
    return line.startswith(("<<<<<<<", "|||||||", "=======", ">>>>>>>"))


def _without_comment(words: list[str]) -> list[str]:
    for at, word in enumerate(words):
        if word.startswith("#") and at != 1:  # the second word is a name, which may begin with `#`
            return words[:at]
    return words


def tag_of(lines: Iterable[TokenLine]) -> str:
    """Return a hash that is equal for files with the same clients. The hash is as secret as the file."""
    return hashlib.sha256("\n".join(sorted(set(map(str, lines)))).encode()).hexdigest()
