"""The entries that a member writes by itself: its versions, its program, and the ages of leases.

Members may run different versions of the application's class. So each member announces its program in the log, and
writes no command before that. `due_entries` decides what a member has yet to tell, and `Announcer` writes it.

**Reports**

`Report(key, value)` sets one key of `State.versions`, which state.py explains. For example, node 7 may write:

    Report(-7, 5)            Node 7 knows version 5 of this package's entries.
    Report(7, 2)             Node 7 has commands with `since=2`.
    Report(CLUSTER, SORTED)  All nodes must sort their dicts when version 3 begins.
    Report(CALLS, RECORDED)  The cluster no longer keeps plain calls.

**Formats**

These entries are in the plain form (codec.py), with the following names and arguments:

- The empty name, for a report: `node`, which is the key; `version`; `members`.
- `-deployment`: `node`; `members`; `program`, the msgpack of a `Program`, whose id is the first 12
  hexadecimal digits of its SHA-256; `first_values`, the msgpack `[[attribute, …], frames]`, whose
  frames have the first values of those attributes that are unchanged; `code`. The first such entry begins version 5.
- `-program`: the same without `code`. Only logs of version 4 have this entry, and the first one began that version.
- `-prepare_deploy`: `program`, a `Program` or nil. A member writes it for a caller of `prepare_deploy`.
- `-time`: `since`, the index of the previous such entry; `passed_ms` since then; `ages` of leases in
  ms, by the index of their last change.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.errors import RaftError, Rejected, WaitTimeout
from raft_engine.recipes.definition.calls import decode_call, encode_call
from raft_engine.recipes.definition.program import Program, Programs
from raft_engine.recipes.stored.leases import Lease, TimeNote
from raft_engine.recipes.stored.state import CALLS, CLUSTER, EXACT, PLAIN_CALLS, RECORDED, SORTED, TRACKED, State
from raft_engine.recipes.versions.first_values import Deployment, unsettled_values
from raft_engine.recipes.versions.replaying import may_fail_from_start
from raft_engine.recipes.versions.set_aside import set_aside
from raft_engine.recipes.versions.starting import check_version, warn_of_revived
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.deploys import SetAside
from raft_engine.types.unreadable import UNREADABLE

RECIPES_VERSION: Final = TRACKED
"""The version of this package's entries. state.py lists the earlier ones, which are only read."""
REPORT: Final = ""
ANNOUNCEMENT: Final = "-program"
DEPLOYMENT: Final = "-deployment"
EXPECTATION: Final = "-prepare_deploy"
TIME_NOTE: Final = "-time"
"""The names of the entries that a member writes by itself. No command can have such a name."""
PAUSE_S: Final = 0.5
"""The pause between two scans of the leases."""
BUSY_PAUSE: Final = 100
"""The pause is at least this multiple of the CPU time of a scan."""
RESULTS_S: Final = 660.0
"""The least time for which a result is kept. It exceeds the longest `timeout_s` of `connect`."""

logger = logging.getLogger("raft_engine.recipes")


class Report(msgspec.Struct, frozen=True):
    """The arguments of a node's report of its version (see `Replicated.raft_versions`).

    Version 3 of the state begins with the first report after which all `members` know that version.

    Attributes:
        node: The key in `State.versions` that the report sets. Only one kind of key is a plain node id.
    """

    node: int
    version: int
    members: tuple[int, ...] = ()


class Expectation(msgspec.Struct, frozen=True):
    """The arguments of the entry that sets `Programs.expected`."""

    program: Program | None


def entry_of(name: str, arguments: msgspec.Struct) -> bytes:
    """Return the data of a report, an announcement or a time note."""
    return encode_call(name, msgspec.structs.asdict(arguments), 0)


def is_written_unasked(data: bytes) -> bool:
    """Return whether an entry's data is a report, an announcement or a time note."""
    try:
        return decode_call(data).name in {REPORT, ANNOUNCEMENT, DEPLOYMENT, TIME_NOTE}
    except UNREADABLE:
        return False


def members_of(raft: ServiceRaft) -> Collection[int]:
    """Return the ids of the voters and learners."""
    return outline_of(raft).membership.membership.nodes


def due_entries(state: State, node: int, members: Collection[int], *, has_snapshot: bool) -> list[bytes]:
    """Return the entries that a node still has to write. More may become due once these are applied."""
    if _may_differ_in_order(state):
        return [
            entry_of(REPORT, report)
            for report in _reports_to_agree_on_order(state, node, members, has_snapshot=has_snapshot)
        ]
    entries = [entry_of(REPORT, report) for report in _due_reports(state, node)]
    if _is_announcement_due(state, node):
        announcement = Deployment(node, tuple(members), state.full_program.encoded, unsettled_values(state), state.code)
        entries.append(entry_of(DEPLOYMENT, announcement))
    return entries


def _due_reports(state: State, node: int) -> list[Report]:
    reports = []
    if state.versions.get(CALLS) == PLAIN_CALLS:
        reports.append(Report(CALLS, RECORDED))
    commands_version = max((command.since for command in state.commands.values()), default=1)
    if state.versions.get(node, 1) != commands_version:  # a member of 0.9.0 holds such commands back until it is told
        reports.append(Report(node, commands_version))
    if state.versions.get(-node) != RECIPES_VERSION or not state.is_exact:
        # With only this node as `members`, the report begins version 3 at once.
        reports.append(Report(-node, RECIPES_VERSION, members=(node,)))
    return reports


def _is_announcement_due(state: State, node: int) -> bool:
    """Return whether this node has yet to announce its program, or the hash of its code."""
    programs = state.programs
    if state.version < TRACKED:
        return True
    return programs.of_members.get(node) != state.program.id or programs.code.get(node, "") != state.code


def _may_differ_in_order(state: State) -> bool:
    """Return whether 0.2.0 has written the state, and the members have yet to agree on the order of its dicts."""
    if state.is_exact:
        return False
    reports = state.versions.copy()  # another thread may apply a report meanwhile
    return any(key <= CLUSTER and version == SORTED for key, version in reports.items())


def _reports_to_agree_on_order(state: State, node: int, members: Collection[int], *, has_snapshot: bool) -> list[Report]:
    """Return this node's due reports in a state of 0.2.0 ("The order of dicts" in old_snapshots.py)."""
    own_version = Report(-node, RECIPES_VERSION, tuple(members))
    has_reported = state.versions.get(-node) == RECIPES_VERSION
    if has_reported:
        # Only a report can begin version 3, so the node repeats its report once the last other member has left.
        return [own_version] if state.all_know(EXACT, members) else []
    if has_snapshot and state.version != SORTED:
        return [Report(CLUSTER, SORTED), own_version]
    return [own_version]


def _has_due_entry(state: State, node: int, members: Collection[int]) -> bool:
    """Return whether `due_entries` has anything for a member to write, without building the entries."""
    if node not in members:
        return False
    if _may_differ_in_order(state):
        return bool(_reports_to_agree_on_order(state, node, members, has_snapshot=False))
    return bool(_due_reports(state, node)) or _is_announcement_due(state, node)


def _programs_differ(state: State, members: Collection[int]) -> bool:
    """Return whether a program in force has another interface than this node's, or lacks one of its attributes."""
    own = state.program
    programs = state.programs.in_force(members).values()
    return any(other.interface_id != own.interface_id or own.missing_in(other) for other in programs)


async def _check_may_announce(state: State, raft: ServiceRaft) -> None:
    """Check this node's version, for which the other members may have to be asked.

    Some of them may stay silent, but the version is not announced without the leader's answer.

    Raises:
        Refused: Some member is silent, and it is the leader or no leader is known.
    """
    silent = await check_version(state, raft)
    await warn_of_revived(state, raft)
    if not silent:
        return
    leader = raft.current_leader
    if leader is None or leader in silent:
        raise raft.no_leader("no leader has said which attributes have data")


class Announcer:
    """Writes the reports, announcements and time notes of one member, on the engine's event loop."""

    def __init__(self, state: State, leases: Callable[[], Iterable[Lease]]) -> None:
        self._state = state
        self._leases = leases
        self._old_writes: list[tuple[int, int]] = []
        """The session and number of each write whose result `forget_results` will drop at `_forgets_at`."""
        self._forgets_at = 0.0
        self._has_had_call = False
        """Whether a call has caught up with the log since the engine started."""
        self._logged_set_aside: SetAside | None = None
        """The set-aside attributes that the log was last told of, so that each change is logged once."""
        self._ready_with: tuple[Collection[int], Programs, dict[int, int]] | None = None
        """The members, programs and versions with which this node was last found to be ready."""

    def _has_due_entry(self, raft: ServiceRaft) -> bool:
        return _has_due_entry(self._state, raft.node_id, members_of(raft))

    def _is_ready(self, raft: ServiceRaft) -> bool:
        return self._state.version >= TRACKED and not self._has_due_entry(raft)

    async def run(self, raft: ServiceRaft) -> None:
        """Write each entry when it is due, until the engine stops."""
        self._has_had_call = False
        has_caught_up = False  # until then, an outdated state may hide what is due
        was_scan_slow = False
        pause_s = PAUSE_S
        while not raft.is_closed:
            try:
                if not has_caught_up or self._has_due_entry(raft):
                    await self._write_due_entries(raft)
                    has_caught_up = True
                self._log_set_aside(raft)
                if was_scan_slow:
                    time_note, scan_s = await raft.look(InThread(self._forget_and_scan))
                else:
                    time_note, scan_s = await raft.look(self._forget_and_scan)
                await self._write_time_note(raft, time_note)
                await self._snapshot_if_wanted(raft)
                await self._prevent_full_replay(raft)
                was_scan_slow = BUSY_PAUSE * scan_s > PAUSE_S
                pause_s = max(PAUSE_S, BUSY_PAUSE * scan_s)
                await asyncio.sleep(pause_s)
            except Rejected:
                logger.exception(
                    "the leader rejected the description of the replicated class that node %s sent", raft.node_id
                )
                await asyncio.sleep(pause_s)
            except RaftError:  # the next round tries again, unless the engine has stopped
                await asyncio.sleep(pause_s)

    def _log_set_aside(self, raft: ServiceRaft) -> None:
        aside = set_aside(self._state, members_of(raft))
        if aside is not None and aside != self._logged_set_aside:
            logger.warning("%s (hint: %s)", aside.detail, aside.hint)
        elif aside is None and self._logged_set_aside is not None:
            logger.info("no attribute is set aside any longer, and no command pauses")
        self._logged_set_aside = aside

    async def _write_due_entries(self, raft: ServiceRaft) -> None:
        """Write this node's due reports, and the announcement of its program."""

        def due(_machine: object) -> list[bytes]:
            return due_entries(self._state, raft.node_id, members_of(raft), has_snapshot=raft.metrics().snapshot.index > 0)

        await raft.forwarder.catch_up()
        entries = await raft.look(InThread(due))
        await _check_may_announce(self._state, raft)
        for data in entries:
            await raft.client_write(data, forward=True)

    def _forget_and_scan(self, _machine: object) -> tuple[TimeNote | None, float]:
        """Drop old results and scan the leases. Return the time note that is due, if any, and the scan's CPU seconds."""
        self.forget_results()
        begun = time.thread_time()
        time_note = self._state.leases.due_note(self._leases())
        return time_note, time.thread_time() - begun

    async def _write_time_note(self, raft: ServiceRaft, time_note: TimeNote | None) -> None:
        """Record the ages of the leases, if a note is due and this node leads."""
        if time_note is not None and self._state.is_recorded and raft.is_leader:
            await raft.client_write(entry_of(TIME_NOTE, time_note))

    async def _snapshot_if_wanted(self, raft: ServiceRaft) -> None:
        if self._state.wants_snapshot:
            self._state.wants_snapshot = False
            await raft.trigger.snapshot()

    async def _prevent_full_replay(self, raft: ServiceRaft) -> None:
        """Purge the first entry, if an empty node might not be able to replay this node's whole log.

        As the leader, this node then sends its snapshot to a rebuilt or added node. That node thus starts from the same
        snapshot and entries as this node would after a restart. The first entry is no call, so the log keeps all calls.
        """
        metrics = raft.metrics()
        is_log_whole = metrics.snapshot.index > 0 and metrics.purged.index == 0
        if is_log_whole and may_fail_from_start(self._state, members_of(raft)):
            await raft.trigger.purge_log(1, wait_s=PAUSE_S)

    def forget_results(self) -> None:
        """Drop the results that no caller waits for any longer. Call this while no entry is applied.

        Otherwise the last results of a client that has ended would stay in every snapshot. The
        numbers of the writes stay, so no write is applied twice. Each node decides by its own
        clock, because digests leave out the results.

        A result has no timestamp. So every `RESULTS_S`, this method drops the results of the writes that it listed
        last time, and lists the present writes for the next time.
        """
        state = self._state
        now = state.leases.now()
        if now >= self._forgets_at:
            for session, serial in self._old_writes:
                state.sessions.keep(session, serial, None)
            self._old_writes = state.sessions.writes()
            self._forgets_at = now + RESULTS_S

    async def until_ready(self, raft: ServiceRaft, timeout_s: float) -> None:
        """Wait until this node knows the programs of the members, and the members know its program.

        Each command calls this first, and usually need not wait.

        Raises:
            Refused: There was no quorum in time.
            Fatal: The engine has stopped.
        """
        situation = (members_of(raft), self._state.programs, self._state.versions.copy())
        is_first_call = not self._has_had_call
        if not is_first_call and situation == self._ready_with:
            return  # nothing has changed since this node was last found to be ready
        # A node that lags could miss the end of a deploy, and set aside attributes that all members have by now.
        # So during a deploy, each call catches up with the log.
        is_deploying = _programs_differ(self._state, members_of(raft))
        if is_first_call or is_deploying or not self._is_ready(raft):
            await self._catch_up_and_await_announcement(raft, timeout_s)
        else:
            self._ready_with = situation

    async def _catch_up_and_await_announcement(self, raft: ServiceRaft, timeout_s: float) -> None:
        """Catch up with the log, and wait until `run` has written the entries that are due. See `until_ready`."""
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        await raft.forwarder.catch_up(timeout_s)
        self._has_had_call = True
        remaining_s = max(0.0, deadline - now())
        try:
            await raft.wait(remaining_s).metrics(lambda _: self._is_ready(raft), "this node's program")
        except WaitTimeout as error:
            cause = "no leader recorded this node's version of the class in time"
            if _may_differ_in_order(self._state):
                cause = "data of raft_engine 0.2.0 takes no command until every member has started, or was removed"
            raise raft.no_leader(f"{cause}; the call was not carried out") from error
        self._log_set_aside(raft)
