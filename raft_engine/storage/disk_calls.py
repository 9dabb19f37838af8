"""Records which threads are using a disk, so that an engine can tell when one of them hangs.

A commit of the database may take many seconds on a healthy disk, above all on a busy machine. So a
call counts as waiting only while its thread uses almost no CPU time, and completes no read or write. So the
many reads of a commit with a cold cache, or several slow syncs, do not add up to one wait. Writes of the log are not
recorded, because the core measures them at no cost (`core/stalling.py`).
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

PROGRESS_S: Final = 0.03
"""A thread has made progress when it has used this much CPU time: 1 % of the default stall timeout."""
COUNT_EVERY_MS: Final = 250.0
"""How often the reads and writes of a waiting thread are counted. That releases the GIL, so it is not done at each tick."""
_JUST_PROGRESSED: Final = float("-inf")
"""A CPU time so long ago that the next tick finds progress, whatever the thread's clock says."""
_calls: Final[set[DiskCall]] = set()
os.register_at_fork(after_in_child=_calls.clear)


class DiskCall:
    """A `with` block that uses the disk. It must not run the code of an application, and it may
    sleep only briefly, between calls of `note_progress`.

    The engine calls `waited_ms` from its event loop at each tick. That looks for two signs of progress:

    - The thread has used `PROGRESS_S` of CPU time, or has called `note_progress`. Its wait begins again at zero.
    - The thread has completed a read or a write between two counts. Its wait then begins at the earlier count,
      because the exact moment is unknown. With counts after 500 and 750 ms, a wait of 250 ms remains.

    Args:
        path: The file or directory, or None for the log output, which all engines of the process share.
    """

    def __init__(self, path: Path | None) -> None:
        self.path = path
        self._thread = threading.get_native_id()
        self._cpu_at_progress_s = _JUST_PROGRESSED
        self._waited_ms = 0.0
        self._completed: int | None = None
        """The thread's number of completed reads and writes when they were last counted."""
        self._waited_at_count_ms = 0.0

    def __enter__(self) -> None:
        _calls.add(self)

    def __exit__(self, *_error: object) -> None:
        _calls.discard(self)

    @classmethod
    def note_progress(cls) -> None:
        """Record that the disk has just completed some work for this thread."""
        for call in _calls.copy():
            if call._thread == threading.get_native_id():  # noqa: SLF001 (an instance of this class)
                call._cpu_at_progress_s = _JUST_PROGRESSED  # noqa: SLF001 (as above)

    def waited_ms(self, elapsed_ms: float) -> float:
        """Add the time since the last call of this method, and return for how long the thread has made no progress."""
        self._waited_ms += elapsed_ms
        with suppress(OSError):  # the thread has just ended
            cpu_s = _cpu_s_of(self._thread)
            if cpu_s >= self._cpu_at_progress_s + PROGRESS_S:
                self._restart_wait(cpu_s)
        if self._waited_ms >= self._waited_at_count_ms + COUNT_EVERY_MS:
            self._shorten_wait_if_served()
        return self._waited_ms

    def _restart_wait(self, cpu_s: float) -> None:
        self._cpu_at_progress_s = cpu_s
        self._waited_ms = 0.0
        self._completed = None
        self._waited_at_count_ms = 0.0

    def _shorten_wait_if_served(self) -> None:
        """Let the thread's wait begin at the last count, if it has read or written since."""
        completed = _reads_and_writes_of(self._thread)
        if completed is not None and self._completed is not None and completed > self._completed:
            self._waited_ms -= self._waited_at_count_ms
        self._completed = completed
        self._waited_at_count_ms = self._waited_ms


def _cpu_s_of(thread: int) -> float:
    """Return the CPU time of a thread, or raise `OSError` if it has ended. `pthread_getcpuclockid` may crash then."""
    # Linux's id of a CPU clock is the inverted thread id, followed by three bits: 4 for a thread, 2 for its run time.
    return time.clock_gettime(~thread << 3 | 6)


def _reads_and_writes_of(thread: int) -> int | None:
    """Return how many reads and writes a thread has completed, or None if that is unknown. Source: proc_pid_io(5)."""
    try:
        words = Path(f"/proc/self/task/{thread}/io").read_bytes().split()
        return sum(int(words[words.index(name) + 1]) for name in (b"syscr:", b"syscw:"))
    except OSError, ValueError:
        return None


def calls_in(directory: Path) -> list[DiskCall]:
    """Return the calls in progress that concern the node with this data directory."""
    return [call for call in _calls.copy() if call.path is None or call.path.is_relative_to(directory)]


class RecordedFiles:
    """A stand-in for a `Files`, which makes each of its calls a `DiskCall` for `path`."""

    def __init__(self, files: object, path: Path) -> None:
        self._files = files
        self._path = path

    def __getattr__(self, name: str) -> Any:
        def call(*args: object, **options: object) -> object:
            with DiskCall(self._path):
                return getattr(self._files, name)(*args, **options)

        return call
