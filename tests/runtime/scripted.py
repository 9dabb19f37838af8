"""An engine that follows a script, for tests of what is around it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from raft_engine.core.commands import Command
from raft_engine.core.events import Event, Ticked
from raft_engine.runtime.metrics_watch import MetricsWatch
from raft_engine.types.ids import Term
from raft_engine.types.metrics import RaftMetrics, ServerState
from tests.runtime.cluster import peer


class ScriptedEngine:
    """Records the events it gets; `answer` says what it asks for."""

    def __init__(self, answer: Callable[[Event], list[Command]] = lambda _: []) -> None:
        self.handled: list[tuple[Event, float]] = []
        self.term = 1
        self.is_leader = False
        self.unapplied_bytes = 0
        self._answer = answer

    def start(self, now: float) -> list[Command]:
        return []

    def handle(self, event: Event, now: float) -> list[Command]:
        if not isinstance(event, Ticked):
            self.handled.append((event, now))
        return self._answer(event)

    def metrics(self, now: float) -> RaftMetrics:
        return RaftMetrics(me=peer(1), state=ServerState.FOLLOWER, term=Term(self.term), last_quorum_acked_ms_ago=now)

    def events(self) -> list[Event]:
        return [event for event, _ in self.handled]


async def turns(count: int = 4) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


class HandThreads:
    """Work and later turns, done on demand."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable, Callable]] = []
        self.later: list[Callable] = []

    def run(self, work, then) -> None:
        self.waiting.append((work, then))

    def soon(self, then) -> None:
        self.later.append(then)

    def finish_next(self) -> None:
        work, then = self.waiting.pop(0)
        then(work())

    def next_turn(self) -> None:
        self.later.pop(0)()


class Scene:
    """An engine that looks as the test says."""

    def __init__(self) -> None:
        self.metrics = RaftMetrics(me=peer(1), state=ServerState.FOLLOWER)
        self.watch = MetricsWatch(lambda: self.metrics)

    def show(self, **what) -> None:
        self.metrics = msgspec.structs.replace(self.metrics, **what)
        self.watch.current()

    async def settle(self, **what) -> None:
        """Show this, and let every watcher go on."""
        self.show(**what)
        await turns(10)
