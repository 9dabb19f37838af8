"""The backup that a node keeps for download: raft_engine/management/kept_backups.py."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.management.kept_backups import KeptBackups
from raft_engine.management.protocol.problems import ProblemError


async def test_a_request_that_waits_for_a_backup_is_told_that_it_was_deleted():
    async def never_finish(_backup_id):
        await asyncio.Event().wait()

    backups = KeptBackups()
    kept = await backups.begin(never_finish)
    waiting = asyncio.create_task(kept.ready(600))
    await backups.drop(kept.id)
    await backups.close()
    await asyncio.wait([waiting])
    assert not waiting.cancelled()
    with pytest.raises(ProblemError) as caught:
        waiting.result()
    assert "backup_not_found" == caught.value.code
