"""Limits the memory arenas of the C library, so that a long-running process does not grow.

glibc gives threads their own arenas, up to eight per processor, and free memory of one arena cannot
be used by another. Here SQLite's pages and larger byte strings are allocated by one thread and
freed by another, and each rebuilt store starts new threads. With several arenas, a process therefore
grows with each rebuild, although it has enough free memory.

glibc also maps each block above a threshold separately, and returns it to the system when it is freed.
By default, it raises that threshold to the size of the largest block that was freed so far. The second log
segment that a process reads would then come from an arena, and stay there for good. So this module
sets a fixed threshold.

Source: mallopt(3); `benchmarks/soak.py`.
"""

from __future__ import annotations

from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
"""From glibc's malloc.h."""
ARENAS_MAX: Final = 1
"""The threads rarely compete for the arena, because they mostly allocate with the GIL held."""
MAPPED_FROM_BYTES: Final = 12 * 1024 * 1024
"""This is less than a log segment, and more than the batches and pages that are allocated all the time."""


def limit_arenas() -> bool:
    """Limit the number of arenas, and fix the thresholds above which memory returns to the system.

    Call it before threads are started.

    Returns:
        Whether this C library has arenas. Other libraries need no limit.
    """
    import ctypes  # noqa: PLC0415 (Python can be built without it)

    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    settings = {
        _M_ARENA_MAX: ARENAS_MAX,
        _M_MMAP_THRESHOLD: MAPPED_FROM_BYTES,
        # Like glibc, keep twice the largest block free, so that such a block needs no system call.
        _M_TRIM_THRESHOLD: 2 * MAPPED_FROM_BYTES,
    }
    return mallopt is not None and all(mallopt(name, value) == 1 for name, value in settings.items())
