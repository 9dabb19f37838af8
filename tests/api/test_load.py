"""The leader keeps its leadership under any load: heartbeats, votes and acknowledgements do not
wait for the state machine.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from raft_engine.api.raft import Raft
from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk import layer_writer
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.sqlite.database import Database
from raft_engine.types.entry import Entry
from raft_engine.types.messages import AppendRequest
from tests.runtime.cluster import Cluster, Words

pytestmark = pytest.mark.slow

HEARTBEATS = 60
"""To two followers: for longer than any election timeout."""


class Gate:
    """What a state machine waits for. If the event loop waits with it, nothing opens it."""

    def __init__(self) -> None:
        self._opened = threading.Event()

    def open(self) -> None:
        self._opened.set()

    def wait(self) -> None:
        assert self._opened.wait(120), "the event loop stood still"


class SlowWords(Words):
    """Applies and gives its snapshot when the gate is open."""

    def __init__(self, gate: Gate) -> None:
        super().__init__()
        self.gate = gate

    def may_take_long(self) -> bool:
        return True

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        self.gate.wait()
        return super().apply(entries)


async def heartbeats(leader: Raft) -> None:
    """Return when a leader has sent as many as it takes for a silent one to be replaced."""
    sent = leader.counters.messages
    enough = sent[AppendRequest] + HEARTBEATS
    while sent[AppendRequest] < enough:
        await leader.wait_change(leader.version, 0.02)


@contextlib.asynccontextmanager
async def running(cluster: Cluster, gate: Gate):
    await cluster.start()
    try:
        yield
    finally:
        gate.open()
        await cluster.stop()


async def test_a_state_machine_that_stands_still_costs_no_leadership():
    gate = Gate()
    cluster = Cluster(make_machine=lambda: SlowWords(gate))
    async with running(cluster, gate):
        leader = await cluster.leader()
        term = leader.metrics().term
        write = leader.write(b"word")
        await write.committed()
        await heartbeats(leader)
        assert [(leader.node_id, term)] * 3 == [
            (raft.current_leader, raft.metrics().term) for raft in cluster.rafts.values()
        ]
        gate.open()
        assert 0 == (await write.applied()).result


@pytest.fixture
def stuck(monkeypatch: pytest.MonkeyPatch) -> Iterator[Gate]:
    """Stores that are soon full, and whose databases cannot be written before the gate is open."""
    gate = Gate()
    write = Database.write

    def wait_and_write(*arguments: object) -> None:
        gate.wait()
        write(*arguments)

    monkeypatch.setattr(Database, "write", wait_and_write)
    for bound in ("LAYER_BYTES", "SLOWING_BYTES", "WAITING_BYTES_MAX"):
        monkeypatch.setattr(layer_writer, bound, 1000)
    yield gate
    gate.open()


async def test_a_store_whose_disk_stands_still_costs_no_leadership(stuck: Gate, tmp_path: Path):
    stores = [DiskStore(tmp_path / f"{number}") for number in range(3)]
    left = iter(stores)
    cluster = Cluster(make_machine=lambda: next(left))
    async with running(cluster, stuck):
        leader = await cluster.leader()
        term = leader.metrics().term
        writes = [leader.write(encode_put(b"%d" % number, bytes(1000))) for number in range(4)]
        await writes[-1].committed()
        await heartbeats(leader)
        assert [(leader.node_id, term)] * 3 == [
            (raft.current_leader, raft.metrics().term) for raft in cluster.rafts.values()
        ]
        stuck.open()
        for write in writes:
            await write.applied()
    for store in stores:
        store.close()
