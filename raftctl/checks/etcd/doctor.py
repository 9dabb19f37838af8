"""Rules of `raftctl doctor` for etcd clusters; some are shared with raft_engine."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from raft_engine.common.certificates import renewal_due, seconds
from raftctl.advice import FILE, NAME, URL, Advice, Command, Hint, N, OtherCommand, Placeholder
from raftctl.checks import doctor_cluster_rules, doctor_node_rules
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.doctor_tls_rules import expiring
from raftctl.checks.etcd.hashes import agreeing, is_in_doubt
from raftctl.checks.etcd.revision import went_back
from raftctl.checks.recovery_advice import FROM_A_DATABASE, IF_ALL_CORRUPT, is_retired, no_leader
from raftctl.cluster.etcd_versions import Fault, has_fault, version_of
from raftctl.cluster.etcd_vitals import LEFTOVER_ALARM, PeerUrl
from raftctl.cluster.models import NodeStatus
from raftctl.config.endpoint_url import has_loopback_host
from raftctl.credentials.renewal import how_to_renew
from raftctl.text import human_bytes, human_ms, human_seconds, listed, node_list, printable

QUOTA_SHARE_MAX: Final = 0.8
FRAGMENTED_BYTES_MIN: Final = 100 * 1024 * 1024
"""Below this size, the reclaimed space is not worth the pause of a defragmentation."""
_DISK_LIMITS: Final = (("wal_fsync_p99_s", "log syncs", 0.010, 0.5), ("commit_p99_s", "commits", 0.025, 0.25))
"""For each 99th percentile: its field in `Metrics`, its name in a finding, the limit in seconds that etcd's FAQ
advises, and the limit at which etcd's alerting rules warn.
"""
_LEADER_CHANGES_ALERT: Final = (4, 900.0)
"""The number of leader changes, and the period in seconds, at which etcd's alerting rules warn."""
_LAST_DAY_S: Final = 86400.0
_UPDATE: Final = "update to the latest patch release"
_COMPARE: Final = Command("verify digest", timeout="10m")
_KNOWN_FAULTS: Final[Mapping[Fault, tuple[Severity, str, Hint]]] = {
    Fault.CORRUPTS_DATA: (
        Severity.BAD,
        "from 3.5.0 to 3.5.5, which can corrupt data",
        Advice(_UPDATE, "then", Command("verify digest")),
    ),
    Fault.NOT_FOR_PRODUCTION: (Severity.WARN, "before 3.4.22, which etcd does not recommend for production", _UPDATE),
    Fault.DEFRAGMENTING_CORRUPTS: (
        Severity.INFO,
        "in which defragmenting a member that is catching up can corrupt data",
        Advice(_UPDATE, "until then, let raftctl check for such a member when you defragment", Command("defragment")),
    ),
    Fault.DEFRAGMENTING_CRASHES: (
        Severity.INFO,
        "that crashes if its disk fills up during a defragmentation",
        Advice(_UPDATE, "until then, keep free disk space of at least the database's size"),
    ),
    Fault.UPGRADE_FAILS: (
        Severity.INFO,
        "from which the upgrade to 3.6 can fail",
        "update to 3.5.26 or later before 3.6",
    ),
}
"""The severity of each fault, the words that follow "a version", and the remedy."""


def _to_free_space(facts: DoctorInput, *, is_full: bool = False) -> Advice:
    """Return how to shrink the databases.

    A compaction deletes history that clients may need, so the fix is automatic only if it needs no compaction.
    If no history is left, the fix is to defragment, even if the figures promise no gain: etcd counts the space
    that a compaction has freed only after further writes, which a full database refuses.

    A compaction keeps the latest value of every key, so the advice can safely name the latest revision.

    Args:
        is_full: Whether etcd has raised the alarm `nospace`.
    """
    if facts.now.has_alarm("corrupt", LEFTOVER_ALARM):
        return Advice("fix the other alarm first, because etcd compacts nothing while it suspects corruption")
    source = facts.now.leader or next(iter(facts.now.statuses), None)
    revision = source.etcd.revision if source and source.etcd else 0
    compact = Command("compact", upto=revision or Placeholder("REVISION"))
    shrink = Advice(Command("defragment").automatic(), "then", Command("alarm clear").automatic())
    if facts.etcd.is_compacted:
        return Advice(shrink, "if that frees too little, delete keys, or raise --quota-backend-bytes")
    databases = [status.etcd for status in facts.now.statuses if status.etcd is not None]
    is_defragmenting_enough = all(0 < one.in_use_bytes <= QUOTA_SHARE_MAX * (one.quota_bytes or 0) for one in databases)
    if is_full and is_defragmenting_enough:
        return Advice(shrink, "to free more space, first run", compact)
    return Advice(compact, "then", Command("defragment"), "then", Command("alarm clear"))


def _to_agree(facts: DoctorInput) -> Advice:
    """Return the fix for data that differs, or that etcd says differs."""
    hashes = facts.etcd.hashes
    if not (confirmed := agreeing(facts.now, hashes)):
        start = "start the members that do not answer, so that a majority decides" if facts.now.down else ""
        return Advice(start, "to see which members differ", _COMPARE, IF_ALL_CORRUPT)
    if differing := sorted({*hashes} - {*confirmed}):
        # A rebuild needs equal data on all other members, so all differing members but one are removed first.
        rebuild = Command("rejoin-node", differing[0])
        removals = [Command("member remove", node) for node in differing[1:]]
        return Advice(*removals, rebuild if removals else rebuild.automatic())
    if facts.now.down:
        return Advice(f"the hashes of {node_list(confirmed)} are equal, so first start or remove the silent members")
    return Advice(_COMPARE) if facts.etcd.hashes_error else Advice("all voters have equal hashes", Command("alarm clear"))


def _answers(facts: DoctorInput) -> Iterator[Diagnosis]:
    for node in facts.now.nodes:
        if node.error is None or node.is_misplaced or is_retired(facts.now, node):
            continue
        fix = node.error.hint
        if node.error.code == "unreachable" and node.node_id is not None:
            fix = _for_silent_member(facts, node.node_id)
        severity = Severity.WARN if node.is_unknown else Severity.BAD
        yield Diagnosis(severity, node.error.detail, fix, node=node.node_id)


def _for_silent_member(facts: DoctorInput, node: int) -> Advice:
    start = "start it with its old data directory"
    if facts.now.quorum.is_lost:
        return Advice(start)
    rebuild = Advice("if that directory is lost", Command("rejoin-node", node))
    return Advice(start, rebuild, "if its machine is gone", Command("member remove", node))


def _revision(facts: DoctorInput) -> Iterator[Diagnosis]:
    if facts.now.went_back_from:
        fix = Advice(
            "stop the members that have started empty, and start the others with their old data",
            "if that data is lost",
            Command("backup restore", FILE),
            "if the cluster was restored on purpose, restart its clients, then accept the lower revision",
            Command("context use", facts.context or NAME),
        )
        yield Diagnosis(Severity.BAD, went_back(facts.now), fix)


def _peer_urls(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report wrong or closed peer URLs. A closed URL alone is only a remark, as a firewall may block raftctl."""
    own = facts.etcd.own_options
    for status in facts.now.statuses:
        if status.etcd is None or (peer := facts.etcd.peer_urls.get(status.node_id)) is None:
            continue
        in_manifest = own.get("initial-advertise-peer-urls") if own.get("name") == status.etcd.name else None
        fix = _to_correct_peer_url(facts, status, in_manifest)
        if (diagnosis := _judge_peer_url(status, peer, in_manifest, fix)) is not None:
            yield diagnosis


def _to_correct_peer_url(facts: DoctorInput, status: NodeStatus, in_manifest: str | None) -> Advice:
    """Return how to register a member with its real peer URL."""
    if status.node_id in facts.now.membership.learners:  # before 3.5.31 and 3.6.12, an update promotes a learner
        return Advice(Command("member remove", status.node_id), "then add it again with its real peer URL")
    update = OtherCommand("etcdctl member update", status.incarnation, peer_urls=in_manifest or URL)
    return Advice("register its real peer URL", update)


def _judge_peer_url(status: NodeStatus, peer: PeerUrl, in_manifest: str | None, fix: Advice) -> Diagnosis | None:
    """Return what is wrong with the peer URL of a member, or None.

    Args:
        in_manifest: The peer URLs in this machine's manifest, if that is the manifest of this member.
    """
    registered = f"is registered with the peer URL {peer.url}"
    if in_manifest and peer.url not in in_manifest.split(","):
        evidence = f"{registered}, but its manifest has {in_manifest}, so the other members cannot reach it"
        return Diagnosis(Severity.WARN, printable(evidence), fix, node=status.node_id)
    if peer.is_open:
        return None
    if has_loopback_host(peer.url) and not has_loopback_host(status.advertised.management):
        evidence = f"{registered}, which no other machine can reach"
        return Diagnosis(Severity.WARN, printable(evidence), fix, node=status.node_id)
    evidence = f"{registered}, which accepts no connection from here"
    return Diagnosis(Severity.INFO, printable(evidence), fix.under("unless a firewall is the cause"), node=status.node_id)


def _first_member(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report a manifest that still starts a new cluster of one member, although the cluster has grown."""
    own = facts.etcd.own_options
    is_first = own.get("initial-cluster-state") != "existing" and "," not in own.get("initial-cluster", "")
    if own and is_first and len(facts.now.membership.nodes) > 1:
        evidence = "if the member of this machine loses its data, its manifest starts an empty cluster of its own"
        fix = "add --initial-cluster-state=existing to the manifest (the kubelet then restarts the member)"
        yield Diagnosis(Severity.INFO, evidence, fix)


def _leader(facts: DoctorInput) -> Iterator[Diagnosis]:
    may_have_leader = facts.now.quorum.unknown or facts.now.doubt_of_lost_quorum
    if facts.now.leader is None and facts.now.statuses and not may_have_leader:
        evidence, fix = no_leader(facts.now)
        yield Diagnosis(Severity.BAD, evidence, fix)


def _quorum(facts: DoctorInput) -> Iterator[Diagnosis]:
    yield from doctor_cluster_rules.RULES["quorum"](facts)
    if facts.now.nodes and all(node.error is not None and node.error.code == "unreachable" for node in facts.now.nodes):
        evidence = "no member answers (a member that was started without a quorum answers only once there is a quorum)"
        yield Diagnosis(Severity.BAD, evidence, FROM_A_DATABASE)


def _alarms(facts: DoctorInput) -> Iterator[Diagnosis]:
    fixes = {"nospace": _to_free_space(facts, is_full=True), "corrupt": _to_agree(facts)}
    for alarm in (alarm for status in facts.now.statuses for alarm in status.alarms):
        fix = fixes.get(alarm.code, alarm.advice)
        if alarm.code == "corrupt" and alarm.node in facts.now.membership.learners:
            fix = Advice("etcd cannot hash the data of a learner", Command("member remove", alarm.node))
        yield Diagnosis(Severity.BAD, f"{alarm.code}: {alarm.detail}", fix, node=alarm.node)


def is_nearly_full(status: NodeStatus) -> bool:
    etcd = status.etcd
    return etcd is not None and bool(etcd.quota_bytes and etcd.size_bytes > QUOTA_SHARE_MAX * etcd.quota_bytes)


def _space(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        etcd = status.etcd
        if etcd is None:
            continue
        if etcd.quota_bytes and is_nearly_full(status):
            evidence = f"its database takes {human_bytes(etcd.size_bytes)} of the quota of {human_bytes(etcd.quota_bytes)}, at which writes stop"
            yield Diagnosis(Severity.WARN, evidence, _to_free_space(facts), node=status.node_id)
        if etcd.size_bytes >= FRAGMENTED_BYTES_MIN and etcd.in_use_bytes * 2 < etcd.size_bytes:
            evidence = f"uses only {human_bytes(etcd.in_use_bytes)} of its database file of {human_bytes(etcd.size_bytes)}"
            fix = Advice(Command("defragment", node=status.node_id), "the member answers no requests meanwhile")
            yield Diagnosis(Severity.INFO, evidence, fix, node=status.node_id)


def _diverged(facts: DoctorInput) -> Iterator[Diagnosis]:
    hashes = facts.etcd.hashes
    if confirmed := agreeing(facts.now, hashes):
        for node in sorted({*hashes} - {*confirmed}):
            yield Diagnosis(Severity.BAD, f"its data differs from that of {node_list(confirmed)}", _to_agree(facts), node)
    elif len({*hashes.values()}) > 1:
        yield Diagnosis(Severity.BAD, "the hashes differ, and no majority is known to agree", _to_agree(facts))
    if facts.etcd.hashes_error:
        severity = Severity.WARN if is_in_doubt(facts.before) and is_in_doubt(facts.now) else Severity.INFO
        yield Diagnosis(severity, f"the data was not compared: {facts.etcd.hashes_error}", Advice(_COMPARE))


def _versions(facts: DoctorInput) -> Iterator[Diagnosis]:
    statuses = facts.now.statuses
    for fault, (severity, what, fix) in _KNOWN_FAULTS.items():
        if nodes := [status.node_id for status in statuses if has_fault(status, fault)]:
            yield Diagnosis(severity, f"{node_list(nodes, 'runs', 'run')} a version {what}", fix)
    for target in sorted({one.etcd.downgrade_to for one in statuses if one.etcd and one.etcd.downgrade_to}):
        fix = "restart each member with that version, or: etcdctl downgrade cancel"
        yield Diagnosis(Severity.WARN, f"a downgrade to {printable(target)} is in progress", fix)
    if len({version_of(status) for status in statuses}) > 1:
        versions = sorted({status.version for status in statuses})
        evidence = f"the members run different versions: {listed(versions)}"
        yield Diagnosis(Severity.INFO, evidence, "finish the upgrade, one member after the other")


def _own_certificates(facts: DoctorInput) -> Iterator[Diagnosis]:
    for what, path, ends_at in facts.ending_certificates:
        yield expiring(f"the certificate {what} of this machine", ends_at, how_to_renew(path, is_of_etcd=True))


def _certificates(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report certificates that members present and that are due for renewal."""
    for one in facts.etcd.certificates:
        if one.use not in {"server", "peer"} or not one.not_after:
            continue
        ends_at = seconds(one.not_after)
        due_at = min(renewal_due(seconds(one.not_before), ends_at), ends_at - _LAST_DAY_S)
        if due_at < time.time():
            option = "--peer-cert-file" if one.use == "peer" else "--cert-file"
            fix = Advice(f"replace its {option} and key (etcd needs no restart)")
            if one.issuer == "CN=etcd-ca":
                renew = OtherCommand("kubeadm certs renew", f"etcd-{one.use}")
                fix = Advice("on its machine", renew, "then", OtherCommand("kubeadm certs check-expiration"))
            yield expiring(f"the {one.use} certificate at {one.where}", ends_at, fix, one.node)


def _disks(facts: DoctorInput) -> Iterator[Diagnosis]:
    fix = "give etcd a fast disk that nothing else writes to"
    for field, what, advised_s, alert_s in _DISK_LIMITS:
        times = {node: getattr(one, field) or 0.0 for node, one in facts.etcd.metrics.items()}
        if slow := [node for node, time_s in times.items() if time_s > advised_s]:
            worst_s = max(times.values())
            limits = f"etcd advises under {advised_s * 1000:g} ms, and alerts at {alert_s * 1000:g} ms"
            evidence = f"the 99th percentile of {what} is up to {human_ms(1000 * worst_s)} on {node_list(slow)}; {limits}"
            yield Diagnosis(Severity.WARN if worst_s > alert_s else Severity.INFO, evidence, fix)


def _elections(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report frequent leader changes.

    Each member counts the changes since its own start. Of the members that have counted too many, the one
    with the shortest uptime is quoted, because its count is the most recent.
    """
    most, period_s = _LEADER_CHANGES_ALERT
    often = []
    for one in facts.etcd.metrics.values():
        if one.uptime_s and one.leader_changes:
            periods = max(1.0, one.uptime_s / period_s)
            if one.leader_changes >= most * periods:
                often.append((one.uptime_s, one.leader_changes))
    if often:
        up_s, changes = min(often)
        evidence = f"the leader changed {changes} times in {human_seconds(up_s)}; etcd alerts at {most} in 15 minutes"
        causes = "unless these changes were planned, look for a slow disk, a lack of CPU time or lost packets"
        yield Diagnosis(Severity.WARN, evidence, Advice(causes, "to see each change", Command("watch")))


def _members(facts: DoctorInput) -> Iterator[Diagnosis]:
    membership = facts.now.membership
    for node in membership.learners:
        fix = Advice("once it has caught up", Command("member promote", node), "or", Command("member remove", node))
        yield Diagnosis(Severity.INFO, "is a learner, so it does not vote", fix, node=node)
    places = Counter(address.raft for address in membership.nodes.values())
    for place in [place for place, count in places.items() if count > 1]:
        twice = [node for node, address in membership.nodes.items() if address.raft == place]
        fix = Advice("remove the one that does not answer", Command("member remove", N))
        evidence = f"{node_list(twice, 'has', 'have')} the same peer URL {place}"
        yield Diagnosis(Severity.WARN, evidence, fix)


RULES: Final[Mapping[str, Rule]] = {
    "leader": _leader,
    "quorum": _quorum,
    "revision": _revision,
    "diverged": _diverged,
    "alarms": _alarms,
    "space": _space,
    "versions": _versions,
    "members": _members,
    "peer-urls": _peer_urls,
    "first-member": _first_member,
    "own-certificates": _own_certificates,
    "certificates": _certificates,
    "slow-disk": _disks,
    "elections": _elections,
    **{
        name: doctor_cluster_rules.RULES[name]
        for name in ("stale-leader", "one-cluster", "term-churn", "unfinished-runs", "endpoints", "plaintext", "backup")
    },
    "answers": _answers,
    "links": doctor_node_rules.peer_links,
    "lag": doctor_node_rules.RULES["lag"],
}
