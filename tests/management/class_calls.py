"""Calls of a class: their requests, an application that answers them, and a connection that sends them."""

from __future__ import annotations

import asyncio
import base64
import json
import re

from raft_engine.errors import Rejected, SessionExpired
from raft_engine.types.reply import Reply
from tests.management.piped import Pipe
from tests.management.samples import BEARER
from tests.management.wire import until

ERRORS = {b"rejected": Rejected, b"expired": SessionExpired, b"bug": ZeroDivisionError}


def call(path="/v1/commands", data=b"x", *, query="?wait=1234ms", header=BEARER, **fields):
    one = {"data": base64.b64encode(data).decode(), **fields}
    body = json.dumps({"calls": [one, {"data": ""}]} if path.endswith("batch") else one)
    lines = [f"POST {path}{query} HTTP/1.1", "Host: localhost", "Content-Type: application/json", header]
    return "\r\n".join([*lines, f"Content-Length: {len(body)}", "", body]).encode()


class Echo:
    """An application that returns its arguments. The call `wait` waits for the gate first."""

    def __init__(self):
        self.waiting, self.gate = asyncio.Event(), asyncio.Event()
        self.finished = []

    async def command(self, data, *limits):
        if data in ERRORS:
            raise ERRORS[data]("no")
        if data == b"wait":
            self.waiting.set()
            await self.gate.wait()
        self.finished.append(data)
        return Reply(repr((data, limits)).encode())

    query = command

    async def short_queries(self, *_):
        return None


class Client:
    """One connection, without a socket."""

    def __init__(self, endpoint):
        self.node, self.server, self.pipe = endpoint.node, endpoint.server, Pipe()
        self.application = self.node.application = Echo()
        self.connection = self.server._server.make_connection()
        self.connection.connection_made(self.pipe)

    @property
    def statuses(self):
        return [int(status) for status in re.findall(rb"HTTP/1.1 (\d+) ", self.pipe.written)]

    async def ask(self, *pieces, replies=1):
        expected = len(self.statuses) + replies
        for piece in pieces:
            self.connection.data_received(piece)
        await until(lambda: len(self.statuses) == expected)

    async def begin_to_wait(self, path):
        self.connection.data_received(call(path, b"wait"))
        await self.application.waiting.wait()
