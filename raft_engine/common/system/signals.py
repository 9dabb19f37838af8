"""Handles signals while a program loads, and makes an interrupted program exit correctly.

While modules are imported, an interrupt would print a traceback. The first process of a container
would even ignore SIGTERM, because the kernel gives that process no default action. No work has
begun at that point, so both signals exit the process at once.

After Ctrl-C, a shell continues a loop or a script if the program handled the signal and exited,
whatever the exit code. The shell stops only if the signal killed the program. `$?` is 130 in both
cases.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType

_hangups: list[int] = []


def end_while_loading() -> None:
    """Make SIGTERM and SIGINT exit the process at once, until `allow_interrupts` or another handler
    takes over.

    If SIGINT was ignored when the process started, as in the background of a script, it stays
    ignored.
    """
    is_pid_one = os.getpid() == 1  # this process has no default actions, so it needs handlers that exit
    if is_pid_one:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        return
    if is_pid_one:
        signal.signal(signal.SIGINT, lambda *_: os._exit(128 + signal.SIGINT))
    else:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def defer_hangup() -> None:
    """Record SIGHUP, instead of ending the process, until another handler is set."""
    signal.signal(signal.SIGHUP, lambda number, _frame: _hangups.append(number))


def had_hangup() -> bool:
    """Return whether SIGHUP has arrived while it was deferred."""
    return bool(_hangups)


def allow_interrupts() -> None:
    """Let SIGINT raise KeyboardInterrupt again, unless it is ignored."""
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@contextmanager
def cleanup_on_termination(
    interrupt: Callable[[int, FrameType | None], object] = signal.default_int_handler,
) -> Iterator[None]:
    """Let SIGTERM and SIGHUP unwind the block as Ctrl-C does, so that it removes its temporary files, and then kill the process.

    A signal that is ignored, as under `nohup`, stays ignored. The block may set handlers of its own.

    Args:
        interrupt: Raises KeyboardInterrupt, or has the signal sent again later.
    """
    came: list[int] = []

    def unwind(number: int, frame: FrameType | None) -> None:
        try:
            if not came:  # a further signal must not interrupt the clean-up
                interrupt(number, frame)
        except KeyboardInterrupt:
            came.append(number)
            raise

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}
    for number, handler in before.items():
        if handler not in {signal.SIG_IGN, None}:
            with suppress(ValueError):  # not the main thread
                signal.signal(number, unwind)
    try:
        yield
    finally:
        if came:
            end_by_interrupt(came[0])
        for number, handler in before.items():
            if signal.getsignal(number) is unwind:
                signal.signal(number, handler)


def end_by_interrupt(number: int = signal.SIGINT) -> None:
    """Kill this process with a signal. The call returns only in PID 1 of a namespace, which has no
    default action.
    """
    signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    os.kill(os.getpid(), number)
