"""Reads and verifies the whole key-value store on disk once a day.

Points do not read the database, so damage to rows that no client reads would be found only when
another node has to be rebuilt from them. The time of the last scrub that found nothing is that of a
file, so restarts neither postpone a scrub nor clear an alarm for long.
Source: CockroachDB's consistency checker; ZFS `scrub`.
"""

from __future__ import annotations

import asyncio
import logging
import random
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from raft_engine.errors import RaftError
from raft_engine.kv.disk_store import DiskStore
from raft_engine.storage.files import FILE_MODE
from raft_engine.types.ids import NodeId
from raft_engine.types.metrics import Alarm

STAMP_NAME: Final = "scrubbed"
SHARE_OF_INTERVAL: Final = (0.8, 0.95)
"""A scrub begins early, so that it ends in time, and at another moment on each node."""
AFTER_START_S: Final = 60.0
"""An overdue scrub leaves this time to a node that catches up."""

logger = logging.getLogger("raft_engine.node")


async def keep_scrubbing(store: DiskStore, directory: Path, interval_s: float) -> None:
    """Scrub the store in `directory` within every `interval_s`, until cancelled or it is closed."""
    stamp = directory / STAMP_NAME
    passed_s = await asyncio.to_thread(_age_s, stamp)
    while True:
        due_in_s = interval_s * random.uniform(*SHARE_OF_INTERVAL) - passed_s  # noqa: S311 (guards nothing)
        await asyncio.sleep(max(due_in_s, min(AFTER_START_S, interval_s / 2)))
        begun = time.monotonic()
        try:
            await asyncio.shield(asyncio.wrap_future(store.scrub().value))
        except RaftError as error:
            logger.error("the scrub of the key-value store failed: %s", error)  # noqa: TRY400 (the message says all)
        else:
            logger.info("the scrub of the key-value store found no damage, in %.1f s", time.monotonic() - begun)
            await asyncio.to_thread(_touch, stamp)
        passed_s = time.monotonic() - begun


def damage_alarms(store: DiskStore, node_id: NodeId) -> tuple[Alarm, ...]:
    """Return the alarm for damage that a scrub, a digest or a transfer has found."""
    if not store.damage:
        return ()
    hint = (
        f"rebuild this node from the others: raftctl rejoin-node {node_id}; if it leads and another node waits for its "
        "data, first raftctl transfer-leader; a single voter: raft-engine inspect shows the steps"
    )
    return (Alarm("state_damaged", f"the key-value store on disk is damaged: {store.damage}", hint, node_id),)


def _age_s(stamp: Path) -> float:
    """Return the time since the last scrub. Without one, it counts from now."""
    try:
        return max(0.0, time.time() - stamp.stat().st_mtime)
    except OSError:
        _touch(stamp)
        return 0.0


def _touch(stamp: Path) -> None:
    with suppress(OSError):  # the next scrub is only earlier
        stamp.touch(FILE_MODE)
