"""The engine's interface for applications: start, write, read, watch, stop.

`writes.py` has the writes, `engine_view.py` the metrics and waits. These modules only pass requests
to the engine and return the answers; the rules are in the core.
Coroutines may be awaited on any event loop; call other methods on the one on which the engine was
started.
Source: openraft `raft/mod.rs`.
"""

from __future__ import annotations

import asyncio
import logging
import random as chance
from collections.abc import Callable, Collection, Iterator, Mapping

import msgspec

from raft_engine.api.backup import SNAPSHOT_WAIT_S, Backup, BackupMaker, ClusterNames
from raft_engine.api.engine_view import EngineView
from raft_engine.api.leader_watch import Progresses
from raft_engine.api.trigger import WAIT_S, Trigger
from raft_engine.api.writes import Writes
from raft_engine.config import Config
from raft_engine.core.engine import Engine
from raft_engine.core.events import BarrierRequested, CopyConfirmed, Excluded, MembershipChangeRequested, RuntimeFlagsChanged
from raft_engine.core.state import Restored
from raft_engine.errors import RaftError, Refused, RolledBack, change_refused, read_refused, refused
from raft_engine.runtime.loop import EngineLike, EngineLoop
from raft_engine.runtime.startup_recovery import membership_at, restore_node
from raft_engine.runtime.tickets import Done
from raft_engine.storage.interface import LogStorage, SnapshotStorage, StateMachine
from raft_engine.transport.interface import Transport
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex, NodeId, PeerId, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import RuntimeFlags
from raft_engine.types.outcomes import (
    NOTHING_EXPECTED,
    BarrierOutcome,
    Expectation,
    ReadOutcome,
    Refusal,
    RefusalCode,
    TriggerOutcome,
)
from raft_engine.types.snapshot import SnapshotMeta

logger = logging.getLogger("raft_engine.runtime.raft")

CONFIRMED_WITHIN_S = 10.0
"""How long a backup waits for the answer of a quorum."""

MakeEngine = Callable[[Config, PeerId, Restored, Callable[[], float]], EngineLike]


class Raft(Writes, EngineView):
    """A running engine, created by `Raft.start` and ended by `shutdown`. The stores passed to it
    stay open.
    """

    def __init__(
        self,
        loop: EngineLoop,
        transport: Transport,
        state_machine: StateMachine,
        snapshots: SnapshotStorage,
        over: asyncio.Event,
        names: Callable[[], ClusterNames] = ClusterNames,
    ) -> None:
        Writes.__init__(self, loop, state_machine)
        EngineView.__init__(self, loop)
        self._snapshots = snapshots
        self._transport = transport
        self._over = over
        self._owned: list[Callable[[], None]] = []
        self._flags = loop.watch.latest.runtime_flags
        """The last requested flags, so that two changes in a row do not undo each other."""
        self._closing = asyncio.create_task(self._close_when_over(), name="raft-close")
        self._backups = BackupMaker(loop.watch.latest.me, snapshots, state_machine, names)
        self.state_machine = state_machine
        self.trigger = Trigger(self._ask)
        self.progress = Progresses(self._watch)

    @classmethod
    async def start(
        cls,
        config: Config,
        me: PeerId,
        *,
        log: LogStorage,
        snapshots: SnapshotStorage,
        state_machine: StateMachine,
        transport: Transport,
        random: Callable[[], float] | None = None,
        make_engine: MakeEngine = Engine,
        excluded: str = "",
        names: Callable[[], ClusterNames] = ClusterNames,
    ) -> Raft:
        """Start an engine with the content of the stores.

        Args:
            excluded: why this node must not take part; empty: it may.
            names: returns the cluster's name and id for backups.
            random: uniform in [0, 1), for election timeouts.

        Raises: Damaged: log, snapshot and state machine do not match. TransportError: it cannot
        listen.
        """
        restored = msgspec.structs.replace(restore_node(log, snapshots, state_machine), excluded=excluded)
        over = asyncio.Event()
        loop = EngineLoop(
            make_engine(config, me, restored, random or chance.Random().random),  # noqa: S311 (spreads timeouts, guards nothing)
            config=config,
            log=log,
            snapshots=snapshots,
            state_machine=state_machine,
            transport=transport,
            last_index=restored.last.index,
            applied=restored.applied,
            membership=membership_at(restored),
            ended=over.set,
        )
        raft = cls(loop, transport, state_machine, snapshots, over, names)
        try:
            await transport.start(loop)
        except BaseException:
            await raft.shutdown("the transport could not start")
            raise
        loop.start()
        return raft

    # -- reads and membership ----------------------------------------------------------------------

    def submit_read(self, lease: bool, wait_ms: float, done: Done) -> Ticket:
        """Request a read index; `done` gets a `ReadOutcome` or a `Refusal`. Raises: Fatal: the
        engine has ended.
        """
        if self._loop.is_over:
            raise self._stopped()
        return self._loop.read(lease, wait_ms, done)

    async def read_index(self, *, lease: bool = False, timeout_s: float = 5) -> LogIndex:
        """Return the applied index once a read of the state machine is linearizable.

        Args:
            lease: rely on the leader's lease (clocks of limited drift) instead of asking a quorum.

        Raises: Refused, Fatal.
        """
        outcome = await self._wait_for(lambda done: self._loop.read(lease, timeout_s * 1000, done), timeout_s, read_refused)
        assert isinstance(outcome, ReadOutcome), outcome
        return outcome.index

    async def barrier(
        self,
        exclude: Collection[int] = (),
        *,
        marker: bytes = b"",
        wait_s: float = WAIT_S,
        expect: Expectation = NOTHING_EXPECTED,
    ) -> BarrierOutcome:
        """Append a no-op and return when enough voters outside `exclude` hold it durably. Leader
        only.

        Args:
            marker: data of the entry, which the state machine receives.

        Raises: Refused, Fatal.
        """
        excluded = _ids(exclude)
        outcome = await self._ask(
            lambda ticket: BarrierRequested(ticket, excluded, wait_s * 1000, marker, expect), wait_s, refused
        )
        assert isinstance(outcome, BarrierOutcome), outcome
        return outcome

    def exclude(self, why: str) -> None:
        """Exclude this node from now on, as it runs on an older copy of its data directory."""
        self._loop.post(Excluded(why))

    async def confirm_copy(self, hard_state: HardState) -> None:
        """Let a node on a copied directory take part with this hard state; return when that is
        durable.

        Raises: Refused, Fatal.
        """
        await self._ask(lambda ticket: CopyConfirmed(ticket, hard_state), WAIT_S, refused)

    async def change_membership(
        self,
        voters: Collection[int] | None = None,
        *,
        retain: bool = False,
        add_learners: Mapping[PeerId, NodeAddress] | None = None,
        remove_learners: Collection[int] = (),
        add_voters: Collection[int] = (),
        remove_voters: Collection[int] = (),
        remove_members: Collection[int] = (),
        set_addresses: Mapping[int, NodeAddress] | None = None,
        blocking: bool = True,
        wait_s: float = WAIT_S,
        expect: Expectation = NOTHING_EXPECTED,
    ) -> TriggerOutcome:
        """Change the members of the cluster in one joint change. Leader only.

        New nodes that become voters at once are added in two changes: first as learners, then, when
        they have caught up, the rest. The second change requires that the membership was not
        changed meanwhile. Without `blocking` such a request is refused, as the nodes have no
        entries yet.

        Args:
            voters: the wanted set, each a member or in `add_learners`; None: the current voters,
                changed by the next two.
            add_voters, remove_voters: relative to the current voters, so that two callers do not
                undo each other's change.
            remove_members: voters or learners.
            set_addresses: new addresses of members.
            retain: removed voters become learners.
            blocking: return when added learners have caught up.

        Raises: ChangeMembershipError, Refused, Fatal.
        """
        if blocking and any(peer.node_id in {*(voters or ()), *add_voters} for peer in add_learners or ()):
            deadline = asyncio.get_running_loop().time() + wait_s
            joined = await self.change_membership(add_learners=add_learners, wait_s=wait_s, expect=expect)
            if not joined.observed:
                return joined
            seen = joined.effective["log_id"]
            assert isinstance(seen, LogId), seen
            add_learners, expect = None, Expectation(membership_log_id=seen)
            wait_s = max(0.0, deadline - asyncio.get_running_loop().time())
        outcome = await self._ask(
            lambda ticket: MembershipChangeRequested(
                ticket,
                wait_s * 1000,
                voters=None if voters is None else _ids(voters),
                retain=retain,
                add_learners=dict(add_learners or {}),
                remove_learners=_ids(remove_learners),
                blocking=blocking,
                add_voters=_ids(add_voters),
                remove_voters=_ids(remove_voters),
                remove_members=_ids(remove_members),
                set_addresses={NodeId(node_id): address for node_id, address in (set_addresses or {}).items()},
                expect=expect,
            ),
            wait_s,
            change_refused,
        )
        assert isinstance(outcome, TriggerOutcome), outcome
        return outcome

    def forget(self, ticket: Ticket) -> None:
        """Drop a ticket: its callback will not be called. A write continues."""
        self._loop.tickets.drop(ticket)

    def withdraw(self, ticket: Ticket) -> bool:
        """Drop a ticket like `forget`. Return whether it belongs to a write that was not appended
        yet: it never will be.
        """
        return self._loop.withdraw(ticket)

    # -- snapshots and timers ---------------------------------------------------------------------

    def get_snapshot(self) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
        """Return the description and the chunks of the newest complete snapshot; None: there is
        none.

        The chunks are read and verified during the iteration. Iterate in a thread, and before a
        newer snapshot replaces this one (StorageError reports it). To store a copy elsewhere use
        `backup`.
        """
        meta = self._snapshots.newest()
        return None if meta is None else (meta, self._snapshots.open(meta))

    async def backup(self, *, stale: bool = False, timeout_s: float | None = None, backup_id: str = "") -> Backup:
        """Return a verified file with every write acknowledged before this call. Iterate over it,
        then close it.

        Any node can make one. It takes as long as a snapshot, and a few seconds more for a large
        state.

        Args:
            stale: return what this node has applied, without asking a quorum.
            backup_id: part of its description.

        Raises: Refused: no quorum, nothing applied yet, the state machine deferred the snapshot, or
        the time was up. Fatal, StorageError.
        """

        if not self._home.is_current:
            return await self._home.run(lambda: self.backup(stale=stale, timeout_s=timeout_s, backup_id=backup_id))

        async def confirm() -> None:
            await self.read_index(timeout_s=CONFIRMED_WITHIN_S)

        try:
            async with asyncio.timeout(timeout_s):
                return await self._backups.make(
                    backup_id=backup_id,
                    confirm=None if stale else confirm,
                    cover=lambda: self.trigger.snapshot(wait_s=SNAPSHOT_WAIT_S),
                )
        except TimeoutError:
            detail = f"there was no complete backup within {timeout_s:g} s"
            raise Refused(Refusal(RefusalCode.TIMED_OUT, detail, hint="allow more time; nothing was changed")) from None

    def set_runtime_flags(self, flags: RuntimeFlags) -> None:
        """Switch timers on or off. Raises: Fatal: the engine has ended."""
        self._check_running()
        self._flags = flags
        if self._home.is_here:
            self._loop.post(RuntimeFlagsChanged(flags))
        else:
            self._home.loop.call_soon_threadsafe(self._loop.post, RuntimeFlagsChanged(flags))

    def enable(
        self,
        *,
        tick: bool | None = None,
        heartbeat: bool | None = None,
        elect: bool | None = None,
        pre_vote: bool | None = None,
    ) -> None:
        """Switch some of the timers; the others stay as they are (openraft `runtime_config`).

        Raises: Fatal: the engine has ended.
        """
        wanted = {"enable_tick": tick, "enable_heartbeat": heartbeat, "enable_elect": elect, "enable_pre_vote": pre_vote}
        change = {name: value for name, value in wanted.items() if value is not None}
        self.set_runtime_flags(msgspec.structs.replace(self._flags, **change))

    @property
    def is_rolled_back(self) -> bool:
        """Whether the engine ended because it runs on an older copy of its disk or memory."""
        return isinstance(self._loop.fatal, RolledBack)

    @property
    def fatal(self) -> str | None:
        """Why the engine ended by itself, if it did."""
        return None if self._loop.fatal is None else str(self._loop.fatal)

    async def wait_over(self) -> None:
        """Return when the engine has ended, for any reason."""
        if not self._home.is_current:
            await self._home.run(self.wait_over)
            return
        await self._over.wait()

    async def wait_closed(self) -> None:
        """Return when the engine was shut down. Raises: Fatal: it ended by itself."""
        await self.wait_over()
        if self._loop.fatal is not None:
            raise self._stopped()

    # -- the end of the engine ---------------------------------------------------------------------

    async def shutdown(self, reason: str = "the engine was shut down") -> None:
        """End the engine: answer every waiting caller, and finish pending writes to the disk."""
        if not self._home.is_current:
            await self._home.run(lambda: self.shutdown(reason))
            return
        self._loop.stop(reason)
        await asyncio.shield(self._closing)

    def fail(self, error: RaftError) -> None:
        """End the engine because its storage failed: answer every waiting caller, and acknowledge
        nothing more.
        """
        self._loop.fail(error)

    def owns(self, close: Callable[[], None]) -> None:
        """Call `close` in a thread when the engine has ended, to release its resources."""
        self._owned.append(close)

    async def _close_when_over(self) -> None:
        await self._over.wait()
        try:
            await self._transport.close()
        except (RaftError, OSError) as error:
            logger.warning("closing the transport: %s", error)
        await asyncio.to_thread(self._backups.close)
        await asyncio.to_thread(self._loop.close)
        for close in self._owned:
            try:
                await asyncio.to_thread(close)
            except (RaftError, OSError) as error:
                logger.warning("closing what the engine used: %s", error)


def _ids(node_ids: Collection[int]) -> frozenset[NodeId]:
    return frozenset(map(NodeId, node_ids))
