"""Replaces a snapshot whose file was deleted under a running node.

A follower may need that snapshot, and so does the next start of a state machine in memory.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from raft_engine.api.raft import Raft
from raft_engine.common.system.threads import finish_in_thread, in_thread
from raft_engine.errors import RaftError
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.snapshot_files import SnapshotFiles

LOOK_S = 1.0
PAUSE_MAX_S: Final = 16.0
"""The pause doubles up to this limit while no snapshot can be built."""

logger = logging.getLogger("raft_engine.node")


async def replace_lost_snapshots(raft: Raft, data_dir: DataDir, snapshots: SnapshotFiles) -> None:
    """Watch the newest snapshot until the call is cancelled."""
    pause_s = LOOK_S
    while True:
        await asyncio.sleep(pause_s)
        if not await in_thread(snapshots.is_newest_missing):
            pause_s = LOOK_S
            continue
        try:
            await finish_in_thread(data_dir.check_in_place)  # write nothing into a directory that was emptied
            logger.warning("the newest snapshot is missing from %s, so the node builds another", snapshots.directory)
            await raft.trigger.snapshot(wait_s=PAUSE_MAX_S)
        except RaftError:
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
