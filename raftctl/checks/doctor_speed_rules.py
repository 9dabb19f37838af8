"""Rules of `raftctl doctor` about disks and links that work, but are slow.

A slow cluster is not a broken one, so every finding is `info`, and changes no exit code.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Final

from raft_engine.common.limits import LAG_MAX
from raftctl.advice import Advice, Command
from raftctl.checks.deployment_advice import to_change_settings
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.leader_fitness import why_unfit_to_lead
from raftctl.checks.limits import SYNC_MS_SLOW
from raftctl.cluster import pods
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Flow
from raftctl.text import human_ms

SYNC_MS_ADVISED: Final = 10
ROUND_TRIPS_PER_TIMEOUT: Final = 10
"""Source: Raft paper 5.6."""
SYNCS_PER_TIMEOUT: Final = 3
"""A voter may have to finish one sync, and store the new term in another, before it stores its vote."""
_HEADROOM: Final = 1.2
"""With this margin, the advised timeout is still enough at the next measurement."""
_ROUND_UP_TO_MS: Final = 100


def _slow_disk(facts: DoctorInput) -> Iterator[Diagnosis]:
    syncs_ms = {status.node_id: status.sync_ms for status in facts.now.statuses if status.sync_ms is not None}
    for node, sync_ms in syncs_ms.items():
        if sync_ms < SYNC_MS_SLOW:
            continue
        evidence = f"its latest syncs of the log took about {human_ms(sync_ms)} each"
        fix = Advice(f"give it a disk that syncs in under {SYNC_MS_ADVISED} ms, or raise the IOPS of its volume")
        if facts.now.leads(node):
            evidence += ", and every write waits for the leader's sync"
            fix = Advice(fix, _relief_for_leader(facts, syncs_ms))
        yield Diagnosis(Severity.INFO, evidence, fix, node=node)


def _relief_for_leader(facts: DoctorInput, syncs_ms: Mapping[int, float]) -> Advice:
    """Return what helps until a leader has a faster disk: a faster leader, or else timeouts that suit the disks."""
    voter_syncs_ms = {node: sync_ms for node, sync_ms in syncs_ms.items() if node in facts.now.membership.voters}
    measured_voters = [node for node in _voters_keeping_up(facts.now) if node in voter_syncs_ms]
    successors = [node for node in measured_voters if not why_unfit_to_lead(facts.now, node)]
    if successors:
        fastest = min(successors, key=lambda node: voter_syncs_ms[node])
        return Advice("until then", Command("trigger transfer-leader", to=fastest))
    needed_ms = SYNCS_PER_TIMEOUT * max(voter_syncs_ms.values(), default=0.0)
    if _timeout_ms(facts) < needed_ms:
        return _longer_timeouts(facts, needed_ms).under("if the disks stay slow")
    return Advice()


def _slow_link(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report timeouts that are too short for the farthest voter. The shortest round trip is used, because load adds to the others."""
    # A round trip that was not measured counts as zero, so that it causes no finding.
    trips_ms = {node: facts.now.targets[node].round_trip_min_ms or 0.0 for node in _voters_keeping_up(facts.now)}
    if not trips_ms:
        return
    farthest = max(trips_ms, key=lambda node: trips_ms[node])
    needed_ms = ROUND_TRIPS_PER_TIMEOUT * trips_ms[farthest]
    if (timeout_ms := _timeout_ms(facts)) < needed_ms:
        evidence = (
            f"a round trip from the leader to node {farthest} takes {human_ms(trips_ms[farthest])}, "
            f"so the election timeout of {human_ms(timeout_ms)} is too short"
        )
        yield Diagnosis(Severity.INFO, evidence, _longer_timeouts(facts, needed_ms))


def _voters_keeping_up(observed: Observation) -> list[int]:
    """Return the voters that keep up with the leader.

    Only their round trips measure the link, because a heartbeat to any other voter waits behind the data that it lacks.
    """
    return [
        node
        for node, target in observed.targets.items()
        if node in observed.membership.voters
        and observed.is_up(node)
        and target.state == Flow.REPLICATE
        and target.lag <= LAG_MAX
    ]


def _timeout_ms(facts: DoctorInput) -> float:
    """Return the shortest election timeout of any voter, or infinity if no voter has reported its settings."""
    voters = facts.now.membership.voters
    of_voters = [reported for node, reported in facts.settings.items() if node in voters]
    values = [reported.settings.get("raft.election_timeout_min_ms") for reported in of_voters]
    return min((value for value in values if isinstance(value, int)), default=math.inf)


def _longer_timeouts(facts: DoctorInput, needed_ms: float) -> Advice:
    """Return the settings to change. The heartbeat interval stays, because nodes that have not restarted yet rely on it.

    Lease reads must pause until all nodes have restarted, because a lease assumes that no voter has a shorter
    election timeout than the leader.
    """
    shortest_ms = math.ceil(needed_ms * _HEADROOM / _ROUND_UP_TO_MS) * _ROUND_UP_TO_MS
    values = f"election_timeout_min_ms = {shortest_ms} and election_timeout_max_ms = {2 * shortest_ms}"
    if facts.now.is_in_pods:
        return Advice(f"while no client uses lease reads, set {values} under settings.raft ({pods.SETTINGS})")
    edit = f"while no client uses lease reads, set {values} under [raft] in every node.toml"
    return to_change_settings(facts.now, edit, Advice("then", Command("rolling-restart")), facts.certificate_folder)


RULES: Final[Mapping[str, Rule]] = {"slow-disk": _slow_disk, "slow-link": _slow_link}
