"""The log of `raft-engine serve`, on standard error.

    2026-01-31T12:00:00.123Z WARNING engine peer_lost node=2: connection refused
    {"at":"2026-01-31T12:00:00.123Z","level":"warning","logger":"engine",
     "message":"connection refused","event":"peer_lost","node":2}

In systemd's journal, which has the time of each line, a line begins with its priority instead.
Source: sd-daemon(3), systemd.exec(5) on JOURNAL_STREAM.
"""

from __future__ import annotations

import logging
import os
import sys
import time
from collections.abc import Mapping
from typing import Final, TextIO

import msgspec

from raft_engine.common.texts.text import printable, printable_json
from raft_engine.diagnostics.log_writer import LogWriter, log_writer

FORMATS: Final = ("text", "json")
_STDERR: Final = 2
_REPEATED_AFTER_S: Final = 1.0
_REMEMBERED_MAX: Final = 256
_PRIORITIES: Final = ((logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6), (0, 7))
"""The syslog priority of the messages at or above each level."""


def log_to_stderr(level: str, form: str) -> None:
    """Set up logging, unless the caller has done so."""
    if logging.getLogger().handlers:
        return
    journal = is_journal(sys.stderr, os.environ)
    handler = LogWriter(_STDERR)
    formatter = JsonFormatter() if form == "json" else TextFormatter(has_time=not journal)
    handler.setFormatter(JournalFormatter(formatter) if journal else formatter)
    handler.addFilter(NoRepetition())
    logging.basicConfig(level=level.upper(), handlers=[handler])
    logging.captureWarnings(True)


def log_failure(message: str, form: str) -> None:
    """Write why the node ends: in the log's format, and with its priority in the journal."""
    record = logging.LogRecord("raft_engine.node", logging.ERROR, "", 0, message, None, None)
    formatter = JsonFormatter() if form == "json" else logging.Formatter("raft-engine: error: %(message)s")
    if is_journal(sys.stderr, os.environ):
        formatter = JournalFormatter(formatter)
    if (writer := log_writer()) is not None:
        writer.write(formatter.format(record))
    else:
        print(formatter.format(record), file=sys.stderr)  # noqa: T201 (logging is not set up yet)


def is_journal(stream: TextIO, environment: Mapping[str, str]) -> bool:
    """Return whether `stream` is connected to systemd's journal."""
    try:
        found = os.fstat(stream.fileno())
    except OSError, ValueError:
        return False
    return environment.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def _logger_of(record: logging.LogRecord) -> str:
    return record.name.removeprefix("raft_engine.")


def _time_of(record: logging.LogRecord) -> str:
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(record.created))}.{int(record.msecs):03d}Z"


class TextFormatter(logging.Formatter):
    """A line for people; a traceback follows on separate lines."""

    def __init__(self, *, has_time: bool = True) -> None:
        super().__init__()
        self._has_time = has_time

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 (a method of logging)
        line = f"{record.levelname:<7} {_logger_of(record)} {printable(record.message)}"
        return f"{_time_of(record)} {line}" if self._has_time else line


class JsonFormatter(logging.Formatter):
    """One JSON object per line. `event`, `node` and `audit` are there if the record has them."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "at": _time_of(record),
            "level": record.levelname.lower(),
            "logger": _logger_of(record),
            "message": getattr(record, "detail", None) or record.getMessage(),
        }
        line |= {name: value for name in ("event", "node", "audit") if (value := getattr(record, name, None)) is not None}
        if record.exc_info:
            line["traceback"] = self.formatException(record.exc_info)
        return printable_json(msgspec.json.encode(line).decode())


class JournalFormatter(logging.Formatter):
    """Mark each line with its priority."""

    def __init__(self, inner: logging.Formatter) -> None:
        super().__init__()
        self._inner = inner

    def format(self, record: logging.LogRecord) -> str:
        priority = next(number for level, number in _PRIORITIES if record.levelno >= level)
        return "\n".join(f"<{priority}>{line}" for line in self._inner.format(record).splitlines())


class NoRepetition(logging.Filter):
    """Leave out a message that was written less than a second ago."""

    def __init__(self) -> None:
        super().__init__()
        self._written: dict[tuple[str, int, str], float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        message = (record.name, record.levelno, record.getMessage())
        # Taking a message out and putting it back moves it to the end, so the least recently seen is dropped first.
        written = self._written.pop(message, None)
        if written is not None and 0 <= record.created - written < _REPEATED_AFTER_S:
            self._written[message] = written
            return False
        while len(self._written) >= _REMEMBERED_MAX:
            del self._written[next(iter(self._written))]
        self._written[message] = record.created
        return True
