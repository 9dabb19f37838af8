"""The entries that a member writes by itself: its versions, its program, and the ages of leases.

Members may run different releases of this package, and different versions of the application's class. So each
member tells the others through the log what it runs:

1. It reports the versions that it knows, in a form that all releases read.
2. Once every member has reported version 4, it announces its program. The first announcement moves the cluster to version
   4.

Numbers such as "version 4" refer to the format of this package's entries, and `RECIPES_VERSION` lists them.
`state.is_exact` is true from version 3 on, and `state.is_recorded` from version 4 on.
`due_entries` decides what a member has yet to tell, and `Announcer` writes it.

**Reports**

`Report(key, value)` sets one key of `State.versions` (state.py). For example, node 7 may write:

    Report(7, 2)                     Node 7 knows version 2 of the application's commands.
    Report(-7, 5)                    Node 7 knows version 5 of this package's entries.
    Report(CLUSTER, SORTED)          All nodes must sort their dicts when version 3 begins.
    Report(CALLS, _PLAIN_CALLS)      The cluster uses plain calls.
    Report(CALLS + 7, _EXACT_CALLS)  Node 7 wishes for exact calls.

**Formats**

The entries other than reports are calls in the plain form (codec.py), with the following names and arguments:

- `-program`: `node`; `members`; `program`, the msgpack of a `Program`, whose id is the first 12
  hexadecimal digits of its SHA-256; `first_values`, the msgpack `[[attribute, …], frames]`, whose
  frames have the first values of those attributes that are unchanged.
- `-deployment`: the same, and `code`. It replaces `-program` once every member has reported version 5,
  and the first such entry begins that version. Earlier releases stop at it.
- `-prepare_deploy`: `program`, a `Program` or nil. A member writes it for a caller of `prepare_deploy`.
- `-time`: `since`, the index of the previous such entry; `passed_ms` since then; `ages` of leases in
  ms, by the index of their last change.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Collection, Iterable
from typing import Final

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.errors import RaftError, Rejected, WaitTimeout
from raft_engine.recipes.definition.calls import PLAIN_VERSION, decode_call, encode_call
from raft_engine.recipes.definition.program import Program, Programs
from raft_engine.recipes.stored.leases import Lease, TimeNote
from raft_engine.recipes.stored.state import CALLS, CLUSTER, EXACT, RECORDED, SORTED, TRACKED, State
from raft_engine.recipes.versions.first_values import Announcement, Deployment, unsettled_values
from raft_engine.recipes.versions.replaying import may_fail_from_start
from raft_engine.recipes.versions.set_aside import set_aside
from raft_engine.recipes.versions.starting import check_version
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.deploys import SetAside
from raft_engine.types.unreadable import UNREADABLE

RECIPES_VERSION: Final = TRACKED
"""The version of this package's entries.

- Version 1 has commands.
- Version 2 (`SORTED`) adds sessions, and locks with a queue.
- Version 3 (`EXACT`) adds exact snapshots, and claims.
- Version 4 (`RECORDED`) adds exact calls, programs, and the ages of leases.
- Version 5 (`TRACKED`) adds the hashes of the members' code, all attributes to programs, and `prepare_deploy`.
"""
_PLAIN_CALLS: Final = PLAIN_VERSION
_EXACT_CALLS: Final = RECORDED
"""The two forms of calls. A report gives each as the number of a version that uses it."""
REPORT: Final = ""
ANNOUNCEMENT: Final = "-program"
DEPLOYMENT: Final = "-deployment"
EXPECTATION: Final = "-prepare_deploy"
TIME_NOTE: Final = "-time"
"""The names of the entries that a member writes by itself. No command can have such a name."""
REPORTS_S: Final = 1.0
"""How long the first call waits for the other members to report their versions. The reports arrive
just after a new cluster has elected its first leader.
"""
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
    version_reports = [
        *_reports_on_commands(state, node),
        *_reports_on_recipes(state, node, members, has_snapshot=has_snapshot),
    ]
    reports = [*_reports_on_calls(state, node, members), *version_reports]
    entries = [entry_of(REPORT, report) for report in reports]
    if not _is_announcement_due(state, node, members):
        return entries
    would_begin_version_4 = not state.is_recorded
    if would_begin_version_4 and version_reports:
        return entries  # the announcement waits until these reports are applied
    return [_announcement(state, node, members), *entries]


def _reports_on_commands(state: State, node: int) -> list[Report]:
    """Return this node's due report on the version of the application's commands, if any."""
    commands_version = max((command.since for command in state.commands.values()), default=1)
    has_reported = state.versions.get(node, 1) == commands_version
    return [] if has_reported else [Report(node, commands_version)]


def _reports_on_recipes(state: State, node: int, members: Collection[int], *, has_snapshot: bool) -> list[Report]:
    """Return this node's due reports on the version of the recipes ("The switch to version 3" in state.py)."""
    recipes_key = -node
    own_version = Report(recipes_key, RECIPES_VERSION, tuple(members))
    has_reported = state.versions.get(recipes_key, 1) == RECIPES_VERSION
    if has_reported:
        # Only a report can begin version 3, so the node repeats its report for that purpose.
        may_begin_version_3 = not state.is_exact and state.all_know(EXACT, members)
        return [own_version] if may_begin_version_3 else []

    is_order_of_dicts_settled = CLUSTER in state.versions  # sorting is requested already, or version 3 has begun
    if has_snapshot and not is_order_of_dicts_settled:
        # A snapshot from before version 3 has sorted dicts. To get the same order, all nodes must sort theirs.
        request_to_sort = Report(CLUSTER, SORTED)
        return [request_to_sort, own_version]
    return [own_version]


def _reports_on_calls(state: State, node: int, members: Collection[int]) -> list[Report]:
    """Return this node's due reports on the form of calls ("Plain calls" in state.py).

    A cluster that has run an old release keeps plain calls until every member wishes for exact ones.
    """
    versions = state.versions
    if not state.keeps_plain_calls or node not in members:
        return []
    if not state.is_recorded:
        # The upgrade will overwrite the old release's reports, so the choice of plain calls needs a key of its own.
        return [] if CALLS in versions else [Report(CALLS, _PLAIN_CALLS)]

    own_wish = _EXACT_CALLS if state.asks_for_exact_calls else _PLAIN_CALLS
    others_wish_exact = all(versions.get(CALLS + member) == _EXACT_CALLS for member in members if member != node)
    if own_wish == _EXACT_CALLS and others_wish_exact:
        return [Report(CALLS, _EXACT_CALLS)]  # switches the whole cluster
    own_wish_key = CALLS + node
    if versions.get(own_wish_key, _PLAIN_CALLS) == own_wish:
        return []
    return [Report(own_wish_key, own_wish)]


def _is_announcement_due(state: State, node: int, members: Collection[int]) -> bool:
    """Return whether this node can announce its program, and has not done so."""
    if state.version >= TRACKED:  # version 5 also records the hash of the node's code
        has_new_code = state.programs.code.get(node, "") != state.code
        return has_new_code or state.programs.of_members.get(node) != state.program.id
    if state.all_know(TRACKED, members):
        return True  # the announcement will begin version 5
    if _may_use(RECORDED, state, members):
        return state.programs.of_members.get(node) != state.program.id
    return False  # some member could not read an announcement


def _announcement(state: State, node: int, members: Collection[int]) -> bytes:
    """Return the entry that announces this node's program, in the newest form that all members read."""
    values = unsettled_values(state)
    if _may_use(TRACKED, state, members):
        return entry_of(DEPLOYMENT, Deployment(node, tuple(members), state.full_program.encoded, values, state.code))
    return entry_of(ANNOUNCEMENT, Announcement(node, tuple(members), state.interface.encoded, values))


def _may_use(version: int, state: State, members: Collection[int]) -> bool:
    """Return whether the state has reached this version of the recipes, or all members know it."""
    return state.version >= version or state.all_know(version, members)


def _programs_differ(state: State, members: Collection[int]) -> bool:
    """Return whether a program in force has another interface than this node's, or lacks one of its attributes."""
    own = state.program
    programs = state.programs.in_force(members).values()
    return any(other.interface_id != own.interface_id or own.missing_in(other) for other in programs)


async def _check_may_announce(state: State, raft: ServiceRaft) -> None:
    """If this node's version removes attributes or brings some back, ask the other members whether they object.

    Some of them may stay silent, but the version is not announced without the leader's answer.

    Raises:
        Refused: Some member is silent, and it is the leader or no leader is known.
    """
    silent = await check_version(state, raft, warns=True)
    if not silent:
        return
    leader = raft.current_leader
    if leader is None or leader in silent:
        raise raft.no_leader("no leader has said which attributes its commands need")


class Announcer:
    """Writes the reports, announcements and time notes of one member, on the engine's event loop."""

    def __init__(self, state: State, leases: Callable[[], Iterable[Lease]]) -> None:
        self._state = state
        self._leases = leases
        self._old_writes: list[tuple[int, int]] = []
        """The session and number of each write whose result `forget_results` will drop at `_forgets_at`."""
        self._forgets_at = 0.0
        self._has_waited_for_reports = False
        """Whether a call has waited for the other members' reports since the engine started."""
        self._logged_set_aside: SetAside | None = None
        """The set-aside attributes that the log was last told of, so that each change is logged once."""
        self._ready_with: tuple[Collection[int], Programs, dict[int, int]] | None = None
        """The members, programs and versions with which this node was last found to be ready."""

    def _has_due_entry(self, raft: ServiceRaft) -> bool:
        """Return whether this node has a report or an announcement to write.

        Unlike `due_entries`, this builds no entry, and ignores the reports of the node's own versions. Those
        versions do not change while the node runs, so `run` reports them in its first round.
        """
        state = self._state
        members = members_of(raft)
        if _reports_on_calls(state, raft.node_id, members):
            return True
        may_begin_version_3 = not state.is_exact and state.all_know(EXACT, members)
        if may_begin_version_3:
            return True
        return raft.node_id in members and _is_announcement_due(state, raft.node_id, members)

    async def run(self, raft: ServiceRaft) -> None:
        """Write each entry when it is due, until the engine stops."""
        self._has_waited_for_reports = False
        has_reported_own_versions = False
        was_scan_slow = False
        pause_s = PAUSE_S
        while not raft.is_closed:
            try:
                if not has_reported_own_versions or self._has_due_entry(raft):
                    await self._write_due_entries(raft)
                    has_reported_own_versions = True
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
                await self._pause(raft, pause_s)
            except Rejected:
                logger.exception(
                    "the leader rejected the description of the replicated class that node %s sent", raft.node_id
                )
                await asyncio.sleep(pause_s)
            except RaftError:  # the next round tries again, unless the engine has stopped
                await asyncio.sleep(pause_s)

    async def _pause(self, raft: ServiceRaft, pause_s: float) -> None:
        """Pause between two rounds. Before version 4, wake up as soon as the others' reports make an entry due."""
        awaits_reports = not self._state.is_recorded and not self._has_due_entry(raft)
        if awaits_reports:
            with contextlib.suppress(WaitTimeout):
                await raft.wait(pause_s).metrics(lambda _: self._has_due_entry(raft), "the reports of all members")
        else:
            await asyncio.sleep(pause_s)

    def _log_set_aside(self, raft: ServiceRaft) -> None:
        aside = set_aside(self._state, members_of(raft))
        if aside is not None and aside != self._logged_set_aside:
            logger.warning("%s (hint: %s)", aside.detail, aside.hint)
        elif aside is None and self._logged_set_aside is not None:
            logger.info("no attribute is set aside any longer")
        self._logged_set_aside = aside

    async def _write_due_entries(self, raft: ServiceRaft) -> None:
        """Write this node's due reports, and the announcement of its program."""

        def due(_machine: object) -> list[bytes]:
            return due_entries(self._state, raft.node_id, members_of(raft), has_snapshot=raft.metrics().snapshot.index > 0)

        # Each round may make the next one due: the node's versions, the switch to version 3, its program.
        for _ in range(3):
            entries = await raft.read(InThread(due))
            await _check_may_announce(self._state, raft)
            for data in entries:
                await raft.client_write(data, forward=True)
            if not entries or not self._has_due_entry(raft):
                return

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
        clock, because digests leave out the results from version 4 on.

        A result has no timestamp. So every `RESULTS_S`, this method drops the results of the writes that it listed
        last time, and lists the present writes for the next time.
        """
        state = self._state
        now = state.leases.now()
        if state.is_recorded and now >= self._forgets_at:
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
        is_first_call = not self._has_waited_for_reports
        if not is_first_call and situation == self._ready_with:
            return  # nothing has changed since this node was last found to be ready
        # A node that lags could miss the end of a deploy, and set aside attributes that all members have by now.
        # So during a deploy, each call catches up with the log.
        is_deploying = _programs_differ(self._state, members_of(raft))
        if is_first_call or self._has_due_entry(raft) or is_deploying:
            await self._catch_up_and_await_announcement(raft, timeout_s)
        else:
            self._ready_with = situation

    async def _catch_up_and_await_announcement(self, raft: ServiceRaft, timeout_s: float) -> None:
        """Catch up with the log, and wait until `run` has written the entries that are due. See `until_ready`."""
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        await raft.read(lambda _: None, timeout_s=timeout_s)  # catch up with the log
        if not self._has_waited_for_reports:
            with contextlib.suppress(WaitTimeout):
                await raft.wait(min(REPORTS_S, timeout_s)).metrics(lambda _: self._has_heard_all(raft), "all reports")
            self._has_waited_for_reports = True
        remaining_s = max(0.0, deadline - now())
        try:
            await raft.wait(remaining_s).metrics(lambda _: not self._has_due_entry(raft), "this node's program")
        except WaitTimeout as error:
            raise raft.no_leader(
                "no leader recorded this node's version of the class in time; the call was not carried out"
            ) from error
        self._log_set_aside(raft)

    def _has_heard_all(self, raft: ServiceRaft) -> bool:
        """Return whether all members have announced their programs.

        If some member has not reported version 4, it is enough that all have reported version 2 or later.
        """
        state = self._state
        members = members_of(raft)
        if state.all_know(RECORDED, members):
            return all(node in state.programs.of_members for node in members)
        return state.all_know(SORTED, members)
