"""Rules of `raftctl doctor` for etcd clusters; some are shared with raft_engine.

The *manifest* is that of the static pod in which kubeadm runs a member on this machine, if there is one.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from raft_engine.common.certificates import renewal_due, seconds
from raftctl.advice import FILE, NAME, Advice, Command, Hint, N, OtherCommand, Placeholder
from raftctl.checks import doctor_cluster_rules, doctor_node_rules
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.doctor_tls_rules import expiring
from raftctl.checks.etcd.certificates import to_renew
from raftctl.checks.etcd.hashes import agreeing, is_in_doubt
from raftctl.checks.etcd.revision import went_back
from raftctl.checks.recovery_advice import FROM_A_DATABASE, IF_ALL_CORRUPT, is_former_endpoint, no_leader
from raftctl.cluster.etcd_versions import Fault, has_fault, version_of
from raftctl.cluster.etcd_vitals import PeerUrl
from raftctl.cluster.models import Alarm, NodeStatus
from raftctl.config.endpoint_url import has_loopback_host
from raftctl.credentials.renewal import how_to_renew
from raftctl.text import human_bytes, human_ms, human_seconds, listed, node_list, printable

QUOTA_SHARE_MAX: Final = 0.8
FRAGMENTED_BYTES_MIN: Final = 100 * 1024 * 1024
"""Below this size, the reclaimed space is not worth the pause of a defragmentation."""


class _DiskLimit(NamedTuple):
    """The limits for the 99th percentile of one kind of disk operation.

    Attributes:
        field: The percentile's field in `Metrics`.
        operations: What a finding calls the operations.
        advised_s: The limit that etcd's FAQ advises.
        alert_s: The limit at which etcd's alerting rules warn.
    """

    field: str
    operations: str
    advised_s: float
    alert_s: float


_DISK_LIMITS: Final = (
    _DiskLimit("wal_fsync_p99_s", "log syncs", advised_s=0.010, alert_s=0.5),
    _DiskLimit("commit_p99_s", "commits", advised_s=0.025, alert_s=0.25),
)
_ALERT_LEADER_CHANGES: Final = 4
"""etcd's alerting rules warn at this number of leader changes within `_ALERT_PERIOD_S`."""
_ALERT_PERIOD_S: Final = 900.0
_LAST_DAY_S: Final = 86400.0
"""A certificate is reported at least this long before it expires, however short its lifetime is."""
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
        Advice(_UPDATE, "until then, defragment only with raftctl, which checks for such a member"),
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

    That takes up to three steps: a compaction deletes old revisions, a defragmentation shrinks the files by the space
    that is unused, and clearing the alarm allows writes again.
    A compaction deletes history that clients may need, so the fix is automatic only if it needs no compaction.

    Args:
        is_full: Whether etcd has raised the alarm `nospace`.
    """
    if facts.now.refuses_compaction:
        return Advice("fix the other alarm first, because etcd compacts nothing while it suspects corruption")
    automatic_defragmentation = Advice(Command("defragment").automatic(), "then", Command("alarm clear").automatic())
    if facts.etcd.is_compacted:
        # No history is left. A defragmentation is advised even if the figures promise no gain, because etcd counts the
        # space that a compaction has freed only after further writes, which a full database refuses.
        return Advice(automatic_defragmentation, "if that frees too little, delete keys, or raise --quota-backend-bytes")
    compact = _full_compaction(facts)
    if is_full and _is_defragmenting_enough(facts):
        return Advice(automatic_defragmentation, "to free more space, first run", compact)
    return Advice(compact, "then", Command("defragment"), "then", Command("alarm clear"))


def _full_compaction(facts: DoctorInput) -> Command:
    """Return a compaction up to the latest revision. That is safe, because it keeps the latest value of every key."""
    source = facts.now.leader or next(iter(facts.now.statuses), None)
    revision = source.etcd.revision if source and source.etcd else 0
    return Command("compact", upto=revision or Placeholder("REVISION"))


def _is_defragmenting_enough(facts: DoctorInput) -> bool:
    """Return whether every database would be well below its quota without its unused space."""
    databases = [status.etcd for status in facts.now.statuses if status.etcd is not None]
    return all(0 < database.in_use_bytes <= QUOTA_SHARE_MAX * (database.quota_bytes or 0) for database in databases)


def _to_repair_divergence(facts: DoctorInput) -> Advice:
    """Return the fix for data that differs, or that etcd says differs.

    A member is *confirmed* if it has the same hash as a majority of the voters.
    """
    hashes = facts.etcd.hashes
    if not (confirmed := agreeing(facts.now, hashes)):
        start = "start the members that do not answer, so that a majority decides" if facts.now.down else ""
        return Advice(start, "to see which members differ", _COMPARE, IF_ALL_CORRUPT)
    if differing := sorted({*hashes} - {*confirmed}):
        # A rebuild needs equal data on all other members, so all differing members but one are removed first.
        rebuild = Command("rejoin-node", differing[0])
        removals = [Command("member remove", node) for node in differing[1:]]
        return Advice(*removals, rebuild) if removals else Advice(rebuild.automatic())
    # All known hashes are equal. But the alarm may be about a member whose hash is missing.
    if facts.now.down:
        return Advice(f"the hashes of {node_list(confirmed)} are equal, so first start or remove the silent members")
    if facts.etcd.hashes_error:
        return Advice(_COMPARE)
    return Advice("all voters have equal hashes", Command("alarm clear"))


def _answers(facts: DoctorInput) -> Iterator[Diagnosis]:
    for node in facts.now.nodes:
        if node.error is None or node.is_misplaced or is_former_endpoint(facts.now, node):
            continue
        fix = node.error.hint
        if node.may_be_down and node.node_id is not None:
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
    manifest_options = facts.etcd.own_options
    for status in facts.now.statuses:
        if status.etcd is None or (peer := facts.etcd.peer_urls.get(status.node_id)) is None:
            continue
        runs_on_this_machine = manifest_options.get("name") == status.etcd.name
        in_manifest = manifest_options.get("initial-advertise-peer-urls") if runs_on_this_machine else None
        fix = _to_correct_peer_url(facts, status, in_manifest)
        if (diagnosis := _judge_peer_url(status, peer, in_manifest, fix)) is not None:
            yield diagnosis


def _to_correct_peer_url(facts: DoctorInput, status: NodeStatus, in_manifest: str | None) -> Advice:
    """Return how to make a member's registered peer URL and its real one agree."""
    restart = "if the registered URL is right, restart the member with it in its options, and let it listen there"
    if status.node_id in facts.now.membership.learners:  # before 3.5.31 and 3.6.12, an update promotes a learner
        remove = Command("member remove", status.node_id)
        return Advice(restart, "otherwise", remove, "then add it again with its real peer URL")
    update: Command
    if in_manifest and "," in in_manifest:  # raftctl sets only one URL
        update = OtherCommand("etcdctl member update", status.incarnation, peer_urls=in_manifest)
    else:
        member = f"{status.node_id}={in_manifest}" if in_manifest else Placeholder(f"{status.node_id}=PEER-URL")
        update = Command("member set-address", member)
    return Advice(restart, "otherwise register its real peer URL", update)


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


def _client_urls(facts: DoctorInput) -> Iterator[Diagnosis]:
    by_node = facts.etcd.ambiguous_urls
    for url in sorted({url for urls in by_node.values() for url in urls}):
        nodes = sorted(node for node, urls in by_node.items() if url in urls)
        evidence = f"{node_list(nodes, 'advertises', 'advertise')} the client URL {url}, which does not identify one member"
        fix = "give each member a URL of its own with --advertise-client-urls, if it has none"
        yield Diagnosis(Severity.INFO, printable(evidence), fix)


def _first_member(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report a manifest that still starts a new cluster of one member, although the cluster has grown."""
    manifest_options = facts.etcd.own_options
    if not manifest_options:
        return
    starts_new_cluster = manifest_options.get("initial-cluster-state") != "existing"
    names_one_member = "," not in manifest_options.get("initial-cluster", "")
    if starts_new_cluster and names_one_member and len(facts.now.membership.nodes) > 1:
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
    if facts.now.nodes and all(node.may_be_down for node in facts.now.nodes):
        evidence = "no member answers (a member that was started without a quorum answers only once there is a quorum)"
        yield Diagnosis(Severity.BAD, evidence, Advice("check the scheme, host and port of each endpoint", FROM_A_DATABASE))


def _alarms(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        for alarm in status.alarms:
            yield Diagnosis(Severity.BAD, f"{alarm.code}: {alarm.detail}", _for_alarm(facts, alarm), node=alarm.node)


def _for_alarm(facts: DoctorInput, alarm: Alarm) -> Advice:
    if alarm.code == "nospace":
        return _to_free_space(facts, is_full=True)
    if alarm.code == "corrupt":
        if alarm.node in facts.now.membership.learners:
            return Advice("etcd cannot hash the data of a learner", Command("member remove", alarm.node))
        return _to_repair_divergence(facts)
    return alarm.advice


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
            yield Diagnosis(
                Severity.BAD, f"its data differs from that of {node_list(confirmed)}", _to_repair_divergence(facts), node
            )
    elif len({*hashes.values()}) > 1:
        yield Diagnosis(Severity.BAD, "the hashes differ, and no majority is known to agree", _to_repair_divergence(facts))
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
    for certificate in facts.etcd.certificates:
        if certificate.use not in {"server", "peer"} or not certificate.not_after:
            continue
        ends_at = seconds(certificate.not_after)
        due_at = min(renewal_due(seconds(certificate.not_before), ends_at), ends_at - _LAST_DAY_S)
        if due_at < time.time():
            what = f"the {certificate.use} certificate at {certificate.where}"
            yield expiring(what, ends_at, to_renew(certificate.use, certificate.issuer), certificate.node)


def _disks(facts: DoctorInput) -> Iterator[Diagnosis]:
    fix = "give etcd a fast disk that nothing else writes to"
    for limit in _DISK_LIMITS:
        times_s = {node: getattr(metrics, limit.field) or 0.0 for node, metrics in facts.etcd.metrics.items()}
        slow_nodes = [node for node, time_s in times_s.items() if time_s > limit.advised_s]
        if not slow_nodes:
            continue
        worst_s = max(times_s.values())
        measured = (
            f"the 99th percentile of {limit.operations} is up to {human_ms(1000 * worst_s)} on {node_list(slow_nodes)}"
        )
        limits = f"etcd advises under {limit.advised_s * 1000:g} ms, and alerts at {limit.alert_s * 1000:g} ms"
        yield Diagnosis(Severity.WARN if worst_s > limit.alert_s else Severity.INFO, f"{measured}; {limits}", fix)


def _elections(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report frequent leader changes.

    Each member counts the changes since its own start. Of the members that have counted too many, the one
    with the shortest uptime is quoted, because its count is the most recent.
    """
    uptimes_and_changes = [
        (metrics.uptime_s, metrics.leader_changes)
        for metrics in facts.etcd.metrics.values()
        if metrics.uptime_s and metrics.leader_changes and _are_too_many(metrics.leader_changes, metrics.uptime_s)
    ]
    if not uptimes_and_changes:
        return
    uptime_s, changes = min(uptimes_and_changes)
    measured = f"the leader changed {changes} times in {human_seconds(uptime_s)}"
    evidence = f"{measured}; etcd alerts at {_ALERT_LEADER_CHANGES} in 15 minutes"
    causes = "unless these changes were planned, look for a slow disk, a lack of CPU time or lost packets"
    yield Diagnosis(Severity.WARN, evidence, Advice(causes, "to see each change", Command("watch")))


def _are_too_many(leader_changes: float, uptime_s: float) -> bool:
    """Return whether leader changes reach the rate of etcd's alert. An uptime counts as at least one period."""
    periods = max(1.0, uptime_s / _ALERT_PERIOD_S)
    return leader_changes >= _ALERT_LEADER_CHANGES * periods


def _members(facts: DoctorInput) -> Iterator[Diagnosis]:
    membership = facts.now.membership
    for node in membership.learners:
        fix = Advice("once it has caught up", Command("member promote", node), "or", Command("member remove", node))
        yield Diagnosis(Severity.INFO, "is a learner, so it does not vote", fix, node=node)

    nodes_by_peer_url: dict[str, list[int]] = {}
    for node, address in membership.nodes.items():
        nodes_by_peer_url.setdefault(address.raft, []).append(node)
    for peer_url, nodes in nodes_by_peer_url.items():
        if len(nodes) > 1:
            fix = Advice("remove the one that does not answer", Command("member remove", N))
            evidence = f"{node_list(nodes, 'has', 'have')} the same peer URL {peer_url}"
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
    "client-urls": _client_urls,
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
