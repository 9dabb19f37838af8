"""A simulated cluster that has a leader, and steps to advance it."""

import pytest

from raft_engine.testing.simulator import CALM
from tests.simulation.rejoin_tracking import TrackedSimulation


@pytest.fixture
def simulation():
    """Three healthy nodes that have committed something."""
    made = TrackedSimulation(1, faults=CALM)
    made.run(2, heal=False)
    return made


@pytest.fixture
def leader(simulation):
    return simulation.leader()


@pytest.fixture
def follower(simulation, leader):
    return next(node for node in simulation.nodes.values() if node is not leader)


def go_on(simulation, ms=2000):
    simulation._advance(simulation.now + ms)
