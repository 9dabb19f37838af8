"""Gives up locks and places in their queues when a caller, a member or a process ends.

In each case, the wait for the cluster is at most `GRACE_S`. What is not released expires after its `ttl_s`.
A lock is never released while its holder may still be working.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from raft_engine.api.call_style import AWAITED, BLOCKING
from raft_engine.common.system.last_exit_handler import call_after_exit_handlers
from raft_engine.common.system.threads import in_daemon_thread
from raft_engine.recipes.calling import waiting
from raft_engine.recipes.calling.waiting import OverdueError, Watcher, soon_after

logger = logging.getLogger("raft_engine.recipes")


class Use(Protocol):
    """One caller's use of a lock: it waits in the queue, then holds the lock, and then is over. See `locks.Holder`."""

    name: str
    client: Watcher
    thread: threading.Thread
    is_over: bool
    """Whether the lock was refused, released or found to be lost."""

    @property
    def is_inherited(self) -> bool:
        """Whether this is a copy in a forked child, which has no claim to the lock."""

    def dismiss(self) -> bool:
        """Keep the caller from getting the lock. Return False if it is too late."""

    async def leave(self) -> bool:
        """Release the lock, or the place in its queue."""


UNRELEASED: Final[set[Use]] = set()
"""The uses that may hold a lock, or a place in a lock's queue."""
ENDING: Final = threading.Event()
"""Is set when the process begins to release its locks, after the last exit handler."""
_POSTPONED_SHUTDOWNS: Final[list[Callable[[], None]]] = []


async def withdraw(use: Use) -> None:
    """Release a lock or a place. Wait at most `GRACE_S`, after which the release goes on in the background."""
    if use.client.style is BLOCKING:
        with contextlib.suppress(OverdueError):
            await soon_after(time.monotonic(), BLOCKING, use.leave())  # gives up `GRACE_S` from now
    else:
        await _withdraw_despite_cancellation(use)


async def _withdraw_despite_cancellation(use: Use) -> None:
    """Wait up to `GRACE_S` for a release, even if this task or the release is cancelled.

    When `asyncio.run` ends, it cancels all tasks, and does not wait for tasks that start afterwards. So
    the caller's task stays alive: it starts a cancelled release again, and raises its own cancellation
    only at the end.
    """
    until = AWAITED.now() + waiting.GRACE_S
    cancellation = None
    leaving = AWAITED.start(use.leave(), "raft-leave")
    while not leaving.done() and AWAITED.now() < until:
        try:
            await asyncio.wait([leaving], timeout=until - AWAITED.now())
        except asyncio.CancelledError as error:
            cancellation = error
        if leaving.cancelled():
            leaving = AWAITED.start(use.leave(), "raft-leave")
    if cancellation is not None:
        raise cancellation


async def before_shutdown(handle: object) -> None:
    """Withdraw the waiters of a member, and finish its releases, while its engine can still write."""
    ended: list[Use] = []
    still_holding: set[Use] = set()
    for use in _uses_of(handle):
        was_waiting = use.dismiss()
        if was_waiting or use.is_over:
            ended.append(use)
        else:
            still_holding.add(use)
    for use in still_holding:
        logger.warning("the lock %r stays taken until it expires (hint: end its holder before shutdown())", use.name)
    if ended:
        with contextlib.suppress(RuntimeError):  # no thread can be started
            await in_daemon_thread(lambda: _release(ended), "raft-leave")


def _uses_of(handle: object) -> list[Use]:
    return [use for use in UNRELEASED.copy() if getattr(use.client, "handle", None) is handle]


def postpone_shutdown(handle: object, shutdown: Callable[[], None]) -> bool:
    """Take over a member's shutdown at the exit, if the member must renew a lock while a child works. Return whether it must."""
    if not (_uses_of(handle) and _has_running_child()):
        return False
    _POSTPONED_SHUTDOWNS.append(shutdown)
    return True


def _has_running_child() -> bool:
    """Return whether a process that this one has started with `multiprocessing` still runs."""
    process = sys.modules.get("multiprocessing.process")
    if process is None:
        return False
    # After `os.fork`, the list also has the children of the parent, which never seem to end.
    return any(getattr(child, "_parent_pid", os.getpid()) == os.getpid() for child in process.active_children())


def _at_exit() -> None:
    """Release the locks of this process, and stop the members that have stayed for them.

    The end of an event loop would be too early, because a program may hold a lock beyond it. Exit handlers may
    need a lock too. The handler of `multiprocessing`, in particular, waits for the children.
    """
    ENDING.set()
    if not _has_running_child():  # a child is left if Ctrl-C has ended the wait for it, for example
        _release(_ended_with_process())
    while _POSTPONED_SHUTDOWNS:
        _POSTPONED_SHUTDOWNS.pop(0)()


call_after_exit_handlers(_at_exit)


def _ended_with_process() -> list[Use]:
    """Dismiss the waiters of this process. Return all its uses, except for the locks of threads that still run."""
    other_threads = {*threading.enumerate()} - {threading.current_thread()}
    process_uses = [use for use in UNRELEASED.copy() if not use.is_inherited]
    ended: list[Use] = []
    for use in process_uses:
        was_waiting = use.dismiss()
        if was_waiting or use.is_over or use.thread not in other_threads:
            ended.append(use)
    return ended


def _release(uses: Sequence[Use]) -> None:
    """Block until the uses are released, or `GRACE_S` has passed."""
    began = time.monotonic()
    awaited = [use for use in uses if use.client.style is AWAITED]

    async def leave_awaited() -> None:
        await asyncio.gather(*(use.leave() for use in awaited))

    with contextlib.suppress(Exception):  # no caller is left to tell
        for use in uses:
            if use.client.style is BLOCKING:
                BLOCKING.run(soon_after(began, BLOCKING, use.leave()))
        if awaited:
            asyncio.run(soon_after(began, AWAITED, leave_awaited()))
