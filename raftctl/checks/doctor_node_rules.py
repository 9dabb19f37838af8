"""Rules of `raftctl doctor` about single nodes, by their own status and by the view of the
leader.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from shlex import quote
from typing import Final

from raft_engine.common.alarm_codes import ACCEPTED_ALARMS
from raft_engine.common.certificates import seconds
from raft_engine.common.limits import LAG_MAX
from raftctl.advice import Advice, Hint
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.doctor_tls_rules import known_certificates, renewing_of_node
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from raftctl.checks.recovery_advice import (
    for_missing_directory,
    for_new_incarnation,
    for_older_copy,
    is_retired,
    to_add,
    to_begin,
    to_move,
    to_tell,
)
from raftctl.cluster.models import Address, NodeStatus, TlsFailure, index_of
from raftctl.cluster.observation import Absence, NodeReport
from raftctl.config.endpoint_url import ENDPOINT_HINT
from raftctl.errors import IS_IT_THERE
from raftctl.text import human_bytes, human_ms

ENTRIES_SINCE_SNAPSHOT_MAX: Final = 100_000
"""Twenty times the default of the engine. A restart applies them all again."""
LOG_ENTRIES_MAX: Final = 1_000_000
_OF_CERTIFICATES: Final = frozenset({"certificate_expires", "certificate_expired", "tls_not_required"})
_OF_INCARNATION: Final = frozenset({"node_reverted", "not_admitted", "not_added"})
"""Alarms of the leader and of the node itself when the node returned with an empty data
directory.
"""


def _answers(facts: DoctorInput) -> Iterator[Diagnosis]:
    for node in facts.now.nodes:
        if node.error is None or node.is_misplaced or is_retired(facts.now, node):
            continue
        who = "" if node.node_id is not None else f"{node.management}: "
        if node.is_unknown:
            fix: Hint = "use a longer --timeout"
            yield Diagnosis(severity=Severity.WARN, node=node.node_id, evidence=f"{who}{node.error.detail}", fix=fix)
            continue
        fix = {
            "unauthorized": "pass --token-file FILE, or --cert FILE --key FILE; if you did, "
            "copy the tokens file that has your line to the node",
            "forbidden": "use a token or certificate with a higher role: --token-file FILE, or --cert FILE --key FILE",
            "not_an_endpoint": "correct the endpoint: raftctl context show",
        }.get(node.error.code, "")
        if not fix and node.error.hint not in map(Advice, ("", IS_IT_THERE, ENDPOINT_HINT)):
            fix = node.error.hint  # it answers, but not over TLS
        yield Diagnosis(
            severity=Severity.BAD,
            node=node.node_id,
            evidence=f"{who}{node.error.detail}",
            fix=fix or _to_reach(facts, node),
        )


def _to_reach(facts: DoctorInput, node: NodeReport) -> str:
    """A node that moved is found once its new address is named. Without `-c`, `-e` would drop the
    context's certificates and token.
    """
    start = "start its process (raftctl dev up)" if facts.is_local else "start its process"
    fix = f"{start}, restart it if it hangs, or unblock {node.management}"
    if not facts.is_local and facts.now.role(node.node_id) == "voter" and facts.now.quorum.reached:
        fix += f"; if its machine is gone for good: raftctl replace-node {node.node_id} --with URL"
    others = dict.fromkeys(f" -e {quote(other.management)}" for other in facts.now.nodes if other.status is not None)
    scheme = "https" if node.management.startswith("https:") else "http"
    context = f"-c {quote(facts.context)} " if facts.context is not None else ""
    search = f"raftctl {context}-e {scheme}://ITS-ADDRESS{''.join(others)} doctor"
    return f"{fix}; if it has another address now: {search}" if others else fix


def _engine(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        if status.fatal is not None:
            evidence = f"its engine failed: {status.fatal}"
            fix = "remove the cause, then restart its process; raft-engine inspect DATA_DIR checks its files"
            if status.directory_gone:
                fix = for_missing_directory(facts.now, status.node_id)
            yield Diagnosis(severity=Severity.BAD, node=status.node_id, evidence=evidence, fix=fix)
        elif status.stopped:
            url = quote(f"{_url(facts, status.node_id)}/v1/node/start-raft")
            fix = f"raftctl runs list; if no run stopped it: curl -H content-type:application/json -d {{}} {url}"
            yield Diagnosis(severity=Severity.BAD, node=status.node_id, evidence="its engine is stopped", fix=fix)


def _url(facts: DoctorInput, node: int) -> str:
    report = facts.now.report(node)
    return report.management if report is not None else "URL"


def _incarnation(facts: DoctorInput) -> Iterator[Diagnosis]:
    """The data directory is not the one that the configuration names."""
    for status in facts.now.statuses:
        incarnations = facts.now.membership.incarnations.get(status.node_id, ())
        if facts.now.is_new_incarnation(status):
            evidence = f"its data directory is new (incarnation {status.incarnation[:8]}, expected {incarnations[-1][:8]})"
            fix: Hint = for_new_incarnation(facts.now, status.node_id)
            if (known := facts.now.moved_from(status.node_id)) is not None:  # no leader would find it
                evidence += f", and it advertises {status.advertised.raft} instead of {known}"
                fix = f"first {_move_back(facts, facts.now.membership.nodes[status.node_id], status)}"
            yield Diagnosis(severity=Severity.BAD, node=status.node_id, evidence=evidence, fix=fix)
        elif status.bootstrap_state != "started" and (facts.now.membership.configs or not facts.now.has_other_cluster):
            fix = to_add(status) if facts.now.membership.configs else to_begin(facts)
            yield Diagnosis(severity=Severity.WARN, node=status.node_id, evidence=f"is {status.bootstrap_state}", fix=fix)


def _links(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Nodes that answer raftctl but not the leader. Reported only if both polls show it, as every
    start begins like this.

    Without a leader only an address mismatch can be detected. So it is for the leader itself, which
    replicates from any address, while its followers need the right one for their reads. A
    management URL that is out of date stops no replication, but clients are sent there.
    """
    observed = facts.now
    leader = observed.leader
    for node, known in sorted(observed.membership.nodes.items()):
        status = observed.status(node)
        if status is None or not observed.runs(node):
            continue
        is_cut_off = facts.has_two_polls and all(
            poll.absence(node) is Absence.UNREACHED for poll in (facts.before, observed)
        )
        moved = observed.moved_from(node) is not None
        if leader is not None and is_cut_off:
            evidence = f"answers raftctl, but the leader, node {leader.node_id}, does not reach it at {known.raft}"
            fix: Hint = f"check the link from node {leader.node_id} to {known.raft}: listener, firewall, certificates"
            if why := leader.tls.failures.get(node) if leader.tls is not None else None:
                evidence += f": {why.detail}"
                fix = _after_failure(facts, node, why)
            if moved:
                evidence += f"; the node advertises {status.advertised.raft}"
                fix = _move_back(facts, known, status)
            elif (old := status.membership.nodes.get(leader.node_id)) and observed.listens_elsewhere(
                leader.node_id, old.raft
            ):
                evidence += f"; the node admits the leader only after it has found it at {old.raft}"
                fix = to_tell(node, leader) if observed.moved_from(leader.node_id) is None else fix
            yield Diagnosis(severity=Severity.BAD, node=node, evidence=evidence, fix=fix)
        elif moved and (leader is None or leader.node_id == node):
            evidence = f"its peers use the address {known.raft}; the node advertises {status.advertised.raft}"
            severity = Severity.WARN if leader is None else Severity.INFO
            yield Diagnosis(severity=severity, node=node, evidence=evidence, fix=_move_back(facts, known, status))
        elif not moved and (stale := observed.stale_url(node)) is not None:
            evidence = f"the membership names it at {stale}; the node advertises {status.advertised.management}"
            fix = f"raftctl member set-address {quote(f'{node}={known.raft},{status.advertised.management}')}"
            yield Diagnosis(severity=Severity.WARN, node=node, evidence=evidence, fix=fix)


def _after_failure(facts: DoctorInput, node: int, why: TlsFailure) -> Hint:
    """Return what to do about a certificate because of which a node is not reached."""
    certificate = known_certificates(facts).get(node)
    if certificate is not None and (why.reason == "refused_certificate" or seconds(certificate.not_after) < time.time()):
        return renewing_of_node(facts, node, certificate)
    return why.hint or f"see what it presents: raftctl cert show {quote(facts.now.membership.nodes[node].raft)}"


def _move_back(facts: DoctorInput, known: Address, status: NodeStatus) -> str:
    back = f"set [listen] raft in its node.toml back to {known.raft}, and restart its process"
    return f"{back}; if it moved permanently: {to_move(facts.now, status)}"


def _is_new_incarnation(facts: DoctorInput, node: int | None) -> bool:
    status = facts.now.status(node) if node is not None else None
    return status is not None and facts.now.is_new_incarnation(status)


def _recovering(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        if status.recovering is not None:
            evidence = f"is recovering up to {status.recovering.until} ({status.recovering.reason})"
            yield Diagnosis(severity=Severity.WARN, node=status.node_id, evidence=evidence, fix="raftctl health --wait")
        elif facts.now.absence(status.node_id) is Absence.NOT_ADMITTED and not facts.now.is_new_incarnation(status):
            evidence = "its new incarnation is catching up, and does not vote yet"
            yield Diagnosis(severity=Severity.WARN, node=status.node_id, evidence=evidence, fix="raftctl health --wait")


def _lag(facts: DoctorInput) -> Iterator[Diagnosis]:
    leader = facts.now.leader
    for node, target in (leader.replication or {}).items() if leader is not None else ():
        if facts.now.is_misplaced(node):
            continue
        if target.state == "snapshot":
            done = f"{human_bytes(target.snapshot_sent_bytes)} of {human_bytes(target.snapshot_size_bytes)}"
            yield Diagnosis(
                severity=Severity.INFO,
                node=node,
                evidence=f"is receiving a snapshot, {done}",
                fix=f"raftctl watch --node {node}",
            )
        elif target.state == "reverted" and not _is_new_incarnation(facts, node):
            evidence = "lost entries that it had acknowledged"
            yield Diagnosis(severity=Severity.BAD, node=node, evidence=evidence, fix=for_older_copy(facts.now, node))
        elif target.lag > LAG_MAX and not _is_new_incarnation(facts, node):
            silent_ms = target.last_ack_ms_ago
            heard = "no contact yet" if silent_ms is None else f"last contact {human_ms(silent_ms)} ago"
            fix = "check its disk and its network; it gets a snapshot if the leader no longer has the entries"
            evidence = f"is {target.behind}{f' (limit {LAG_MAX})' if target.is_measured else ''}, {heard}"
            yield Diagnosis(severity=Severity.WARN, node=node, evidence=evidence, fix=fix)


def _needs_snapshot(facts: DoctorInput) -> Iterator[Diagnosis]:
    """The leader purged entries that the node lacks. A new leader does not know yet what a silent
    node has.
    """
    leader = facts.now.leader
    for node, target in (leader.replication or {}).items() if leader is not None else ():
        purged = index_of(leader.purged if leader is not None else None)
        if target.matching is not None and target.matching.index < purged and target.state != "snapshot":
            evidence = f"has entries up to {index_of(target.matching)}, but the log of the leader starts at {purged + 1}"
            fix = "none: it gets a snapshot as soon as it answers"
            yield Diagnosis(severity=Severity.WARN, node=node, evidence=evidence, fix=fix)


def _applying(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        behind = index_of(status.committed) - index_of(status.applied)
        if behind > LAG_MAX and not status.stopped:
            evidence = f"has not applied {behind} committed entries"
            fix = "if the number does not fall, its state machine or disk is too slow: raftctl top"
            yield Diagnosis(severity=Severity.WARN, node=status.node_id, evidence=evidence, fix=fix)


def _snapshots(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        since = index_of(status.last_log) - index_of(status.snapshot)
        if since > ENTRIES_SINCE_SNAPSHOT_MAX and not status.building_snapshot:
            evidence = f"has {since} entries since its last snapshot; a restart applies them all again"
            fix = f"raftctl snapshot --node {status.node_id}"
            yield Diagnosis(severity=Severity.INFO, node=status.node_id, evidence=evidence, fix=fix)
        end, purged = index_of(status.snapshot), index_of(status.purged)
        if end - purged > LOG_ENTRIES_MAX:
            evidence = f"keeps {end - purged} log entries that a snapshot covers"
            fix = f"raftctl purge-log --upto {end} --node {status.node_id}"
            yield Diagnosis(severity=Severity.INFO, node=status.node_id, evidence=evidence, fix=fix)


def _armed(facts: DoctorInput) -> Iterator[Diagnosis]:
    leader = facts.now.leader
    for node, target in (leader.replication or {}).items() if leader is not None else ():
        if target.revert_armed:
            left = f", for {human_ms(target.revert_armed_ms_left)} more" if target.revert_armed_ms_left is not None else ""
            fix = _whose_permission(facts, node)
            evidence = f"has permission to rejoin once with less data than it acknowledged{left}"
            yield Diagnosis(severity=Severity.WARN, node=node, evidence=evidence, fix=fix)


def _whose_permission(facts: DoctorInput, node: int) -> str:
    """Return how to end the permission: an unfinished run, a rejoin on another machine, or an
    operator granted it.
    """
    for run, commands in facts.unfinished_runs.items():
        if f"-rejoin-node-{node}-" in run:
            return f"run {run} granted it: {', or: '.join(commands)}"
    status = facts.now.status(node)
    if _is_new_incarnation(facts, node):
        return "none: the leader uses it when it next connects to the node's new data directory"
    if status is not None and status.recovering is not None:
        return f"the node is being rebuilt and needs it; afterwards: raftctl allow-next-revert --to {node} --no-allow"
    return f"raftctl allow-next-revert --to {node} --no-allow, unless a rejoin is running on another machine"


def _timers(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        config = status.runtime_config
        names = ("tick", "heartbeat", "elect", "pre_vote")
        off = [f"enable_{name}" for name in names if not getattr(config, f"enable_{name}")]
        if off == ["enable_elect"] and any(other != status.node_id for other in _campaigning(facts)):
            evidence = "is drained: it does not campaign until it is started again"
            fix = f"none during maintenance; afterwards: raftctl drain {status.node_id} --undo"
            yield Diagnosis(severity=Severity.INFO, node=status.node_id, evidence=evidence, fix=fix)
        elif off:
            settings = " ".join(f"{name}=on" for name in off)
            fix = f"raftctl runtime-config set {settings} --node {status.node_id}"
            evidence = f"switched off: {', '.join(off)}"
            yield Diagnosis(severity=Severity.WARN, node=status.node_id, evidence=evidence, fix=fix)


def _campaigning(facts: DoctorInput) -> list[int]:
    """Return the voters that are up and campaign when there is no leader."""
    up = [status for status in facts.now.statuses if status.node_id in facts.now.membership.voters]
    return [status.node_id for status in up if status.runtime_config.enable_elect and facts.now.is_up(status.node_id)]


def _disk(facts: DoctorInput) -> Iterator[Diagnosis]:
    """A snapshot needs space in addition to the one it replaces."""
    for status in facts.now.statuses:
        if status.free_bytes is None:
            continue
        needed = (status.data_bytes or 0) + SPACE_RESERVE_BYTES
        if status.free_bytes < needed:
            evidence = f"has {human_bytes(status.free_bytes)} of free disk space; a snapshot needs {human_bytes(needed)}"
            severity = Severity.BAD if status.free_bytes < SPACE_RESERVE_BYTES else Severity.WARN
            yield Diagnosis(severity=severity, node=status.node_id, evidence=evidence, fix=_free_space_hint(status))


def _retired(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Data that a run may still need, or that must stay, is not reported."""
    if facts.unfinished_runs or facts.now.absences or any(status.run for status in facts.now.statuses):
        return
    for node, found in facts.retired.items():
        if sizes := [one.size_bytes for one in found.items if one.kept is None]:
            evidence = f"keeps {human_bytes(sum(sizes))} of old data that the cluster does not need"
            yield Diagnosis(
                severity=Severity.INFO, node=node, evidence=evidence, fix=f"raftctl retired remove --node {node}"
            )


def _free_space_hint(status: NodeStatus) -> str:
    """Return how to free space. A purge is suggested only if it would delete something."""
    end = index_of(status.snapshot)
    if status.stopped or status.fatal is not None:
        return "free disk space, then restart its process"
    if end > index_of(status.purged):
        return f"free disk space; raftctl purge-log --upto {end} --node {status.node_id} deletes old log entries"
    return "free disk space; there are no old log entries to delete"


def _alarms(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Skips alarms that other rules already report: `life`, `strangers`, `one-cluster`,
    `one-node-per-id` and those about TLS.
    """
    for status in facts.now.statuses:
        for alarm in status.alarms:
            if alarm.code in _OF_CERTIFICATES and status.tls is not None:
                continue
            if alarm.code == "removed" and facts.now.role(status.node_id) == "-":
                continue
            if alarm.code in _OF_INCARNATION and (
                _is_new_incarnation(facts, alarm.node) or facts.now.is_misplaced(alarm.node or 0)
            ):
                continue
            evidence = f"{alarm.code}: {alarm.detail}"
            severity = Severity.INFO if alarm.code in ACCEPTED_ALARMS else Severity.BAD
            yield Diagnosis(severity=severity, node=alarm.node or status.node_id, evidence=evidence, fix=alarm.hint)


RULES: Final[Mapping[str, Rule]] = {
    "answers": _answers,
    "engine": _engine,
    "life": _incarnation,
    "links": _links,
    "recovering": _recovering,
    "alarms": _alarms,
    "lag": _lag,
    "needs-snapshot": _needs_snapshot,
    "applying": _applying,
    "snapshots": _snapshots,
    "armed": _armed,
    "timers": _timers,
    "disk": _disk,
    "retired": _retired,
}
