"""The rules before a member of etcd is rebuilt.

Removing the member needs a quorum while the member still counts, and must leave a quorum afterwards. Source:
etcd's server/etcdserver/api/membership.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from raft_engine.common.limits import LAG_MAX
from raftctl.advice import Advice, Command, see
from raftctl.checks.etcd.revision import revision_kept
from raftctl.checks.findings import Finding, LockHolder, finding, unknown
from raftctl.checks.member_rules import no_lock
from raftctl.checks.recovery_advice import IF_ALL_CORRUPT, TO_RESTORE_ETCD
from raftctl.checks.trigger_rules import has_leader
from raftctl.cluster.etcd_versions import adds_while_voter_is_down
from raftctl.cluster.models import Alarm, DigestReply
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.text import counted, listed, node_list

Digests = Mapping[int, DigestReply | CtlError]


def rebuild_rules(observed: Observation, target: int, digests: Digests, lock_holder: LockHolder | None) -> list[Finding]:
    """Return the rules for rebuilding the member `target`. `digests` are the hashes of the other members.

    The alarms CORRUPT and NOSPACE do not prevent a rebuild. The hashes decide whether the other members are corrupt,
    and a full database cannot be compacted until the corruption is repaired.
    """
    behind = _lagging_members(observed, target)
    wanted = f"the other members are at most {LAG_MAX} entries behind"
    return [
        has_leader(observed),
        *removal_rules(observed, target),
        *addition_rules(observed, target),
        finding("others-healthy", not behind, f"lagging members: {listed(behind)}", wanted, hint=see("doctor")),
        data_agrees(digests, "the other members have the same data"),
        no_lock(observed, target, lock_holder),
    ]


def _lagging_members(observed: Observation, target: int) -> list[int]:
    """Return the members other than `target` that are stalled or behind the leader."""
    others = [status.node_id for status in observed.of_members if status.node_id != target]
    if not observed.leader:
        return []  # the rule `has_leader` reports this
    return [node for node in others if observed.why_behind(node, LAG_MAX)]


def removal_rules(observed: Observation, target: int) -> list[Finding]:
    """Return the rules that must still hold when a member is removed."""
    up = observed.up_without(target)
    needed = observed.quorum.needed
    hint = Advice("start the other members first", Advice(TO_RESTORE_ETCD).under("if they are lost"))
    if observed.unusable:
        hint = observed.to_poll_all
    wanted = f"at least {needed}, because etcd needs a quorum to remove a member"
    quorum = finding("quorum-without-target", len(up) >= needed, f"{counted(len(up), 'other voter')} up", wanted, hint=hint)
    return [quorum, revision_kept(observed)]


def addition_rules(observed: Observation, target: int) -> list[Finding]:
    """Return the rules under which etcd will accept a successor. They must hold before `target` is removed."""
    membership = observed.membership
    peer_urls = [address.raft for address in membership.nodes.values()]
    duplicates = sorted({url for url in peer_urls if peer_urls.count(url) > 1})
    measured = f"learners: {listed(membership.learners)}; duplicate peer URLs: {listed(duplicates)}"
    wanted = "there is no learner, and no two members share a peer URL"
    hint = Advice("to see what to promote or remove", Command("doctor"))
    settled = finding("members-settled", not membership.learners and not duplicates, measured, wanted, hint=hint)
    return [settled, _can_add(observed, target)]


def _can_add(observed: Observation, target: int) -> Finding:
    """Return the rule that no absent voter prevents an addition.

    Some versions of etcd add no member while a voter is down. Any other member may lead by the time of the addition,
    so none of them may run such a version.
    """
    down = [node for node in observed.membership.voters if node != target and not observed.is_up(node)]
    others = [status for status in observed.of_members if status.node_id != target]
    strict_versions = [status.version for status in others if not adds_while_voter_is_down(status)]
    wanted = "every other voter is up, or etcd is at least 3.5.30 or 3.6.11"
    # Without a quorum, other rules refuse the run and give the advice.
    is_blocked = bool(down) and bool(strict_versions) and observed.quorum.reached
    if not is_blocked:
        return finding("can-add", True, "no absent voter prevents an addition", wanted)
    measured = f"etcd {strict_versions[0]} adds no member until {node_list(down, 'is', 'are')} back or removed"
    hint = Advice(f"start {node_list(down)} first", "if that is impossible", Command("member remove", down[0]))
    return finding("can-add", False, measured, wanted, hint=hint)


def alarm_names(alarms: Iterable[Alarm]) -> str:
    return listed(alarm.code if alarm.node is None else f"{alarm.code} of node {alarm.node}" for alarm in alarms)


def data_agrees(digests: Digests, threshold: str, *, overridable: bool = False) -> Finding:
    """Return the rule that the members have equal hashes. A missing hash makes the result unknown, unless
    other hashes differ.
    """
    hashes = {reply.digest for reply in digests.values() if isinstance(reply, DigestReply)}
    missing = [f"node {node} ({reply.message})" for node, reply in digests.items() if isinstance(reply, CtlError)]
    compare = Command("verify digest")
    advice = Advice(compare, IF_ALL_CORRUPT)
    if len(hashes) > 1:
        measured = f"{len(hashes)} different hashes"
        return finding("data-agrees", False, measured, threshold, hint=advice, overridable=overridable)
    if missing or not hashes:
        why = f"no hash was received from {listed(missing) if missing else 'any member'}"
        return unknown("data-agrees", why, threshold, hint=compare, overridable=overridable)
    return finding("data-agrees", True, "equal hashes", threshold, hint=advice, overridable=overridable)
