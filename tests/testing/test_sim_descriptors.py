"""Simulated processes without a free file descriptor: raft_engine/testing/sim/descriptors.py."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raft_engine.storage.spare_descriptors import COUNT
from raft_engine.testing.sim.descriptors import FIRST, LIMIT, Descriptors
from raft_engine.testing.simulator import CALM, Simulation
from tests.simulation.fault_counts import kinds_in


def test_the_stores_get_descriptors_when_the_rest_of_the_process_has_taken_all():
    descriptors = Descriptors()
    descriptors.spares.keep()
    descriptors.take_all()
    with pytest.raises(OSError, match="Too many open files"):
        descriptors.open("file", 0)
    held = [descriptors.spares.open("file", 0) for _ in range(COUNT)]
    with pytest.raises(OSError, match="Too many open files"):
        descriptors.spares.open("file", 0)
    for descriptor in held:
        descriptors.spares.close(descriptor)
    assert (COUNT, True) == (len(descriptors.spares), descriptors.are_used_up)
    descriptors.give_back()
    assert [*range(FIRST + COUNT + 1, LIMIT)] == [descriptors.open("file", 0) for _ in range(LIMIT - FIRST - COUNT - 1)]


@pytest.mark.full
def test_a_cluster_whose_processes_lack_descriptors_loses_nothing_and_no_engine_ends():
    simulation = Simulation(4, faults=replace(CALM, starvations_per_s=2.0, resets_per_s=0.5, triggers_per_s=2.0))
    simulation.run(15)
    assert kinds_in(simulation)["no_descriptors"] > 10
    assert simulation.acknowledged
    assert "engine_failed" not in simulation.counters


@pytest.mark.slow
def test_without_a_descriptor_a_node_connects_to_no_other_and_keeps_its_connections():
    simulation = Simulation(1, faults=replace(CALM, starvations_per_s=1e-9))
    simulation.run(2, heal=False)
    leader = simulation.leader()
    one, other = (node for node in simulation.nodes.values() if node is not leader)
    one.descriptors.take_all()
    simulation.stop(other)
    simulation.boot(other)
    simulation._advance(simulation.now + 500)
    assert (True, False) == (leader.me in one.engine.state.connected, other.me in one.engine.state.connected)
    one.descriptors.give_back()
    simulation._advance(simulation.now + 2000)
    assert other.me in one.engine.state.connected
