"""One node inside an application: its engine and, optionally, its management endpoint."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from typing import TYPE_CHECKING, Any

import msgspec

from raft_engine.errors import WrongDirectory
from raft_engine.node_config import NodeConfig
from raft_engine.runtime.cross_thread import Home
from raft_engine.server.file_watch import keep_checking
from raft_engine.service.addresses import differing_addresses
from raft_engine.service.application_node import ApplicationNode
from raft_engine.service.state_machine import MachineSource
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.transport.credentials import LoadedTls
from raft_engine.types.metrics import Alarm

if TYPE_CHECKING:
    from raft_engine.management.http.server import ManagementServer

logger = logging.getLogger("raft_engine.node")

HINTS = {
    "superseded": "its data is kept; to bring this machine into that cluster, stop the node, move its directory away, "
    "start it with an empty one, then raftctl member add ID=RAFT,URL"
}
"""Alarm -> what to do, where the usual hint needs a node.toml."""
SILENT_S = 3.0
"""Members of a cluster that start together find each other within this time."""


class ServiceNode(ApplicationNode):
    """A node of the application, which uses `raft_handle`. Call `start`, then `close`."""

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
        super().__init__(config, data_dir, asyncio.Event(), loaded_tls=loaded_tls)
        self._home = Home()
        self._is_open = is_open
        self._server: ManagementServer | None = None
        self._watching: list[asyncio.Task[None]] = []
        self._app: Any = None
        self._host(state_machine, self.close, self._management_app)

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
        for task in self._watching:
            task.cancel()
        self._end_hosting()
        await self._member.stop_raft()
        if self._server is not None:
            await self._server.stop()
        if self._app is not None:
            await self._app.close()
        await self.audit.close()
        await self._member.close()

    def _management_app(self) -> Any:
        from raft_engine.management.app import ManagementApp
        from raft_engine.management.mounted import MountedApp

        if self._app is None:
            self._app = ManagementApp(self)
        return MountedApp(self._app, self._home, is_open=self._is_open)

    # -- what the endpoint sees --------------------------------------------------------------------

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        known = [msgspec.structs.replace(alarm, hint=HINTS.get(alarm.code, alarm.hint)) for alarm in super().alarms]
        return (*known, *differing_addresses(self.raft_handle.metrics(), self._config.bootstrap or {}))

    def request_shutdown(self) -> None:
        """Send SIGTERM to this process, as a supervisor does. The application shuts the engine down
        when it ends.
        """
        os.kill(os.getpid(), signal.SIGTERM)
