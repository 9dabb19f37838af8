"""One HTTP request while it is under way: how long it may wait, and whether it may have arrived."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from raft_engine.common.net.lookups import wait_for_first_lookup, why_unresolved


class NoResponseError(Exception):
    """A request has no readable response, and may have been carried out."""


class NotSentError(NoResponseError):
    """No connection was made, so no byte of the request was sent."""


class ProtocolError(Exception):
    """A request cannot be written, or a response cannot be read, as HTTP. The text shows no secret."""


@dataclass(repr=False, eq=False)  # the headers hold the token
class Exchange:
    """A request and its progress, which a pool records. A subclass may have other time limits and other errors.

    Attributes:
        target: The path and query that follow `url`.
        reply_s: How long the server may be silent.
        dialed_host: The host to which a new connection is opened, which may be a proxy. It stays empty on a kept one.
        began_sending: Whether the server may have got any byte of the request.
        is_abandoned: Whether another thread has ended the request.
        received: The body of the response so far.
        may_be_cut: Whether that body has no length, and its connection has ended in a way that a fault could cause.
    """

    method: str
    url: str
    target: str
    headers: Mapping[str, str]
    body: bytes
    connect_s: float
    reply_s: float
    received: bytearray = field(default_factory=bytearray)
    dialed_host: str = ""
    began_sending: bool = False
    is_abandoned: bool = False
    may_be_cut: bool = False

    def left_s(self) -> float:
        """Return the time for the next wait.

        Raises:
            TimeoutError: No time is left.
        """
        return self.reply_s if self.began_sending else self.connect_s

    def check_text(self) -> None:
        """Refuse characters that would end a line of the head. A library's own error would show the value, perhaps a token."""
        for name, value in self.headers.items():
            if not (value.isascii() and value.isprintable()):
                raise self.failure(ProtocolError(f"the value of {name} is not allowed in a header"))
        if not (self.target.isascii() and self.target.isprintable()) or " " in self.target:
            raise self.failure(ProtocolError("the path is not that of a URL"))

    def wait_for_first_lookup(self) -> None:
        """Block until the first look-up of the host has ended. That wait does not count against the request."""
        wait_for_first_lookup(self.dialed_host)

    def begin_sending(self) -> None:
        """Record that the first byte is about to be sent, or raise `TimeoutError` if it is too late for that."""
        self.left_s()
        self.began_sending = True

    def receive(self, piece: bytes) -> None:
        """Add a piece of the response's body."""
        self.received += piece

    def failure(self, error: Exception) -> Exception:
        """Return the exception for an error of the connection."""
        if self.began_sending:
            return NoResponseError(str(error) or "timed out")
        unresolved = why_unresolved(self.dialed_host) if isinstance(error, TimeoutError) else None
        return NotSentError(str(unresolved or error) or "timed out")
