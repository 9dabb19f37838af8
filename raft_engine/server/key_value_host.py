"""The bundled key-value store as the state machine of a node."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress

from raft_engine.api.raft import Raft
from raft_engine.common.system.tasks import Tasks
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.node_store import check_closed_store, open_node_store
from raft_engine.kv.disk.offline_store import KEY_VALUE_STATE
from raft_engine.kv.expiry import AgeClock
from raft_engine.kv.fingerprints import IS_HASH_SLOW, WHY_HASH_IS_SLOW
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.recent import ChangeWindow
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.stream import STATE_MACHINE, STREAM_VERSION
from raft_engine.lifecycle.class_guard import record_class
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.server.expiring import Expirer
from raft_engine.server.node import Host
from raft_engine.storage.directory.clock_file import ClockFile
from raft_engine.storage.directory.data_dir import CLASS_FILE, DataDir
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.directory.state_note import read_note
from raft_engine.storage.identity import Copied
from raft_engine.storage.interface import StateMachine
from raft_engine.store_access.admission import Admission
from raft_engine.store_access.forwarded_keys import KeyForwarder, take_forwarded, take_forwarded_if_admitted
from raft_engine.store_access.own_space import OwnSpace
from raft_engine.store_access.reserve import Reserve
from raft_engine.store_access.window_keeper import WindowKeeper
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.machine_kind import MachineKind
from raft_engine.types.metrics import Alarm
from raft_engine.types.outcomes import Refusal, WriteOutcome

logger = logging.getLogger("raft_engine.node")


class KeyValueHost(Host):
    """Opens the store on disk or in memory, as the settings say."""

    has_store = True
    machine_name = f"{STATE_MACHINE}/{STREAM_VERSION}"

    def __init__(self) -> None:
        self.forwarded = self._take_forwarded
        self._tasks = Tasks()

    @property
    def state_kind(self) -> StateKind:
        return KEY_VALUE_STATE

    def open_state_machine(self) -> StateMachine:
        if IS_HASH_SLOW:
            logger.warning(WHY_HASH_IS_SLOW)
        guard = self.node.member.kind
        guard.admit(MachineKind.KEY_VALUE)  # before a database is created
        # If this directory was first opened with a replicated class, but nothing was written, remove that class's file.
        with suppress(OSError):
            (self.node.data_dir.state_machine_path / CLASS_FILE).unlink()
        record_class(self.node.data_dir.path, None)
        store = self._open_store()
        store._on_bad_command = guard.on_bad_command  # noqa: SLF001 (not for applications, which may subclass the store)
        store._change_window = ChangeWindow(store.last_applied.index)  # noqa: SLF001
        self.node.expiry.clock = AgeClock(ClockFile(self.node.data_dir).load())
        return store

    def _open_store(self) -> KeyValueStore:
        """Open the store, and make it the node's."""
        data_dir = self.node.data_dir
        if self.node.config.state_machine == "memory":
            _replace_checkpoint_with_full_snapshot(data_dir)
            self.node.store = MemoryStore()
            return self.node.store
        store = open_node_store(data_dir)
        self.node.store = store
        if data_dir.identity.copied is Copied.RUNNING or read_note(data_dir.state_machine_path).is_copy:
            _reset_copied_database(store, data_dir)
        return store

    def check_closed_state(self) -> None:
        check_closed_store(self.node.data_dir)

    def engine_started(self, raft: Raft) -> None:
        node = self.node
        self._close_forwarder()
        node.reserve = None
        if node.config.reserve_bytes:
            own_space = OwnSpace(raft, node.store, node.data_dir, node.config.reserve_bytes)
            node.reserve = Reserve(raft, node.store, own_space, node.member.ask_status)
            self._tasks.start(node.reserve.run(), "raft-reserve")
        window = WindowKeeper(raft, node.store)
        self._tasks.start(window.run(), "raft-key-window")
        node.admission = Admission(window, node.reserve)
        node.forwarder = KeyForwarder(
            raft, node.store, lambda: (node.cluster, node.cluster_id), node.tls, node.member.addresses, node.admission
        )
        self._tasks.start(Expirer(raft, node.store, node.expiry, ClockFile(node.data_dir)).run(), "raft-expiry")

    def _take_forwarded(self, data: bytes, done: Callable[[WriteOutcome | Refusal], None]) -> None:
        node = self.node
        if node.raft is None or node.admission is None or node.admission.admits(data):
            take_forwarded(node.raft, node.store, data, done)
        else:
            self._tasks.start(take_forwarded_if_admitted(node.raft, node.store, node.admission, data, done))

    async def close(self) -> None:
        self._close_forwarder()  # only now, so that the last requests of the endpoint get the leader's answers

    def _close_forwarder(self) -> None:
        if self.node.forwarder is not None:
            self.node.forwarder.close()

    def alarms(self, of_node: tuple[Alarm, ...]) -> tuple[Alarm, ...]:
        if isinstance(self.node.store, DiskStore) and self.node.raft is not None:
            return (*of_node, *self.node.store.alarms(self.node.node_id))
        return of_node


def _replace_checkpoint_with_full_snapshot(data_dir: DataDir) -> None:
    """Prepare the directory of a store that was on disk for a store in memory.

    The snapshot of a store on disk is a checkpoint: it has no data, and only refers to the database. A store in
    memory cannot load that, so a full snapshot is written from the database.
    """
    newest = data_dir.snapshots.newest()
    if newest is not None and newest.is_point:
        with closing(open_node_store(data_dir)) as on_disk:
            restore_node(data_dir.log, data_dir.snapshots, on_disk, full=True)


def _reset_copied_database(store: DiskStore, data_dir: DataDir) -> None:
    """Reset a database that was copied while it was written, if the snapshot and the log have all its entries.

    Such a file may be torn, and a single voter has no other node to compare the file with. After the reset, the
    engine applies the log again.
    """
    snapshot = data_dir.snapshots.newest()
    log = data_dir.log.state()
    if store.applied().index > log.last.index:  # a reset would lose the entries that only the database has
        return
    if snapshot is None:
        is_log_complete = log.purged == BEFORE_LOG
        if is_log_complete:
            empty_snapshot = MemoryStore().snapshot()
            store.restore(empty_snapshot, BEFORE_LOG)
        return
    snapshot_has_data = not snapshot.is_point
    log_continues_snapshot = log.purged.index <= snapshot.last_log_id.index
    if snapshot_has_data and log_continues_snapshot:
        store.restore(data_dir.snapshots.open(snapshot), snapshot.last_log_id)
