"""A slice of the damage campaign, and the proof that it fails without each layer of the protection."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.campaigns.damage.cases import CASES, DAMAGES, FILES, MOMENTS, VOTERS, case_of

SLICE = range(10, 30)
WRONG_ANSWER = r"node \d (reads|lists|answers)"


def campaign(directory: Path, *options: str) -> subprocess.CompletedProcess[str]:
    command = [
        sys.executable,
        "-m",
        "tests.campaigns.damage",
        "--first",
        str(SLICE[0]),
        "--directory",
        str(directory),
        *options,
    ]
    return subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)


def test_the_slice_has_every_file_damage_moment_and_number_of_voters():
    columns = zip(*map(case_of, SLICE), strict=True)
    assert [set(column) for column in columns] == [set(FILES), set(DAMAGES), set(MOMENTS), set(VOTERS)]


def test_two_thousand_seeds_play_every_case():
    assert {case_of(seed) for seed in range(777, 2777)} == set(CASES)


@pytest.mark.full
def test_a_slice_of_the_campaign_passes(tmp_path):
    done = campaign(tmp_path, "--rounds", str(len(SLICE)), "--jobs", "2")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.full
@pytest.mark.parametrize(
    ("layer", "cases", "failure"),
    [
        (1, "database, flipped bit, stopped follower, 3 voters", WRONG_ANSWER),
        (2, "database, zeroed page, stopped follower, 3 voters", "stays in service"),
        (3, "database, old page, stopped follower, 3 voters", WRONG_ANSWER),
    ],
)
def test_the_campaign_fails_without_a_layer(tmp_path, layer, cases, failure):
    done = campaign(tmp_path, "--without", str(layer), "--only", cases, "--rounds", "100", "--jobs", "1")
    assert done.returncode == 1, done.stdout + done.stderr
    assert re.search(f"FAILS: .*({failure})", done.stdout), done.stdout
