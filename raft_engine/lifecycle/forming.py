"""A member's part in forming a cluster: it sends and answers bootstrap requests, and then has its engine restarted.

`bootstrap.py` has the protocol, and `first_members.py` begins it for the members that the settings name.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping

import msgspec

from raft_engine.common.system.tasks import Tasks
from raft_engine.common.system.threads import in_thread
from raft_engine.lifecycle import bootstrap
from raft_engine.lifecycle.bootstrap import BootstrapResponder
from raft_engine.lifecycle.first_members import FirstMembers
from raft_engine.lifecycle.kind_guard import KindGuard
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.identity import bootstrap_state
from raft_engine.transport.bootstrap import bootstrap_call
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.bootstrap import BootstrapReply, BootstrapRequest, BootstrapState
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm

ASK_TIMEOUT_S = 2.0
REPLY_FLUSH_S = 0.05
"""Time for the answer to "start" to leave over the transport, which is closed for the restart."""


class Forming:
    """Forms the cluster of one member, and knows why that member is still blank.

    Args:
        address: Returns the member's present address.
        restart_engine: Replaces the running engine, whose log lacks the first configuration.

    Attributes:
        answer: Returns this node's reply to a bootstrap request, and stores what the request changes.
        first: Forms the cluster from its configured initial members.
    """

    def __init__(
        self,
        data_dir: DataDir,
        tasks: Tasks,
        *,
        address: Callable[[], NodeAddress],
        tls: NodeTls,
        kind: KindGuard,
        restart_engine: Callable[[], Awaitable[None]],
    ) -> None:
        self._data_dir = data_dir
        self._tasks = tasks
        self._address = address
        self._tls = tls
        self._kind = kind
        self._restart_engine = restart_engine
        self._restart: asyncio.Task[None] | None = None
        """The restart of the engine that follows the forming of the cluster."""
        self._data_elsewhere = ""
        """A sentence that says where the data of this empty node seems to be, or ""."""
        self.answer = BootstrapResponder(lambda: data_dir.identity, data_dir.save_identity, self._on_start_request).answer
        self.first = FirstMembers(
            data_dir=data_dir,
            address=address,
            ask=self.ask,
            answer=self.answer,
            init=self.init,
            restarted=self._wait_for_restart,
            run=tasks.start,
        )

    @property
    def _state(self) -> BootstrapState:
        return bootstrap_state(self._data_dir.identity)

    def alarms(self) -> tuple[Alarm, ...]:
        """Return why the cluster cannot be formed with this node, if a reason is known."""
        if self.first.alarm is None or self._state is BootstrapState.STARTED:
            return ()
        return (self.first.alarm,)

    def directory_alarms(self) -> tuple[Alarm, ...]:
        """Return the alarm of an empty node whose data seems to be elsewhere.

        It keeps raftctl from admitting the node, but does not by itself exclude the node or fail `open_raft`.
        """
        if any(alarm.code == "data_elsewhere" for alarm in self.alarms()):
            return ()  # `FirstMembers` has raised the same alarm
        if not self._data_elsewhere:
            return ()
        if self._state is not BootstrapState.BLANK:
            return ()  # the node is not empty any more
        return (Alarm("data_elsewhere", self._data_elsewhere, bootstrap.ELSEWHERE_HINT, self._data_dir.identity.node_id),)

    async def look_for_data_elsewhere(self) -> None:
        """Find out where the data of a blank node seems to be, for `directory_alarms`."""
        if self._state is not BootstrapState.BLANK or bootstrap.waits_to_join(self._data_dir.identity):
            self._data_elsewhere = ""
        else:
            self._data_elsewhere = await in_thread(self.first.data_elsewhere, is_member=True)

    async def init(self, members: Mapping[NodeId, NodeAddress]) -> None:
        """Form the cluster with these initial members.

        Raises:
            InitializeError: A node is unreachable, or refuses the request.
        """
        identity = self._data_dir.identity
        members = {node_id: self._tls.secured(address) for node_id, address in members.items()}
        await bootstrap.initialise(identity.cluster, identity.node_id, members, self.ask, self.first.data_elsewhere)
        await self._wait_for_restart()

    async def abort_init(self) -> list[NodeId]:
        """Discard a preparation that was never started, and return the members that did not answer.

        Raises:
            InitializeError: The cluster has already started.
        """
        identity = self._data_dir.identity
        return await bootstrap.abort(identity.cluster, identity, self.ask)

    async def identify(self, node_id: NodeId, address: str) -> PeerId:
        """Return the peer that answers at this raft address, with its incarnation.

        Raises:
            InitializeError: A node is unreachable, or refuses the request.
        """
        identity = self._data_dir.identity
        return await bootstrap.identify(identity.cluster, identity.cluster_id, node_id, address, self.ask, identity.level)

    async def settled(self) -> None:
        """Return when the cluster is formed, or is found to have started without this node."""
        await self.first.settled.wait()

    async def ask(self, address: str, request: BootstrapRequest) -> BootstrapReply:
        """Send a bootstrap request. The reply of a node with another kind of state machine becomes a refusal."""
        if address == self._address().raft:
            return self.answer(request)
        reply = await bootstrap_call(address, self._data_dir.identity.cluster, request, ASK_TIMEOUT_S, self._tls)
        return msgspec.structs.replace(reply, error=reply.error or self._kind.why_refused(reply.machine_kind))

    async def close(self) -> None:
        """Give up forming the cluster, and wait for a restart that is under way."""
        self.first.cancel()
        await self._wait_for_restart()

    def _on_start_request(self) -> None:
        self._restart = self._tasks.start(self._restart_after_reply())
        self.first.start_requested.set()

    async def _restart_after_reply(self) -> None:
        await asyncio.sleep(REPLY_FLUSH_S)
        await self._restart_engine()

    async def _wait_for_restart(self) -> None:
        """Return when the engine runs with the first configuration."""
        if self._restart is not None:
            await asyncio.shield(self._restart)
