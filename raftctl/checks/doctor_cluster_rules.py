"""Rules of `raftctl doctor` about the cluster as a whole, and about the connection to it.

A rule gets two polls, `facts.before` and `facts.now`, and yields its findings. `RULES` at the end has the rules' ids.
A node has *moved* if it advertises another raft address than the membership lists.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from raft_engine.common.limits import QUORUM_SILENT_MS_MAX
from raft_engine.common.net.endpoint_urls import exposes_secret
from raftctl.advice import FILE, Advice, Command, Hint, OtherCommand, see
from raftctl.checks.deployment_advice import RUNS_EARLIER_RELEASE, to_change_settings, to_grow, to_install_release
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.doctor_link_advice import link_obstacles
from raftctl.checks.doctor_machine_rules import still_serving
from raftctl.checks.leader_fitness import best_successor, find_unlinked
from raftctl.checks.limits import CLOCK_SKEW_S_MAX
from raftctl.checks.member_rules import config_settled, to_add_again
from raftctl.checks.preferred_leader import TO_PREFERRED_LEADER, preference
from raftctl.checks.recovery_advice import (
    FOR_SILENT_LEADER,
    find_waiting_nodes,
    is_former_endpoint,
    to_add,
    to_begin,
    to_move,
    to_restore_all,
    to_restore_quorum,
)
from raftctl.cluster import pods
from raftctl.cluster.observation import SUPERSEDED, Absence, Observation
from raftctl.cluster.quorum import candidates
from raftctl.cluster.states import Role
from raftctl.config.endpoint_url import host_and_port
from raftctl.text import by_count, counted, human_ms, listed, node_list


def _leader(facts: DoctorInput) -> Iterator[Diagnosis]:
    observed = facts.now
    if observed.leader is not None or not observed.statuses:
        return
    if observed.quorum.unknown or observed.doubt_of_lost_quorum:
        return  # there may be a leader that raftctl has not seen
    if not observed.membership.configs:
        if not observed.has_other_cluster:  # otherwise `one-cluster` says what to do
            yield _without_members(facts)
    elif why_leader_may_exist := observed.doubt_of_lost_leader:
        yield Diagnosis(Severity.WARN, why_leader_may_exist, FOR_SILENT_LEADER)
    else:
        yield _without_leader(observed, facts.broken_links)


def _without_members(facts: DoctorInput) -> Diagnosis:
    """Return the finding for nodes of which none knows a membership."""
    observed = facts.now
    cluster_elsewhere = facts.living_cluster
    if cluster_elsewhere is not None:
        evidence = f"only empty nodes were polled; {cluster_elsewhere.measured}"
    elif observed.is_uninitialised:
        evidence = "the cluster is not initialised"
    else:
        evidence = f"{_leaderless(observed)}, and no node that answers knows the members"
        return Diagnosis(Severity.BAD, evidence, "see the findings about the nodes")
    return Diagnosis(Severity.BAD, evidence, _after_corrections(observed, Advice(to_begin(facts))))


def _after_corrections(observed: Observation, fix: Advice) -> Advice:
    """Return `fix`, preceded by the remedy for each address at which the wrong node answers."""
    misplaced = [report for report in observed.nodes if report.is_misplaced]
    corrections = [report.error.hint.under(report.management) for report in misplaced if report.error]
    return Advice(*corrections, fix.under("then")) if corrections else fix


def _without_leader(observed: Observation, broken_links: Collection[tuple[int, int]]) -> Diagnosis:
    """Return the finding for a cluster that has no leader, with the voters that could become one."""
    leaderless = _leaderless(observed)
    possible_winners = _winners(observed, without=[])
    if not possible_winners:
        fix = to_restore_quorum(observed) or Advice("no voter is allowed to start an election now", see("status"))
        return Diagnosis(Severity.BAD, f"{leaderless}, and no node could win an election", fix)
    # A voter that has moved can still ask for votes, but requests for its own vote go to its old address.
    # So a candidate is sure to win only if it does not need the vote of any other voter that has moved.
    moved = [node for node in observed.membership.voters if observed.moved_from(node) is not None]
    sure_winners = [node for node in possible_winners if _wins_without(observed, node, moved)]
    if not sure_winners:
        return _needs_moved_voters(observed, possible_winners, moved)
    if broken_links:
        return _with_broken_links(observed, broken_links, sure_winners, moved)
    evidence = f"{leaderless}; {node_list(sure_winners)} could win an election"
    return Diagnosis(Severity.BAD, evidence, Command("trigger elect", node=best_successor(observed, sure_winners)))


def _with_broken_links(
    observed: Observation, broken_links: Collection[tuple[int, int]], winners_by_log: list[int], moved: list[int]
) -> Diagnosis:
    """Return the finding for a cluster without a leader in which some voters cannot reach others.

    A vote counts only if both directions work, because a voter may have to verify the candidate at its address.
    """
    winners = [
        node for node in winners_by_log if _wins_without(observed, node, {*moved, *find_unlinked(broken_links, node)})
    ]
    targets = sorted({target for _source, target in broken_links})
    addresses = [observed.membership.nodes[target].raft for target in targets]
    evidence = f"{_leaderless(observed)}, and links to {node_list(targets)} are broken"
    repair = f"check the links to {listed(addresses)}: {link_obstacles(observed, *addresses)}"
    if not winners:
        return Diagnosis(Severity.BAD, f"{evidence}, so no node could win an election", repair)
    fix = Advice(repair, "to elect a leader meanwhile", Command("trigger elect", node=best_successor(observed, winners)))
    return Diagnosis(Severity.BAD, f"{evidence}; {node_list(winners)} could still win an election", fix)


def _needs_moved_voters(observed: Observation, possible_winners: list[int], moved: list[int]) -> Diagnosis:
    """Return the finding for a cluster in which every candidate needs the vote of a voter that has moved."""
    whose = by_count(len(possible_winners), "its", "their")
    condition = f"only if {whose} peers reach {node_list(moved)}"
    evidence = f"{_leaderless(observed)}; {node_list(possible_winners)} could win an election {condition}"
    edit = "restore the old value of [listen] raft in the node.toml of these nodes"
    fix = to_change_settings(observed, edit, "then restart their processes")
    if status := observed.status(moved[0]):
        fix = Advice(fix, to_move(observed, status).under("if they moved permanently"))
    return Diagnosis(Severity.BAD, evidence, fix)


def _leaderless(observed: Observation) -> str:
    return f"there is no leader (latest term {observed.term})"


def _winners(observed: Observation, *, without: Collection[int]) -> list[int]:
    """Return the nodes that could win an election without the votes of the nodes in `without`."""
    return [candidate.node for candidate in candidates(observed, without=without) if candidate.can_win]


def _wins_without(observed: Observation, node: int, voters: Collection[int]) -> bool:
    """Return whether a node could win an election without the votes of `voters`. Its own vote always counts."""
    other_voters = {*voters} - {node}
    return node in _winners(observed, without=other_voters)


def _preferred_leader(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Mention a leader that another voter outranks. The cluster works, so the fix is not automatic."""
    preferred = preference(facts.now, facts.run)
    if preferred is None or facts.run is not None:  # a run moves leadership on purpose
        return
    if preferred.obstacle:
        fix = Advice("once that is over", TO_PREFERRED_LEADER)
        yield Diagnosis(Severity.INFO, f"{preferred.comparison}; {preferred.obstacle}", fix)
    else:
        yield Diagnosis(Severity.INFO, preferred.comparison, TO_PREFERRED_LEADER)


def _stale_leader(facts: DoctorInput) -> Iterator[Diagnosis]:
    leader = facts.now.leader
    for status in facts.now.statuses:
        if status.leads and leader is not None and status.node_id != leader.node_id:
            evidence = f"claims to lead term {status.term}, but node {leader.node_id} leads term {leader.term}"
            wait = "wait a moment; this usually clears by itself"
            fix = Advice(wait, "if it persists, check the node's network links", Command("watch", node=status.node_id))
            yield Diagnosis(Severity.WARN, evidence, fix, node=status.node_id)


def _quorum(facts: DoctorInput) -> Iterator[Diagnosis]:
    observed = facts.now
    quorum = observed.quorum
    if why_quorum_may_exist := observed.doubt_of_lost_quorum:
        yield Diagnosis(Severity.BAD, f"{_up(observed)}; {why_quorum_may_exist}", to_restore_quorum(observed))
    elif quorum.is_lost:
        evidence = f"{_up(observed)}, {quorum.needed} {by_count(quorum.needed, 'is', 'are')} needed: writes are impossible"
        yield Diagnosis(Severity.BAD, evidence, to_restore_quorum(observed))
    leader = observed.leader
    if leader is None:
        return
    silent_ms = leader.last_quorum_acked_ms_ago
    if silent_ms is not None and silent_ms > QUORUM_SILENT_MS_MAX:
        evidence = f"is the leader, but its last contact with a quorum was {human_ms(silent_ms)} ago"
        check_links = "check the network links from this node to the raft addresses of the other nodes"
        yield Diagnosis(Severity.BAD, evidence, check_links, node=leader.node_id)


def _tolerance(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report a quorum that the next failure would end, unless the state of some voter is in doubt."""
    observed = facts.now
    quorum = observed.quorum
    has_no_voter_to_spare = quorum.reached and quorum.tolerance == 0
    heard_only_by_leader = quorum.heard
    is_any_voter_in_doubt = quorum.unknown > 0 or heard_only_by_leader > 0
    if not has_no_voter_to_spare or is_any_voter_in_doubt:
        return
    if observed.leader is None and not observed.doubt_of_lost_leader:
        return  # writes have stopped already, which the rule `leader` reports
    if observed.absences:
        evidence = f"{_up(observed)}, so the next failure stops writes"
        yield Diagnosis(Severity.WARN, evidence, _bring_back(observed))
    elif quorum.voters < 3:
        evidence = f"a cluster of {counted(quorum.voters, 'voter')} tolerates no failure"
        yield Diagnosis(Severity.INFO, evidence, _advise_three_voters(observed))


def _advise_three_voters(observed: Observation) -> Hint:
    """Return how to get more voters, preferably from the nodes that already run."""
    missing_count = 3 - observed.quorum.voters
    if learners := observed.membership.learners:
        return Command("member promote", *learners[:missing_count])
    if waiting := find_waiting_nodes(observed):
        return to_add(observed, waiting)
    return f"follow {pods.ADD}" if observed.is_in_pods else to_grow(observed)


def _up(observed: Observation) -> str:
    """Return how many voters are up, and why some voters that answer do not count."""
    quorum = observed.quorum
    parts = [f"node {node} {why}" for node, why in observed.absences.items() if why not in {Absence.SILENT, Absence.STOPPED}]
    remark = f" ({listed(parts)})" if parts else ""
    return f"{quorum.reachable} of {quorum.voters} voters {by_count(quorum.reachable, 'is', 'are')} up{remark}"


def _bring_back(observed: Observation) -> str:
    """Return how to bring the absent voters back.

    If anything answers at a voter's address, even a different node, another finding gives the remedy.
    """
    silent = []
    answering = []
    for node, why in observed.absences.items():
        if observed.status(node) is not None or observed.is_misplaced(node):
            answering.append(node)
        elif why is Absence.SILENT:
            silent.append(node)
    parts = []
    if silent:
        parts.append(f"bring back {node_list(silent)}")
    if answering:
        parts.append(f"see the findings about {node_list(answering)}")
    return "; ".join(parts)


def _odd_voters(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report an even number of voters. A cluster of two voters is reported by the rule `tolerance` instead."""
    membership = facts.now.membership
    count = len(membership.voters)
    if count <= 2 or count % 2 == 1 or len(membership.configs) != 1:
        return
    evidence = f"{count} voters tolerate no more failures than {count - 1}, and every write waits for one more node"
    last_follower = next(node for node in reversed(membership.voters) if not facts.now.leads(node))
    fix = (
        Command("member promote", membership.learners[0]) if membership.learners else Command("member demote", last_follower)
    )
    yield Diagnosis(Severity.INFO, evidence, fix)


def _config_settled(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report a membership change that is stuck, which means that both polls show it. A node that is catching
    up learns of a finished change late, which is not a fault.
    """
    polls = (facts.before.membership, facts.now.membership)
    is_unsettled = all(len(one.configs) > 1 or not one.committed for one in polls)
    if facts.has_two_polls and facts.now.leader is not None and is_unsettled:
        fix = Advice("the leader finishes the change when a quorum of both voter sets is up", see("status"))
        evidence = f"a membership change has not finished: {config_settled(facts.now, None).measured}"
        yield Diagnosis(Severity.WARN, evidence, fix)


def _data_kept(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report a cluster that has lost its data.

    Nodes with `[bootstrap.members]` form a healthy, empty cluster when all their disks are lost.
    """
    if facts.lost_cluster and facts.context is not None:
        evidence = (
            f"this cluster started empty in place of cluster {facts.lost_cluster[:8]}, and has none of that cluster's data"
        )
        fix = Advice(to_restore_all(facts.now), "if an empty cluster is intended", Command("context use", facts.context))
        yield Diagnosis(Severity.WARN, evidence, fix)


def _misplaced(facts: DoctorInput, *codes: str) -> Iterator[Diagnosis]:
    for node in facts.now.nodes:
        if node.error is not None and node.error.code in codes:
            evidence = f"{node.management} {node.error.detail}"
            yield Diagnosis(Severity.BAD, evidence, node.error.hint, node=node.node_id)


def _non_members(facts: DoctorInput) -> Iterator[Diagnosis]:
    yield from still_serving(facts)
    for status in facts.now.statuses:
        is_outside = bool(facts.now.membership.configs) and facts.now.role(status.node_id) == Role.NONE
        is_running = status.is_started and not status.stopped
        if is_outside and is_running and status.node_id not in facts.leftovers.nodes:
            evidence = "is running, but is not a member of the cluster"
            stop = f"remove its pod and its volume ({pods.REMOVE})" if facts.now.is_in_pods else "stop its process"
            fix = Advice(stop, to_add_again(facts.now, status))
            yield Diagnosis(Severity.WARN, evidence, fix, node=status.node_id)


def _term_churn(facts: DoctorInput) -> Iterator[Diagnosis]:
    before = facts.before.term
    now = facts.now.term
    if facts.has_two_polls and now > before:
        evidence = f"the term increased from {before} to {now} during this check: elections are in progress"
        yield Diagnosis(Severity.WARN, evidence, Command("watch", kind=["leader", "term"]))


def _endpoints(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report endpoints that do not match the members.

    A context that lacks members may find no node when some nodes are down. A context with a former member
    polls that address in vain.
    """
    if not facts.now.membership.nodes:
        return
    former_endpoints = [node.management for node in facts.now.nodes if is_former_endpoint(facts.now, node)]
    if facts.context is not None and not facts.are_endpoints_typed:
        yield from _outdated_context(facts, former_endpoints)
    elif former_endpoints:
        evidence = f"{listed(former_endpoints)} {_no_longer_members(former_endpoints)}"
        yield Diagnosis(Severity.INFO, evidence, Advice("pass the addresses of the current members", see("nodes")))


def _outdated_context(facts: DoctorInput, former_endpoints: Sequence[str]) -> Iterator[Diagnosis]:
    """Report a context that lacks the address of a member, or that still has those of former members."""
    faults = []
    if lack := _lack_of_addresses(facts):
        faults.append(lack)
    if former_endpoints:
        faults.append(f"still lists {listed(former_endpoints)}, which {_no_longer_members(former_endpoints)}")
    if faults:
        evidence = f"context {facts.context} {' and '.join(faults)}"
        yield Diagnosis(Severity.INFO, evidence, Command("context refresh", c=facts.context))


def _lack_of_addresses(facts: DoctorInput) -> str:
    """Return which members the endpoints do not lead to, as the text that follows the context's name, or ""."""
    if facts.now.is_etcd:  # the context remembers its members
        return ""
    member_at = {host_and_port(address.management): node for node, address in facts.now.membership.nodes.items()}
    endpoints = {host_and_port(endpoint) for endpoint in facts.endpoints}
    listed_members = {node for address, node in member_at.items() if address in endpoints}
    missing = set(member_at.values()) - listed_members - _nodes_answering_at_endpoints(facts)
    if not missing:
        return ""
    if not listed_members:  # the endpoint may be a load balancer, so chance decides which members are missing
        return "has no direct address of any member"
    return f"lacks the address of {node_list(sorted(missing))}"


def _nodes_answering_at_endpoints(facts: DoctorInput) -> set[int]:
    """Return the nodes that answered at an endpoint, even if the membership lists them under another address."""
    endpoints = {host_and_port(endpoint) for endpoint in facts.endpoints}
    at_endpoints = [report for report in facts.now.nodes if host_and_port(report.management) in endpoints]
    return {report.status.node_id for report in at_endpoints if report.status}


def _no_longer_members(urls: Sequence[str]) -> str:
    return by_count(len(urls), "is no longer the address of a member", "are no longer addresses of members")


def _plaintext(facts: DoctorInput) -> Iterator[Diagnosis]:
    exposed = [endpoint for endpoint in dict.fromkeys(facts.endpoints) if exposes_secret(endpoint)]
    if not exposed:
        return
    evidence = f"traffic to {listed(exposed)} is not encrypted, so tokens and data can be read and changed in transit"
    any_node_has_tls = any(status.tls is not None for status in facts.now.statuses)
    if any_node_has_tls:
        refresh = Command("context refresh", cacert=facts.certificate_folder / "ca.crt")
        fix = Advice("use https", refresh, "add --cert and --key if you have a certificate")
        yield Diagnosis(Severity.WARN, evidence, fix)
    else:
        fix = Advice("use https: docs/security.md has the steps", "until then use a private network, such as a VPN")
        yield Diagnosis(Severity.INFO, evidence, fix)


def _token(facts: DoctorInput) -> Iterator[Diagnosis]:
    if facts.exposed_token is not None:
        evidence = f"{facts.exposed_token} is readable by other users of this machine"
        yield Diagnosis(Severity.WARN, evidence, OtherCommand("chmod", 600, facts.exposed_token))


def _clocks(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Compare each node's clock with this machine's. If all differ by the same amount, this machine's clock is wrong."""
    skews = {node: clock.skew_s for node, clock in facts.clocks.items()}
    excessive = {node: skew for node, skew in skews.items() if abs(skew) > CLOCK_SKEW_S_MAX}
    are_all_skewed = len(skews) > 1 and len(excessive) == len(skews)
    if are_all_skewed and max(skews.values()) - min(skews.values()) <= CLOCK_SKEW_S_MAX:
        way = "behind" if min(skews.values()) > 0 else "ahead of"  # a positive skew means that the node is ahead
        smallest_s = min(abs(skew) for skew in skews.values())
        evidence = f"the clock of this machine is at least {smallest_s:.0f} s {way} all nodes"
        yield Diagnosis(Severity.WARN, evidence, "synchronise the clock of this machine (NTP)")
        return
    for node, skew in excessive.items():
        way = "ahead of" if skew > 0 else "behind"
        evidence = f"its clock is at least {abs(skew):.0f} s {way} this machine"
        yield Diagnosis(Severity.WARN, evidence, "synchronise its clock (NTP)", node=node)


def _set_aside(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the attributes that a deploy of a replicated class sets aside, and the commands that it pauses."""
    if aside := facts.now.set_aside:
        are_all_up = all(map(facts.now.is_up, facts.now.down))  # the leader may reach a member that raftctl cannot
        ends_with_deploy = are_all_up and not aside.prepared
        yield Diagnosis(Severity.INFO if ends_with_deploy else Severity.WARN, aside.detail, aside.hint)


def _versions(facts: DoctorInput) -> Iterator[Diagnosis]:
    yield from _application_versions(facts)
    yield from _engine_versions(facts)


def _application_versions(facts: DoctorInput) -> Iterator[Diagnosis]:
    running = {status.node_id: status.application for status in facts.now.of_members if status.application}
    if len({*running.values()}) > 1:
        each = listed([f"node {node} runs {version}" for node, version in sorted(running.items())])
        hint = "deploy one version on all nodes, unless a deploy or an upgrade of raft_engine is in progress"
        yield Diagnosis(Severity.INFO, f"the nodes run different versions of the application: {each}", hint)


def _engine_versions(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report nodes whose versions differ from each other, or else from the version of raftctl."""
    versions = sorted({status.version for status in facts.now.statuses if status.version})
    if len(versions) > 1:
        restart = Command("rolling-restart", driver="command")
        by_hand = Advice("install one version everywhere, then", restart, "--driver local and --driver manual also work")
        fix = to_install_release(facts.now, by_hand)
        yield Diagnosis(Severity.INFO, f"the nodes run different versions: {listed(versions)}", fix)
    elif versions and facts.version and facts.version not in versions:
        evidence = f"raftctl has version {facts.version}, the nodes have {versions[0]}"
        harmless = "no action is needed during an upgrade, because consecutive versions are compatible"
        fix = Advice(harmless, f"otherwise use version {versions[0]} of raftctl")
        yield Diagnosis(Severity.INFO, evidence, fix)


def _upgrade_finished(facts: DoctorInput) -> Iterator[Diagnosis]:
    for node in facts.now.outdated_members:
        yield Diagnosis(Severity.BAD, RUNS_EARLIER_RELEASE, to_install_release(facts.now), node)
    if facts.now.awaits_last_step:
        evidence = "the upgrade is not finished, so whatever the earlier release cannot read is still switched off"
        yield Diagnosis(Severity.WARN, evidence, Advice("once you no longer need the way back", Command("finish-upgrade")))


def _unfinished_runs(facts: DoctorInput) -> Iterator[Diagnosis]:
    for run, fix in facts.unfinished_runs.items():
        yield Diagnosis(Severity.WARN, f"run {run}, started on this machine, is unfinished", fix, about=run)


def _backup(facts: DoctorInput) -> Iterator[Diagnosis]:
    if facts.backup_problem:
        # A file in raftctl's pod would count as a backup, and be lost with that pod.
        fix: Hint = f"follow {pods.BACK_UP}" if facts.now.is_in_pods else Command("backup save", FILE)
        yield Diagnosis(Severity.WARN, facts.backup_problem, fix)


RULES: Final[Mapping[str, Rule]] = {
    "leader": _leader,
    "stale-leader": _stale_leader,
    "quorum": _quorum,
    "tolerance": _tolerance,
    "odd-voters": _odd_voters,
    "config-settled": _config_settled,
    "one-cluster": lambda facts: _misplaced(facts, "other_cluster", SUPERSEDED),
    "data-kept": _data_kept,
    "one-node-per-id": lambda facts: _misplaced(facts, "duplicate_id"),
    "strangers": _non_members,
    "term-churn": _term_churn,
    "unfinished-runs": _unfinished_runs,
    "endpoints": _endpoints,
    "plaintext": _plaintext,
    "token-file": _token,
    "clocks": _clocks,
    "set-aside": _set_aside,
    "versions": _versions,
    "upgrade-finished": _upgrade_finished,
    "backup": _backup,
    "preferred-leader": _preferred_leader,
}
