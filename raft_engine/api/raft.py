"""The engine's interface for applications: start, write, read, watch, stop.

`writes.py` has the writes, and `engine_view.py` has the metrics and waits. These modules only pass
requests to the engine and return the answers. The rules are in the core. Coroutines may be awaited
on any event loop. Other methods must be called on the loop on which the engine was started. Source:
openraft `raft/mod.rs`.

`Raft` inherits its means to reach the engine from `Requests`. `_loop` is the `EngineLoop`, and `_home` is the
asyncio event loop and the thread on which it runs. `_ask` and `_wait_for` submit a request and await its outcome.
"""

from __future__ import annotations

import asyncio
import logging
import random as chance
import secrets
from collections.abc import Callable, Collection, Iterator, Mapping

import msgspec

from raft_engine.api.arguments import check_addressable, checked, function, number, runtime_flags
from raft_engine.api.backup import SNAPSHOT_WAIT_S, Backup, ClusterNames
from raft_engine.api.backup_stream import BackupStream
from raft_engine.api.engine_view import EngineView, check_in_service
from raft_engine.api.leader_watch import Progresses
from raft_engine.api.running_engine import RunningEngine
from raft_engine.api.trigger import WAIT_S, Trigger
from raft_engine.api.writes import Writes
from raft_engine.config import Config
from raft_engine.core.engine import Engine
from raft_engine.core.events import BarrierRequested, CopyConfirmed, Excluded, MembershipChangeRequested, RuntimeFlagsChanged
from raft_engine.core.state import READ_IDS, Restored
from raft_engine.errors import RaftError, Refused, RolledBack, change_refused, read_refused, refused
from raft_engine.kv.store import KeyValueStore
from raft_engine.runtime.loop import EngineLike, EngineLoop
from raft_engine.runtime.metrics_watch import Watch
from raft_engine.runtime.startup_recovery import membership_at, restore_node
from raft_engine.runtime.tickets import Done
from raft_engine.storage.interface import LogStorage, SnapshotStorage, StateMachine
from raft_engine.storage.snapshot_format import new_snapshot_id
from raft_engine.transport.interface import Transport
from raft_engine.types.damage import Fitness
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex, NodeId, PeerId, Ticket
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import NodeAddress, StoredMembership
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

CONFIRMED_WITHIN_S = 10.0
"""How long a backup waits for the answer of a quorum."""

logger = logging.getLogger("raft_engine.engine")

MakeEngine = Callable[[Config, PeerId, Restored, Callable[[], float]], EngineLike]


class Raft(Writes, EngineView):
    """A running Raft engine, created by `Raft.start` or `open_raft` and stopped by `shutdown`.

    Its coroutines may be awaited on any event loop. Call `submit_…`, `forget`, `withdraw`,
    `exclude` and `fail` only on the loop on which the engine was started. A wrong argument raises
    `TypeError` or `ValueError` in the caller, and the engine goes on.

    Attributes:
        state_machine: The state machine that the engine applies entries to.
        trigger: The `Trigger` that starts elections, snapshots and other actions on request.
        progress: The `Progresses` of the log, to read, await or iterate over.
    """

    def __init__(self, running: RunningEngine, watch: Watch | None = None) -> None:
        """Create the interface of an engine. A handle that outlasts the engine passes its own `watch`."""
        self._use(running)  # calls `Writes.__init__`
        EngineView.__init__(self, running.loop, watch or running.loop.watch)
        self.state_machine = running.state_machine
        # The stores are looked up at each call, because `_use` may replace the engine.
        self.trigger = Trigger(self._ask, lambda: self._running.log, lambda: self._running.snapshots)
        self.progress = Progresses(self._watch)

    def _use(self, running: RunningEngine) -> None:
        """Send all further calls to this engine. The state of `Writes` belongs to one engine, so it is set up anew."""
        Writes.__init__(self, running.loop, running.state_machine)
        self._running = running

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
        known_committed: LogId = BEFORE_LOG,
    ) -> Raft:
        """Start an engine on the given stores and transport.

        The stores remain the caller's: `shutdown` does not close them.

        Args:
            config: The engine's settings.
            me: The id and incarnation of this node.
            log: The store for entries and the vote. Call `initialize` on it to form a new cluster.
            snapshots: The store for snapshots.
            state_machine: The application's state, restored from the newest snapshot if it is
                older.
            transport: The connection to the other nodes. The engine starts and closes it.
            random: A source of numbers in [0, 1) for election timeouts; set it for repeatable
                tests.
            make_engine: A factory for the consensus core, for tests.
            excluded: If not empty, the reason why this node must not participate in the cluster.
            names: A function that returns the cluster's name and id, which backups record.
            known_committed: An entry that an earlier run knew to be committed. The engine stops rather
                than let a leader overwrite it.

        Returns:
            The running engine. There may be no leader yet; see `Wait.leader`.

        Raises:
            Damaged: The log, the snapshot and the state machine do not belong together.
            TransportError: The transport cannot listen on its address.
        """
        stored = restore_node(log, snapshots, state_machine)
        restored = msgspec.structs.replace(
            stored, excluded=excluded, known_committed=known_committed, first_read_id=secrets.randbelow(READ_IDS)
        )
        has_ended = asyncio.Event()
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
            ended=has_ended.set,
        )
        raft = cls(RunningEngine(loop, transport, state_machine, snapshots, has_ended, names, log))
        try:
            await transport.start(loop)
        except BaseException:
            await raft.shutdown("the transport could not start")
            raise
        loop.start()
        return raft

    # -- reads and membership ----------------------------------------------------------------------

    def submit_read(self, lease: bool, wait_ms: float, done: Done) -> Ticket:
        """Begin a linearizable read and report its result to a callback.

        Args:
            lease: Rely on the leader's lease instead of asking a quorum.
            wait_ms: How long to wait for the confirmation.
            done: Called once with a `ReadOutcome` or a `Refusal`.

        Returns:
            A ticket for `forget`.

        Raises:
            Fatal: The engine has stopped.
        """
        if self._loop.is_over:
            raise self._stopped()
        # Arguments that are valid as they are need no conversion. That saves two calls for each read over HTTP.
        if type(lease) is bool and type(wait_ms) is float and wait_ms >= 0.0:
            return self._loop.read(lease, wait_ms, done)
        return self._loop.read(bool(lease), number("wait_ms", wait_ms), done)

    async def read_index(self, *, lease: bool = False, timeout_s: float = 5) -> LogIndex:
        """Wait until a read of the local state machine is linearizable.

        This also works on followers and learners, which ask the leader for its commit index.

        Args:
            lease: Rely on the leader's lease instead of asking a quorum. This saves a round trip,
                but works only on the leader, and assumes that clocks drift by less than 10 %.
            timeout_s: How long to wait.

        Returns:
            An applied index that covers every write acknowledged before the call.

        Raises:
            ForwardToLeader: No leader confirmed the read. Retry, or ask another node.
            Refused: The node is recovering, overloaded or too far behind; `code` says which. A read
                has no effect, so it is safe to retry.
            Fatal: The engine has stopped.
        """
        timeout_s = number("timeout_s", timeout_s)
        outcome = await self._wait_for(
            lambda done: self._loop.read(bool(lease), timeout_s * 1000, done), timeout_s, read_refused
        )
        assert isinstance(outcome, ReadOutcome), outcome
        return outcome.index

    @checked
    async def barrier(
        self,
        exclude: Collection[int] = (),
        *,
        marker: bytes = b"",
        wait_s: float = WAIT_S,
        expect: Expectation = NOTHING_EXPECTED,
    ) -> BarrierOutcome:
        """Append a blank entry and wait until enough voters outside `exclude` have it on disk.

        Afterwards the excluded nodes can lose their logs without any earlier write being lost.

        Args:
            exclude: The ids of the nodes that do not count.
            marker: The data of the entry, which the state machine receives.
            wait_s: How long to wait for the acknowledgements.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The entry's id and the nodes that acknowledged it.

        Raises:
            ForwardToLeader: This node is not the leader; `leader_id` names it, if known.
            NodeNotFound: An excluded node is not a member.
            Refused: Too few voters remain or answer in time; `code` gives the reason.
            Fatal: The engine has stopped.
        """
        excluded = _ids(exclude)
        outcome = await self._ask(
            lambda ticket: BarrierRequested(ticket, excluded, wait_s * 1000, marker, expect), wait_s, refused
        )
        assert isinstance(outcome, BarrierOutcome), outcome
        return outcome

    def exclude(self, why: str) -> None:
        """Stop this node from participating, because it runs on an old copy of its data.

        Args:
            why: The reason, which the node reports to operators.
        """
        self._loop.post(Excluded(str(why)))

    @checked
    async def confirm_copy(self, hard_state: HardState) -> None:
        """Let a node on a copied data directory participate again.

        Args:
            hard_state: The vote to continue with. It is durable when the call returns.

        Raises:
            Refused: The request was not completed; `code` gives the reason.
            Fatal: The engine has stopped.
        """
        await self._ask(lambda ticket: CopyConfirmed(ticket, hard_state), WAIT_S, refused)

    @checked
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
        """Add, remove, promote or demote members, by joint consensus.

        A new node that is to become a voter takes two changes. It is added as a learner, and is
        promoted when it has caught up, provided that the membership has not changed meanwhile. Such
        a request is refused unless `blocking` is set.

        Args:
            voters: The complete new set of voters, each a member or in `add_learners`. None keeps
                the current set.
            retain: Keep removed voters as learners.
            add_learners: The nodes to add, with their addresses.
            remove_learners: The learners to remove.
            add_voters: The nodes to promote. Unlike `voters`, this cannot undo a concurrent change.
            remove_voters: The voters to remove.
            remove_members: The nodes to remove, whether voters or learners.
            set_addresses: New addresses of existing members.
            blocking: Wait until added learners have caught up.
            wait_s: How long to wait for the change.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome. If its `observed` is false, the change was begun and is still in progress.

        Raises:
            ForwardToLeader: This node is not the leader; `leader_id` names it, if known.
            ChangeMembershipError: Another change is in progress, no voter would remain, or a new
                voter is not a learner that has caught up. That change was not made.
            OutcomeUnknown: Leadership was lost meanwhile. Read the membership before you retry.
            Refused: The request was refused for another reason, which `code` gives.
            Fatal: The engine has stopped.
        """
        check_addressable("add_learners", add_learners or (), self._running.transport)

        if blocking and _promotes_new_learner(add_learners or (), voters or (), add_voters):
            # The first change only adds the learners, and waits until they have caught up.
            deadline = asyncio.get_running_loop().time() + wait_s
            joined = await self.change_membership(add_learners=add_learners, wait_s=wait_s, expect=expect)
            if not joined.observed:
                return joined
            joined_at = joined.effective["log_id"]
            assert isinstance(joined_at, LogId), joined_at
            # The second change, below, is the rest of the request in the remaining time. It is refused if another
            # change has come in between.
            add_learners = None
            expect = Expectation(membership_log_id=joined_at)
            wait_s = max(0.0, deadline - asyncio.get_running_loop().time())

        def request(ticket: Ticket) -> MembershipChangeRequested:
            return MembershipChangeRequested(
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
            )

        outcome = await self._ask(request, wait_s, change_refused)
        assert isinstance(outcome, TriggerOutcome), outcome
        return outcome

    async def _raise_level(self, level: int, wait_s: float, expect: Expectation) -> TriggerOutcome:
        """Append a membership with this level. The caller must have checked that every member reads that level."""
        outcome = await self._ask(
            lambda ticket: MembershipChangeRequested(ticket, wait_s * 1000, expect=expect, level=level),
            wait_s,
            change_refused,
        )
        assert isinstance(outcome, TriggerOutcome), outcome
        return outcome

    def forget(self, ticket: Ticket) -> None:
        """Cancel the callback of the request with this `ticket`. A write still continues."""
        self._loop.tickets.drop(ticket)

    def withdraw(self, ticket: Ticket) -> bool:
        """Cancel the callback of the request with this `ticket`, and the write if possible.

        Returns:
            True if the request is a write that had not been appended yet. It will never be
                appended.
        """
        return self._loop.withdraw(ticket)

    # -- snapshots, backups, timers and waits -----------------------------------------------------

    def get_snapshot(self) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
        """Return the description and the chunks of the newest snapshot, or None if there is none.

        The chunks are read and verified during iteration, so iterate in a thread. The iterator
        raises `StorageError` if a newer snapshot replaces this one. To keep a copy, use `backup`.

        If the newest snapshot is a checkpoint (a point) of a `DurableStateMachine`, the result is a
        snapshot of the current state, which covers the checkpoint. Its `size_bytes` is an estimate.
        """
        meta = self._running.snapshots.newest()
        if meta is None:
            return None
        if not meta.is_point:
            return meta, self._running.snapshots.open(meta)
        applied, membership, chunks = self._loop.apply_worker.view()
        snapshot_id = new_snapshot_id(applied, secrets.randbits(32))
        return SnapshotMeta(applied, membership, snapshot_id, meta.size_bytes), chunks

    @checked
    async def backup(self, *, stale: bool = False, timeout_s: float | None = None, backup_id: str = "") -> Backup:
        """Create a verified backup with every write that was acknowledged before the call.

        Any node can create a backup. It takes as long as a snapshot, plus the time to verify that
        snapshot.

        Args:
            stale: Back up what this node has applied, without asking a quorum.
            timeout_s: How long to wait; None waits without limit.
            backup_id: An id to record in the backup's description.

        Returns:
            The backup. Iterate over it for the bytes of the file, then close it.

        Raises:
            Refused: There is no quorum, nothing is applied yet, the state machine deferred its
                snapshot, or the time ran out. It is safe to retry.
            StorageError: The snapshot cannot be read, or is corrupt.
            Fatal: The engine has stopped.
        """
        if not self._home.is_current:
            return await self._home.run(lambda: self.backup(stale=stale, timeout_s=timeout_s, backup_id=backup_id))

        self._check_trusted()

        time_limit = asyncio.timeout(timeout_s)
        try:
            async with time_limit:
                return await self._running.backups.make(
                    backup_id=backup_id,
                    confirm=None
                    if stale
                    else lambda: Raft.read_index(self, timeout_s=CONFIRMED_WITHIN_S),  # also in a split
                    cover=lambda: self.trigger.snapshot(wait_s=SNAPSHOT_WAIT_S),
                )
        except TimeoutError:
            if not time_limit.expired():  # the error comes from a store
                raise
            detail = f"the backup was not finished within {timeout_s:g} s"
            raise Refused(Refusal(RefusalCode.TIMED_OUT, detail, hint="allow more time; nothing was changed")) from None

    async def _stream_backup(
        self, store: KeyValueStore, *, stale: bool, backup_id: str, skip_damaged: bool = False
    ) -> BackupStream:
        """Create a backup for the HTTP API, in one pass over `store`, which is this engine's state machine.

        As in `backup`, a quorum first confirms that this node is up to date. Both `stale` and `skip_damaged`
        leave that out.
        """

        async def membership_after(log_id: LogId) -> StoredMembership:
            metrics = await self.wait(SNAPSHOT_WAIT_S).applied_index_at_least(log_id.index)
            return metrics.committed_membership

        self._check_trusted()
        needs_quorum = not stale and not skip_damaged
        confirm = (lambda: self.read_index(timeout_s=CONFIRMED_WITHIN_S)) if needs_quorum else None
        return await self._running.backups.stream(
            store, backup_id=backup_id, confirm=confirm, membership_after=membership_after, skip_damaged=skip_damaged
        )

    def _check_trusted(self) -> None:
        """Refuse every backup, even a stale one, if the state may be wrong although its checksums match."""
        if self._loop.damage is not None and self._loop.damage.fitness is Fitness.UNTRUSTED:
            check_in_service(self.metrics())  # raises, because an untrusted node is out of service

    def set_runtime_flags(self, flags: RuntimeFlags) -> None:
        """Replace all timer switches with `flags`, until the engine restarts.

        Raises:
            Fatal: The engine has stopped.
        """
        self._check_running()
        flags = runtime_flags("flags", flags)
        self._running.flags = flags
        self._home.tell(self._loop.post, RuntimeFlagsChanged(flags))

    def enable(
        self,
        *,
        tick: bool | None = None,
        heartbeat: bool | None = None,
        elect: bool | None = None,
        pre_vote: bool | None = None,
    ) -> None:
        """Switch timers on or off until the engine restarts. None leaves a switch as it is.

        Args:
            tick: All timers of elections and heartbeats.
            heartbeat: The leader's periodic heartbeats.
            elect: Elections after an election timeout.
            pre_vote: The pre-vote before such an election.

        Raises:
            Fatal: The engine has stopped.
        """
        wanted = {"enable_tick": tick, "enable_heartbeat": heartbeat, "enable_elect": elect, "enable_pre_vote": pre_vote}
        change = {name: value for name, value in wanted.items() if value is not None}
        self.set_runtime_flags(msgspec.structs.replace(self._running.flags, **change))

    @property
    def is_rolled_back(self) -> bool:
        """Whether the engine stopped because it runs on an older copy of its disk or memory."""
        return isinstance(self._loop.fatal, RolledBack)

    @property
    def fatal(self) -> str | None:
        """The error that stopped the engine, or None if it runs or was shut down."""
        return None if self._loop.fatal is None else str(self._loop.fatal)

    async def wait_over(self) -> None:
        """Wait until the engine has stopped, for any reason."""
        if not self._home.is_current:
            await self._home.run(self.wait_over)
            return
        await self._running.over.wait()

    async def wait_closed(self) -> None:
        """Wait until the engine is shut down.

        Raises:
            Fatal: The engine stopped because of an error instead.
        """
        await self.wait_over()
        if self._loop.fatal is not None:
            raise self._stopped()

    # -- the end of the engine ---------------------------------------------------------------------

    async def shutdown(self, reason: str = "the engine was shut down") -> None:
        """Stop the engine, answer every waiting caller and finish pending disk writes.

        Args:
            reason: The message that waiting callers receive.
        """
        if not self._home.is_current:
            await self._home.run(lambda: self.shutdown(reason))
            return
        self._loop.stop(str(reason))
        await asyncio.shield(self._running.closing)

    def fail(self, error: RaftError) -> None:
        """Stop the engine because of a storage `error`. The engine acknowledges nothing more."""
        self._home.tell(self._loop.fail, error)

    def owns(self, close: Callable[[], None]) -> None:
        """Register `close` to be called in a thread when the engine has stopped."""
        self._running.owned.append(function("close", close))

    def record_with(self, record: Callable[[str, dict[str, object]], None] | None) -> None:
        """Call `record` with the name and details of each election and each membership change.

        `record` runs on the engine's loop, and must not block. Its exceptions are logged. None ends the calls.
        """
        if record is None:
            self._loop.record_with(lambda _event, _facts: None)
            return
        checked_record = function("record", record)

        def guarded(event: str, facts: dict[str, object]) -> None:
            try:
                checked_record(event, facts)
            except Exception:
                logger.exception("the function passed to record_with failed on %s", event)

        self._loop.record_with(guarded)


def _promotes_new_learner(new_learners: Collection[PeerId], voters: Collection[int], add_voters: Collection[int]) -> bool:
    """Return whether one request both adds a node as a learner and names it as a voter."""
    named_voters = {*voters, *add_voters}
    return any(peer.node_id in named_voters for peer in new_learners)


def _ids(node_ids: Collection[int]) -> frozenset[NodeId]:
    return frozenset(map(NodeId, node_ids))
