"""An endpoint with a token for each role."""

from __future__ import annotations

from raft_engine.management.protocol.access import Role, Security, Token
from tests.tokens import hash_token

TOKENS = {role: str(role)[0] * 32 for role in Role if role is not Role.OPEN}


def secured(hosts: frozenset[str] = frozenset({"testserver"})) -> Security:
    tokens = (Token(role, str(role), bytes.fromhex(hash_token(text)[7:])) for role, text in TOKENS.items())
    return Security(hosts=hosts, tokens=tuple(tokens))
