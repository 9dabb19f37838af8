"""Work that only one node of a cluster does at a time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction
from queue import SimpleQueue
from typing import Any, overload

from raft_engine.api.raft import Raft
from raft_engine.errors import Fatal
from raft_engine.service.handle import ServiceRaft
from raft_engine.sync import SyncRaft
from raft_engine.types.ids import Term


@overload
def while_leading(raft: Raft, work: Callable[[int], Awaitable[object]]) -> Awaitable[None]: ...


@overload
def while_leading(raft: SyncRaft, work: Callable[[int], object]) -> None: ...


def while_leading(raft: Raft | SyncRaft, work: Callable[[int], Any]) -> Awaitable[None] | None:
    """Run `work(token)` while this node leads and has applied all earlier writes. Cancel it when
    the node no longer leads.

    When `work` returns, it is not run again before this node is re-elected. Work that repeats
    needs a loop.

    The token grows with each leader. Pass it to the systems that the work writes to, and let them
    refuse lower tokens: a node that was suspended may not know yet that another one leads.
    Returns when the engine was shut down. Raises: the error of `work`. Fatal: the engine failed.

    With an engine of `raft_engine.sync` it blocks, and `work` is an ordinary function that runs in
    the calling thread. It cannot be cancelled: it returns when `raft.is_leader` is false.
    """
    if isinstance(raft, SyncRaft):
        if iscoroutinefunction(work):
            raise TypeError("with raft_engine.sync, work is an ordinary function, without async")
        _while_leading_here(raft, work)
        return None
    return _while_leading(raft, work)


def _while_leading_here(raft: SyncRaft, work: Callable[[int], object]) -> None:
    terms: SimpleQueue[int | None] = SimpleQueue()
    """Those in which this node leads. None: the engine has ended."""

    async def watch_end(engine: ServiceRaft) -> None:
        try:
            await engine.wait_closed()
        finally:
            terms.put(None)

    async def begin(engine: ServiceRaft) -> tuple[Any, asyncio.Task[None]]:
        return engine.on_leader_change(lambda term: terms.put(int(term)), _nothing), asyncio.create_task(watch_end(engine))

    async def end(_engine: ServiceRaft) -> None:
        over.cancel()
        await watch.close()

    watch, over = raft.run(begin)
    try:
        while (term := terms.get()) is not None:
            if raft.is_leader and raft.metrics().term == term:
                work(term)
        over.result()
    finally:
        with contextlib.suppress(Fatal):  # it was shut down
            raft.run(end)


async def _while_leading(raft: Raft, work: Callable[[int], Awaitable[object]]) -> None:
    failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def start(term: Term) -> None:
        try:
            await work(int(term))
        except Exception as error:  # noqa: BLE001 (raised below)
            if not failed.done():
                failed.set_exception(error)

    watch = raft.on_leader_change(start, _nothing)
    over = asyncio.ensure_future(raft.wait_closed())
    try:
        await asyncio.wait((failed, over), return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            failed.result()
        over.result()
    finally:
        over.cancel()
        failed.cancel()
        await watch.close()


def _nothing(_term: Term) -> None:
    """Do nothing: the task of `start` was cancelled."""
