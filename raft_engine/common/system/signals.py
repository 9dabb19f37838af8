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


def end_by_interrupt() -> None:
    """Kill this process with SIGINT. The call returns only in PID 1 of a namespace, which has no
    default action.
    """
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    os.kill(os.getpid(), signal.SIGINT)
