"""One member of a cluster on one data directory: bootstrap, and starting, stopping and wiping the
engine.

The engine is restarted when the cluster is formed (the log then has its first entry), after a wipe,
at an operator's request, and after a transient failure of the disk (`may_pass`). The directory stays
locked meanwhile. The engine of a blank member is passive: it answers bootstrap requests, and follows a
leader that adds the member.

A member is blank until it takes part in a bootstrap or gets a log from a leader. It is fenced if its directory is an
outdated copy or its cluster was replaced.

A boot may run several engines in turn. What follows a failed start of an engine depends on the error:

    a failure of the disk that may pass   another start after a pause (`_plan_retry`)
    damage that a rebuild repairs         no retry: the member has the alarm `cannot_start`, and *waits for a rebuild*
    any other error                       no retry: the failure is *final*

Who acts on the error depends on the kind of start:

- The first start (`start_or_stay`) follows the table, and raises a final failure.
- A start in the background (`_replace_engine`) follows the table, and reports a final failure through `on_failure`.
- A requested start (`start_raft`) raises every error to its caller, and plans no retry.

While a full disk keeps the engine stopped, an operator may purge the log (`purge_full_disk`). The purge starts
the engine unless the failure is final, as that of an application's state machine may be (`StateMachineFullError`).

Source: docs/internals/design.md; docs/rejoin.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field

import msgspec

from raft_engine.api.backup import ClusterNames
from raft_engine.api.raft import Raft
from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.tasks import Tasks
from raft_engine.common.system.threads import in_thread
from raft_engine.config import Config
from raft_engine.core.quorum import has_quorum
from raft_engine.errors import Damaged, RaftError, StorageFailed, WouldLose
from raft_engine.lifecycle import bootstrap
from raft_engine.lifecycle.admission import admits
from raft_engine.lifecycle.bootstrap import BootstrapResponder
from raft_engine.lifecycle.copied_directory import CopiedDirectory
from raft_engine.lifecycle.first_members import LATER_S, FirstMembers
from raft_engine.lifecycle.full_disk import FullDisk, measure
from raft_engine.lifecycle.kind_guard import KindGuard
from raft_engine.lifecycle.known_starts import KnownStarts
from raft_engine.lifecycle.last_contact import note_contacts
from raft_engine.lifecycle.lost_snapshot import replace_lost_snapshots
from raft_engine.lifecycle.moved_members import commit_new_addresses
from raft_engine.lifecycle.replaced_clusters import ReplacedClusters
from raft_engine.lifecycle.retries import Pauses, is_disk_full, may_pass
from raft_engine.lifecycle.stopped_status import StoppedStatus
from raft_engine.runtime.fatal_error import failure_alarm
from raft_engine.storage.directory.address_file import read_moved, write_moved
from raft_engine.storage.directory.closed_log import purge_closed_log
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.new_cluster import join_cluster
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity, bootstrap_state, new_incarnation
from raft_engine.storage.interface import StateMachine
from raft_engine.storage.recovery_hints import for_stopped_engine, name_node, with_hint
from raft_engine.transport.bootstrap import bootstrap_call
from raft_engine.transport.codec import WIRE_VERSION
from raft_engine.transport.copy_stream import CopySource
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.dual_stack import DualStack
from raft_engine.transport.forwarding import Submit
from raft_engine.transport.handshake import StatusHello
from raft_engine.transport.member_status import StatusSource, member_status
from raft_engine.transport.tcp import TcpTransport
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply, BootstrapRequest, BootstrapState
from raft_engine.types.hard_state import Recovery
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import NodeAddress, StoredMembership
from raft_engine.types.metrics import Alarm, RaftMetrics, ServerState

logger = logging.getLogger("raft_engine.node")

ASK_TIMEOUT_S = 2.0
DIRECTORY_LOOK_S = 1.0
"""The pause between two checks of the data directory. It limits how long a node acknowledges writes
after its directory is gone.
"""
INTRODUCTION_S = 1.0
"""How long a start waits for a member that neither accepts nor refuses the connection."""
HAND_OVER_PAUSE_MIN_S = 0.002
HAND_OVER_PAUSE_MAX_S = 0.25
"""The pause between two checks of a handover doubles, so that a refusing voter is not asked too often."""
REPLY_FLUSH_S = 0.05
"""Time for the answer to "start" to leave over the transport, which is closed for the restart."""


@dataclass(eq=False, repr=False)
class Member:
    """Runs the engines of one node, one after the other, on an open `DataDir` that it owns.

    Call `start_raft` first and `close` at the end.

    Attributes:
        on_failure: Called when the engine has failed and the next start is possible.
        make_state_machine: Called each time the engine starts.
        makes_in_thread: Whether that call is made in a thread, because it may take long.
        forwarded: Carries out writes that other nodes forward. With None, such writes are refused.
        started: Called with each engine that has started.
        status: Returns the status of this node for other members. With None, requests for the
            status are refused.
        copies: Sends an early copy to a member that will be rebuilt. With None, such requests are refused.
        release_state_machine: Called in a thread when an engine has ended or could not start.
        check_closed_state: Called in a thread before a purge without an engine, which its error prevents.
    """

    data_dir: DataDir
    config: Config
    _: KW_ONLY
    listen_raft: str
    address: NodeAddress
    make_state_machine: Callable[[], StateMachine]
    makes_in_thread: bool = False
    release_state_machine: Callable[[], None] = lambda: None
    check_closed_state: Callable[[], None] = lambda: None
    on_failure: Callable[[], None] = lambda: None
    started: Callable[[Raft], None] = lambda _raft: None
    forwarded: Submit | None = None
    tls: NodeTls = field(default_factory=NodeTls)
    status: StatusSource | None = None
    copies: CopySource | None = None
    dual_stack: DualStack = field(default_factory=DualStack)

    def __post_init__(self) -> None:
        # The engine.
        self.raft: Raft | None = None
        self.last_metrics: RaftMetrics | None = None
        """The last metrics of a stopped engine."""
        self.engine_starts = 0
        """The number of engine starts in this process. With the boot counter it identifies a run of the engine."""
        self._lock = asyncio.Lock()
        """Held while the engine is started or stopped, and while its data is moved."""
        self._tasks = Tasks()
        self.start_task = self._tasks.start
        """Starts work that `close` waits for."""
        self._is_closing = False

        # Failures and retries.
        self._error: Exception | None = None
        """The value of `error` while no engine runs."""
        self._retry: asyncio.Task[None] | None = None
        """The next start of a failed engine. An operator's stop or wipe calls it off."""
        self.pauses = Pauses()
        self._full_disk: FullDisk | None = None
        """The value of `full_disk` while no engine runs. It ends with the retries."""
        self._rebuild_alarm: Alarm | None = None
        """The alarm about the damage that made the last start fail, until the files are replaced."""

        # Connections to peers.
        self.kind = KindGuard(self.data_dir)
        self._moved: dict[NodeId, str] = {}
        """Raft addresses that override the configuration; shared with the transport."""
        self._connected_peers: Callable[[], set[PeerId]] = set
        """Returns the peers that the engine is connected to: an empty set before the first start."""
        self._stopped_status = StoppedStatus(self._new_status_transport)
        """Listens at the raft address while no engine runs, and reports this node's status to other members."""

        # Forming or joining a cluster.
        self._data_elsewhere = ""
        """A sentence that says where the data of this empty node seems to be, or ""."""
        self._cluster_ids: dict[NodeId, str] = {}
        """The cluster ids reported by peers while this node had none."""
        self._responder = BootstrapResponder(
            lambda: self.data_dir.identity, self.data_dir.save_identity, self._on_start_request
        )
        self._forming_restart: asyncio.Task[None] | None = None
        """The restart of the engine that follows the forming of the cluster."""
        self.first = FirstMembers(
            data_dir=self.data_dir,
            address=lambda: self.address,
            ask=self._ask,
            answer=self._responder.answer,
            init=self.init,
            restarted=self._wait_for_forming_restart,
            run=self._tasks.start,
        )
        """Forms the cluster from its configured initial members."""

        # Fencing. Peers compare boots to find an older copy of this node's directory (`_fence`), and
        # they report if a new cluster has replaced this one (`_supersede`).
        self._is_boot_named = False
        """Whether this start of the process (its boot) has stored the random name by which peers know it."""
        self._starts = KnownStarts(self.data_dir, self._tasks.start)
        self._boots = self._starts.boots
        self._copy = CopiedDirectory(self.data_dir, self._boots, self._ask)
        self._boots.on_refused = lambda _peer, why: self._fence(why)
        self._replaced = ReplacedClusters(self.data_dir, self._tasks.start, self._supersede)

    @property
    def identity(self) -> Identity:
        return self.data_dir.identity

    @property
    def me(self) -> PeerId:
        return PeerId(self.identity.node_id, self.identity.incarnation)

    @property
    def bootstrap_state(self) -> BootstrapState:
        return bootstrap_state(self.identity)

    @property
    def error(self) -> Exception | None:
        """Why the engine failed, or could not start again."""
        raft = self.raft
        return self._error if raft is None else raft._loop.fatal  # noqa: SLF001 (not for applications)

    @property
    def full_disk(self) -> FullDisk | None:
        """The state of the files if only a full disk keeps the engine from running, and otherwise None."""
        if self.final_failure() and not is_disk_full(self.error):
            return None
        if self.raft is not None:  # a failed engine takes a moment to end
            return FullDisk() if is_disk_full(self.error) else None
        return self._full_disk

    @property
    def is_over_quota(self) -> bool:
        """Whether a quota keeps the engine from running. The file system's free space is then of no use to the node."""
        return isinstance(self.error, StorageFailed) and self.error.error_name == "EDQUOT"

    def final_failure(self) -> str | None:
        """Return why the engine failed, unless the cause may pass."""
        error = self.error
        if error is None or may_pass(error):
            return None
        return str(error) or type(error).__name__

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        own_alarms = []
        if bootstrap.waits_to_join(self.identity):
            own_alarms.append(self._not_added())
        elif self.first.alarm is not None and self.bootstrap_state is not BootstrapState.STARTED:
            own_alarms.append(self.first.alarm)
        if self._rebuild_alarm is not None:
            own_alarms.append(self._rebuild_alarm)
        return (*own_alarms, *self._replaced.alarms(), *self._copy.alarms())

    @property
    def directory_alarms(self) -> tuple[Alarm, ...]:
        """The alarm of an empty node whose data seems to be elsewhere.

        It keeps raftctl from admitting the node, but does not by itself exclude the node or fail `open_raft`.
        """
        if any(alarm.code == "data_elsewhere" for alarm in self.alarms):
            return ()  # `FirstMembers` has raised the same alarm, as `self.first.alarm`
        if not self._data_elsewhere:
            return ()
        if self.bootstrap_state is not BootstrapState.BLANK:
            return ()  # the node is not empty any more
        return (Alarm("data_elsewhere", self._data_elsewhere, bootstrap.ELSEWHERE_HINT, self.me.node_id),)

    def _not_added(self) -> Alarm:
        detail = f"this node is empty, and waits to be added to cluster {self.identity.cluster_id}"
        address = f"{self.me.node_id}={self.address.raft},{self.address.management}"
        hint = Hint(run("on a node of that cluster", "raftctl member add", address, "--voter"))
        return Alarm("not_added", detail, hint, self.me.node_id)

    # -- the engine --------------------------------------------------------------------------------

    def use(self, config: Config, listen_raft: str, address: NodeAddress) -> None:
        """Use other settings from the next start of the engine."""
        self.config = config
        self.listen_raft = listen_raft
        self.address = address

    async def start_raft(self) -> None:
        """Start the engine unless it runs.

        Raises:
            RaftError: The directory or the address cannot be used.
        """
        async with self._lock:
            await self._start()

    async def start_or_stay(self, *, on_damage: bool = True) -> None:
        """Start the first engine. If that fails but can be put right, keep running without an engine.

        The node keeps running if the failure of the disk may pass, and then tries again later.

        Args:
            on_damage: Whether the node also keeps running if its files are damaged, so that an
                operator can rebuild it.

        Raises:
            RaftError: The node has lost its vote, or the start has failed for another reason.
        """
        try:
            await self.start_raft()
        except RaftError as error:
            if may_pass(error):
                await self.stay_stopped()
                await self._note_if_disk_full(error)
                self._report_failure(error)
                self._plan_retry()
            elif on_damage and (damage := self._as_rebuildable_damage(error)) is not None:
                self._set_rebuild_alarm(damage)
                await self.stay_stopped()
                self._report_damage(damage)
            else:
                raise

    async def stay_stopped(self) -> None:
        """Read the metrics of a member from its hard state, instead of starting its engine.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        await in_thread(self.data_dir.check_vote)
        stored = await in_thread(self.data_dir.stored_hard_state)
        self.last_metrics = RaftMetrics(
            self.me, ServerState.SHUTDOWN, stored.vote.term, stored.vote, recovery=stored.recovery
        )
        await self._stopped_status.open()

    async def hand_over(self) -> None:
        """If this node leads, try for one election timeout to make another voter the leader.

        The attempt ends as soon as too few voters are left for an election, as when all nodes stop together.
        """
        raft = self.raft
        if raft is None or not raft.is_leader:
            return
        pause_s = HAND_OVER_PAUSE_MIN_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(raft.config.election_timeout_max_ms / 1000):
                while raft.current_leader in {None, self.me.node_id} and self._can_elect_successor(raft):
                    with contextlib.suppress(RaftError):  # a transfer is under way, or no voter is ready yet
                        await raft.trigger.transfer_leader(wait_s=0)
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, HAND_OVER_PAUSE_MAX_S)

    def _can_elect_successor(self, raft: Raft) -> bool:
        """Return whether another voter is connected, and the connected voters form a quorum with this node."""
        membership = raft.metrics().membership.membership
        connected_voters = self._connected_peers() & membership.voters()
        return bool(connected_voters) and has_quorum(membership.configs, connected_voters | {self.me})

    async def stop_raft(self) -> None:
        """Stop the engine, if it runs, and answer every waiting caller."""
        async with self._lock:
            self._end_retries()
            if self.raft is not None:
                await self._stop("the engine was stopped")
                await self._stopped_status.open()

    async def purge_full_disk(self, upto: int) -> int | None:
        """Purge whole segments up to an index, try to start the engine at once, and return the bytes freed.

        Unless a full disk keeps the engine stopped, do nothing and return None. The call must not be cancelled,
        because a start could then meet the thread that deletes the files.

        Raises:
            StorageError: The data is damaged, and nothing was deleted.
            StorageFailed: The disk failed.
        """
        if self.raft is not None:
            await self._stop_if_failed(self.raft)
        async with self._lock:
            if self.raft is not None or self.full_disk is None:
                return None
            try:
                await in_thread(self.data_dir.check_in_place)
                await in_thread(self.data_dir.check_vote)
                await in_thread(self.check_closed_state)
                freed = await in_thread(purge_closed_log, self.data_dir.path, upto, Files())
            except StorageFailed as error:
                if not may_pass(error):
                    self._end_retries()
                    self._handle_failed_restart(error)
                raise
            if self.final_failure():
                await self._note_if_disk_full(self._error)
            else:
                self._cancel_retry()
                await self._start_unattended()
            return freed

    async def _note_if_disk_full(self, error: Exception | None) -> None:
        """Set `full_disk` after the engine or its start has failed with this error."""
        if self.raft is not None or self.last_metrics is None or not is_disk_full(error):
            self._full_disk = None
            return
        self._full_disk = self._full_disk or FullDisk()
        self._full_disk = await in_thread(measure, self.data_dir.path)
        self.last_metrics = self._full_disk.correct(self.last_metrics)

    async def wipe(self, recover_until: LogId, reason: str) -> str:
        """Move log, snapshots and state machine to a directory and return its name. The vote is
        kept.

        Args:
            recover_until: The barrier. The node is recovering until its new log reaches that entry.

        Raises:
            WouldLose: The barrier is older than the stop of the engine.
            StorageFailed: The disk failed.
        """
        async with self._lock:
            await self._keep_stopped()
            await in_thread(self.data_dir.check_barrier, recover_until)
            retired_to = await in_thread(self.data_dir.wipe, recover_until, reason)
            self._rebuild_alarm = None
        if self.last_metrics is not None:
            self.last_metrics = msgspec.structs.replace(
                self.last_metrics,
                recovery=await self._stored_recovery(),
                last_log=BEFORE_LOG,
                committed=BEFORE_LOG,
                applied=BEFORE_LOG,
                snapshot=BEFORE_LOG,
                purged=BEFORE_LOG,
                membership=StoredMembership(),
                committed_membership=StoredMembership(),
            )
        return retired_to

    async def restore(self, retired: str) -> str:
        """Undo a wipe. Return the name of the directory with the data written since.

        Raises:
            StorageError: There is no such data, or the node has continued since.
        """
        async with self._lock:
            await self._keep_stopped()
            aside = await in_thread(self.data_dir.restore_retired, retired)
            self._rebuild_alarm = None
        if self.last_metrics is not None:
            self.last_metrics = msgspec.structs.replace(self.last_metrics, recovery=await self._stored_recovery())
        return aside

    async def _keep_stopped(self) -> None:
        """Check that the engine is stopped, and call off its planned start, so that the data can be moved.

        The caller's own check is not enough, because a retry may have started the engine since.
        """
        if self.raft is not None:
            raise WouldLose("the engine has started again", path=str(self.data_dir.path), hint="stop the engine first")
        self._end_retries()
        await in_thread(self.data_dir.check_in_place)

    async def retire(self) -> str:
        """Set all data aside, and start as an empty node with a new incarnation that only this
        cluster can admit. Return the name of the directory with the old data.

        Raises:
            StorageFailed: The disk failed.
        """
        retired_to = ""

        def replace() -> None:
            nonlocal retired_to
            old = self.identity
            path = self.data_dir.path
            files = Files()
            new = Identity(old.cluster, old.node_id, new_incarnation(files), cluster_id=old.cluster_id)
            self.data_dir.check_in_place()
            retired_to = join_cluster(path, new, files)

        await self.replace_data(replace)
        return retired_to

    async def replace_data(self, replace: Callable[[], None]) -> None:
        """Stop the engine, run `replace` in a thread to replace the data, and start with the new
        data.
        """
        async with self._lock:
            await self._stop("the data of this node is being replaced")
            try:
                await in_thread(self.data_dir.start_anew, replace)
                self._boots.refused_by.clear()  # those peers refused the old incarnation
                self._boots.displaced_by.clear()
            finally:
                self._is_boot_named = False
                await self._start()

    async def _stored_recovery(self) -> Recovery | None:
        """Return the entry that the node has to recover up to, which is the latest barrier of all
        wipes.
        """
        return (await in_thread(self.data_dir.stored_hard_state)).recovery

    async def close(self) -> None:
        """Stop everything and release the directory."""
        self._is_closing = True
        self.first.cancel()
        await self._wait_for_forming_restart()
        async with self._lock:
            self._end_retries()
            await self._stop("the node was shut down")
            await self._stopped_status.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await in_thread(self.close_directory)

    def close_directory(self) -> None:
        """Release the directory. After a run without errors it is marked as cleanly closed, and may
        be moved. The engine must have ended.
        """
        if self.error is None:
            try:
                self.data_dir.end_in_order()
            except RaftError as error:
                logger.warning("the clean shutdown could not be recorded: %s", error)
        self.data_dir.close()

    async def _start(self) -> None:
        """Start the engine unless it runs. The caller holds the lock.

        A failed start always raises. If a restart finds damage that a rebuild repairs, it also sets `_rebuild_alarm`.
        """
        if self.raft is not None:
            return
        try:
            async with self._raft_address_released():
                self._rebuild_alarm = None
                await self._start_engine()
        except RaftError as error:
            if may_pass(error):  # the caller may plan a retry
                await self._note_if_disk_full(error)
                raise
            self._end_retries()
            await self._note_if_disk_full(error)
            if self._is_first_start:  # the caller decides whether the process goes on at all
                raise
            damage = self._as_rebuildable_damage(error)
            if damage is None:  # the failure is final
                raise
            self._set_rebuild_alarm(damage)
            raise damage from error

    @contextlib.asynccontextmanager
    async def _raft_address_released(self) -> AsyncIterator[None]:
        """Close `_stopped_status`, so that an engine can listen at its address. Undo that if the block fails."""
        was_open = await self._stopped_status.close()
        try:
            yield
        except Exception:
            if was_open:
                await self._stopped_status.open()
            raise

    @property
    def _is_first_start(self) -> bool:
        """Whether no engine has ended in this process yet, and `stay_stopped` was not called. Both set `last_metrics`."""
        return self.last_metrics is None

    def _as_rebuildable_damage(self, error: RaftError) -> Damaged | None:
        """Return a copy of `error` whose hint says how to rebuild this node, or None if a rebuild is not the remedy."""
        if not isinstance(error, Damaged):
            return None
        hint = for_stopped_engine(error.hint, self.me.node_id, self.data_dir.path)
        return None if hint is None else with_hint(error, hint)

    def _set_rebuild_alarm(self, damage: Damaged) -> None:
        node_id = self.me.node_id
        detail = f"the engine of node {node_id} cannot start from its files: {damage.detail}"
        self._rebuild_alarm = Alarm("cannot_start", detail, damage.hint, node_id)

    async def _start_engine(self) -> None:
        """Open the stores, and start an engine on them."""
        await self._name_boot_once()
        self._data_elsewhere = await self._look_for_data_elsewhere()
        moved = await in_thread(read_moved, self.data_dir.path, Files())
        self._moved = {node_id: address.raft for node_id, address in moved.items()}
        await in_thread(self._open_stores)
        try:
            transport = self._new_transport()
            is_active_member = bool(self.identity.cluster_id) and self.identity.has_promised and not self.identity.fenced
            if is_active_member:
                # A voter may report that this cluster was replaced, which fences the node before it takes part.
                await transport.introduce(self._other_voters(), INTRODUCTION_S)
            raft = await Raft.start(
                self.config,
                self.me,
                log=self.data_dir.log,
                snapshots=self.data_dir.snapshots,
                state_machine=await self._open_state_machine(),
                transport=transport,
                excluded=self._copy.excluded,
                names=lambda: ClusterNames(self.identity.cluster, self.identity.cluster_id),
            )
        except BaseException:
            await in_thread(self._close_stores)
            raise
        raft.owns(self._close_stores)
        self.raft = raft
        self._connected_peers = transport.connected_peers
        self.engine_starts += 1
        self._error = None
        self._end_retries()
        self.started(raft)
        self._start_tasks(raft, moved)

    async def _open_state_machine(self) -> StateMachine:
        if not self.makes_in_thread:
            return self.make_state_machine()
        opening = asyncio.ensure_future(in_thread(self.make_state_machine))
        try:
            return await asyncio.shield(opening)
        finally:
            await asyncio.wait([opening])  # a cancelled start must not close the stores under the thread

    async def _name_boot_once(self) -> None:
        if not self._is_boot_named:
            await in_thread(self.data_dir.name_boot, secrets.token_hex(8))
            self._is_boot_named = True

    async def _look_for_data_elsewhere(self) -> str:
        """Return a sentence that says where the data of a blank node seems to be, or ""."""
        if self.bootstrap_state is not BootstrapState.BLANK or bootstrap.waits_to_join(self.identity):
            return ""
        return await in_thread(self.first.data_elsewhere, is_member=True)

    def _new_transport(self) -> TcpTransport:
        return TcpTransport(
            self.identity.cluster,
            lambda: self.identity.cluster_id,
            self.me,
            self.listen_raft,
            bootstrap=self._answer,
            on_hello=self._on_hello,
            boots=self._boots,
            kind=self.kind,
            succession=self._replaced.succession,
            forwarded=self.forwarded,
            status=self.status,
            copies=self.copies,
            tls=self.tls,
            dual_stack=self.dual_stack,
            moved=self._moved,
            backoff_min_ms=self.config.reconnect_backoff_min_ms,
            backoff_max_ms=self.config.reconnect_backoff_max_ms,
        )

    def _new_status_transport(self) -> TcpTransport:
        return TcpTransport(
            self.identity.cluster,
            lambda: self.identity.cluster_id,
            self.me,
            self.listen_raft,
            status=self.status,
            tls=self.tls,
            dual_stack=self.dual_stack,
            status_only=True,
        )

    def _start_tasks(self, raft: Raft, moved: Mapping[NodeId, NodeAddress]) -> None:
        """Start the work that goes on beside a new engine."""
        self._tasks.start(self._watch(raft))
        self._tasks.start(self._watch_directory(raft))
        self._tasks.start(replace_lost_snapshots(raft, self.data_dir, self.data_dir.snapshots))
        if moved:
            self._tasks.start(self._commit_moved_addresses(raft, moved))
        self._tasks.start(note_contacts(raft, self.data_dir, self._ask))
        if not self.identity.cluster_id:
            self._tasks.start(self._join(raft))
        if self.identity.copied and not self.identity.fenced:
            self._tasks.start(self._confirm_copy(raft))

    async def _commit_moved_addresses(self, raft: Raft, moved: Mapping[NodeId, NodeAddress]) -> None:
        with contextlib.suppress(RaftError):  # if the engine ends, the next start continues this work
            await commit_new_addresses(raft, moved)
            self._moved.clear()  # a later move is recorded only in the configuration
            await in_thread(write_moved, self.data_dir.path, {}, Files())

    def _other_voters(self) -> dict[PeerId, str]:
        """Return the raft addresses of the other voters in the newest stored configuration."""
        snapshot = self.data_dir.snapshots.newest()
        logged = self.data_dir.log.state().memberships
        if logged:
            membership = logged[-1].membership
        elif snapshot is not None:
            membership = snapshot.membership.membership
        else:
            membership = self.identity.membership
        return {peer: membership.nodes[peer.node_id].raft for peer in membership.voters() if peer.node_id != self.me.node_id}

    def _open_stores(self) -> None:
        """Open the log and the snapshots. Check the stored vote, even if they are damaged."""
        self.data_dir.check_in_place()
        try:
            self.data_dir.open_stores()
        except Damaged:
            # A wrong vote makes an intact log look foreign. If that is the cause, raise the vote's error instead.
            self.data_dir.check_vote()
            raise
        with on_error(self.data_dir.close_stores):
            self.data_dir.check_vote()
            self.data_dir.log.sign_votes(self.identity.incarnation)  # later hard states name this incarnation as their owner
            self.data_dir.ensure_first_entry()
            self.data_dir.keep_spare_point()  # keeps the file `log/point` in step with the newest snapshot

    def _close_stores(self) -> None:
        try:
            self.release_state_machine()
        finally:
            self.data_dir.close_stores()

    async def _stop(self, reason: str) -> None:
        raft = self.raft
        if raft is None:
            return
        await raft.shutdown(reason)
        self.last_metrics = raft.metrics()
        self._error = raft._loop.fatal  # noqa: SLF001 (not for applications)
        self.raft = None

    async def _watch(self, raft: Raft) -> None:
        """Wait for the end of an engine, and deal with its failure if it has failed."""
        await raft.wait_over()
        await self._stop_if_failed(raft)
        if raft.fatal is None:
            return
        if raft.is_rolled_back:  # it ran on an older copy of its data
            await self._copy.fence(raft, raft.fatal)
        if self.raft is None:  # no new engine has taken the place of the failed one
            self.on_failure()

    async def _stop_if_failed(self, raft: Raft) -> None:
        """If `raft` is the current engine and has failed, keep the reason, release its resources and plan a retry."""
        async with self._lock:
            if self.raft is not raft or raft.fatal is None:
                return
            await self._stop(raft.fatal)
            if self._is_closing:
                return
            await self._note_if_disk_full(self._error)
            await self._stopped_status.open()
            if may_pass(self._error):
                self._plan_retry()

    async def _watch_directory(self, raft: Raft) -> None:
        """End the engine when its directory is gone: writes to its open files would be lost."""
        over = asyncio.create_task(raft.wait_over())
        try:
            while True:
                done, _pending = await asyncio.wait([over], timeout=DIRECTORY_LOOK_S)
                if over in done:
                    return
                await in_thread(self.data_dir.check_in_place)
        except RaftError as error:
            raft.fail(error)
        finally:
            over.cancel()

    # -- starts that no caller waits for -----------------------------------------------------------

    def restart(self, halted: Raft) -> None:
        """Begin to restart a halted engine, unless it ends first.

        The scrub calls this method once the data can be read again.
        """
        self._tasks.start(self._replace_engine(halted, "its data can be read again"))

    def _plan_retry(self) -> None:
        """Plan one start after a pause. If that start fails, `_handle_failed_restart` may plan the next."""
        self._retry = self._tasks.start(self._retry_after(self.pauses.next_s()))

    async def _retry_after(self, pause_s: float) -> None:
        logger.warning("the engine will try to start again in %g s", pause_s)
        await asyncio.sleep(pause_s)
        await self._replace_engine(None, "its disk may work again")

    def _end_retries(self) -> None:
        """Let neither a retry nor a purge start the engine."""
        self._full_disk = None
        self._cancel_retry()

    def _cancel_retry(self) -> None:
        """Call off the planned start. The caller holds the lock, so no start is interrupted.

        A retry gets here too, through its own `_start`, and must not cancel itself.
        """
        if self._retry is not None and self._retry is not asyncio.current_task():
            self._retry.cancel()

    async def _replace_engine(self, old: Raft | None, why: str) -> None:
        """Replace the engine `old` with a new one, unless it was stopped or replaced meanwhile.

        `old` is None if no engine runs. Nothing is started after a failure that is not transient.
        """
        async with self._lock:
            if self.raft is not old or self.final_failure():
                return
            await self._stop(f"the engine is restarting because {why}")
            await self._start_unattended()

    async def _start_unattended(self) -> None:
        """Start the engine, and deal with a failure instead of raising it. The caller holds the lock."""
        try:
            await self._start()
        except Exception as error:  # noqa: BLE001 (an application's state machine may raise anything)
            await self._stopped_status.open()
            self._handle_failed_restart(error)
        self._carry_over_runtime_flags()

    def _carry_over_runtime_flags(self) -> None:
        """Give a new engine the runtime flags of the previous one, so that a drained node stays drained."""
        if self.raft is None:  # the start has failed
            return
        had_previous_engine = self.engine_starts > 1  # otherwise `last_metrics` comes from `stay_stopped`
        if had_previous_engine and self.last_metrics is not None:
            self.raft.set_runtime_flags(self.last_metrics.runtime_flags)

    def _handle_failed_restart(self, error: Exception) -> None:
        if may_pass(error):
            self._report_failure(error)
            self._plan_retry()
        elif self._rebuild_alarm is not None:  # `_start` has found damage
            self._report_damage(error)
        else:
            self._report_failure(error)
            if self.final_failure():  # None if the error came from `started`, because the new engine then runs
                self.on_failure()

    # -- reports of a failed start -----------------------------------------------------------------

    def _report_failure(self, error: Exception) -> None:
        """Log the error, and show the member as failed."""
        self._log_failed_start(error)
        self._show_stopped(failure=error)

    def _report_damage(self, damage: Exception) -> None:
        """Log the damage, and show the member as merely stopped, because `_rebuild_alarm` describes the damage."""
        self._log_failed_start(damage)
        self._show_stopped(failure=None)

    def _log_failed_start(self, error: Exception) -> None:
        name_node(error, self.me.node_id)
        logger.critical("the engine cannot start: %s", error)

    def _show_stopped(self, *, failure: Exception | None) -> None:
        """Replace the error and the alarms that the last engine or start has left in the member's status."""
        assert self.last_metrics is not None, "an engine has ended, or `stay_stopped` has run"
        self._error = failure
        alarms = () if failure is None else (failure_alarm(failure),)
        self.last_metrics = msgspec.structs.replace(self.last_metrics, alarms=alarms)

    # -- fencing -----------------------------------------------------------------------------------

    def _supersede(self, cluster_id: str, why: str) -> None:
        """Fence this node, because a process at a member's address reports that the cluster with
        this id has replaced this node's cluster.
        """
        if self.identity.fenced or self._is_closing:
            return
        if self.raft is not None:
            self._tasks.start(self._copy.fence(self.raft, why, cluster_id))
        else:
            logger.critical("this node is excluded permanently: %s", why)
            self.data_dir.fence(why, cluster_id)  # before the engine starts

    def _fence(self, why: str) -> None:
        """Fence this node if its engine runs, as a peer refuses it for running on an older copy of its directory."""
        if self.identity.fenced or self._is_closing:
            return
        if self.raft is not None:
            self._tasks.start(self._copy.fence(self.raft, why))

    async def _confirm_copy(self, raft: Raft) -> None:
        with contextlib.suppress(RaftError):  # the engine has ended; the next start asks again
            await self._copy.confirm(raft, lambda: self.raft is raft)

    async def _answer(self, request: BootstrapRequest) -> BootstrapReply:
        """Answer a bootstrap request. A query that names its asker also gets what this node knows of the asker.

        That knowledge is the field `recollection` of the reply. There are three cases:

        - The request names no asker, as in the forming of a cluster. The reply adds this node's kind of state machine.
        - The asker runs on a copied directory, and *claims* the place of the original (`copied_directory`). It takes
          a recollection for a yes, so it gets one only after its claim is stored on disk.
        - Any other asker gets the recollection at once.
        """
        if not isinstance(request, BootstrapQuery) or request.asker is None:
            return msgspec.structs.replace(self._responder.answer(request), machine_kind=self.kind.announced)
        if request.claims is not None:
            is_claim_stored = await self._starts.let_take_part(request.asker, request.claims)
            if not is_claim_stored:
                return self._responder.answer(request)
        return self._with_recollection(self._responder.answer(request), request.asker)

    def _with_recollection(self, reply: BootstrapReply, asker: PeerId) -> BootstrapReply:
        """Add what the engine knows of `asker`, and whether it admits the asker. Without an engine, nothing is added."""
        if self.raft is None:
            return reply
        metrics = self.raft.metrics()
        recollection = self._copy.recollect(asker, metrics)
        return msgspec.structs.replace(reply, recollection=recollection, admits=admits(metrics, self.raft.config, asker))

    # -- joining -----------------------------------------------------------------------------------

    def _on_hello(self, peer: PeerId, cluster_id: str) -> None:
        """Note the handshake of a peer. A node without a cluster id keeps the peer's id for `_join`."""
        self._copy.contacted(peer)
        if cluster_id and not self.identity.cluster_id:
            self._cluster_ids[peer.node_id] = cluster_id

    async def _join(self, raft: Raft) -> None:
        """Adopt the id of the cluster whose leader has added this node."""
        with contextlib.suppress(RaftError):
            while self.raft is raft and not self.identity.cluster_id:
                version = raft.version
                if cluster_id := self._id_of_joined_cluster(raft.metrics()):
                    async with self._lock:
                        joined = msgspec.structs.replace(self.identity, cluster_id=cluster_id)
                        await in_thread(self.data_dir.save_identity, joined)
                    self._replaced.store()
                    return
                await raft.wait_change(version, LATER_S)

    def _id_of_joined_cluster(self, metrics: RaftMetrics) -> str | None:
        """Return the cluster id that the leader has reported, or None until that leader has added this node."""
        if metrics.leader is None or not metrics.membership.membership.is_member(self.me):
            return None
        return self._cluster_ids.get(metrics.leader)

    # -- bootstrap ---------------------------------------------------------------------------------

    async def init(self, members: Mapping[NodeId, NodeAddress]) -> None:
        """Form the cluster with these initial members.

        Raises:
            InitializeError: A node is unreachable, or refuses the request.
        """
        members = {node_id: self.tls.secured(address) for node_id, address in members.items()}
        await bootstrap.initialise(self.identity.cluster, self.me.node_id, members, self._ask, self.first.data_elsewhere)
        await self._wait_for_forming_restart()

    async def abort_init(self) -> list[NodeId]:
        """Discard a preparation that was never started, and return the members that did not answer.

        Raises:
            InitializeError: The cluster has already started.
        """
        return await bootstrap.abort(self.identity.cluster, self.identity, self._ask)

    async def identify(self, node_id: NodeId, address: str) -> PeerId:
        """Return the peer that answers at this raft address, with its incarnation.

        Raises:
            InitializeError: A node is unreachable, or refuses the request.
        """
        return await bootstrap.identify(self.identity.cluster, self.identity.cluster_id, node_id, address, self._ask)

    async def settled(self) -> None:
        """Return when the cluster is formed, or is found to have started without this node."""
        await self.first.settled.wait()

    async def _ask(self, address: str, request: BootstrapRequest) -> BootstrapReply:
        """Send a bootstrap request. The reply of a node with another kind of state machine becomes a refusal."""
        if address == self.address.raft:
            return self._responder.answer(request)
        reply = await bootstrap_call(address, self.identity.cluster, request, ASK_TIMEOUT_S, self.tls)
        return msgspec.structs.replace(reply, error=reply.error or self.kind.why_refused(reply.machine_kind))

    def raft_address_of(self, node_id: NodeId, address: NodeAddress) -> str:
        """Return where a member listens. That may differ from its `address` in the configuration."""
        return self._moved.get(node_id, address.raft)

    async def ask_status(self, node_id: NodeId, address: NodeAddress, digest_at: int | None = None) -> bytes:
        """Return the status of another member as JSON or, with `digest_at`, its digest at that index.

        Raises:
            TransportError: The member does not answer in time.
        """
        raft_address = self.raft_address_of(node_id, address)
        hello = StatusHello(
            version=WIRE_VERSION,
            cluster=self.identity.cluster,
            cluster_id=self.identity.cluster_id,
            node_id=self.me.node_id,
            incarnation=self.me.incarnation,
            digest_at=digest_at,
        )
        return await member_status(raft_address, hello, ASK_TIMEOUT_S, self.tls, node_id)

    def _on_start_request(self) -> None:
        self._forming_restart = self._tasks.start(self._restart_after_forming())
        self.first.start_requested.set()

    async def _restart_after_forming(self) -> None:
        """Replace the engine of a blank member with one whose log has the first configuration."""
        await asyncio.sleep(REPLY_FLUSH_S)
        # A start that is under way may have opened its log before the cluster was formed. The lock waits for that
        # start, so that its engine is replaced too.
        async with self._lock:
            blank_engine = self.raft
        if blank_engine is not None:
            await self._replace_engine(blank_engine, "the cluster has just been formed")

    async def _wait_for_forming_restart(self) -> None:
        """Return when the engine runs with the first configuration."""
        if self._forming_restart is not None:
            await asyncio.shield(self._forming_restart)
