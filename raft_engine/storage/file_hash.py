"""A quick hash of a whole file, which shows that a copy has the same bytes as its original.

The hash is GMAC (NIST SP 800-38D) with a fixed key. It has 128 bits, and detects accidents, not forgeries. On a
processor without SHA instructions, SHA-256 would take as long as the digest that this hash saves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raft_engine.common.pacer import paced

_STEP_BYTES: Final = 256 * 1024
_KEY: Final = b"raft_engine.file"
_NONCE: Final = bytes(12)


def file_hash(read: Callable[[int, int], bytes], size_bytes: int) -> str:
    """Return the hash of a file in hexadecimal. Blocks, and pauses for clients.

    Args:
        read: Returns the bytes at an offset, given their number. It may raise an error to end the work.
    """
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes  # only a rebuild needs the library

    gmac = Cipher(algorithms.AES(_KEY), modes.GCM(_NONCE)).encryptor()
    for offset in paced(range(0, size_bytes, _STEP_BYTES)):
        gmac.authenticate_additional_data(read(offset, min(_STEP_BYTES, size_bytes - offset)))
    gmac.finalize()
    return gmac.tag.hex()
