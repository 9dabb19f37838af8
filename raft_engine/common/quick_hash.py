"""The *quick hash*, which shows that two nodes have read the same bytes.

The hash is GMAC (NIST SP 800-38D) with a fixed key. It has 128 bits, and detects accidents, not forgeries. On a
processor without SHA instructions, SHA-256 would take as long as the digest that this hash saves.
"""

from __future__ import annotations

from typing import Final

_KEY: Final = b"raft_engine.file"
_NONCE: Final = bytes(12)


class QuickHash:
    """The quick hash of a series of blocks."""

    def __init__(self) -> None:
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes  # only a rebuild needs the library

        self._gmac = Cipher(algorithms.AES(_KEY), modes.GCM(_NONCE)).encryptor()

    def update(self, block: bytes) -> None:
        self._gmac.authenticate_additional_data(block)

    def finish(self) -> str:
        """Return the hash in hexadecimal. No call may follow."""
        self._gmac.finalize()
        return self._gmac.tag.hex()
