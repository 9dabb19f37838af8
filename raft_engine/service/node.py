"""One node inside an application: its engine and, optionally, its management endpoint."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError, Rejected, WrongDirectory
from raft_engine.kv.store import KeyValueStore
from raft_engine.node_config import NodeConfig
from raft_engine.runtime.cross_thread import Home
from raft_engine.server.file_watch import keep_checking
from raft_engine.server.operated_node import OperatedNode
from raft_engine.service.addresses import differing_addresses
from raft_engine.service.forwarder import Forwarder
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.local_results import LocalResults
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.state_machine import MachineMaker, MachineSource, ServedMachine, ServiceMachine
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.transport.credentials import LoadedTls
from raft_engine.types.metrics import Alarm
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

if TYPE_CHECKING:
    from raft_engine.management.http.server import ManagementServer

logger = logging.getLogger("raft_engine.node")

HINTS = {
    "superseded": "its data is kept; to bring this machine into that cluster, stop the node, move its directory away, "
    "start it with an empty one, then raftctl member add ID=RAFT,URL"
}
"""Alarm -> what to do, where the usual hint needs a node.toml."""
_EXCLUDING = frozenset({"not_admitted", "not_added", "data_elsewhere"})
"""Alarms of a node that no cluster will serve until an operator acts."""
SILENT_S = 3.0
"""Members of a cluster that start together find each other within this time."""


class ServiceNode(OperatedNode):
    """A node of the application, which uses `raft_handle`. Call `start`, then `close`."""

    store: KeyValueStore
    """This store has only raftctl's keys."""

    def __init__(
        self,
        config: NodeConfig,
        state_machine: MachineSource,
        *,
        is_open: bool,
        loaded_tls: LoadedTls | None = None,
    ) -> None:
        """
        Args:
            is_open: whether clients of other machines may use a mounted endpoint without a token.
        Raises: StorageError: the directory cannot be used.
        """
        data_dir = DataDir(config.data_dir, config.cluster, config.node_id, open_stores=False)
        super().__init__(
            config,
            data_dir,
            asyncio.Event(),
            engine_started=self._engine_started,
            forwarded=self._take_forwarded,
            loaded_tls=loaded_tls,
        )
        self._results = LocalResults()
        self._home = Home()
        self._maker = MachineMaker(state_machine, data_dir.state_machine_path, self._results)
        self._machine: ServiceMachine | None = None
        self._is_open = is_open
        self._announcing: asyncio.Task[None] | None = None
        self._server: ManagementServer | None = None
        self._watching: list[asyncio.Task[None]] = []
        self._app: Any = None
        self.raft_handle = ServiceRaft(self.close, self._management_app, lambda: self._member.failure, self._exclusion)
        self.raft_handle.forwarder = Forwarder(
            self.raft_handle,
            lambda: (self.cluster, self.cluster_id),
            self._results,
            self.tls,
            is_closed=lambda: self.raft_handle.is_closed,
            no_leader=self.raft_handle.no_leader,
        )

    @property
    def state_kind(self) -> StateKind:
        assert self._machine is not None, "the engine has started"
        return state_kind_of(self._machine.inner)

    async def start(self, listen_management: str | None) -> None:
        """Start the engine. Also start the management endpoint if there is an address for it.

        Raises: StorageError, TransportError, Fatal.
        """
        self.tls.has_endpoint = listen_management is not None
        await self._member.start_raft()
        if self._config.tokens_file is not None:
            self._watching.append(self._watch_tokens())
        if self.tls.loaded is not None:
            self._watching.append(asyncio.create_task(keep_checking(self._certificates.check), name="raft-certificates"))
        if listen_management is not None:
            from raft_engine.management.http.server import ManagementServer

            host, _, port = listen_management.rpartition(":")
            self._server = ManagementServer(self)
            await self._server.start(host.strip("[]"), int(port))

    async def form_cluster(self, wait_s: float | None) -> None:
        """Begin to form the cluster, unless the node belongs to one. Return when it is formed or
        the time is up.

        Raises: WrongDirectory: the directory is empty, and this node's data seems to be elsewhere.
        """
        assert self._config.bootstrap is not None, "an application always names the members"
        self._member.begin_bootstrap(self._config.bootstrap)
        settled = asyncio.ensure_future(self._member.settled())
        try:
            if wait_s != 0 and not (await asyncio.wait([settled], timeout=min(SILENT_S, wait_s or SILENT_S)))[0]:
                logger.warning(
                    "open_raft waits until all first members run: %s (hint: with wait_s=0 it returns at once)",
                    ", ".join(f"{node_id} at {address.raft}" for node_id, address in self._config.bootstrap.items()),
                )
                await asyncio.wait([settled], timeout=None if wait_s is None else max(0.0, wait_s - SILENT_S))
        finally:
            settled.cancel()
        why = self._exclusion()
        if why is not None and why.code == "data_elsewhere":
            raise WrongDirectory(why.detail, path=str(self._config.data_dir), hint=why.hint)

    async def close(self) -> None:
        """End the engine and everything around it. Every waiting call is answered."""
        for task in (self._announcing, *self._watching):
            if task is not None:
                task.cancel()
        self.raft_handle.forwarder.close()
        await self._member.stop_raft()
        if self._server is not None:
            await self._server.stop()
        if self._app is not None:
            await self._app.close()
        await self._member.close()

    def _take_forwarded(self, data: bytes, done: Callable[[WriteOutcome | Refusal], None]) -> None:
        """Write data that another node has forwarded."""
        raft = self._member.raft
        try:
            if raft is not None:
                raft.submit_forwarded(data, done)
                return
            done(Refusal(RefusalCode.NO_LEADER, "the engine is stopped"))
        except Rejected as error:
            done(Refusal(RefusalCode.TARGET_REFUSED, str(error)))
        except RaftError as error:
            done(Refusal(RefusalCode.NO_LEADER, str(error)))

    def _engine_started(self, raft: Raft) -> None:
        assert self._machine is not None, "an engine has a state machine"
        self.raft_handle.look = self._machine.look
        self.raft_handle.follow(raft, self._machine.inner)
        if self._announcing is not None:
            self._announcing.cancel()
        if isinstance(self._machine.inner, ServedMachine):
            self._announcing = asyncio.create_task(self._machine.inner.announce(self.raft_handle), name="raft-announce")

    def _open_state_machine(self) -> ServiceMachine:
        self._machine = self._maker.make()
        self.store = self._machine.keys
        return self._machine

    def _management_app(self) -> Any:
        from raft_engine.management.app import ManagementApp
        from raft_engine.management.mounted import MountedApp

        if self._app is None:
            self._app = ManagementApp(self)
        return MountedApp(self._app, self._home, is_open=self._is_open)

    # -- what the endpoint sees --------------------------------------------------------------------

    @property
    def has_store(self) -> bool:
        return False

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        known = [msgspec.structs.replace(alarm, hint=HINTS.get(alarm.code, alarm.hint)) for alarm in super().alarms]
        return (*known, *differing_addresses(self.raft_handle.metrics(), self._config.bootstrap or {}))

    def _exclusion(self) -> Alarm | None:
        return next((alarm for alarm in self._member.alarms if alarm.code in _EXCLUDING), None)

    def request_shutdown(self) -> None:
        """Send SIGTERM to this process, as a supervisor does. The application shuts the engine down
        when it ends.
        """
        os.kill(os.getpid(), signal.SIGTERM)
