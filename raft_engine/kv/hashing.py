"""The digest of a view: a SHA-256 that a second thread computes while the next blocks are read.

Reading and hashing large values take about equally long, and both release the GIL. The second thread
is used only while no client is served, so that a digest never takes two processors from clients.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Generator
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import Final

from raft_engine.common.pacer import DEMAND, paced
from raft_engine.common.threads import Workers
from raft_engine.kv.stream import encode_body
from raft_engine.kv.views import View

THREAD_FROM_BYTES: Final = 4 * 1024 * 1024
"""Less data is hashed so quickly that no thread is started."""
WAITING_BLOCKS_MAX: Final = 8


def digest_steps(view: View) -> Generator[None, None, str]:
    """Compute the digest, yielding after each block; return it in hexadecimal."""
    with closing(view), closing(OverlappedHash()) as digest:
        for block in paced(encode_body(view)):
            digest.update(block)
            yield
        return digest.hexdigest()


class OverlappedHash:
    """The SHA-256 of a series of blocks. One thread at a time may use it, and must close it."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self._size_bytes = 0
        self._thread = Workers(1, "kv-hash")
        self._waiting: deque[Future[None]] = deque()

    def update(self, block: bytes) -> None:
        self._size_bytes += len(block)
        if self._size_bytes > THREAD_FROM_BYTES and not DEMAND.factor:  # the factor is 0 while no client is served
            self._wait(WAITING_BLOCKS_MAX - 1)
            with suppress(RuntimeError):  # no thread can be started
                self._waiting.append(self._thread.submit(self._hash.update, block))
                return
        self._wait(0)
        self._hash.update(block)

    def hexdigest(self) -> str:
        self._wait(0)
        return self._hash.hexdigest()

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _wait(self, blocks_left: int) -> None:
        """Wait until at most this many blocks are left for the second thread."""
        while len(self._waiting) > blocks_left:
            self._waiting.popleft().result()
