"""Loops around a scripted engine, and clusters in this process; all are ended with the test."""

from __future__ import annotations

import msgspec
import pytest

from raft_engine.config import Config
from raft_engine.runtime.loop import EngineLoop
from raft_engine.storage.interface import LogStorage
from raft_engine.storage.memory import MemoryLog
from raft_engine.transport.local import LocalNetwork, LocalTransport
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.membership import StoredMembership
from tests.runtime.cluster import CONFIG, Cluster, Words, peer
from tests.runtime.scripted import Scene, ScriptedEngine
from tests.storage.memory_snapshots import MemorySnapshots


@pytest.fixture
async def made():
    """Make a loop. Its timer runs only with `ticks=True`, as a stalled test would otherwise see ticks at any point."""
    loops = []

    def make(
        engine: ScriptedEngine,
        config: Config | None = None,
        log: LogStorage | None = None,
        transport: LocalTransport | None = None,
        *,
        ticks: bool = False,
    ) -> EngineLoop:
        loop = EngineLoop(
            engine,
            config=config or Config(),
            log=log or MemoryLog(),
            snapshots=MemorySnapshots(),
            state_machine=Words(),
            transport=transport or LocalTransport(LocalNetwork(), peer(1), "n1:1"),
            last_index=0,
            applied=BEFORE_LOG,
            membership=StoredMembership(),
            ended=lambda: None,
        )
        loops.append(loop)
        loop.start()
        if not ticks:
            loop._ticker.stop()
        return loop

    yield make
    for loop in loops:
        loop.stop("the test is over")
        loop.close()


@pytest.fixture
async def make():
    """Start a cluster with these settings."""
    clusters: list[Cluster] = []

    async def start(size: int = 3, make_machine=None, **settings) -> Cluster:
        clusters.append(Cluster(size, msgspec.structs.replace(CONFIG, **settings), make_machine))
        await clusters[-1].start()
        return clusters[-1]

    yield start
    for cluster in clusters:
        await cluster.stop()


@pytest.fixture
async def cluster(make):
    return await make()


@pytest.fixture
async def leader(cluster):
    return await cluster.leader()


@pytest.fixture
async def alone(make):
    """The leader of a cluster of one."""
    return await (await make(1)).leader()


@pytest.fixture
def scene() -> Scene:
    return Scene()
