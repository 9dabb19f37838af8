"""The holders of a round: `raftctl lock` commands and both forms of the client for keys, which compete for one key."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from raftctl.keys import AsyncKeys, Keys, LockLost
from tests.campaigns.coordination.actors import OUTAGES, Actor, LibraryActor, RaftctlActor
from tests.campaigns.coordination.deployment import OWN_ROUTES, Deployment
from tests.campaigns.coordination.history import LOCK, History, Turn
from tests.campaigns.coordination.job import BEAT_S
from tests.polling import wait_until
from tests.processes_of_command import has_ended

COMMAND, THREADS, ASYNCIO = "command", "threads", "asyncio"
"""The kinds of holders."""
PROGRAM = Path(__file__).with_name("job.py")
_SCRIPT = 'set -eu; "$@" "$PPID"; echo done'
"""Like most scripts, this one dies of SIGTERM at once, while its program is still cleaning up."""


class Holder(Actor):
    """Takes the lock again and again. Its pause lets a waiter come next."""

    def __init__(self, kind: str, *arguments, route: int, **options) -> None:
        super().__init__(f"holder {route} ({kind})", *arguments, route=route, **options)
        self.kind = kind
        self.gives_way = False

    def take_turn(self, ttl_s: int, seconds: float) -> None:
        """Wait for the lock, and run a job for this long."""

    def act(self) -> None:
        if not self.gives_way:
            self.take_turn(self.dice.choice([5, 7]), round(self.dice.uniform(0.2, 1.5), 2))
        self.pause(0.2)


class Job(NamedTuple):
    """One turn of a holder. That of a command has the process ids of `job.py` and of its guard."""

    turn: Turn
    holder: Holder
    pid: int | None = None
    guard: int | None = None


class CommandHolder(Holder, RaftctlActor):
    """Runs `job.py` in a shell script."""

    def take_turn(self, ttl_s: int, seconds: float) -> None:
        job = [sys.executable, "-IS", PROGRAM, self.cluster.directory, self.route, ttl_s, seconds]
        self.launch("lock", LOCK, "--ttl", f"{ttl_s}s", "--", "sh", "-c", _SCRIPT, "sh", *map(str, job))
        self.outcome()


class LibraryHolder(Holder, LibraryActor):
    """Does what `job.py` does, for as long as the client says that the lock is held."""

    def take_turn(self, ttl_s: int, seconds: float) -> None:
        with suppress(LockLost, *OUTAGES):
            self.inside(self.keys.lock(LOCK, ttl_s=ttl_s), lambda lock: self._work(lock, seconds))

    def _work(self, lock, seconds: float) -> Iterator[float]:
        turn = Turn(self.route, lock.token, time.monotonic())
        self.history.turns.append(turn)
        stay = self.cluster.directory / f"stay.{lock.token}"
        with suppress(FileNotFoundError):
            stay.with_name(f"stay-{self.kind}").rename(stay)
        try:
            while (now := time.monotonic()) < turn.begun_at + seconds or stay.exists():
                if not lock.is_held:
                    return
                turn.beats.append(now)
                yield BEAT_S
            turn.has_finished = True
        finally:
            turn.ended_at = time.monotonic()


class Holders:
    """All holders, and the reader of their jobs' beats."""

    def __init__(self, cluster: Deployment, history: History, seed: int) -> None:
        holders = [
            LibraryHolder(THREADS, cluster, history, seed, route=OWN_ROUTES[0], form=Keys),
            LibraryHolder(ASYNCIO, cluster, history, seed, route=OWN_ROUTES[1], form=AsyncKeys),
            *(CommandHolder(COMMAND, cluster, history, seed, route=route) for route in OWN_ROUTES[2:]),
        ]
        self.by_route = {holder.route: holder for holder in holders}
        self._history = history
        self._directory = cluster.directory
        self._beats = cluster.directory / "beats"
        self._beats.touch()
        self._read_bytes = 0
        self._jobs: dict[tuple[int, int], Job] = {}
        """Each job of a command, by its process and its token."""

    def turns(self) -> list[Turn]:
        """Add the latest beats to the history, and return all turns."""
        with self._beats.open("rb") as file:
            file.seek(self._read_bytes)
            lines = [line for line in file if line.endswith(b"\n")]
        self._read_bytes += sum(map(len, lines))
        for line in lines:
            *numbers, at, is_excused, kind = line.split()
            job, guard, holder, ttl_s, token = map(int, numbers)
            if (job, token) not in self._jobs:
                turn = Turn(holder, token, float(at), clean_up_s=ttl_s / 5)
                self._history.turns.append(turn)
                self._jobs[job, token] = Job(turn, self.by_route[holder], job, guard)
            turn = self._jobs[job, token].turn
            turn.has_finished = kind == b"finishes"
            if is_excused == b"0":
                turn.beats.append(float(at))
                if kind == b"runs":
                    turn.unwarned_at = float(at)
        return self._history.turns

    def await_turns(self, count: int) -> None:
        goal = len(self.turns()) + count
        wait_until(lambda: len(self.turns()) >= goal, "the lock passes on")

    @contextmanager
    def staying(self, kind: str = COMMAND) -> Iterator[Job]:
        """Make the present or the next job of this kind run until the block ends, or until it is stopped."""
        for holder in self.by_route.values():
            holder.gives_way = holder.kind != kind  # waiters form no queue
        (self._directory / f"stay-{kind}").touch()
        file = wait_until(lambda: next(self._directory.glob("stay.*"), None), "a job stays")
        for holder in self.by_route.values():
            holder.gives_way = False
        try:
            turn = next(one for one in self.turns() if file.suffix == f".{one.token}")
            job = next((one for one in self._jobs.values() if one.turn is turn), Job(turn, self.by_route[turn.holder]))
            if job.pid is not None:
                threading.Thread(target=_note_end, args=(job,), daemon=True).start()
            yield job
        finally:
            file.unlink()

    def await_successor(self, staying: Job) -> None:
        """Wait until another job has begun, and the history shows whether the two have overlapped."""

        def successor() -> Turn | None:
            return next((turn for turn in self.turns() if turn.begun_at > staying.turn.begun_at), None)

        def overlaps() -> bool:
            self.turns()
            return any(at > begun_at for at in staying.turn.beats)

        begun_at = wait_until(successor, f"the lock passes on from {staying.holder.name}").begun_at
        wait_until(lambda: staying.turn.ended_at or overlaps(), "the job ends or beats")


def _note_end(job: Job) -> None:
    while not has_ended(job.pid):
        time.sleep(BEAT_S)
    job.turn.ended_at = time.monotonic()
