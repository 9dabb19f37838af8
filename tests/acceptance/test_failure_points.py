"""A sample of the failure points of each runbook; `make failure-points` tries them all."""

from __future__ import annotations

import random

import pytest

from raftctl.runbook.apply import runbook
from raftctl.runbook.drivers.ssh import SshDriver
from tests.acceptance.failure_points import SUBJECTS, Apply, Case, cases, try_case

pytestmark = pytest.mark.full
ALWAYS = {
    "rejoin-http": [Case("protect/barrier", "killed before", "a colleague finishes", "runs resume")],
    "copy-http": [Case("preflight/early_copy", "killed after", "nothing", "runs resume")],
    "rejoin-command": [
        Case("stop/$stop", "killed before", "another voter dies", "runs resume"),
        Case("wipe/$wipe", "killed before", "node started by hand", "the same command"),
        Case("wipe/$wipe", "pretends", "nothing", "the same command"),
    ],
}
"""Cases that have failed once, or that only one subject has."""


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


def stop_the_leader_too_early():
    """Let `cluster apply` stop the leader before it starts the stopped nodes. In the end, all nodes run."""
    install = runbook.Apply._install

    def hasty_install(self, run):
        if self.state.starts:
            (leader,) = self.state.order
            SshDriver(run, leader)._stop()
            self.state.starts.append(leader)
        return install(self, run)

    runbook.Apply._install = hasty_install


def test_an_apply_that_stops_the_leader_too_early_fails_the_campaign(tmp_path):
    case = Case("install/$install", "fails before", "another voter dies", "the same command")
    with Apply(tmp_path, "ssh").serving() as subject:
        try_case(subject, case)
        subject.bug = stop_the_leader_too_early
        with pytest.raises(AssertionError, match="the quorum needed node"):
            try_case(subject, case)
