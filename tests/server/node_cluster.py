"""Writes to the nodes of `node_files.py`, and damages their stores."""

from __future__ import annotations

import asyncio
import base64
from contextlib import suppress
from pathlib import Path

import httpx

from raft_engine.kv.digests import MARK_DATA
from tests.kv.database_files import execute
from tests.polling import DEADLINE_S, until
from tests.server.node_files import Files

ALTER = "UPDATE items SET value = ? WHERE key = ?"


class Cluster:
    def __init__(self, path, size, scrub_interval_s, storage=None, **raft):
        storage = {"scrub_interval_s": scrub_interval_s, **(storage or {})}
        self.files = Files(path, size, bootstrap=True, storage=storage, raft=raft)
        self.path, self.nodes = path, {}
        self.http = httpx.AsyncClient(verify=False, trust_env=False, timeout=30)

    async def start(self, *numbers):
        for number in numbers or self.files.addresses:
            self.nodes[number] = await self.files.open(number)
        for node in self.nodes.values():
            await node.member.forming.settled()  # forming the cluster restarts each engine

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
        return await self.http.request(method, self.files.addresses[number].management + path, **options)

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

    def deleted_open_files(self):
        targets = []
        for link in Path("/proc/self/fd").iterdir():
            with suppress(FileNotFoundError):
                targets.append(str(link.readlink()))
        return [
            target for target in targets if target.startswith(str(self.path.resolve())) and target.endswith(" (deleted)")
        ]

    async def assert_no_deleted_file_is_open(self):
        with suppress(TimeoutError):  # files are closed in threads
            await until(lambda: not self.deleted_open_files())
        assert self.deleted_open_files() == []

    def database(self, number):
        return self.files.directory(number) / "sm" / "state-1.db"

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


def put(cluster, number, path="k", value=b"v", **headers):
    return asyncio.ensure_future(cluster.ask("PUT", number, f"/v1/kv/{path}", content=value, headers=headers))


def verdict(reply):
    return reply.status_code, reply.json().get("code")


def operations(*pairs):
    return {"ops": [{"op": "put", "key": key, "value_base64": base64.b64encode(value).decode()} for key, value in pairs]}


async def hand_over(cluster, to):
    leader = cluster.nodes[cluster.leader()].raft
    await leader.wait(DEADLINE_S).metrics(lambda seen: seen.replication[to].state == "replicate", "it replicates")
    await leader.trigger.transfer_leader(to, wait_s=30)
    await until(lambda: all(node.raft.current_leader == to for node in cluster.nodes.values()))
