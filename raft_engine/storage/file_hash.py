"""The hash of a whole file, which shows that a copy has the same bytes as its original."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from xxhash import xxh3_128

from raft_engine.common.system.pacer import awaited, paced

_STEP_BYTES: Final = 1024 * 1024


def file_hash(read: Callable[[int, int], bytes], size_bytes: int) -> str:
    """Return the hash of a file in hexadecimal. Blocks, and pauses only for the disk, because a rebuild waits for it.

    Args:
        read: Returns the bytes at an offset, given their number. It may raise an error to end the work.
    """
    hasher = xxh3_128()
    with awaited():
        for offset in paced(range(0, size_bytes, _STEP_BYTES)):
            hasher.update(read(offset, min(_STEP_BYTES, size_bytes - offset)))
    return hasher.hexdigest()
