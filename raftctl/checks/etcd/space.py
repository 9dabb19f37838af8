"""The rules on the database files of etcd: when one may be defragmented, and whether all fit their quotas."""

from __future__ import annotations

from typing import Final

from raftctl.checks.findings import Finding, finding, warning
from raftctl.checks.trigger_rules import has_leader
from raftctl.cluster.observation import Observation
from raftctl.text import human_bytes, listed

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


def files_over_quota(observed: Observation) -> dict[int, str]:
    """Return a phrase for each member whose file has reached its quota. A member whose quota is not known has none.

    The quota counts the whole file, including its unused space. Any such member raises `nospace` at the next write.
    """
    phrases = {}
    for status in observed.of_members:
        etcd = status.etcd
        if etcd is not None and etcd.quota_bytes and etcd.size_bytes >= etcd.quota_bytes:
            sizes = f"{human_bytes(etcd.size_bytes)}, and its quota is {human_bytes(etcd.quota_bytes)}"
            phrases[status.node_id] = f"the file of node {status.node_id} has {sizes}"
    return phrases
