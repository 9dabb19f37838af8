"""Does the duties of process 1 in a container, so that raftctl itself runs as an ordinary process.

The kernel drops each signal for which process 1 has no handler, and makes that process the parent of all orphans.
This module is loaded before all others, so it imports little.

Source: pid_namespaces(7); sigaction(2) (si_code).
"""

from __future__ import annotations

import os
import signal

_SI_KERNEL = 0x80
_FROM_KEYBOARD = frozenset({signal.SIGINT, signal.SIGQUIT})
_AWAITED = _FROM_KEYBOARD | {signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGCHLD}


def continue_in_child() -> None:
    """Fork, and return only in the child. The parent exits with the child's code, or with 128 plus its signal."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _AWAITED)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it were ignored, the kernel would discard the exit code
    if child := os.fork():
        os._exit(_serve(child))
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _serve(child: int) -> int:
    """Pass signals on and reap orphans until the child has ended. Return the exit code."""
    while True:
        received = signal.sigwaitinfo(_AWAITED)
        if received.si_signo == signal.SIGCHLD:
            if (code := _reap(child)) is not None:
                return code if code >= 0 else 128 - code
        elif received.si_signo not in _FROM_KEYBOARD or received.si_code != _SI_KERNEL:  # a terminal signals both processes
            os.kill(child, received.si_signo)


def _reap(child: int) -> int | None:
    """Reap the processes that have ended. Return the child's exit code if it is among them."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return None
        if pid == child:
            return os.waitstatus_to_exitcode(status)
