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

The checks use each node's model of its log: `view` has the effect of every command of the core, `durable`
only that of the synced commands, and `unreported` lists the commands in between. A node's `start_number`
identifies its present process. A leader's `first_index` is the index of the first entry of its term.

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
from raft_engine.testing.sim.disk_image import DiskImage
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
            self._check_log_matching(node, command.entries)
        elif isinstance(command, TruncateLog):
            self._check_truncation(node, command.after)
        elif isinstance(command, ResetLog):
            self._check_reset(node, command.upto)

    def _check_log_matching(self, node: SimNode, entries: Sequence[Entry]) -> None:
        """Check that each entry, and the term before it, is the same as when any node first appended it."""
        term_before = node.view.last.term
        for entry in entries:
            record_elsewhere, term_before_elsewhere = self._entries.setdefault(
                (entry.index, entry.term), (entry.record, term_before)
            )
            assert record_elsewhere == entry.record, f"log matching: {node.me} appends another {entry}"
            assert term_before_elsewhere == term_before, (
                f"log matching: {entry} follows an entry of term {term_before} on {node.me}, "
                f"of {term_before_elsewhere} elsewhere"
            )
            term_before = entry.term

    def _check_truncation(self, node: SimNode, after: int) -> None:
        """Check that the node removes no entry that it knows to be committed."""
        seen = self._seen_since_start(node)
        if seen is not None:
            assert after >= seen.committed, (
                f"committed is for ever: {node.me} cuts its log after {after}, but {seen.committed} was committed"
            )

    def _check_reset(self, node: SimNode, upto: LogId) -> None:
        """Check that the log continues after the committed entry of that index, if that entry is recorded."""
        if upto.index <= len(self.committed):
            assert self.committed[upto.index - 1].log_id == upto, (
                f"committed is for ever: {node.me} resets its log after {upto}"
            )

    def recovered(self, node: SimNode, found: DiskImage) -> None:
        """Check the data of a node that has started. All durable data must exist, except what was
        removed since.
        """
        promised = node.durable
        required_upto = self._must_survive_upto(node, found)
        assert found.hard_state.vote.term >= promised.hard_state.vote.term, (
            f"durability: {node.me} has forgotten its vote: {promised.hard_state.vote} was durable, "
            f"{found.hard_state.vote} is there"
        )
        may_be_emptied = required_upto == 0
        assert found.purged.index >= promised.purged.index or may_be_emptied, (
            f"durability: {node.me} has entries again that were purged"
        )
        assert found.last.index >= required_upto, (
            f"durability: {node.me} has lost entries: {promised.last} was durable, {found.last} is there"
        )
        purged_upto = max(found.purged.index, promised.purged.index)
        for entry in promised.read(purged_upto, required_upto):
            assert found.holds(entry.log_id), f"durability: {node.me} has lost {entry}, which was durable"

    def _must_survive_upto(self, node: SimNode, found: DiskImage) -> int:
        """Return the index up to which the durable entries must have survived.

        A truncation or reset may have reached the disk, although it was not reported as durable.
        """
        was_resetting = any(isinstance(command, ResetLog) for command in node.unreported)
        if was_resetting or self._was_reset_at_start(node.durable, found.purged):
            return 0
        truncated_after = [command.after for command in node.unreported if isinstance(command, TruncateLog)]
        return min([node.durable.last.index, *truncated_after])

    def _was_reset_at_start(self, old_log: DiskImage, new_purged: LogId) -> bool:
        """Return whether the recovered log begins after a committed entry, `new_purged`, that the old log contradicted.

        That happens if a process dies between adopting a leader's snapshot and resetting its log. The next
        process then resets the log to the end of that snapshot.
        """
        index = new_purged.index
        is_committed = 0 < index <= len(self.committed) and self.committed[index - 1].log_id == new_purged
        had_another_entry = old_log.purged.index < index <= old_log.last.index and not old_log.holds(new_purged)
        return is_committed and had_another_entry

    # -- after every event -------------------------------------------------------------------------

    def node(self, node: SimNode, engine: Engine) -> None:
        """Check a node after an event."""
        state = engine.state
        snapshot = state.snapshot.last_log_id
        current = _Seen(state.vote.term, state.committed, state.applied.index, state.log.purged.index, snapshot.index)
        before = self._seen_since_start(node)
        if before is None:
            self._check_after_start(node, engine, current)
        else:
            self._check_progress(node, engine, before, current)

    def _seen_since_start(self, node: SimNode) -> _Seen | None:
        """Return the node's values at the last check, or None if its present process has not been checked."""
        if node not in self._seen:
            return None
        start_number, seen = self._seen[node]
        return seen if start_number == node.start_number else None

    def _check_after_start(self, node: SimNode, engine: Engine, current: _Seen) -> None:
        """Check a process for the first time. Its values may be lower than those of the node's previous process."""
        self._seen[node] = (node.start_number, current)
        if engine.state.leader is not None:
            self._check_leader(node, engine, engine.state.leader)
        self._record_committed(node, engine)
        upto = min(current.committed, len(self.committed))
        self._compare_committed(node, upto - 3, upto)  # the last three entries serve as a sample

    def _check_progress(self, node: SimNode, engine: Engine, before: _Seen, current: _Seen) -> None:
        """Check what a process has done since its last check."""
        if before != current:
            for name, old, new in zip(_Seen._fields, before, current, strict=True):
                assert new >= old, f"nothing goes back: {name} of {node.me} went back from {old} to {new}"
        self._seen[node] = (node.start_number, current)
        if engine.state.leader is not None:
            self._check_leader(node, engine, engine.state.leader)
            self._check_new_commit(node, engine, engine.state.leader, before.committed)
        if current.committed > before.committed:
            self._record_committed(node, engine)
            self._compare_committed(node, before.committed, min(current.committed, len(self.committed)))

    def _compare_committed(self, node: SimNode, since: int, upto: int) -> None:
        """Check that the node's entries after `since` and up to `upto` are the committed ones, unless they are purged."""
        purged = node.view.purged.index
        for entry in node.view.read(max(since, purged), max(upto, purged)):
            recorded = self.committed[entry.index - 1]
            assert recorded.record == entry.record, f"committed is for ever: {node.me} committed {entry}, others {recorded}"

    def _check_leader(self, node: SimNode, engine: Engine, leader: LeaderState) -> None:
        """Check the guarantees that concern a leader."""
        state = engine.state
        term = state.vote.term
        self._check_election_safety(node, term)
        # Only the configurations that this leader has appended itself, and not committed yet, are counted.
        committed_or_inherited_upto = max(state.committed, leader.first_index - 1)
        uncommitted = sum(stored.log_id.index > committed_or_inherited_upto for stored in state.memberships)
        assert uncommitted <= 1, f"one configuration at a time: {node.me} has begun {uncommitted} configurations at once"
        is_newly_elected = state.log.last.index == leader.first_index
        if is_newly_elected:
            self._check_leader_completeness(node, term)

    def _check_new_commit(self, node: SimNode, engine: Engine, leader: LeaderState, committed_before: int) -> None:
        """If the leader has committed an entry since its last check, check that it was allowed to."""
        state = engine.state
        term = state.vote.term
        # A snapshot holds only entries that were committed already, so reaching its end is no new commit.
        if state.committed <= max(committed_before, state.snapshot.last_log_id.index):
            return
        # A leader must not commit an entry of an earlier term by counting its copies (paper 5.4.2).
        assert state.committed >= leader.first_index, (
            f"commit by counting: {node.me} of term {term} commits {state.log.at(state.committed)}"
        )
        self._check_leases(node, term)

    def _check_election_safety(self, node: SimNode, term: int) -> None:
        """Check that no other process has led the term."""
        process = (node.me, node.start_number)
        first_leader = self.leaders.setdefault(term, process)
        assert first_leader == process, (
            f"election safety: term {term} has two leaders: (node, start) {first_leader} and {process}"
        )

    def _check_leader_completeness(self, node: SimNode, term: int) -> None:
        """Check that a new leader holds the last committed entry, if that entry is of an earlier term."""
        if not self.committed:
            return
        last_committed = self.committed[-1]
        if last_committed.term < term:
            assert node.view.holds(last_committed.log_id), (
                f"leader completeness: {node.me} leads term {term} without committed {last_committed}"
            )

    def _check_leases(self, committer: SimNode, term: int) -> None:
        """Check the leases after the leader of `term` has committed an entry. No earlier leader may
        still trust its lease.
        """
        for other in self._simulation.nodes.values():
            if other is committer or other.engine is None:
                continue
            state = other.engine.state
            leader = state.leader
            if leader is None or state.vote.term >= term:
                continue
            has_lease = leader.transfer is None and not leader.lease_given_up and state.committed >= leader.first_index
            if not has_lease or self._simulation.lease_is_void():
                continue
            # By the old leader's own clock, its lease runs from the last acknowledgement of a quorum.
            clock = other.clock()
            lease_end = quorum_acked_at(leader, clock) + state.config.leader_lease_ms * (1 - CLOCK_DRIFT)
            assert clock >= lease_end, (
                f"lease exclusivity: {other.me} of term {state.vote.term} would serve reads "
                f"for {lease_end - clock:.1f} ms more, {committer.me} of term {term} has committed"
            )

    def _record_committed(self, node: SimNode, engine: Engine) -> None:
        """Check the entries that this node is the first to commit, and add them to `committed`."""
        state = engine.state
        for index in range(len(self.committed) + 1, state.committed + 1):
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
        nodes = [node for node in self._simulation.nodes.values() if node.me in voters and node.durable.holds(entry.log_id)]
        for node in nodes:
            self._check_bytes_on_disk(node, entry)
        # An acknowledgement from before the directory was lost counts: that incarnation votes for
        # no node any more.
        former_holders = {peer for peer, disk in self.lost if peer in voters and disk.holds(entry.log_id)}
        holders = {node.me for node in nodes} | former_holders
        assert any(has_quorum(membership.configs, holders) for membership in memberships), (
            f"commit on quorum: {entry} is committed with durable copies on {sorted(peer.node_id for peer in holders)} only, "
            f"of {memberships}"
        )

    def _check_bytes_on_disk(self, node: SimNode, entry: Entry) -> None:
        """Check that the disk holds an entry that was reported as durable, unless it is purged or bits have flipped."""
        is_unreadable = entry.index <= node.durable.purged.index or node.is_rotten
        assert is_unreadable or node.holds_on_disk(entry), (
            f"commit on quorum: {node.me} says that {entry} is durable, its disk does not hold it"
        )

    def _check_next_configuration(self, entry: Entry) -> None:
        """Check that a committed configuration follows from the previous one, and remember it."""
        new = decode_membership(entry.data)
        old = self._configuration
        self._configuration = new
        if old is None or not old.configs:
            return
        # `configs` has one set of voters, or two if it is joint. Voters change as (A) -> (A, B) -> (B), so each
        # configuration must begin with the set with which the previous one ends.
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
        for entry, result in zip(entries, results, strict=True):
            if entry.index > len(self._applied):
                assert entry.index == len(self._applied) + 1, (
                    f"state machine safety: {node.me} applies {entry}, no node applied the previous one"
                )
                self._applied.append((entry.record, result))
            else:
                first_record, first_result = self._applied[entry.index - 1]
                assert (first_record, first_result) == (entry.record, result), (
                    f"state machine safety: {node.me} applied {entry} with {result}, others {first_result}"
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
        first_content = self._states.setdefault(machine.last_applied.index, content)
        assert first_content == content, f"state machine safety: {node.me} has another state at {machine.last_applied}"
