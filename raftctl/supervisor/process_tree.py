"""Finds and signals the processes of a command that runs under `raftctl lock`.

The guard imports this module, so it uses only the standard library. Linux reuses process ids, so a process is known by
its id together with its start time.

Source: proc_pid_stat(5); credentials(7) (sessions and process groups); PR_SET_CHILD_SUBREAPER(2const).
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

_PR_SET_CHILD_SUBREAPER: Final = 36
_LONGEST_PAUSE_S: Final = 0.25


class Process(NamedTuple):
    """A process at one moment.

    Attributes:
        name: The first 15 bytes of the program's name. The arguments are not read, because they may be secret.
        started_at: The clock ticks from the boot to the start of the process.
        is_running: Whether it can still act. A zombie cannot, and in a container it may never be reaped.
        ignored_signals: Has the bit `1 << (number - 1)` for each signal that it ignores.
    """

    pid: int
    name: bytes
    parent: int
    group: int
    session: int
    started_at: int
    is_running: bool
    ignored_signals: int = 0

    def is_same(self, other: Process | None) -> bool:
        return other is not None and (self.pid, self.started_at) == (other.pid, other.started_at)

    def may_be_signalled(self) -> bool:
        try:
            os.kill(self.pid, 0)
        except OSError as error:
            return not isinstance(error, PermissionError)
        return True


def read_process(pid: int) -> Process | None:
    """Return the process with this id, or None if there is none to be seen."""
    try:
        start, _, rest = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")
    except OSError:
        return None
    fields = rest.split()
    if not fields:
        return None
    threads = int(fields[17])
    return Process(
        pid=pid,
        name=start.partition(b"(")[2],
        parent=int(fields[1]),
        group=int(fields[2]),
        session=int(fields[3]),
        started_at=int(fields[19]),
        is_running=fields[0] not in {b"Z", b"X"} or threads > 1,  # the state is that of the first thread
        ignored_signals=int(fields[30]),
    )


def _all_processes() -> list[Process]:
    """Return all processes. Return none if /proc is that of another PID namespace, where the ids mean other processes."""
    if Path("/proc/self").resolve().name != str(os.getpid()):
        return []
    pids = [int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit()]
    return [process for pid in pids if (process := read_process(pid)) is not None]


def adopt_orphans() -> None:
    """Become the parent of each descendant whose parent ends. Where that fails, orphans are found only by their session."""
    with contextlib.suppress(ImportError, OSError):
        import ctypes  # noqa: PLC0415 (Python can be built without it)

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


class ProcessTree:
    """The processes of one command: the children of its guard, the members of its session, and all their descendants."""

    def __init__(self, guard: int) -> None:
        self._guard = read_process(guard)
        self._session: int | None = None
        self._first: Process | None = None

    def add_session(self, first: int) -> None:
        """Include the session of the command's first process, which can still be found after the guard has died."""
        self._session = first
        self._first = read_process(first)

    def members(self) -> list[Process]:
        """Return the processes of the command, including zombies."""
        processes = _all_processes()
        children = defaultdict(list)
        for process in processes:
            children[process.parent].append(process)

        pending = [process for process in processes if process.is_same(self._guard)]
        is_session_reused = any(one.pid == self._session and not one.is_same(self._first) for one in processes)
        if not is_session_reused:
            pending += [process for process in processes if process.session == self._session]

        found = set()
        while pending:
            process = pending.pop()
            found.add(process)
            # An older "child" was read while another process had its parent's id.
            pending += [child for child in children.pop(process.pid, []) if child.started_at >= process.started_at]
        return sorted(process for process in found if not process.is_same(self._guard))

    def is_awaited(self, process: Process) -> bool:
        """Return whether to wait for a process after SIGKILL. A daemon of another user would never end."""
        return process.is_running and (process.session == self._session or process.may_be_signalled())

    def kill(self) -> None:
        """Kill all processes, and return when they have ended.

        A listing misses the child of a process that forks and ends meanwhile, so two listings must agree.
        """
        pause_s = 0.001
        before = None
        while True:
            members = self.members()
            signal_groups(members, signal.SIGKILL)
            ended = [process for process in members if not process.is_running]
            if any(map(self.is_awaited, members)):
                before = None
                time.sleep(pause_s)
                pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
            elif ended == before:
                return
            else:
                before = ended


def signal_groups(processes: Iterable[Process], number: int) -> None:
    """Signal the group of each process once. Unlike a signal to the process, that also reaches a child that is just forked.

    No stranger can join these groups, because the command has made their sessions. Each process is read again right
    before the signal, because the id of a group is reserved only while the group has a member.
    """
    signalled = set()
    for process in processes:
        present = read_process(process.pid)
        if present is not None and present.is_same(process) and present.group not in signalled:
            signal_group(present.group, number)
            signalled.add(present.group)


def signal_group(group: int, number: int) -> None:
    """Signal a process group, if it has a process that may be signalled."""
    if group <= 1:  # /proc shows 0 or -1 for a process that is being reaped, and kill(2) takes these ids for other targets
        return
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)
