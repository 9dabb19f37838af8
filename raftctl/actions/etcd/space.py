"""Actions that keep etcd's database small: compaction, defragmentation, and clearing alarms."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from raftctl.actions import requests
from raftctl.actions.action import Action
from raftctl.actions.reports.digest_comparison import WAIT_S_MAX
from raftctl.advice import Advice, Command, Placeholder, see
from raftctl.checks.etcd.doctor import QUOTA_SHARE_MAX
from raftctl.checks.etcd.rebuild import alarm_names, data_agrees
from raftctl.checks.etcd.space import defragment_rules, files_over_quota
from raftctl.checks.findings import Finding, finding, warning
from raftctl.checks.trigger_rules import has_leader
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.cluster.models import EtcdStatus, NodeStatus
from raftctl.cluster.observation import UNUSABLE_CERTIFICATE, Observation
from raftctl.errors import CtlError, usage
from raftctl.output.prompt import Tier
from raftctl.text import human_bytes, listed, node_list, printable

_THRESHOLD: Final = re.compile(
    r"""
    (?P<number> \d{1,12} (?:\.\d{1,6})? )
    [ ]?
    (?:
        (?P<percent> % )                        # 30%
      | (?P<unit> [KMG] ) (?P<binary> i )? B?   # 200M, 200MB, 200Mi or 200MiB
    )
    """,
    re.IGNORECASE | re.ASCII | re.VERBOSE,
)


def compact(client: EtcdClient, observed: Observation, upto: int) -> Action:
    leader = observed.leader
    revision = _etcd(leader).revision if leader is not None else 0
    return Action(
        name="compact",
        what=f"delete the history of cluster {observed.cluster} before revision {upto}",
        node=observed.leader_id,
        requested=requests.Compact(upto),
        tier=Tier.MODERATE,
        cluster=observed.cluster,
        send=lambda: client.compact(upto),
        seen=lambda _after: None,  # only the reply proves the effect
        findings=[
            has_leader(observed),
            finding("revision-exists", upto <= revision, f"the latest revision is {revision}", "a revision that exists"),
        ],
        steps=[
            f"the latest revision is {revision}, and every key keeps its latest value",
            Advice("watches and reads of older revisions fail afterwards", "to shrink the file", Command("defragment")),
        ],
    )


class Threshold(NamedTuple):
    """How much of a database must be unused for a defragmentation to be worth its pause."""

    share: float = 0.0
    size_bytes: int = 0

    @classmethod
    def parse(cls, text: str) -> Threshold:
        """Parse a threshold such as `30%` or `200MiB`.

        Raises:
            CtlError: `usage` if the text is not a threshold.
        """
        match = _THRESHOLD.fullmatch(text.strip())
        if match is None or (match["percent"] and float(match["number"]) > 100):
            raise usage(f"--threshold {printable(text)} is neither a percentage nor a size", "write 30% or 200MiB")
        number = float(match["number"])
        if match["percent"]:
            return cls(share=number / 100)
        base = 1024 if match["binary"] else 1000
        power = "KMG".index(match["unit"].upper()) + 1
        return cls(size_bytes=int(number * base**power))

    def is_met_by(self, status: NodeStatus) -> bool:
        etcd = _etcd(status)
        unused_bytes = etcd.size_bytes - etcd.in_use_bytes
        return unused_bytes >= max(self.size_bytes, self.share * etcd.size_bytes)


def defragment(client: EtcdClient, observed: Observation, node: int | None, threshold: Threshold | None) -> list[Action]:
    """Return one action for each voter that meets the threshold, the leader last. etcd does not defragment learners."""
    learners = observed.membership.learners
    if node in learners:
        message = f"node {node} is a learner, which etcd does not defragment"
        raise CtlError("refused", message, hint=Advice("promote it first", Command("member promote", node)))
    voters = [status for status in observed.of_members if status.node_id not in learners]
    chosen = [status for status in voters if node is None or status.node_id == node]
    report = None if node is None else observed.report(node)
    if report is not None and report.is_unusable:
        raise CtlError(UNUSABLE_CERTIFICATE, f"node {node} cannot be polled", hint=observed.to_poll_all)
    if not chosen:
        message = "no voter answers" if node is None else f"node {node} is not a member, or does not answer"
        raise CtlError("node_not_found", message, hint=see("nodes"))
    leader_last = sorted(chosen, key=lambda status: status.leads)
    actions = []
    for status in _worth_defragmenting(observed, leader_last, threshold):
        transfers_first = status.node_id == observed.leader_id and len(voters) > 1
        actions.append(_defragment_one(client, observed, status, transfers_first=transfers_first))
    return actions


def _worth_defragmenting(observed: Observation, voters: list[NodeStatus], threshold: Threshold | None) -> list[NodeStatus]:
    """Return the voters that meet the threshold, or all of them while a database is full.

    etcd counts space as unused only after further writes, which a full database refuses. The threshold might then
    never be met.
    """
    if threshold is None or observed.has_alarm("nospace"):
        return voters
    return [status for status in voters if threshold.is_met_by(status)]


def _defragment_one(client: EtcdClient, observed: Observation, status: NodeStatus, *, transfers_first: bool) -> Action:
    """Return the action for one voter. With `transfers_first`, the plan says that the voter first transfers leadership."""
    size = human_bytes(_etcd(status).size_bytes)
    transfer = f"node {status.node_id} transfers leadership, then " if transfers_first else ""
    return Action(
        name="defragment",
        what=f"defragment node {status.node_id} of cluster {observed.cluster}",
        node=status.node_id,
        requested=requests.Request(),
        tier=Tier.MODERATE,
        cluster=observed.cluster,
        send=lambda: client.defragment(status.node_id),
        seen=lambda _after: None,  # only the reply proves the effect
        findings=defragment_rules(observed),
        again=lambda now: defragment(client, now, status.node_id, None)[0],
        scope=[f"deposing node {status.node_id}"] if transfers_first else [],
        steps=[
            f"{transfer}node {status.node_id} answers no requests while it rewrites its database of {size}",
            f"its disk must have {human_bytes(_etcd(status).in_use_bytes)} free for the copy",
        ],
    )


def clear_alarms(client: EtcdClient, observed: Observation) -> Action:
    raised = [alarm for status in observed.statuses for alarm in status.alarms]
    alarms = [(alarm.node, alarm.code) for alarm in raised]
    return Action(
        name="clear_alarms",
        what=f"clear the alarms of cluster {observed.cluster}",
        node=observed.leader_id,
        requested=requests.ClearAlarms([{"node": node, "alarm": code} for node, code in alarms]),
        tier=Tier.MODERATE if alarms else Tier.MILD,
        has_work=bool(alarms),
        cluster=observed.cluster,
        send=lambda: client.clear_alarms(alarms),
        seen=_seen_without_alarms,
        findings=[has_leader(observed), _has_free_quota(observed), _has_equal_data(client, observed)],
        steps=[f"alarms: {alarm_names(raised)}"],
    )


def _seen_without_alarms(after: Observation) -> str | None:
    has_alarm = any(status.alarms for status in after.statuses)
    return None if has_alarm or files_over_quota(after) or after.leader is None else "there is no alarm"


def _nearly_full_members(observed: Observation) -> list[str]:
    """Return a phrase for each member that uses too much of its quota."""
    phrases = []
    for status in observed.statuses:
        etcd = _etcd(status)
        if etcd.quota_bytes and etcd.in_use_bytes > QUOTA_SHARE_MAX * etcd.quota_bytes:
            phrases.append(f"node {status.node_id} uses {human_bytes(etcd.in_use_bytes)} of {human_bytes(etcd.quota_bytes)}")
    return phrases


def _has_free_quota(observed: Observation) -> Finding:
    wanted = f"every file fits its quota, with less than {QUOTA_SHARE_MAX:.0%} in use, unless corrupt is raised"
    # `corrupt` blocks the compaction that would free space, so the rule passes while it is raised.
    # If a database is still full afterwards, the check of writes fails.
    blocks_compaction = observed.refuses_compaction
    if nearly_full := _nearly_full_members(observed):
        return finding("space-free", blocks_compaction, listed(nearly_full), wanted, hint=_to_use_less(observed))
    if too_large := files_over_quota(observed):
        hint = Advice(*(_to_shrink_file(observed, node) for node in too_large))
        return finding("space-free", blocks_compaction, "; ".join(too_large.values()), wanted, hint=hint)
    if observed.down and observed.has_alarm("nospace"):
        return warning("space-free", f"the alarm returns if the file of {node_list(observed.down)} is too large", wanted)
    return finding("space-free", True, "no member is known to lack free quota", wanted)


def _to_use_less(observed: Observation) -> Advice:
    revision = _etcd(observed.leader).revision if observed.leader is not None else Placeholder("REVISION")
    return Advice(
        Advice(Command("compact", upto=revision), "then", Command("defragment")),
        "if that frees too little, delete keys and repeat both commands",
        "or restart the members with a larger --quota-backend-bytes",
    )


def _to_shrink_file(observed: Observation, node: int) -> Advice:
    if node in observed.membership.learners:
        return Advice("etcd does not defragment a learner", Command("member remove", node))
    return Advice(Command("defragment", node=node))


def _has_equal_data(client: EtcdClient, observed: Observation) -> Finding:
    required = "all members have the same data"
    if not observed.has_alarm("corrupt"):
        return finding("data-agrees", True, "there is no alarm of corruption", required, overridable=True)
    voters = [status.node_id for status in observed.of_members if status.node_id in observed.membership.voters]
    silent = {node: CtlError("unreachable", f"it {observed.absence(node)}") for node in observed.down}
    hashes = client.digests(voters, None, wait_s=WAIT_S_MAX)
    return data_agrees({**hashes, **silent}, required, overridable=True)


def _etcd(status: NodeStatus) -> EtcdStatus:
    """Return the part of a status that only etcd has, or the defaults if that part is missing."""
    return status.etcd or EtcdStatus()
