"""Three embedded engines on real directories and loopback addresses."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterable
from pathlib import Path

import pytest

from raft_engine import Config, Raft, open_raft
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from tests.ports import free_ports
from tests.runtime.cluster import Words

CONFIG = Config(
    election_timeout_min_ms=300, election_timeout_max_ms=600, heartbeat_interval_ms=50, reconnect_backoff_max_ms=50
)


class Trio:
    """Three nodes on real directories; those that run are ended with the test."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.members = {number: f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), start=1)}
        self.rafts: dict[int, Raft] = {}
        self.machines: dict[int, Words] = {}

    def directory(self, node_id: int) -> Path:
        return self.path / f"n{node_id}"

    def copy(self, node_id: int, name: str) -> None:
        """Copy a node's directory, whether it runs or not."""
        shutil.copytree(self.directory(node_id), self.path / name)

    def put_back(self, node_id: int, name: str) -> None:
        shutil.rmtree(self.directory(node_id))
        shutil.copytree(self.path / name, self.directory(node_id))

    def exchange(self, node_id: int, name: str) -> None:
        """Let a node's directory and another one change names. Nothing is copied."""
        self.directory(node_id).rename(self.path / "between")
        (self.path / name).rename(self.directory(node_id))
        (self.path / "between").rename(self.path / name)

    async def start(self, *node_ids: int) -> None:
        self.machines |= {node_id: Words() for node_id in node_ids}
        opened = await asyncio.gather(
            *(
                open_raft(
                    self.directory(node_id),
                    node_id=node_id,
                    members=self.members,
                    state_machine=self.machines[node_id],
                    config=CONFIG,
                )
                for node_id in node_ids
            )
        )
        self.rafts |= dict(zip(node_ids, opened, strict=True))

    async def stop(self, *node_ids: int) -> None:
        for node_id in node_ids:
            await self.rafts.pop(node_id).shutdown()

    async def until_known(self, node_id: int, *, start: int, to: Iterable[int] = ()) -> None:
        """Wait until the others, or those named, have written down that they heard of this
        start.
        """
        for other in to or self.members.keys() - {node_id}:
            while start not in _known(self.directory(other), node_id):  # noqa: ASYNC110 (no event announces a file)
                await asyncio.sleep(0.01)

    async def leader(self) -> Raft:
        seen = await next(iter(self.rafts.values())).wait().metrics(lambda seen: seen.leader in self.rafts, "a leader")
        return self.rafts[seen.leader]


@pytest.fixture
async def trio(tmp_path):
    made = Trio(tmp_path)
    await made.start(1, 2, 3)
    yield made
    await made.stop(*list(made.rafts))


def _known(directory: Path, node_id: int) -> list[int]:
    identity = load_identity(directory, Files())
    return [item.boot.number for item in identity.known if item.node_id == node_id]
