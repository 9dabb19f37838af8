"""Schedules all faults, each from its own random stream. "Nemesis" is Jepsen's name for this role.

The faults stay within limits. Crashes, partitions, pauses, slow disks and lost unsynced writes may
happen to any node at any time, because they lose no durable data. Durable data may be damaged on one
node at a time only (see `sim/operators`), and with these rules:
- Bits flip only where the format guarantees detection: in records that a later seal covers, in one
  of the two copies of a small value, in the identity, or in a snapshot. (A seal is a mark in the log
  that says which bytes before it were durable.) The last records are spared. If a power failure
  removed their seal too, no log could tell their damage from an interrupted write.
- A machine gets an older image of its disk only while every other voter holds everything that the
  machine's node ever acknowledged, and while the node's vote and configuration are the same as in
  the image. Otherwise the voter would break its promises, which no consensus algorithm survives.
  The leader must detect the node and fence it, and the node must return.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from raft_engine.core.events import (
    AllowNextRevertRequested,
    ElectRequested,
    HeartbeatRequested,
    PeerLost,
    PurgeLogRequested,
    SnapshotRequested,
    TransferLeaderRequested,
)
from raft_engine.runtime.log_worker import LogCommand
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.log.checks import MARKS_NAME
from raft_engine.storage.log.format import SEGMENT_HEADER_BYTES, decode_segment_header
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.two_slots import SLOT_BYTES
from raft_engine.testing.sim.clients import Users
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.copies import Action, Copies
from raft_engine.testing.sim.disk import Tree
from raft_engine.testing.sim.disk_image import DiskImage
from raft_engine.testing.sim.faults import CONTEST_STREAM, COUP_STREAM, Way, slot_of
from raft_engine.testing.sim.leader_restarts import LeaderRestarts
from raft_engine.testing.sim.network import both_ways
from raft_engine.testing.sim.node import (
    ALL_IO_FAILS,
    DATA,
    DISK_IS_FULL,
    ONLY_SYNCS_FAIL,
    DiskFault,
    SavedDisk,
    SimNode,
    Wiped,
)
from raft_engine.testing.sim.operators import Operators
from raft_engine.testing.sim.slowness import Slowness
from raft_engine.testing.sim.stalls import Stalls
from raft_engine.types.ids import LogIndex, NodeId, PeerId
from raft_engine.types.log_id import LogId

SKEW_MAX: Final = 0.04
JUMP_MS_MAX: Final = 1000.0
WALL_JUMP_MS_MAX: Final = 3_600_000.0
STARVATION_MS_MAX: Final = 2500.0
TAKE_AGAIN_MS: Final = 20.0
"""How often a starved process loses the descriptors that have become free."""


class _Partition:
    """Links that are cut in several steps, and repaired together."""

    def __init__(self, simulation: SimCluster) -> None:
        self._simulation = simulation
        self._repairs: list[Callable[[], None]] = []

    def cut(self, pairs: Iterable[tuple[NodeId, NodeId]]) -> None:
        self._repairs.append(self._simulation.network.close(pairs))

    def repair(self) -> None:
        """Repair the links that were cut so far. This may be called repeatedly."""
        for repair in self._repairs:
            repair()
        self._simulation.reconnect_all()


class Nemesis:
    """Schedules faults.

    Each occurrence of a fault has a number, its *serial*, by which a schedule can leave it out. An action
    gets that serial, and `dice`, a random stream that only this occurrence uses.

    Times are in virtual milliseconds. `dice.random() ** 2` makes most of them short, and a few long.
    `network.close` blocks links, and returns the function that repairs them.
    """

    def __init__(self, simulation: SimCluster, clients: Users, operators: Operators, copies: Copies) -> None:
        self._clients = clients
        self._operators = operators
        self._copies = copies
        self._simulation = simulation
        self._any_node = simulation.any_node
        self._ambush_dice = simulation.chaos.stream("ambush")

    def begin(self) -> None:
        """Schedule each row of the plan: a name, a rate per second, and the action that causes the fault.

        The name selects the random stream and the *slot*, which is the range of serials for that row.
        The action may record its fault under another name.
        """
        faults = self._simulation.faults
        plan: list[tuple[str, float, Action]] = [
            ("crash", faults.crashes_per_s, self._crash),
            ("power_loss", faults.power_losses_per_s, self._power_loss),
            ("crash_at_disk_call", faults.disk_crashes_per_s, self._crash_at_disk_call),
            ("io_error", faults.disk_errors_per_s / 3, partial(self._break_disk, kind="io_error", fault=ALL_IO_FAILS)),
            ("no_space", faults.disk_errors_per_s / 3, partial(self._break_disk, kind="no_space", fault=DISK_IS_FULL)),
            (
                "sync_error",
                faults.disk_errors_per_s / 3,
                partial(self._break_disk, kind="sync_error", fault=ONLY_SYNCS_FAIL),
            ),
            ("slow_disk", faults.slow_disks_per_s, self._slow_disk),
            ("bit_rot", faults.rot_per_s, self._rot),
            ("rollback", faults.rollbacks_per_s, self._rollback),
            ("one_way_partition", faults.partitions_per_s * 0.35, self._one_way_partition),
            ("partial_partition", faults.partitions_per_s * 0.35, self._partial_partition),
            ("isolation", faults.partitions_per_s * 0.3, self._isolate),
            ("reset", faults.resets_per_s, self._reset),
            ("delay", faults.slow_links_per_s, self._slow_links),
            ("pause", faults.pauses_per_s, self._pause),
            ("clock_skew", faults.skews_per_s, self._skew),
            ("clock_jump", faults.jumps_per_s, self._jump),
            ("election", faults.triggers_per_s * 0.3, self._election),
            ("transfer", faults.triggers_per_s * 0.3, self._transfer),
            ("snapshot_and_purge", faults.triggers_per_s * 0.4, self._snapshot_and_purge),
            ("rejoin_planned", faults.rejoins_per_s, self._rejoin),
            ("rejoin_blank", faults.losses_per_s, self._lose_directory),
            ("membership_change", faults.changes_per_s, self._change_membership),
            (CONTEST_STREAM, faults.contests_per_s, self._contest),
            (COUP_STREAM, faults.coups_per_s, self._coup),
            *self._copies.plan(self.may_be_put_back),
            ("no_descriptors", faults.starvations_per_s, self._starve),
            ("disk_hangs", faults.stalls_per_s, Stalls(self._simulation, self._clients).begin),
            ("slow_election", faults.slowdowns_per_s, Slowness(self._simulation).begin),
            (
                "leader_restart",
                faults.leader_restarts_per_s,
                LeaderRestarts(self._simulation, self._operators, test_reads=self._coup).begin,
            ),
            ("disk_image", faults.images_per_s, self._copies.image_and_put_back_later),
        ]
        for name, rate, action in plan:
            self._simulation.repeat(f"times of {name}", rate, partial(self._inject, slot_of(name), action))

    def _inject(self, slot: int, action: Action) -> None:
        """Carry out the next fault of a kind, unless the schedule leaves it out."""
        serial = self._simulation.chaos.due(slot)
        if serial is not None:
            action(serial, self._simulation.chaos.dice(serial))

    def _leader_or_any(self, dice: random.Random, share: float) -> SimNode:
        """Return the leader with the probability `share`, and otherwise a random node."""
        node = self._any_node(dice)
        leader = self._simulation.leader()
        roll = dice.random()
        return leader if leader is not None and roll < share else node

    # -- processes and machines --------------------------------------------------------------------

    def _crash(self, serial: int, dice: random.Random) -> None:
        node = self._leader_or_any(dice, 0.4)
        if node.may_crash:
            self._simulation.note_fault(serial, "crash", node.me)
            self._simulation.crash_for(node, dice.random() ** 2 * 1500, power=False)

    def _power_loss(self, serial: int, dice: random.Random) -> None:
        """The power of one machine fails, or of all machines."""
        struck = [self._leader_or_any(dice, 0.3)]
        if dice.random() < 0.2:
            struck = list(self._simulation.nodes.values())
        for node in struck:
            if node.may_crash:
                self._simulation.note_fault(serial, "power_loss", node.me)
                self._simulation.crash_for(node, dice.random() ** 2 * 1500, power=True)

    def _crash_at_disk_call(self, serial: int, dice: random.Random) -> None:
        node = self._leader_or_any(dice, 0.3)
        calls = dice.randint(1, 25)
        power = dice.random() < 0.6
        if not node.may_crash:
            # The node is down, so it dies during its next start.
            calls = dice.randint(1, 60)
        self._simulation.note_fault(serial, "crash_at_disk_call", node.me, f" in {calls} calls, power: {power}")
        node.die_at_call(calls, power=power)

    def ambush(self, node: SimNode) -> None:
        """Sometimes kill a node that has begun to write its vote, and restart it before any other
        node has noticed. This is called for every `SaveHardState`.
        """
        simulation = self._simulation
        dice = self._ambush_dice
        if simulation.chaos.is_over or simulation.faults.ambush == 0:
            return
        if dice.random() >= simulation.faults.ambush:
            return
        delay = dice.random() * 10
        down_ms = dice.random() * 50
        power = dice.random() < 0.7
        start_number = node.start_number
        serial = simulation.chaos.due(slot_of("vote_ambush"))
        if serial is None:
            return

        def strike() -> None:
            if node.start_number == start_number and node.may_crash:
                simulation.chaos.note(serial, "vote_ambush", node.me, f", power lost: {power}")
                simulation.crash_for(node, down_ms, power=power)

        simulation.at(delay, strike)

    def _pause(self, serial: int, dice: random.Random) -> None:
        node = self._leader_or_any(dice, 0.3)
        lasts = dice.random() * 800
        node.paused_until = self._simulation.now + lasts
        self._simulation.note_fault(serial, "pause", node.me, f" for {lasts:.0f} ms", lasts_ms=lasts)

    def _skew(self, serial: int, dice: random.Random) -> None:
        node = self._any_node(dice)
        rate = 1 + (2 * dice.random() - 1) * SKEW_MAX
        node.set_clock(rate)
        self._simulation.note_fault(serial, "clock_skew", node.me, f" runs at {rate:.4f}", lasts_ms=1000.0)

    def _jump(self, serial: int, dice: random.Random) -> None:
        """Let a node's monotonic clock jump forwards, and its wall clock in either direction."""
        node = self._any_node(dice)
        jump = dice.random() ** 2 * JUMP_MS_MAX
        node.set_clock(node.rate, jump)
        self._simulation.void_leases()
        wall_jump = (2 * dice.random() - 1) * WALL_JUMP_MS_MAX
        node.wall_jump_ms += wall_jump
        if wall_jump < 0:
            self._simulation.chaos.count("clock_back")
        self._simulation.note_fault(
            serial, "clock_jump", node.me, f" by {jump:.0f} ms, its time of day by {wall_jump:.0f} ms"
        )

    def _starve(self, serial: int, dice: random.Random) -> None:
        """Let the application around the engine take every free file descriptor for a while."""
        simulation = self._simulation
        node = self._leader_or_any(dice, 0.4)
        lasts = dice.random() * STARVATION_MS_MAX
        descriptors = node.descriptors
        until = simulation.now + lasts
        if node.engine is None or descriptors is None:
            return
        self._simulation.note_fault(serial, "no_descriptors", node.me, f" for {lasts:.0f} ms", lasts_ms=lasts)

        def take() -> None:
            if simulation.now < until and not simulation.chaos.is_over:
                descriptors.take_all()
                simulation.at(TAKE_AGAIN_MS, take)
            else:
                descriptors.give_back()
                simulation.reconnect_all()

        take()

    # -- disks -------------------------------------------------------------------------------------

    def _slow_disk(self, serial: int, dice: random.Random) -> None:
        node = self._any_node(dice)
        lasts = 300 + dice.random() * 2000
        node.slow_until = self._simulation.now + lasts
        self._simulation.note_fault(serial, "slow_disk", node.me, f" for {lasts:.0f} ms", lasts_ms=lasts)

    def _break_disk(self, serial: int, dice: random.Random, kind: str, fault: DiskFault) -> None:
        node = self._any_node(dice)
        if node.may_crash:
            self._simulation.note_fault(serial, kind, node.me)
            node.break_disk(fault)

    def _rot(self, serial: int, dice: random.Random) -> None:
        """Flip one bit of a node's durable data, at a place where the damage must be detected."""
        node = self._any_node(dice)
        if not self._may_damage(node):
            return
        spots = [spot for spot in _detectable_spots(node.disk.durable) if node.disk.find(DATA / spot.name) is not None]
        if not spots:
            return
        spot = dice.choice(spots)
        offset = spot.start + int(dice.random() * (spot.end - spot.start))
        assert offset < len(node.disk.content(DATA / spot.name))
        node.disk.flip(DATA / spot.name, offset, 1 << dice.randrange(8))
        node.is_rotten = True
        self._simulation.note_fault(serial, "bit_rot", node.me, f" {spot.name} byte {offset}")
        self._simulation.at(dice.random() * 2000, lambda: self._restart_rotten(node))

    def _restart_rotten(self, node: SimNode) -> None:
        """Restart a damaged node that has not read the damaged data yet, so that the start finds
        the damage.
        """
        if node.is_rotten and node.may_crash:
            self._simulation.crash_for(node, 100.0, power=False)

    def _may_damage(self, node: SimNode) -> bool:
        """Return whether the limits allow one more damaged disk; see the module's docstring."""
        leader = self._simulation.leader()
        return (
            leader is not None
            and not node.under_repair
            and not node.broken
            and len(leader.state.membership.voters()) >= 3
            and leader.state.membership.is_voter(node.me)
            and self._operators.all_healthy(leader)
        )

    def _rollback(self, serial: int, dice: random.Random) -> None:
        """Save an image of a node's disk, and restore it later if the limits in the module's docstring allow that."""
        node = self._any_node(dice)
        if node.under_repair or node.broken or node.engine is None:
            return
        image = _Image(
            files=node.disk.durable.copy(),
            log=node.durable.copy(),
            unreported=tuple(node.unreported),
            me=node.me,
            membership_id=node.state.effective.log_id,
        )
        self._simulation.at(300 + dice.random() * 2500, lambda: self._restore_image(serial, node, image))

    def _restore_image(self, serial: int, node: SimNode, image: _Image) -> None:
        """Restart a node on an older image of its disk, if it loses entries by that and the limits allow it."""
        simulation = self._simulation
        lost_entries = node.durable.last.index - image.log.last.index
        if not _has_same_vote_and_membership(node, image):
            return
        if lost_entries <= 0 or simulation.chaos.is_over or not self.may_be_put_back(node):
            return
        simulation.crash(node, power=True, how="stopped")
        _set_disk_back(node, image)
        simulation.note_fault(serial, "rollback", node.me, f" loses {lost_entries} entries")
        self._simulation.note_loss(node, Way.OLDER_COPY)
        simulation.record(node, Wiped("rolled_back", image.log.last), [])
        simulation.boot(node)

    def may_be_put_back(self, node: SimNode) -> bool:
        """Return whether the limits allow an older image of this node's disk."""
        if not self._may_damage(node):
            return False
        leader = self._simulation.leader()
        assert leader is not None
        voters = leader.state.membership.voters()
        other_voters = [other for other in self._simulation.nodes.values() if other.me in voters and other is not node]
        every_voter_exists = len(other_voters) + 1 == len(voters)
        last_entry = node.view.last  # durable or not
        return every_voter_exists and all(other.durable.holds(last_entry) for other in other_voters)

    # -- links -------------------------------------------------------------------------------------

    def _one_way_partition(self, serial: int, dice: random.Random) -> None:
        ids = sorted(self._simulation.nodes)
        one, other = dice.sample(ids, 2) if len(ids) > 1 else (ids[0], ids[0])
        pairs = {(one, other)}
        if dice.random() < 0.3:
            pairs = {(one, to) for to in ids if to != one}
        self._cut(serial, dice, "one_way_partition", pairs)

    def _partial_partition(self, serial: int, dice: random.Random) -> None:
        """Cut some pairs of nodes off from each other, while other nodes reach both."""
        ids = sorted(self._simulation.nodes)
        one = dice.choice(ids)
        others = [other for other in ids if other != one and dice.random() < 0.5]
        others_max = max(1, len(ids) - 2)  # with three or more nodes, at least one still reaches both sides
        self._cut(serial, dice, "partial_partition", both_ways(one, others[:others_max]))

    def _isolate(self, serial: int, dice: random.Random) -> None:
        """Isolate one node, or split the cluster in two halves."""
        ids = sorted(self._simulation.nodes)
        alone = [self._leader_or_any(dice, 0.5).me.node_id]
        if dice.random() < 0.4:
            alone = dice.sample(ids, len(ids) // 2)
        rest = [other for other in ids if other not in alone]
        self._cut(serial, dice, "isolation", {pair for one in alone for pair in both_ways(one, rest)})

    def _cut(self, serial: int, dice: random.Random, kind: str, pairs: Iterable[tuple[NodeId, NodeId]]) -> None:
        """Block the directions `pairs` for a while. Half the time, the senders then lose their connections."""
        simulation = self._simulation
        closed = sorted(pairs)
        lasts = dice.random() * 1500
        noticed = dice.random() < 0.5
        if not closed:
            return
        self._simulation.note_fault(serial, kind, closed, lasts_ms=lasts)
        repair = simulation.network.close(closed)

        def end() -> None:
            repair()
            if noticed:
                for one, other in closed:
                    simulation.nodes[one].feed(PeerLost(simulation.nodes[other].me, "the link was cut"))
            simulation.reconnect_all()

        simulation.at(lasts, end)

    def _reset(self, serial: int, dice: random.Random) -> None:
        """End all or some connections of a node. Both sides notice it, or only one."""
        simulation = self._simulation
        node = self._leader_or_any(dice, 0.7)
        everywhere = dice.random() < 0.7
        both_sides = dice.random() < 0.7
        others = [other for other in simulation.nodes.values() if other is not node and (everywhere or dice.random() < 0.5)]
        self._simulation.note_fault(serial, "reset", node.me, " and ", [other.node_id for other in others])
        for other in others:
            other.feed(PeerLost(node.me, "connection reset"))
            if both_sides:
                node.feed(PeerLost(other.me, "connection reset"))
        simulation.at(dice.random() ** 2 * 200, simulation.reconnect_all)

    def _slow_links(self, serial: int, dice: random.Random) -> None:
        one = self._any_node(dice).me.node_id
        lasts = 200 + dice.random() * 1500
        self._simulation.network.slow(both_ways(one, self._simulation.nodes), self._simulation.now + lasts)
        self._simulation.note_fault(serial, "delay", f"node {one} for {lasts:.0f} ms", lasts_ms=lasts)

    # -- requests ----------------------------------------------------------------------------------

    def _election(self, serial: int, dice: random.Random) -> None:
        """Ask a random node for an election, or sometimes for a heartbeat or a permission to revert."""
        node = self._any_node(dice)
        pre_vote = dice.random() < 0.5
        to = self._any_node(dice).me.node_id
        roll = dice.random()
        if node.engine is None:
            return
        if roll < 0.6:
            self._simulation.note_fault(serial, "election", node.me, f", pre-vote: {pre_vote}")
            self._operators.ask(node, lambda ticket: ElectRequested(ticket, pre_vote, 500.0))
        elif roll < 0.8:
            self._operators.ask(node, lambda ticket: HeartbeatRequested(ticket, 500.0))
        else:
            self._operators.ask(node, lambda ticket: AllowNextRevertRequested(ticket, to, dice.random() < 0.5, 1000.0))

    def _transfer(self, serial: int, dice: random.Random) -> None:
        node = self._simulation.leader() or self._any_node(dice)
        to = self._any_node(dice).me.node_id
        is_cut = dice.random() < 0.3
        if node.engine is None or to == node.me.node_id:
            return
        self._simulation.note_fault(serial, "transfer", node.me, f" to {to}")
        self._operators.ask(node, lambda ticket: TransferLeaderRequested(ticket, to, 500.0))
        if is_cut:  # the new leader is cut off at the same time
            repair = self._simulation.network.close(both_ways(to, [node.me.node_id]))
            self._simulation.at(700.0, repair)

    def _snapshot_and_purge(self, serial: int, dice: random.Random) -> None:
        node = self._any_node(dice)
        is_purge = dice.random() < 0.5
        strict = dice.random() < 0.2
        if node.engine is None:
            return
        upto = LogIndex(node.machine.last_applied.index)
        if is_purge:
            self._operators.ask(node, lambda ticket: PurgeLogRequested(ticket, upto, strict, 500.0))
        else:
            self._operators.ask(node, lambda ticket: SnapshotRequested(ticket, 500.0))
        self._simulation.note_fault(serial, "snapshot_and_purge", node.me, f" purge: {is_purge}")

    # -- operators, at bad moments -----------------------------------------------------------------

    def _rejoin(self, serial: int, dice: random.Random) -> None:
        """Wipe a follower and let it rejoin, half the time at the worst moment."""
        leader = self._simulation.leader()
        node = self._any_node(dice)
        at_worst_moment = dice.random() < 0.5
        if leader is None or node.engine is None or node is leader or not self._operators.all_healthy(leader):
            return
        self._simulation.note_fault(serial, "rejoin_planned", node.me)
        if at_worst_moment:
            self._rejoin_at_worst_moment(node, leader, dice)
        else:
            self._operators.rejoin(node, leader, wiped=lambda: None, dice=dice)

    def _rejoin_at_worst_moment(self, node: SimNode, leader: SimNode, dice: random.Random) -> None:
        """Cut off a minority, so that new writes need the follower `node`, and kill the leader once that
        follower is wiped. The minority then returns without these writes.

        The rejoin begins after 200 ms, and the cut comes within 500 ms. So either of them may be first.
        """
        simulation = self._simulation
        bystanders = sorted(simulation.nodes.keys() - {leader.me.node_id, node.me.node_id})
        largest_minority = (len(simulation.nodes) - 1) // 2
        minority = dice.sample(bystanders, min(len(bystanders), largest_minority))
        pairs = {pair for node_id in minority for pair in both_ways(node_id, simulation.nodes)}
        partition = _Partition(simulation)

        def kill_leader() -> None:
            if leader.may_crash:
                simulation.crash(leader, power=dice.random() < 0.5)
                simulation.at(dice.random() * 100, partition.repair)
                simulation.at(1500.0, lambda: simulation.restart(leader))

        simulation.at(dice.random() * 500, lambda: partition.cut(pairs))
        simulation.at(2500.0, partition.repair)  # in case the leader is not killed
        simulation.at(200.0, lambda: self._operators.rejoin(node, leader, wiped=kill_leader, dice=dice))

    def _lose_directory(self, serial: int, dice: random.Random) -> None:
        """Remove a data directory by hand, without asking the cluster."""
        node = self._any_node(dice)
        leader = self._simulation.leader()
        if leader is not node and self._may_damage(node):
            self._simulation.note_fault(serial, "rejoin_blank", node.me)
            self._operators.lose(node, dice)

    def _change_membership(self, serial: int, dice: random.Random) -> None:
        leader = self._simulation.leader()
        if leader is not None and self._operators.change(leader, dice):
            self._simulation.note_fault(serial, "membership_change", "asked of ", leader.me, lasts_ms=500.0)

    def _coup(self, serial: int, dice: random.Random) -> None:
        """Test leases: let a rival take over while the old leader still serves reads.

        First, one follower is cut off from the leader, so that it has heard from the leader less recently
        than the others. Then the leader is isolated, and the rival campaigns or is handed the leadership.
        Clients write to the rival and read from the old leader, which must not return an old value.
        """
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None or len(simulation.nodes) == 1:
            return
        others = sorted(simulation.nodes.keys() - {leader.me.node_id})
        first_cut_off = dice.choice(others)
        rival = simulation.nodes[dice.choice(others)]
        handed_over = dice.random() < 0.3
        partition = _Partition(simulation)
        partition.cut(both_ways(leader.me.node_id, [first_cut_off]))
        self._simulation.note_fault(
            serial, "coup", rival.me, " against ", leader.me, f", node {first_cut_off} is cut off first"
        )

        def isolate_leader() -> None:
            partition.cut(both_ways(leader.me.node_id, others))

        def strike() -> None:
            if handed_over:
                self._operators.ask(leader, lambda ticket: TransferLeaderRequested(ticket, rival.node_id, 500.0))
                simulation.at(dice.random() * 15, isolate_leader)
            else:
                isolate_leader()
                self._operators.ask(rival, lambda ticket: ElectRequested(ticket, pre_vote=False, wait_ms=500.0))
            for step in range(40):
                simulation.at(step * 10.0, lambda: self._clients.write(rival))
                simulation.at(step * 10.0 + 5.0, lambda: self._clients.read(leader))

        simulation.at(dice.random() * 250, strike)
        simulation.at(900.0, partition.repair)

    def _contest(self, serial: int, dice: random.Random) -> None:
        """Test that votes survive a crash.

        A candidate campaigns while it cannot reach its rival. Then some node crashes and restarts
        at once, and the candidate campaigns again. Half the time, the rival campaigns too.
        """
        simulation = self._simulation
        if len(simulation.nodes) == 1:
            return
        candidate, rival = (simulation.nodes[node_id] for node_id in dice.sample(sorted(simulation.nodes), 2))
        if dice.random() < 0.5 and candidate.slowness < rival.slowness:  # give the candidate the slower disk
            candidate, rival = rival, candidate
        victim = self._any_node(dice) if dice.random() < 0.5 else candidate
        repair = simulation.network.close(both_ways(candidate.me.node_id, [rival.me.node_id]))
        simulation.note_fault(serial, "contest", candidate.me, " and ", rival.me, ", ", victim.me, " crashes")

        def elect(node: SimNode) -> None:
            self._operators.ask(node, lambda ticket: ElectRequested(ticket, pre_vote=False, wait_ms=0.0))

        def restart_and_elect() -> None:
            simulation.restart(victim)
            elect(candidate)

        def crash_victim() -> None:
            if victim.may_crash:
                simulation.crash(victim, power=dice.random() < 0.5)
                simulation.at(dice.random() * 20, restart_and_elect)

        elect(candidate)
        simulation.at(dice.random() * 40, crash_victim)
        simulation.at(dice.random() * 60, repair)
        if dice.random() < 0.5:
            simulation.at(dice.random() * 80, lambda: elect(rival))


class _Image(NamedTuple):
    """A node's disk at an earlier moment, with what the simulator knew about the node then.

    Attributes:
        files: The durable content of the disk.
        log: What the log had reported as durable.
        unreported: The writes that were not reported as durable yet. `files` may already contain their
            effect, such as an append or a truncation, so the check at the next start needs to know them.
        membership_id: The entry of the node's effective membership.
    """

    files: Tree
    log: DiskImage
    unreported: tuple[LogCommand, ...]
    me: PeerId
    membership_id: LogId


def _set_disk_back(node: SimNode, image: _Image) -> None:
    """Set back a stopped node's files, and the checks' model of what its log must contain."""
    node.disk.visible = image.files.copy()
    node.disk.durable = image.files
    node.disk.pending.clear()
    node.set_back_as = node.me
    node.hold(SavedDisk(node.disk, image.log, image.unreported, image.me))


def _has_same_vote_and_membership(node: SimNode, image: _Image) -> bool:
    """Return whether the node runs with the incarnation, the vote and the membership that it has in `image`."""
    if node.engine is None or node.me != image.me:
        return False
    # `view` includes the pending writes, so no other vote may be on its way to the disk either.
    has_same_vote = node.durable.hard_state == image.log.hard_state == node.view.hard_state
    return has_same_vote and node.state.effective.log_id == image.membership_id


class _Spot(NamedTuple):
    """The bytes from `start` to before `end` of the file `name`, a path below the data directory."""

    name: str
    start: int
    end: int


def _detectable_spots(tree: Tree) -> Iterable[_Spot]:
    """Yield the places where damage must be detected."""
    for path, content in tree.files():
        if content is None or not path.startswith(f"{DATA}/") or "retired" in path:
            continue
        name = path.removeprefix(f"{DATA}/")
        if name.endswith(".seg"):
            seals = _seal_offsets(content, name)
            # Damage is detected only before a seal, and a power failure may still remove the newest seals.
            # So the spot ends at the third seal from the end.
            if len(seals) > 3:
                yield _Spot(name, SEGMENT_HEADER_BYTES, seals[-3])
        elif name.endswith(".snap") or name == "identity.json":
            yield _Spot(name, 0, len(content))
        elif name in {HARD_STATE_NAME, f"{LOG_DIRECTORY}/{MARKS_NAME}"}:
            first_copy, second_copy = content[:SLOT_BYTES], content[SLOT_BYTES:]
            if first_copy == second_copy:  # only then can the second copy replace a damaged first one
                yield _Spot(name, 0, len(first_copy.rstrip(b"\0")))  # without the padding


def _seal_offsets(segment: bytes, name: str) -> list[int]:
    """Return every offset at which the segment has the four bytes that mark its seals."""
    magic = decode_segment_header(segment, name).seals.magic if len(segment) >= SEGMENT_HEADER_BYTES else 0
    lookahead = b"(?=%s)" % re.escape(magic.to_bytes(4, "little"))  # also finds overlapping matches
    return [match.start() for match in re.finditer(lookahead, segment)]
