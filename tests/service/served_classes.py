"""Classes for `state_machine.class`, and the data that a node with one of them leaves."""

from __future__ import annotations

import asyncio

from raft_engine import Shared
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.service.served_class import ServedHost, chosen_class

SHOP = f"{__name__}:Shop"
RENAMED = f"{__name__}:Renamed"


class Shop(Shared):
    pass


class Renamed(Shared):
    backup_kind = f"{__name__}.Shop"


def section(name):
    return f'\n[state_machine]\nclass = "{name}"\n' if name else ""


def run_once(path, option=None, *, forms=True):
    """Start and stop the node of a node.toml as `serve` would. With `forms`, the node gets a log."""

    async def run():
        config = load_node_config(path)
        choice = chosen_class(config, option)
        node = await Node.open(config, KeyValueHost() if choice is None else ServedHost(*choice))
        try:
            if forms and not node.raft.metrics().membership.membership.nodes:
                await node.member.forming.init({config.node_id: config.advertise})
                await node.raft.wait().metrics(lambda now: now.committed.index > 0, "the first entry")
        finally:
            await node.close()

    asyncio.run(run())
