"""A node as configured in node.toml: data directory, engine, key-value store, peer transport and
management endpoint.

The endpoint keeps running while the engine is stopped, wiped or failed, so that an operator can
find and fix the cause.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import closing
from typing import Self

import msgspec

from raft_engine import is_compiled
from raft_engine.api.raft import Raft
from raft_engine.kv.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.management.http.server import ManagementServer
from raft_engine.node_config import NodeConfig, why_not_reached
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.server.certificate_alarms import why_misnamed
from raft_engine.server.certificate_watch import load_in_thread
from raft_engine.server.file_watch import keep_checking
from raft_engine.server.operated_node import OperatedNode
from raft_engine.server.scrub import damage_alarms, keep_scrubbing
from raft_engine.server.settings_file import SettingsFile
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.interface import StateMachine
from raft_engine.transport.credentials import LoadedTls
from raft_engine.types.metrics import Alarm

logger = logging.getLogger("raft_engine.node")


class Node(OperatedNode):
    """The node of `raft-engine serve`: `await Node.open(config, ending)`, then `await node.run()`."""

    def __init__(
        self,
        config: NodeConfig,
        data_dir: DataDir,
        ending: asyncio.Event,
        file: SettingsFile | None,
        loaded_tls: LoadedTls | None,
        *,
        ends_on_failure: bool,
    ) -> None:
        on_failure = self._end_as_failed if ends_on_failure else lambda: None
        super().__init__(config, data_dir, ending, on_failure=on_failure, loaded_tls=loaded_tls)
        self._file = file
        self._server = ManagementServer(self)
        self._reading: asyncio.Future[None] | None = None
        self._scrubbing: set[asyncio.Task[None]] = set()
        self.has_failed = False
        """Whether the node ends because its engine failed."""

    @classmethod
    async def open(
        cls,
        config: NodeConfig,
        ending: asyncio.Event,
        *,
        starts_engine: bool = True,
        file: SettingsFile | None = None,
        ends_on_failure: bool = False,
        prepare: Callable[[Self], None] = lambda _node: None,
    ) -> Self:
        """Lock the data directory, start the engine and listen.

        Args:
            ending: set it to end the node.
            starts_engine: False starts only the endpoint, for wiping a node whose log cannot be
                opened.
            file: read again whenever the engine is restarted.
            ends_on_failure: end the node when its engine has failed, instead of keeping the
                endpoint.
            prepare: called with the node before its engine starts.

        Raises: ConfigError: the certificate files cannot be used. StorageError: the directory
        cannot be used. TransportError: it is not possible to listen on an address.
        """
        loaded_tls = await load_in_thread(config.tls, config.node_id)
        data_dir = DataDir(
            config.data_dir,
            config.cluster,
            config.node_id,
            open_stores=False,
            snapshots_to_keep=config.snapshots_to_keep,
        )
        node = cls(config, data_dir, ending, file, loaded_tls, ends_on_failure=ends_on_failure)
        try:
            prepare(node)
            if starts_engine:
                await node._member.start_raft()
            else:
                await node._member.stay_stopped()
            host, _, port = config.listen_management.rpartition(":")
            await node._server.start(host.strip("[]"), int(port))
        except BaseException:
            await node._member.close()
            raise
        node._log_start()
        if not starts_engine:
            logger.warning(
                "the engine is stopped, as requested: raftctl rejoin-node %d, or POST /v1/node/start-raft", node.node_id
            )
        elif config.bootstrap is not None:
            node._member.begin_bootstrap(config.bootstrap)
        return node

    def read_security(self) -> None:
        """Begin to read tokens, allowed hosts and certificates again."""
        self._reading = asyncio.ensure_future(self._read_security())

    async def _read_security(self) -> None:
        if self._file is not None:
            await self._use_security(await self._file.read_security(self._config))

    async def _use_security(self, config: NodeConfig) -> None:
        """Use these settings. If the certificate files cannot be used, the present ones stay."""
        if not await self._certificates.use(config.tls, config.advertise.management):
            present = self._config.tls
            config = msgspec.structs.replace(
                config, tls=present, security=msgspec.structs.replace(config.security, tls=present)
            )
        self._use_config(config)

    async def run(self, on_end: Callable[[], None] = lambda: None) -> None:
        """Return when the node has ended, after `ending` was set. `on_end` is called when it begins
        to end.
        """
        watches = [asyncio.ensure_future(keep_checking(self._certificates.check)), self._watch_tokens()]
        if self._file is not None:
            watches.append(asyncio.ensure_future(keep_checking(self._file.check)))
        await self._ending.wait()
        for watch in watches:
            watch.cancel()
        on_end()
        logger.info("node %d shuts down", self.node_id)
        # answers every waiting caller, so the endpoint has no request left to wait for
        await self._member.stop_raft()
        await self._server.stop()
        await self._member.close()

    def _end_as_failed(self) -> None:
        logger.error("the engine failed, so the process ends, as --exit-on-failure requires")
        self.has_failed = True
        self._ending.set()

    def _log_start(self) -> None:
        logger.info(
            "node %d of cluster %r (incarnation %s, boot %d, %s): management %s, peers %s, data %s%s",
            self.node_id,
            self.cluster,
            self.incarnation[:8],
            self.boot_count,
            self.bootstrap_state,
            f"{'http' if self.tls.loaded is None else 'https'}://{self._config.listen_management}",
            self._config.listen_raft,
            self._config.data_dir,
            ", compiled build" if is_compiled() else "",
        )
        for problem in (
            why_not_reached(self._config),
            why_misnamed(self.tls.loaded, self._config.advertise.management),
        ):
            if problem:
                logger.warning("%s", problem)
        for alarm in (*self._config.alarms, *self._certificates.alarms):
            logger.warning("%s: %s (hint: %s)", alarm.code, alarm.detail, alarm.hint)

    def _open_state_machine(self) -> StateMachine:
        data_dir = self._data_dir
        if self._config.state_machine != "memory":
            self.store = DiskStore(data_dir.state_machine_path)
            return self.store
        newest = data_dir.snapshots.newest()
        if newest is not None and newest.is_point:  # the store was on disk until now
            with closing(DiskStore(data_dir.state_machine_path)) as on_disk:
                restore_node(data_dir.log, data_dir.snapshots, on_disk, full=True)
        self.store = MemoryStore()
        return self.store

    def _engine_started(self, raft: Raft) -> None:
        if isinstance(self.store, DiskStore) and self._config.scrub_interval_s:
            task = asyncio.create_task(self._scrub_beside(raft, self.store), name="raft-scrub")
            self._scrubbing.add(task)
            task.add_done_callback(self._scrubbing.discard)

    async def _scrub_beside(self, raft: Raft, store: DiskStore) -> None:
        scrubbing = keep_scrubbing(store, self._data_dir.state_machine_path, self._config.scrub_interval_s)
        task = asyncio.create_task(scrubbing)
        try:
            await raft.wait_over()
        finally:
            task.cancel()

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        damage = (
            damage_alarms(self.store, self.node_id) if isinstance(self.store, DiskStore) and self.raft is not None else ()
        )
        return (*super().alarms, *damage, *(self._file.alarms if self._file is not None else ()))

    async def start_raft(self) -> None:
        """Reload node.toml and start the engine."""
        if self._file is not None and self._member.raft is None:
            await self._use_security(await self._file.take_up(self._config))
            config = self._config
            self._data_dir.snapshots_to_keep = config.snapshots_to_keep
            self._member.use(config.raft, config.listen_raft, config.advertise)
        await super().start_raft()
