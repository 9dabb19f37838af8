"""The bundled key-value store as the state machine of a node."""

from __future__ import annotations

import asyncio
from contextlib import closing

from raft_engine.api.raft import Raft
from raft_engine.kv.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.offline_store import KEY_VALUE_STATE
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.server.node import Host
from raft_engine.server.scrub import damage_alarms, keep_scrubbing
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.interface import StateMachine
from raft_engine.types.metrics import Alarm


class KeyValueHost(Host):
    """Opens the store on disk or in memory, as the settings say, and scrubs a store on disk."""

    has_store = True

    def __init__(self) -> None:
        self._scrubbing: set[asyncio.Task[None]] = set()

    @property
    def state_kind(self) -> StateKind:
        return KEY_VALUE_STATE

    def open_state_machine(self) -> StateMachine:
        data_dir = self.node.data_dir
        if self.node.config.state_machine != "memory":
            self.node.store = DiskStore(data_dir.state_machine_path)
            return self.node.store
        newest = data_dir.snapshots.newest()
        if newest is not None and newest.is_point:  # the store was on disk until now
            with closing(DiskStore(data_dir.state_machine_path)) as on_disk:
                restore_node(data_dir.log, data_dir.snapshots, on_disk, full=True)
        self.node.store = MemoryStore()
        return self.node.store

    def engine_started(self, raft: Raft) -> None:
        if isinstance(self.node.store, DiskStore) and self.node.config.scrub_interval_s:
            task = asyncio.create_task(self._scrub_while_running(raft, self.node.store), name="raft-scrub")
            self._scrubbing.add(task)
            task.add_done_callback(self._scrubbing.discard)

    async def _scrub_while_running(self, raft: Raft, store: DiskStore) -> None:
        scrubbing = keep_scrubbing(store, self.node.data_dir.state_machine_path, self.node.config.scrub_interval_s)
        task = asyncio.create_task(scrubbing)
        try:
            await raft.wait_over()
        finally:
            task.cancel()

    def alarms(self, of_node: tuple[Alarm, ...]) -> tuple[Alarm, ...]:
        if isinstance(self.node.store, DiskStore) and self.node.raft is not None:
            return (*of_node, *damage_alarms(self.node.store, self.node.node_id))
        return of_node
