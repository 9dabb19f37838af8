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
from typing import Final

from raftctl import signals
from raftctl.output.render import Output
from raftctl.supervisor.lock_guard import PASSED_ON
from raftctl.supervisor.process_tree import Process, read_process

_IGNORED_BY_SHELL: Final = 1 << (signal.SIGTSTP - 1) | 1 << (signal.SIGTTOU - 1)


def is_input_of_another_job(output: Output) -> bool:
    """Return whether standard input is a terminal on which raftctl runs in the background. Warn if that is unknown.

    Both a shell's `&` and `timeout` take raftctl out of the terminal's foreground group. Its ancestors show which it was.
    """
    try:
        foreground = os.tcgetpgrp(0)
    except OSError:  # it is not the controlling terminal
        return False
    if foreground == os.getpgrp():
        return False
    process = read_process(os.getpid())
    while process is not None and (parent := read_process(process.parent)) is not None:
        if _is_job_of_shell(process, parent) or process.session != parent.session:
            return True
        if parent.group == foreground:
            break
        process = parent
    if process is None or process.name != b"timeout":
        output.warn(
            "raftctl cannot tell whether it runs in the background, so the command may read what you type",
            "to prevent that, add </dev/null",
            always=output.stderr_takes_text,
        )
    return False


def _is_job_of_shell(process: Process, parent: Process) -> bool:
    """Return whether the parent is an interactive shell that has started the process as a job.

    Such a shell ignores the signals that would suspend it. It restores them for a job, but not for `$(…)`.
    """
    return (
        parent.name != b"timeout"  # it does the same with SIGTTOU
        and parent.ignored_signals & _IGNORED_BY_SHELL == _IGNORED_BY_SHELL
        and process.ignored_signals & _IGNORED_BY_SHELL != _IGNORED_BY_SHELL
    )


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
