"""Passes a large unsynced file to the disk in small steps, so that syncs of the log get their turn.

A commit of random puts in a large store leaves about 100 MiB in SQLite's write-ahead log. If one sync
writes all of that, each sync of the Raft log waits behind it, and so does every client. The nodes apply
the same entries, so they all reach such a commit at nearly the same time. The checkpoint after a long read moves
hundreds of MiB. On a slow disk, its syncs would hold up the log for so long that a leader hands over.

These steps make nothing durable. The sync still follows, but has little left to write.
Source: `benchmarks/operation_pairs.py --steps puts`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final

from raft_engine.common.system.durable import write_behind
from raft_engine.common.system.pacer import Pacer
from raft_engine.storage.disk_calls import DiskCall
from raft_engine.storage.files import SyncError

STEP_BYTES: Final = 512 * 1024
LARGE_STEP_BYTES: Final = 8 * 1024 * 1024
"""A disk of 125 MB/s writes this much in 67 ms."""
PAUSE_FACTOR_MAX: Final = 3.0
"""This limit is lower than that of other paced work, because the commits must keep up with the clients."""
WITHIN_S: Final = 2.0
"""After this time, the rest is left to the sync, because a snapshot or a digest may wait for the commit."""


def write_gradually(descriptor: int, is_urgent: Callable[[], bool], start: int = 0) -> None:
    """Write a file to the disk at the pace that clients allow, and stop as soon as `is_urgent` returns true.

    The steps begin at the offset `start`, up to which earlier calls have written the file.

    Raises:
        SyncError: A write failed, and the system may have dropped its data.
    """
    pacer = Pacer(factor_max=PAUSE_FACTOR_MAX)
    until = time.monotonic() + WITHIN_S
    first_end = (start // STEP_BYTES + 1) * STEP_BYTES
    for end in range(first_end, os.fstat(descriptor).st_size, STEP_BYTES):
        if is_urgent() or time.monotonic() > until:
            return
        _write_up_to(descriptor, end)
        pacer.pause()


def write_before_sync(descriptor: int) -> None:
    """Write a file to the disk in large steps without pauses. Errors are as for `write_gradually`."""
    for end in range(LARGE_STEP_BYTES, os.fstat(descriptor).st_size, LARGE_STEP_BYTES):
        _write_up_to(descriptor, end)


def _write_up_to(descriptor: int, end: int) -> None:
    try:
        write_behind(descriptor, end)
    except OSError as error:
        raise SyncError(*error.args) from error
    DiskCall.note_progress()
