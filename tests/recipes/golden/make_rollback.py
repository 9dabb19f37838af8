"""Makes the golden log and state of version 5 of the recipes, in the directory v5.

    python -m tests.recipes.golden.make_rollback

They were written by 0.5.0, and are never made anew.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from raft_engine import Shared, command, prepare_deploy
from raft_engine.testing.memory_cluster import MemoryCluster

LOG, STATE = (Path(__file__).parent / "v5" / name for name in ("rollback.entries", "rollback.state"))


def count(shop):
    shop._number += 1


class Earlier(Shared):
    _number: int

    def __init__(self):
        super().__init__()
        self._number = 0

    @command
    def sell(self, order: str) -> None:
        count(self)


class Later(Earlier):
    receipts: list[str]

    @command
    def sell(self, order: str) -> None:
        count(self)
        self.receipts.append(order)


def later():
    shop = Later()
    shop.raft_state.code = "0123abcd"  # the real hash would change with this file
    return shop


def made():
    cluster = MemoryCluster({1: later})
    client = cluster.client(Later)
    client.sell("before")
    prepare_deploy(client, Earlier)
    client.sell("after")
    return cluster


if __name__ == "__main__":
    golden = made()
    LOG.parent.mkdir()
    LOG.write_bytes(msgspec.msgpack.encode([entry.data for entry in golden.log]))
    STATE.write_bytes(b"".join(golden.snapshot(1)[1]))
