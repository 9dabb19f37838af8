"""Copied directories, clones and undone wipes in a simulated cluster: what becomes of the node."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raft_engine.testing.sim.copies import WorstMoment
from raft_engine.testing.sim.memory_rollback import put_leader_back
from raft_engine.testing.sim.node import DATA
from raft_engine.testing.simulator import CALM, Simulation
from tests.messages import mentions
from tests.simulation.fault_profile import copies_profile_of
from tests.simulation.running import follower, go_on, leader

pytestmark = pytest.mark.slow

__all__ = ["follower", "leader"]  # fixtures
RARE = 1e-9
"""Often enough for nodes to tell their starts, too rare to happen."""


@pytest.fixture
def simulation():
    made = Simulation(1, faults=replace(CALM, copies_per_s=RARE))
    made.run(2, heal=False)
    return made


def go_on_from_a_copy(simulation, node):
    simulation.copies._put_in_place(node, simulation.copies._copied(node))
    simulation.boot(node)


def test_a_node_on_a_copy_takes_part_when_the_others_have_confirmed_it(simulation, follower):
    go_on_from_a_copy(simulation, follower)
    assert follower.takes_no_part
    assert mentions(follower.engine.state.excluded[follower.me], "copied", "running node")
    go_on(simulation, 2000)
    assert not follower.takes_no_part
    assert {} == follower.engine.state.excluded


def test_a_copy_from_before_a_later_start_is_fenced_and_the_directory_that_ran_last_is_put_back(simulation, follower):
    nightly = simulation.copies._copied(follower)
    for _ in range(2):
        simulation.stop(follower)
        simulation.boot(follower)
        go_on(simulation, 1500)
    starts = follower.data_dir.identity.boot_count
    simulation.copies._put_in_place(follower, nightly)
    simulation.boot(follower)
    go_on(simulation, 5000)
    assert 1 == simulation.counters["fenced"]
    assert starts + 1 == follower.data_dir.identity.boot_count
    assert not follower.takes_no_part


def test_the_original_goes_on_after_a_copy_that_never_took_part(simulation, follower):
    (other,) = set(simulation.nodes.values()) - {follower, simulation.leader()}
    simulation.stop(other)
    image = simulation.copies._copied(follower)
    simulation.copies._put_in_place(follower, image)
    original = follower.original_until_confirmed
    simulation.boot(follower)
    go_on(simulation, 1000)
    assert follower.takes_no_part
    simulation.copies.return_to_original(follower, image, original, simulation.chaos.dice(1))
    go_on(simulation, 2000)
    assert (False, 0) == (follower.takes_no_part, simulation.counters.get("fenced", 0))
    assert simulation.leader().engine.state.connected == {follower.me}


def test_the_original_is_the_older_one_once_its_copy_has_taken_part(simulation, follower):
    image = simulation.copies._copied(follower)
    simulation.copies._put_in_place(follower, image)
    original = follower.original_until_confirmed
    simulation.boot(follower)
    go_on(simulation, 1000)
    assert not follower.takes_no_part
    simulation.copies.return_to_original(follower, image, original, simulation.chaos.dice(1))
    go_on(simulation, 401)
    assert follower.is_outdated
    go_on(simulation, 3000)
    assert 1 == simulation.counters["fenced"]
    assert (False, False) == (follower.is_outdated, follower.takes_no_part)


@pytest.mark.parametrize("is_early", [True, False])
def test_a_copy_elects_no_leader_that_lacks_what_only_it_and_a_dead_leader_had(simulation, follower, is_early):
    leader = simulation.leader()
    copy = simulation.copies._copied(follower)
    moment = WorstMoment(simulation, simulation.clients, leader, follower, simulation.chaos.dice(1), is_early=is_early)
    go_on(simulation, 600)
    assert follower.durable.last.index > copy.durable.last.index
    simulation.copies._put_in_place(follower, copy)
    simulation.boot(follower)
    moment.strike()
    go_on(simulation, 5000)
    assert not follower.takes_no_part
    assert simulation.leader() is not None


def test_a_copy_of_a_wiped_node_asks_the_first_members(simulation, follower):
    """Its log names no configuration."""
    leader = simulation.leader()
    wiped = []
    simulation.operators.rejoin(follower, leader, lambda: wiped.append(follower), simulation.chaos.dice(1))
    while not wiped:
        go_on(simulation, 1)
    simulation.network.close({(leader.node_id, follower.node_id)})
    simulation.stop(follower)
    simulation.boot(follower)
    assert follower.engine.state.membership.is_empty
    go_on_from_a_copy(simulation, follower)
    assert follower.takes_no_part
    simulation.network.cut.clear()
    go_on(simulation, 3000)
    assert not follower.takes_no_part


@pytest.mark.parametrize("node_id", [1, 2, 3])
def test_no_member_hears_a_clone(simulation, node_id):
    original = simulation.nodes[node_id]
    clone = simulation.copies.start_clone(original, is_image=True)
    go_on(simulation, 3000)
    assert clone.engine.state.term >= original.engine.state.term
    assert [] == [node.me for node in simulation.nodes.values() if clone in node.handshakes.accepted_from.values()]
    assert set() == clone.engine.state.connected


def test_an_undone_wipe_brings_the_log_back(simulation, follower):
    durable, written, seen = follower.durable.last, follower.view.last, []

    def undo():
        (retired,) = [name for name in follower.files.names(DATA) if name.startswith("retired-")]
        seen.append(simulation.copies.undo_wipe(follower, retired))
        seen.append(follower.durable.last)

    simulation.network.close({(simulation.leader().node_id, follower.node_id)})
    simulation.operators.rejoin(follower, simulation.leader(), undo, simulation.chaos.dice(1))
    go_on(simulation, 3000)
    is_undone, last = seen
    assert is_undone
    assert durable <= last <= written


def test_a_leader_whose_memory_is_put_back_stops_at_the_first_answer_and_begins_anew(simulation):
    leader = simulation.leader()
    before = leader.me
    put_leader_back(simulation, simulation.nemesis.may_be_put_back, 1, simulation.chaos.dice(1))
    go_on(simulation, 50)
    simulation.clients.write(leader)
    while not simulation.counters.get("resumed_memory"):
        go_on(simulation, 1)
    go_on(simulation, 100)
    assert 1 == simulation.counters["engine_failed"]
    go_on(simulation, 3000)
    assert 1 == simulation.counters["fenced"]
    assert leader.me != before
    assert simulation.leader() not in {None, leader}


def test_the_profiles_of_copies_together_have_every_kind():
    rates = [copies_profile_of(seed).faults for seed in range(20)]
    for name in ("copies_per_s", "moves_per_s", "clones_per_s", "undone_wipes_per_s", "suspensions_per_s", "resumes_per_s"):
        assert any(getattr(faults, name) > 0 for faults in rates), name


def test_nodes_exchange_their_boots_when_only_memory_is_restored():
    assert replace(CALM, resumes_per_s=0.5).exchanges_starts
