"""One member of a cluster on one data directory: starting, stopping and wiping its engine.

The engine is restarted when the cluster is formed (the log then has its first entry), after a wipe,
at an operator's request, and after a transient failure of the disk (`may_pass`). The directory stays
locked meanwhile. The engine of a blank member is passive: it answers bootstrap requests, and follows a
leader that adds the member.

A member is blank until it takes part in a bootstrap (`forming.py`) or gets a log from a leader (`joined_cluster.py`). It is
fenced if its directory is an outdated copy or its cluster was replaced (`fencing.py`).

A boot may run several engines in turn. What follows a failed start of an engine depends on the error:

    a failure of the disk that may pass   another start after a pause (`retries.py`)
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
from collections.abc import AsyncIterator, Callable
from dataclasses import KW_ONLY, dataclass, field

import msgspec

from raft_engine.api.backup import ClusterNames
from raft_engine.api.raft import Raft
from raft_engine.common.system.cleanup import on_error
from raft_engine.common.system.tasks import Tasks
from raft_engine.common.system.threads import finish_in_thread, in_thread
from raft_engine.config import Config
from raft_engine.core.quorum import has_quorum
from raft_engine.errors import Damaged, RaftError, StorageFailed, WouldLose
from raft_engine.lifecycle import bootstrap
from raft_engine.lifecycle.fencing import Fencing
from raft_engine.lifecycle.forming import Forming
from raft_engine.lifecycle.full_disk import FullDisk
from raft_engine.lifecycle.joined_cluster import JoinedCluster
from raft_engine.lifecycle.kind_guard import KindGuard
from raft_engine.lifecycle.last_contact import note_contacts
from raft_engine.lifecycle.learner_removal import LearnerRemoval
from raft_engine.lifecycle.lost_snapshot import replace_lost_snapshots
from raft_engine.lifecycle.moved_members import commit_new_addresses
from raft_engine.lifecycle.older_members import OlderMembers
from raft_engine.lifecycle.retries import Retries, is_disk_full, may_pass
from raft_engine.lifecycle.stopped_engine import StoppedEngine
from raft_engine.lifecycle.stopped_status import StoppedStatus
from raft_engine.lifecycle.upgrade import finish_upgrade
from raft_engine.storage.directory.address_file import read_moved, write_moved
from raft_engine.storage.directory.closed_log import purge_closed_log
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.new_cluster import join_cluster
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity, bootstrap_state, new_incarnation
from raft_engine.storage.interface import StateMachine
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.codec import WIRE_VERSION
from raft_engine.transport.copy_stream import CopySource
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.dual_stack import DualStack
from raft_engine.transport.forwarding import Submit
from raft_engine.transport.handshake import PeerHello, StatusHello
from raft_engine.transport.member_status import StatusSource, member_status
from raft_engine.transport.tcp import TcpTransport
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply, BootstrapRequest, BootstrapState
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm, RaftMetrics
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation, TriggerOutcome

logger = logging.getLogger("raft_engine.node")

STATUS_TIMEOUT_S = 2.0
DIRECTORY_LOOK_S = 1.0
"""The pause between two checks of the data directory. It limits how long a node acknowledges writes
after its directory is gone.
"""
INTRODUCTION_S = 1.0
"""How long a start waits for a member that neither accepts nor refuses the connection."""
HAND_OVER_PAUSE_MIN_S = 0.002
HAND_OVER_PAUSE_MAX_S = 0.25
"""The pause between two checks of a handover doubles, so that a refusing voter is not asked too often."""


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
        self.engine_starts = 0
        """The number of engine starts in this process. With the boot counter it identifies a run of the engine."""
        self._lock = asyncio.Lock()
        """Held while the engine is started or stopped, and while its data is moved."""
        self._tasks = Tasks()
        self.start_task = self._tasks.start
        """Starts work that `close` waits for."""
        self._is_closing = False
        self._stopped = StoppedEngine(self.data_dir)
        self.retries = Retries(self._tasks, lambda: self._replace_engine(None, "its disk may work again"))

        # Connections to peers.
        self.kind = KindGuard(self.data_dir)
        self.addresses = AddressBook()
        self._connected_peers: Callable[[], set[PeerId]] = set
        """Returns the peers that the engine is connected to: an empty set before the first start."""
        self._stopped_status = StoppedStatus(self._new_status_transport)
        """Listens at the raft address while no engine runs, and reports this node's status to other members."""

        # The member's place in a cluster.
        self.forming = Forming(
            self.data_dir,
            self._tasks,
            address=lambda: self.address,
            tls=self.tls,
            kind=self.kind,
            restart_engine=self._replace_blank_engine,
        )
        self._fencing = Fencing(self.data_dir, self._tasks, self.forming.ask, self.addresses, lambda: self.raft)
        self._fencing.boots.allows_reversion = lambda: self.config.allow_log_reversion
        self.learner_removal = LearnerRemoval(self.forming.ask, self.addresses)
        self._older_members = OlderMembers(self._tasks, lambda: self.raft, self.ask_status)
        self._joined = JoinedCluster(self.data_dir, self._lock, on_joined=self._fencing.replaced.store)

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
        return self._stopped.error if raft is None else raft._loop.fatal  # noqa: SLF001 (not for applications)

    @property
    def full_disk(self) -> FullDisk | None:
        """The state of the files if only a full disk keeps the engine from running, and otherwise None."""
        if self.final_failure() and not is_disk_full(self.error):
            return None
        if self.raft is not None:  # a failed engine takes a moment to end
            return FullDisk() if is_disk_full(self.error) else None
        return self._stopped.full_disk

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
    def last_metrics(self) -> RaftMetrics | None:
        """The last metrics of a stopped engine."""
        return self._stopped.metrics

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        own_alarms: list[Alarm] = []
        if bootstrap.waits_to_join(self.identity):
            own_alarms.append(self._joined.not_added(self.address))
        else:
            own_alarms.extend(self.forming.alarms())
        if self._stopped.rebuild_alarm is not None:
            own_alarms.append(self._stopped.rebuild_alarm)
        return (*own_alarms, *self._fencing.alarms(), *self._older_members.alarms())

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
                self._stopped.report_failure(error)
                self.retries.plan()
            elif on_damage and (damage := self._stopped.note_if_rebuildable(error)) is not None:
                await self.stay_stopped()
                self._stopped.report_damage(damage)
            else:
                raise

    async def stay_stopped(self) -> None:
        """Read the metrics of a member from its hard state, instead of starting its engine.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        await self._stopped.read_metrics(self.me)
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
                await self._note_if_disk_full(self._stopped.error)
            else:
                self.retries.cancel()
                await self._start_unattended()
            return freed

    async def _note_if_disk_full(self, error: Exception | None) -> None:
        await self._stopped.note_if_disk_full(error if self.raft is None else None)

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
            await self._stopped.note_moved_data(is_wiped=True)
        return retired_to

    async def restore(self, retired: str) -> str:
        """Undo a wipe. Return the name of the directory with the data written since.

        Raises:
            StorageError: There is no such data, or the node has continued since.
        """
        async with self._lock:
            await self._keep_stopped()
            aside = await in_thread(self.data_dir.restore_retired, retired)
            await self._stopped.note_moved_data(is_wiped=False)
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
                await self._fencing.start_anew(replace)
            finally:
                await self._start()

    async def close(self) -> None:
        """Stop everything and release the directory."""
        self._is_closing = True
        self._fencing.close()
        await self.forming.close()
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

        A failed start always raises. If a restart finds damage that a rebuild repairs, it also raises the alarm `cannot_start`.
        """
        if self.raft is not None:
            return
        try:
            async with self._raft_address_released():
                self._stopped.rebuild_alarm = None
                await self._start_engine()
        except RaftError as error:
            if may_pass(error):  # the caller may plan a retry
                await self._note_if_disk_full(error)
                raise
            self._end_retries()
            await self._note_if_disk_full(error)
            is_first_start = self.last_metrics is None  # no engine has ended, and `stay_stopped` was not called
            if is_first_start:  # the caller decides whether the process goes on at all
                raise
            damage = self._stopped.note_if_rebuildable(error)
            if damage is None:  # the failure is final
                raise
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

    async def _start_engine(self) -> None:
        """Open the stores, and start an engine on them."""
        await self._fencing.name_boot_once()
        await self.forming.look_for_data_elsewhere()
        self.addresses.moved = await in_thread(read_moved, self.data_dir.path, Files())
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
                excluded=self._fencing.copy.excluded,
                known_committed=self._fencing.copy.known_committed,
                names=lambda: ClusterNames(self.identity.cluster, self.identity.cluster_id),
            )
        except BaseException:
            await in_thread(self._close_stores)
            raise
        raft.owns(self._close_stores)
        self.raft = raft
        self._connected_peers = transport.connected_peers
        self.engine_starts += 1
        self._stopped.error = None
        self._end_retries()
        self.started(raft)
        self._start_tasks(raft)

    async def _open_state_machine(self) -> StateMachine:
        if not self.makes_in_thread:
            return self.make_state_machine()
        return await finish_in_thread(self.make_state_machine)

    def _new_transport(self) -> TcpTransport:
        return TcpTransport(
            self.identity.cluster,
            lambda: self.identity.cluster_id,
            self.me,
            self.listen_raft,
            bootstrap=self._answer,
            on_hello=self._on_hello,
            boots=self._fencing.boots,
            kind=self.kind,
            cluster_level=lambda: self.identity.level,
            succession=self._fencing.replaced.succession,
            forwarded=self.forwarded,
            status=self.status,
            copies=self.copies,
            tls=self.tls,
            dual_stack=self.dual_stack,
            addresses=self.addresses,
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

    def _start_tasks(self, raft: Raft) -> None:
        """Start the work that goes on beside a new engine. All of it but `_watch` is cancelled when that engine ends."""
        beside = Tasks()
        beside.start(self._watch_directory(raft))
        beside.start(replace_lost_snapshots(raft, self.data_dir, self.data_dir.snapshots))
        beside.start(note_contacts(raft, self.data_dir, self.forming.ask, self.addresses))
        beside.start(self._fencing.exchange_reports(raft))
        beside.start(self.learner_removal.watch(raft, self.identity.cluster))
        if self.addresses.moved:
            beside.start(self._commit_moved_addresses(raft))
        if not self.identity.cluster_id:
            beside.start(self._joined.adopt_id(raft))
        if self.identity.copied and not self.identity.fenced:
            beside.start(self._fencing.confirm_copy(raft))
        self._tasks.start(beside.cancel_after(raft.wait_over()))
        self._tasks.start(self._watch(raft))

    async def _commit_moved_addresses(self, raft: Raft) -> None:
        with contextlib.suppress(RaftError):  # if the engine ends, the next start continues this work
            await commit_new_addresses(raft, self.addresses.moved)
            self.addresses.moved = {}  # a later move is recorded only in the configuration
            await finish_in_thread(write_moved, self.data_dir.path, {}, Files())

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
        self._stopped.metrics = raft.metrics()
        self._stopped.error = raft._loop.fatal  # noqa: SLF001 (not for applications)
        self.raft = None

    async def _watch(self, raft: Raft) -> None:
        """Wait for the end of an engine, and deal with its failure if it has failed."""
        await raft.wait_over()
        await self._stop_if_failed(raft)
        if raft.fatal is None:
            return
        if raft.is_rolled_back:  # it ran on an older copy of its data
            await self._fencing.copy.fence(raft, raft.fatal)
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
            await self._note_if_disk_full(self._stopped.error)
            await self._stopped_status.open()
            if may_pass(self._stopped.error):
                self.retries.plan()

    async def _watch_directory(self, raft: Raft) -> None:
        """End the engine when its directory is gone: writes to its open files would be lost."""
        try:
            while True:
                await asyncio.sleep(DIRECTORY_LOOK_S)
                await finish_in_thread(self.data_dir.check_in_place)
        except RaftError as error:
            raft.fail(error)

    # -- starts that no caller waits for -----------------------------------------------------------

    def restart(self, halted: Raft) -> None:
        """Begin to restart a halted engine, unless it ends first.

        The scrub calls this method once the data can be read again.
        """
        self._tasks.start(self._replace_engine(halted, "its data can be read again"))

    def _end_retries(self) -> None:
        """Let neither a retry nor a purge start the engine."""
        self._stopped.full_disk = None
        self.retries.cancel()

    async def _replace_blank_engine(self) -> None:
        """Replace the engine of a blank member with one whose log has the first configuration."""
        # A start that is under way may have opened its log before the cluster was formed. The lock waits for that
        # start, so that its engine is replaced too.
        async with self._lock:
            blank_engine = self.raft
        if blank_engine is not None:
            await self._replace_engine(blank_engine, "the cluster has just been formed")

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
            self._stopped.report_failure(error)
            self.retries.plan()
        elif self._stopped.rebuild_alarm is not None:  # `_start` has found damage
            self._stopped.report_damage(error)
        else:
            self._stopped.report_failure(error)
            if self.final_failure():  # None if the error came from `started`, because the new engine then runs
                self.on_failure()

    # -- other members -----------------------------------------------------------------------------

    async def _answer(self, request: BootstrapRequest) -> BootstrapReply:
        """Answer a bootstrap request. A query that names its asker also gets what this node knows of the asker."""
        reply = self.forming.answer(request)
        if isinstance(request, BootstrapQuery) and request.asker is not None:
            return await self._fencing.recollect(reply, request.asker, request)
        return msgspec.structs.replace(reply, machine_kind=self.kind.announced)

    def _on_hello(self, peer: PeerId, hello: PeerHello) -> None:
        self._fencing.copy.contacted(peer)
        self._joined.note_hello(peer, hello.cluster_id)
        self._older_members.note_hello(peer.node_id, hello.release)

    async def finish_upgrade(self, raft: Raft, wait_s: float, expect: Expectation = NOTHING_EXPECTED) -> TriggerOutcome:
        """Take the last step of an upgrade through this engine (`upgrade.py`)."""
        return await finish_upgrade(raft, self.identity.cluster, self.forming.ask, self.addresses, wait_s, expect)

    def other_members(self) -> dict[NodeId, NodeAddress]:
        """Return the other members. A node whose log is wiped or damaged takes those that it remembers."""
        metrics = self.last_metrics if self.raft is None else self.raft.metrics()
        members = {} if metrics is None else metrics.membership.membership.nodes
        remembered = {peer.node_id: NodeAddress(raft, "") for peer, raft in self._fencing.boots.addresses.items()}
        known = members or remembered or self.identity.membership.nodes
        return {node_id: address for node_id, address in known.items() if node_id != self.me.node_id}

    async def ask_status(self, node_id: NodeId, address: NodeAddress, digest_at: int | None = None) -> bytes:
        """Return the status of another member as JSON or, with `digest_at`, its digest at that index.

        Raises:
            TransportError: The member does not answer in time.
        """
        raft_address = self.addresses.raft_address(node_id, address.raft)
        hello = StatusHello(
            version=WIRE_VERSION,
            cluster=self.identity.cluster,
            cluster_id=self.identity.cluster_id,
            node_id=self.me.node_id,
            incarnation=self.me.incarnation,
            digest_at=digest_at,
        )
        return await member_status(raft_address, hello, STATUS_TIMEOUT_S, self.tls, node_id)
