"""The fingerprint by which a retry of a command is told from another command with the same idempotency key.

Fingerprints are replicated state, so every node must compute the same BLAKE2b, even if its Python refuses that hash, as
in FIPS mode. A fingerprint protects no secret, and is marked as not used for security.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Final

from raft_engine.kv.blake2b import blake2b

_BYTES: Final = 16


def _fingerprint_from(module: str) -> Callable[[bytes], bytes]:
    new = import_module(module).blake2b

    def fingerprint(data: bytes) -> bytes:
        digest: bytes = new(data, digest_size=_BYTES, usedforsecurity=False).digest()
        return digest

    return fingerprint


def _native_fingerprint() -> Callable[[bytes], bytes] | None:
    """Return a function that uses Python's own hash, or None if Python refuses that hash.

    In FIPS mode, Red Hat's `hashlib` has the BLAKE2b of OpenSSL, which takes no digest size. `_blake2` is CPython's own.
    """
    for module in ("hashlib", "_blake2"):
        with suppress(Exception):  # each distribution refuses with another error
            native = _fingerprint_from(module)
            if native(b"") == _plain_fingerprint(b""):
                return native
    return None


def _plain_fingerprint(data: bytes) -> bytes:
    return blake2b(data, _BYTES)


fingerprint_of: Final = _native_fingerprint() or _plain_fingerprint
IS_HASH_SLOW: Final = fingerprint_of is _plain_fingerprint
WHY_HASH_IS_SLOW: Final = (
    "this Python refuses the hash BLAKE2b, as in FIPS mode, so the node computes it in plain Python; a write with an "
    "idempotency key then takes about 2 s for each MiB, so keep such writes small, or use another Python"
)
