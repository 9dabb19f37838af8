"""Whole nodes with the key-value store on disk, in the process of a test."""

from __future__ import annotations

import httpx

from raft_engine.kv.digests import MARK_DATA
from raft_engine.node_config import load_node_config
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from tests.kv.database_files import execute
from tests.polling import until
from tests.ports import free_ports

ALTER = "UPDATE items SET value = ? WHERE key = ?"


class Cluster:
    def __init__(self, path, size, scrub_interval_s):
        ports = [f"127.0.0.1:{port}" for port in free_ports(2 * size)]
        self.path, self.nodes = path, {}
        self.addresses = {number: (ports[2 * number - 2], ports[2 * number - 1]) for number in range(1, size + 1)}
        self.http = httpx.AsyncClient(verify=False, trust_env=False, timeout=30)
        members = ", ".join(
            f'{number} = {{ raft = "{raft}", management = "http://{url}" }}'
            for number, (raft, url) in self.addresses.items()
        )
        for number, (raft, management) in self.addresses.items():
            (path / f"{number}.toml").write_text(
                f'cluster = "demo"\nnode_id = {number}\ndata_dir = "n{number}"\n[bootstrap]\nmembers = {{ {members} }}\n'
                f'[listen]\nraft = "{raft}"\nmanagement = "{management}"\n[storage]\nscrub_interval_s = {scrub_interval_s}\n'
                "[raft]\nelection_timeout_min_ms = 500\nelection_timeout_max_ms = 900\nreconnect_backoff_max_ms = 50\n"
            )

    async def start(self, *numbers):
        for number in numbers or self.addresses:
            self.nodes[number] = await Node.open(load_node_config(self.path / f"{number}.toml"), KeyValueHost())

    async def stop(self, *numbers):
        for number in numbers or [*self.nodes]:
            await self.nodes.pop(number).close()

    def leader(self):
        return next((number for number, node in self.nodes.items() if node.raft and node.raft.is_leader), None)

    def follower(self):
        return min(self.nodes.keys() - {self.leader()})

    def alarms(self, number):
        return {alarm.code: alarm for alarm in self.nodes[number].alarms}

    async def ask(self, method, number, path, **options):
        return await self.http.request(method, f"http://{self.addresses[number][1]}{path}", **options)

    async def put(self, key, value, **headers):
        await until(self.leader)
        reply = await self.ask("PUT", self.leader(), f"/v1/kv/{key}", content=value, headers=headers)
        reply.raise_for_status()
        await self.settle()

    async def settle(self):
        await until(lambda: self.leader() and len({node.raft.metrics().last_log for node in self.nodes.values()}) == 1)
        last = self.nodes[self.leader()].raft.metrics().last_log
        await until(
            lambda: all(node.store.last_applied >= last or node.scrub.damage.is_halted for node in self.nodes.values())
        )

    def database(self, number):
        return self.path / f"n{number}" / "sm" / "state-1.db"

    def alter(self, number, key, value=b"wrong"):
        self.nodes[number].store.flush()
        execute(self.database(number), ALTER, value, key)

    def make_differ(self, number):
        """Change a key as a bug would, so that every checksum is right."""
        store = self.nodes[number].store
        with store._gate:
            store._change({b"a": (b"old", 2)})

    async def compare(self):
        await self.nodes[self.leader()].raft.barrier(marker=MARK_DATA)
