"""A connection without a socket: bytes arrive cut exactly where a test wants it."""

from __future__ import annotations

import asyncio
import re

from raft_engine.management.http.server import ManagementServer

INTERIM = b"HTTP/1.1 100 Continue\r\n\r\n"
DATE = re.compile(rb"date: [^\r]*\r\n")
TURNS_MAX = 1000


class Pipe(asyncio.Transport):
    """What the server writes, and whether it reads."""

    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.is_paused = self.is_closed = False

    def get_extra_info(self, name, default=None):
        return self if name == "socket" else default

    def fileno(self) -> int:
        return 3

    def getpeername(self) -> tuple[str, int]:
        return "127.0.0.1", 1

    getsockname = getpeername

    def write(self, data) -> None:
        assert not self.is_closed
        self.written += data

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.is_closed = True

    def close(self) -> None:
        self.is_closed = True

    def is_closing(self) -> bool:
        return self.is_closed

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False


async def converse(server: ManagementServer, pieces: list[bytes], replies: int) -> bytes:
    """Return what the server answers when `replies` came or it closed. Each piece is a read of its
    own.

    Dates and interim replies are left out: both depend on when something came.
    """
    pipe = Pipe()
    connection = server._server.make_connection()
    connection.connection_made(pipe)
    waiting = list(pieces)
    for _ in range(TURNS_MAX):
        if waiting and not pipe.is_paused and not pipe.is_closed:
            connection.data_received(waiting.pop(0))
        elif pipe.is_closed or (not waiting and pipe.written.count(b"x-raft-node: ") >= replies):
            break
        await asyncio.sleep(0)
    else:
        raise AssertionError(f"the server stopped after {pipe.written!r}")
    connection.connection_lost(None)
    return DATE.sub(b"", pipe.written).replace(INTERIM, b"")
