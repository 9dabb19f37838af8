"""A node whose state machine belongs to an application: the part that `open_raft` and
`raft-engine serve --state-machine` have in common.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from raft_engine.api.exactly_once import Expired
from raft_engine.api.raft import Raft
from raft_engine.errors import RaftError, Rejected, SessionExpired
from raft_engine.management.control import Application
from raft_engine.management.problems import ProblemError
from raft_engine.server.operated_node import OperatedNode
from raft_engine.service.forwarder import Forwarder
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.local_results import LocalResults
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.query_watch import QueryWatch
from raft_engine.service.state_machine import MachineMaker, MachineSource, ServedMachine, ServiceMachine
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.transport.forwarding import Submit
from raft_engine.types.metrics import Alarm
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome
from raft_engine.types.reply import Reply

_EXCLUDING: Final = frozenset({"not_admitted", "not_added", "data_elsewhere"})
"""Alarms of a node that no cluster will serve until an operator acts."""


class ApplicationNode(OperatedNode):
    """Call `_host` before the engine starts, and `_end_hosting` when the node ends. Its `store` has
    only raftctl's keys.
    """

    def _host(
        self, state_machine: MachineSource, close: Callable[[], Awaitable[None]], management_app: Callable[[], Any]
    ) -> None:
        """Create `raft_handle`.

        Args:
            close: What the handle's `shutdown` calls.
            management_app: Returns the endpoint as an ASGI application.
        """
        results = LocalResults()
        self._maker = MachineMaker(state_machine, self._data_dir.state_machine_path, results)
        self._machine: ServiceMachine | None = None
        self._announcing: asyncio.Task[None] | None = None
        self.raft_handle = raft = ServiceRaft(close, management_app, lambda: self._member.failure, self._exclusion)
        raft.queries = QueryWatch(raft, lambda function: raft.look(function), results)  # noqa: PLW0108 (each engine has its own)
        raft.forwarder = Forwarder(
            raft,
            lambda: (self.cluster, self.cluster_id),
            results,
            self.tls,
            is_closed=lambda: raft.is_closed,
            no_leader=raft.no_leader,
        )

    def _end_hosting(self) -> None:
        if self._announcing is not None:
            self._announcing.cancel()
        self.raft_handle.forwarder.close()

    @property
    def state_kind(self) -> StateKind:
        return state_kind_of((self._machine or self._open_state_machine()).inner)

    @property
    def has_store(self) -> bool:
        return False

    @property
    def application(self) -> Application | None:
        machine = None if self._machine is None else self._machine.inner
        return _RemoteCalls(self.raft_handle, machine) if isinstance(machine, ServedMachine) else None

    @property
    def _forwarded(self) -> Submit:
        return self._take_forwarded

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

    def _exclusion(self) -> Alarm | None:
        return next((alarm for alarm in self._member.alarms if alarm.code in _EXCLUDING), None)


class _RemoteCalls:
    """The `Application` of a replicated class."""

    def __init__(self, raft: ServiceRaft, machine: ServedMachine) -> None:
        self._raft = raft
        self._machine = machine

    async def command(self, data: bytes, timeout_s: float) -> Reply:
        if self._why_not_yet(data):
            # this node may not have applied the members' reports
            await self._raft.read(lambda _: None, timeout_s=timeout_s)
            if why := self._why_not_yet(data):
                raise ProblemError("not_yet_supported", why)
        result = (await self._raft.client_write(data, timeout_s=timeout_s, forward=True)).result
        if isinstance(result, Expired):
            raise SessionExpired(f"session {result.session}, or this number in it, is no longer known")
        return self._machine.raft_reply(result)

    def _why_not_yet(self, data: bytes) -> str:
        """Return why the members cannot all apply `data`, if so. Raises: Rejected."""
        try:
            self._machine.raft_admit(data, self._raft.metrics().membership.membership.nodes)
        except Rejected:
            raise
        except RaftError as error:
            return str(error)
        return ""

    async def query(self, data: bytes, unless: bytes | None, watch_s: float, timeout_s: float) -> Reply:
        return await self._raft.watch_query(data, unless, watch_s, timeout_s)
