"""Raises the limit of open files.

The usual soft limit of 1,024 exists for programs that use select(2). This program does not use it,
and needs a socket for each client.
Source: systemd.exec(5), LimitNOFILE=; systemd's "File Descriptor Limits" by L. Poettering.
"""

from __future__ import annotations

import resource
from contextlib import suppress


def allow_open_files() -> None:
    """Raise the soft limit to the hard limit. If that fails, the endpoint accepts fewer clients."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
