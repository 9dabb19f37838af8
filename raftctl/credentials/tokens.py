"""Generates bearer tokens, and writes the line by which a node knows one.

Nodes keep the hash alone. A token has 256 random bits, so a fast hash is sufficient.
Source: docs/security.md (tokens).
"""

from __future__ import annotations

import hashlib
import re
import secrets
from typing import Final, NamedTuple

from raftctl.errors import usage

ROLES: Final = ("monitor", "read", "write", "operate", "admin")
_BYTES: Final = 32
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")


class Token(NamedTuple):
    """`line`: for the tokens file of the nodes."""

    secret: str
    line: str


def check_role(role: str) -> None:
    """Raises: CtlError: usage."""
    if role not in ROLES:
        raise usage(f"there is no role {role!r}", f"roles: {', '.join(ROLES)}, each with the rights of those before it")


def admitting(tokens: str, role: str, name: str, host: str) -> str:
    """Return the text of a tokens file that gives a certificate this role, and no other.

    Args:
        host: the DNS name in the certificate.
    """
    credential = f"cert:{host}"
    kept = [line for line in tokens.splitlines() if line.split()[2:3] != [credential]]
    return "\n".join([*kept, f"{role} {name} {credential}", ""])


def new_token(role: str, name: str) -> Token:
    """Raises: CtlError: usage, there is no such role, or the name does not fit into a line."""
    check_role(role)
    if _NAME.fullmatch(name) is None:
        raise usage(
            f"the name {name!r} does not fit into the tokens file", "use letters, digits and . _ @ -, without spaces"
        )
    secret = secrets.token_urlsafe(_BYTES)
    return Token(secret, f"{role} {name} sha256:{hashlib.sha256(secret.encode()).hexdigest()}")
