"""The rows of the operations: their goals, and what a failed step leaves of them."""

from __future__ import annotations

import sys
from pathlib import Path
from unittest.mock import MagicMock

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

import operation_pairs
import operations
from operations import CONSTANT, COPY, HASH, SIZES, START_MS, Session, Size, rows_of, size_of
from systems import BenchError

LIMITS = {COPY: 200.0, HASH: 1000.0, CONSTANT: START_MS}


def verdicts(size, ours, theirs, older=None):
    rows = rows_of(SIZES[size], ours, {"etcd 3.5": theirs, "etcd 3.4": older or {}}, LIMITS)
    return [{peer: row.is_met(peer) for peer in row.goals if peer in row.samples} for row in rows]


def test_goals_depend_on_the_size_of_values():
    assert verdicts("keys", {"verify a backup": 2000}, {"verify a backup": 2500}) == [{"etcd 3.5": False}]
    assert verdicts("bytes", {"verify a backup": 2000}, {"verify a backup": 2500}) == [{HASH: True}]


def test_each_row_is_held_against_the_etcd_that_is_best_in_it():
    figures = [{"backup": time_ms, "puts to random keys": rate} for time_ms, rate in ((950, 30), (2000, 10), (1000, 5))]
    assert verdicts("keys", *figures) == [{"etcd 3.4": False}, {"etcd 3.5": True}]


def test_another_commit_is_shown_but_does_not_count_as_etcd():
    (row,) = rows_of(SIZES["keys"], {"backup": 900}, {"v0.4.0": {"backup": 800}, "etcd 3.5": {"backup": 2000}}, LIMITS)
    assert (list(row.goals), row.samples["v0.4.0"]) == (["etcd 3.5"], [800])


def test_a_short_time_meets_its_goal_but_a_short_percentile_does_not():
    figures = ("backup", operations.BESIDE + "a backup")
    assert verdicts("keys", dict.fromkeys(figures, 500), dict.fromkeys(figures, 100)) == [
        {"etcd 3.5": True},
        {"etcd 3.5": False},
    ]


@pytest.mark.parametrize("elections", [0, 1])
def test_an_election_is_a_missed_goal(elections):
    assert verdicts("keys", {"elections": elections}, {"elections": 0}) == [{"one term": not elections}]


@pytest.mark.parametrize("text", ["", "0x100", "100", "1e6x100", "million"])
def test_other_sizes_are_refused(text):
    with pytest.raises(ValueError):
        size_of(text)


def test_a_failed_step_loses_only_its_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(operations.os, "sync", lambda: None)
    cluster = MagicMock(directory=tmp_path, processes=[], urls=[])
    cluster.__exit__.return_value = False
    cluster.data_directory.return_value = tmp_path
    cluster.applied.return_value = cluster.list_keys.return_value = cluster.term.return_value = 1
    cluster.backup.side_effect = Path.touch
    cluster.digest.side_effect = BenchError("no hash")
    session = Session(cluster, Size(1, 1))
    session.measure(seconds=0)
    assert [failure.rpartition(", ")[2] for failure in session.failures] == ["digest: no hash"]
    assert {"list keys", "backup", "restore, until it serves"} <= set(session.figures)


def test_two_clones_take_turns_and_are_compared_round_by_round():
    sessions = {name: Session(MagicMock(), Size(1, 1)) for name in (operation_pairs.BEFORE, operation_pairs.OURS)}
    times_ms = iter([100, 50, 150, 300])  # the second round begins with the second clone
    rows = operation_pairs.measure(sessions, lambda session: session.figures.update(backup=next(times_ms)), 2)
    assert operation_pairs.table(rows).endswith("| backup, ms | 200 | 100 | 0.500 ±0.000 |")
