"""Whole clusters from seeds: every invariant holds, and the same seed is the same run.

A few quick ones; `make simulate-slice` is what each change must pass, `make simulate HOURS=…` goes
on for as long as you like.
"""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from raft_engine.testing.sim.faults import KINDS
from raft_engine.testing.simulator import CALM, MEMBERSHIP, Simulation
from tests.simulation.campaign import Tally
from tests.simulation.fault_counts import PAIRS, kinds_in
from tests.simulation.fault_profile import profile_of, simulate
from tests.simulation.simulate import main

ROOT = Path(__file__).parents[2]
REGRESSIONS = [
    line.split()[0]
    for line in (Path(__file__).parent / "regressions.txt").read_text("utf-8").splitlines()
    if line and not line.startswith("#")
]
HASH = (
    "from tests.simulation.fault_profile import simulate; print(*(simulate(s, 5).trace_hash.hexdigest() for s in (7, 8, 9)))"
)


@pytest.mark.slow
@pytest.mark.sampled(6)
@pytest.mark.parametrize("seed", range(6))
def test_nothing_impossible_happens_under_faults(seed):
    simulation = Simulation(seed, nodes=(3, 4, 5)[seed % 3])
    simulation.run(10)
    assert simulation.acknowledged


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", range(1040, 1044))
def test_nothing_impossible_happens_while_members_change_and_lose_their_disks(seed):
    simulation = Simulation(seed, nodes=3, faults=MEMBERSHIP, spares=2)
    simulation.run(10)
    assert simulation.acknowledged


@pytest.mark.slow
@pytest.mark.sampled(14)
@pytest.mark.parametrize("seed", range(1, 15))
def test_nothing_impossible_happens_while_directories_are_copied_and_machines_cloned(seed):
    assert simulate(seed, 10.0, profile="copies").acknowledged


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", range(1, 5))
def test_writes_resume_while_disks_hang_and_large_packets_are_lost(seed):
    assert simulate(seed, 15.0, profile="stalls").acknowledged


@pytest.mark.slow
@pytest.mark.sampled(5)
@pytest.mark.parametrize("seed", range(1, 6))
def test_slow_disks_and_narrow_links_only_slow_a_cluster_down(seed):
    counts = kinds_in(simulate(seed, 15.0, profile="slow"))
    assert counts["slow_election"] + counts["narrow_link"]


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize("seed", [1, 2, 4, 5])
def test_answers_to_the_earlier_process_of_a_leader_make_no_read_stale(seed):
    assert kinds_in(simulate(seed, 15.0, profile="restarts"))["leader_restart"]


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3, 7))
def test_a_leader_whose_connections_end_again_and_again_goes_on_and_no_read_is_stale(seed):
    """Between two heartbeats no node's lease is over, so no node campaigns for it; the checkers see
    to the reads.
    """
    simulation = Simulation(seed, faults=replace(CALM, resets_per_s=10.0))
    simulation.run(10)
    assert kinds_in(simulation)["reset"] > 50
    assert simulation.acknowledged
    assert {1} == {node.engine.state.term for node in simulation.nodes.values() if node.engine is not None}


@pytest.mark.slow
@pytest.mark.parametrize("seed", REGRESSIONS)
def test_a_seed_that_once_failed_passes(seed):
    number, _, profile = seed.partition(":")
    assert simulate(int(number), 57.0, profile=profile or "any").acknowledged


@pytest.mark.slow
@pytest.mark.sampled(30)
@pytest.mark.parametrize("seed", range(2000, 2030))
def test_nothing_impossible_happens_in_any_profile(seed):
    simulate(seed, 20.0)


@pytest.mark.full
def test_the_same_seed_is_the_same_run_whatever_the_hash_seed():
    hashes = {
        subprocess.run(
            [sys.executable, "-c", HASH],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": number, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for number in ("1", "2")
    }
    assert len(hashes) == 1


@pytest.mark.slow
def test_a_calm_cluster_has_no_fault_at_all():
    simulation = Simulation(1, faults=CALM)
    simulation.run(5)
    assert [] == simulation.chaos.happened
    assert 0 == sum(kinds_in(simulation).values())


@pytest.mark.full
def test_a_fault_that_is_left_out_leaves_the_serials_of_the_others_as_they_are():
    before = simulate(3, 5.0).chaos.happened
    first = next(fault for fault in before if fault.kind not in {"drop", "duplicate", "reorder"})
    after = simulate(3, 5.0, without=frozenset({first.serial})).chaos.happened
    assert first.serial not in {fault.serial for fault in after}
    earlier = [fault for fault in before if fault.at < first.at]
    assert earlier == after[: len(earlier)]


@pytest.mark.full
def test_a_watcher_sees_every_event_with_what_came_of_it():
    seen = []
    simulate(5, 3.0, watch=lambda node, event, commands, now: seen.append((type(event).__name__, now)))
    assert {"Booted", "MadeDurable", "MessageReceived", "Applied"} <= {name for name, _now in seen}
    assert [now for _name, now in seen] == sorted(now for _name, now in seen)


def test_the_profiles_together_have_every_kind_of_fault():
    rates = [profile_of(seed).faults for seed in range(60)]
    for name in ("rot_per_s", "rollbacks_per_s", "disk_errors_per_s", "jumps_per_s", "losses_per_s", "changes_per_s"):
        assert any(getattr(faults, name) > 0 for faults in rates), name


@pytest.mark.slow
def test_a_campaign_says_what_was_not_met(capsys):
    assert 1 == main(["--seeds", "1..1", "--seconds", "1", "--every-kind", "--virtual-hours", "1"])
    output = capsys.readouterr()
    assert "virtual cluster hours were simulated, not 1" in output.err
    assert f"of {len(PAIRS)} pairs" in output.out
    assert all(kind in output.out for kind in KINDS)


def test_virtual_hours_are_required_without_every_kind(capsys, monkeypatch):
    monkeypatch.setattr("tests.simulation.simulate.tally_of", lambda _seed, setting: Tally(1, setting.seconds))
    assert 0 == main(["--seeds", "1..2", "--seconds", "1800", "--virtual-hours", "1"])
    assert 1 == main(["--seeds", "1..1", "--seconds", "1800", "--virtual-hours", "1"])
    assert "0.50 virtual cluster hours were simulated, not 1\n" == capsys.readouterr().err


def test_clusters_have_three_to_seven_nodes():
    assert {3, 4, 5, 6, 7} == {profile_of(seed).nodes for seed in range(1, 60)}
