"""The decision between starting, resuming, taking over and doing nothing."""

from __future__ import annotations

import datetime as dt
from types import SimpleNamespace

import pytest

from raftctl.runbook.past_runs import PastRun
from raftctl.runbook.runner import Course, decide


def past(run, outcome="done", took_over="", goal="goal"):
    at = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
    return PastRun(run=run, cluster_id="", goal=goal, operator="", outcome=outcome, at=at, took_over=[*took_over])


# Each letter is a run. The columns: dead runs, resumable runs, past runs, traits, and the expected result.
CASES = {
    "no earlier run": ("", "", [], "", Course.START, ""),
    "a dead run": ("a", "a", [], "", Course.RESUME, "a"),
    "a dead run with other means": ("a", "", [], "", Course.TAKE_OVER, "a"),
    "only the latest run is resumed": ("ba", "a", [], "", Course.TAKE_OVER, "b"),
    "a restore is resumed": ("a", "a", [], "replaces", Course.RESUME, "a"),
    "a restore takes nothing over": ("a", "", [], "replaces", Course.START, ""),
    "finished by a colleague": ("a", "a", [past("x", took_over="a")], "holds", Course.NOTHING, "x"),
    "faulty again since": ("a", "a", [past("x", took_over="a")], "", Course.START, ""),
    "the colleague failed": ("a", "a", [past("x", "undone", "a")], "holds", Course.START, ""),
    "another run is left": ("ba", "a", [past("x", "undone", "b")], "holds", Course.RESUME, "a"),
    "a success is repeated": ("", "", [past("x")], "holds", Course.START, ""),
    "it happens once": ("", "", [past("x"), past("y")], "holds once", Course.NOTHING, "y"),
    "its result is gone": ("", "", [past("x")], "once", Course.START, ""),
    "it never succeeded": ("", "", [past("x", "undone"), past("y", goal="other")], "holds once", Course.START, ""),
    "a dead run after the success": ("a", "a", [past("x")], "holds once", Course.RESUME, "a"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_course_follows_from_the_earlier_runs(case):
    dead, resumable, earlier, traits, *expected = CASES[case]
    runbook = SimpleNamespace(goal="goal", title="toy", happens_once="once" in traits, replaces_cluster="replaces" in traits)
    course, run_id, why = decide(runbook, [*dead], earlier, holds="holds" in traits, resumable=[*resumable])
    assert [course, run_id] == expected
    assert (f"by run {run_id}" in why) == (course is Course.NOTHING)
