"""Is a node counted as back when it is whole again, and not before?"""

from __future__ import annotations

import pytest

from raft_engine.testing.sim.faults import Way
from raft_engine.testing.sim.node import DATA
from raft_engine.testing.simulator import Faults
from tests.simulation.rejoin_tracking import WAYS, TrackedSimulation
from tests.simulation.running import follower, go_on, leader, simulation
from tests.simulation.simulate import main

pytestmark = pytest.mark.slow

__all__ = ["follower", "leader", "simulation"]  # fixtures


def test_a_lost_directory_is_replaced_when_the_new_incarnation_votes_and_holds_everything(simulation, follower):
    old = follower.me
    simulation.operators.lose(follower, simulation.chaos.dice(1))
    go_on(simulation, 5)
    assert 1 == simulation.returns.begun[Way.BLANK] + simulation.returns.begun[Way.BY_HAND]
    assert 0 == simulation.returns.completed.total()
    go_on(simulation, 8000)
    assert simulation.returns.begun == simulation.returns.completed
    assert follower.me != old
    assert simulation.leader().engine.state.membership.is_voter(follower.me)


def test_a_planned_rejoin_is_done_when_the_recovery_is_over(simulation, follower):
    simulation.operators.rejoin(follower, simulation.leader(), lambda: None, simulation.chaos.dice(1))
    go_on(simulation, 8000)
    assert {Way.PLANNED: 1} == simulation.returns.completed
    assert follower.engine.state.recovery is None


def test_an_isolated_node_has_not_returned(simulation, follower):
    simulation.operators.lose(follower, simulation.chaos.dice(1))
    simulation.network.close({(one, other) for one in simulation.nodes for other in simulation.nodes if one != other})
    go_on(simulation, 5000)
    assert 0 == simulation.returns.completed.total()


@pytest.mark.full
def test_an_older_copy_counts_when_it_has_caught_up():
    simulation = TrackedSimulation(2, faults=Faults(rollbacks_per_s=3, crashes_per_s=0))
    simulation.run(30)
    returns = simulation.returns
    assert returns.completed[Way.OLDER_COPY] > 0
    assert returns.begun[Way.OLDER_COPY] == returns.completed[Way.OLDER_COPY] + returns.overtaken[Way.OLDER_COPY]


@pytest.mark.full
def test_a_campaign_of_rejoins_ends_when_enough_are_back_by_every_way(capsys):
    assert 0 == main(["--rejoins", "12", "--seeds", "5", "--seconds", "40"])
    output = capsys.readouterr().out
    back = [int(line.split()[-1]) for line in output.splitlines() if any(f"back after: {way} " in line for way in WAYS)]
    assert len(WAYS) == len(back)
    assert all(back)
    assert sum(back) >= 12


@pytest.mark.full
def test_a_node_whose_time_of_day_went_back_between_two_wipes_comes_back_and_keeps_both(simulation, follower):
    for times in (1, 2):
        simulation.operators.rejoin(follower, simulation.leader(), lambda: None, simulation.chaos.dice(times))
        go_on(simulation, 8000)
        follower.wall_jump_ms -= 3_600_000
    assert {Way.PLANNED: 2} == simulation.returns.completed
    names = sorted(name for name in follower.files.names(DATA) if name.startswith("retired-"))
    assert ["retired-20251231T", "retired-20260101T"] == [name[:17] for name in names]
