"""Answers a repeated management request with the first reply, by its Idempotency-Key.

Only successful replies are kept. A refusal changed nothing, so repeating the request is a new
attempt. If an outcome is unknown, every action here is safe to repeat. The replies are kept only in
this process, so a client uses `expect` to protect a request that it repeats at another node.
Key-value writes do not use this module, because their key is part of the log entry. Source: IETF
draft "The Idempotency-Key HTTP Header Field".
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import sha256
from typing import Final

from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Reply

REPLIES_MAX: Final = 1024
_REPLAYED: Final = (b"idempotency-replayed", b"true")


class Replays:
    """The replies of the latest successful requests with a key."""

    def __init__(self) -> None:
        self._running: dict[bytes, bytes] = {}
        """The fingerprint of each request in progress, by its key."""
        self._replies: OrderedDict[bytes, tuple[bytes, Reply]] = OrderedDict()
        """The fingerprint and the reply of each answered request, by its key."""

    def begin(self, key: bytes, *request_parts: bytes) -> Reply | None:
        """Return the first reply if this request was answered before. Otherwise the request counts
        as in progress until `end`.

        Args:
            request_parts: Everything that distinguishes this request from others.

        Raises:
            ProblemError: The key belongs to another request, or the first request is still in
                progress.
        """
        fingerprint = sha256(b"\0".join(sha256(part).digest() for part in request_parts)).digest()
        reply: Reply | None = None
        if key in self._running:
            first_fingerprint = self._running[key]
        elif key in self._replies:
            first_fingerprint, reply = self._replies[key]
        else:
            self._running[key] = fingerprint
            return None
        if first_fingerprint != fingerprint:
            detail = "this Idempotency-Key was used with another request"
            raise ProblemError("idempotency_key_reused", detail, hint="use a new key for each new request")
        if reply is None:
            raise ProblemError("idempotency_key_in_use", "the first request with this Idempotency-Key is still in progress")
        self._replies.move_to_end(key)
        return reply._replace(headers=(*reply.headers, _REPLAYED))

    def end(self, key: bytes, reply: Reply | None) -> None:
        """End a request, and keep its `reply` if the request succeeded. `reply` is None if the
        request failed.
        """
        fingerprint = self._running.pop(key)
        if reply is None or reply.status >= 300:
            return
        self._replies[key] = (fingerprint, reply)
        if len(self._replies) > REPLIES_MAX:
            self._replies.popitem(last=False)
