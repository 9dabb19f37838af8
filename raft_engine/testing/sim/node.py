"""One simulated machine with its process: the real core, stores, workers and state machine, in
virtual time.

The disk outlives the process. What threads do in a real node happens here at separate moments: a
batch is written, synced later, and reported later still. So a crash may come between any two of
these steps, or at any single disk call.

The log is written by the same code as in production (`log_worker.perform`). The real `Dispatcher`
distributes commands, and the real `ApplyWorker` applies entries.

A process starts in two steps: `start` recovers the disk and creates the engine, and `begin` lets the engine
run. From then on, `feed` gives it each event, and `later` schedules the work of the process, until `end`.

Some runs put a *copy* of a node's directory in the place of the *original* (`sim/copies`). A copy may lack
acknowledged data, so the node takes no part in Raft until the other voters have *confirmed* the copy. They
recognise an old directory by its lineage (`sim/handshake`).

Source: FoundationDB simulation; TigerBeetle VOPR.
"""

from __future__ import annotations

import errno
import os
import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from raft_engine.config import Config
from raft_engine.core import invariants
from raft_engine.core.commands import Command
from raft_engine.core.engine import Engine
from raft_engine.core.events import Event, LogIoFlushed, SnapshotBuilt, SnapshotInstalled, Ticked
from raft_engine.core.leader import LeaderState
from raft_engine.core.state import READ_IDS, RaftState, Restored
from raft_engine.errors import Fatal, Panicked, RaftError, RolledBack
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.runtime.apply_worker import ApplyWorker
from raft_engine.runtime.dispatcher import Dispatcher
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.log_worker import LogCommand, LogWorker, perform
from raft_engine.runtime.startup_recovery import membership_at, restore_node
from raft_engine.runtime.tickets import Tickets
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.interface import HeldState, SendsFile, StateMachine
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.testing.sim.copy_confirmation import Confirming, Surroundings
from raft_engine.testing.sim.descriptors import Descriptors
from raft_engine.testing.sim.disk import ROOT, SECTOR_BYTES, Change, SimDisk, SimFiles, Write
from raft_engine.testing.sim.disk_image import DiskImage
from raft_engine.testing.sim.faults import Chaos
from raft_engine.testing.sim.file_store import FileStore
from raft_engine.testing.sim.handshake import Handshakes
from raft_engine.testing.sim.synced_reports import exchange_reports
from raft_engine.transport.interface import Transport, TransportEvents
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import Incarnation, IoId, Lineage, LogIndex, NodeId, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, NodeAddress
from raft_engine.types.messages import AppendRequest, Message

STARTS_MAX: Final = 1_000_000
"""The size of the range of start numbers that each clone has to itself. So a node and its clones
never use the same start number.
"""
CLUSTER: Final = "simulated"
DATA: Final = Path("/data")
SEGMENT_BYTES: Final = 4096
"""A segment holds some dozens of entries, so that every run creates and removes segments."""
CACHE_BYTES: Final = 8192
"""The size of the entry cache. It is small, so that older entries must be read from the log."""
READ_MS_MAX: Final = 2.0
_NO_INCARNATION: Final = Incarnation("")
_TICKED: Final = Ticked()


class DiskFault(NamedTuple):
    """The calls that fail on a faulty disk, and the errno with which they fail."""

    failing_calls: frozenset[str]
    error_number: int


ALL_IO_FAILS: Final = DiskFault(frozenset({"pread", "pwrite", "fdatasync", "fsync"}), errno.EIO)
DISK_IS_FULL: Final = DiskFault(frozenset({"pwrite"}), errno.ENOSPC)
ONLY_SYNCS_FAIL: Final = DiskFault(frozenset({"fdatasync", "fsync"}), errno.EIO)


class ProcessEnds(BaseException):
    """The process dies in the middle of a call. No code of the node may catch this exception."""


class Booted(msgspec.Struct, frozen=True):
    """For watchers: the node has started with this data."""

    restored: Restored
    start_number: int


class Died(msgspec.Struct, frozen=True):
    """Tells watchers that the engine has stopped. `how` is `killed`, `power`, `failed` or `stopped`
    (by an operator).
    """

    how: str


class MadeDurable(msgspec.Struct, frozen=True):
    """For watchers: everything up to this write is on the disk. The engine is notified later."""

    io_id: IoId


class Wiped(msgspec.Struct, frozen=True):
    """Tells watchers that the disk was changed from outside.

    Attributes:
        how: `kept_vote`, `blank`, `copied` or `rolled_back`.
        until: For `kept_vote`, the entry up to which the node must recover. For `copied` and
            `rolled_back`, the last entry that the disk now holds.
    """

    how: str
    until: LogId | None = None


Notice = Event | Booted | Died | MadeDurable | Wiped
Watch = Callable[["SimNode", Notice, list[Command], float], None]
"""A *watcher* of a run. It gets the node, what happened to it, the commands of its core, and the virtual time."""


class SavedDisk(NamedTuple):
    """A saved disk, and the record of what its log must hold. Each field is the `SimNode` attribute of that name."""

    disk: SimDisk
    durable: DiskImage
    unreported: tuple[LogCommand, ...]
    me: PeerId


class Machines(Protocol):
    """The state machines of a workload."""

    def new_machine(self) -> StateMachine: ...
    def content(self, machine: Any) -> object: ...


class NodeChecks(Protocol):
    """The checks that a node calls (`sim/invariants.py`)."""

    def recovered(self, node: SimNode, found: DiskImage) -> None: ...
    def node(self, node: SimNode, engine: Engine) -> None: ...
    def log_changes(self, node: SimNode, command: LogCommand) -> None: ...
    def before_apply(self, node: SimNode, last: LogId, entries: Sequence[Entry]) -> None: ...
    def applied(self, node: SimNode, entries: Sequence[Entry], results: Sequence[object]) -> None: ...
    def state_at(self, node: SimNode, machine: CheckedMachine) -> None: ...


class World(Surroundings, Protocol):
    """What a node needs of the simulated cluster (`sim/cluster.py`)."""

    seed: int
    config: Config
    chaos: Chaos
    workload: Machines | None

    @property
    def nodes(self) -> Mapping[NodeId, SimNode]: ...
    @property
    def checks(self) -> NodeChecks: ...
    def at(self, delay_ms: float, action: Callable[[], None]) -> None: ...
    def record(self, node: SimNode, event: Notice, commands: list[Command]) -> None: ...
    def violated(self, what: str) -> None: ...
    def lease_is_void(self, since: float | None = None) -> bool: ...
    def crash(self, node: SimNode, *, power: bool, how: str = "") -> None: ...
    def failed(self, node: SimNode, reason: str) -> None: ...
    def reconnect_all(self) -> None: ...
    def answers_at_address(self, node_id: NodeId, asker: SimNode) -> tuple[PeerId, Lineage, bool] | None: ...
    def send(self, node: SimNode, target: PeerId, message: Message) -> None: ...


class SimNode:
    """A machine with a disk. While `engine` is set, a node runs on it.

    Args:
        clone: For a second machine of the same node, at another address, the number of that clone.
    """

    install_ms = 0.0
    """How much longer the installation of a snapshot takes, as with a large state (`sim/leader_restarts`)."""
    takes_no_part = False
    """Whether the node is excluded, because it is fenced or runs on an unconfirmed copy of its directory."""
    has_rolled_back_memory = False
    """Whether the process was reset to an earlier image of its memory, as when a snapshot of a virtual
    machine is restored (`sim/memory_rollback`). It still leads, but has forgotten entries that it wrote. So
    the checks of the node and of its log are skipped until it restarts.
    """
    stale_original_disk: SimDisk | None = None
    """The original disk, if the node returned to it after it had participated on a copy. This disk lacks
    what the node acknowledged on the copy, and the node cannot detect that. An image is such a disk too, until
    the voters have confirmed it.
    """
    set_back_as: PeerId | None = None
    """The last incarnation whose disk was set back in a way that the node itself cannot see."""
    original_until_confirmed: SavedDisk | None = None
    """The original disk, while the node runs on a copy that is not confirmed yet. During that time, the
    node can return to this disk without losing anything.
    """

    def __init__(self, simulation: World, node_id: NodeId, clone: int = 0) -> None:
        self.simulation = simulation
        self.node_id = node_id
        self.me = PeerId(node_id, _NO_INCARNATION)
        self.disk = SimDisk()
        self.dice = simulation.chaos.stream(f"node {node_id} clone {clone}" if clone else f"node {node_id}")

        # The process.
        self.engine: Engine | None = None
        self.machine = CheckedMachine(self)
        self.data_dir: DataDir | None = None
        self.start_number = clone * STARTS_MAX
        """Identifies the current process. It grows at each start and each end, so a delayed action
        can tell whether the process that scheduled it still runs.
        """
        self.handshakes: Handshakes | None = None
        """The object that reports the boots of the running process. None in runs in which nodes do
        not compare their boots (`Faults.exchanges_starts`).
        """
        self.confirming: Confirming | None = None
        """The object that gets a copied directory confirmed. It exists whenever `handshakes` does."""
        self.tickets = Tickets()
        self._dispatcher: Dispatcher | None = None
        self._last_post_due_at = 0.0  # when the latest posted event is due; no later one may overtake it

        # The checks' model of the log. The engine never reads it.
        self.view = DiskImage()
        """The content of the log, durable or not, according to the core's commands."""
        self.durable = DiskImage()
        """The content that the log has reported as durable."""
        self.unreported: deque[LogCommand] = deque()
        """The core's commands that are not reported as durable yet."""

        # Damage and its repair.
        self.broken = ""
        """Why the node does not start. An operator must repair it."""
        self.is_rotten = False
        """Whether some of the node's data was altered on the disk."""
        self.needs_reboot = False
        """Whether the next start is preceded by a power loss, because the machine had disk errors."""
        self.under_repair = False
        """An operator is working on the node, so nothing else starts it."""

        # Faults in effect. Each `…_until` is a virtual time.
        self._calls_until_death: int | None = None  # see `die_at_call`
        self._death_cuts_power = False
        self._disk_fault: DiskFault | None = None
        self.paused_until = 0.0
        self.slow_until = 0.0  # the disk is slow until then; see `disk_delay`
        self.drops_large_until = self.stalled_until = 0.0  # links drop large packets, or the disk stalls (`sim/stalls`)
        self.stall_ms = 0.0
        """How much longer each disk call takes, until `stalled_until`."""
        self.sync_ms = 0.0
        """How much longer each sync of the log takes (`sim/slowness`)."""
        self.slowness = 1.0
        """The longest sync of this disk, as a share of `Faults.fsync_ms_max`."""

        # The clocks.
        self.rate = 1.0
        """The speed of the machine's monotonic clock, relative to virtual time."""
        self._clock_since = 0.0  # the virtual time at which the monotonic clock was last set
        self._clock_base = 1000.0  # what the monotonic clock showed then
        self.wall_jump_ms = 0.0
        """The error of the machine's wall clock. That clock may go back, but the monotonic clock
        never does.
        """

        self.open_process()

    @property
    def state(self) -> RaftState:
        """The state of the core. The node must be running."""
        assert self.engine is not None
        return self.engine.state

    @property
    def leading(self) -> LeaderState | None:
        """The state of the node's leadership, or None if the node is down or does not lead."""
        return None if self.engine is None else self.engine.state.leader

    @property
    def may_crash(self) -> bool:
        """Whether the node runs, and no operator is working on it."""
        return self.engine is not None and not self.under_repair

    @property
    def is_outdated(self) -> bool:
        """Whether the node's present disk is its `stale_original_disk`."""
        return self.disk is self.stale_original_disk

    def forget_copy(self) -> None:
        """Let the node participate, and forget the directory that a copy has replaced."""
        self.takes_no_part = False
        self.original_until_confirmed = None
        self.stale_original_disk = None

    def ask_address(self, node_id: NodeId) -> tuple[PeerId, Lineage, bool] | None:
        """Probe the address of another node; see `SimCluster.answers_at_address`.

        Returns:
            Who answers there, its boots, and whether it runs on an unconfirmed copy. None if no process answers.
        """
        return self.simulation.answers_at_address(node_id, self)

    # -- time --------------------------------------------------------------------------------------

    def clock(self) -> float:
        """Return the node's own monotonic clock."""
        return self._clock_base + (self.simulation.now - self._clock_since) * self.rate

    def set_clock(self, rate: float, jump_ms: float = 0.0) -> None:
        self._clock_base = self.clock() + jump_ms
        self._clock_since = self.simulation.now
        self.rate = rate

    def wall_ms(self) -> float:
        """Return the machine's wall clock, in milliseconds since the fixed date on which every run begins."""
        return self.simulation.now + self.wall_jump_ms

    def later(self, delay_ms: float, action: Callable[[], None]) -> None:
        """Run `action` in this process after `delay_ms`. A pause of the process delays the action,
        and the death of the process cancels it.
        """
        start_number = self.start_number

        def act() -> None:
            if self.start_number != start_number:
                return
            if self.simulation.now < self.paused_until:
                self.simulation.at(self.paused_until - self.simulation.now, act)
                return
            self.guarded(action)

        self.simulation.at(delay_ms, act)

    def guarded[T](self, action: Callable[[], T]) -> T | None:
        """Run an action that uses the disk. An error that would stop a real process or engine also
        stops the simulated process or engine.
        """
        try:
            return action()
        except ProcessEnds:
            self.simulation.crash(self, power=self._death_cuts_power, how="crash_at_disk_call")
        except (RaftError, OSError) as error:
            if isinstance(error, Panicked) and error.__cause__ is not None:
                # `Panicked` wraps an exception of a state machine, or of a check in it. That is a bug and
                # not a simulated fault, so the original exception must fail the whole run.
                raise error.__cause__ from error
            self.fail(str(error))
        return None

    # -- the disk ----------------------------------------------------------------------------------

    def open_process(self) -> None:
        """Open the disk for a new process."""
        self.descriptors = Descriptors() if self.simulation.faults.starvations_per_s else None
        self.files = SimFiles(self.disk, self._before_call, self.dice, self.wall_ms, self.descriptors)

    def die_at_call(self, calls: int, *, power: bool) -> None:
        """End the process at the `calls`-th disk call from now. With `power`, the machine loses power too."""
        self._calls_until_death = calls
        self._death_cuts_power = power

    @property
    def can_connect(self) -> bool:
        """Return whether the process has a file descriptor for one more connection."""
        return self.descriptors is None or not self.descriptors.are_used_up

    def break_disk(self, fault: DiskFault) -> None:
        """Give the disk a fault, until the node is started again. If all I/O fails, half of the machines need a reboot."""
        self._disk_fault = fault
        self.needs_reboot = fault is ALL_IO_FAILS and self.dice.random() < 0.5

    def repair(self) -> None:
        """Repair the machine. The data on its disk stay as they are."""
        self._calls_until_death = None
        self._disk_fault = None
        self.paused_until = self.slow_until = self.drops_large_until = self.stalled_until = 0.0
        self.under_repair = False

    def _before_call(self, call: str, path: Path) -> None:
        """Let the faults of `die_at_call` and `break_disk` strike. `SimFiles` calls this before each disk call."""
        if self._calls_until_death is not None:
            self._calls_until_death -= 1
            if self._calls_until_death <= 0:
                raise ProcessEnds
        fault = self._disk_fault
        if fault is not None and call in fault.failing_calls:
            raise OSError(fault.error_number, os.strerror(fault.error_number), str(path))

    def disk_delay(self) -> float:
        """Return how long the disk takes this time."""
        limit = self.simulation.faults.fsync_ms_max * self.slowness
        if self.simulation.now < self.slow_until:
            limit = 10 * limit + 50.0
        until_stall_ends_ms = self.stalled_until - self.simulation.now
        stall_ms = max(0.0, min(self.stall_ms, until_stall_ends_ms))
        return self.dice.random() * limit + stall_ms

    def lose_power(self, dice: random.Random) -> bool:
        """Cut the power, and keep a random part of the unsynced data. Return whether a write was torn."""
        pending = self.disk.pending
        roll = dice.random()
        if roll < 0.3:  # the changes reached the disk in order, up to some point
            self.disk.power_fails(pending[: dice.randint(0, len(pending))])
            return False
        if roll < 0.9:
            return self._lose_power_out_of_order(dice)
        self.disk.power_fails([])  # no change reached the disk
        return False

    def _lose_power_out_of_order(self, dice: random.Random) -> bool:
        """Keep or lose each unsynced change, and each sector of a write, on its own. Return whether a write was torn."""
        kept: list[Change] = []
        is_torn = False
        for change in self.disk.pending:
            if isinstance(change, Write) and _spans_sectors(change):
                sectors = list(_sectors(change))
                kept_sectors = [sector for sector in sectors if dice.random() < 0.5]
                kept.extend(kept_sectors)
                if 0 < len(kept_sectors) < len(sectors):
                    is_torn = True
            elif dice.random() < 0.5:
                kept.append(change)
        self.disk.power_fails(kept)
        return is_torn

    def holds_on_disk(self, entry: Entry) -> bool:
        """Return whether the exact bytes of the entry are on the disk, whatever is in memory."""
        tree = self.disk.durable  # `names[directory][name]` is an inode, and `contents[inode]` has a file's bytes
        data_directory = tree.names[ROOT].get(DATA.name)
        if data_directory is None:
            return False
        log_directory = tree.names[data_directory].get(LOG_DIRECTORY)
        if log_directory is None:
            return False
        files = tree.names[log_directory]
        segment_names = [name for name in sorted(files, reverse=True) if name.endswith(".seg")]
        for name in segment_names:
            first_index = int(name.removesuffix(".seg"))
            if first_index <= entry.index and tree.contents[files[name]].find(entry.record) >= 0:
                return True
        return False

    # -- starting ----------------------------------------------------------------------------------

    def open(self, *, stores: bool, starts: bool = True) -> DataDir:
        """Return the opened data directory.

        Args:
            stores: Whether the log and the snapshots are opened too.
            starts: Whether the node is going to run, so that its boot counter is raised.

        Raises:
            RaftError: The directory cannot be used.
            ProcessEnds: The process died at a disk call.
        """
        return DataDir(
            DATA,
            CLUSTER,
            self.node_id,
            files=self.files,
            segment_bytes=SEGMENT_BYTES,
            prepare_ahead=False,
            open_stores=stores,
            starts=starts,
        )

    def create_directory(self) -> None:
        """Create an empty data directory with a new incarnation. No fault happens meanwhile."""
        self._calls_until_death = None
        self._disk_fault = None
        with closing(self.open(stores=False)) as data_dir:
            self.me = PeerId(self.node_id, data_dir.identity.incarnation)

    def bootstrap_directory(self, membership: Membership) -> None:
        """Write the identity that the bootstrap of a cluster leaves (`lifecycle/bootstrap`)."""
        data_dir = self.open(stores=False)
        identity = data_dir.identity
        data_dir.save_identity(
            msgspec.structs.replace(identity, cluster_id="c", bootstrap_state=BootstrapState.STARTED, membership=membership)
        )
        data_dir.close()

    def start(self) -> Restored | None:
        """Start a process on this disk. Return None if it cannot start (`broken` says why) or dies
        during the start.
        """
        self.start_number += 1
        if self.needs_reboot:
            self.lose_power(self.dice)
            self.needs_reboot = False
        self._disk_fault = None
        self.has_rolled_back_memory = False
        self.open_process()
        try:
            return self._recover_and_create_engine()
        except ProcessEnds:
            self.simulation.crash(self, power=self._death_cuts_power, how="crash_at_disk_call")
        except (RaftError, OSError) as error:
            self.broken = f"{type(error).__name__}: {error}"
            self._check_failed_start(error)
            self.disk.kill()
        return None

    def _check_failed_start(self, error: RaftError | OSError) -> None:
        """Report a violation if a state machine on disk has prevented the start, although no fault altered its data.

        Such a state machine must survive every crash. Other failures are not judged here: they leave the
        node `broken`, for the simulated operator to repair.
        """
        may_have_store_on_disk = self.simulation.faults.durable_share > 0
        # The errors of `FileStore` and of `consistency_check` share no field, but all of them name the state machine.
        has_store_failed = may_have_store_on_disk and "the state machine" in str(error)
        if has_store_failed and not self.is_rotten:
            self.simulation.violated(f"durability: {self.me} does not start: {error}")

    def _recover_and_create_engine(self) -> Restored:
        self.data_dir = data_dir = self.open(stores=False)
        self.me = PeerId(self.node_id, data_dir.identity.incarnation)
        data_dir.open_stores()
        data_dir.ensure_first_entry()
        self.machine = self._new_machine()
        restored = restore_node(data_dir.log, data_dir.snapshots, self.machine)
        self._check_recovered_log(data_dir, restored)
        if self.simulation.faults.exchanges_starts:
            restored = self._set_up_copy_detection(data_dir, restored)
        self._create_engine(data_dir, restored)
        return restored

    def _check_recovered_log(self, data_dir: DataDir, restored: Restored) -> None:
        """Check that no durable data was lost, and let the model of the log continue from what was found."""
        recovered = _read_and_verify_log(data_dir, restored)
        self.simulation.checks.recovered(self, recovered)
        self._reset_log_model(recovered)
        self.is_rotten = False  # every byte of the log was verified

    def _set_up_copy_detection(self, data_dir: DataDir, restored: Restored) -> Restored:
        """Let the node compare its boots with its peers. Return `restored` with the directory's exclusion, if any."""
        self.handshakes = Handshakes(self, data_dir)
        self.confirming = Confirming(self, data_dir, self.handshakes.boots)
        self.takes_no_part = self.confirming.is_excluded
        directory = self.confirming.directory
        return msgspec.structs.replace(restored, excluded=directory.excluded, known_committed=directory.known_committed)

    def _create_engine(self, data_dir: DataDir, restored: Restored) -> None:
        self.broken = ""
        self.tickets = Tickets()
        self._last_post_due_at = self.simulation.now
        self._dispatcher = self._new_dispatcher(data_dir, restored)
        restored = msgspec.structs.replace(restored, first_read_id=int(self.dice.random() * READ_IDS))
        self.engine = Engine(self.simulation.config, self.me, restored, self.dice.random, self.clock())

    def _new_dispatcher(self, data_dir: DataDir, restored: Restored) -> Dispatcher:
        """Return the real dispatcher and workers, on simulated threads and the simulated network."""
        threads = _Threads(self)
        cache = EntryCache(restored.last.index, CACHE_BYTES)
        return Dispatcher(
            config=self.simulation.config,
            log=data_dir.log,
            snapshots=data_dir.snapshots,
            transport=_Transport(self),
            tickets=self.tickets,
            cache=cache,
            log_worker=_LogWorker(self),
            apply_worker=ApplyWorker(
                state_machine=self.machine,
                snapshots=data_dir.snapshots,
                log=data_dir.log,
                cache=cache,
                threads=threads,
                post=self.post,
                applied=restored.applied,
                membership=membership_at(restored),
            ),
            threads=threads,
            post=self.post,
            clock=self.clock,
        )

    def _new_machine(self) -> CheckedMachine:
        """Return a state machine, on disk or in memory. The choice depends only on the seed and the
        node id, so that every start of the node makes the same choice.
        """
        simulation = self.simulation
        share = simulation.faults.durable_share
        roll = random.Random(f"{simulation.seed} {self.node_id}").random()  # noqa: S311 (repeatable)
        if roll < share and simulation.workload is None:
            return CheckedFileStore(self, FileStore(DATA, self.files))
        return CheckedMachine(self)

    def begin(self, restored: Restored) -> None:
        """Carry out the first commands of the started engine."""
        assert self.engine is not None
        commands = self.engine.start(self.clock())
        self.simulation.record(self, Booted(restored, self.start_number), commands)
        self._carry_out(commands)
        self._tick()
        if self.confirming is not None:
            self.confirming.begin()
        if self.simulation.faults.images_per_s:
            self.later(0.0, lambda: exchange_reports(self))

    def _reset_log_model(self, content: DiskImage) -> None:
        """Tell the checks that the log holds exactly `content`, and that all of it is durable."""
        self.view = content
        self.durable = content.copy()
        self.unreported.clear()

    def hold(self, held: SavedDisk) -> None:
        """Replace the disk, with the record of its durable data. No process may run."""
        self.disk = held.disk
        self.durable = held.durable.copy()
        self.view = held.durable.copy()
        self.unreported = deque(held.unreported)
        self.open_process()

    def expect_empty_log(self, hard_state: HardState) -> None:
        """Record that the log was removed, so that the next start is expected to find only `hard_state`."""
        self._reset_log_model(DiskImage(hard_state))
        self.is_rotten = False
        self.broken = ""

    # -- ending ------------------------------------------------------------------------------------

    def end(self) -> None:
        """End the process. Its disk stays."""
        self.start_number += 1
        self.engine = None
        self._dispatcher = None
        self.data_dir = None
        self.handshakes = self.confirming = None
        self._calls_until_death = None
        self.disk.kill()
        # The answers run the callbacks of the callers, so the old tickets are detached first.
        tickets = self.tickets
        self.tickets = Tickets()
        tickets.answer_all("the process is gone")

    def fail(self, reason: str) -> None:
        """Stop the engine because of an error, as `EngineLoop.fail` does."""
        if os.strerror(errno.EMFILE) in reason:
            self.simulation.violated(f"descriptors are kept for the stores: {self.me} ended: {reason}")
        self.simulation.failed(self, reason)

    # -- events ------------------------------------------------------------------------------------

    def feed(self, event: Event) -> None:
        """Give `event` to a running engine. If the node is paused, do it later."""
        if self.engine is None:
            return
        if self.simulation.now < self.paused_until:
            self.later(self.paused_until - self.simulation.now, lambda: self.feed(event))
            return
        engine = self.engine
        dispatcher = self._dispatcher
        assert dispatcher is not None
        dispatcher.before_event(event)
        try:
            commands = engine.handle(event, self.clock())
        except RolledBack as error:
            self._fence_and_fail(str(error))
            return
        except Fatal as error:  # `guarded` would take a contradicted entry for the result of a fault
            if isinstance(error, Panicked):
                raise
            raise AssertionError(f"committed is for ever: {self.me} stops: {error}") from error
        if not commands and isinstance(event, Ticked):
            self.simulation.record(self, event, commands)
            return  # most events are ticks that change nothing
        invariants.check(engine.state)
        self.simulation.record(self, event, commands)
        if commands:
            self._carry_out(commands)
        is_still_running = self.engine is engine  # the commands may have ended the process
        if is_still_running and not self.has_rolled_back_memory:
            self.simulation.checks.node(self, engine)

    def _fence_and_fail(self, why: str) -> None:
        """Stop an engine that has found that it lacks acknowledged data. As a real node does, fence
        its directory, so that the node stays excluded after a restart.
        """
        data_dir = self.data_dir
        if data_dir is not None and self.confirming is not None:
            self.guarded(lambda: data_dir.fence(why))
            self.simulation.note("fenced", f"{self.me} {why}")
        if self.engine is not None:  # a disk fault while fencing may have ended the process already
            self.fail(why)

    def post(self, event: Event) -> None:
        """Report the result of a command to the engine, in order, at once or a little later."""
        now = self.simulation.now
        # The event is due after a random delay, mostly near 0 ms, but never before the previous event.
        self._last_post_due_at = max(self._last_post_due_at, now + self.dice.random() ** 3)
        if isinstance(event, SnapshotBuilt | SnapshotInstalled):
            self.simulation.checks.state_at(self, self.machine)
        self.later(self._last_post_due_at - now, lambda: self.feed(event))

    def _carry_out(self, commands: list[Command]) -> None:
        """Check the log commands and add them to the model of the log. Then give all commands to the dispatcher."""
        dispatcher = self._dispatcher
        if dispatcher is None:
            return
        for command in commands:
            if isinstance(command, LogCommand):
                if not self.has_rolled_back_memory:
                    self.simulation.checks.log_changes(self, command)
                self.view.do(command)
                self.unreported.append(command)

        def carry_out() -> None:
            dispatcher.dispatch(commands)
            dispatcher.flush()

        self.guarded(carry_out)

    def _tick(self) -> None:
        """Send ticks to the engine while this process runs."""
        start_number = self.start_number
        self.feed(_TICKED)
        if self.start_number == start_number:
            interval_ms = self.simulation.config.tick_interval_ms / self.rate
            jitter = 0.9 + 0.2 * self.dice.random()
            self.later(interval_ms * jitter, self._tick)


class _LogWorker(LogWorker):
    """The writer of the log without its thread. The writer begins a batch when there is work, syncs
    the batch later, and reports the sync later still.
    """

    def __init__(self, node: SimNode) -> None:
        assert node.data_dir is not None
        self._use(node.data_dir.log)  # sets `_log`, `_sync` and `_seal`
        self._node = node
        self._waiting: list[LogCommand] = []
        self._busy = False

    def put(self, commands: Sequence[LogCommand]) -> None:
        self._waiting.extend(commands)
        if not self._busy:
            self._busy = True
            self._node.later(self._node.dice.random() * 0.2, self._write_batch)

    def _write_batch(self) -> None:
        batch = self._waiting
        self._waiting = []
        perform(self._log, batch)
        self._node.later(self._node.disk_delay() + self._node.sync_ms, lambda: self._sync_batch(batch[-1].io_id))

    def _sync_batch(self, io_id: IoId) -> None:
        """Sync and report the batch that ends with `io_id`, and begin the next one.

        If no batch waits, seal the log, as the real worker does.
        """
        node = self._node
        self._sync()
        while node.unreported and node.unreported[0].io_id <= io_id:
            node.durable.do(node.unreported.popleft())
        node.simulation.record(node, MadeDurable(io_id), [])
        node.later(node.dice.random() * 0.2, lambda: node.feed(LogIoFlushed(io_id)))
        if self._waiting:
            node.later(0.0, self._write_batch)
            return
        self._busy = False
        if self._seal is not None:
            self._seal()


class _Threads(IoThreads):
    """The `IoThreads` in virtual time. Work is done at one moment, and its result is used later."""

    def __init__(self, node: SimNode) -> None:
        self._node = node

    def run[T](self, work: Callable[[], T], then: Callable[[T], None]) -> None:
        node = self._node
        start_number = node.start_number

        def begin() -> None:
            result = work()
            if node.start_number == start_number:
                node.later(node.dice.random() * READ_MS_MAX, lambda: then(result))

        is_installing = node.engine is not None and node.state.installing is not None
        install_ms = node.install_ms if is_installing else 0.0
        node.later(node.dice.random() * READ_MS_MAX + node.disk_delay() / 2 + install_ms, begin)

    def soon(self, then: Callable[[], None]) -> None:
        self._node.later(0.0, then)

    def later(self, delay_ms: float, then: Callable[[], None]) -> None:
        self._node.later(delay_ms, then)


class _Transport(Transport):
    """A `Transport` over the simulated network."""

    def __init__(self, node: SimNode) -> None:
        self._node = node

    def set_peers(self, peers: Mapping[PeerId, NodeAddress]) -> None:
        del peers
        self._node.simulation.at(1.0, self._node.simulation.reconnect_all)

    def send(self, target: PeerId, message: Message) -> None:
        self._node.simulation.send(self._node, target, message)

    async def start(self, events: TransportEvents) -> None:
        """Do nothing: the network knows where every node is."""

    async def close(self) -> None:
        """Do nothing, see `start`."""

    def flush(self) -> None:
        """Do nothing: messages are sent at once."""

    def send_append(self, target: PeerId, request: AppendRequest, entries: Sequence[Entry]) -> None:
        self.send(target, msgspec.structs.replace(request, entries=tuple(entries)))


class CheckedMachine:
    """A state machine whose results are compared with those of other nodes at the same index."""

    def __init__(self, node: SimNode, inner: StateMachine | None = None) -> None:
        workload = node.simulation.workload
        self.inner: StateMachine = inner or (MemoryStore() if workload is None else workload.new_machine())
        self.last_applied = self.inner.applied()
        self._node = node

    def applied(self) -> LogId:
        return self.inner.applied()

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        self._node.simulation.checks.before_apply(self._node, self.last_applied, entries)
        results = self.inner.apply(entries)
        self.last_applied = entries[-1].log_id
        self._node.simulation.checks.applied(self._node, entries, results)
        return results

    def snapshot(self) -> Iterator[bytes]:
        return self.inner.snapshot()

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        self.inner.restore(chunks, last_log_id)
        self.last_applied = last_log_id

    def content(self) -> object:
        """Return the whole state. For the bundled store, this is every key with its value and
        revision.
        """
        workload = self._node.simulation.workload
        inner = self.inner
        if workload is not None:
            return workload.content(inner)
        assert isinstance(inner, MemoryStore)
        all_items = sorted(inner._items.items())  # noqa: SLF001 (all of them)
        return tuple((key, *item) for key, item in all_items if item is not None)


class CheckedFileStore(CheckedMachine, SendsFile):
    """A `CheckedMachine` for a store on disk, whose snapshots are checkpoints."""

    file_format = FileStore.file_format

    def __init__(self, node: SimNode, store: FileStore) -> None:
        super().__init__(node, store)
        self._store = store

    def make_durable(self) -> int:
        self._node.simulation.note("point", f"{self._node.me}")
        return self._store.make_durable()

    def hold_file(self) -> HeldState:
        return self._store.hold_file()

    def check_file(self, path: Path, last_log_id: LogId, progress: Callable[[float], None]) -> None:
        self._store.check_file(path, last_log_id, progress)

    def restore_file(self, path: Path, last_log_id: LogId) -> None:
        self._node.simulation.note("file_installed", f"{self._node.me} {last_log_id}")
        self._store.restore_file(path, last_log_id)
        self.last_applied = last_log_id


def _read_and_verify_log(data_dir: DataDir, restored: Restored) -> DiskImage:
    entries: list[Entry] = []
    entry_count = restored.last.index - restored.purged.index
    while len(entries) < entry_count:
        last_read = LogIndex(restored.purged.index + len(entries))
        entries += data_dir.log.read(last_read, restored.last.index, 1 << 20)
    data_dir.log.verify()
    return DiskImage(restored.hard_state, restored.purged, entries)


def _spans_sectors(write: Write) -> bool:
    return write.offset % SECTOR_BYTES + len(write.data) > SECTOR_BYTES


def _sectors(write: Write) -> Iterator[Write]:
    """Yield the parts of a write that a disk writes completely or not at all."""
    inode = write.node
    offset = write.offset
    data = write.data
    while data:
        size = SECTOR_BYTES - offset % SECTOR_BYTES
        yield Write(inode, offset, data[:size])
        offset = offset + size
        data = data[size:]
