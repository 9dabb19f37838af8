"""Handles output that cannot be written: a closed pipe, a full disk, a closed terminal.

Errors on standard error are ignored: a change to a cluster must not stop because its progress notes cannot be
written. Errors on standard output are raised, as an exception that is not an `OSError`, so that these errors
are not mistaken for errors of the cluster.
Source: write(2) (EPIPE, ENOSPC, EIO, EBADF); gnulib's stdopen (standard streams that were closed).
"""

from __future__ import annotations

import abc
import contextlib
import errno
import os
import sys
from collections.abc import Callable, Iterator
from typing import Any, TextIO, cast


class OutputLostError(Exception):
    """Standard output cannot be written."""

    def __init__(self, reason: OSError) -> None:
        super().__init__(f"standard output cannot be written: {reason.strerror or reason}")
        self.is_broken_pipe = reason.errno == errno.EPIPE


class _Guarded(abc.ABC):
    """A stream whose write errors are handled; everything else is passed to the stream."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def write(self, text: str) -> int:
        try:
            self._try(lambda: self._stream.write(text))
        except UnicodeEncodeError as error:  # the terminal does not use UTF-8, or a name is not valid UTF-8
            shown = text.replace("→", "->").encode(error.encoding, "backslashreplace").decode(error.encoding)
            self._try(lambda: self._stream.write(shown))
        return len(text)

    def flush(self) -> None:
        self._try(self._stream.flush)

    @abc.abstractmethod
    def _try(self, operation: Callable[[], object]) -> None:
        """Call `operation`, and handle its error."""


class _Stdout(_Guarded):
    """Standard output: raises `OutputLostError`, also at every later write."""

    _lost: OutputLostError | None = None

    def flush(self) -> None:
        if self._lost is None:
            super().flush()

    def write_bytes(self, data: bytes) -> None:
        def flush_and_write() -> None:
            self._stream.flush()
            self._stream.buffer.write(data)
            self._stream.buffer.flush()

        self._try(flush_and_write)

    def _try(self, operation: Callable[[], object]) -> None:
        if self._lost is not None:
            raise self._lost
        try:
            operation()
        except OSError as error:
            self._lost = OutputLostError(error)
            _redirect_to_null(self._stream)
            raise self._lost from error


class _Stderr(_Guarded):
    """Standard error: never raises."""

    _is_lost = False

    def _try(self, operation: Callable[[], object]) -> None:
        if self._is_lost:
            return
        try:
            operation()
        except OSError, ValueError:  # ValueError: it was closed
            self._is_lost = True
            _redirect_to_null(self._stream)


def _redirect_to_null(stream: TextIO) -> None:
    """Discard what the stream still buffers. Otherwise the interpreter tries to flush the stream at exit, and
    exits with 120.
    """
    with contextlib.suppress(OSError, ValueError):
        nowhere = os.open(os.devnull, os.O_WRONLY)
        os.dup2(nowhere, stream.fileno())
        os.close(nowhere)


@contextlib.contextmanager
def guarded() -> Iterator[None]:
    """Handle write errors of both streams inside the block."""
    stdout = cast("TextIO", _Stdout(sys.stdout))
    stderr = cast("TextIO", _Stderr(sys.stderr))
    with contextlib.redirect_stdout(stdout), contextlib.redirect_stderr(stderr):
        yield


def write_bytes(data: bytes) -> None:
    """Write raw bytes to standard output. This works only inside `guarded()`.

    Raises:
        OutputLostError: The output cannot be written.
    """
    stream: Any = sys.stdout
    stream.write_bytes(data)


def reopen_closed() -> None:
    """Open the standard streams that were closed at start, so that no other file gets their
    descriptor.

    Each such descriptor is opened for reading only, so that every write fails, even though its file object has the
    mode `w`.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDONLY)  # takes the lowest free descriptor, which is this one
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(number, "r" if name == "stdin" else "w", encoding="utf-8", closefd=False))
