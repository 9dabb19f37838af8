"""The flow control of a client's connection: when it reads requests, and how it writes a large body.

Source: uvicorn `flow_control.py`; `tcp_notsent_lowat` in Linux's ip-sysctl.rst.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from uvicorn.protocols.http.flow_control import FlowControl

from raft_engine.management.protocol.request_response import ClientGoneError

KERNEL_UNSENT_BYTES: Final = 64 * 1024
"""How much of a large body may wait in the kernel. By default, it would copy megabytes for each client that does not
read, and they count against a container's memory. The bytes in flight are not limited.
"""
_KERNEL_DEFAULT: Final = 0
_TCP_NOTSENT_LOWAT: Final = 25
"""A Python that was built with old Linux headers, such as conda's, lacks the name."""


class Flow(FlowControl):
    """uvicorn's flow control, which is also the `Outlet` of large bodies.

    Args:
        on_stalled: Counts the given bytes, and the unsent ones, as the memory of a client that does not read.

    Attributes:
        is_deferred: Keeps reading paused, although uvicorn resumes reading for each request and reply.
        is_pacing: Whether a large body is being written.
        paced_at: When that body last made progress, on the event loop's clock.
    """

    is_deferred = False
    is_pacing = False
    paced_at = 0.0
    _head = b""
    _kernel_bytes = _KERNEL_DEFAULT

    def __init__(self, lingering: asyncio.Transport, real: asyncio.Transport, on_stalled: Callable[[int], None]) -> None:
        super().__init__(lingering)
        self._real = real
        self.on_stalled: Callable[[int], None] | None = on_stalled
        self.copies = isinstance(real, asyncio.Transport)  # true for TLS and asyncio, and false for uvloop

    def resume_reading(self) -> None:
        if not self.is_deferred:
            super().resume_reading()

    def pause_writing(self) -> None:
        """Pause, and lift the kernel's limit if it slows another reply. Lifting it after each large body would cost more."""
        super().pause_writing()
        if not self.is_pacing:
            self._limit_kernel(_KERNEL_DEFAULT)

    async def drain_holding(self, reply_bytes: int) -> None:
        """Wait until the client has read the earlier replies, and count the next one meanwhile."""
        if self.on_stalled is not None:
            self.on_stalled(reply_bytes)
        await self.drain()

    @contextmanager
    def pacing(self, head: bytes) -> Iterator[None]:
        """Pause writing as soon as anything is unsent. An error closes the connection, because its reply is incomplete.

        The reply's `head` goes out with the first piece, which saves a system call.

        Raises:
            ClientGoneError: The connection is closed.
        """
        self._check_is_open()
        self._head = head
        self.is_pacing = True
        self.paced_at = asyncio.get_running_loop().time()
        try:
            self._real.set_write_buffer_limits(0)
            self._limit_kernel(KERNEL_UNSENT_BYTES)
            yield
            self._check_is_open()
            self._real.set_write_buffer_limits(None)
        except BaseException:
            self._real.abort()
            raise
        finally:
            self.is_pacing = False

    def write(self, piece: bytes | memoryview) -> bool:
        self._check_is_open()
        if not self._head:
            self._real.write(piece)
        elif self.copies:
            self._real.write(self._head + piece)
        else:
            self._real.writelines((self._head, piece))
        self._head = b""
        self.paced_at = asyncio.get_running_loop().time()
        return not self.write_paused

    def _check_is_open(self) -> None:
        if self._transport.is_closing():
            raise ClientGoneError

    def _limit_kernel(self, kernel_bytes: int) -> None:
        if kernel_bytes == self._kernel_bytes:
            return
        self._kernel_bytes = kernel_bytes
        with suppress(OSError):  # some sandboxes lack the option
            self._real.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, kernel_bytes)
