"""The node.toml files of a cluster, and its nodes running in this process."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

from raft_engine.node_config import load_node_config
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.settings_file import SettingsFile
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from tests.ports import free_ports

FAST = "[raft]\nelection_timeout_min_ms = 400\nelection_timeout_max_ms = 800\nheartbeat_interval_ms = 40\n"


class Files:
    """Node files of one cluster on free ports."""

    def __init__(self, tmp_path: Path, size: int = 1, *, bootstrap: bool = False) -> None:
        ports = free_ports(2 * size)
        self.addresses = {
            NodeId(i): NodeAddress(f"127.0.0.1:{ports[2 * i - 2]}", f"http://127.0.0.1:{ports[2 * i - 1]}")
            for i in range(1, size + 1)
        }
        self._tmp_path = tmp_path
        for node_id in self.addresses:
            self.path(node_id).write_text(self._text(node_id, bootstrap))

    def path(self, node_id: int) -> Path:
        return self._tmp_path / f"n{node_id}.toml"

    def directory(self, node_id: int) -> Path:
        return self._tmp_path / "data" / f"n{node_id}"

    def _text(self, node_id: int, bootstrap: bool) -> str:
        own = self.addresses[NodeId(node_id)]
        text = f'cluster = "demo"\nnode_id = {node_id}\ndata_dir = "data/n{node_id}"\n{FAST}[listen]\n'
        text += f'raft = "{own.raft}"\nmanagement = "{own.management.removeprefix("http://")}"\n'
        if bootstrap:
            members = ", ".join(
                f'{i} = {{ raft = "{address.raft}", management = "{address.management}" }}'
                for i, address in self.addresses.items()
            )
            text += f"[bootstrap]\nmembers = {{ {members} }}\n"
        return text


@asynccontextmanager
async def running(files: Files, *node_ids: int):
    """The nodes, in this process; ended as a signal would end them."""
    nodes: list[Node] = []
    ends = []
    endings = []
    try:
        for node_id in node_ids:
            ending = asyncio.Event()
            file = SettingsFile(files.path(node_id))
            node = await Node.open(load_node_config(files.path(node_id)), KeyValueHost(), ending, settings_file=file)
            nodes.append(node)
            endings.append(ending)
            ends.append(asyncio.ensure_future(node.run()))
        yield nodes
    finally:
        for ending in endings:
            ending.set()
        await asyncio.gather(*ends)
