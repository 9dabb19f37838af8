"""Runs the race between a host's IP addresses on an event loop."""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Sequence
from contextlib import closing

from raft_engine.common.net.sockets import Race
from raft_engine.common.system.tasks import wait_set


async def first_to_connect(ips: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    """Return the socket that connects first. `sock_connect` is not used, because uvloop runs it in its shared threads."""
    with closing(Race(ips, port, timeout_s)) as race:
        while True:
            wait_s = race.start_next()
            if winner := race.winner_among(await _writable(race.pending, wait_s)):
                return winner


async def _writable(sockets: list[socket.socket], timeout_s: float) -> set[socket.socket]:
    """Return the writable sockets as soon as there are any, or none after the timeout."""
    loop = asyncio.get_running_loop()
    writable = set()
    is_any_writable = asyncio.Event()

    def note(sock: socket.socket) -> None:
        writable.add(sock)
        is_any_writable.set()

    try:
        for sock in sockets:
            loop.add_writer(sock.fileno(), note, sock)
        await wait_set(is_any_writable, None if timeout_s == math.inf else timeout_s)
    finally:
        for sock in sockets:
            loop.remove_writer(sock.fileno())
    return writable
