"""Writes the log in one thread: all waiting commands at once, followed by one sync.

While the disk syncs, the next batch is collected (group commit). After a sync the log writes its
seal. Only a later start reads the seal, so the sync is reported first, and the seal is skipped if another batch is
waiting. After a failure nothing is written or reported any more, because the content of the disk is unknown then.
Source: dissertation 10.2.1; SimpleQueue was chosen over executors by measurement
(docs/internals/design.md).
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Sequence

from raft_engine.core.commands import AppendEntries, PurgeLog, ResetLog, SaveHardState, TruncateLog
from raft_engine.runtime.fatal_error import as_fatal
from raft_engine.storage.interface import LogStorage, SealsLater
from raft_engine.types.durations import Histogram
from raft_engine.types.entry import Entry
from raft_engine.types.ids import IoId

LogCommand = SaveHardState | AppendEntries | TruncateLog | PurgeLog | ResetLog


class LogWorker:
    """The only writer of a log. `flushed` and `failed` are called on its thread."""

    def __init__(self, log: LogStorage, flushed: Callable[[IoId], None], failed: Callable[[BaseException], None]) -> None:
        self._use(log)
        self._flushed = flushed
        self._failed = failed
        self.syncs = Histogram()
        self._queue: queue.SimpleQueue[Sequence[LogCommand] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="raft-log", daemon=True)
        self._thread.start()

    def _use(self, log: LogStorage) -> None:
        """Write to this log from now on. With a `SealsLater` log, the sync and the seal are separate steps."""
        self._log = log
        self._sync: Callable[[], None] = log.sync
        self._seal: Callable[[], None] | None = None
        if isinstance(log, SealsLater):
            self._sync = log.sync_unsealed
            self._seal = log.seal

    def put(self, commands: Sequence[LogCommand]) -> None:
        """Queue at least one command; the order is kept."""
        self._queue.put(commands)

    def stop(self) -> None:
        """Finish the queued commands, then end the thread. Blocks."""
        self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        try:
            while True:
                batch, more = self._take()
                if batch:
                    begun = time.perf_counter()
                    perform(self._log, batch)
                    self._sync()
                    self.syncs.add((time.perf_counter() - begun) * 1000)
                    self._flushed(batch[-1].io_id)
                    if self._seal is not None and self._queue.empty():
                        self._seal()
                if not more:
                    return
        except OSError as error:
            self._failed(as_fatal(error))
        except BaseException as error:  # noqa: BLE001 (whatever it is, nothing may be acknowledged after it)
            self._failed(error)

    def _take(self) -> tuple[list[LogCommand], bool]:
        """Wait for commands or a stop. Return all waiting commands, and False if `stop` follows them."""
        batch: list[LogCommand] = []
        commands = self._queue.get()
        while commands is not None:
            batch.extend(commands)
            if self._queue.empty():
                return batch, True
            commands = self._queue.get()
        return batch, False


def perform(log: LogStorage, batch: list[LogCommand]) -> None:
    """Execute the commands without syncing. Consecutive appends are joined into one append."""
    appending: list[Entry] = []
    for command in batch:
        if type(command) is AppendEntries:
            appending.extend(command.entries)
            continue
        if appending:
            log.append(appending)
            appending = []
        _perform_one(log, command)
    if appending:
        log.append(appending)


def _perform_one(log: LogStorage, command: SaveHardState | TruncateLog | PurgeLog | ResetLog) -> None:
    match command:
        case SaveHardState():
            log.save_hard_state(command.hard_state)
        case TruncateLog():
            log.truncate(command.after)
        case PurgeLog():
            log.purge(command.upto)
        case ResetLog():
            log.reset(command.upto)
