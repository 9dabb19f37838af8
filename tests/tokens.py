"""Tokens in the form that a tokens file has."""

from __future__ import annotations

import hashlib


def hash_token(token: str) -> str:
    return f"sha256:{hashlib.sha256(token.encode()).hexdigest()}"
