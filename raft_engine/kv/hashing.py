"""The digest of a view: a SHA-256 that a second thread computes while the next blocks are read.

Reading and hashing large values take about equally long, and both release the GIL. The second thread
is used only while the read does not pause for clients.
"""

from __future__ import annotations

import enum
import hashlib
from collections import deque
from collections.abc import Generator
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import Final, NamedTuple

from raft_engine.common.quick_hash import QuickHash
from raft_engine.common.system.pacer import ReadPacer, paced
from raft_engine.common.system.threads import Workers
from raft_engine.kv.stream import encode_body
from raft_engine.kv.views import View

THREAD_FROM_BYTES: Final = 4 * 1024 * 1024
"""Less data is hashed so quickly that no thread is started."""
WAITING_BLOCKS_MAX: Final = 8


class Hashing(enum.Flag):
    """Which hashes a read of the state computes. Both cover the same bytes."""

    NOTHING = 0
    SHA256 = enum.auto()
    QUICK = enum.auto()


class Hashes(NamedTuple):
    """The hashes of a state in hexadecimal. One that was not computed is ""."""

    sha256: str
    quick: str


def digest_steps(view: View, hashing: Hashing = Hashing.SHA256) -> Generator[None, None, Hashes]:
    """Read the view, yielding after each block, and return its hashes."""
    wants_sha256 = Hashing.SHA256 in hashing
    quick = QuickHash() if Hashing.QUICK in hashing else None
    pacer = ReadPacer()
    with closing(view), closing(OverlappedHash(pacer)) as digest:
        for block in paced(encode_body(view), pacer):
            if wants_sha256:
                digest.update(block)
            if quick is not None:
                quick.update(block)
            yield
        return Hashes(digest.hexdigest() if wants_sha256 else "", quick.finish() if quick else "")


class OverlappedHash:
    """The SHA-256 of a series of blocks. One thread at a time may use it, and must close it."""

    def __init__(self, pacer: ReadPacer) -> None:
        self._pacer = pacer
        self._hash = hashlib.sha256()
        self._size_bytes = 0
        self._thread = Workers(1, "kv-hash")
        self._waiting: deque[Future[None]] = deque()

    def update(self, block: bytes) -> None:
        self._size_bytes += len(block)
        if self._size_bytes > THREAD_FROM_BYTES and not self._pacer.factor:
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
