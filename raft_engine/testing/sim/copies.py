"""Faults that operators cause with directories and machines: copies, moved clusters, clones, undone
wipes, suspended machines.

In the typical fault, an operator copies a node's directory, the node acknowledges further writes, and the operator
then restarts the node on the copy. The cluster must not lose those writes.

Terms:
- A copy is *put back* when it replaces the directory on which the node runs. The node then lacks
  everything that it has stored since the copy was made.
- A node on a copy is *excluded*: it takes no part in Raft until the other voters have *confirmed*
  the copy (`sim/copy_confirmation`). If they know a later run of the node, it is fenced instead.
- The *worst moment* to put a copy back is when a quorum has just needed the node for writes that
  the copy lacks, and the leader is about to die (`WorstMoment`).
- The *original* is the directory that a copy has replaced. Until the copy is confirmed, the node keeps
  it as `original_until_confirmed`, and `takes_no_part` is set. Afterwards the copy has *participated*.
- Nodes store each other's boots to recognise old directories (`sim/handshake`).

The faults stay within *limits*, so that a cluster can survive them:
- A copy is put back only while the other voters know what the copy lacks. At most a minority of the
  voters may run on copies at once, and only while every member has the incarnation of the
  configuration and an undamaged disk.
- Copies that were taken after a clean shutdown can confirm each other, even if they all lack the same
  writes. So such a copy is put back only while no other node lacks data.
- All nodes continue from copies only if the copies were made when all nodes had stopped. Then
  nothing is lost, and an operator accepts them.
- An *image* of the disk keeps the file numbers, so only the peers can notice it. It is put back only if every other
  member has stored that the node had come further, and nobody has permitted a revert.
- Cases that cannot be detected are left out: copies of all nodes from different moments, and a
  clone of the only voter.

A fenced node gets back its original, if the copy has acknowledged nothing since.
Otherwise it starts again with an empty directory.

Some operators *return to the original* directory after a node was started on its copy. If the copy has
participated by then, the original is *outdated*. Only the other voters can detect that, so this fault
waits until all of them have durably stored the boot of the copy.

Source: docs/internals/design.md.
"""

from __future__ import annotations

import enum
import random
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from raft_engine.core.commands import AppendEntries
from raft_engine.errors import RaftError
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.hard_state import read_hard_state
from raft_engine.testing.sim.clients import Users
from raft_engine.testing.sim.cluster import SimCluster
from raft_engine.testing.sim.faults import Way
from raft_engine.testing.sim.memory_rollback import put_leader_back
from raft_engine.testing.sim.network import both_ways
from raft_engine.testing.sim.node import DATA, ProcessEnds, SavedDisk, SimNode, Wiped
from raft_engine.testing.sim.operators import Operators
from raft_engine.types.entry import Entry
from raft_engine.types.ids import Boot, PeerId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import Membership

NUMBERS_EACH: Final = 1_000_000
"""The range of file numbers that each copy has to itself. A node recognises a copy by its new file numbers."""
PATIENCE_MS: Final = 1500.0
"""An operator repairs a copy that has waited for confirmation for this long."""
CONFIRMED_MS_MAX: Final = 1500.0
"""How long `WorstMoment` waits for the confirmation of a copy."""
WORST_MOMENT_WRITES_MS: Final = 400.0
"""The time that `WorstMoment` needs for its writes, before a directory is replaced."""

Action = Callable[[int, random.Random], None]
"""Causes one fault, given the fault's serial and its own random numbers."""


class _CopyPlan(NamedTuple):
    """The random choices for one copy of a directory."""

    delay_ms: float
    """The time until the copy is put back, without the time for the writes of a `WorstMoment`."""
    stops_first: bool
    """Whether to try a clean shutdown before the directory is copied."""
    wants_worst_moment: bool
    original_returns: bool
    """Whether the node returns to its original directory after it has run on the copy for `copy_stays_ms`."""
    copy_stays_ms: float


class _TakenCopy(NamedTuple):
    """A copy of a directory. It `is_clean` if it was taken after a clean shutdown."""

    saved: SavedDisk
    is_clean: bool


class _Remedy(enum.Enum):
    """What an operator does with an excluded node."""

    WAIT = enum.auto()
    RETURN_TO_ORIGINAL = enum.auto()
    ACCEPT_COPY = enum.auto()
    EMPTY_DIRECTORY = enum.auto()


class Copies:
    """Causes these faults, and repairs the nodes that are excluded because of them."""

    def __init__(self, simulation: SimCluster, clients: Users, operators: Operators) -> None:
        self._clients = clients
        self._operators = operators
        self._simulation = simulation
        self._any_node = simulation.any_node
        self._chance = simulation.chaos.stream("copies")
        self._copy_count = 0
        self._clone_count = 0

    def plan(self, may_resume_old_memory: Callable[[SimNode], bool]) -> list[tuple[str, float, Action]]:
        """Return the kinds of faults, with their rates and actions."""
        faults = self._simulation.faults
        return [
            ("copied_directory", faults.copies_per_s, self._copy_and_put_back_later),
            ("copied_cluster", faults.moves_per_s, self._move_cluster),
            ("clone", faults.clones_per_s, self._run_clone),
            ("undone_wipe", faults.undone_wipes_per_s, self._undo_random_wipe),
            ("suspension", faults.suspensions_per_s, self._suspend),
            ("resumed_memory", faults.resumes_per_s, partial(put_leader_back, self._simulation, may_resume_old_memory)),
        ]

    # -- copies ------------------------------------------------------------------------------------

    def _copy_and_put_back_later(self, serial: int, dice: random.Random) -> None:
        """Copy a directory now, and put the copy back later if the limits allow it then.

        The plan decides whether the steps in brackets happen:

            now                    [begin a `WorstMoment`], [stop the node], copy the directory
            after the delay        restart the node on the copy, [let the `WorstMoment` kill the leader]
            `copy_stays_ms` later  [return to the original]
        """
        node = self._any_node(dice)
        plan = _CopyPlan(
            delay_ms=dice.random() ** 2 * 3000,
            stops_first=dice.random() < 0.3,
            wants_worst_moment=dice.random() < 0.7,
            original_returns=dice.random() < 0.5,
            copy_stays_ms=dice.choice([0, 1000, 1000]) + dice.random() * 300,
        )
        if not self._is_sound(node) or node.engine is None:
            return
        moment = self._begin_worst_moment(node, dice) if plan.wants_worst_moment else None
        copy = self._take_copy(node, dice, stops_first=plan.stops_first)
        writes_ms = WORST_MOMENT_WRITES_MS if plan.wants_worst_moment else 0.0

        def put_back() -> None:
            if not self._may_put_copy_back(node, copy):
                if moment is not None:
                    moment.end()  # reopens the links, and spares the leader
                return
            original = self._start_on_copy(serial, node, copy)
            if plan.original_returns:
                self._simulation.at(plan.copy_stays_ms, partial(self.return_to_original, node, copy.saved, original, dice))
            if moment is not None:
                moment.strike()  # kills the leader

        self._simulation.at(plan.delay_ms + writes_ms, put_back)

    def _begin_worst_moment(self, node: SimNode, dice: random.Random) -> WorstMoment | None:
        """Cut the links and schedule the writes of a `WorstMoment`. Return None unless another node leads."""
        leader = self._simulation.leader()
        if leader is None or leader is node:
            return None
        return WorstMoment(self._simulation, self._clients, leader, node, dice, is_early=dice.random() < 0.4)

    def _take_copy(self, node: SimNode, dice: random.Random, *, stops_first: bool) -> _TakenCopy:
        """Copy the directory of a running node. If the node is stopped for that, it restarts soon."""
        if not stops_first:
            return _TakenCopy(self._copied(node), is_clean=False)
        is_clean = self._try_clean_shutdown(node)
        saved = self._copied(node)
        has_stopped = node.engine is None
        if has_stopped:
            self._simulation.at(dice.random() * 300, lambda: self._simulation.restart(node))
        return _TakenCopy(saved, is_clean)

    def _may_put_copy_back(self, node: SimNode, copy: _TakenCopy) -> bool:
        """Return whether the copy is still of the node's incarnation, and the limits allow putting it back now."""
        if node.me != copy.saved.me or self._simulation.chaos.is_over:
            return False
        if copy.is_clean and self._nodes_lacking_data():
            return False
        return self._may_lose_data(node)

    def _start_on_copy(self, serial: int, node: SimNode, copy: _TakenCopy) -> SavedDisk:
        """Record the fault, and restart the node on the copy. Return the directory that the copy replaces."""
        lost_entries = node.durable.last.index - copy.saved.durable.last.index
        detail = f" loses {lost_entries} entries, ended in order: {copy.is_clean}"
        self._simulation.note_fault(serial, "copied_directory", node.me, detail)
        self._simulation.note_loss(node, Way.COPIED)
        original = self._put_in_place(node, copy.saved)
        self._simulation.boot(node)
        return original

    def return_to_original(
        self, node: SimNode, copy: SavedDisk, original: SavedDisk, dice: random.Random, tries: int = 20
    ) -> None:
        """Restart the node on the `original` that `copy` has replaced, if it still runs on the copy.

        - If the copy has not participated, the original lacks nothing, and returns at once.
        - Otherwise the original is outdated, and returns at a worst moment. That needs another node as
          the leader, and must be within the limits. Until then, try again up to `tries` times.
        """
        simulation = self._simulation
        leader = simulation.leader()
        runs_on_copy = node.disk is copy.disk
        if not runs_on_copy or node.under_repair or node.broken or simulation.chaos.is_over:
            return
        copy_has_not_participated = node.takes_no_part and node.original_until_confirmed is original
        if copy_has_not_participated:
            simulation.note("original_put_back", f"{node.me} before its copy participated")
            self._restart_on_original(node, original)
            return
        if leader is None or leader is node or not self._may_return_to_outdated_original(node):
            if tries:
                simulation.at(200.0, lambda: self.return_to_original(node, copy, original, dice, tries - 1))
            return
        moment = WorstMoment(simulation, self._clients, leader, node, dice, is_early=True)
        simulation.at(WORST_MOMENT_WRITES_MS, lambda: self._return_to_outdated_original(node, copy, original, moment))

    def _return_to_outdated_original(self, node: SimNode, copy: SavedDisk, original: SavedDisk, moment: WorstMoment) -> None:
        """Return to the original although its copy has participated, if that is still allowed after the moment's writes."""
        runs_on_copy = node.disk is copy.disk
        if not runs_on_copy or self._simulation.chaos.is_over or not self._may_return_to_outdated_original(node):
            moment.end()
            return
        self._simulation.note("original_put_back", f"{node.me} although its copy participated")
        # The original lacks what the node has stored on the copy, so it is put back like any old copy.
        self._put_in_place(node, original)
        self._start_outdated(node)
        moment.strike()

    def _start_outdated(self, node: SimNode) -> None:
        """Start a node on an old disk that it cannot recognise as one."""
        node.stale_original_disk = node.disk  # `node.is_outdated` is true while it runs on this disk
        node.set_back_as = node.me
        self._simulation.boot(node)

    def _may_return_to_outdated_original(self, node: SimNode) -> bool:
        """Return whether the limits allow a return to an original whose copy has participated."""
        return self._is_boot_known_to_all(node) and not self._nodes_lacking_data() and self._may_lose_data(node)

    def _is_boot_known_to_all(self, node: SimNode) -> bool:
        """Return whether every other member has stored the present boot of this node."""
        leader = self._simulation.leader()
        if leader is None or not self._operators.all_healthy(leader) or node.handshakes is None:
            return False
        boot = node.handshakes.boots.mine[0]
        other_members = leader.state.membership.members() - {node.me}
        other_nodes = [self._simulation.nodes[peer.node_id] for peer in sorted(other_members)]
        return all(_has_stored_boot(other, node.me, boot) for other in other_nodes)

    def _move_cluster(self, serial: int, dice: random.Random) -> None:
        """Replace all machines: kill every process and copy every directory."""
        nodes = list(self._simulation.nodes.values())
        if not all(map(self._is_sound, nodes)):
            return
        self._simulation.note_fault(serial, "copied_cluster", f"{len(nodes)} nodes")
        for node in nodes:
            if node.engine is not None:
                self._simulation.stop(node)
            self._put_in_place(node, self._copied(node))
            node.original_until_confirmed = None  # the old machine is gone
            self._simulation.at(dice.random() * 500, lambda node=node: self._simulation.restart(node))  # type: ignore[misc]

    def _copied(self, node: SimNode) -> SavedDisk:
        """Return copies of all files of a node, with the data that were durable at this time."""
        self._copy_count += 1
        return SavedDisk(
            node.disk.copied_files(self._copy_count * NUMBERS_EACH), node.durable.copy(), tuple(node.unreported), node.me
        )

    def _put_in_place(self, node: SimNode, replacement: SavedDisk) -> SavedDisk:
        """Stop the node, exclude it, and replace its directory. Return the replaced directory, which is its original."""
        if node.engine is not None:
            self._simulation.stop(node)
        # For the invariants, what the node has acknowledged on the replaced directory still counts towards a quorum.
        self._simulation.checks.lost.append((node.me, node.durable))
        original = SavedDisk(node.disk, node.durable, tuple(node.unreported), node.me)
        node.original_until_confirmed = original
        node.hold(replacement)
        node.takes_no_part = True
        self._simulation.record(node, Wiped("copied", replacement.durable.last), [])
        return original

    def _restart_on_original(self, node: SimNode, original: SavedDisk) -> None:
        """Restart a node on the directory that its copy has replaced."""
        self._simulation.stop(node)
        node.hold(original)
        node.forget_copy()
        self._simulation.boot(node)

    def _try_clean_shutdown(self, node: SimNode) -> bool:
        """Shut a node down cleanly, and return whether that succeeded. A node with pending writes keeps
        running, and a node whose disk fails meanwhile crashes.
        """
        data_dir = node.data_dir
        if node.unreported or data_dir is None:
            return False
        try:
            data_dir.close_stores()
            data_dir.end_in_order()
        except RaftError, OSError, ProcessEnds:
            self._simulation.crash(node, power=False)
            return False
        self._simulation.stop(node)
        return True

    # -- images ------------------------------------------------------------------------------------

    def image_and_put_back_later(self, serial: int, dice: random.Random) -> None:
        """Take an image of a running node's disk. Put it back a few seconds later, at a worst moment if there is one."""
        simulation = self._simulation
        node = self._any_node(dice)
        if not self._is_sound(node) or node.engine is None or _may_lack_data(node):
            return
        image = self.take_image(node)

        def prepare() -> None:
            if self._may_put_image_back(node, image):
                simulation.at(WORST_MOMENT_WRITES_MS, partial(put_back, self._begin_worst_moment(node, dice)))

        def put_back(moment: WorstMoment | None) -> None:
            if not self._may_put_image_back(node, image):
                if moment is not None:
                    moment.end()
                return
            lost_entries = node.durable.last.index - image.durable.last.index
            simulation.note_fault(serial, "disk_image", node.me, f" loses {lost_entries} entries")
            self.put_image_back(node, image, moment)

        simulation.at(1500 + dice.random() * 1500, prepare)

    def take_image(self, node: SimNode) -> SavedDisk:
        """Return an image of the whole disk, which keeps the file numbers."""
        disk = node.disk.copy()
        disk.settle()
        return SavedDisk(disk, node.durable.copy(), tuple(node.unreported), node.me)

    def put_image_back(self, node: SimNode, image: SavedDisk, moment: WorstMoment | None) -> None:
        """Restart a node on an image of its disk. The moment strikes first, as the leader would notice the loss by itself."""
        self._simulation.note_loss(node, Way.OLDER_COPY)
        self._put_in_place(node, image)
        if moment is not None:
            moment.strike()
        self._start_outdated(node)

    def _may_put_image_back(self, node: SimNode, image: SavedDisk) -> bool:
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None or leader.leading is None or node.me != image.me or simulation.chaos.is_over:
            return False
        progress = leader.leading.progress.get(node.me)
        if simulation.config.allow_log_reversion or (progress is not None and progress.is_armed(leader.clock())):
            return False
        if not leader.state.membership.is_member(node.me) or not self._operators.all_healthy(leader):
            return False
        last_in_image = max([image.durable.last, *(entry.log_id for entry in _appended(image))])
        witnesses = [simulation.nodes[peer.node_id] for peer in leader.state.membership.members() - {node.me}]
        return self._may_lose_data(node) and all(_has_stored_more(other, node.me, last_in_image) for other in witnesses)

    # -- clones ------------------------------------------------------------------------------------

    def _run_clone(self, serial: int, dice: random.Random) -> None:
        """Run a second process of a node for a while, on copied files or on an image of the whole
        disk. An image keeps the file numbers, so its process cannot detect that it is a copy.
        """
        node = self._any_node(dice)
        is_image = dice.random() < 0.5
        lasts_ms = dice.random() * 4000
        if node.handshakes is None or not self._is_sound(node) or self._knows_no_other_voter(node):
            return
        self._simulation.note_fault(serial, "clone", node.me, f", an image: {is_image}", lasts_ms=lasts_ms)
        clone = self.start_clone(node, is_image=is_image)

        def end() -> None:
            clone.under_repair = True  # so that the clone is not started again
            clone.end()
            self._simulation.clones.remove(clone)

        self._simulation.at(lasts_ms, end)

    def start_clone(self, node: SimNode, *, is_image: bool) -> SimNode:
        """Start a second process of a node at another address, and return it.

        Args:
            is_image: Whether it runs on an image of the whole disk, which keeps the file numbers.
        """
        self._clone_count += 1
        clone = SimNode(self._simulation, node.node_id, self._clone_count)
        copy = self._copied(node)
        if is_image:
            copy = self.take_image(node)
        clone.me = node.me
        clone.hold(copy)
        self._simulation.clones.append(clone)
        self._simulation.boot(clone)
        return clone

    # -- wipes and machines ------------------------------------------------------------------------

    def _undo_random_wipe(self, serial: int, dice: random.Random) -> None:
        """Restore the data that one of a random node's wipes has retired, if the node permits it."""
        node = self._any_node(dice)
        roll = dice.random()
        if not self._is_sound(node):
            return
        retired = [name for name in node.files.names(DATA) if name.startswith("retired-")]
        if not retired:
            return
        chosen = retired[int(roll * len(retired))]
        if self.undo_wipe(node, chosen):
            self._simulation.note_fault(serial, "undone_wipe", node.me, f", one of {len(retired)} wipes")

    def undo_wipe(self, node: SimNode, name: str) -> bool:
        """Stop a node, restore the retired data `name` unless that is refused, and start the
        node.
        """
        if node.engine is not None:
            self._simulation.stop(node)
        node.start_number += 1  # cancels what was scheduled for the node before

        def undo(data_dir: DataDir) -> None:
            data_dir.restore_retired(name)
            hard_state = read_hard_state(DATA, node.files)[0]
            node.expect_empty_log(hard_state)

        is_undone = self._run_offline(node, undo, "undo_refused")
        self._simulation.boot(node)
        return is_undone

    def _suspend(self, serial: int, dice: random.Random) -> None:
        leader = self._simulation.leader()
        node = leader if leader is not None and dice.random() < 0.5 else self._any_node(dice)
        lasts_ms = self._simulation.config.election_timeout_max_ms * (1 + 2 * dice.random())
        node.paused_until = max(node.paused_until, self._simulation.now + lasts_ms)
        self._simulation.note_fault(serial, "suspension", node.me, f" for {lasts_ms:.0f} ms", lasts_ms=lasts_ms)

    # -- operators ---------------------------------------------------------------------------------

    def look(self) -> None:
        """Repair excluded nodes, as an operator would. This is called regularly."""
        simulation = self._simulation
        for node in simulation.nodes.values():
            if self._is_excluded_unawares(node):
                self._try_empty_directory(node)
                return  # at most one node gets an empty directory in each call
        excluded = [node for node in simulation.nodes.values() if node.takes_no_part]
        if not excluded:
            return
        participants = [node for node in simulation.nodes.values() if node not in excluded]
        some_voter_participates = any(_may_be_voter(node) for node in participants)
        if some_voter_participates:
            self._repair(excluded)
        elif all(self._has_waited_too_long(node) for node in excluded):
            # Every voter runs on a copy, as after a move of the whole cluster.
            for node in excluded:
                self._accept_copy(node)

    def _repair(self, excluded: list[SimNode]) -> None:
        """Give each excluded node the remedy that fits, if any. At most one node gets an empty directory."""
        for node in excluded:
            remedy = self._remedy_for(node, excluded_count=len(excluded))
            if remedy is _Remedy.RETURN_TO_ORIGINAL:
                assert node.original_until_confirmed is not None
                self._simulation.note("put_back", f"{node.me} gets the directory on which it ran last")
                self._restart_on_original(node, node.original_until_confirmed)
            elif remedy is _Remedy.ACCEPT_COPY:
                self._accept_copy(node)
            elif remedy is _Remedy.EMPTY_DIRECTORY:
                self._try_empty_directory(node)
                return  # the other nodes wait for the next `look`

    def _remedy_for(self, node: SimNode, excluded_count: int) -> _Remedy:
        """Choose the remedy for one of `excluded_count` excluded nodes."""
        confirming = node.confirming
        if confirming is None or node.under_repair:
            return _Remedy.WAIT
        has_original = node.original_until_confirmed is not None
        if confirming.is_fenced:
            return _Remedy.RETURN_TO_ORIGINAL if has_original else _Remedy.EMPTY_DIRECTORY
        was_moved = not has_original  # only `_move_cluster` leaves an unconfirmed copy without an original
        if was_moved and self._simulation.leader() is None and self._has_waited_too_long(node):
            return _Remedy.ACCEPT_COPY  # a move copies stopped nodes, so the copy lacks nothing
        if confirming.needs_a_person:  # the copy knows no voter that could confirm it
            return _Remedy.EMPTY_DIRECTORY
        if excluded_count > 1 and self._has_waited_too_long(node):  # the copies may be waiting for each other
            return _Remedy.EMPTY_DIRECTORY
        return _Remedy.WAIT

    def _accept_copy(self, node: SimNode) -> None:
        """Restart a node after `accept-copy`, with which an operator declares that its copy is the newest."""
        self._simulation.stop(node)
        if self._run_offline(node, DataDir.accept_copy, "accept_failed"):
            node.takes_no_part = False
        self._simulation.boot(node)

    def fence_put_back(self, node: SimNode) -> None:
        """Exclude a leader that was restored from memory and died before it noticed. Its next
        process cannot notice, so an operator has to fence the node.
        """
        self._run_offline(node, lambda data_dir: data_dir.fence("its machine was restored from memory"), "fence_failed")

    def _run_offline(self, node: SimNode, command: Callable[[DataDir], None], failure: str) -> bool:
        """Run a command on the directory of a stopped node, and return whether it succeeded. If not, note `failure`."""
        node.open_process()
        try:
            data_dir = node.open(stores=False, starts=False)
            command(data_dir)
            data_dir.close()
        except (RaftError, OSError, ProcessEnds) as error:
            self._simulation.note(failure, f"{node.me} {error}")
            return False
        finally:
            node.end()
        return True

    def _try_empty_directory(self, node: SimNode) -> None:
        """Give a node an empty directory, but only while another node leads and none is under repair."""
        leader = self._simulation.leader()
        if leader is None or leader is node:
            return
        if any(other.under_repair for other in self._simulation.nodes.values()):
            return
        self._operators.lose(node, self._chance)

    def _knows_no_other_voter(self, node: SimNode) -> bool:
        """Return whether the node is down, or knows no other voter."""
        if node.engine is None:
            return True
        other_voters = node.state.membership.voters() - {node.me}
        return not other_voters

    def _is_excluded_unawares(self, node: SimNode) -> bool:
        """Return whether the leader excludes a node that cannot learn of its exclusion.

        Such a node knows no members, because its copy predates the node's first entry.
        """
        leader = self._simulation.leader()
        if leader is None or leader.leading is None:
            return False
        progress = leader.leading.progress.get(node.me)
        if progress is None or not progress.rolled_back:
            return False
        return node.engine is not None and node.state.membership.is_empty

    def _has_waited_too_long(self, node: SimNode) -> bool:
        return node.confirming is not None and self._simulation.now > node.confirming.since + PATIENCE_MS

    # -- the limits --------------------------------------------------------------------------------

    def _is_sound(self, node: SimNode) -> bool:
        """Return whether the node is free of damage, repairs and exclusion. It need not be running."""
        return not (node.under_repair or node.broken or node.is_rotten or node.needs_reboot or node.takes_no_part)

    def _may_lose_data(self, node: SimNode) -> bool:
        """Return whether the limits allow the node to lose data."""
        nodes = self._simulation.nodes
        memberships = self._memberships_in_use()
        configs = [config for membership in memberships for config in membership.configs]
        if not configs or not self._is_sound(node):
            return False
        if any(other.broken or other.is_rotten for other in nodes.values()):
            return False
        if self._names_other_incarnation(memberships):
            return False
        tolerated = min((len(config) - 1) // 2 for config in configs)  # a minority in every set of voters
        return len(self._nodes_lacking_data()) + 1 <= tolerated

    def _nodes_lacking_data(self) -> list[SimNode]:
        return [node for node in self._simulation.nodes.values() if _may_lack_data(node)]

    def _memberships_in_use(self) -> list[Membership]:
        """Return the memberships that the running nodes hold, whether committed or not."""
        states = [node.state for node in self._simulation.nodes.values() if node.engine is not None]
        return [stored.membership for state in states for stored in state.memberships]

    def _names_other_incarnation(self, memberships: list[Membership]) -> bool:
        """Return whether a membership names an incarnation that its node does not have."""
        members = {peer for membership in memberships for peer in membership.members()}
        return any(self._simulation.nodes[peer.node_id].me != peer for peer in members)


def _may_be_voter(node: SimNode) -> bool:
    """Return whether the node is a voter. A node that is down counts as one."""
    return node.engine is None or node.state.is_voter


def _has_stored_boot(node: SimNode, peer: PeerId, boot: Boot) -> bool:
    """Return whether the node has a directory open in which this boot of `peer` is stored."""
    if node.data_dir is None:
        return False
    return any(known.peer == peer and known.boot == boot for known in node.data_dir.identity.known)


def _has_stored_more(node: SimNode, peer: PeerId, last: LogId) -> bool:
    """Return whether the node has a directory open which says that `peer` had synced an entry after `last`."""
    if node.data_dir is None:
        return False
    return any(report.peer == peer and report.entry > last for report in node.data_dir.identity.synced)


def _appended(saved: SavedDisk) -> list[Entry]:
    """Return the entries that were being written when the disk was saved. It may hold them."""
    return [entry for command in saved.unreported if isinstance(command, AppendEntries) for entry in command.entries]


def _may_lack_data(node: SimNode) -> bool:
    """Return whether a quorum cannot count on the node's data."""
    leads_with_old_memory = node.has_rolled_back_memory  # see `sim/memory_rollback`
    return node.takes_no_part or leads_with_old_memory or node.is_outdated or _is_recovering(node)


def _is_recovering(node: SimNode) -> bool:
    """Return whether the node lacks entries that it has acknowledged."""
    return bool(node.durable.hard_state.recovery or node.view.hard_state.recovery)


class WorstMoment:
    """Makes the loss of a copy's entries as dangerous as possible.

    The constructor cuts off a minority of the other nodes and schedules writes. So the quorum for these
    writes needs `node`, whose copy lacks them. After the copy is put in place, `strike` kills the leader.
    If the node participated too early, it could now help the minority to elect a leader without the writes.

    With `is_early`, the leader dies at once. Otherwise the minority is first reconnected to every node
    but the leader, so that it can confirm the copy without getting the writes. The leader then dies after
    the confirmation. If the copy is not put in place after all, call `end` instead of `strike`.
    """

    def __init__(
        self, simulation: SimCluster, clients: Users, leader: SimNode, node: SimNode, dice: random.Random, *, is_early: bool
    ) -> None:
        bystanders = sorted(simulation.nodes.keys() - {leader.node_id, node.node_id})
        largest_minority = (len(simulation.nodes) - 1) // 2
        self._minority = dice.sample(bystanders, min(len(bystanders), largest_minority))
        self._is_early = is_early
        self._leader = leader
        self._node = node
        self._simulation = simulation
        minority_links = {pair for node_id in self._minority for pair in both_ways(node_id, simulation.nodes)}
        self._reopen_links = simulation.network.close(minority_links)
        """Reopens the links that this object has cut last."""
        for step in range(1, 20):
            simulation.at(step * 20.0, lambda: clients.write(leader))

    def strike(self) -> None:
        """Kill the leader, now or after the confirmation. Call this when the copy is in place."""
        if self._is_early:
            self._crash_leader()
            return
        # Replace the isolation of the minority with a cut between it and the leader alone.
        self._reopen_links()
        self._reopen_links = self._simulation.network.close(both_ways(self._leader.node_id, self._minority))
        self._simulation.reconnect_all()
        self._crash_when_confirmed(self._simulation.now + CONFIRMED_MS_MAX)

    def end(self) -> None:
        """Reopen the links that were cut."""
        self._reopen_links()
        self._simulation.reconnect_all()

    def _crash_when_confirmed(self, until: float) -> None:
        if self._node.takes_no_part and self._simulation.now < until:
            self._simulation.at(5.0, lambda: self._crash_when_confirmed(until))
        else:
            self._crash_leader()

    def _crash_leader(self) -> None:
        leader = self._leader
        if leader.may_crash and not self._simulation.chaos.is_over:
            self._simulation.crash_for(leader, 1500.0, power=False)
        self.end()
