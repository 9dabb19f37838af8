"""Requests and credentials that several tests of the endpoint share."""

from __future__ import annotations

from raft_engine.management.protocol.access import Role, Security, Token
from tests.tokens import hash_token

PUT = b"PUT /v1/kv/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv"
GET = b"GET /v1/kv/key HTTP/1.1\r\nHost: localhost\r\n\r\n"
BEARER = "Authorization: Bearer secret"


def access(*roles: Role) -> Security:
    lines = [(Role.ADMIN, "other"), *((role, "secret") for role in roles)]
    tokens = tuple(Token(role, text[0], bytes.fromhex(hash_token(text)[7:])) for role, text in lines)
    return Security(frozenset({"localhost"}), tokens)
