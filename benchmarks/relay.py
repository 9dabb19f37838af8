"""A slow network between the nodes of a cluster: a TCP relay on loopback that delays, limits and counts bytes.

It needs neither root nor `netem`. It loses no packet, and TCP's own acknowledgements are not delayed.
"""

from __future__ import annotations

import asyncio
import math
import socket
import threading
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from typing import Final, Self

HOST: Final = "127.0.0.2"
"""A node that listens on 127.0.0.1 is reached at the same port of this address."""
PIECE_BYTES: Final = 16 * 1024
BUFFER_BYTES: Final = 64 * 1024
"""The relay buffers little, so that a sender notices a narrow link."""
BURST_S: Final = 0.02
"""The link may make up for this much of a late timer."""


class Relay:
    """Carries connections in a thread of its own, as a context. The attributes may be changed at any time.

    Attributes:
        bytes_per_s: The rate that all connections share, in turns of one piece.
        carried_bytes: The sum over all connections and both directions.
    """

    def __init__(self) -> None:
        self.round_trip_s = 0.0
        self.bytes_per_s = math.inf
        self.carried_bytes = 0
        self._free_at = 0.0
        self._servers: list[asyncio.Server] = []
        self._is_over = asyncio.Event()

    def __enter__(self) -> Self:
        loop: Future[asyncio.AbstractEventLoop] = Future()
        self._thread = threading.Thread(target=asyncio.run, args=(self._run(loop),), daemon=True)
        self._thread.start()
        self._loop = loop.result()
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._is_over.set)
        self._thread.join()

    def address_of(self, port: int) -> str:
        """Begin to relay to a port of 127.0.0.1, and return the address that leads there."""
        listener = socket.create_server((HOST, port))
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        starting = asyncio.start_server(partial(self._connect, port), sock=listener, limit=PIECE_BYTES)
        self._servers.append(asyncio.run_coroutine_threadsafe(starting, self._loop).result())
        return f"{HOST}:{port}"

    async def _run(self, loop: Future[asyncio.AbstractEventLoop]) -> None:
        loop.set_result(asyncio.get_running_loop())
        await self._is_over.wait()
        for server in self._servers:
            server.close()

    async def _connect(self, port: int, from_caller: asyncio.StreamReader, to_caller: asyncio.StreamWriter) -> None:
        with closing(to_caller), suppress(OSError, asyncio.CancelledError):
            await asyncio.sleep(self.round_trip_s)  # the handshake of TCP
            from_node, to_node = await asyncio.open_connection("127.0.0.1", port, limit=PIECE_BYTES)
            with closing(to_node):
                to_node.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
                await asyncio.gather(self._carry(from_caller, to_node), self._carry(from_node, to_caller))

    async def _carry(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        """Carry one direction of a connection, and then its end."""
        under_way: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        delivery = asyncio.create_task(self._deliver(under_way, sink))
        with suppress(OSError):
            while not sink.is_closing() and (piece := await source.read(PIECE_BYTES)):
                now = self._loop.time()
                self._free_at = max(self._free_at, now - BURST_S) + len(piece) / self.bytes_per_s
                await asyncio.sleep(self._free_at - now)
                self.carried_bytes += len(piece)
                under_way.put_nowait((self._loop.time() + self.round_trip_s / 2, piece))
        under_way.put_nowait((self._loop.time() + self.round_trip_s / 2, b""))
        await delivery

    async def _deliver(self, under_way: asyncio.Queue[tuple[float, bytes]], sink: asyncio.StreamWriter) -> None:
        with closing(sink):
            while True:
                due, piece = await under_way.get()
                await asyncio.sleep(due - self._loop.time())
                if not piece or sink.is_closing():
                    return
                sink.write(piece)
