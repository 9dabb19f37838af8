"""The guard of `raftctl lock`: a process that runs the command, and ends it before the lock can expire.

raftctl may be killed or frozen, or may hang in a request, so the guard keeps the time by itself. It uses no network,
prints nothing, and imports only the standard library, because raftctl starts this file as a script:

    lock_guard.py ORDERS_FD REPORTS_FD TTL_S RENEWED_AT COMMAND…

A key never expires sooner than its ttl after a confirmed renewal was *sent*, so all times count from that moment. The
command runs in a new session, whose id is the command's process id. Each message is one line in a pipe:

    order    renewed TIME    a renewal that was sent at this time has been confirmed
             signal NUMBER   pass a signal on to the command
             lost            the key is gone; the end of the pipe also stops the command, because raftctl has died
    report   started PID     the command is about to be executed
             failed ERRNO    it could not be executed
             ended CODE      it has ended by itself, and its session is empty
             stopped         the guard has ended it, and its session is empty

Source: fcntl(2) (F_SETOWN, F_SETSIG); clock_gettime(2) (CLOCK_BOOTTIME); proc_pid_stat(5); PEP 538 (LC_CTYPE).
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

TERMINATE_AT: Final = 0.7
"""The share of the ttl after which the command gets SIGTERM."""
KILL_AT: Final = 0.9
"""The share of the ttl after which the command gets SIGKILL. The rest covers its exit, and clocks of different speeds."""
PASSED_ON: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
_LOOK_EVERY_S: Final = 0.25
"""The longest sleep. The timeout of a sleep does not count the time in which the machine is suspended."""
_PIPE_BYTES: Final = 1 << 20


def now() -> float:
    """Return the time on a clock that all processes share, that cannot be set, and that counts a suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def original_environment() -> dict[str, str]:
    """Return the environment without the LC_CTYPE that Python sets if it starts without a locale, as under cron."""
    environment = dict(os.environ)
    with contextlib.suppress(OSError):
        at_start = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        environment.pop("LC_CTYPE", None)
        for line in at_start:
            if line.startswith("LC_CTYPE="):
                environment["LC_CTYPE"] = line.partition("=")[2]
    return environment


def send(pipe: int, *words: object) -> None:
    """Write one message. It is dropped if the other process has died, or has long stopped reading."""
    with contextlib.suppress(BrokenPipeError, BlockingIOError):
        os.write(pipe, " ".join(map(str, words)).encode() + b"\n")


def receive(pipe: int) -> list[list[str]]:
    """Return the words of each message in a readable pipe. The list is empty if the other process has ended."""
    return [line.split() for line in os.read(pipe, _PIPE_BYTES).decode().splitlines()]


def readable(pipes: Sequence[int], within_s: float) -> list[int]:
    """Wait until one of the pipes can be read, for a short time at most. Return the pipes that can."""
    poll = select.poll()
    for pipe in pipes:
        poll.register(pipe, select.POLLIN)
    return [pipe for pipe, _events in poll.poll(max(0.0, min(within_s, _LOOK_EVERY_S)) * 1000)]


def empty_session(session: int) -> None:
    """Kill every process of a session, and return when none is running. A process of another user is only awaited."""
    pause_s = 0.001
    while True:
        _signal_session(session, signal.SIGKILL)
        if not any(_is_running(process) for process, _group in _members(session)):
            return
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _LOOK_EVERY_S)


def _signal_session(session: int, number: int) -> None:
    """Signal the command's process group, and then the groups that programs such as `timeout` have made beside it."""
    _signal_group(session, number)
    for group in {group for _process, group in _members(session)} - {session}:
        _signal_group(group, number)


def _signal_group(group: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


def _members(session: int) -> Iterator[tuple[int, int]]:
    """Yield the id and the group of each process in a session."""
    for path in Path("/proc").glob("[0-9]*"):
        process = int(path.name)
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if os.getsid(process) == session:
                yield process, os.getpgid(process)


def _is_running(process: int) -> bool:
    """Return whether a process can still act. A zombie cannot, and in a container it may never be reaped."""
    try:
        fields = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return False
    state, threads = fields[0], int(fields[17])
    return state not in {b"Z", b"X"} or threads > 1  # the state is that of the first thread


class _Guard:
    """Runs one command."""

    def __init__(self, orders: int, reports: int, ttl_s: float, renewed_at: float) -> None:
        self._orders = orders
        self._reports = reports
        self._ttl_s = ttl_s
        self._terminate_at = 0.0
        self._kill_at = 0.0
        self._count_from(renewed_at)
        self._is_stopping = False
        """Whether SIGTERM was sent. That is final, even if a renewal is confirmed afterwards."""
        self._wakeups = _survive_signals()
        self._awaited = [orders, self._wakeups]

    def run(self, command: Sequence[str]) -> None:
        if now() >= self._terminate_at:  # raftctl was frozen after its renewal
            send(self._reports, "stopped")
            return
        try:
            process = self._start(command)
        except OSError as error:
            send(self._reports, "failed", error.errno)
            return
        self._watch(process.pid)
        empty_session(process.pid)
        code = process.wait()  # only now, so that no other process could get the id of the session
        if self._is_stopping:
            send(self._reports, "stopped")
        else:
            send(self._reports, "ended", code if code >= 0 else 128 - code)

    def _start(self, command: Sequence[str]) -> subprocess.Popen[bytes]:
        """Start the command, with every file descriptor that raftctl has inherited."""
        lifeline = os.pipe()  # stays open for as long as the guard lives

        def before_exec() -> None:
            _kill_own_group_when_closed(lifeline)
            send(self._reports, "started", os.getpid())

        return subprocess.Popen(  # noqa: S603 (the user's own command)
            command,
            env=original_environment(),
            close_fds=False,
            start_new_session=True,
            preexec_fn=before_exec,  # noqa: PLW1509 (the guard has no threads)
        )

    def _watch(self, session: int) -> None:
        """Return when the command's first process has ended, or when it is time to kill it."""
        while True:
            next_step_at = self._kill_at if self._is_stopping else self._terminate_at
            ready = readable(self._awaited, next_step_at - now())
            if self._wakeups in ready:
                os.read(self._wakeups, _PIPE_BYTES)
            if self._orders in ready:
                self._obey(session)
            if now() >= self._terminate_at and not self._is_stopping:
                self._is_stopping = True
                _signal_session(session, signal.SIGTERM)
            if now() >= self._kill_at or _has_ended(session):
                return

    def _obey(self, session: int) -> None:
        orders = receive(self._orders)
        if not orders:
            self._awaited.remove(self._orders)
            self._terminate_at = now()
        for order in orders:
            match order:
                case ["renewed", sent_at] if not self._is_stopping:
                    self._count_from(float(sent_at))
                case ["signal", number]:
                    _signal_group(session, int(number))
                case ["lost"]:
                    self._terminate_at = now()
                    self._kill_at = min(self._kill_at, now() + (KILL_AT - TERMINATE_AT) * self._ttl_s)
                case _:  # a renewal after SIGTERM
                    pass

    def _count_from(self, renewed_at: float) -> None:
        self._terminate_at = renewed_at + TERMINATE_AT * self._ttl_s
        self._kill_at = renewed_at + KILL_AT * self._ttl_s


def _survive_signals() -> int:
    """Outlive the signals that systemd sends to a whole service. Return a pipe that is readable after each signal.

    The command inherits no handler, but it does inherit that a signal is ignored, as under `nohup`.
    """
    wakeups, writing_end = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writing_end, warn_on_full_buffer=False)
    heeded = [number for number in PASSED_ON if signal.getsignal(number) is not signal.SIG_IGN]
    for number in (*heeded, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)
    return wakeups


def _kill_own_group_when_closed(pipe: tuple[int, int]) -> None:
    """Make the kernel kill the caller's process group when a pipe closes, even if raftctl and the guard die together.

    When one end of a pipe closes, the owner of the other end gets a signal. Either end may close first.
    """
    for end in pipe:
        fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


def _has_ended(child: int) -> bool:
    """Return whether a child has ended, without reaping it."""
    return os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def _main(orders: str, reports: str, ttl_s: str, renewed_at: str, *command: str) -> None:
    for pipe in (orders, reports):
        os.set_inheritable(int(pipe), False)
    _Guard(int(orders), int(reports), float(ttl_s), float(renewed_at)).run(command)


if __name__ == "__main__":
    _main(*sys.argv[1:])
