"""Closes a connection whose client is still sending, without losing the reply.

The kernel resets a connection that is closed with unread input, and the last written data may be
lost. So the server first closes its half after the reply, and discards further input until the
client closes its half, or for a limited time.
Source: RFC 9112 9.6; nginx's `lingering_close`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any, Final

LINGER_S: Final = 5.0


class LingeringTransport(asyncio.Transport):
    """A client's socket, whose `close` waits (*lingers*) while the client is still sending.

    Args:
        is_sending: Returns whether more of a request may follow.
        now: Returns the time of the event loop.
    """

    def __init__(self, socket: asyncio.Transport, is_sending: Callable[[], bool], now: Callable[[], float]) -> None:
        super().__init__()
        self.lingers_since = math.inf
        """When `close` began to wait. Until then it is infinity, so that no time limit can pass."""
        self._socket = socket
        self._is_sending = is_sending
        self._now = now

    @property
    def is_lingering(self) -> bool:
        return self.lingers_since != math.inf

    def is_closing(self) -> bool:
        return self.is_lingering or self._socket.is_closing()

    def close(self) -> None:
        """Close at once, or when the client has stopped sending. A second call does not wait."""
        if self.is_closing() or not self._is_sending():
            self._socket.close()
            return
        self.lingers_since = self._now()
        self._socket.resume_reading()
        if self._socket.can_write_eof():
            self._socket.write_eof()

    def check_timeouts(self, now: float) -> None:
        """Close the socket if the time limit has passed."""
        if self.lingers_since < now - LINGER_S:
            self._socket.close()

    def release(self) -> None:
        """Drop the reference to the closed connection. The reference forms a cycle, and the garbage
        collector hardly ever runs in a node.
        """
        self._is_sending = _never_sending

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self.is_lingering:
            self._socket.write(data)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._socket.get_extra_info(name, default)

    def pause_reading(self) -> None:
        if not self.is_lingering:
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()


def _never_sending() -> bool:
    return False
