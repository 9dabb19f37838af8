"""The reply to a request that went through uvicorn's parser. It differs from uvicorn's own in three ways.

A complete reply is written at once, without checking each header, as all headers come from this
package. A reply to HTTP/1.0 without a length ends with the connection, as such clients do not
understand chunks. A large body is written only as fast as the client reads it.
"""

from __future__ import annotations

import sys
from typing import Any, cast

from uvicorn.protocols.http.httptools_impl import STATUS_LINE, RequestResponseCycle
lazy from uvicorn._types import ASGISendEvent

from raft_engine.management.http.flow import Flow
from raft_engine.management.large_replies import LARGE_BODY, LargeBody

_CLOSE = (b"connection", b"close")


class Cycle(RequestResponseCycle):
    """One reply. `start` is its first ASGI message, which is kept until the next message shows
    whether the reply is complete.
    """

    start: Any = None
    flow: Flow

    async def send(self, message: ASGISendEvent) -> None:
        """Take the next ASGI message: first the status with the headers, then the body in one or more pieces.

        A body in one piece is written here. Several pieces go to uvicorn, which sends them as chunks unless it knows
        their total length. HTTP/1.0 has no chunks, so uvicorn is made to expect a huge length, which is never sent.
        """
        if message["type"] == "http.response.start":
            self.start = message
            return
        start = self.start
        self.start = None
        if large_body := message.get(LARGE_BODY):
            await self._send_large(start, cast("LargeBody", large_body))
            return
        is_last_piece = not message.get("more_body", False)
        if start is not None and is_last_piece:  # the whole body is in this message
            body = cast("bytes", message.get("body", b""))
            if self.flow.write_paused and not self.disconnected:
                await self.flow.drain_holding(len(body))
            self._send_whole(start, body)
            return

        if start is not None:  # this is the first of several pieces
            if self.scope["http_version"] == "1.0":
                self.chunked_encoding = False
                self.keep_alive = False
                self.expected_content_length = sys.maxsize
            await super().send(start)
        if is_last_piece and self.expected_content_length:
            # uvicorn subtracts each piece from the expected length, and fails unless the last one leaves exactly 0.
            self.expected_content_length = len(cast("bytes", message.get("body", b"")))
        await super().send(message)

    def _send_whole(self, start: Any, body: bytes) -> None:
        if self.transport.is_closing():  # uvicorn tells only the last of several pipelined requests
            self.disconnected = True
        if self.disconnected:
            return
        self.transport.write(self._begin_reply(start, b"" if self.scope["method"] == "HEAD" else body))
        self._end_reply()

    async def _send_large(self, start: Any, body: LargeBody) -> None:
        try:
            with self.flow.pacing(self._begin_reply(start, b"")):
                await body.send(self.flow)
        except BaseException:
            self.disconnected = True  # no other reply may follow a part of this one
            raise
        self._end_reply()

    def _begin_reply(self, start: Any, content: bytes) -> bytes:
        """Mark the reply as begun, and return its head followed by `content`."""
        headers = [*self.default_headers, *start["headers"]]
        if _CLOSE in headers:
            self.keep_alive = False
        elif not self.keep_alive:
            headers.append(_CLOSE)
        lines = b"".join([b"%b: %b\r\n" % header for header in headers])
        self.response_started = True
        self.waiting_for_100_continue = False
        return b"%b%b\r\n%b" % (STATUS_LINE[start["status"]], lines, content)

    def _end_reply(self) -> None:
        self.response_complete = True
        self.message_event.set()
        if not self.keep_alive:
            self.transport.close()
        self.on_response()
