"""Controls when Ctrl-C takes effect.

Ctrl-C is deferred during start-up, then raises KeyboardInterrupt at any time, and has no effect once the
outcome is known.

While modules are imported an interrupt is deferred: inside an import, the interrupt would end in a traceback,
or in a half-built class that crashes the interpreter (msgspec 0.22). Once the outcome is known, an interrupt
must not change the exit code. A closed terminal does not stop a runbook. After its last message, an
interrupted program is killed by SIGINT, so that the loop or script of the shell that started it ends, too.
Source: signal(7); pthread_sigmask(3).
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from types import FrameType
from typing import Any, Final

from raft_engine.common.system.signals import end_by_interrupt as kill_with_sigint

_ASKED_TO_END: Final = frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGHUP})
_ALL: Final = (*_ASKED_TO_END, signal.SIGALRM)
_OF_LOCK_HOLDER: Final = (
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGTSTP,
    signal.SIGTTIN,
    signal.SIGTTOU,
    signal.SIGWINCH,
)
_AGAIN_S: Final = 0.005
"""An interrupt that hits an import is tried again after this time; a module is loaded in a few
milliseconds.
"""
_SAME_SIGTERM_S: Final = 1.0
"""A SIGTERM within this time of the first is a copy. One to a whole group or container arrives again through process 1."""

_sigterm_came: Final[list[int]] = []
"""Not empty once SIGTERM has arrived. It is a list, so that the handler can change it without `global`."""


def block_interrupts() -> None:
    """Defer Ctrl-C until `allow_interrupts`."""
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})


def allow_interrupts() -> None:
    """Let Ctrl-C through.

    Raises:
        KeyboardInterrupt: A Ctrl-C was deferred.
    """
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # else raftctl was started with Ctrl-C ignored
        _handle(signal.SIGINT, interrupt)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


def ignore_all() -> None:
    """Ignore every signal that asks the program to exit. The program is about to exit, and its exit code is decided."""
    for number in _ALL:
        ignore(number)


def interrupt_on_sigterm(*, survives_hangup: bool = True) -> None:
    """Treat SIGTERM like Ctrl-C, and by default ignore SIGHUP: a runbook is rolled back, and survives a closed
    terminal.
    """
    _handle(signal.SIGTERM, interrupt)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        _handle(signal.SIGHUP, _do_nothing if survives_hangup else signal.SIG_DFL)


@contextlib.contextmanager
def handled_then_ignored(handler: Callable[[int], None], numbers: Sequence[int]) -> Iterator[None]:
    """Give these signals to `handler` inside the block, and ignore them afterwards, when the outcome is known.

    A signal that is ignored, as under `nohup`, stays ignored.
    """
    for number in numbers:
        if signal.getsignal(number) is not signal.SIG_IGN:
            _handle(number, lambda taken, _frame: handler(taken))
    try:
        yield
    finally:
        for number in numbers:
            ignore(number)


def ignore(number: int) -> None:
    """Ignore a signal, also in the programs that are started from here on."""
    _handle(number, signal.SIG_IGN)


def _handle(number: int, handler: Any) -> None:
    with contextlib.suppress(ValueError):  # not the main thread: signals belong to the program that embeds raftctl
        signal.signal(number, handler)


def end_by_interrupt() -> None:
    """Kill the process with SIGINT, once nothing is left to do. If the interrupt was SIGTERM, return instead."""
    if _sigterm_came:
        return
    kill_with_sigint()


def interrupt(number: int, frame: FrameType | None) -> None:
    """Handle a signal that asks the program to end.

    Raises:
        KeyboardInterrupt: The command is to end.
    """
    if number == signal.SIGTERM:
        _sigterm_came.append(number)
    if not _is_inside_import(frame):
        if number == signal.SIGTERM:  # a copy must not interrupt the way to the rollback
            _handle(number, partial(_interrupt_from, time.monotonic() + _SAME_SIGTERM_S))
        raise KeyboardInterrupt
    # A timer raises the signal again in a moment.
    _handle(signal.SIGALRM, lambda *_: signal.raise_signal(number))
    signal.setitimer(signal.ITIMER_REAL, _AGAIN_S)


def _interrupt_from(earliest: float, number: int, frame: FrameType | None) -> None:
    if time.monotonic() >= earliest:
        interrupt(number, frame)


def _is_inside_import(frame: FrameType | None) -> bool:
    """Return whether an import is running anywhere on the stack."""
    while frame is not None:
        if frame.f_code.co_filename.startswith("<frozen importlib"):
            return True
        frame = frame.f_back
    return False


def _do_nothing(_number: int, _frame: FrameType | None) -> None:
    """Ignore a signal. Unlike SIG_IGN, this handler is not inherited by the commands that a runbook starts."""


@contextlib.contextmanager
def deferred() -> Iterator[None]:
    """Defer SIGINT, SIGTERM and SIGHUP inside the block.

    Use the block for work that must not be interrupted halfway. msgspec 0.22 needs it too: an interrupt
    during the first use of a Struct crashes the interpreter. Blocking signals in one thread is not enough,
    because another thread may receive the signals.
    """
    came: list[int] = []

    def remember(number: int, _frame: FrameType | None) -> None:
        came.append(number)

    # None is the handler of a program that embeds Python, such as uWSGI. It could not be restored.
    handlers = {number: handler for number in _ASKED_TO_END if (handler := signal.getsignal(number)) is not None}
    for number in handlers:
        _handle(number, remember)
    try:
        yield
    finally:
        for number, handler in handlers.items():
            _handle(number, handler)
        for taken in came:
            signal.raise_signal(taken)


@contextlib.contextmanager
def restored() -> Iterator[None]:
    """Restore the handlers of a process that continues afterwards."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())  # blocks nothing, and returns the present mask
    handlers = {number: signal.getsignal(number) for number in (*_ALL, *_OF_LOCK_HOLDER)}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            _handle(number, handler)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
