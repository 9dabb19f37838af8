"""Report events of the transport, so that an error with one peer does not affect the others.

An exception in the receiver of a report must not end a connection or reach the event loop, and a
repeated problem must not flood the log.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable
from typing import Final

from raft_engine.transport.codec import FrameReader, Misaddressed
from raft_engine.transport.interface import TransportEvents
from raft_engine.types.ids import Incarnation, PeerId
from raft_engine.types.messages import Message

KINDS_MAX: Final = 1000
"""The most kinds of warnings that are remembered. This limits the memory, because unknown peers
choose the names in the messages.
"""
FORGET_EVERY_S: Final = 1.0
"""Once `KINDS_MAX` is reached, this much time passes between two new warnings."""
logger = logging.getLogger("raft_engine.transport")


class LogOnce:
    """Logs a warning of each kind once per peer."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._seen: dict[tuple[str, PeerId | None], None] = {}
        """The warnings that were logged, as an ordered set with the oldest first."""
        self._forgot_at = -math.inf

    def warn(self, kind: str, detail: str, peer: PeerId | None = None, *, error: Exception | None = None) -> None:
        """Log `detail` with the traceback of `error`, unless this kind was already logged for this
        peer.

        Strangers with made-up names can neither fill the log nor suppress other warnings for long.
        """
        if (kind, peer) in self._seen:
            return
        if len(self._seen) >= KINDS_MAX:
            if self._now() < self._forgot_at + FORGET_EVERY_S:
                return
            self._forgot_at = self._now()
            del self._seen[next(iter(self._seen))]
        self._seen[kind, peer] = None
        logger.warning("transport: %s (reported once): %s", kind, detail, exc_info=error)


class Reporter:
    """A wrapper of `TransportEvents` that never raises, and reports nothing while `events` is None."""

    def __init__(self, events: TransportEvents | None, log: LogOnce) -> None:
        self.misaddressed_count = 0
        self.events = events
        """The receiver of the reports. Before the transport starts and after it closes, there is none."""
        self._log = log

    def frame_received(
        self, reader: FrameReader, sender: PeerId, frame: bytes, *, counts: Callable[[Message], bool] | None = None
    ) -> None:
        """Decode a frame and report its message.

        A message for another incarnation is dropped, and added to `misaddressed_count`. If the filter
        `counts` is given, a message for which it returns False is dropped too.

        Raises:
            TransportError: The frame is damaged, and the connection must be closed.
        """
        try:
            message = reader.decode(frame)
        except Misaddressed as error:
            self.misaddressed_count += 1
            self._log.warn("a message for another incarnation of this node is dropped", str(error), sender)
            return
        if counts is None or counts(message):
            self.message_received(sender, message)

    def message_received(self, sender: PeerId, message: Message) -> None:
        """Report a message. This repeats the code of `_hand_over` to save a call, because most reports are messages."""
        if self.events:
            try:
                self.events.message_received(sender, message)
            except Exception as error:  # noqa: BLE001 (as in `_hand_over`)
                self._failed(message, error)

    def peer_connected(self, peer: PeerId) -> None:
        if self.events:
            self._hand_over(self.events.peer_connected, peer)

    def peer_lost(self, peer: PeerId, reason: str) -> None:
        if self.events:
            self._hand_over(self.events.peer_lost, peer, reason)

    def peer_replaced(self, peer: PeerId, seen: Incarnation) -> None:
        if self.events:
            self._hand_over(self.events.peer_replaced, peer, seen)

    def peer_rolled_back(self, peer: PeerId, why: str) -> None:
        if self.events:
            self._hand_over(self.events.peer_rolled_back, peer, why)

    def _hand_over(self, report: Callable[..., None], *what: object) -> None:
        try:
            report(*what)
        except Exception as error:  # noqa: BLE001 (one peer's trouble must not end the others' connections)
            self._failed(what[-1], error)

    def _failed(self, what: object, error: Exception) -> None:
        self._log.warn(f"handling a {type(what).__name__} failed", repr(error), error=error)
