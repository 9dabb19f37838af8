"""Limits the memory arenas of the C library, so that a long-running process does not grow.

glibc gives threads their own arenas, up to eight per processor, and free memory of one arena cannot
be used by another. Here SQLite's pages and larger byte strings are allocated by one thread and
freed by another, and each rebuilt store starts new threads. A process whose engine was rebuilt ten
times grew by 2.4 MiB each time, to 121 MiB; with two arenas it stays at 91 MiB from the second time
on.
Source: mallopt(3), M_ARENA_MAX; `benchmarks/soak.py`.
"""

from __future__ import annotations

from typing import Final

_M_ARENA_MAX: Final = -8
"""From glibc's malloc.h."""
ARENAS_MAX: Final = 2
"""One arena is for the event loop, and one is for the other threads. Those threads allocate with
the GIL held, and so rarely compete.
"""


def limit_arenas() -> bool:
    """Limit the number of arenas. Call it before threads are started.

    Returns:
        Whether this C library has arenas. Other libraries need no limit.
    """
    import ctypes

    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    return mallopt is not None and mallopt(_M_ARENA_MAX, ARENAS_MAX) == 1
