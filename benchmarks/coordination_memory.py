"""The memory that a node needs to pass one burst of writes on to a crowd of watchers.

The crowd receives gigabytes. So its clients keep only the end of each reply, and check the number of bytes.
Source: proc_pid_clear_refs(5).
"""

from __future__ import annotations

import asyncio
import re
from contextlib import ExitStack
from pathlib import Path
from typing import Final, cast
from urllib.parse import urlsplit

from systems import BenchError, System

VALUES: Final = 20
VALUE_BYTES: Final = 200_000
_POLL: Final = b"GET /v1/changes?prefix=burst/&after_revision=%d&wait=10m"
_END_BYTES: Final = 100
_CONNECTING: Final = 50
"""How many watchers connect at once."""
_BUFFER: Final = memoryview(bytearray(1024 * 1024))
"""All connections receive into this buffer, which saves an allocation for each read."""


class _Connection(asyncio.BufferedProtocol):
    """Sends one request at a time."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        self.body_bytes = 0
        """The size of all replies."""
        self._reply: asyncio.Future[bytes] | None = None

    def ask(self, line: bytes, body: bytes = b"") -> asyncio.Future[bytes]:
        """Send a request. The result is the end of its reply."""
        self._head = self._end = b""
        self._left_bytes: int | None = None
        self._reply = asyncio.get_running_loop().create_future()
        self.transport.write(b"%b HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: %d\r\n\r\n%b" % (line, len(body), body))
        return self._reply

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 (asyncio's signature)
        return _BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        data: bytes | memoryview = _BUFFER[:nbytes]
        if self._left_bytes is None:
            self._head, is_complete, data = (self._head + data).partition(b"\r\n\r\n")
            if not is_complete:
                return
            if not self._head.startswith(b"HTTP/1.1 200"):
                self._fail(f"a request was refused: {self._head[:12]!r} {data[:300]!r}")
            self._left_bytes = _number(b"content-length: ", self._head)
        self._left_bytes -= len(data)
        self.body_bytes += len(data)
        self._end = (self._end + data[-_END_BYTES:])[-_END_BYTES:]
        if not self._left_bytes and self._reply is not None and not self._reply.done():
            self._reply.set_result(self._end)

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(f"the node has closed the connection of a client that reads: {exc}")

    def _fail(self, why: str) -> None:
        if self._reply is not None and not self._reply.done():
            self._reply.set_exception(BenchError(why))


async def growth_mib(system: System, count: int) -> float:
    """Return the leader's peak memory until `count` watchers have the burst, less its memory while they waited."""
    leader = system.leader()
    url = urlsplit(system.urls[leader])
    process = Path(f"/proc/{system.processes[leader].pid}")
    loop = asyncio.get_running_loop()
    with ExitStack() as stack:

        async def connect() -> tuple[_Connection, int]:
            transport, made = await loop.create_connection(
                _Connection, url.hostname or "", url.port or 0, ssl=system.context
            )
            stack.callback(transport.abort)  # with TLS, `close` awaits the node's answer, and the loop may end first
            return made, _number(b'"upto_revision":', await made.ask(b"GET /v1/changes"))

        following = []
        for connected in range(0, count, _CONNECTING):
            for watcher, after in await asyncio.gather(*(connect() for _ in range(min(_CONNECTING, count - connected)))):
                following.append(asyncio.create_task(_follow(watcher, after)))
                stack.callback(following[-1].cancel)
        writer, _ = await connect()
        (process / "clear_refs").write_text("5")  # resets the peak
        before_kib = _number(rb"VmRSS:\s*", (process / "status").read_bytes())
        for number in range(VALUES):
            await writer.ask(b"PUT /v1/kv/burst/%d?timeout=1m&forward=proxy" % number, bytes([number]) * VALUE_BYTES)
        await asyncio.gather(*following)
        return (_number(rb"VmHWM:\s*", (process / "status").read_bytes()) - before_kib) / 1024


async def _follow(watcher: _Connection, after: int) -> None:
    in_base64_bytes = VALUES * VALUE_BYTES * 4 // 3
    while watcher.body_bytes < in_base64_bytes:
        after = _number(b'"upto_revision":', await watcher.ask(_POLL % after))


def _number(label: bytes, text: bytes) -> int:
    found = re.search(label + rb"(\d+)", text)
    if found is None:
        raise BenchError(f"{label!r} is missing in {text!r}")
    return int(found[1])
