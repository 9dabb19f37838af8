"""The stream of server-sent events about this node.

Events are the differences between two statuses. So they contain nothing that frequent polling of
`/v1/status` would not show, and they cost nothing without a listener.

Each event has a number, and a listener that reconnects continues after its last event. If the
events that it missed are no longer stored, the listener first gets the whole status. The same
happens to a listener that reads too slowly. Source: WHATWG HTML 9.2 (server-sent events).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final

import msgspec

from raft_engine.common.system.tasks import wait_set
from raft_engine.management.context import Context
from raft_engine.management.convert import metrics_of, status_body
from raft_engine.store_access.store_reads import Counts

KINDS: Final = ("leader", "term", "membership", "replication", "snapshot", "purge", "revert", "alarm")
KEPT_MAX: Final = 1024
"""The number of events kept for listeners that reconnect, at some hundred bytes each."""
LOOK_EVERY_S: Final = 0.02
"""The status of a busy node changes continuously; it is compared at most this often."""
SIGN_OF_LIFE_S: Final = 15.0
"""The interval of comments when there are no events: proxies close silent connections after 30 s or
more."""
_SIGN_OF_LIFE: Final = b": nothing new\n\n"

StatusChange = tuple[str, dict[str, Any]]
"""The kind and the data of a server-sent event."""


class EventLog:
    """The events of one node since the first listener. Used on the event loop."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._kept: deque[tuple[int, bytes]] = deque(maxlen=KEPT_MAX)
        """The latest events, each with its number and its encoded text."""
        self._count = 0
        """The number of the latest event. The first one has the number 1."""
        self._next_change = asyncio.Event()
        """`_wake` sets this signal to wake the listeners, and replaces it with a new one."""
        self._watching: asyncio.Task[None] | None = None
        # An event's id is this name and its number, because the numbers of an earlier process mean nothing here.
        self._process_name = f"{context.node.incarnation[:8]}-{context.node.boot_count}"

    async def listen(self, last_id: str | None) -> AsyncIterator[bytes]:
        """Yield the stream for one listener; it ends when the endpoint stops.

        Each turn yields the whole status if the listener cannot continue after its last event, or else the events
        that it lacks. If it lacks none, the turn waits, and yields a comment if nothing happens.

        Args:
            last_id: The Last-Event-ID header of a listener that reconnects.
        """
        if self._watching is None:
            self._watching = asyncio.create_task(self._watch(), name="events")
        last_sent = self._number(last_id)
        if last_sent == self._count:  # the headers of the reply leave only with its first piece
            yield _SIGN_OF_LIFE
        while not self._context.stopping:
            next_change = self._next_change
            if last_sent is None or self._is_gone(last_sent):
                last_sent = self._count
                yield _encode(self._event_id(last_sent), "status", self._status())
            elif missed := [text for number, text in self._kept if number > last_sent]:
                last_sent = self._count
                yield b"".join(missed)
            elif not await wait_set(next_change, SIGN_OF_LIFE_S):
                yield _SIGN_OF_LIFE

    def _event_id(self, number: int) -> str:
        return f"{self._process_name}-{number}"

    def _number(self, last_id: str | None) -> int | None:
        """Return the number of an event of this process, or None if the event belongs to another
        process.
        """
        process_name, _, digits = (last_id or "").rpartition("-")
        if process_name != self._process_name or not digits.isdecimal():
            return None
        number = int(digits)
        return number if number <= self._count else None

    def _is_gone(self, last_sent: int) -> bool:
        """Return whether some of the events after this number are no longer kept."""
        return self._count - last_sent > len(self._kept)

    async def close(self) -> None:
        """End every stream. The endpoint is stopping already."""
        self._wake()
        if self._watching is not None:
            self._watching.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._watching

    async def _watch(self) -> None:
        """Turn each change of the status into events. One such task serves all listeners."""
        etag = self._context.etag()
        before = self._status()
        while True:
            await self._context.wait_for_change(etag, SIGN_OF_LIFE_S)
            # read before the status, so that later changes end the next wait
            etag = self._context.etag()
            after = self._status()
            for kind, data in differences(before, after):
                self._count += 1
                self._kept.append((self._count, _encode(self._event_id(self._count), kind, data)))
                self._wake()  # only for an event, because each waking postpones a listener's sign of life
            before = after
            await asyncio.sleep(LOOK_EVERY_S)

    def _wake(self) -> None:
        change = self._next_change
        self._next_change = asyncio.Event()
        change.set()

    def _status(self) -> dict[str, Any]:
        node = self._context.node
        counts = Counts(0, 0, free_bytes=node.counts.last.free_bytes)  # events do not count the keys
        status: dict[str, Any] = msgspec.to_builtins(status_body(node, metrics_of(node), counts))
        return status


def _encode(event_id: str, kind: str, data: object) -> bytes:
    return b"id: %s\nevent: %s\ndata: %s\n\n" % (event_id.encode(), kind.encode(), msgspec.json.encode(data))


def differences(before: dict[str, Any], after: dict[str, Any]) -> Iterator[StatusChange]:
    """Yield the events between two statuses, in the order of `KINDS`."""
    if (before["leader"], before["state"]) != (after["leader"], after["state"]):
        yield "leader", {"leader": after["leader"], "term": after["term"], "state": after["state"]}
    if before["term"] != after["term"]:
        yield "term", {"term": after["term"]}
    if before["membership"] != after["membership"]:
        yield "membership", after["membership"]
    yield from _per_target(before, after, "replication", lambda target: {"state": target["state"]})
    if before["snapshot"] != after["snapshot"]:
        yield "snapshot", {"upto": after["snapshot"]}
    if before["purged"] != after["purged"]:
        yield "purge", {"upto": after["purged"]}
    yield from _per_target(before, after, "revert", lambda target: {"armed": target["revert_armed"]})
    yield from _alarm_events(before["alarms"], after["alarms"])


def _alarm_events(old_alarms: list[dict[str, Any]], new_alarms: list[dict[str, Any]]) -> Iterator[StatusChange]:
    """Yield an event for each alarm that was raised, and then for each one that has ended."""
    old_names = [_name(alarm) for alarm in old_alarms]
    new_names = [_name(alarm) for alarm in new_alarms]
    for alarm in new_alarms:
        if _name(alarm) not in old_names:
            yield "alarm", {"raised": True, **alarm}
    for alarm in old_alarms:
        if _name(alarm) not in new_names:
            yield "alarm", {"raised": False, **alarm}


def _name(alarm: dict[str, Any]) -> tuple[object, object]:
    """Return what identifies an alarm even if its text changes: its code, and the node that it is about."""
    return alarm["code"], alarm.get("node")


def _per_target(
    before: dict[str, Any], after: dict[str, Any], kind: str, facts_of: Callable[[dict[str, Any]], dict[str, Any]]
) -> Iterator[StatusChange]:
    """Yield an event for each follower whose facts have changed. `facts_of` picks them from its replication status.

    A follower that is new in the status gets an event only if one of its facts is set. So a new leader reports the
    state of every follower, but not `armed: false` for each of them.
    """
    old_targets = before.get("replication") or {}
    new_targets = after.get("replication") or {}
    for node_id, target in new_targets.items():
        facts = facts_of(target)
        if node_id in old_targets:
            is_news = facts != facts_of(old_targets[node_id])
        else:
            is_news = any(value not in {False, None} for value in facts.values())
        if is_news:
            yield kind, {"node": int(node_id), **facts}
