"""An application's class as the state machine of a node, for `open_raft` and `raft-engine serve`."""

from __future__ import annotations

import asyncio
import functools
import logging
import time
from collections.abc import Callable
from typing import Any, Final, cast

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.api.raft import Raft
from raft_engine.common.system.tasks import Tasks
from raft_engine.errors import Overloaded, RaftError, Rejected
from raft_engine.kv.store import KeyValueStore
from raft_engine.runtime.cross_thread import Home
from raft_engine.server.node import Host
from raft_engine.server.node_exposure import anyone_alarm
from raft_engine.service.addresses import differing_addresses
from raft_engine.service.forwarder import Forwarder
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.last_snapshot import plan_last_snapshot
from raft_engine.service.local_results import LocalResults
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.program import machine_kind, program_of, version_of
from raft_engine.service.query_watch import QueryWatch
from raft_engine.service.settings import USE_TOKENS
from raft_engine.service.state_machine import InThread, MachineMaker, MachineSource, ServedMachine, ServiceMachine, is_object
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.store_access.window_keeper import WindowKeeper
from raft_engine.types.deploys import Needs, SetAside
from raft_engine.types.hints import Hint, run
from raft_engine.types.metrics import Alarm
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome
lazy from raft_engine.management.app import ManagementApp
lazy from raft_engine.management.mounted import NO_TOKENS, NO_TOKENS_HINT, MountedApp

logger = logging.getLogger("raft_engine.node")

AHEAD_S_MAX: Final = 60
"""How far the time of a replicated class may be ahead of this node's clock without an alarm."""
_EXCLUDING: Final = frozenset({"not_admitted", "not_added", "data_elsewhere"})
"""The alarms of a node that stays outside every cluster until an operator acts."""
_HINTS: Final = {
    "superseded": Hint(
        "its data is kept",
        "to bring this machine into that cluster, stop the node, move its directory away, start it with an empty one",
        run("then", "raftctl member add ID=RAFT,URL --voter"),
    ),
    "tls_not_required": 'pass "mode": "require" in tls= on every node, and restart the nodes one at a time',
    "expired_accepted": "renew the expired certificates, remove accept_expired from tls=, and restart the node",
}
"""The hints that replace the usual hints of these alarms in an application. The usual hints refer to
node.toml, which an application lacks, or to SIGHUP, which would end it.
"""


def _with_application_hint(alarm: Alarm) -> Alarm:
    return Alarm(alarm.code, alarm.detail, _HINTS[alarm.code], alarm.node) if alarm.code in _HINTS else alarm


class ApplicationHost(Host):
    """Runs an application's state machine, and gives the application a handle that outlasts each engine.

    Except for `handle` and `exclusion`, the public methods and attributes are those of `Host`, which documents them.
    """

    has_store = False

    def __init__(self, state_machine: MachineSource, *, allows_anyone: bool = False) -> None:
        """Create the host.

        Args:
            state_machine: The state machine, or a class or function that creates it.
            allows_anyone: Whether a mounted endpoint without tokens serves every client, instead of none.
        """
        self.forwarded = self._take_forwarded
        self.is_renewed = not is_object(state_machine)  # a class or function makes a new object for each engine
        self._source = state_machine
        self._allows_anyone = allows_anyone
        self._home = Home()
        self._results = LocalResults()
        self._machine: ServiceMachine | None = None
        """The state machine of the latest engine. It wraps the application's own object, which is its `inner`."""
        self._handle: ServiceRaft | None = None
        self._announcing: asyncio.Task[None] | None = None
        """The task in which a replicated class (`ServedMachine`) writes its version to the log after each start."""
        self._app: ManagementApp | None = None
        self._tasks = Tasks()

    @property
    def handle(self) -> ServiceRaft:
        """The application's handle, which exists from the first start of the engine."""
        assert self._handle is not None, "no engine has started"
        return self._handle

    @property
    def machine_name(self) -> str:
        return "" if self._machine is None else program_of(self._machine.inner)

    @property
    def version(self) -> str:
        return "" if self._machine is None else version_of(self._machine.inner)

    @functools.cached_property
    def _maker(self) -> MachineMaker:
        directory = self.node.data_dir.state_machine_path
        return MachineMaker(self._source, directory, self._results, waits_for_space=self.node.stays_on_full_disk)

    @property
    def state_kind(self) -> StateKind:
        machine = self._machine or self._maker.make()  # there is none before the first engine
        return state_kind_of(machine.inner)

    def _take_forwarded(self, data: bytes, done: Callable[[WriteOutcome | Refusal], None]) -> None:
        """Write data that another node has forwarded."""
        raft = self.node.raft
        machine = None if self._machine is None else self._machine.inner
        try:
            if raft is None:
                done(Refusal(RefusalCode.NO_LEADER, "the engine is stopped"))
                return
            if isinstance(machine, ServedMachine):
                data = machine._raft_forwarded(data)  # noqa: SLF001 (a subclass may have any public name)
            raft.submit_forwarded(data, done)
        except Rejected as error:
            done(Refusal(RefusalCode.TARGET_REFUSED, str(error)))
        except Overloaded as error:
            done(error.refusal)
        except RaftError as error:
            done(Refusal(RefusalCode.NO_LEADER, str(error)))

    def open_state_machine(self) -> ServiceMachine:
        self._machine = self._maker.make()
        self.node.member.kind.admit(machine_kind(self._machine.inner))
        self.node.store = self._machine.keys
        # This call fills caches. Reading the class and its source later would delay a running engine.
        program_of(self._machine.inner)
        return self._machine

    def engine_started(self, raft: Raft) -> None:
        assert self._machine is not None, "an engine has a state machine"
        if self._handle is None:
            self._handle = self._new_handle(raft)
        handle = self._handle
        handle.look = self._machine.look
        handle.follow(raft, self._machine.inner)
        if self._announcing is not None:
            self._announcing.cancel()
        if isinstance(self._machine.inner, ServedMachine):
            self.application = self._machine.inner.raft_application(handle)
            self._announcing = asyncio.create_task(self._machine.inner.announce(handle), name="raft-announce")
        if isinstance(self._machine.inner, KeyValueStore):
            window = WindowKeeper(raft, self._machine.inner)
            self._tasks.start(window.run(), "raft-key-window")
            raft._admit = handle._admit = window.require_room  # noqa: SLF001 (not for applications)

    def _running_class(self) -> ServedMachine | None:
        """Return the state machine if it is a replicated class, and its engine runs."""
        machine = None if self._machine is None else self._machine.inner
        return machine if isinstance(machine, ServedMachine) and self.node.raft is not None else None

    async def check_start(self) -> None:
        if (machine := self._running_class()) is not None:
            await machine._raft_check_removal(self.handle)  # noqa: SLF001 (a subclass may have any public name)

    async def needs(self) -> Needs | None:
        if (machine := self._running_class()) is None:
            return None
        members = outline_of(self.handle).membership.membership.nodes
        needs = await self.handle.look(InThread(lambda _: machine._raft_needs(members)))  # noqa: SLF001 (a subclass may have any public name)
        return msgspec.structs.replace(needs, program=self.machine_name)

    def set_aside(self) -> SetAside | None:
        if (machine := self._running_class()) is None:
            return None
        members = outline_of(self.handle).membership.membership.nodes
        return machine._raft_set_aside(members)  # noqa: SLF001 (a subclass may have any public name)

    def _new_handle(self, first_engine: Raft) -> ServiceRaft:
        """Create the handle. Its parts get callbacks, because they outlast the present engine and state machine."""
        node = self.node
        handle = ServiceRaft(first_engine, self._end_node, self._management_app, node.member.final_failure, self.exclusion)

        def current_machine() -> ServiceMachine:
            return cast("ServiceMachine", self._machine)

        handle.queries = QueryWatch(handle, current_machine, self._results, is_timed=True)  # for locks and queues
        handle.value_queries = QueryWatch(handle, current_machine, self._results, is_timed=False)  # for `watch`
        handle.ask_member = node.member.ask_status
        handle._finish_upgrade = node.member.finish_upgrade  # noqa: SLF001 (not for applications)
        handle.forwarder = Forwarder(
            handle,
            lambda: (node.cluster, node.cluster_id),
            self._results,
            node.tls,
            node.member.addresses,
            is_closed=lambda: handle.is_closed,
            no_leader=handle.no_leader,
            is_being_admitted=lambda: node.member.forming.first.is_being_admitted(node.config.bootstrap or {}),
            read_refusal=lambda: node.read_refusal,
        )
        return handle

    async def _end_node(self) -> None:
        """Carry out the handle's `shutdown`."""
        await self.node.close()

    def _management_app(self) -> Any:
        if self._app is None:
            self._app = ManagementApp(self.node)
            for alarm in self._mount_alarms():
                logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
            if not (self._allows_anyone or self.node.security.tokens):
                logger.warning("%s (hint: %s)", NO_TOKENS, NO_TOKENS_HINT)
        return MountedApp(self._app, self._home, allows_anyone=self._allows_anyone)

    def _mount_alarms(self) -> list[Alarm]:
        """Return the alarm about a mounted endpoint that admits every client."""
        if self._app is None or not self._allows_anyone or self.node.security.tokens:
            return []
        return [anyone_alarm("the mounted endpoint", USE_TOKENS)]

    def exclusion(self) -> Alarm | None:
        """Return why the cluster runs without this node, if it does."""
        return next((alarm for alarm in self.node.member.alarms if alarm.code in _EXCLUDING), None)

    def alarms(self, of_node: tuple[Alarm, ...]) -> tuple[Alarm, ...]:
        alarms = [_with_application_hint(alarm) for alarm in of_node]
        if self._handle is not None:
            alarms += differing_addresses(self._handle.metrics(), self.node.config.bootstrap or {})
        return (*alarms, *self._mount_alarms(), *self._time_alarms())

    def _time_alarms(self) -> list[Alarm]:
        if not self.application or self._ahead_s() <= AHEAD_S_MAX:
            return []
        detail = f"now_ms of the replicated class is more than {AHEAD_S_MAX} s ahead of this node's clock"
        hint = "correct the members' clocks; if the alarm stays, call raft_engine.reset_time(app) from any client"
        return [Alarm("time_ahead", detail, hint, self.node.node_id)]

    def _ahead_s(self) -> float:
        """Return how far the time of the replicated class is ahead of this node's clock."""
        return getattr(self.handle.state_machine, "now_ms", 0) / 1000 - time.time()

    async def prepare_stop(self) -> None:
        if self.node.raft is not None and self._machine is not None:
            await plan_last_snapshot(self.node.raft, self._machine)

    def begin_closing(self) -> None:
        if self._announcing is not None:
            self._announcing.cancel()
        if self._handle is not None:
            # Make forwarded reads fail at once. Otherwise they would wait for another engine, because the handle is
            # marked as closed only later.
            self._handle.forwarder.is_closed = lambda: True
            self._handle.forwarder.close()

    async def close(self) -> None:
        if self._app is not None:
            await self._app.close()
