"""The log worker for builds that have the C extension. For a plain append, its thread runs no Python.

A thread that runs Python needs the GIL four times for each batch, and each time that thread or the
event loop may be put to sleep. Here the loop encodes the batch (`storage/log/tail.py`), and the
thread only makes system calls (`storage/_appender.c`). The thread returns to Python for all other
commands.

After each batch in Python, the log lends its *tail*, the end of the active segment, to the loop. The
loop appends through the tail until a batch needs more than a plain append. So a batch takes one of two ways:

                   begun by            the thread runs      the loop learns of the end
    plain append   `Tail.begin`        `Appender.serve`     by an eventfd, in `_report_if_durable`
    any other      `_pass_to_thread`   `perform`, a sync    by a callback, in `_on_performed`

One batch is in progress at a time, so the log has one owner: the loop while it holds the tail,
otherwise the thread. After a failure nothing is written or reported any more.
Source: docs/internals/design.md.
"""

from __future__ import annotations

import asyncio
import os
import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from importlib.util import find_spec

from raft_engine.core.commands import AppendEntries
from raft_engine.runtime.log_worker import LogCommand, perform
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.storage.log.tail import Tail
from raft_engine.types.durations import Histogram
from raft_engine.types.entry import Entry
from raft_engine.types.ids import IoId


def has_appender() -> bool:
    """Return whether this build has what a `DirectLogWorker` needs."""
    return find_spec("raft_engine.storage._appender") is not None


class DirectLogWorker:
    """The only writer of a log. Used on the event loop, where it calls `flushed`; `failed` is
    called in any thread.
    """

    def __init__(self, log: SegmentLog, flushed: Callable[[IoId], None], failed: Callable[[BaseException], None]) -> None:
        from raft_engine.storage._appender import Appender

        self._log = log
        self._flushed = flushed
        self._failed = failed
        self.syncs = Histogram()
        self._loop = asyncio.get_running_loop()
        self._eventfd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._appender = Appender(self._eventfd)
        self._tail: Tail | None = None
        self._waiting: list[LogCommand] = []
        self._in_progress: IoId | None = None
        """The id of the last command in the batch that is being written. New commands gather in `_waiting` meanwhile."""
        self._is_detached = False
        self.may_be_quiet = False
        """Whether the next append may be *quiet*, which means that its completion does not wake the loop.

        The loop sets this on a leader that cannot commit before a follower answers, because that answer
        wakes the loop anyway. The loop must then call `poll` in its next pass.
        """
        self._is_quiet = False
        """Whether the append in progress is quiet."""
        self._for_thread: queue.SimpleQueue[list[LogCommand] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="raft-log", daemon=True)
        try:
            self._loop.add_reader(self._eventfd, self._report_if_durable)
            self._thread.start()
        except BaseException:
            self._loop.remove_reader(self._eventfd)
            os.close(self._eventfd)
            raise

    def put(self, commands: list[LogCommand]) -> None:
        """Queue at least one command; the order is kept."""
        if self._in_progress is None:
            self._begin(commands, quiet=self.may_be_quiet)
        else:
            self._waiting.extend(commands)

    def poll(self) -> None:
        """End the quiet mode of the append in progress.

        If the append is durable, it is reported now. Otherwise `Appender.finish` makes the thread
        signal the eventfd on completion, as for any other append.
        """
        if self._is_quiet:
            self._is_quiet = False
            self._report_if_durable()

    def detach(self) -> None:
        """Report nothing more. The thread finishes the queued commands and ends."""
        self._is_detached = True
        self._loop.remove_reader(self._eventfd)
        if self._waiting:
            self._pass_to_thread(self._waiting)
        self._pass_to_thread(None)

    def stop(self) -> None:
        """Wait for the end of the thread, after `detach`. Blocks; may be called in any thread."""
        self._thread.join()
        eventfd = self._eventfd
        self._eventfd = -1
        if eventfd >= 0:
            os.close(eventfd)

    def _begin(self, batch: list[LogCommand], *, quiet: bool = False) -> None:
        self._in_progress = batch[-1].io_id
        entries = _only_entries(batch)
        if not entries or self._tail is None:
            self._pass_to_thread(batch)
            return
        has_begun_plain_append = self._tail.begin(entries, self._appender, quiet=quiet)
        if has_begun_plain_append:
            self._is_quiet = quiet
        else:
            self._pass_to_thread(batch)

    def _pass_to_thread(self, batch: list[LogCommand] | None) -> None:
        """Give up the tail, and let the thread execute `batch` in Python. None ends the thread."""
        self._tail = None
        self._for_thread.put(batch)
        self._appender.interrupt()

    def _report_if_durable(self) -> None:
        """Report the plain append in progress, if it is durable."""
        try:
            if self._tail is not None and self._appender.finish():
                self._tail.note_durable()
                self.syncs.add(self._appender.took_ms())
                self._report()
        except Exception as error:  # noqa: BLE001 (reported as the engine's end)
            self._failed(error)

    def _on_performed(self, tail: Tail | None) -> None:
        """Report a batch that the thread has executed in Python, and take the tail that it lends."""
        try:
            if not self._is_detached:
                self._tail = tail
                self._report()
        except Exception as error:  # noqa: BLE001 (as above)
            self._failed(error)

    def _report(self) -> None:
        """Begin the waiting batch, and report that the batch in progress is durable."""
        io_id = self._in_progress
        self._in_progress = None
        assert io_id is not None
        if self._waiting:
            batch = self._waiting
            self._waiting = []
            self._begin(batch)
        self._flushed(io_id)

    def _run(self) -> None:
        try:
            while True:
                # This blocks, and serves any number of plain appends in C, until `_pass_to_thread`
                # interrupts it. The log then takes its tail back.
                self._log.append_lent(self._appender.serve)
                batch = self._for_thread.get()
                if batch is None:
                    return
                begun = time.perf_counter()
                perform(self._log, batch)
                self._log.sync()
                self.syncs.add((time.perf_counter() - begun) * 1000)
                tail = self._log.lend_tail()
                with suppress(RuntimeError):  # the event loop is closed: there is no receiver
                    self._loop.call_soon_threadsafe(self._on_performed, tail)
        except BaseException as error:  # noqa: BLE001 (whatever it is, nothing may be acknowledged after it)
            self._failed(error)


def _only_entries(batch: list[LogCommand]) -> list[Entry]:
    """Return the entries that the commands append. The result is empty if the batch has a command
    of another kind.
    """
    entries: list[Entry] = []
    for command in batch:
        if type(command) is not AppendEntries:
            return []
        entries.extend(command.entries)
    return entries
