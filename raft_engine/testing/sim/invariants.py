"""The guarantees of Raft, checked after every event against the data on the disks.

    election safety        a term has one leader, in one run of its process
    log matching           entries with the same index and term are equal on all nodes, and so are the entries before them
    leader completeness    a new leader holds every committed entry
    state machine safety   all nodes apply the same entries with the same results, and reach the same state
    commit on quorum       the bytes of a committed entry are on the disks of a quorum
    committed is for ever  no commit index goes back, and no committed entry is changed or removed
    durability             after a crash the log holds everything that a sync had made durable, the vote too
    order of the indexes   purged <= snapshot <= applied <= committed <= last (`core/invariants`), and none goes back
    one configuration at a time     each committed configuration follows from the previous one
    lease exclusivity      no node may serve lease reads once a later leader has committed an entry

Source: Raft paper figure 3; dissertation 4.3, 6.4; openraft `tests-turmoil`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from raft_engine.core.commands import AppendEntries, ResetLog, TruncateLog
from raft_engine.core.engine import Engine
from raft_engine.core.leader import LeaderState
from raft_engine.core.quorum import has_quorum
from raft_engine.core.reading import CLOCK_DRIFT
from raft_engine.core.replication import quorum_acked_at
from raft_engine.kv.commands import PUT, Applied, Command, decode_command
from raft_engine.runtime.log_worker import LogCommand
from raft_engine.testing.scenarios.disk import DiskImage
from raft_engine.testing.sim.node import CheckedMachine, SimNode, World
from raft_engine.types.entry import HEADER_BYTES, Entry, EntryKind
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership, decode_membership


class _Seen(NamedTuple):
    """Values that must not go back while a process runs."""

    term: int
    committed: int
    applied: int
    purged: int
    snapshot: int


class Checks:
    """Records what the whole cluster has done so far. Raises AssertionError when a guarantee is
    broken.
    """

    def __init__(self, simulation: World) -> None:
        self.committed: list[Entry] = []
        self.leaders: dict[int, tuple[PeerId, int]] = {}
        """The leader of each term, with the number of its boot. After a restart, a node no longer
        leads the term.
        """
        self.lost: list[tuple[PeerId, DiskImage]] = []
        """The durable data of each directory that was removed or replaced. What a node acknowledged
        there still counts towards a quorum.
        """
        self._simulation = simulation
        self._entries: dict[tuple[int, int], tuple[bytes, int]] = {}
        """(index, term) -> record, and the term of the previous entry."""
        self._applied: list[tuple[bytes, object]] = []
        """The record and the result of each applied entry, from index 1."""
        self._states: dict[int, object] = {}
        """The content of the state machine at each index at which a snapshot was built or installed."""
        self._configuration: Membership | None = None
        self._seen: dict[SimNode, tuple[int, _Seen]] = {}
        """For each node, its start number and its values at the last check."""

    # -- a node's log and disk ---------------------------------------------------------------------

    def log_changes(self, node: SimNode, command: LogCommand) -> None:
        """Check a change of the log that the core asks for. `node.view` is the log before the change."""
        if isinstance(command, AppendEntries):
            previous = node.view.last.term
            for entry in command.entries:
                record, term_before = self._entries.setdefault((entry.index, entry.term), (entry.record, previous))
                assert record == entry.record, f"log matching: {node.me} appends another {entry}"
                assert term_before == previous, (
                    f"log matching: {entry} follows an entry of term {previous} on {node.me}, of {term_before} elsewhere"
                )
                previous = entry.term
        elif isinstance(command, TruncateLog):
            start_number, seen = self._seen.get(node, (0, None))
            if seen is not None and start_number == node.start_number:
                assert command.after >= seen.committed, (
                    f"committed is for ever: {node.me} cuts its log after {command.after}, but {seen.committed} was committed"
                )
        elif isinstance(command, ResetLog):
            index = command.upto.index
            if index <= len(self.committed):
                assert self.committed[index - 1].log_id == command.upto, (
                    f"committed is for ever: {node.me} resets its log after {command.upto}"
                )

    def recovered(self, node: SimNode, found: DiskImage) -> None:
        """Check the data of a node that has started. All durable data must exist, except what was
        removed since.
        """
        promised = node.durable
        upto = self._must_survive_upto(node, found)
        assert found.hard_state.vote.term >= promised.hard_state.vote.term, (
            f"durability: {node.me} has forgotten its vote: {promised.hard_state.vote} was durable, "
            f"{found.hard_state.vote} is there"
        )
        assert found.purged.index >= promised.purged.index or upto == 0, (
            f"durability: {node.me} has entries again that were purged"
        )
        assert found.last.index >= upto, (
            f"durability: {node.me} has lost entries: {promised.last} was durable, {found.last} is there"
        )
        for entry in promised.read(max(found.purged.index, promised.purged.index), upto):
            assert found.holds(entry.log_id), f"durability: {node.me} has lost {entry}, which was durable"

    def _must_survive_upto(self, node: SimNode, found: DiskImage) -> int:
        """Return the last durable index that must have survived, or 0 if the log may have been reset.

        A truncation or reset may have reached the disk, although it was not reported as durable.
        """
        upto: int = node.durable.last.index
        for command in node.unreported:
            if isinstance(command, TruncateLog):
                upto = min(upto, command.after)
            elif isinstance(command, ResetLog):
                upto = 0
        if self._made_way_for_a_snapshot(node.durable, found.purged):
            return 0
        return upto

    def _made_way_for_a_snapshot(self, promised: DiskImage, start: LogId) -> bool:
        """Return whether the log was reset because it contradicted a committed entry.

        A process may die between adopting a leader's snapshot and resetting its log. The node then
        resets the log at its next start. `start` is the entry after which the recovered log begins.
        """
        is_within = promised.purged.index < start.index <= promised.last.index
        is_committed = 0 < start.index <= len(self.committed) and self.committed[start.index - 1].log_id == start
        return is_within and is_committed and not promised.holds(start)

    # -- after every event -------------------------------------------------------------------------

    def node(self, node: SimNode, engine: Engine) -> None:
        """Check a node after an event."""
        state = engine.state
        snapshot = state.snapshot.last_log_id
        now = _Seen(state.vote.term, state.committed, state.applied.index, state.log.purged.index, snapshot.index)
        start_number, before = self._seen.get(node, (0, now))
        is_same_run = start_number == node.start_number
        if not is_same_run:
            before = now  # values may go back at a start, so there is nothing to compare them with
        if before != now:
            for name, old, new in zip(_Seen._fields, before, now, strict=True):
                assert new >= old, f"nothing goes back: {name} of {node.me} went back from {old} to {new}"
        self._seen[node] = (node.start_number, now)
        if state.leader is not None:
            self._check_leader(node, engine, state.leader, before.committed)
        if is_same_run and now.committed == before.committed:
            return
        self._record_committed(node, engine)
        upto = min(state.committed, len(self.committed))
        # Compare the entries that the node has newly committed. After a start, the last three serve as a sample.
        since = before.committed if is_same_run else upto - 3
        self._compare_committed(node, since, upto)

    def _compare_committed(self, node: SimNode, since: int, upto: int) -> None:
        """Check that the node's entries after `since` and up to `upto` are the committed ones, unless they are purged."""
        purged = node.view.purged.index
        for entry in node.view.read(max(since, purged), max(upto, purged)):
            known = self.committed[entry.index - 1]
            assert known.record == entry.record, f"committed is for ever: {node.me} committed {entry}, others {known}"

    def _check_leader(self, node: SimNode, engine: Engine, leader: LeaderState, committed_before: int) -> None:
        state = engine.state
        mine = (node.me, node.start_number)
        known = self.leaders.setdefault(state.vote.term, mine)
        assert known == mine, f"election safety: term {state.vote.term} has two leaders: (node, start) {known} and {mine}"
        # Only the configurations that this leader has appended itself, and not committed yet, are counted.
        since = max(state.committed, leader.first_index - 1)
        uncommitted = sum(stored.log_id.index > since for stored in state.memberships)
        assert uncommitted <= 1, f"one configuration at a time: {node.me} has begun {uncommitted} configurations at once"
        is_newly_elected = state.log.last.index == leader.first_index
        if is_newly_elected and self.committed:
            last = self.committed[-1]
            assert last.term >= state.vote.term or node.view.holds(last.log_id), (
                f"leader completeness: {node.me} leads term {state.vote.term} without committed {last}"
            )
        has_just_committed = state.committed > max(committed_before, state.snapshot.last_log_id.index)
        if has_just_committed:
            assert state.committed >= leader.first_index, (
                f"commit by counting: {node.me} of term {state.vote.term} commits {state.log.at(state.committed)}"
            )
            self._check_leases(node, state.vote.term)

    def _check_leases(self, winner: SimNode, term: int) -> None:
        """Check the leases after a leader has committed an entry. No earlier leader may still trust
        its lease.
        """
        simulation = self._simulation
        for other in simulation.nodes.values():
            engine = other.engine
            if other is winner or engine is None or engine.state.leader is None or engine.state.vote.term >= term:
                continue
            state = engine.state
            leader = engine.state.leader
            has_lease = leader.transfer is None and not leader.lease_given_up and state.committed >= leader.first_index
            if not has_lease or simulation.lease_is_void():
                continue
            clock = other.clock()
            until = quorum_acked_at(leader, clock) + state.config.leader_lease_ms * (1 - CLOCK_DRIFT)
            assert clock >= until, (
                f"lease exclusivity: {other.me} of term {state.vote.term} would serve reads for {until - clock:.1f} ms more, "
                f"{winner.me} of term {term} has committed"
            )

    def _record_committed(self, node: SimNode, engine: Engine) -> None:
        """Check the entries that this node is the first to commit, and add them to `committed`."""
        state = engine.state
        while len(self.committed) < state.committed:
            index = len(self.committed) + 1
            entries = node.view.read(index - 1, index)
            if not entries:
                return  # the node got this entry in a snapshot, so it must be recorded from another node's log
            entry = entries[0]
            if state.leader is not None:
                self._check_quorum_holds(entry, [stored.membership for stored in state.memberships])
            self.committed.append(entry)
            if entry.kind == EntryKind.MEMBERSHIP:
                self._check_next_configuration(entry)

    def _check_quorum_holds(self, entry: Entry, memberships: list[Membership]) -> None:
        """Check that the entry is on the disks of a quorum. Any of `memberships` will do, because a leader
        may commit an entry by the previous configuration and begin a new one in the same event.
        """
        voters = {peer for membership in memberships for peer in membership.voters()}
        holders: set[PeerId] = set()
        for other in self._simulation.nodes.values():
            if other.me not in voters or not other.durable.holds(entry.log_id):
                continue
            is_unreadable = entry.index <= other.durable.purged.index or other.is_rotten
            assert is_unreadable or other.holds_on_disk(entry), (
                f"commit on quorum: {other.me} says that {entry} is durable, its disk does not hold it"
            )
            holders.add(other.me)
        # An acknowledgement from before the directory was lost counts: that incarnation votes for
        # no node any more.
        holders |= {me for me, disk in self.lost if me in voters and disk.holds(entry.log_id)}
        assert any(has_quorum(membership.configs, holders) for membership in memberships), (
            f"commit on quorum: {entry} is committed with durable copies on {sorted(peer.node_id for peer in holders)} only, "
            f"of {memberships}"
        )

    def _check_next_configuration(self, entry: Entry) -> None:
        """Check that a committed configuration follows from the previous one, and remember it."""
        new = decode_membership(entry.data)
        old = self._configuration
        self._configuration = new
        if old is None or not old.configs:
            return
        follows = new.configs[0] == old.configs[-1] and not (new.is_joint and old.is_joint)
        assert follows, f"one configuration at a time: {new} of {entry} does not follow from {old}"

    # -- state machines ----------------------------------------------------------------------------

    def before_apply(self, node: SimNode, last: LogId, entries: Sequence[Entry]) -> None:
        assert entries[0].index == last.index + 1, f"state machine safety: {node.me} applies {entries[0]} after {last}"
        if node.engine is not None:
            assert node.durable.last.index >= entries[-1].index, (
                f"state machine safety: {node.me} applies {entries[-1]}, which is not durable there"
            )

    def applied(self, node: SimNode, entries: Sequence[Entry], results: Sequence[object]) -> None:
        """Record the result of each entry that is applied for the first time, and compare the others."""
        known = self._applied
        for entry, result in zip(entries, results, strict=True):
            if entry.index > len(known):
                assert entry.index == len(known) + 1, (
                    f"state machine safety: {node.me} applies {entry}, no node applied the previous one"
                )
                known.append((entry.record, result))
            else:
                assert known[entry.index - 1] == (entry.record, result), (
                    f"state machine safety: {node.me} applied {entry} with {result}, others {known[entry.index - 1][1]}"
                )

    def writes(self) -> Iterator[tuple[int, bytes, bytes | None]]:
        """Yield (index, key, value) of the writes, in order. A deletion has the value None."""
        for index, (record, result) in enumerate(self._applied, 1):
            if isinstance(result, Applied) and not result.duplicate:
                command = decode_command(record[HEADER_BYTES:])
                assert isinstance(command, Command)
                for operation in command.operations:
                    yield index, operation.key, operation.value if operation.kind == PUT else None

    def state_at(self, node: SimNode, machine: CheckedMachine) -> None:
        """Compare whole states where snapshots were built or installed."""
        content = machine.content()
        known = self._states.setdefault(machine.last_applied.index, content)
        assert known == content, f"state machine safety: {node.me} has another state at {machine.last_applied}"
