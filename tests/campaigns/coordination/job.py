"""The program that runs under the lock: `job.py DIRECTORY HOLDER TTL SECONDS GUARD`. Only SIGKILL stops it.

It appends a line to DIRECTORY/beats many times a second. If it finds the file DIRECTORY/stay-command when its time is up,
it renames the file to `stay.TOKEN`, and runs for as long as that file exists.

The lock does not protect against a guard that gets no processor. So each beat says whether the guard was waiting for
one. The job reads the time first, and then the guard's state. A guard that sleeps after its time to kill is at fault,
however busy the machine is.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

BEAT_S = 0.03
SPINNING_S = 1.0
"""A guard that has used this much processor time during one command is busy with itself, and has no excuse."""


def _fields(path: Path) -> list[str]:
    """Return the fields of proc_pid_stat(5), from the state on."""
    try:
        return (path / "stat").read_text().rpartition(")")[2].split()
    except OSError:
        return ["X", *"0" * 12]


class Supervisor:
    """A process that may have to kill this one."""

    def __init__(self, pid: int) -> None:
        self.path = Path(f"/proc/{pid}")
        self._used_before_s = self._used_s()

    def _used_s(self) -> float:
        return sum(map(int, _fields(self.path)[11:13])) / os.sysconf("SC_CLK_TCK")

    def is_frozen(self) -> bool:
        return _fields(self.path)[0] == "T"

    def is_starved(self) -> bool:
        with suppress(OSError):
            is_waiting = any(_fields(thread)[0] in "RD" for thread in (self.path / "task").iterdir())
            return is_waiting and self._used_s() - self._used_before_s < SPINNING_S
        return False


def main(directory: Path, holder: str, ttl_s: str, seconds: float, guard_pid: int) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    token = os.environ["RAFTCTL_LOCK_REVISION"]
    guard = Supervisor(guard_pid)
    raftctl = Supervisor(int(_fields(guard.path)[1]))
    beats = os.open(directory / "beats", os.O_WRONLY | os.O_APPEND)

    def beat(kind: str = "runs") -> None:
        now = time.monotonic()
        is_excused = (raftctl if guard.is_frozen() else guard).is_starved()
        if kind == "runs" and signal.SIGTERM in signal.sigpending():
            kind = "cleans"
        os.write(beats, f"{os.getpid()} {guard.path.name} {holder} {ttl_s} {token} {now} {is_excused:d} {kind}\n".encode())

    beat()
    ends_at = time.monotonic() + seconds
    while time.monotonic() < ends_at:
        time.sleep(BEAT_S)
        beat()
    stay = directory / f"stay.{token}"
    with suppress(FileNotFoundError):
        (directory / "stay-command").rename(stay)
    while stay.exists():
        beat()
        time.sleep(BEAT_S)
    beat("finishes")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], sys.argv[3], float(sys.argv[4]), int(sys.argv[5]))
