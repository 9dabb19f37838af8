"""Decides which TLS handshake of a port continues next.

A client program with hundreds of connections answers every handshake that has reached it before it
sends its first request. So each address may begin only a few handshakes at a time, and may begin
one more with each finished handshake, like TCP's slow start. Addresses take turns, so a crowd from
one address delays only itself. Source: RFC 5681 3.1 (slow start); own measurements.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

FIRST: Final = 2
"""How many handshakes one address may have in progress at first."""
MOST: Final = 32
"""How many handshakes one address may have in progress after many have finished."""
SILENT_S: Final = 0.05
"""An address that sends nothing for this long is slow or gone. Its other clients need not wait."""
STALLED_S: Final = 0.5
"""How long one handshake may keep the other clients of a busy address waiting."""


class _Address[T: Hashable]:
    """The handshakes of one address."""

    def __init__(self) -> None:
        self.waiting: dict[T, None] = {}
        """The clients whose handshake has not begun."""
        self.begun: dict[T, float] = {}
        """The clients whose handshake is in progress, with the time at which it began."""
        self.begun_max = FIRST
        """How many handshakes may be in progress. It grows by one whenever a handshake leaves `begun`."""
        self.heard_at = 0.0
        """When the last data arrived."""

    def forget_stalled(self, now: float) -> None:
        """Give up waiting for stalled handshakes.

        A stalled handshake may still finish. It only stops counting against `begun_max`.
        """
        is_sending = self.heard_at > now - SILENT_S
        limit_s = STALLED_S if is_sending else SILENT_S
        for client in [client for client, begun_at in self.begun.items() if begun_at <= now - limit_s]:
            self.end(client)

    def end(self, client: T) -> None:
        self.waiting.pop(client, None)
        if client in self.begun:
            del self.begun[client]
            self.begun_max = min(self.begun_max + 1, MOST)


class HandshakeTurns[T: Hashable]:
    """The clients whose handshake can begin or continue, in order.

    A client `T` is one connection. A `dict[T, None]` serves as an ordered set of clients.
    """

    def __init__(self) -> None:
        self._ready: dict[T, None] = {}
        """The clients whose handshake is in progress and has new data. These clients go first."""
        self._addresses: dict[str, _Address[T]] = {}
        """The addresses, in the order in which they may begin a handshake."""

    def begin(self, client: T, address: str, now: float) -> None:
        """Let a new handshake wait for its turn. Its first data has just arrived."""
        handshakes = self._addresses.setdefault(address, _Address())
        handshakes.waiting[client] = None
        handshakes.heard_at = now

    def proceed(self, client: T, address: str, now: float) -> None:
        """Let a handshake continue with the data that has just arrived."""
        self._ready[client] = None
        if address in self._addresses:
            self._addresses[address].heard_at = now

    def end(self, client: T, address: str) -> None:
        """Forget a handshake that is finished or failed."""
        self._ready.pop(client, None)
        handshakes = self._addresses.get(address)
        if handshakes is None:
            return
        handshakes.end(client)
        if not handshakes.waiting and not handshakes.begun:
            del self._addresses[address]

    def take(self, now: float) -> T | None:
        """Return the client whose turn it is, or None."""
        if self._ready:
            client = next(iter(self._ready))
            del self._ready[client]
            return client
        for address, handshakes in self._addresses.items():
            if not handshakes.waiting:
                continue
            handshakes.forget_stalled(now)
            if len(handshakes.begun) < handshakes.begun_max:
                client = next(iter(handshakes.waiting))
                del handshakes.waiting[client]
                handshakes.begun[client] = now
                self._addresses[address] = self._addresses.pop(address)  # this address goes to the end of the line
                return client
        return None

    @property
    def is_waiting(self) -> bool:
        """Whether a client waits for its turn."""
        return bool(self._ready) or any(handshakes.waiting for handshakes in self._addresses.values())
