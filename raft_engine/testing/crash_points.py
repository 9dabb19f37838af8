"""Finds every crash that a script of calls on a store can meet, and checks the store after each
one.

The store reaches the disk through `Files`. It runs once on a simulated disk that records each
change and each sync. Every moment between two of these steps is a crash point. At each crash point,
these are tried:

    power lost               any part of the unsynced data may have reached the disk; a write may be torn at every sector
    killed                   the process ends and the kernel keeps what was written; the power fails at any later moment,
                             during the next start or while the store is used after it
    call failed              one call fails with EIO or ENOSPC: not done, half done or done; then the process ends or the
                             power fails
    recovery cut             a second crash interrupts the start after the first crash, at any moment
    recovery failed          one call fails during the start after a crash
    file altered             a byte or a sector of a properly closed file is changed

After a crash, the store must hold a *legal* state: the state after some call, or a state in the middle
of the interrupted call. It must never hold less than what was durable (`Call.is_promise`).
The content that a store has *shown* after a start must be there again after the next crash.
An altered file must change nothing or must be refused. It must never be read as valid data.

To test a `LogStorage` of your own (for a `SnapshotStorage`, see `snapshot_scripts`):

    from raft_engine.testing.crash_points import explore
    from raft_engine.testing.log_scripts import LOG_SCRIPTS, log_subject

    subject = log_subject(lambda directory, files: MyLog(directory, files))
    print(sum(explore(subject, script).total for script in LOG_SCRIPTS))

With up to six unsynced changes, every subset of them is tried as the part that reaches the disk. With
more changes, a sample of the subsets is tried. On the simulated disk, an unsynced rename may survive a
crash even if an earlier rename in the same directory is lost. Journalling file systems keep renames in
order, so the test is stricter than they are.

Source: ALICE and BOB (Pillai et al., OSDI 2014); CrashMonkey and ACE (Mohan et al., OSDI 2018).
"""

from __future__ import annotations

import errno
import random
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Final

from raft_engine.errors import RaftError, StorageError
from raft_engine.testing.crash_scripts import DATA, Call, Recording, Script, Subject
from raft_engine.testing.crash_starts import Starts, WatchedFiles
from raft_engine.testing.failing_files import Extent, FailingFiles
from raft_engine.testing.sim.disk import SECTOR_BYTES, Loss, SimDisk, SimFiles, Step, Tree, Write, losses

__all__ = ["DATA", "Call", "CrashPointFailure", "Effort", "Report", "Script", "Subject", "explore"]

_VIEWS_IN_MESSAGE_MAX: Final = 5
_NOTHING_LOST: Final = 0
_ALL_LOST: Final = 1
"""The numbers that `losses` gives to the two extreme power losses."""
_ERRORS: Final = (errno.EIO, errno.ENOSPC)
# Every run of a script draws the same random numbers, and so writes the same bytes. The preparation and the
# recoveries draw other numbers, as separate processes would.
_SCRIPT_SEED: Final = "first"
_PREPARATION_SEED: Final = "before"
_RECOVERY_SEED: Final = "again"


@dataclass(frozen=True)
class Effort:
    """The share of the possible cases that is checked. For each attribute, 1 means all cases, and n
    means one in n.

    Attributes:
        recoveries_every: The starts after a power loss that are interrupted.
        cuts_every: The ways to interrupt such a start that are tried.
        failed_recoveries_every: The starts after a power loss in which each disk call is made to fail.
        go_on_every: The power losses after which the recovered store gets further calls.
        kills_then_calls_every: The kills after which the store is used until the power fails.
        losses_every: The power losses that are tried after such a kill.
        bytes_every: The bytes of a closed store that are altered.
    """

    recoveries_every: int = 1
    cuts_every: int = 1
    failed_recoveries_every: int = 1
    go_on_every: int = 1
    kills_then_calls_every: int = 1
    losses_every: int = 1
    bytes_every: int = 1


THOROUGH: Final = Effort()
QUICK: Final = Effort(
    recoveries_every=150,
    cuts_every=10,
    failed_recoveries_every=60,
    go_on_every=12,
    kills_then_calls_every=5,
    losses_every=2,
    bytes_every=41,
)
"""The effort for tests: every crash point, and a sample of the faults during recovery."""


class CrashPointFailure(AssertionError):
    """The store is wrong after a crash point. The message names the script, the crash point, and
    the expected and actual state.
    """


@dataclass
class Report:
    """How many crash points of each kind were checked."""

    script: str
    points: Counter[str] = field(default_factory=Counter)

    @property
    def total(self) -> int:
        return self.points.total()


def explore[S, V](
    subject: Subject[S, V], script: Script[S, V], effort: Effort = THOROUGH, starts: Starts[V] | None = None
) -> Report:
    """Run a script against a store and check its recovery from every possible crash.

    Args:
        subject: The store, from `log_subject` or `snapshot_subject`.
        script: The calls to make, such as one of `LOG_SCRIPTS` or `SNAPSHOT_SCRIPTS`.
        effort: The share of the crash points to check; by default all.
        starts: A cache to share between the scripts of one subject, which saves repeated
            recoveries.

    Returns:
        A report whose `total` is the number of crash points checked.

    Raises:
        CrashPointFailure: The store recovered to a wrong state. The message names the crash point,
            and the expected and the actual state.
    """
    exploration = _Exploration(subject, script, effort, starts or Starts())
    exploration.power_losses()
    exploration.kills()
    exploration.failed_operations()
    exploration.altered_files()
    return exploration.report


class _Exploration[S, V]:
    """Checks all crash points of one script.

    The script first runs without a crash, and the disk records its *journal*. Repeating a part of that journal
    on a copy of the initial disk then gives the disk at any moment, without running the store again.

    - A *call* is a call of the store, and the opening counts as the first. Its *stages* are the contents that
      the store may hold during the call. The last stage is the content after it.
    - An *operation* is a request of the store to the disk, such as a write or a rename.
    - A *step* is a change or a sync in the journal.
    - A *loss* is one possible result of a power failure: a choice of the unsynced changes that survive.
    - `S` is the type of the open store. `V` is the type of a view: the store's content as a comparable value.

    `legal` lists the contents that the store may show, `where` describes the crash point for the message
    of a failure, and `kind` is the name under which a check is counted in the report.

    The check of power losses has two depths. `_explore_loss` starts the store, and sometimes adds a second fault.
    `_check_after_loss` only starts the store and compares its content, so it serves for the last fault of a series.
    """

    def __init__(self, subject: Subject[S, V], script: Script[S, V], effort: Effort, starts: Starts[V]) -> None:
        self._subject = subject
        self._script = script
        self._effort = effort
        self._initial_content = subject.blank if script.before is None else script.before
        """The content of the store before the script opens it."""
        # Many crash points leave the same disk after the same calls. These sets have the keys of those already checked.
        self._explored_losses: set[tuple[int, ...]] = set()
        self._judged_kills: set[tuple[int, ...]] = set()
        self._recovery_cache = starts
        self._occasions: Counter[str] = Counter()
        self.report = Report(script.name)
        self._recording = self._record_script()

    # --- the kinds of crash points ----------------------------------------------------------------

    def power_losses(self) -> None:
        """The power fails at every moment."""
        disk = self._recording.start.copy()
        for steps_done in range(len(self._recording.journal) + 1):
            if steps_done:
                disk.repeat(self._recording.journal[steps_done - 1])
            calls_returned = self._recording.completed(steps_done)
            self._explore_new_losses(disk, calls_returned, "power lost", f"{self._where(steps_done)}: power lost")

    def kills(self) -> None:
        """Kill the process at every moment at which the kernel holds data that the disk lacks."""
        disk = self._recording.start.copy()
        for steps_done, step in enumerate(self._recording.journal, 1):
            disk.repeat(step)
            if not disk.pending:
                continue
            legal = self._recording.legal(self._recording.completed(steps_done), self._initial_content)
            disk_at_kill = disk.copy()
            where = f"{self._where(steps_done)}: killed"
            self._add_to_report("killed")
            if self._count_and_sample("killed, then went on", self._effort.kills_then_calls_every):
                self._cut_power_during_further_calls(disk_at_kill.copy(), legal, where)
            self._cut_power_during_start(disk_at_kill, legal, where, "killed")

    def failed_operations(self) -> None:
        """Fail each disk operation once, to each extent. Then kill the process or cut the power.

        The *extent* says whether the failing operation is not done, half done or done. The operations are not
        known in advance. The first pass, "not done", applies to all of them, so it fails one after the other
        and learns their names. With those names, the later passes skip what cannot happen, such as half a rename.
        """
        names: dict[int, str] = {}  # of the operations, by their number
        for number in count(1):
            name = self._fail_operation(number, Extent.NOT_DONE)
            if name is None:
                break  # the script has no further operation
            names[number] = name
        for extent in (Extent.HALF_DONE, Extent.DONE):
            for number, name in names.items():
                if extent.applies_to(name):
                    self._fail_operation(number, extent)

    def _fail_operation(self, number: int, extent: Extent) -> str | None:
        """Run the script with a failure of this disk operation, and check the disk that is left.

        Returns:
            The name of the operation, or None if the script has fewer than `number` operations.
        """
        error = _ERRORS[number % 2]
        files = FailingFiles(self._recording.start.copy(), number, error, extent, _dice(_SCRIPT_SEED))
        calls_returned = self._run_to_failure(files)
        if files.failed is None:
            return None
        name, path = files.failed
        where = (
            f"call {number} of the disk, {name} of {path}, failed with {errno.errorcode[error]} ({extent.value}) "
            f"in {self._call_name(calls_returned)}"
        )
        self._explore_new_losses(files.disk, calls_returned, "call failed", f"{where}, then power lost")
        self._judge_kill_after_failure(files.disk, calls_returned, f"{where}, then killed")
        return name

    def altered_files(self) -> None:
        """Each byte and each sector of a properly closed store is changed."""
        closed = self._recording.closed
        expected = self._recording.final
        for path, content in closed.image():
            if content is None or not self._subject.is_checked(path):
                continue
            for offset in range(0, len(content), self._effort.bytes_every):
                altered = content[offset] ^ _bits_to_flip(offset)
                self._alter_and_judge(path, offset, bytes([altered]), expected)
            for offset in range(0, len(content), SECTOR_BYTES):
                sector = content[offset : offset + SECTOR_BYTES]
                for filling in (b"\0", b"\xa5"):
                    self._alter_and_judge(path, offset, filling * len(sector), expected)

    def _alter_and_judge(self, path: str, offset: int, data: bytes, expected: V) -> None:
        disk = self._recording.closed.copy()
        node = disk.find(Path(path))
        assert node is not None
        for tree in (disk.visible, disk.durable):
            tree.apply(Write(node, offset, data))
        self._judge_altered(disk, expected, f"{len(data)} bytes from {offset} of {path} altered")

    # --- running the script -----------------------------------------------------------------------

    def _record_script(self) -> Recording[V]:
        """Run the script without a crash. The model must agree with the store after every call."""
        start = SimDisk()
        files = SimFiles(start, dice=_dice(_PREPARATION_SEED))
        files.mkdir(DATA)
        if self._script.prepare is not None:
            self._script.prepare(files)
        start.kill()
        start.settle()
        recording: Recording[V] = Recording(start)
        disk = start.copy()
        disk.journal = recording.journal
        store = self._subject.open(SimFiles(disk, dice=_dice(_SCRIPT_SEED)))
        opened = [self._subject.after_start(self._initial_content)]
        self._record_call(recording, store, opened, "without any crash, after the opening", is_promise=True)
        store = self._record_calls(recording, store, self._script.calls, "without any crash, after")
        self._subject.close(store)
        disk.kill()
        disk.settle()
        recording.closed = disk
        return recording

    def _record_calls(self, recording: Recording[V], store: S, calls: Sequence[Call[S, V]], where: str) -> S:
        for call in calls:
            store = call.do(store)
            stages = call.stages(recording.final)
            self._record_call(recording, store, stages, f"{where} {call.name}", is_promise=call.is_promise)
        return store

    def _record_call(self, recording: Recording[V], store: S, stages: Sequence[V], where: str, *, is_promise: bool) -> None:
        """Add a completed call to the recording, and check that the store holds the call's last stage."""
        recording.stages.append(stages)
        recording.promises.append(is_promise)
        recording.ends.append(len(recording.journal))
        found = self._subject.look(store)
        if not self._subject.agrees(found, stages[-1]):
            raise self._failure(where, [stages[-1]], found)

    def _run_to_failure(self, files: FailingFiles) -> int:
        """Run the script until a call of the store raises, and check how it fails. Return how many calls had returned."""
        subject = self._subject
        calls_returned = 0
        store: S | None = None
        try:
            store = subject.open(files)
            calls_returned += 1
            for call in self._script.calls:
                store = call.do(store)
                calls_returned += 1
        except RaftError:
            if store is not None and subject.refuses_after_failure:
                self._check_it_refuses(store, calls_returned, files)
        except Exception as error:
            raise self._failure(f"{files.failed} failed in {self._call_name(calls_returned)}", None, error) from error
        return calls_returned

    def _check_it_refuses(self, store: S, calls_returned: int, files: FailingFiles) -> None:
        """Check that a store in which a call has failed refuses further changes."""
        stages_of_last_returned = self._recording.stages[calls_returned - 1]
        content_before_failure = stages_of_last_returned[-1]
        try:
            for call in self._subject.go_on(content_before_failure):
                store = call.do(store)
        except RaftError:
            return
        raise self._failure(
            f"after {files.failed} failed in {self._call_name(calls_returned)}",
            None,
            "the store takes and acknowledges more",
        )

    # --- judging ----------------------------------------------------------------------------------

    def _explore_new_losses(self, disk: SimDisk, calls_returned: int, kind: str, where: str) -> None:
        """Check each possible power loss on `disk`, unless an earlier crash point has left the same."""
        legal = self._recording.legal(calls_returned, self._initial_content)
        for loss in losses(disk):
            key = (loss.key, calls_returned)
            if key not in self._explored_losses:
                self._explored_losses.add(key)
                self._explore_loss(loss, legal, kind, f"{where}, {loss.what}")

    def _explore_loss(self, loss: Loss, legal: list[V], kind: str, where: str) -> None:
        """Start the store on what a crash left. In some cases, interrupt or fail that start, or use
        the store further.
        """
        self._add_to_report(kind)
        if self._count_and_sample("go on", self._effort.go_on_every):
            disk = loss.disk()
            store = self._start_and_check(disk, legal, where)
            self._check_further_calls_survive(store, disk, where)
        else:
            self._check_after_loss(loss, legal, where)
        if self._count_and_sample("recovery cut", self._effort.recoveries_every):
            self._cut_power_during_start(loss.disk(), legal, where, "recovery cut")
        if self._count_and_sample("recovery failed", self._effort.failed_recoveries_every):
            self._fail_operations_during_start(loss.disk(), legal, where)

    def _check_further_calls_survive(self, store: S, disk: SimDisk, where: str) -> None:
        """Make further calls on a recovered store, and check that their effects survive a power loss."""
        recording = self._record_further_calls(store, disk, where)
        self._lose_unsynced_and_expect(
            disk, recording.final, f"{where}; then it went on, and all that was unsynced was lost"
        )
        self._add_to_report("went on")

    def _cut_power_during_further_calls(self, disk: SimDisk, legal: list[V], where: str) -> None:
        """Start the store after a kill and make further calls. Let the power fail at each of their steps.

        A start may have read data that only the kernel's memory holds. The store must not overwrite
        the only durable copy with that data.
        """
        disk.kill()
        store = self._start_and_check(disk, legal, where)
        recording = self._record_further_calls(store, disk, where)
        self._subject.close(store)

        def count_and_sample(_loss_number: int) -> bool:
            return self._count_and_sample("went on, then power lost", self._effort.losses_every)

        replica = recording.start  # a copy of the disk from before the further calls
        stages_of_opening = recording.stages[0]
        content_at_start = stages_of_opening[-1]
        for steps_done, step in enumerate(recording.journal, 1):
            replica.repeat(step)
            expected = recording.legal(recording.completed(steps_done), content_at_start)
            where_cut = f"{where}; then it went on until step {steps_done}, power lost"
            self._check_losses(replica, count_and_sample, expected, "killed, then went on", where_cut)

    def _record_further_calls(self, store: S, disk: SimDisk, where: str) -> Recording[V]:
        """Make some further calls on a started store. Return a recording that begins with its
        present disk.
        """
        recording: Recording[V] = Recording(disk.copy())
        disk.journal = recording.journal
        found = self._subject.look(store)
        self._record_call(recording, store, [found], where, is_promise=True)
        try:
            self._record_calls(recording, store, self._subject.go_on(found), f"{where}; then it went on with")
        except RaftError as error:
            raise self._failure(f"{where}; the recovered store cannot go on", None, error) from error
        return recording

    def _judge_kill_after_failure(self, disk: SimDisk, calls_returned: int, where: str) -> None:
        """Kill the process whose operation has failed. The next start must show a legal content, and keep it."""
        disk.kill()
        # After a kill, the next start reads what the kernel holds (`visible`), which may not be durable yet.
        key = (_content_hash(disk.visible), _content_hash(disk.durable), calls_returned, len(disk.pending))
        if key in self._judged_kills:
            return
        self._judged_kills.add(key)
        legal = self._recording.legal(calls_returned, self._initial_content)
        found = self._start_check_and_close(disk, legal, where)
        self._add_to_report("call failed")
        self._lose_unsynced_and_expect(disk, found, f"{where}, started, and all that was unsynced was lost")

    def _cut_power_during_start(self, disk: SimDisk, legal: list[V], where: str, kind: str) -> None:
        """Kill the process on `disk`, and let the power fail at each step of the next start.

        The start first runs undisturbed, to record its steps. These steps are then repeated one by one on a
        replica of the disk. A power loss between them may leave any legal content. After the last step, the
        store has shown its content, so only that content is allowed.
        """

        def count_and_sample(_loss_number: int) -> bool:
            return self._count_and_sample(kind, self._effort.cuts_every)

        def take_extreme_or_sample(loss_number: int) -> bool:
            return loss_number in {_NOTHING_LOST, _ALL_LOST} or count_and_sample(loss_number)

        replica = disk.copy()
        disk.kill()
        steps, shown = self._record_start(disk, legal, where)
        for steps_done, step in enumerate(steps, 1):
            replica.repeat(step)
            is_still_starting = steps_done < len(steps)
            if is_still_starting:
                self._check_losses(replica, count_and_sample, legal, kind, f"{where}; recovery cut after step {steps_done}")
        # The start is complete.
        self._check_losses(replica, take_extreme_or_sample, [shown], kind, f"{where}; recovery cut after step {len(steps)}")

    def _record_start(self, disk: SimDisk, legal: list[V], where: str) -> tuple[list[Step], V]:
        """Start the store and close it. Return the steps of the start, and the content that it has shown."""
        journal: list[Step] = []
        disk.journal = journal
        store = self._start_and_check(disk, legal, where)
        shown = self._subject.look(store)
        steps_of_start = journal.copy()  # without the steps of the closing
        self._subject.close(store)
        return steps_of_start, shown

    def _check_losses(self, disk: SimDisk, is_due: Callable[[int], bool], legal: list[V], kind: str, where: str) -> None:
        """Check the store after each possible power loss on `disk` whose number `is_due` accepts."""
        for loss in losses(disk, is_due):
            self._check_after_loss(loss, legal, f"{where}, {loss.what}")
            self._add_to_report(kind)

    def _fail_operations_during_start(self, disk: SimDisk, legal: list[V], where: str) -> None:
        """Let each disk operation of a start fail in turn. The next start must show a legal content, and keep it."""
        for number in count(1):
            files = FailingFiles(disk.copy(), number, _ERRORS[number % 2], Extent.NOT_DONE, _dice(_RECOVERY_SEED))
            try:
                self._subject.close(self._subject.open(files))
            except RaftError:
                pass
            except Exception as error:
                raise self._failure(f"{where}; {files.failed} failed in the recovery", None, error) from error
            if files.failed is None:
                return
            files.disk.kill()
            where_failed = f"{where}; {files.failed} failed in the recovery"
            found = self._start_check_and_close(files.disk, legal, where_failed)
            self._lose_unsynced_and_expect(files.disk, found, f"{where_failed}; started again, then power lost")
            self._add_to_report("recovery failed")

    def _judge_altered(self, disk: SimDisk, expected: V, where: str) -> None:
        """Check that the store refuses an altered file, or shows the content from before the change."""
        self._add_to_report("file altered")
        with ExitStack() as cleanup:
            try:
                store = self._subject.open(SimFiles(disk, dice=_dice(_RECOVERY_SEED)))
                cleanup.callback(self._subject.close, store)
                found = self._subject.look(store)
            except StorageError:
                return
            except Exception as error:
                raise self._failure(where, None, error) from error
        if not self._subject.agrees(found, self._subject.after_start(expected)):
            raise self._failure(where, [expected], found)

    def _lose_unsynced_and_expect(self, disk: SimDisk, expected: V, where: str) -> None:
        """Drop the unsynced changes of `disk`, and check that the store still shows `expected`."""
        disk.pending.clear()
        only_possible_loss = next(losses(disk))
        self._check_after_loss(only_possible_loss, [expected], where)

    def _check_after_loss(self, loss: Loss, legal: list[V], where: str) -> None:
        """Check what the store shows after a power loss. The store is started only if the result is
        not cached.
        """
        found = self._recovery_cache.shown(loss)
        if found is not None:
            self._check_is_legal(found, legal, where)
            return
        files = WatchedFiles(loss.disk(), _dice(_RECOVERY_SEED))
        store, found = self._start_and_check_on_files(files, legal, where)
        self._subject.close(store)
        self._recovery_cache.note(loss, files, found)

    def _start_check_and_close(self, disk: SimDisk, legal: list[V], where: str) -> V:
        """Start the store, check its content, close it, and return the content."""
        store, found = self._start_and_check_on_files(SimFiles(disk, dice=_dice(_RECOVERY_SEED)), legal, where)
        self._subject.close(store)
        return found

    def _start_and_check(self, disk: SimDisk, legal: list[V], where: str) -> S:
        """Start the store, check its content, and return the open store."""
        store, _found = self._start_and_check_on_files(SimFiles(disk, dice=_dice(_RECOVERY_SEED)), legal, where)
        return store

    def _start_and_check_on_files(self, files: SimFiles, legal: list[V], where: str) -> tuple[S, V]:
        """Start the store. Return the store and its content, which must be one of `legal`."""
        try:
            store = self._subject.open(files)
            found = self._subject.look(store)
        except Exception as error:
            raise self._failure(where, legal, error) from error
        self._check_is_legal(found, legal, where)
        return store, found

    def _check_is_legal(self, found: V, legal: list[V], where: str) -> None:
        expected = [self._subject.after_start(view) for view in legal]
        if not any(self._subject.agrees(found, view) for view in expected):
            raise self._failure(where, expected, found)

    # --- helpers ----------------------------------------------------------------------------------

    def _count_and_sample(self, kind: str, every: int) -> bool:
        """Count an occasion for a check of this kind, and return True for one in `every` occasions.

        The length of the script's name serves as an offset, so that scripts sample different moments.
        """
        self._occasions[kind] += 1
        return (self._occasions[kind] + len(self._script.name)) % every == 0

    def _add_to_report(self, kind: str) -> None:
        self.report.points[kind] += 1

    def _where(self, steps_done: int) -> str:
        return f"step {steps_done} of {len(self._recording.journal)}, in {self._call_name(self._recording.completed(steps_done))}"

    def _call_name(self, calls_returned: int) -> str:
        if calls_returned == 0:
            return "the opening"
        if calls_returned > len(self._script.calls):
            return "nothing more"
        return f"call {calls_returned} ({self._script.calls[calls_returned - 1].name})"

    def _failure(self, where: str, legal: list[V] | None, found: object) -> CrashPointFailure:
        found_text = f"{type(found).__name__}: {found}" if isinstance(found, BaseException) else repr(found)
        views = [f"  legal is {view!r}" for view in legal or ()]
        if len(views) > _VIEWS_IN_MESSAGE_MAX:
            first_views, omitted_views, last_views = views[:2], views[2:-2], views[-2:]
            views = [*first_views, f"           … {len(omitted_views)} more …", *last_views]
        return CrashPointFailure("\n".join([f"{self._script.name}: {where}", f"  found    {found_text}", *views]))


def _dice(seed: str) -> random.Random:
    """Return the store's source of random numbers."""
    return random.Random(seed)  # noqa: S311 (an exploration must be repeatable)


def _bits_to_flip(offset: int) -> int:
    """Return a mask of all bits for an odd offset. For the even offsets, return each single bit in turn."""
    if offset % 2:
        return 0xFF
    return 1 << (offset // 2 % 8)


def _content_hash(tree: Tree) -> int:
    return hash(tuple(tree.files()))
