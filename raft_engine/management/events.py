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

from raft_engine.common.tasks import wait_set
from raft_engine.management.context import Context
from raft_engine.management.convert import metrics_of, status_body
from raft_engine.management.store_reads import Counts

KINDS: Final = ("leader", "term", "membership", "replication", "snapshot", "purge", "revert", "alarm")
KEPT_MAX: Final = 1024
"""The number of events kept for listeners that reconnect, at some hundred bytes each."""
LOOK_EVERY_S: Final = 0.02
"""The status of a busy node changes continuously; it is compared at most this often."""
SIGN_OF_LIFE_S: Final = 15.0
"""The interval of comments when there are no events: proxies close silent connections after 30 s or
more."""

Event = tuple[str, dict[str, Any]]


class EventLog:
    """The events of one node since the first listener. Used on the event loop."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._kept: deque[tuple[int, bytes]] = deque(maxlen=KEPT_MAX)
        self._count = 0
        self._news = asyncio.Event()
        self._watching: asyncio.Task[None] | None = None
        # The event numbers of an earlier process are invalid in this process.
        self._era = f"{context.node.incarnation[:8]}-{context.node.boot_count}"

    async def listen(self, last_id: str | None) -> AsyncIterator[bytes]:
        """Yield the stream for one listener; it ends when the endpoint stops."""
        if self._watching is None:
            self._watching = asyncio.create_task(self._watch(), name="events")
        last_sent = self._number(last_id)
        while not self._context.stopping:
            news = self._news
            if last_sent is None or self._is_gone(last_sent):
                last_sent = self._count
                yield _encode(f"{self._era}-{last_sent}", "status", self._status())
                continue
            missed = [text for number, text in self._kept if number > last_sent]
            if missed:
                last_sent = self._count
                yield b"".join(missed)
                continue
            if not await wait_set(news, SIGN_OF_LIFE_S):
                yield b": nothing new\n\n"

    def _number(self, last_id: str | None) -> int | None:
        """Return the number of an event of this process, or None if the event belongs to another
        process.
        """
        era, _, number = (last_id or "").rpartition("-")
        if era != self._era or not number.isdecimal():
            return None
        return int(number) if int(number) <= self._count else None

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
        etag = self._context.etag()
        before = self._status()
        while True:
            await self._context.wait_for_change(etag, SIGN_OF_LIFE_S)
            # read before the status, so that later changes end the next wait
            etag = self._context.etag()
            now = self._status()
            for kind, data in differences(before, now):
                self._count += 1
                self._kept.append((self._count, _encode(f"{self._era}-{self._count}", kind, data)))
            if self._kept and now != before:
                self._wake()
            before = now
            await asyncio.sleep(LOOK_EVERY_S)

    def _wake(self) -> None:
        news = self._news
        self._news = asyncio.Event()
        news.set()

    def _status(self) -> dict[str, Any]:
        node = self._context.node
        counts = Counts(0, 0, free_bytes=node.counts.last.free_bytes)  # events do not count the keys
        status: dict[str, Any] = msgspec.to_builtins(status_body(node, metrics_of(node), counts))
        return status


def _encode(number: str, kind: str, data: object) -> bytes:
    return b"id: %s\nevent: %s\ndata: %s\n\n" % (number.encode(), kind.encode(), msgspec.json.encode(data))


def differences(before: dict[str, Any], now: dict[str, Any]) -> Iterator[Event]:
    """Yield the events between two statuses, in the order of `KINDS`."""
    if (before["leader"], before["state"]) != (now["leader"], now["state"]):
        yield "leader", {"leader": now["leader"], "term": now["term"], "state": now["state"]}
    if before["term"] != now["term"]:
        yield "term", {"term": now["term"]}
    if before["membership"] != now["membership"]:
        yield "membership", now["membership"]
    yield from _per_target(before, now, "replication", lambda target: {"state": target["state"]})
    for kind, key in (("snapshot", "snapshot"), ("purge", "purged")):
        if before[key] != now[key]:
            yield kind, {"upto": now[key]}
    yield from _per_target(before, now, "revert", lambda target: {"armed": target["revert_armed"]})
    old = [_name(alarm) for alarm in before["alarms"]]
    new = [_name(alarm) for alarm in now["alarms"]]
    for alarm in now["alarms"]:
        if _name(alarm) not in old:
            yield "alarm", {"raised": True, **alarm}
    for alarm in before["alarms"]:
        if _name(alarm) not in new:
            yield "alarm", {"raised": False, **alarm}


def _name(alarm: dict[str, Any]) -> tuple[object, object]:
    return alarm["code"], alarm.get("node")


def _per_target(
    before: dict[str, Any], now: dict[str, Any], kind: str, facts_of: Callable[[dict[str, Any]], dict[str, Any]]
) -> Iterator[Event]:
    """Yield an event for each follower whose facts have changed. `facts_of` picks them from its replication status.

    A follower that is new in the status gets an event only if one of its facts is set.
    """
    old = before.get("replication") or {}
    new = now.get("replication") or {}
    for node_id, target in new.items():
        shown = facts_of(target)
        is_blank = all(value in {False, None} for value in shown.values())
        is_news = shown != facts_of(old[node_id]) if node_id in old else not is_blank
        if is_news:
            yield kind, {"node": int(node_id), **shown}
