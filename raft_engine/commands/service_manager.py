"""Messages to systemd: the node still starts, it is ready, it is alive, it ends. Without systemd nothing happens.

Source: sd_notify(3), sd_watchdog_enabled(3).
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from raft_engine.common.system.pacer import is_reading

READY: Final = "READY=1"
STOPPING: Final = "STOPPING=1"
_ALIVE: Final = "WATCHDOG=1"
_MORE_TIME: Final = f"EXTEND_TIMEOUT_USEC={600 * 10**6}"
"""Lets the start last at least ten more minutes, which is the whole limit of the shipped unit."""
PROGRESS_LOOK_S = 5.0


def notify(environment: Mapping[str, str], *messages: str) -> None:
    """Send `messages`, and do nothing if the service manager cannot be reached."""
    address = environment.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    if address.startswith("@"):  # an abstract socket
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sending:
        sending.setblocking(False)
        with suppress(OSError):
            sending.sendto("\n".join(messages).encode(), address)


def sandbox_hint(environment: Mapping[str, str]) -> str:
    """Return why a directory may be read-only for this service alone; "" without systemd."""
    writable = environment.get("STATE_DIRECTORY")
    if not writable:
        return ""
    return f"if the disk is fine, systemd's sandbox is the cause: put data_dir in {writable}, or add it to ReadWritePaths="


def watchdog_s(environment: Mapping[str, str], pid: int) -> float | None:
    """Return how often systemd expects a watchdog ping from this process, or None if it expects no
    pings.
    """
    if environment.get("WATCHDOG_PID", str(pid)) != str(pid):
        return None
    limit = environment.get("WATCHDOG_USEC", "")
    if not (limit.isascii() and limit.isdecimal()) or int(limit) == 0:
        return None
    return int(limit) / 1e6


async def extend_start() -> None:
    """Put off the time limit of the start while the node works through its whole state, until cancelled.

    The conversion of a database takes as long as the data needs, and a start that is killed would only begin it again.
    A start that hangs gets no further time.
    """
    while True:
        await asyncio.sleep(PROGRESS_LOOK_S)
        if is_reading():
            notify(os.environ, _MORE_TIME)


async def feed_watchdog() -> None:
    """Send watchdog pings from the event loop, at twice the expected rate, until cancelled."""
    interval_s = watchdog_s(os.environ, os.getpid())
    while interval_s is not None:
        notify(os.environ, _ALIVE)
        await asyncio.sleep(interval_s / 2)
