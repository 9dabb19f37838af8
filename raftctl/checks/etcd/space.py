"""The rules before the database of a member of etcd is defragmented."""

from __future__ import annotations

from typing import Final

from raftctl.checks.findings import Finding, finding, warning
from raftctl.checks.trigger_rules import has_leader
from raftctl.cluster.observation import Observation
from raftctl.text import listed

CAUGHT_UP_LAG: Final = 100
"""Entries that a member of etcd may lack and count as caught up. Defragmenting a member while another member
catches up has corrupted data before etcd 3.5.23.
"""


def defragment_rules(observed: Observation) -> list[Finding]:
    slow = [one.node_id for one in observed.statuses if observed.leader and observed.why_behind(one.node_id, CAUGHT_UP_LAG)]
    answers = finding("all-answer", not observed.down, observed.missing, "every member answers")
    if observed.down and observed.has_alarm("nospace"):  # the pause stops no write, because all are refused
        answers = warning(answers.rule, f"{answers.measured}, so reads may pause", answers.threshold)
    return [
        has_leader(observed),
        answers,
        finding("all-caught-up", not slow, f"lagging members: {listed(slow)}", f"at most {CAUGHT_UP_LAG} entries behind"),
    ]
