"""The rule that etcd's revision has not gone back. `client/etcd/identity.py` explains how that is detected."""

from __future__ import annotations

from raftctl.advice import see
from raftctl.checks.findings import Finding, finding
from raftctl.cluster.observation import Observation


def highest_revision(observed: Observation) -> int:
    """Return the highest revision of the members that answer, or 0 if no member answers."""
    return max((status.etcd.revision for status in observed.statuses if status.etcd), default=0)


def went_back(observed: Observation) -> str:
    """Return the evidence that the revision has gone back."""
    now = highest_revision(observed)
    return f"the revision went back from {observed.went_back_from} to {now}, so members have started empty or were restored"


def revision_kept(observed: Observation) -> Finding:
    """Return the rule for a step that trusts the data of the members that answer."""
    holds = not observed.went_back_from
    wanted = "the revision is not below the highest one seen"
    measured = "the revision has not gone back" if holds else went_back(observed)
    return finding("revision-kept", holds, measured, wanted, hint=see("doctor"), overridable=True)
