"""What must hold after every event. Each check returns the problems that it finds."""

from __future__ import annotations

from typing import Any, Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.programs import Failure

SHOWN_MAX: Final = 5
"""Problems of one check."""


def no_write_is_missing(cluster: Cluster) -> list[str]:
    """Read all data of one node. The digests extend the result to the other nodes."""
    return cluster.clients.judge_node(cluster.hosts[max(cluster.hosts)].address)


def digests_are_equal(cluster: Cluster) -> list[str]:
    nodes = cluster.operator.data("raftctl verify digest")["nodes"]
    digests = {node["node"]: node["digest"] for node in nodes if node["digest"]}
    are_equal = digests.keys() == cluster.hosts.keys() and len(set(digests.values())) == 1
    return [] if are_equal else [f"not all nodes have the same digest: {nodes}"]


def doctor_finds_no_problem(cluster: Cluster) -> list[str]:
    findings = cluster.findings()
    return [f"doctor finds {one['rule']}: {one['evidence']}" for one in findings if is_problem(one)]


def is_problem(finding: dict[str, Any]) -> bool:
    """Return whether a finding needs a repair. An upgraded cluster may keep its way back."""
    return finding["severity"] != "info" and finding["rule"] != "upgrade-finished"


def clients_got_right_answers(cluster: Cluster) -> list[str]:
    return cluster.problems_of_clients()


def depot_has_kept_working(cluster: Cluster) -> list[str]:
    return cluster.problems_of_depot()


def no_service_has_exited(cluster: Cluster) -> list[str]:
    before, cluster.services = cluster.services, cluster.read_services()
    problems = {node: service.problem(before.get(node)) for node, service in cluster.services.items()}
    return [f"the service of node {node} {problem}" for node, problem in problems.items() if problem]


CHECKS: Final = (
    no_write_is_missing,
    digests_are_equal,
    doctor_finds_no_problem,
    # These come last, so that they also notice harm that the other checks did.
    depot_has_kept_working,
    clients_got_right_answers,
    no_service_has_exited,
)


def problems_of(cluster: Cluster) -> list[str]:
    """Run every check, even after one has failed."""
    problems = []
    for check in CHECKS:
        try:
            found = check(cluster)
        except Failure as failure:
            found = [str(failure)]
        problems += found[:SHOWN_MAX]
        if len(found) > SHOWN_MAX:
            problems.append(f"and {len(found) - SHOWN_MAX:,} more of that kind")
    return problems
