"""Simulated operators. They wipe and rejoin nodes as the runbook says, change members, and repair
broken nodes.

`rejoin`: stop the node, set a barrier without it, permit its return, wipe it with its vote kept,
start it.
`lose`: the directory is removed by hand, planned or not. The node returns with a new incarnation,
and its return is permitted before or afterwards.

A node that refuses to start because of damage returns by `rejoin` if its vote is readable,
otherwise by `lose`.

The limits: an operator begins only when no other node is blank, recovering, damaged or under
repair, and no membership change is in progress. Raft survives the loss of a minority's disks, not
more. Crashes and partitions continue meanwhile, because they lose no durable data.

Source: docs/rejoin.md.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial

from raft_engine.core.events import AllowNextRevertRequested, BarrierRequested, Event, MembershipChangeRequested
from raft_engine.core.progress import Mode
from raft_engine.errors import RaftError
from raft_engine.storage.hard_state import read_hard_state
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.disk import SimDisk
from raft_engine.testing.sim.faults import Way
from raft_engine.testing.sim.node import DATA, ProcessEnds, SimNode, Wiped
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import PeerId, Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import BarrierOutcome, Outcome, TriggerOutcome

GIVE_UP_MS = 3000.0
LOOK_EVERY_MS = 400.0
_NO_EXPIRY_MS = 0.0
"""The `ttl_ms` of a permission that has no time limit."""


class Operators:
    """The actions of people on a cluster."""

    def __init__(self, simulation: SimCluster) -> None:
        self._simulation = simulation
        self._dice = simulation.chaos.stream("operators")

    def ask(self, node: SimNode, make: Callable[[Ticket], Event], then: Callable[[Outcome], None] | None = None) -> None:
        """Send a request to a node. `then` gets its outcome."""
        if node.engine is None:
            return

        def answered(outcome: Outcome) -> None:
            if then is not None:
                # after the node has finished its present event
                self._simulation.at(0.0, lambda: then(outcome))

        node.feed(make(node.tickets.open(answered)))

    def all_healthy(self, leader: SimNode) -> bool:
        """Return whether no membership change is in progress, every member has the incarnation that the
        leader knows, and no node is damaged or under repair.
        """
        state = leader.state
        nodes = self._simulation.nodes
        is_membership_committed = state.effective.log_id.index <= state.committed
        if state.membership.is_joint or not is_membership_committed:
            return False
        if any(nodes[peer.node_id].me != peer for peer in state.membership.members()):
            return False
        return all(map(_is_healthy, nodes.values()))

    # -- rejoin: the vote is kept ------------------------------------------------------------------

    def rejoin(self, node: SimNode, leader: SimNode, wiped: Callable[[], None], dice: random.Random) -> None:
        """Wipe a node in the safe way, and call `wiped` soon afterwards.

        The steps are those of the runbook:
        1. Stop the node, so that it acknowledges nothing after the barrier.
        2. Ask the leader for the barrier, an entry that a quorum holds without the node.
        3. `on_barrier`: ask the leader to permit the node's return.
        4. `wipe_after_barrier`: wipe the node, and start it.

        If the barrier fails or takes too long, `give_up` starts the node again with its data. The timer of
        `give_up` is never cancelled. So both it and step 4 first check that this attempt has not ended.
        """
        if node.under_repair or node is leader or node.me.node_id == leader.me.node_id:
            return
        node.under_repair = True
        if node.engine is not None:
            self._simulation.stop(node)
        self._simulation.note("rejoin", f"{node.me} stopped, barrier on {leader.me}")
        start_number = node.start_number  # changes if the node is started or wiped, which ends this attempt

        def on_barrier(outcome: Outcome) -> None:
            if isinstance(outcome, BarrierOutcome):
                self.ask(leader, lambda ticket: AllowNextRevertRequested(ticket, node.node_id, allow=True, ttl_ms=60_000.0))
                self._simulation.at(dice.random() * 300, lambda: wipe_after_barrier(outcome.log_id))
            else:
                give_up()

        def wipe_after_barrier(barrier: LogId) -> None:
            # If the faults were repaired or the node was started meanwhile, the barrier is too old.
            if not node.under_repair or node.start_number != start_number:
                return
            node.under_repair = False
            self._wipe(node, barrier)
            self._simulation.at(dice.random() * 10, wiped)

        def give_up() -> None:
            if node.under_repair and node.start_number == start_number:
                node.under_repair = False
                self._simulation.boot(node)

        excluded = frozenset({node.me.node_id})
        self.ask(leader, lambda ticket: BarrierRequested(ticket, excluded, 1000.0), on_barrier)
        self._simulation.at(GIVE_UP_MS, give_up)

    def _wipe(self, node: SimNode, barrier: LogId) -> None:
        """Retire the data with the vote kept, then start the node. The process may die at any disk
        call meanwhile.
        """
        node.start_number += 1  # the wipe runs in a process of its own, until `node.end`
        node.open_process()
        try:
            data_dir = node.open(stores=False)
            data_dir.wipe(barrier, "rejoin")
            kept_hard_state = read_hard_state(DATA, node.files)[0]
            node.expect_empty_log(kept_hard_state)
            data_dir.close()
        except (RaftError, OSError, ProcessEnds) as error:
            # The next start completes the wipe, or finds that it had not begun. The checks accept a log
            # with more entries than they expect, so expecting an empty one is right in both cases.
            self._simulation.note("wipe_interrupted", f"{node.me} {error}")
            node.expect_empty_log(node.durable.hard_state)
        else:
            self._simulation.note_loss(node, Way.PLANNED)
            self._simulation.note("wipe", f"{node.me} until {barrier}")
            self._simulation.record(node, Wiped("kept_vote", barrier), [])
        node.end()
        self._simulation.boot(node)

    # -- lose: the directory is gone ---------------------------------------------------------------

    def lose(self, node: SimNode, dice: random.Random) -> None:
        """Remove the data directory. Start the node blank, and permit its return at some time."""
        simulation = self._simulation
        leader = simulation.leader()
        is_member = leader is not None and _is_known(leader, node)
        if node.engine is not None:
            simulation.stop(node)
        simulation.note("lose", f"{node.me}")
        simulation.checks.lost.append((node.me, node.durable))
        _install_blank_disk(node)
        simulation.record(node, Wiped("blank"), [])
        start_in_ms = dice.random() * 1000
        permit_in_ms = dice.random() * 3000
        if is_member:
            # The node is blank either way. `Way.BY_HAND` counts the returns that begin without a permission.
            is_permitted_before_start = permit_in_ms < start_in_ms
            self._simulation.note_loss(node, Way.BLANK if is_permitted_before_start else Way.BY_HAND)
        simulation.at(start_in_ms, lambda: simulation.restart(node))
        simulation.at(permit_in_ms, self.allow_all)

    def allow_all(self) -> None:
        """Permit the return of every member that has a new incarnation, or that the leader fences
        because it came back with fewer entries.
        """
        leader = self._simulation.leader()
        if leader is None or leader.leading is None:
            return
        fenced = _fenced_by(leader)
        for peer in sorted(leader.state.membership.members()):
            has_new_incarnation = self._simulation.nodes[peer.node_id].me != peer
            if has_new_incarnation or peer in fenced:
                self.ask(leader, partial(AllowNextRevertRequested, to=peer.node_id, allow=True, ttl_ms=_NO_EXPIRY_MS))

    # -- members -----------------------------------------------------------------------------------

    def change(self, leader: SimNode, dice: random.Random) -> bool:
        """Request a random membership change. Return whether a request was sent.

        New voters are first added as learners, and the voters are changed only if that has succeeded.
        """
        if leader.engine is None or not self.all_healthy(leader):
            return False
        simulation = self._simulation
        membership = leader.state.membership
        drawn = frozenset(node_id for node_id in sorted(simulation.nodes) if dice.random() < 0.6)
        voters = drawn or frozenset({leader.me.node_id})
        retain = dice.random() < 0.3
        newcomers = [node_id for node_id in sorted(voters) if not membership.names(node_id)]
        learners = {simulation.nodes[node_id].me: simulation.addresses[node_id] for node_id in newcomers}
        simulation.note("change", f"{membership} -> {sorted(voters)}")

        def set_voters() -> None:
            self.ask(leader, lambda ticket: MembershipChangeRequested(ticket, 3000.0, voters=voters, retain=retain))

        def on_learners_added(outcome: Outcome) -> None:
            # A disk may have been damaged meanwhile, and fewer than three voters cannot repair one of theirs.
            can_survive = len(voters) >= 3 or all(_is_healthy(simulation.nodes[node_id]) for node_id in voters)
            if isinstance(outcome, TriggerOutcome) and outcome.observed and can_survive:
                set_voters()

        if learners:
            self.ask(
                leader, lambda ticket: MembershipChangeRequested(ticket, 3000.0, add_learners=learners), on_learners_added
            )
        else:
            set_voters()
        return True

    # -- repairs -----------------------------------------------------------------------------------

    def look(self, look_at_copies: Callable[[], None]) -> None:
        """Check the cluster regularly. Repair nodes that do not start, and let fenced nodes return.

        Args:
            look_at_copies: Repairs the nodes that run on copies of their directories (`Copies.look`).
        """
        simulation = self._simulation
        look_at_copies()
        leader = simulation.leader()
        if leader is not None:
            self._repair_broken_members(leader)
            if _fenced_by(leader) and self._dice.random() < 0.3:
                self.allow_all()
        self._replace_broken_non_members(leader)
        simulation.at(LOOK_EVERY_MS, lambda: self.look(look_at_copies))

    def _repair_broken_members(self, leader: SimNode) -> None:
        for node in self._simulation.nodes.values():
            if node.broken and not node.under_repair and leader.state.membership.is_member(node.me):
                self._repair(node, leader)

    def _replace_broken_non_members(self, earlier_leader: SimNode | None) -> None:
        """Give a blank directory to each node that does not start and is not a member, which is safe at any time."""
        for node in self._simulation.nodes.values():
            if node.broken and not node.under_repair and self._is_surely_no_member(node, earlier_leader):
                self.lose(node, self._dice)

    def _is_surely_no_member(self, node: SimNode, earlier_leader: SimNode | None) -> bool:
        """Return whether there is a leader, and neither it nor `earlier_leader` knows the node.

        A repair may have changed the leader since `earlier_leader` was found.
        """
        if earlier_leader is not None and _is_known(earlier_leader, node):
            return False
        leader = self._simulation.leader()
        return leader is not None and not _is_known(leader, node)

    def _repair(self, node: SimNode, leader: SimNode) -> None:
        """Bring back a member that does not start: mostly by `rejoin` if that is possible, and otherwise by `lose`."""
        dice = self._dice
        membership = leader.state.membership
        if membership.is_joint or any(other.under_repair for other in self._simulation.nodes.values()):
            return
        may_lose_vote = len(membership.voters()) >= 3 or not membership.is_voter(node.me)
        if self._try_to_read_vote(node) and dice.random() < 0.7:
            self._simulation.chaos.count("rejoin_planned")
            self.rejoin(node, leader, wiped=lambda: None, dice=dice)
        elif may_lose_vote:
            self._simulation.chaos.count("rejoin_blank")
            self.lose(node, dice)

    def _try_to_read_vote(self, node: SimNode) -> bool:
        """Open the stopped node's directory in a short-lived process, and return whether that has succeeded."""
        node.open_process()
        try:
            node.open(stores=False).close()
        except RaftError, OSError, ProcessEnds:
            return False
        finally:
            node.disk.kill()
        return True


def _install_blank_disk(node: SimNode) -> None:
    """Replace a stopped node's disk, and create a directory with a new incarnation in a short-lived process."""
    node.start_number += 1
    node.disk = SimDisk()
    node.open_process()
    node.expect_empty_log(HardState())
    node.needs_reboot = False
    node.under_repair = False
    node.forget_copy()
    node.create_directory()
    node.end()


def _is_healthy(node: SimNode) -> bool:
    """Return whether the node is free of simulated faults that put its data in doubt.

    A *rotten* node has altered data on its disk. A node that *takes no part* is fenced or runs on an
    unconfirmed copy. An *outdated* one is back on its original disk after it has participated on a copy.
    """
    is_damaged = node.under_repair or node.broken or node.is_rotten
    may_run_on_old_data = node.takes_no_part or node.has_rolled_back_memory or node.is_outdated
    recovers = node.durable.hard_state.recovery or node.view.hard_state.recovery
    return not (is_damaged or may_run_on_old_data or recovers)


def _fenced_by(leader: SimNode) -> set[PeerId]:
    """Return the members that `leader` fences because they came back with fewer entries."""
    leadership = leader.leading
    if leadership is None:
        return set()
    return {peer for peer, progress in leadership.progress.items() if progress.mode is Mode.FENCED}


def _is_known(leader: SimNode, node: SimNode) -> bool:
    """Return whether the leader's configuration names the node's id, with any incarnation."""
    return leader.engine is not None and leader.state.membership.names(node.me.node_id)
