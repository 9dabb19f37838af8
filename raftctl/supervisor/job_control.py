"""Fits the holder of a lock into a shell's job control.

The command has its own session, so the terminal neither suspends it nor keeps it from reading. A suspended raftctl
would leave the command running, and would lose the lock.

Source: credentials(7) (sessions and process groups); tcgetpgrp(3).
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator

from raftctl import signals
from raftctl.output.render import Output
from raftctl.supervisor.lock_guard import PASSED_ON


def is_input_of_another_job() -> bool:
    """Return whether standard input is a terminal on which raftctl runs in the background."""
    try:
        return os.tcgetpgrp(0) != os.getpgrp()
    except OSError:  # it is not the controlling terminal
        return False


@contextlib.contextmanager
def signals_of_holder(pass_on: Callable[[int], None], output: Output) -> Iterator[None]:
    """Pass signals on to the command, and refuse to be suspended. After the block, no signal changes the exit code."""

    def refuse(_number: int) -> None:
        _continue_pipeline()
        if output.stderr_takes_text:
            with contextlib.suppress(RuntimeError):  # the signal has interrupted another write to standard error
                output.warn("the holder of a lock cannot be suspended; Ctrl-C stops the command", always=True)

    with (
        signals.handled_then_ignored(pass_on, [*PASSED_ON, signal.SIGWINCH]),
        # A whole pipeline gets these if one part uses the terminal from the background. They are ignored only once
        # they come, because the command would inherit that.
        signals.handled_then_ignored(signals.ignore, [signal.SIGTTIN, signal.SIGTTOU]),
        signals.handled_then_ignored(refuse, [signal.SIGTSTP]),
    ):
        yield


def _continue_pipeline() -> None:
    """Continue the other programs of a pipeline, which would otherwise hang, with no prompt at which to type `fg`.

    A script that has called raftctl stays suspended, because its shell has already taken the terminal back.
    """
    with contextlib.suppress(OSError):
        if os.getpgid(os.getppid()) != os.getpgrp():
            os.kill(0, signal.SIGCONT)
