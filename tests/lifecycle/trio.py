"""Three embedded engines on real directories and loopback addresses."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path

import pytest

from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from tests.loopback import copy_running
from tests.polling import DEADLINE_S, until
from tests.runtime.cluster import Words
from tests.service.services import Services


class Trio(Services):
    """Three services without management endpoints, whose directories a test copies and exchanges."""

    def __init__(self, path: Path, count: int = 3) -> None:
        super().__init__(path, count)
        self.members = {number: member.raft for number, member in self.members.items()}
        self.machines: dict[int, Words] = {}

    def settings(self, node_id: int) -> dict:
        self.machines[node_id] = Words()
        return {"state_machine": self.machines[node_id]}

    async def settle(self) -> None:
        """Wait until each node has stored the whole log, so that a copy lacks nothing that its node acknowledges."""
        leader = await self.leader()
        await leader.wait(DEADLINE_S).metrics(
            lambda seen: {target.matching for target in (seen.replication or {}).values()} == {seen.last_log},
            "all nodes hold the whole log",
        )

    def copy(self, node_id: int, name: str) -> None:
        """Copy a node's directory, whether it runs or not."""
        copy_running(self.directory(node_id), self.path / name)

    def put_back(self, node_id: int, name: str) -> None:
        shutil.rmtree(self.directory(node_id))
        shutil.copytree(self.path / name, self.directory(node_id))

    def exchange(self, node_id: int, name: str) -> None:
        """Let a node's directory and another one change names. Nothing is copied."""
        self.directory(node_id).rename(self.path / "between")
        (self.path / name).rename(self.directory(node_id))
        (self.path / "between").rename(self.path / name)

    async def until_known(self, node_id: int, *, start: int, to: Iterable[int] = ()) -> None:
        """Wait until the others, or those named, have written down that they heard of this
        start.
        """
        for other in to or self.members.keys() - {node_id}:
            await until(lambda other=other: start in _known(self.directory(other), node_id))


@pytest.fixture
async def trio(tmp_path):
    made = Trio(tmp_path)
    await made.start(1, 2, 3)
    await made.settle()
    for node_id in made.members:
        await made.until_known(node_id, start=1)
    yield made
    await made.stop()


def _known(directory: Path, node_id: int) -> list[int]:
    identity = load_identity(directory, Files())
    return [item.boot.number for item in identity.known if item.node_id == node_id]
