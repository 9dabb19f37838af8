"""Polls of the fake cluster, for tests that call a rule directly."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec
import pytest

from raftctl.advice import Advice
from raftctl.checks.findings import Finding
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import NodeError, NodeReport, Observation
from tests.raftctl.fake_cluster import FakeCluster, Json, as_reported, log_id, url

MIB = 1024 * 1024
NOBODY = Observation(nodes=())
STRANGER = NodeError("other_cluster", "belongs to cluster billing", Advice("correct the endpoint"))

BLANK: Json = {"incarnation": "b" * 32, "bootstrap_state": "blank", "state": "learner", "cluster_id": "", "last_log": None}
DAMAGED: Json = {"alarms": [{"code": "state_damaged"}]}
OLDER_COPY: Json = {"alarms": [{"code": "older_copy"}]}
RECOVERING: Json = {"recovering": {"until": log_id(100)}}
STOPPED: Json = {"state": "shutdown"}

FENCED: Json = {"state": "reverted"}
UNREACHABLE: Json = {"state": "unreachable"}


def poll(
    voters: int = 3,
    *,
    learners: int = 0,
    leader: int | None = 1,
    silent: Collection[int] = (),
    misplaced: Collection[int] = (),
    membership: Json | None = None,
    own: Mapping[int, Json] = {},
    replication: Mapping[int, Json] = {},
) -> Observation:
    """Return a poll of a healthy cluster, with changes. The learners have the ids after those of the voters.

    Args:
        misplaced: The nodes in whose place a node of another cluster answers.
        membership: Changes to the membership on all nodes.
        own: Changes to what each node reports of itself.
        replication: Changes to what the leader reports of each node.
    """
    cluster = FakeCluster(range(1, voters + 1))
    for node in range(voters + 1, voters + learners + 1):
        cluster.add_learner(node)
    cluster.lead(leader)
    for node, changes in replication.items():
        cluster.target(node).update(changes)

    def report(node: int, fields: Json) -> NodeReport:
        if node in silent or node in misplaced:
            error = STRANGER if node in misplaced else NodeError("unreachable", "connection refused")
            return NodeReport(node_id=node, management=url(node), error=error)
        fields["membership"] |= membership or {}
        status = msgspec.convert(as_reported(fields | own.get(node, {})), NodeStatus, str_keys=True)
        return NodeReport(node_id=node, management=url(node), status=status)

    return Observation(nodes=tuple(report(node, fields) for node, fields in cluster.nodes.items()))


def cases(names: str, table: Mapping[str, object]) -> pytest.MarkDecorator:
    """Parametrize a test with the values of a table, whose keys name the cases."""
    return pytest.mark.parametrize(names, table.values(), ids=list(table))


def named(rule: str, findings: list[Finding]) -> Finding:
    (found,) = (one for one in findings if one.rule == rule)
    return found


def commands(found: Finding) -> list[str]:
    """Return the commands that a finding advises, without the name of the program."""
    return [" ".join(command.argv[1:]) for command in found.hint.commands]
