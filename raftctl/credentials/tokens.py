"""Generates bearer tokens, and reads the tokens file with which nodes recognise them.

Nodes keep the hash alone. A token has 256 random bits, so a fast hash is sufficient.

A client certificate has two DNS names: the owner's name, `client-bob.orders`, and a name with a random id,
`5f3a9c1e.client-bob.orders`. The file admits the second name, so a new certificate of the same owner never
re-admits a revoked certificate. Nodes of every version enforce that, as they only compare DNS names.
Source: docs/security.md (tokens).
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.settings.token_lines import (
    ID_DIGITS,
    ROLES,
    TokenLine,
    check_prefixes,
    is_conflict_marker,
    owner_of,
    parse_line,
)
from raft_engine.common.texts.text import UnreadableTextError, read_text
from raftctl.errors import CtlError, usage
from raftctl.text import typed_bytes

TOKENS_FILE: Final = "tokens"
_BYTES: Final = 32
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")


class Token(NamedTuple):
    """A new bearer token. `line` is the token's line for the tokens file of the nodes."""

    secret: str
    line: TokenLine


def check_role(role: str) -> None:
    """Check that a role exists.

    Raises:
        CtlError: `usage` if there is no such role.
    """
    if role not in ROLES:
        raise usage(f"there is no role {role!r}", f"roles: {', '.join(ROLES)}, each with the rights of those before it")


def checked_prefixes(role: str, typed: Sequence[str]) -> tuple[bytes, ...]:
    """Return the values of `--prefix`, each once.

    Raises:
        CtlError: `usage` if the role cannot be limited to them.
    """
    prefixes = tuple(dict.fromkeys(map(typed_bytes, typed)))
    if prefixes:
        try:
            check_prefixes(role, prefixes)
        except ValueError as error:
            raise usage(f"--prefix: {error}", "use the role read or write, and a prefix such as shop/") from None
    return prefixes


def as_typed(prefixes: Iterable[bytes]) -> list[str]:
    """Return prefixes as the values of `--prefix` in a command."""
    return [prefix.decode("utf-8", "surrogateescape") for prefix in prefixes]


def owner_name(name: str) -> str:
    """Return the one spelling in which an owner's name is stored and compared.

    It is lower case, because the name is part of a DNS name. Existing files may have any spelling.
    """
    return name.lower()


def digest_of(token: str) -> bytes:
    """Return the hash by which the tokens file knows a token."""
    return hashlib.sha256(token.encode()).digest()


def has_admin(lines: Iterable[TokenLine]) -> bool:
    return any(line.role == "admin" for line in lines)


def with_new_id(owner: str) -> str:
    """Return the DNS name of a new credential of `owner`, such as `5f3a9c1e.client-bob.orders`."""
    return f"{secrets.token_hex(ID_DIGITS // 2)}.{owner}"


def has_id(host: str) -> bool:
    """Return whether a DNS name stands for one credential, and not for all credentials of an owner."""
    return owner_of(host) != host


def read_lines(path: Path) -> list[tuple[str, TokenLine | None]]:
    """Return each line of a tokens file as it is written, together with the client that the line admits, if any.

    Raises:
        CtlError: `config` if nodes would refuse the file.
    """
    try:
        texts = read_text(path).splitlines()
    except UnreadableTextError as error:
        raise CtlError("config", str(error), hint=error.hint) from error
    except OSError as error:
        message = f"{path} cannot be read: {error.strerror}"
        hint = "run the command in the directory that contains certs/, or pass --dir"
        raise CtlError("config", message, hint=hint) from error
    lines = []
    for number, text in enumerate(texts, start=1):
        try:
            lines.append((text, parse_line(text)))
        except ValueError as error:
            after_merge = f"then copy {path} over each machine's copy that has the conflict too"
            hint = after_merge if is_conflict_marker(text) else "correct or delete that line"
            raise CtlError("config", f"{path} line {number}: {error}", hint=hint) from None
    return lines


def new_token(role: str, name: str, prefixes: Sequence[str] = ()) -> Token:
    """Return a new token.

    Raises:
        CtlError: `usage` if there is no such role, or if the name or the prefixes do not fit into a line.
    """
    check_role(role)
    if _NAME.fullmatch(name) is None:
        hint = "use letters, digits and . _ @ -, without spaces"
        raise usage(f"the name {name!r} is not allowed in the tokens file", hint)
    secret = secrets.token_urlsafe(_BYTES)
    return Token(secret, TokenLine(role, owner_name(name), digest_of(secret), prefixes=checked_prefixes(role, prefixes)))
