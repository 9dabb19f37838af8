"""The body of a request, as ASGI messages."""

from __future__ import annotations


def receiving(*messages):
    remaining = list(messages)

    async def receive():
        return remaining.pop(0)

    return receive


def part(body: bytes, more: bool):
    return {"type": "http.request", "body": body, "more_body": more}
