"""An operator's purge on a node whose engine a full disk has stopped.

The member deletes whole segments, and starts its engine. The engine then purges the rest of the requested entries,
so the result is the same as on a running node, and shows that the engine works.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import cast

from raft_engine.common.system.threads import in_thread
from raft_engine.common.texts.quantities import human_bytes
from raft_engine.common.texts.wording import to_make_space
from raft_engine.errors import Fatal, RaftError, StorageFailed
from raft_engine.lifecycle.full_disk import FullDisk
from raft_engine.lifecycle.member import Member
from raft_engine.lifecycle.retries import is_disk_full
from raft_engine.types.outcomes import TriggerOutcome

logger = logging.getLogger("raft_engine.node")


async def purge_and_start(member: Member, upto: int, wait_s: float) -> TriggerOutcome:
    """Purge up to an index that the snapshot covers, and start the engine. The work goes on after `wait_s`.

    Raises:
        StorageError: The data is damaged, and nothing was deleted.
        Fatal: The engine does not run. If it still lacks space, the hint says how much.
    """
    work = member.start_task(_outcome_or_error(member, upto))
    await asyncio.wait([work], timeout=wait_s)
    if not work.done():
        detail = f"the purge up to {upto} and the start of the engine are under way"
        return TriggerOutcome(changed=True, observed=False, detail=detail, effective={"upto": upto})
    if isinstance(result := work.result(), Exception):
        raise result
    return result


async def _outcome_or_error(member: Member, upto: int) -> TriggerOutcome | RaftError:
    """Log an error and return it, because the caller may have stopped waiting."""
    try:
        return await _purge_and_start(member, upto)
    except RaftError as error:
        logger.warning("the purge has not brought the engine back: %s", error)
        return error


async def _purge_and_start(member: Member, upto: int) -> TriggerOutcome:
    needed = (member.full_disk or FullDisk()).needed_bytes
    # Some file systems count the blocks of a deleted file as free only later, so the space is measured first.
    free_before = 0 if member.is_over_quota else await in_thread(member.data_dir.free_bytes)
    space = "disk quota" if member.is_over_quota else "free space"
    freed = await member.purge_full_disk(upto)
    if freed is None:  # a retry has started the engine first, and that engine may fail at any moment
        with suppress(Fatal):
            return await _purge_rest(member, upto)
        freed = await member.purge_full_disk(upto) or 0
    done = f"the purge freed {human_bytes(freed)}" if freed else "the purge could free nothing"
    try:
        outcome = await _purge_rest(member, upto)
    except Fatal as error:
        if not is_disk_full(member.error):
            raise Fatal(f"{done}, and the engine does not run: {error}") from error
        if member.final_failure():
            message = f"{done}, but the state machine cannot continue in this process"
            raise StorageFailed(message, hint="restart the process of this node") from error
        if member.is_over_quota:
            hint = "raise the quota; the node then returns by itself"
            raise StorageFailed(f"{done}, and the node is still at its disk quota", hint=hint) from error
        advice = to_make_space(await in_thread(member.data_dir.free_bytes), needed)
        raise StorageFailed(f"{done}, and the disk is still too full for the engine", hint=advice) from error

    freed += cast("int", outcome.effective.get("freed_bytes", 0))
    detail = outcome.detail
    if outcome.observed:
        purged = outcome.effective["upto"]
        detail = f"purged up to {purged}" if purged else "no entry was purged"
    detail += ", and started the engine"
    if free_before + freed < needed:
        detail += f", which may stop again without {human_bytes(needed - free_before - freed)} more of {space}"
    return TriggerOutcome(True, outcome.observed, detail, outcome.effective | {"freed_bytes": freed})


async def _purge_rest(member: Member, upto: int) -> TriggerOutcome:
    if member.raft is None:
        raise Fatal(str(member.error or "see the node's alarms"))
    return await member.raft.trigger.purge_log(upto)
