"""Applications with an engine inside, in one process."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

from raft_engine import BEFORE_LOG, Config, EntryKind, LogId, open_raft
from raft_engine.storage.files import Files
from raft_engine.storage.interface import DurableStateMachine
from tests.loopback import TIMING, free_members
from tests.polling import DEADLINE_S, until

CONFIG = Config(**TIMING)
REPLAYING = Config(**TIMING, snapshot_logs_since_last=0)
"""A clean stop takes no snapshot, so the next start replays the log."""
NO_TICKS = Config(election_timeout_min_ms=400_000, election_timeout_max_ms=800_000, heartbeat_interval_ms=300_000)


class Counter:
    """Adds numbers up. `strange`: data that no application of its own wrote."""

    def __init__(self) -> None:
        self.value = 0
        self.strange: list[bytes] = []

    def applied(self):
        return BEFORE_LOG

    def apply(self, entries):
        return [self._add(entry) for entry in entries]

    def _add(self, entry):
        if entry.kind == EntryKind.NORMAL:
            self.value += int(entry.data)
        elif entry.kind == EntryKind.BLANK and entry.data:
            self.strange.append(entry.data)
        return self.value

    def check(self, data):
        int(data)

    def snapshot(self):
        return iter([b"%d" % self.value])

    def restore(self, chunks, last_log_id):
        self.value = int(b"".join(chunks))


class SavedCounter(Counter, DurableStateMachine):
    """Saves its value only when it is told to."""

    def __init__(self, directory) -> None:
        super().__init__()
        self._file = directory / "counter"
        self._state = json.loads(self._file.read_text()) if self._file.exists() else [0, 0, 0, 0]
        self.value, self._saved = self._state[0], LogId(*self._state[1:])

    def applied(self):
        return self._saved

    def apply(self, entries):
        results = super().apply(entries)
        self._state = [self.value, entries[-1].term, entries[-1].node_id, entries[-1].index]
        return results

    def restore(self, chunks, last_log_id):
        super().restore(chunks, last_log_id)
        self._state = [self.value, last_log_id.term, last_log_id.node_id, last_log_id.index]

    def make_durable(self):
        Files().replace(self._file, json.dumps(self._state).encode())
        return 100


class Services:
    """Replicas of one application, on loopback addresses."""

    def __init__(self, path: Path, count: int = 3, machine=Counter) -> None:
        self.path = path
        self.machine = machine
        self.members = free_members(count)
        self.rafts = {}

    async def start(self, *node_ids: int, **options) -> None:
        opened = await asyncio.gather(*(self.open(node_id, **options) for node_id in node_ids or self.members))
        self.rafts |= dict(zip(node_ids or self.members, opened, strict=True))

    async def start_without_ticks(self):
        """Start all nodes so that their first tick comes after a minute; return node 1, which
        leads.
        """
        await self.start(config=NO_TICKS)
        # nothing is repeated that was sent before its connection was there
        await self.until_connected()
        await self.rafts[1].trigger.elect(wait_s=30)
        return self.rafts[1]

    async def until_connected(self) -> None:
        """Wait for the links between all nodes. Writes and reads do not need those between followers."""
        others = len(self.members) - 1
        await until(lambda: all(len(raft._loop._engine.state.connected) == others for raft in self.rafts.values()))

    def directory(self, node_id: int) -> Path:
        return self.path / str(node_id)

    def settings(self, node_id: int) -> dict:
        management = self.members[node_id].management.removeprefix("http://")
        return {"state_machine": self.machine, "cluster": "shop", "management": management}

    def open(self, node_id: int, **options):
        settings = {"node_id": node_id, "members": self.members, "config": CONFIG} | self.settings(node_id)
        return open_raft(self.directory(node_id), **(settings | options))

    async def stop(self, *node_ids: int) -> None:
        for node_id in node_ids or [*self.rafts]:
            await self.rafts.pop(node_id).shutdown()

    async def leader(self):
        """Return the leader, once it has committed an entry of its term."""
        wait = next(iter(self.rafts.values())).wait(DEADLINE_S)
        seen = await wait.metrics(lambda seen: seen.leader in self.rafts and seen.committed.term == seen.term, "a leader")
        return self.rafts[seen.leader]

    def url(self, node_id: int, path: str) -> str:
        return self.members[node_id].management + path


def node_of(raft):
    return raft._close.__self__.node


def run_raftctl(directory: Path, line: str) -> str:
    """Run a command in a directory, which also has its contexts and its state. Return the output."""
    state = {"RAFTCTL_STATE": str(directory / "state"), "RAFTCTL_CONFIG": str(directory / "config.toml")}
    words = [sys.executable, "-m", "raftctl", *shlex.split(line)]
    done = subprocess.run(
        words, cwd=directory, env=os.environ | state, capture_output=True, text=True, timeout=120, check=False
    )
    assert 0 == done.returncode, done.stdout + done.stderr
    return done.stdout


def prepare_example(example: Path, directory: Path) -> None:
    """Run the commands of raftctl with which the docstring of an example begins."""
    paragraph = example.read_text("utf-8").split("\n\n")[1]
    for line in itertools.takewhile(lambda line: line.startswith("raftctl "), paragraph.splitlines()):
        run_raftctl(directory, line.removeprefix("raftctl "))
