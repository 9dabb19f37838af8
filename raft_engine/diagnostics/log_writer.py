"""A logging handler that never waits for the reader of the log.

`logging.handlers.QueueHandler` is not used, because it limits the number of records instead of their size,
it drops the newest records, and its listener cannot be stopped while it is blocked.

The handler queues up to 4 MiB of lines, and then drops the oldest ones. Their number appears in the log
and in the metric `raft_log_lines_dropped_total`. Before the node exits, it waits up to 2 seconds for the
reader.
"""

from __future__ import annotations

import logging
import os
import select
import stat
import threading
from collections import deque
from contextlib import nullcontext
from typing import Final

from raft_engine.storage.disk_calls import DiskCall

QUEUE_BYTES_MAX: Final = 4 * 1024 * 1024
FLUSH_S: Final = 2.0
"""How long a process that ends waits for the reader."""


class LogWriter(logging.Handler):
    """Writes lines to a file descriptor, from a thread.

    If the queue is full, the oldest lines are dropped, because the last lines say why a node has
    stopped.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self.dropped = 0
        """The lines that did not fit into the queue, or could not be written."""
        self._descriptor = descriptor
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._reported = 0
        """How many of the dropped lines a notice in the log has reported."""
        self._is_writing = self._is_closed = False
        self._changed = threading.Condition()
        threading.Thread(target=self._write_queued, name="raft-log", daemon=True).start()

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.write(self.format(record))
        except Exception:  # noqa: BLE001 (`handleError` would write to standard error, and may block)
            self.write(f"a message of {record.name} cannot be formatted: {record.msg!r}")

    def write(self, text: str) -> None:
        """Queue a line that is already formatted."""
        line = _encoded(text)
        with self._changed:
            self._queue.append(line)
            self._queued_bytes += len(line)
            while self._queued_bytes > QUEUE_BYTES_MAX:
                self._queued_bytes -= len(self._queue.popleft())
                self.dropped += 1
            self._changed.notify_all()

    def flush(self) -> None:
        """Wait until the queue is written, at most `FLUSH_S`. `logging` calls this at exit."""
        with self._changed:
            self._changed.wait_for(lambda: not (self._queue or self._is_writing), FLUSH_S)

    def close(self) -> None:
        """End the thread once the queue is written."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        super().close()

    def _write_queued(self) -> None:
        while lines := self._wait_for_next_batch():
            missing = self.dropped - self._reported
            notice = self._notice(missing) if missing else b""
            try:
                # Only a write to a file is watched for a stalled disk. A pipe or a terminal may just not be read.
                is_file = stat.S_ISREG(os.fstat(self._descriptor).st_mode)
                with DiskCall(path=None) if is_file else nullcontext():
                    self._write_all(notice + b"".join(lines))
                self._reported += missing
            except OSError:
                with self._changed:
                    self.dropped += len(lines)

    def _wait_for_next_batch(self) -> list[bytes]:
        """Tell `flush` that the last batch is written, and wait for the next. An empty batch means that
        the handler is closed.
        """
        with self._changed:
            self._is_writing = False
            self._changed.notify_all()
            self._changed.wait_for(lambda: self._queue or self._is_closed)
            lines = self._pop_batch()
            self._is_writing = bool(lines)
            return lines

    def _pop_batch(self) -> list[bytes]:
        """Remove and return as many queued lines as a pipe takes at once. The caller holds `_changed`."""
        lines: list[bytes] = []
        size = 0
        while self._queue:
            if lines and size + len(self._queue[0]) > select.PIPE_BUF:  # the first line is taken however long it is
                break
            lines.append(self._queue.popleft())
            size += len(lines[-1])
        self._queued_bytes -= size
        return lines

    def _notice(self, missing: int) -> bytes:
        message = f"{missing} lines are missing in this log, because it was not read fast enough or could not be written"
        return _encoded(self.format(logging.LogRecord("raft_engine.log", logging.WARNING, "", 0, message, None, None)))

    def _write_all(self, data: bytes) -> None:
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # the parent process has made the descriptor non-blocking
                select.select([], [self._descriptor], [])


def _encoded(text: str) -> bytes:
    return f"{text}\n".encode(errors="backslashreplace")


def log_writer() -> LogWriter | None:
    """Return the handler of this process, or None if an application has set up logging."""
    return next((handler for handler in logging.getLogger().handlers if isinstance(handler, LogWriter)), None)
