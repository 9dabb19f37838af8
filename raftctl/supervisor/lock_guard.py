"""The guard of `raftctl lock`: a process that runs the command, and ends it before the lock can expire.

raftctl may be killed or frozen, or may hang in a request, so the guard keeps the time by itself. It uses no network,
prints nothing, and imports only the standard library and `process_tree.py`. raftctl starts this file as a script:

    lock_guard.py ORDERS_FD REPORTS_FD TTL_S RENEWED_AT COMMAND…

A key never expires sooner than its ttl after a confirmed renewal was *sent*, so all times count from that moment. The
command runs in a new session, whose id is the command's process id. The guard adopts orphans, so every process of
the command stays its descendant. The *leftovers* are the processes that outlive the first one: after a normal end those in
the session, and after a stop, a fatal signal or a lost lock all of them. Each message is one line in a pipe:

    order    renewed TIME    a renewal that was sent at this time has been confirmed
             signal NUMBER   pass a signal on to the command
             lost            the key is gone; the end of the pipe also stops the command, because raftctl has died
             name            send `left` reports; a raftctl that has waited since before an upgrade may not know them
    report   started PID     the command is about to be executed
             failed ERRNO    it could not be executed
             left SIGNAL COUNT PID:NAME…   leftovers get this signal; the first few are listed, with names in hexadecimal
             ended CODE      it has ended under the lock, and so have its leftovers
             stopped         the guard has ended all its processes, because the lock is lost

Source: fcntl(2) (F_SETOWN, F_SETSIG); clock_gettime(2) (CLOCK_BOOTTIME); PEP 538 (LC_CTYPE).
"""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

if __name__ == "__main__":  # the script runs without site-packages
    sys.path.insert(0, str(Path(__file__).parents[2]))

from raftctl.supervisor.process_tree import Process, ProcessTree, adopt_orphans, signal_group, signal_groups

TERMINATE_AT: Final = 0.7
"""The share of the ttl after which the command gets SIGTERM."""
KILL_AT: Final = 0.9
"""The share of the ttl after which the command gets SIGKILL. The rest covers its exit, and clocks of different speeds."""
PASSED_ON: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
_STOPS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
_GRACE_S: Final = 5.0
"""After a normal end, the leftovers get this long before SIGTERM, and as long again before SIGKILL."""
_NAMED_MAX: Final = 10
"""With this many names, a report is still one atomic write."""
_LOOK_EVERY_S: Final = 0.25
"""The longest sleep. The timeout of a sleep does not count the time in which the machine is suspended."""
_LOOK_AGAIN_S: Final = 0.005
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


class _Deadlines:
    """The times at which SIGTERM and SIGKILL are due."""

    def __init__(self, terminate_at: float = math.inf, kill_at: float = math.inf) -> None:
        self.terminate_at = terminate_at
        self.kill_at = kill_at


class _Guard:
    """Runs one command."""

    def __init__(self, orders: int, reports: int, ttl_s: float, renewed_at: float) -> None:
        self._orders = orders
        self._reports = reports
        self._ttl_s = ttl_s
        self._clean_up_s = (KILL_AT - TERMINATE_AT) * ttl_s
        self._of_lock = self._counted_from(renewed_at)
        self._of_leftovers = _Deadlines()
        self._tree = ProcessTree(os.getpid())
        self._zombies: set[int] = set()
        """The adopted processes that had ended at the last listing."""
        self._has_first_ended = False
        self._was_first_killed = False
        self._is_lost = False
        """Whether the lock counts as lost. That is final, even if a renewal is confirmed afterwards."""
        self._is_stopping = False
        """Whether the lock is lost, or a signal has asked the command to stop."""
        self._terminated: set[int] = set()
        """The groups that have got SIGTERM. A second one would interrupt their clean-up."""
        self._to_report: set[int] = set()
        """The signals for which raftctl still wants a `left` report."""
        self._wakeups = _survive_signals()
        self._awaited = [orders, self._wakeups]

    def run(self, command: Sequence[str]) -> None:
        if now() >= self._of_lock.terminate_at:  # raftctl was frozen after its renewal
            send(self._reports, "stopped")
            return
        adopt_orphans()
        try:
            process = self._start(command)
        except OSError as error:
            send(self._reports, "failed", error.errno)
            return
        self._tree.add_session(process.pid)
        self._watch(process.pid)
        signal_group(process.pid, signal.SIGKILL)  # in case /proc hides a process
        code = process.wait()  # only now, so that no other process could get the id of the session
        if self._is_lost:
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

    def _watch(self, first: int) -> None:
        """Return when the first process and the leftovers have ended. `first` is also the id of its group and session."""
        looked_at = 0.0
        while True:
            self._wait(first, looked_at)
            looked_at = now()
            is_time_up = looked_at >= min(self._of_lock.kill_at, self._of_leftovers.kill_at)
            if looked_at >= self._of_lock.kill_at:
                signal_group(first, signal.SIGKILL)  # at once, because listing the processes takes time
            if looked_at >= self._of_lock.terminate_at and not self._is_lost:
                self._lose_lock(first)
            if not self._has_first_ended and (end := _reap_until(first)) is not None:
                self._has_first_ended = True
                self._was_first_killed = end.si_code != os.CLD_EXITED
                self._begin_grace()
            if not self._has_first_ended and not is_time_up:
                continue

            remaining = self._remaining(first)
            if is_time_up:
                signal_groups(remaining, signal.SIGKILL)
                self._report(signal.SIGKILL, remaining)
                remaining = [one for one in remaining if self._tree.is_awaited(one) or one.pid in self._zombies]
            elif looked_at >= self._of_leftovers.terminate_at:
                self._of_leftovers.terminate_at = math.inf
                self._terminate(remaining)
            if self._has_first_ended and not remaining:
                return

    def _wait(self, first: int, looked_at: float) -> None:
        """Wait for an order, the end of a child, or the first deadline after `looked_at`."""
        times = [at for one in (self._of_lock, self._of_leftovers) for at in (one.terminate_at, one.kill_at)]
        next_step_at = min((at for at in times if at > looked_at), default=math.inf)
        if self._zombies and self._has_first_ended:
            next_step_at = min(next_step_at, now() + _LOOK_AGAIN_S)
        ready = readable(self._awaited, next_step_at - now())
        if self._wakeups in ready:
            os.read(self._wakeups, _PIPE_BYTES)
        if self._orders in ready:
            self._obey(first)

    def _obey(self, first: int) -> None:
        orders = receive(self._orders)
        if not orders:
            self._awaited.remove(self._orders)
            self._of_lock.terminate_at = now()
        for order in orders:
            match order:
                case ["renewed", sent_at] if not self._is_lost:
                    self._of_lock = self._counted_from(float(sent_at))
                case ["signal", number]:
                    self._pass_on(first, int(number))
                case ["lost"]:
                    self._of_lock = _Deadlines(now(), min(self._of_lock.kill_at, now() + self._clean_up_s))
                case ["name"]:
                    self._to_report = {signal.SIGTERM, signal.SIGKILL}
                case _:  # a renewal after SIGTERM
                    pass

    def _counted_from(self, renewed_at: float) -> _Deadlines:
        return _Deadlines(renewed_at + TERMINATE_AT * self._ttl_s, renewed_at + KILL_AT * self._ttl_s)

    def _pass_on(self, first: int, number: int) -> None:
        """Signal only the first group. While the first process lives, it may stop its other groups in its own order."""
        if number in _STOPS and not self._is_stopping:
            self._is_stopping = True
            if self._has_first_ended:
                self._report(signal.SIGTERM, self._remaining(first))  # the exit code will not show this stop
                self._begin_grace()
        signal_group(first, number)
        if number == signal.SIGTERM:
            self._terminated.add(first)

    def _lose_lock(self, first: int) -> None:
        self._is_lost = True
        if self._has_first_ended and not self._is_stopping:
            self._begin_grace()
        self._is_stopping = True
        self._to_report.clear()  # raftctl's error says that the whole command was stopped
        remaining = self._remaining(first)
        if not self._has_first_ended:
            self._pass_on(first, signal.SIGTERM)
        self._terminate(remaining)

    def _begin_grace(self) -> None:
        """Set the deadlines of the leftovers. Those of the lock apply as well."""
        if self._is_lost:  # all processes have got SIGTERM
            self._of_leftovers = _Deadlines(kill_at=now() + self._clean_up_s)
        elif self._is_stopping:
            self._of_leftovers = _Deadlines(now(), now() + self._clean_up_s)
        else:
            self._of_leftovers = _Deadlines(now() + _GRACE_S, now() + 2 * _GRACE_S)

    def _remaining(self, first: int) -> list[Process]:
        """Return the processes that may still have to end, and reap the orphans that have ended.

        A listing misses the child of a process that forks and ends meanwhile. But it then has a running ancestor of that
        child, or a zombie of the guard. So such a zombie counts once more, and is reaped only before the next listing.
        """
        for zombie in self._zombies:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(zombie, os.WNOHANG)
        members = self._tree.members()
        self._zombies = {one.pid for one in members if one.parent == os.getpid() and not one.is_running} - {first}
        remaining = [one for one in members if one.is_running or one.pid in self._zombies]
        return [one for one in remaining if self._is_stopping or self._was_first_killed or one.session == first]

    def _terminate(self, processes: Sequence[Process]) -> None:
        signal_groups([one for one in processes if one.group not in self._terminated], signal.SIGTERM)
        self._terminated.update(one.group for one in processes)
        if not self._is_stopping:
            self._report(signal.SIGTERM, processes)

    def _report(self, number: int, processes: Sequence[Process]) -> None:
        names = [f"{one.pid}:{one.name.hex()}" for one in processes if one.is_running and one.may_be_signalled()]
        if names and number in self._to_report:
            self._to_report.remove(number)
            send(self._reports, "left", int(number), len(names), *names[:_NAMED_MAX])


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


def _reap_until(first: int) -> os.waitid_result | None:
    """Reap the orphans that have ended, and return how the first process has ended, if it has. That one is not reaped."""
    while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
        if ended.si_pid == first:
            return ended
        os.waitpid(ended.si_pid, 0)
    return None


def _main(orders: str, reports: str, ttl_s: str, renewed_at: str, *command: str) -> None:
    for pipe in (orders, reports):
        os.set_inheritable(int(pipe), False)
    _Guard(int(orders), int(reports), float(ttl_s), float(renewed_at)).run(command)


if __name__ == "__main__":
    _main(*sys.argv[1:])
