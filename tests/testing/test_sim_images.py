"""Images of disks in a simulated cluster, and the faults that must not be taken for one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raft_engine.lifecycle.copied_directory import CopiedDirectory
from raft_engine.testing.sim.copies import WorstMoment
from raft_engine.testing.sim.failure import SimulationFailed
from raft_engine.testing.sim.node import DATA
from raft_engine.testing.simulator import CALM, Simulation
from raft_engine.transport.rollback_detection import Boots
from raft_engine.types.synced import Synced
from tests.simulation.running import follower, go_on, leader

pytestmark = pytest.mark.slow

__all__ = ["follower", "leader"]  # fixtures
IMAGES = replace(CALM, images_per_s=1.0, writes_per_s=20.0, reads_per_s=5.0)
POWER_CUTS = replace(IMAGES, images_per_s=1e-9, power_losses_per_s=1.5, fsync_ms_max=150.0)
"""The nodes exchange their reports, but no image is put back."""


@pytest.fixture
def simulation():
    made = Simulation(1, faults=replace(IMAGES, images_per_s=1e-9))
    made.run(2, heal=False)
    return made


def test_every_image_is_noticed():
    simulation = Simulation(1, faults=IMAGES)
    simulation.run(12)
    assert simulation.counters["image_noticed"] == simulation.counters["disk_image"]


def put_back_at_the_worst_moment(simulation, leader, follower):
    copies = simulation.copies
    image = copies.take_image(follower)
    go_on(simulation, 2000)
    moment = WorstMoment(simulation, copies._clients, leader, follower, simulation.chaos.dice(1), is_early=True)
    go_on(simulation, 400)
    copies.put_image_back(follower, image, moment)
    go_on(simulation, 5000)


def test_an_image_at_the_worst_moment_loses_no_write(simulation, leader, follower):
    put_back_at_the_worst_moment(simulation, leader, follower)
    assert (1, 1) == (simulation.counters["image_noticed"], simulation.counters["copy_confirmed"])
    assert "fenced" not in simulation.counters


def test_an_unnoticed_image_would(simulation, leader, follower, monkeypatch):
    monkeypatch.setattr(CopiedDirectory, "notice_image", lambda *_: False)
    with pytest.raises(AssertionError, match="leader completeness"):
        put_back_at_the_worst_moment(simulation, leader, follower)


def test_power_cuts_are_not_taken_for_images():
    simulation = Simulation(1, faults=POWER_CUTS)
    simulation.run(12)
    assert "image_noticed" not in simulation.counters


def test_a_report_of_unsynced_entries_would_be(monkeypatch):
    monkeypatch.setattr(
        Boots, "note_own_progress", lambda self, seen: self._keep_if_later(Synced(seen.me, self.mine[0], seen.last_log))
    )
    with pytest.raises(SimulationFailed, match="only an image is taken for one"):
        Simulation(1, faults=POWER_CUTS).run(12)


def test_a_wipe_that_is_undone_after_the_node_got_further_than_before_is_no_image(simulation, leader, follower):
    simulation.stop(follower)
    last_before_wipe = follower.durable.last
    go_on(simulation, 500)
    distant_barrier = type(last_before_wipe)(leader.state.term, leader.node_id, 10**6)
    simulation.operators._wipe(follower, distant_barrier)
    go_on(simulation, 3000)
    assert follower.state.applied > last_before_wipe
    (retired,) = (name for name in follower.files.names(DATA) if name.startswith("retired-"))
    assert simulation.copies.undo_wipe(follower, retired)
    go_on(simulation, 1000)
    assert "image_noticed" not in simulation.counters
