"""The node.toml files of a cluster, and its nodes running in this process."""

from __future__ import annotations

import asyncio
import os
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from tests.loopback import TIMING, free_members


class Files:
    """The node files of one cluster on free ports. `storage` and `raft` are settings of those tables."""

    def __init__(self, tmp_path: Path, size: int = 1, *, bootstrap: bool = False, storage=None, raft=None) -> None:
        self.addresses = free_members(size)
        self._tmp_path = tmp_path
        self._tables = _table("storage", storage) + _table("raft", TIMING | (raft or {}))
        for node_id in self.addresses:
            self.path(node_id).write_text(self._text(node_id, bootstrap))

    def path(self, node_id: int) -> Path:
        return self._tmp_path / f"n{node_id}.toml"

    def directory(self, node_id: int) -> Path:
        return self._tmp_path / "data" / f"n{node_id}"

    def _text(self, node_id: int, bootstrap: bool) -> str:
        own = self.addresses[node_id]
        text = f'cluster = "demo"\nnode_id = {node_id}\ndata_dir = "data/n{node_id}"\n{self._tables}[listen]\n'
        text += f'raft = "{own.raft}"\nmanagement = "{own.management.removeprefix("http://")}"\n'
        if bootstrap:
            members = ", ".join(
                f'{i} = {{ raft = "{address.raft}", management = "{address.management}" }}'
                for i, address in self.addresses.items()
            )
            text += f"[bootstrap]\nmembers = {{ {members} }}\n"
        return text

    async def open(self, node_id: int, ending: asyncio.Event | None = None, **how) -> Node:
        path = self.path(node_id)
        return await Node.open(load_node_config(path), KeyValueHost(), ending, settings_file=SettingsFile(path), **how)


def _table(name: str, settings: dict | None) -> str:
    return f"[{name}]\n" + "".join(f"{key} = {value}\n" for key, value in settings.items()) if settings else ""


@asynccontextmanager
async def running(files: Files, *node_ids: int):
    """The nodes, in this process; ended as a signal would end them."""
    nodes: list[Node] = []
    ends = []
    endings = []
    try:
        for node_id in node_ids:
            ending = asyncio.Event()
            node = await files.open(node_id, ending)
            nodes.append(node)
            endings.append(ending)
            ends.append(asyncio.ensure_future(node.run()))
        yield nodes
    finally:
        for ending in endings:
            ending.set()
        await asyncio.gather(*ends)


@contextmanager
def failing(call, number):
    """Make every use of this function of `os` fail with this errno."""

    def fail(*_arguments):
        raise OSError(number, os.strerror(number))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, call, fail)
        yield
