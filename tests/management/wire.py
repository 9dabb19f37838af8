"""Requests as bytes, to a fake node behind a real socket."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import NamedTuple

from raft_engine.management.http.server import ManagementServer
from tests.management.fakes import FakeNode
from tests.transport.peers import rest_of

WAIT_S = 120


class Reply(NamedTuple):
    """One reply, read as a client reads it."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def problem(self) -> str:
        """Its problem code."""
        assert self.headers["content-type"] == "application/problem+json", self
        code: str = json.loads(self.body)["code"]
        return code


class Endpoint:
    """A served fake node and raw connections to it."""

    def __init__(self, node: FakeNode, server: ManagementServer, port: int) -> None:
        self.node = node
        self.server = server
        self.port = port
        self.url = f"http://127.0.0.1:{port}"

    async def send(self, data: bytes, *, half_close: bool = True) -> bytes:
        """Send bytes and return everything that comes back until the server closes."""
        async with self.connect() as (reader, writer):
            writer.write(data)
            if half_close:
                writer.write_eof()
            return await rest_of(reader)

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """A connection, for as long as the test has use for it."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        try:
            async with asyncio.timeout(WAIT_S):
                yield reader, writer
        finally:
            writer.close()

    async def talk(self, pieces: Iterable[bytes], methods: Iterable[str]) -> list[Reply]:
        """Send bytes piece by piece on one connection; return the replies to requests of these
        methods.
        """
        async with self.connect() as (reader, writer):
            for piece in pieces:
                writer.write(piece)
                await writer.drain()
                await asyncio.sleep(0)  # the other side's turn: pieces arrive one by one
            return [await read_reply(reader, method) for method in methods]


async def until(holds: Callable[[], object]) -> None:
    """Return when the server, which runs on the same loop, has got so far."""
    async with asyncio.timeout(WAIT_S):
        while not holds():  # noqa: ASYNC110 (no event for what only tests want to know)
            await asyncio.sleep(0)


async def read_reply(reader: asyncio.StreamReader, method: str = "GET") -> Reply:
    """Return the next final reply, passing over interim ones."""
    while True:
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        status_line, *lines = head.split("\r\n")[:-2]
        version, status, _ = status_line.split(" ", 2)
        assert version == "HTTP/1.1", head
        headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        if not status.startswith("1"):
            break
    if method == "HEAD" or status in {"204", "304"}:
        body = b""
    elif headers.get("transfer-encoding") == "chunked":
        body = await _read_chunks(reader)
    elif "content-length" in headers:
        body = await reader.readexactly(int(headers["content-length"]))
    else:
        body = await reader.read()
    return Reply(int(status), headers, body)


async def _read_chunks(reader: asyncio.StreamReader) -> bytes:
    body = b""
    while size := int(await reader.readline(), 16):
        body += await reader.readexactly(size)
        assert await reader.readline() == b"\r\n"
    assert await reader.readline() == b"\r\n"
    return body


def request(method: str, path: str, body: bytes = b"", *headers: str) -> bytes:
    """Return a request after which the server closes."""
    lines = [f"{method} {path} HTTP/1.1", "Host: localhost", "Connection: close", f"Content-Length: {len(body)}", *headers]
    return "\r\n".join(lines).encode("latin-1") + b"\r\n\r\n" + body


def status_of(reply: bytes) -> int:
    return int(reply.split(b" ", 2)[1])


def problem_of(reply: bytes) -> dict:
    head, _, body = reply.partition(b"\r\n\r\n")
    assert b"application/problem+json" in head
    assert b"x-raft-node: 1" in head
    return json.loads(body)
