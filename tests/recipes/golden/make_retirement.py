"""Makes the golden log and state with programs of version 2, in the directory programs-2.

    python -m tests.recipes.golden.make_retirement

They were written by 0.10.0, and are never made anew.
"""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar

import msgspec

from raft_engine import Replicated, command, prepare_deploy
from raft_engine.testing.memory_cluster import MemoryCluster

LOG, STATE = (Path(__file__).parent / "programs-2" / name for name in ("retirement.entries", "retirement.state"))


class Earlier(Replicated):
    _total: int
    sizes: list[int]

    @command
    def sell(self, count: int) -> None:
        self._total += count
        self.sizes.append(count)


class Later(Replicated):
    raft_retired = ("sizes",)
    raft_equivalent: ClassVar = {"sell": "62eb308b0058-2fef3f"}
    _total: int

    @command
    def sell(self, count: int) -> None:
        self._total += count


def with_fixed_code(cls):
    shop = cls()
    shop.raft_state.code = "0123abcd"  # the real hash would change with this file
    return shop


def made():
    cluster = MemoryCluster({1: lambda: with_fixed_code(Earlier)})
    client = cluster.client(Earlier)
    client.sell(1)
    prepare_deploy(client, Later)
    client.sell(2)
    cluster.restart(1, lambda: with_fixed_code(Later), cluster.snapshot(1))
    client.sell(3)
    return cluster


if __name__ == "__main__":
    golden = made()
    LOG.parent.mkdir()
    LOG.write_bytes(msgspec.msgpack.encode([entry.data for entry in golden.log]))
    STATE.write_bytes(b"".join(golden.snapshot(1)[1]))
