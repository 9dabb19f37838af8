"""Reads ahead of SQLite's check of a database that is not in the kernel's cache.

The check visits the pages of a table from the last to the first. The kernel reads ahead only in the other direction,
so the check would wait for the disk once for each page.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

import apsw

from raft_engine.common.system.durable import blocks_read
from raft_engine.kv.sqlite.file_hooks import DATABASE_FILE, can_hook, hooked_reads, prefetcher

PART_BYTES: Final = 480 * 1024
"""This must not be a power of two, because the checksum VFS would take such a read for one damaged page."""
_UNCACHED_FROM_BLOCKS: Final = 2048
"""A check that has read less than this from the disk, in blocks of 512 bytes, needs no help."""


class BackwardReadAhead:
    """At the first read of each step, brings the preceding pages into the kernel's cache.

    No part of the file is fetched twice, so a wrong guess costs at most one sequential read of the file.

    Args:
        pages_per_step: The most pages that the check reads in one step.
        pause: Called after each part. A true result ends the fetching.
    """

    def __init__(self, connection: apsw.Connection, pages_per_step: int, pause: Callable[[], bool]) -> None:
        self._connection = connection
        self._pages_per_step = pages_per_step
        self._pause = pause
        self._prefetch = prefetcher(connection, PART_BYTES)
        self._blocks_read_before = blocks_read()
        self._fetched_parts: set[int] = set()
        self._hook = ExitStack()

    def begin_step(self) -> None:
        self._hook.close()
        if blocks_read() - self._blocks_read_before >= _UNCACHED_FROM_BLOCKS and can_hook():
            self._hook.enter_context(hooked_reads(self._connection, self._fetch_before, once=True, of=DATABASE_FILE))

    def close(self) -> None:
        self._hook.close()

    def _fetch_before(self, page: bytes, offset: int) -> None:
        start = max(0, offset - self._pages_per_step * len(page))
        for part in range(start // PART_BYTES, offset // PART_BYTES):
            if part not in self._fetched_parts:
                self._fetched_parts.add(part)
                self._prefetch(part * PART_BYTES)
                if self._pause():
                    return
