"""Rules of `raftctl doctor` about single nodes, based on each node's status and on the leader's view of
it.

A rule gets two polls, `facts.before` and `facts.now`, and yields its findings. `RULES` at the end has the rules' ids.
One cause often shows in several ways, so a rule skips what another rule explains better.

- A command in a fix is *automatic* if `doctor --fix` may run it.
- A *site* says where and how a node runs. `site.fit` adapts a command to that machine or pod.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from raft_engine.common.alarm_codes import ACCEPTED_ALARMS
from raft_engine.common.certificates import seconds
from raft_engine.common.limits import LAG_MAX
from raftctl.advice import NODE, URL, Advice, Command, EngineCommand, Hint, Placeholder
from raftctl.checks.deployment_advice import to_change_settings, to_deliver
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.doctor_link_advice import to_check_dns, to_check_link
from raftctl.checks.doctor_space_rules import fix_for_disk
from raftctl.checks.doctor_tls_rules import known_certificates, renewing_of_node
from raftctl.checks.member_rules import advise_on_alarm, permission_expiry
from raftctl.checks.recovery_advice import (
    advise_on_lost_machine,
    find_waiting_nodes,
    for_missing_directory,
    for_new_incarnation,
    for_older_copy,
    has_quorum_without,
    is_former_endpoint,
    must_retire,
    to_begin,
    to_join,
    to_move,
    to_tell,
)
from raftctl.checks.space_rules import fits_only_without_old_data
from raftctl.cluster import pods
from raftctl.cluster.models import Address, Alarm, NodeStatus, TlsFailure, index_of
from raftctl.cluster.node_hints import advice_of
from raftctl.cluster.observation import NO_NODE, Absence, NodeReport, Observation
from raftctl.cluster.sites import site_among, site_of
from raftctl.cluster.states import Flow, Role
from raftctl.config.endpoint_url import ENDPOINT_HINT, host_and_port
from raftctl.errors import CREDENTIALS_HINT, IS_IT_THERE
from raftctl.text import human_bytes, human_ms, node_list

ENTRIES_SINCE_SNAPSHOT_MAX: Final = 100_000
"""The limit is twenty times the engine's default. A restart applies all entries since the snapshot again."""
PURGEABLE_ENTRIES_MAX: Final = 1_000_000
"""The most log entries that a node may keep although a snapshot covers them."""
_WAIT: Final = Command("health", wait=True)
_OF_CERTIFICATES: Final = frozenset({"certificate_expires", "certificate_expired", "tls_not_required"})
"""Alarms whose cause the rules about TLS report."""
_OF_INCARNATION: Final = frozenset({"node_reverted", "not_admitted", "not_added"})
"""Alarms of the leader and of the node itself when the node returned with an empty data
directory.
"""
_FOR_ERROR: Final[Mapping[str, Hint]] = {
    "forbidden": f"use credentials with a higher role; {CREDENTIALS_HINT}",
}
_GENERAL_HINTS: Final = (Advice(), Advice(IS_IT_THERE), Advice(ENDPOINT_HINT))
"""The hints of errors that say nothing about why a node is silent."""


# --- silent nodes, engines and incarnations -------------------------------------------------------


class _Fixes(NamedTuple):
    """The advice for a silent node: the fix for the likeliest cause, and the fixes for the other causes."""

    likely: Advice
    others: Advice


def _answers(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the nodes that gave no status. The error's own hint is the fix if it names a cause."""
    for node in facts.now.nodes:
        if node.error is None or node.is_misplaced or is_former_endpoint(facts.now, node):
            continue
        is_named = node.node_id is not None or bool(node.error.cause)  # the detail of a failed request has its URL
        evidence = node.error.detail if is_named else f"{node.management}: {node.error.detail}"
        if node.is_unknown:
            yield Diagnosis(Severity.WARN, evidence, "use a longer --timeout", node=node.node_id)
        elif node.error.code == "unauthorized":
            deliver = to_deliver(facts, "copy the tokens file that lists your credential to this node", "security.tokens")
            fix = Advice(CREDENTIALS_HINT, deliver.under("if you already pass one"))
            yield Diagnosis(Severity.BAD, evidence, fix, node=node.node_id)
        elif node.error.code in _FOR_ERROR:
            yield Diagnosis(Severity.BAD, evidence, _FOR_ERROR[node.error.code], node=node.node_id)
        elif node.error.code == "not_an_endpoint":
            fix = node.error.hint or Advice("correct the endpoint", Command("context show"))
            yield Diagnosis(Severity.BAD, evidence, fix, node=node.node_id)
        elif node.error.code == "host_refused" and (check_dns := to_check_dns(node.management, node.node_id)):
            fix = Advice(check_dns, node.error.hint.under("if it does"))  # the name may lead to another node
            yield Diagnosis(Severity.BAD, evidence, fix, node=node.node_id)
        elif node.error.hint not in _GENERAL_HINTS:  # for example, the node answers, but not over TLS
            yield Diagnosis(Severity.BAD, evidence, node.error.hint, node=node.node_id)
        else:
            likely, others = _to_reach(facts, node)
            fix = Advice(likely, others)
            yield Diagnosis(Severity.BAD, evidence, fix, node=node.node_id, likely_steps=len(likely.steps))


def _to_reach(facts: DoctorInput, node: NodeReport) -> _Fixes:
    """Return the advice for a node that is silent for an unknown reason."""
    if not facts.now.is_etcd and (pod := pods.pod_at(node.management)):
        return _to_reach_pod(facts, node, pod)
    if _answers_only_leader(facts, node):
        firewall = f"check the firewall between this machine and {node.management}"
        likely = Advice(f"the node is running and the leader reaches it, so {firewall}")
        return _Fixes(likely, others=_if_moved(facts, node))
    if facts.is_local:
        start, stop = (Command(verb, node.node_id or NODE) for verb in ("dev start", "dev stop"))
        likely = Advice("to start it", start, "if it hangs, stop it first", stop)
        return _Fixes(likely, others=Advice())
    restart = site_among(facts.now.statuses, node.node_id).service("restart")
    likely = Advice("start its process, or restart it if it hangs", restart)
    others = Advice(
        f"if it is running, check the firewall for {node.management}", to_check_dns(node.management, node.node_id)
    )
    return _Fixes(likely, others=Advice(others, advise_on_lost_machine(facts.now, node.node_id), _if_moved(facts, node)))


def _to_reach_pod(facts: DoctorInput, node: NodeReport, pod: pods.Pod) -> _Fixes:
    if _answers_only_leader(facts, node):
        likely = Advice("the node is running and the leader reaches it, so check the network policies", pods.IF_NEW)
        return _Fixes(likely, others=Advice())
    others = Advice("if it has exited, read why", pod.kubectl("logs", pod.name, "--previous"), pods.IF_NEW)
    if facts.now.quorum.reached:
        others = Advice(others, f"if its volume is lost, follow {pods.REBUILD}")
    return _Fixes(likely=pod.to_start, others=others)


def _answers_only_leader(facts: DoctorInput, node: NodeReport) -> bool:
    return facts.now.answers_only_leader(node.node_id or NO_NODE)


def _if_moved(facts: DoctorInput, node: NodeReport) -> Advice:
    """Return how to find a node at a new address.

    The command has `-c`, because `-e` alone would drop the context's certificates and token.
    """
    answering_urls = dict.fromkeys(report.management for report in facts.now.nodes if report.status is not None)
    if not answering_urls:
        return Advice()
    scheme = "https" if node.management.startswith("https:") else "http"
    port = re.search(r":\d+$", node.management)  # a URL without a port means 80 or 443
    new_url = Placeholder(f"{scheme}://ITS-ADDRESS{port[0] if port else ''}")
    return Advice("if it has moved", Command("doctor").on_cluster({"c": facts.context, "e": [new_url, *answering_urls]}))


def _engine(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        if status.fatal is not None:
            evidence = f"its engine failed: {status.failure}"
            yield Diagnosis(Severity.BAD, evidence, _for_failed_engine(facts, status), node=status.node_id)
        elif status.stopped and not status.cannot_start:  # the rule `alarms` has the fix that works
            start = Command("member start", status.node_id)
            # A start ends a drain, so `doctor --fix` does not start a drained node.
            fix = Advice(start.automatic() if status.runtime_config.enable_elect else start)
            yield Diagnosis(Severity.BAD, "its engine is stopped", fix, node=status.node_id)


def _for_failed_engine(facts: DoctorInput, status: NodeStatus) -> Hint:
    if status.directory_gone:
        return for_missing_directory(facts.now, status.node_id)
    if status.full_disk is not None:
        return fix_for_disk(facts, status)
    site = site_of(status)
    check = site.fit(EngineCommand("inspect", config="node.toml"))
    remedy = status.remedy or "fix the cause, then restart its process unless it returns by itself"
    restart = Advice(site.to_restart).under("to restart it")
    return Advice(remedy, restart, "to check its files", check)


def _incarnation(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report a data directory whose incarnation is not the one that the membership names."""
    for status in facts.now.statuses:
        if facts.now.is_new_incarnation(status):
            yield _unexpected_incarnation(facts, status)
        elif not status.is_started and not facts.now.awaits_first_snapshot(status):
            evidence = f"is {status.bootstrap_state}"
            if facts.now.membership.configs:
                yield Diagnosis(Severity.WARN, evidence, to_join(facts.now, status), node=status.node_id)
            elif not facts.now.has_other_cluster:  # otherwise `one-cluster` says what to do
                yield Diagnosis(Severity.WARN, evidence, to_begin(facts), node=status.node_id)


def _unexpected_incarnation(facts: DoctorInput, status: NodeStatus) -> Diagnosis:
    """Return the finding about a node whose data directory is new, or is from an earlier incarnation.

    If the node has also moved, the address must be fixed first, because no leader would find the node.
    """
    observed = facts.now
    node = status.node_id
    expected = observed.membership.incarnations[node][-1]  # there are two while the second replaces the first
    which = f"{status.incarnation[:8]}, expected {expected[:8]}"
    fix: Hint
    if must_retire(observed, status):
        evidence = f"its data directory is from an earlier incarnation ({which})"
        fix = for_older_copy(observed, node)
    else:
        evidence = f"its data directory is new (incarnation {which}), or its disk is not mounted"
        fix = for_new_incarnation(observed, node)
    if (old_address := observed.moved_from(node)) is not None:
        evidence += f", and it advertises {status.advertised.raft} instead of {old_address}"
        fix = _move_back(facts, observed.membership.nodes[node], status).under("first")
    return Diagnosis(Severity.BAD, evidence, fix, node=node)


# --- links and addresses --------------------------------------------------------------------------


def _links(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report running nodes that the leader cannot reach, or that advertise another address than the membership lists."""
    observed = facts.now
    for node, listed_address in sorted(observed.membership.nodes.items()):
        status = observed.status(node)
        if status is None or not observed.runs(node):
            continue
        if observed.leader is not None and _is_cut_off(facts, node):
            yield _cut_off(facts, observed.leader, status, listed_address)
        elif observed.moved_from(node) is not None:
            yield from _other_raft_address(facts, status, listed_address)
        elif (swapped := _answers_for_other_member(observed, node)) is not None:
            yield swapped
        elif (stale_url := observed.stale_url(node)) is not None:
            # An outdated management URL does not stop replication, but clients are redirected to that URL.
            evidence = f"the membership lists it at {stale_url}, but it advertises {status.advertised.management}"
            fix = Command("member set-address", f"{node}={listed_address.raft},{status.advertised.management}")
            yield Diagnosis(Severity.WARN, evidence, fix, node=node)
    yield from peer_links(facts)


def _answers_for_other_member(observed: Observation, node: int) -> Diagnosis | None:
    """Return the finding about a node that has answered at the host name of another member."""
    report = observed.report(node)
    if report is None or report.management in observed.balancers:
        return None
    reached_at = host_and_port(report.management)
    members = observed.membership.nodes
    owners = [member for member, address in members.items() if host_and_port(address.management) == reached_at]
    if not owners or node in owners or not (fix := to_check_dns(report.management, owners[0])):
        return None
    return Diagnosis(
        Severity.WARN, f"answers at {report.management}, which is the address of node {owners[0]}", fix, node=node
    )


def _is_cut_off(facts: DoctorInput, node: int) -> bool:
    """Return whether both polls show a node as unreached. The leader needs a moment to reach a node that has just started."""
    if not facts.has_two_polls:
        return False
    return all(poll.absence(node) is Absence.UNREACHED for poll in (facts.before, facts.now))


def _other_raft_address(facts: DoctorInput, status: NodeStatus, listed_address: Address) -> Iterator[Diagnosis]:
    """Report a node that advertises another raft address than the membership lists.

    A follower of a known leader is not reported here. If the leader cannot reach it, `_cut_off` reports that.
    """
    if facts.now.leader is None:
        severity = Severity.WARN  # without a leader, the address is the only sign of a broken link
    elif facts.now.leads(status.node_id):
        severity = Severity.INFO  # the leader still replicates, but its followers cannot reach it for their reads
    else:
        return
    evidence = f"its peers use the address {listed_address.raft}, but it advertises {status.advertised.raft}"
    yield Diagnosis(severity, evidence, _move_back(facts, listed_address, status), node=status.node_id)


def _cut_off(facts: DoctorInput, leader: NodeStatus, status: NodeStatus, listed_address: Address) -> Diagnosis:
    """Return the finding about a node that the leader cannot reach at `listed_address`, with every cause that is known."""
    evidence = f"answers raftctl, but the leader, node {leader.node_id}, cannot reach it at {listed_address.raft}"
    if (failure := _tls_failure(leader, status.node_id)) is not None:
        evidence += f": {failure.detail}"
    if facts.now.moved_from(status.node_id) is not None:
        evidence += f"; the node advertises {status.advertised.raft}"
    elif (old_address := _outdated_address_of_leader(facts.now, leader, status)) is not None:
        evidence += f"; the node accepts the leader only after reaching it at its old address, {old_address}"
    return Diagnosis(Severity.BAD, evidence, _to_reconnect(facts, leader, status, listed_address), node=status.node_id)


def _to_reconnect(facts: DoctorInput, leader: NodeStatus, status: NodeStatus, listed_address: Address) -> Hint:
    """Return the fix for a node that the leader cannot reach."""
    observed = facts.now
    node = status.node_id
    if observed.moved_from(node) is not None:
        return _move_back(facts, listed_address, status)
    node_lacks_leaders_address = _outdated_address_of_leader(observed, leader, status) is not None
    cluster_lacks_leaders_address = observed.moved_from(leader.node_id) is not None  # `_other_raft_address` has that fix
    if node_lacks_leaders_address and not cluster_lacks_leaders_address:
        return to_tell(observed, node, leader)
    if (failure := _tls_failure(leader, node)) is not None:
        return _for_tls_failure(facts, node, failure)
    return to_check_link(facts.now, [leader.node_id], listed_address.raft)


def _tls_failure(source: NodeStatus | None, node: int) -> TlsFailure | None:
    return source.tls.failures.get(node) if source is not None and source.tls is not None else None


def _outdated_address_of_leader(observed: Observation, leader: NodeStatus, status: NodeStatus) -> str | None:
    """Return the leader's raft address in the node's own membership, if the leader no longer listens there."""
    known_to_node = status.membership.nodes.get(leader.node_id)
    if known_to_node is None or not observed.listens_elsewhere(leader.node_id, known_to_node.raft):
        return None
    return known_to_node.raft


def peer_links(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report voters that cannot reach each other. Clients need the links to the leader, and elections need the others."""
    observed = facts.now
    for node, listed_address in sorted(observed.membership.nodes.items()):
        sources = sorted(source for source, target in facts.broken_links if target == node)
        if not sources:
            continue
        evidence = f"{node_list(sources)} cannot reach it"
        if observed.leader is not None and observed.leader.node_id == node:
            evidence += f", so linearizable reads and forwarded writes fail on {node_list(sources)}"
        elif observed.leader is not None:
            evidence += ", so the cluster may not survive the failure of its leader"
        fix: Hint = to_check_link(observed, sources, listed_address.raft)
        if (failure := _tls_failure(observed.status(sources[0]), node)) is not None:
            evidence += f": {failure.detail}"
            fix = _for_tls_failure(facts, node, failure)
        yield Diagnosis(Severity.WARN, evidence, fix, node=node)


def _for_tls_failure(facts: DoctorInput, node: int, why: TlsFailure) -> Hint:
    """Return what to do if a node cannot be reached because of a certificate."""
    certificate = known_certificates(facts).get(node)
    if certificate is not None:
        needs_renewal = why.reason == "refused_certificate" or seconds(certificate.not_after) < time.time()
        if needs_renewal:
            return renewing_of_node(facts, node, certificate)
    address = facts.now.membership.nodes[node].raft
    fix = advice_of(why) or Advice("to see the certificate that it presents", Command("cert show", address))
    if why.reason == "wrong_name" and (check_dns := to_check_dns(address, node)):  # another node may have answered
        return Advice(check_dns, fix.under("if it does"))
    return fix


def _move_back(facts: DoctorInput, listed_address: Address, status: NodeStatus) -> Advice:
    edit = f"set [listen] raft back to {listed_address.raft} in its node.toml"
    back = to_change_settings(facts.now, edit, "then restart its process", facts.certificate_folder)
    return Advice(back, to_move(facts.now, status).under("if it moved permanently"))


# --- recovery, lag and snapshots ------------------------------------------------------------------


def _is_new_incarnation(facts: DoctorInput, node: int | None) -> bool:
    status = facts.now.status(node) if node is not None else None
    return status is not None and facts.now.is_new_incarnation(status)


def _recovering(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        if status.cannot_start:
            continue  # the rule `alarms` reports it
        # Waiting does not help a node whose data must be set aside.
        if status.recovering is not None and not must_retire(facts.now, status):
            evidence = f"is recovering up to {status.recovering.until} ({status.recovering.reason})"
            yield Diagnosis(Severity.WARN, evidence, _WAIT, node=status.node_id)
        elif facts.now.absence(status.node_id) is Absence.NOT_ADMITTED and not facts.now.is_new_incarnation(status):
            # The membership already names this incarnation, but only as the successor of the one that still counts.
            evidence = "its new incarnation is catching up, and does not vote yet"
            yield Diagnosis(Severity.WARN, evidence, _WAIT, node=status.node_id)


def _lag(facts: DoctorInput) -> Iterator[Diagnosis]:
    yield from _stalls(facts.now)
    yield from _replication_problems(facts)


def _stalls(observed: Observation) -> Iterator[Diagnosis]:
    leader = observed.leader
    for node in _stalled_nodes(observed):
        is_leader_out_of_service = leader is not None and leader.node_id == node and leader.out_of_service
        if is_leader_out_of_service or observed.rejects_snapshot(node):
            continue  # its alarm has the fix
        yield Diagnosis(Severity.BAD, observed.stall(node), _for_stall(observed, node), node=node)


def _stalled_nodes(observed: Observation) -> list[int]:
    return [node for node, why in observed.absences.items() if why is Absence.STALLED]


def _replication_problems(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the nodes that the leader sees receiving a snapshot, having lost entries, or lagging."""
    stalled = _stalled_nodes(facts.now)
    for node, target in facts.now.targets.items():
        if facts.now.is_misplaced(node) or facts.now.rejects_snapshot(node):
            continue
        if target.state == Flow.SNAPSHOT:
            done = f"{human_bytes(target.snapshot_sent_bytes)} of {human_bytes(target.snapshot_size_bytes)}"
            evidence = f"is receiving a snapshot, {done}"
            yield Diagnosis(Severity.INFO, evidence, Command("watch", node=node), node=node)
        elif _is_new_incarnation(facts, node):
            continue  # `_incarnation` reports the cause of its lost entries and of its lag
        elif target.state == Flow.FENCED:
            evidence = "lost entries that it had acknowledged"
            yield Diagnosis(Severity.BAD, evidence, for_older_copy(facts.now, node), node=node)
        elif target.lag > LAG_MAX and node not in stalled:
            silent_ms = target.last_ack_ms_ago
            heard = "no contact yet" if silent_ms is None else f"last contact {human_ms(silent_ms)} ago"
            fix = Advice("check its disk and its network", "it gets a snapshot if the leader no longer has the entries")
            limit = f" (limit {LAG_MAX})" if target.is_measured else ""
            yield Diagnosis(Severity.WARN, f"is {target.behind}{limit}, {heard}", fix, node=node)


def _for_stall(observed: Observation, node: int) -> Advice:
    if observed.leads(node):
        hand_over = Advice("to let another voter answer writes", Command("trigger transfer-leader"))
        return Advice("check its disk and its state machine", hand_over if observed.quorum.reached else "")
    if observed.receives_snapshot(node):
        return Advice(
            "wait until it has its snapshot", _WAIT, "if the transfer stands still, check its disk and its network"
        )
    return Advice("check its disk and its network", "if it is catching up", _WAIT)


def _needs_snapshot(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report nodes that lack entries which the leader has purged. A new leader does not know yet which
    entries an unreachable node has.
    """
    leader = facts.now.leader
    for node, target in facts.now.targets.items():
        if facts.now.rejects_snapshot(node):
            continue
        purged = index_of(leader.purged if leader is not None else None)
        if target.matching is not None and target.matching.index < purged and target.state != Flow.SNAPSHOT:
            evidence = f"has entries up to {index_of(target.matching)}, but the log of the leader starts at {purged + 1}"
            fix = "no action is needed: the node gets a snapshot as soon as it is reachable"
            yield Diagnosis(Severity.WARN, evidence, fix, node=node)


def _applying(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        behind = index_of(status.committed) - index_of(status.applied)
        if behind > LAG_MAX and not status.stopped:
            evidence = f"has not applied {behind} committed entries"
            fix = Advice("if that number does not fall, its state machine or disk is too slow; to watch it", Command("top"))
            yield Diagnosis(Severity.WARN, evidence, fix, node=status.node_id)


def _snapshots(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        since_snapshot = index_of(status.last_log) - index_of(status.snapshot)
        if since_snapshot > ENTRIES_SINCE_SNAPSHOT_MAX and not status.building_snapshot:
            evidence = f"has {since_snapshot} entries since its last snapshot, and a restart would apply them all again"
            fix = Command("trigger snapshot", node=status.node_id)
            yield Diagnosis(Severity.INFO, evidence, fix, node=status.node_id)
        snapshot_end = index_of(status.snapshot)
        purgeable = snapshot_end - index_of(status.purged)
        if purgeable > PURGEABLE_ENTRIES_MAX:
            evidence = f"keeps {purgeable} log entries that a snapshot covers"
            fix = Command("purge-log", upto=snapshot_end, node=status.node_id)
            yield Diagnosis(Severity.INFO, evidence, fix, node=status.node_id)


# --- permissions and switches ---------------------------------------------------------------------


def _armed(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the permissions from `allow-next-revert` that have not been used yet."""
    for node, target in facts.now.targets.items():
        if target.revert_armed:
            fix = _to_end_permission(facts, node)
            evidence = f"has permission to rejoin once with less data than it acknowledged{permission_expiry(target)}"
            yield Diagnosis(Severity.WARN, evidence, fix, node=node)


def _to_end_permission(facts: DoctorInput, node: int) -> Hint:
    """Return how to end a node's permission to rejoin with less data.

    An unfinished run, a rejoin on another machine or an operator may have granted the permission.
    """
    for run_id, advice in facts.unfinished_runs.items():
        is_rejoin_of_node = f"-rejoin-node-{node}-" in run_id
        if is_rejoin_of_node:
            return advice.under(f"run {run_id} granted it")
    status = facts.now.status(node)
    if _is_new_incarnation(facts, node):
        return "no action is needed: the permission is used up when the leader next connects to the node"
    revoke = Command("trigger allow-next-revert", to=node, no_allow=True)
    if status is not None and status.recovering is not None:
        return Advice("the node is being rebuilt and needs the permission", "afterwards", revoke)
    if _may_revoke_automatically(facts, node):
        revoke = revoke.automatic()
    return Advice("unless a rejoin is in progress on another machine", revoke)


def _may_revoke_automatically(facts: DoctorInput, node: int) -> bool:
    """Return whether `doctor --fix` may revoke a node's permission to rejoin with less data."""
    if facts.run is not None:  # the cluster reports a run, which may need the permission
        return False
    if facts.now.is_up(node):
        return True
    # A node that is down may be about to use the permission. So the permission is left to expire, unless it never would.
    target = facts.now.replication(node)
    return target is not None and target.revert_armed_ms_left is None


def _timers(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report runtime switches that are off."""
    for status in facts.now.statuses:
        off = [f"enable_{name}" for name in status.runtime_config.switched_off]
        # A drain is only a remark as long as another voter can start an election.
        if off == ["enable_elect"] and facts.now.can_campaign_without(status.node_id):
            yield _drained(facts, status.node_id)
        elif off:
            fix = Advice(Command("runtime-config set", *(f"{name}=on" for name in off), node=status.node_id))
            evidence = f"switched off: {', '.join(off)}"
            yield Diagnosis(Severity.WARN, evidence, fix, node=status.node_id)


def _drained(facts: DoctorInput, node: int) -> Diagnosis:
    """Return the finding about a node that starts no election, because of its node.toml or of `raftctl drain`."""
    reported = facts.settings.get(node)
    if reported and reported.settings.get("raft.enable_elect") is False:
        evidence = "starts no election, because its node.toml has enable_elect = false"
        edit = "unless that is intended, remove the line from its node.toml"
        restart = Advice("then", Command("rolling-restart", only=node))
        fix = to_change_settings(facts.now, edit, restart, facts.certificate_folder)
    else:
        evidence = "is drained, and will not start an election until it restarts"
        fix = Advice("when the maintenance is over", Command("drain", node, undo=True))
    return Diagnosis(Severity.INFO, evidence, fix, node=node)


# --- alarms ---------------------------------------------------------------------------------------


def _alarms(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        for alarm in status.alarms:
            if _has_other_rule(facts, status, alarm):
                continue
            evidence = f"{alarm.code}: {alarm.detail}"
            severity = Severity.INFO if alarm.code in ACCEPTED_ALARMS else Severity.BAD
            node = alarm.node or status.node_id
            yield Diagnosis(severity, evidence, _for_alarm(facts, node, alarm), node=node, about=alarm.code)


def _has_other_rule(facts: DoctorInput, status: NodeStatus, alarm: Alarm) -> bool:
    """Return whether another rule reports the cause of a node's alarm.

    `status` is of the node that has raised the alarm. `alarm.node` may be another node, which the alarm is about.
    """
    if alarm.code in _OF_CERTIFICATES:  # the rules about TLS
        return status.tls is not None
    if alarm.code == "engine_failed":  # the rule `engine`
        return alarm.detail == status.fatal
    if alarm.code == "removed":  # `strangers` for a non-member, and `life` for a new incarnation
        return facts.now.role(status.node_id) == Role.NONE or facts.now.is_new_incarnation(status)
    if alarm.code in _OF_INCARNATION:  # `life`, and `one-cluster` or `one-node-per-id` for a misplaced node
        waits_to_be_added = alarm.code == "not_added" and status in find_waiting_nodes(facts.now)
        return waits_to_be_added or _is_new_incarnation(facts, alarm.node) or facts.now.is_misplaced(alarm.node or NO_NODE)
    return False


def _for_alarm(facts: DoctorInput, node: int, alarm: Alarm) -> Advice:
    """Return the fix for an alarm about `node`. That is the alarm's own hint, unless raftctl knows a better way."""
    status = facts.now.status(node)
    if status is None:  # each better way below needs the node's status
        return _with_automatic_rebuild(alarm.advice, node, alarm)
    can_be_admitted = has_quorum_without(facts.now, node)
    has_older_copy = alarm.code in {"older_copy", "node_reverted"} and must_retire(facts.now, status)
    if has_older_copy and can_be_admitted:
        return for_older_copy(facts.now, node)
    if alarm.code == "snapshot_rejected" and can_be_admitted and fits_only_without_old_data(facts.now, node):
        return Advice(alarm.advice, "or give up the node's old data", Command("rejoin-node", node, discard_old_data=True))
    site = site_of(status)
    voters = facts.now.membership.voters
    is_alone = len(facts.now.nodes) == 1
    leaves_no_leader_for_rebuild = node in voters and len(voters) < 3 and not _has_damaged_vote(alarm)
    if alarm.code == "cannot_start" and (is_alone or leaves_no_leader_for_rebuild):
        inspect = site.fit(EngineCommand("inspect", config="node.toml"))
        others = Advice("if the cluster has other members, ask one of them", Command("doctor", e=URL))
        return Advice("to save its data, stop its process and follow the steps of", inspect, others if is_alone else None)
    if site.pod and _has_damaged_vote(alarm) and can_be_admitted:
        return Advice(f"give the node an empty volume ({pods.REBUILD})", "then", Command("rejoin-node", node))
    own_hint = _fitted_to_pod(advise_on_alarm(facts.now, status, alarm), status)
    return _with_automatic_rebuild(own_hint, node, alarm)


def _fitted_to_pod(advice: Advice, status: NodeStatus) -> Advice:
    """Return the advice with its `raft-engine` commands adapted to the node's pod, if the node runs in one."""
    site = site_of(status)
    if not site.pod:
        return advice
    return advice.with_commands(lambda command: site.fit(command) if isinstance(command, EngineCommand) else command)


def _with_automatic_rebuild(advice: Advice, node: int, alarm: Alarm) -> Advice:
    """Return the advice, in which `doctor --fix` may run `rejoin-node` if the alarm reports damaged data.

    No other command of a node's hint becomes automatic. If the vote is damaged, a person must empty the node's
    directory first.
    """
    if alarm.code not in {"state_damaged", "state_unreadable", "cannot_start"} or _has_damaged_vote(alarm):
        return advice
    rebuild = Command("rejoin-node", node)
    return advice.with_commands(lambda command: rebuild.automatic() if command == rebuild else command)


def _has_damaged_vote(alarm: Alarm) -> bool:
    """Return whether a node cannot start because its vote is damaged.

    The alarm's code does not tell the cause. But only the hint for a damaged vote suggests `recover plan`.
    """
    return alarm.code == "cannot_start" and any(command.path == "recover plan" for command in alarm.advice.commands)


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
}
