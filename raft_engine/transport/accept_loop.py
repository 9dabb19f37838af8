"""A listening socket that can be closed without leaking a connection.

asyncio's own server accepts each connection in a separate task. A connection that is accepted in
the same turn as `close` has no owner and stays open (CPython issue 109564). Here `close` waits for
those tasks.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import Callable
from typing import Final

from raft_engine.common.forks import close_in_children
from raft_engine.common.tasks import Tasks
from raft_engine.common.threads import in_thread
from raft_engine.transport.reporting import LogOnce

BACKLOG: Final = 2048
_PER_TURN: Final = 64
"""Connections accepted in one turn of the event loop."""
_PAUSE_S: Final = 0.1
"""After running out of file descriptors or memory, accepting resumes after this pause."""


class Acceptor:
    """One listening socket. `make` returns the protocol of each connection."""

    def __init__(self, make: Callable[[], asyncio.Protocol]) -> None:
        self._make = make
        self._log = LogOnce()
        self._listener: socket.socket | None = None
        self._pause: asyncio.TimerHandle | None = None
        self._opening = Tasks()

    async def start(self, host: str, port: int) -> tuple[str, int]:
        """Start listening, and return the real host and port.

        Raises:
            OSError: The address cannot be listened on.
        """
        self._loop = asyncio.get_running_loop()
        found = await in_thread(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, _, _, _, address = found[0]
        try:
            self._listener = socket.create_server(address, family=family, backlog=BACKLOG)
        except OSError as error:  # the text of this error repeats the address
            if error.errno is None:
                raise
            raise OSError(error.errno, os.strerror(error.errno)) from error
        self._listener.setblocking(False)
        close_in_children(self._listener.fileno())
        self._loop.add_reader(self._listener, self._accept)
        bound = self._listener.getsockname()
        return str(bound[0]), int(bound[1])

    async def close(self) -> None:
        """Stop listening. No protocol is created afterwards. The caller closes the existing connections."""
        if self._listener is None:
            return
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener)
        self._listener.close()
        self._listener = None
        while self._opening:
            await asyncio.wait(self._opening)

    def _accept(self) -> None:
        assert self._listener is not None
        for _ in range(_PER_TURN):
            try:
                accepted, _ = self._listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                self._log.warn(
                    "no connection can be accepted",
                    f"{error.strerror}; trying again (hint: raise the limit of open files: LimitNOFILE=, ulimit -n)",
                )
                self._loop.remove_reader(self._listener)
                self._pause = self._loop.call_later(_PAUSE_S, self._loop.add_reader, self._listener, self._accept)
                return
            accepted.setblocking(False)
            close_in_children(accepted.fileno())
            self._opening.start(self._open(accepted))

    async def _open(self, accepted: socket.socket) -> None:
        with contextlib.suppress(OSError):
            await self._loop.connect_accepted_socket(self._make, accepted)
