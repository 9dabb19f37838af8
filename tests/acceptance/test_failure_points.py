"""A sample of the failure points of each runbook; `make failure-points` tries them all."""

from __future__ import annotations

import random

import pytest

from tests.acceptance.failure_points import SUBJECTS, Case, cases, try_case

pytestmark = pytest.mark.full
ALWAYS = {
    "rejoin-http": [Case("protect/barrier", "killed before", "a colleague finishes", "runs resume")],
    "rejoin-command": [
        Case("stop/$stop", "killed before", "another voter dies", "runs resume"),
        Case("wipe/$wipe", "killed before", "node started by hand", "the same command"),
        Case("wipe/$wipe", "pretends", "nothing", "the same command"),
    ],
}
"""Cases that have failed once."""


@pytest.mark.parametrize("name", SUBJECTS)
def test_a_runbook_survives_a_fault(name, tmp_path):
    kind, driver = SUBJECTS[name]
    with kind(tmp_path, driver).serving() as subject:
        places = subject.places()
        rng = random.Random(name)
        quick = [
            case for case in cases(places, rng) if case.fault != "machine off" and case.meanwhile != "another voter dies"
        ]
        for case in ALWAYS.get(name) or rng.sample(quick, 1):
            assert case.place in places
            try_case(subject, case)
