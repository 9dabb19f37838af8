"""Does raftctl keep its promises in the operator simulator, and does that cover every command?"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from raftctl.command_table import COMMANDS
from tests.operator.drawing import DRAWS, IN_PROCEDURES, NOT_SIMULATED
from tests.operator.known_faults import FAULTS, hunt
from tests.operator.table import LINES, TABLE
from tests.simulation.mutants import fits

ROOT = Path(__file__).resolve().parents[2]


def simulate(*words):
    """The simulator replaces threads and clocks for good, so it needs a process of its own."""
    line = [sys.executable, "-m", "tests.operator", *map(str, words)]
    return subprocess.run(line, cwd=ROOT, capture_output=True, text=True, check=False)


def test_every_command_is_simulated_or_excused():
    commands = {path for path, entry in COMMANDS.items() if entry.function} | {"help"}
    assert sorted([*DRAWS, *IN_PROCEDURES, *NOT_SIMULATED]) == sorted(commands)


def test_every_trigger_has_a_cell_for_every_state():
    triggers = {path.removeprefix("trigger ") for path in COMMANDS if path.startswith("trigger ")}
    assert triggers | {"rejoin-node", "health", "doctor"} <= LINES.keys()
    assert [state for state, row in TABLE.items() if row.keys() != LINES.keys()] == []


@pytest.mark.parametrize(
    "pattern",
    [
        pytest.param(
            "(no quorum|empty|a snapshot): (elect$|purge-log --all)|preferred: transfer-leader --preferred"
            "|two damaged voters: rejoin-node$|few kept entries: purge-log --upto",
            id="some",
            marks=pytest.mark.slow,
        ),
        *(pytest.param(f"^[{part}]", id=part, marks=pytest.mark.full) for part in ("a-d", "e-k", "l-q", "r-s", "t-z")),
    ],
)
def test_cells_of_the_table_hold(pattern):
    ended = simulate("--table", pattern)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@pytest.mark.full
def test_slice_of_seeds_passes():
    ended = simulate("--seeds", 1)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@pytest.mark.full
def test_rejoin_may_drain_a_drained_node_again():
    ended = simulate("--seed", 1798537178, "--only", "18,48,61", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "node 3 does [('runtime-config', 3)]" in ended.stdout.partition("$ raftctl rejoin-node 3")[2]


@pytest.mark.full
def test_repeated_purge_may_delete_spare_files_unconfirmed():
    ended = simulate("--seed", 1798537207, "--only", "p4,p5,14,24", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "delete-spare-files" in ended.stdout


@pytest.mark.full
def test_purge_reports_a_change_if_its_snapshot_has_done_the_work():
    ended = simulate("--seed", 1798991615, "--only", "10,11", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "node 1 does [('snapshot', 1)]" in ended.stdout


@pytest.mark.full
def test_snapshot_may_skip_a_node_whose_disk_has_only_just_recovered():
    ended = simulate("--seed", 1798902293, "--only", "55,72,72.0,74,75,77,88,89", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "node 1 has a stalled disk, and is skipped" in ended.stdout.partition("the disk of node 1 works")[2]


@pytest.mark.full
def test_a_rejoin_that_only_finishes_a_rollback_is_typed_again():
    ended = simulate("--seed", 1799440579, "--only", "6,14,21,21.q,22,23,24,25,26,27", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "node 4 does [('wipe', 4)]" in ended.stdout.partition("finished the rollback")[2]


@pytest.mark.full
def test_a_repeated_drain_reports_a_change_if_the_node_has_restarted_meanwhile():
    ended = simulate("--seed", 1799500949, "--only", "13,20,20.1,36", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    resumed = ended.stdout.partition("$ raftctl runs resume")[2]
    assert "node 3 does [('runtime-config', 3)]" in resumed
    assert '"changed": true' in resumed


@pytest.mark.full
def test_rejoins_that_copy_first_survive_faults():
    ended = simulate("--seed", 6, "--rough", "--focus", "early copy", "--focus", "rejoin-node", "--trace")
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "has a copy of it" in ended.stdout or '"evidence": "file_hash"' in ended.stdout  # as text or as JSON


@pytest.mark.full
def test_seed_gives_the_same_run_twice():
    first, second = (simulate("--seed", 3, "--rough", "--focus", "rejoin-node") for _ in range(2))
    assert "rejoin-node" in first.stdout
    assert first.stdout == second.stdout


@pytest.mark.full
def test_failure_prints_seed_and_shortest_sequence():
    ended = simulate("--seed", 1, "--fault", "dry_run_acts", "--rough", "--focus", "snapshot", "--shorten")
    assert ended.returncode == 1
    assert re.search(r"again: python -m tests.operator --seed 1 --only (p\d+,)?\d+ ", ended.stdout)


@pytest.mark.full
@pytest.mark.parametrize("fault", [one for one in FAULTS if one.is_in_table], ids=lambda fault: fault.name)
def test_cell_finds_its_known_fault(fault):
    assert hunt(fault)


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
def test_known_fault_fits_the_code(fault):
    assert fits(fault) == ""
