"""The rows of a rejoin: which time counts as without failure tolerance, and the goals."""

from __future__ import annotations

import sys
import threading
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benchmarks"))

import rejoin_rows
import rejoin_watch
from operations import SIZES
from operators import Progress
from rows import Options
from systems import BenchError

OLD, NEW = 1, 2


def polls_without_tolerance(monkeypatch, runs, progress):
    """Return the figure for a member that is seen in `runs`, on a clock that advances by one for each poll."""
    now = [0]
    clock = SimpleNamespace(perf_counter=lambda: now[0], sleep=lambda _: now.insert(0, now[0] + 1))
    monkeypatch.setattr(rejoin_watch, "time", clock)
    cluster = MagicMock()
    cluster.voting_run.side_effect = [OLD, *runs]
    cluster.progress.side_effect = [Progress(*indexes) for indexes in progress]
    return rejoin_watch.watch_rejoin(cluster).without_tolerance_ms / 1000


@pytest.mark.parametrize(
    ("runs", "progress", "polls"),
    [
        pytest.param([OLD, OLD, OLD, None, NEW], [(9, 9)], 2, id="work before the stop does not count"),
        pytest.param([OLD, OSError, OLD, OSError, NEW], [(9, 9)], 2, id="one missing answer is no stop"),
        pytest.param([OLD, NEW], [(9, 9)], 1, id="a restart between two polls counts"),
        pytest.param([OLD, NEW, NEW, NEW], [(9, 0), (9, 8), (9, 9)], 3, id="a voter without the entries does not count"),
        pytest.param([OLD, NEW, NEW, NEW], [(20, 5), (40, 19), (60, 58)], 3, id="a voter keeps up with a writer"),
    ],
)
def test_the_time_without_tolerance(monkeypatch, runs, progress, polls):
    assert polls_without_tolerance(monkeypatch, runs, progress) == polls


def test_a_member_may_lag_for_as_long_as_the_command_runs(monkeypatch):
    monkeypatch.setattr(rejoin_watch, "AFTER_COMMAND_S", 0)
    has_served = threading.Event()

    def answers():
        yield from (OSError, False)
        has_served.set()
        yield True

    cluster = MagicMock()
    cluster.voting_run.side_effect = [OLD, NEW]
    cluster.progress.return_value = Progress(9, 9)
    cluster.serves.side_effect = answers()
    cluster.rejoin.side_effect = lambda _: has_served.wait(20)
    rejoin_watch.watch_rejoin(cluster)
    assert has_served.is_set()


def test_a_refused_command_ends_the_watch():
    cluster = MagicMock()
    cluster.voting_run.return_value = OLD
    cluster.rejoin.side_effect = BenchError("refused")
    with pytest.raises(BenchError, match="refused"):
        rejoin_watch.watch_rejoin(cluster)


def test_the_writer_s_row_has_its_goal_and_the_counts_of_all_rounds(monkeypatch):
    def measure(cluster, _size, _rounds):
        assert cluster.scheme == "https"
        return [(rejoin_rows.P99, 9), (rejoin_rows.FAILURES, 3 if cluster.name == "etcd" else 0)] * 2

    monkeypatch.setattr(rejoin_rows, "_measure", measure)
    monkeypatch.setattr(rejoin_rows, "newest_etcd", lambda: {"etcd 3.5": "etcd"})
    (row,) = rejoin_rows.rejoin_with_tls(Options(2, 1, 1))
    assert row.name == f"{SIZES['bytes']}: rejoin, the writer's 99th percentile, with TLS"
    assert (row.goals, row.notes) == ({"etcd 3.5": 0.2}, ["failed puts: 0 (ours), 6 (etcd 3.5)"])
