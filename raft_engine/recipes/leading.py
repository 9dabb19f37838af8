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
from raft_engine.service.sync_handle import SyncRaft
from raft_engine.types.ids import Term


@overload
def while_leading(raft: Raft, work: Callable[[int], Awaitable[object]]) -> Awaitable[None]: ...


@overload
def while_leading(raft: SyncRaft, work: Callable[[int], object]) -> None: ...


def while_leading(raft: Raft | SyncRaft, work: Callable[[int], Any]) -> Awaitable[None] | None:
    """Run `work(token)` in each term in which this node leads, until the engine is shut down.

    The work begins when the node has applied all earlier writes. With asyncio, the work is
    cancelled when the term ends. With `raft_engine.sync`, this function blocks and nothing
    interrupts the work, so the work must loop `while raft.leads(token)`. Work that returns is not
    run again in the same term.

    A leader that was cut off or suspended may not know yet that it has been replaced. The token
    grows with each leader, so pass it to the systems that the work writes to, and let those systems
    refuse lower tokens.

    Args:
        raft: The engine that `open_raft` has returned.
        work: A coroutine function. With `raft_engine.sync`, an ordinary function, which runs in the
            calling thread.

    Returns:
        With asyncio, an awaitable that runs until the shutdown. Without asyncio, None after the
            shutdown.

    Raises:
        Exception: Whatever `work` raises.
        Fatal: The engine failed, and does not start again by itself.
        TypeError: `raft` is not an engine.
    """
    if isinstance(raft, SyncRaft):
        if iscoroutinefunction(work):
            raise TypeError("with raft_engine.sync, work must be an ordinary function, without async")
        _while_leading_here(raft, work)
        return None
    if not isinstance(raft, Raft):
        raise TypeError(
            f"while_leading needs the engine that open_raft returns, not {type(raft).__name__}; "
            "in a process that uses connect, put `with shared.lock(name):` around the work"
        )
    return _while_leading(raft, work)


def _while_leading_here(raft: SyncRaft, work: Callable[[int], object]) -> None:
    """Run the work in the calling thread, for each term that the engine's thread reports.

    The engine's thread puts the terms into a queue, and this thread takes them out. A term may be over by then.
    """
    terms: SimpleQueue[int | None] = SimpleQueue()
    """The terms in which this node leads. None means that the engine has stopped."""

    # `subscribe` creates these two, and `unsubscribe` ends them.
    watch: Any
    engine_end: asyncio.Task[None]

    # These three coroutines run in the engine's thread.
    async def report_engine_end(engine: ServiceRaft) -> None:
        try:
            await _wait_for_end(engine)
        finally:
            terms.put(None)

    async def subscribe(engine: ServiceRaft) -> tuple[Any, asyncio.Task[None]]:
        new_watch = engine.on_leader_change(lambda term: terms.put(int(term)), _nothing)
        return new_watch, asyncio.create_task(report_engine_end(engine))

    async def unsubscribe(_engine: ServiceRaft) -> None:
        engine_end.cancel()
        await watch.close()

    # The rest runs in the calling thread.
    watch, engine_end = raft.run(subscribe)
    try:
        while (term := terms.get()) is not None:
            if raft.leads(term):
                _work_for_term(raft, work, term)
        engine_end.result()  # raises if the engine has failed
    finally:
        with contextlib.suppress(Fatal):  # the engine was already shut down
            raft.run(unsubscribe)


def _work_for_term(raft: SyncRaft, work: Callable[[int], object], term: int) -> None:
    """Run the work so that `raft.is_leader` inside it refers to this term."""
    before = raft.working_for.set(term)
    try:
        work(term)
    finally:
        raft.working_for.reset(before)


async def _while_leading(raft: Raft, work: Callable[[int], Awaitable[object]]) -> None:
    """Start the work in each term in which this node leads, until the work fails or the engine ends."""
    failed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def start(term: Term) -> None:
        try:
            await work(int(term))
        except Exception as error:  # noqa: BLE001 (raised below)
            if not failed.done():
                failed.set_exception(error)

    watch = raft.on_leader_change(start, _nothing)
    ending = asyncio.ensure_future(_wait_for_end(raft))
    try:
        await asyncio.wait((failed, ending), return_when=asyncio.FIRST_COMPLETED)
        if failed.done():
            failed.result()
        ending.result()
    finally:
        ending.cancel()
        failed.cancel()
        await watch.close()


async def _wait_for_end(raft: Raft) -> None:
    """Wait like `wait_closed`, but keep waiting after a failure from which the node recovers, because it may lead again."""
    await raft.wait_over()  # returns after a shutdown, and after any failure of the engine
    while isinstance(raft, ServiceRaft) and not raft.is_closed:
        # The engine has failed, but the node may start another one.
        await raft.wait_change(raft.version, timeout_s=1)
        await raft.wait_over()
    await raft.wait_closed()  # raises if the end was a failure


def _nothing(_term: Term) -> None:
    """Serve as the `stop` callback. Nothing is left to do, because the watch has cancelled the `start` callback."""
