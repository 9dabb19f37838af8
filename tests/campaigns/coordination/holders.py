"""The holders of a round: real `raftctl lock` commands that compete for one key, and the links that can cut them off."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.acceptance.cluster import Cluster
from tests.acceptance.peer_links import NO_NODE, PeerLinks, has_socket, inode_of_other_end
from tests.campaigns.coordination.clients import RaftctlActor
from tests.campaigns.coordination.history import LOCK, History, Turn
from tests.polling import wait_until
from tests.processes_of_command import has_ended

HOLDERS = (101, 102, 103)
"""Their numbers name them in the links, and so differ from those of the nodes."""
PROGRAM = Path(__file__).with_name("job.py")


class Holder(RaftctlActor):
    """Takes the lock again and again. Its pause lets a waiter come next."""

    def __init__(self, number: int, *arguments) -> None:
        super().__init__(f"holder {number}", *arguments)
        self.number = number

    def act(self) -> None:
        job = [sys.executable, "-IS", PROGRAM, self.cluster.directory, self.number, round(self.dice.uniform(0.2, 1.5), 2)]
        self.launch("lock", LOCK, "--ttl", self.dice.choice(["5s", "7s"]), "--", *map(str, job))
        self.outcome()
        self.pause(0.2)


class Job(NamedTuple):
    """One run of `job.py`, with the process ids of the job and of its guard."""

    turn: Turn
    holder: Holder
    pid: int
    guard: int


class Holders:
    """All holders, and the reader of their jobs' beats."""

    def __init__(self, cluster: Cluster, history: History, seed: int) -> None:
        self.by_number = {number: Holder(number, cluster, history, seed) for number in HOLDERS}
        self._history = history
        self._directory = cluster.directory
        self._beats = cluster.directory / "beats"
        self._beats.touch()
        self._read_bytes = 0
        self._jobs: dict[tuple[int, int], Job] = {}
        """Each job, by its process and its token."""

    def turns(self) -> list[Turn]:
        """Add the latest beats to the history, and return all turns."""
        with self._beats.open("rb") as file:
            file.seek(self._read_bytes)
            lines = [line for line in file if line.endswith(b"\n")]
        self._read_bytes += sum(map(len, lines))
        for line in lines:
            *numbers, at, is_excused, kind = line.split()
            job, guard, holder, token = map(int, numbers)
            if (job, token) not in self._jobs:
                self._history.turns.append(Turn(holder, token, float(at)))
                self._jobs[job, token] = Job(self._history.turns[-1], self.by_number[holder], job, guard)
            turn = self._jobs[job, token].turn
            turn.has_finished = kind == b"finishes"
            if is_excused == b"0":
                turn.beats.append(float(at))
        return self._history.turns

    def await_turns(self, count: int) -> None:
        goal = len(self.turns()) + count
        wait_until(lambda: len(self.turns()) >= goal, "the lock passes on")

    @contextmanager
    def staying(self) -> Iterator[Job]:
        """Make the present or the next job run until the block ends, or until it is killed."""
        (self._directory / "stay").touch()
        file = wait_until(lambda: next(self._directory.glob("stay.*"), None), "a job stays")
        try:
            self.turns()
            yield next(one for one in reversed(self._jobs.values()) if file.suffix == f".{one.pid}")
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
        wait_until(lambda: has_ended(staying.pid) or overlaps(), "the job ends or beats")


class ClientLinks(PeerLinks):
    """Proxies in front of the nodes' endpoints, with a way from each holder to each node, and back."""

    def __init__(self, cluster: Cluster, holders: Holders) -> None:
        self._holders = holders
        super().__init__({node.node_id: node.management_port for node in cluster})

    def _greeting(self, dialer: socket.socket) -> tuple[bytes, int]:
        inode = inode_of_other_end(dialer)
        for number, holder in self._holders.by_number.items():
            with holder.starting:
                if holder.running is not None and has_socket(holder.running.pid, inode):
                    return b"", number
        return b"", NO_NODE
