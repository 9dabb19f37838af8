"""raftctl's side of the guard in `lock_guard.py`: starts it, gives it orders, and reads its reports."""

from __future__ import annotations

import enum
import errno
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence

from raftctl.errors import CtlError
from raftctl.supervisor import lock_guard
from raftctl.supervisor.lock_guard import now
from raftctl.supervisor.process_tree import ProcessTree
from raftctl.text import listed, printable


class Stopped(enum.Enum):
    """Why a command was not allowed to finish."""

    LOCK_LOST = enum.auto()
    GUARD_DIED = enum.auto()


def check_can_start(program: str) -> None:
    """Check that a program can be executed, so that a misspelled command does not first wait for the lock.

    Raises:
        CtlError: `command_not_found` or `command_not_executable`.
    """
    search_path = os.pathsep.join(os.get_exec_path())
    if shutil.which(program, path=search_path) is None:
        exists = shutil.which(program, os.F_OK, search_path) or (os.sep in program and os.access(program, os.F_OK))
        raise _cannot_start(program, errno.EACCES if exists else errno.ENOENT)


def _cannot_start(program: str, number: int) -> CtlError:
    message = f"{printable(program)} cannot be started: {os.strerror(number)}"
    if number != errno.ENOENT:
        hint = "the command must be an executable file, and a script must begin with #!"
        return CtlError("command_not_executable", message, hint=hint)
    hint = "give the program's full path and each argument as a word of its own; for a line of shell, use sh -c"
    return CtlError("command_not_found", message, hint=hint)


def _describe_leftovers(number: int, count: int, processes: Sequence[str]) -> str:
    names = []
    for process in processes:
        pid, _, name = process.partition(":")
        names.append(f"{printable(bytes.fromhex(name).decode(errors='replace'))} (pid {pid})")
    if count > len(names):
        names.append(f"{count - len(names)} more")
    return f"sent {signal.Signals(number).name} to {listed(names)}, which the command had left running"


class GuardedCommand:
    """A command that runs under a guard. After `close`, none of its processes is running.

    Orders may be given before `start`. They wait in the pipe. Without `inherits_input`, the command reads /dev/null.

    Attributes:
        leftovers: Sentences that name the processes which the guard had to end after the command's first process.
    """

    def __init__(self, command: Sequence[str], ttl_s: float, *, inherits_input: bool = True) -> None:
        self._command = command
        self._inherits_input = inherits_input
        self._ttl_s = ttl_s
        orders_for_guard, self._orders = os.pipe()
        self._reports, reports_of_guard = os.pipe()
        self._ends_of_guard = [orders_for_guard, reports_of_guard]
        os.set_blocking(self._orders, False)
        self._guard: subprocess.Popen[bytes] | None = None
        lock_guard.send(self._orders, "name")
        self.leftovers: list[str] = []
        self._tree: ProcessTree | None = None
        """The command's processes, until the guard reports their end."""
        self._kill_at = 0.0
        self._is_closed = False

    def start(self, variables: Mapping[str, str], renewed_at: float) -> None:
        """Start the guard, in a session of its own, so that Ctrl-Z and signals to raftctl's group do not reach it.

        Raises:
            CtlError: `command_not_executable` if no process can be started.
        """
        self._kill_at = renewed_at + lock_guard.KILL_AT * self._ttl_s
        arguments = map(str, (*self._ends_of_guard, self._ttl_s, renewed_at))
        for pipe in self._ends_of_guard:
            os.set_inheritable(pipe, True)
        try:
            self._guard = subprocess.Popen(  # noqa: S603 (our own script)
                [sys.executable, "-P", "-S", lock_guard.__file__, *arguments, *self._command],
                stdin=None if self._inherits_input else subprocess.DEVNULL,
                env=lock_guard.original_environment() | dict(variables),
                close_fds=False,
                start_new_session=True,
            )
        except OSError as error:
            raise CtlError("command_not_executable", f"the guard process cannot be started: {error.strerror}") from error
        finally:
            self._close_ends_of_guard()
        self._tree = ProcessTree(self._guard.pid)

    def extend(self, renewed_at: float) -> None:
        """Let the command run on, because a renewal that was sent at this time has been confirmed."""
        self._kill_at = renewed_at + lock_guard.KILL_AT * self._ttl_s
        lock_guard.send(self._orders, "renewed", renewed_at)

    def pass_on(self, number: int) -> None:
        """Send a signal to the command's process group. A signal handler may call this at any time."""
        if not self._is_closed:
            lock_guard.send(self._orders, "signal", number)

    def stop(self) -> None:
        """End the command, because the lock is gone."""
        lock_guard.send(self._orders, "lost")

    def wait(self, until: float) -> int | Stopped | None:
        """Return the command's exit code, or why it was stopped. Return None if it still runs at the time `until`.

        Raises:
            CtlError: `command_not_found` or `command_not_executable`.
        """
        while True:
            if lock_guard.readable([self._reports], min(until, self._kill_at) - now()):
                if (outcome := self._read_reports()) is not None:
                    return outcome
            elif now() >= self._kill_at:  # the guard may be frozen, and `close` does its work
                return Stopped.LOCK_LOST
            elif now() >= until:
                return None

    def _read_reports(self) -> int | Stopped | None:
        reports = lock_guard.receive(self._reports)
        if not reports:
            return Stopped.GUARD_DIED
        for report in reports:
            match report:
                case ["started", process]:
                    assert self._tree is not None
                    self._tree.add_session(int(process))
                case ["left", number, count, *processes]:
                    self.leftovers.append(_describe_leftovers(int(number), int(count), processes))
                case ["failed", number]:
                    self._tree = None
                    raise _cannot_start(self._command[0], int(number))
                case ["ended", code]:
                    self._tree = None
                    return int(code)
                case ["stopped"]:
                    self._tree = None
                    return Stopped.LOCK_LOST
                case _:
                    raise AssertionError(report)
        return None

    def close(self) -> None:
        """End the guard, and whatever it has left running."""
        self._is_closed = True
        self._close_ends_of_guard()
        if self._tree is not None:
            self._tree.kill()  # first, because the orphans of other sessions can be found only through the guard
        if self._guard is not None:
            self._guard.kill()
            self._guard.wait()
        os.close(self._reports)
        os.close(self._orders)

    def _close_ends_of_guard(self) -> None:
        while self._ends_of_guard:
            os.close(self._ends_of_guard.pop())
