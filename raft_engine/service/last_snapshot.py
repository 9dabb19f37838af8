"""The snapshot that an application's node takes at a clean stop.

Without a snapshot, the next start replays the log. If it runs other code, the replay may give results
that differ from those already acknowledged.

A snapshot of the running engine would miss the entries that are applied meanwhile. So this snapshot is
taken after the engine has ended, when leadership is handed over and every caller has its answer. If it
fails, or the process is killed, the next start replays the log as after a crash.

In two cases the log is safer than a snapshot, and the node takes none:

- The latest commands were written by another version of the code, and this node has only replayed them.
  If it was started with the wrong version by mistake, the right version can still replay them.
- The snapshot may lack a part of the state that a replay would restore.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from raft_engine.api.exactly_once import ExactlyOnce, prefixed
from raft_engine.api.raft import Raft
from raft_engine.api.running_engine import RunningEngine
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import RaftError, SnapshotDeferred
from raft_engine.service.state_machine import ServedMachine, ServiceMachine
from raft_engine.storage.interface import DurableStateMachine, MayTakeLong, NeedsThread, StateMachine
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.types.log_id import BEFORE_LOG

CATCH_UP_S: Final = 1.0
"""How long a node waits to apply the entries that it has. The leader may have acknowledged them already."""
LIMIT_S: Final = 20.0
"""The time limit of the snapshot. By default, Kubernetes kills a process 30 s after SIGTERM."""

logger = logging.getLogger("raft_engine.node")


async def plan_last_snapshot(raft: Raft, machine: ServiceMachine) -> None:
    """Let an engine that is about to be stopped end with a snapshot, unless it takes snapshots only on request.

    This also waits up to `CATCH_UP_S` for the node to apply the entries that it has.
    """
    if not raft.config.snapshot_logs_since_last:
        return
    raft._running.last_work = partial(_save, machine)  # noqa: SLF001 (not for applications)
    metrics = raft.metrics()
    # Without a leader no further entry is committed, so waiting for the rest of the log would be in vain.
    last_to_apply = metrics.last_log if metrics.leader else metrics.committed
    with suppress(RaftError):
        await raft.wait(CATCH_UP_S).applied_index_at_least(last_to_apply.index)


async def _save(machine: ServiceMachine, engine: RunningEngine) -> None:
    """Store the state of an engine that has ended.

    A durable state machine only makes its own files durable. A state in memory gets a snapshot, if entries were applied
    since the newest one. After a failure or damage nothing is stored, because the state may be wrong.
    """
    newest = engine.snapshots.newest()
    position = engine.loop.apply_worker.position()
    if engine.loop.fatal or engine.loop.damage or position is None:
        return
    if isinstance(engine.snapshots, SnapshotFiles) and await in_thread(engine.snapshots.is_newest_missing):
        newest = None
    last_in_snapshot = newest.last_log_id if newest else BEFORE_LOG
    applied, membership = position
    deadline = time.monotonic() + LIMIT_S
    try:
        if isinstance(machine, DurableStateMachine):
            await in_thread(machine.make_durable)
        elif applied > last_in_snapshot and _is_only_in_memory(machine):
            chunks = await _begin_snapshot(machine)
            # The thread ends itself at the deadline. `asyncio.timeout` would only abandon it, and it could
            # then replace a file after another process has taken over the directory.
            await in_thread(engine.snapshots.build, applied, membership, _until(deadline, chunks))
    except Exception as error:  # noqa: BLE001 (an application's state machine may raise anything)
        _warn_of_no_snapshot(error)


async def _begin_snapshot(machine: ServiceMachine) -> Iterator[bytes]:
    """Return the chunks of a snapshot, of which the first is already computed. No file is written yet.

    Raises:
        TimeoutError: The first chunk took longer than `LIMIT_S`.
        SnapshotDeferred: The log is safer, or the state machine gave no data.
    """
    async with asyncio.timeout(LIMIT_S):
        chunks = _failing_if_empty(machine, await _call_snapshot(machine))
        first = await in_thread(next, chunks, None)  # a generator may do all its work here
    _check_snapshot_is_safe(machine)
    return prefixed(first, chunks)


def _is_only_in_memory(machine: ServiceMachine) -> bool:
    """Return whether none of the application's state survives a restart, unless a snapshot is taken.

    `applied` reports the last entry that a state machine has stored by itself. One without its own storage
    therefore always reports `BEFORE_LOG`.
    """
    return machine.inner.applied() == BEFORE_LOG


def _check_snapshot_is_safe(machine: ServiceMachine) -> None:
    """Check for the two cases in which the log is safer than a snapshot.

    Raises:
        SnapshotDeferred: The log is safer.
    """
    if isinstance(machine.inner, ServedMachine):
        reason = machine.inner._raft_why_log_is_safer()  # noqa: SLF001 (a subclass may have any public name)
        if reason:
            raise SnapshotDeferred(reason)


def _warn_of_no_snapshot(error: Exception) -> None:
    logger.warning(
        "the node stops without a new snapshot, so its next start applies entries again: %s (hint: %s)",
        f"it took more than {LIMIT_S:g} s" if isinstance(error, TimeoutError) else error,
        "the log keeps the entries; other code could give them other results, so take a snapshot before a deploy",
    )


async def _call_snapshot(machine: StateMachine) -> Iterator[bytes]:
    """Call `snapshot` on the loop or in a thread, as a running engine would."""
    may_take_long = isinstance(machine, MayTakeLong) and machine.may_take_long()
    if not may_take_long:
        with suppress(NeedsThread):  # the state machine refuses to run on the loop, so the call is repeated below
            return iter(machine.snapshot())
    return iter(await in_thread(machine.snapshot))


def _failing_if_empty(machine: ServiceMachine, chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks, and fail if the application has added no byte, because its `snapshot` may be a stub.

    The application's chunks follow one chunk for raftctl's keys, if there are any, and one for the sessions of
    `ExactlyOnce`, if that is used.
    """
    if machine.keys.key_count:
        yield next(chunks)  # the keys of raftctl
    if isinstance(machine.inner, ExactlyOnce):
        yield next(chunks)  # the sessions
    size = 0
    for chunk in chunks:
        size += len(chunk)
        yield chunk
    if size == 0:
        raise SnapshotDeferred("the method snapshot() of its state machine returned no data")


def _until(deadline: float, chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks, and raise `SnapshotDeferred` once the deadline has passed."""
    for chunk in chunks:
        if time.monotonic() > deadline:
            raise SnapshotDeferred(f"writing took more than {LIMIT_S:g} s")
        yield chunk
