"""Runbooks that take one node away for a while: their common rules, and the check that the cluster
is healthy again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftctl.advice import Advice, Command, see
from raftctl.checks.etcd.space import CAUGHT_UP_LAG
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import (
    config_settled,
    no_lock,
    no_other_recovering,
    one_leader,
    others_healthy,
    quorum_without_target,
)
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.cluster.states import Role
from raftctl.errors import CtlError
from raftctl.runbook.framework import Rules, Run, Step
from raftctl.runbook.steps.catch_up import LAG_SMALL
from raftctl.runbook.steps.goal import is_settled
from raftctl.text import are, human_seconds

_POLL_EVERY_S: Final = 0.2


def away_rules(observed: Observation, node: int, lock_holder: LockHolder | None) -> list[Finding]:
    """Return the rules that must hold before this node is taken away, such as a quorum without the node."""
    rules = [
        target_member(observed, node),
        one_leader(observed),
        config_settled(observed, node),
        others_healthy(observed, node),
        no_other_recovering(observed, node),
    ]
    if node in observed.membership.voters:
        rules.append(quorum_without_target(observed, node))
    rules.append(no_lock(observed, node, lock_holder))
    return rules


def preflight(rules: Rules, do: Callable[[Run], str] = lambda _run: "all rules passed") -> Step:
    """Return the step that checks the rules of the plan again: time has passed at the prompt."""
    return Step(name="preflight", title="Check the rules again", rules=rules, do=do)


def target_member(observed: Observation, node: int) -> Finding:
    """Check that the node is a member, answers, and has the expected incarnation."""
    members = observed.membership.members
    status = observed.status(node)
    if node not in members:
        return finding("target-member", False, are("member", members), f"node {node} is a member")
    report = observed.report(node)
    if report is not None and report.is_misplaced and report.error is not None:
        return finding("target-member", False, f"node {node} {report.silence}", "the node runs", hint=report.error.hint)
    if status is None:
        return _does_not_run(node, "it does not answer")
    if node in observed.down:
        return _does_not_run(node, "its engine does not run, or its data directory is not the expected one")
    return finding("target-member", True, f"a {observed.role(node)}, {status.state}", f"node {node} is a member and runs")


def _does_not_run(node: int, why: str) -> Finding:
    hint = Advice(f"start node {node} first, or restart it if it hangs", "to see its problems", Command("doctor"))
    return finding("target-member", False, f"node {node}: {why}", "the node runs", hint=hint)


def why_gone(node: int, observed: Observation, *, incarnation: str = "") -> str:
    """Return why the node with which a run began no longer exists, or an empty string if the node may still exist."""
    if is_settled(observed) and observed.role(node) == Role.NONE:
        return f"node {node} is no longer a member"
    status = observed.status(node)
    if incarnation and status is not None and status.incarnation != incarnation:
        return f"node {node} has a different data directory now"
    return ""


def not_healthy(observed: Observation, *, but: int | None = None) -> list[str]:
    """Return what keeps the cluster from being healthy: it needs a leader, and every member must be up and following.

    The node `but` may be away.
    """
    if observed.leader is None:
        return ["no node leads"]
    problems = []
    for node in observed.membership.members:
        if node == but:
            continue
        status = observed.status(node)
        if status is None or node in observed.down:
            problems.append(f"node {node} {observed.absence(node)}")
        elif status.recovering is not None:
            problems.append(f"node {node} is recovering up to {status.recovering.until}")
        elif behind := observed.why_behind(node, CAUGHT_UP_LAG if observed.is_etcd else LAG_SMALL):
            problems.append(behind)
    return problems


def all_healthy(observed: Observation, *, overridable: bool = False) -> Finding:
    problems = not_healthy(observed)
    wanted = "every member is up and has caught up"
    hint = "" if overridable else see("doctor")  # without a hint, a refusal names the override
    return finding("all-healthy", not problems, "; ".join(problems) or wanted, wanted, hint=hint, overridable=overridable)


def wait_until_healthy(run: Run, timeout_s: float) -> Observation:
    """Return the observation once the cluster is healthy.

    Raises:
        CtlError: `not_observed` if the cluster is not healthy in time.
    """
    again = run.poll(timeout_s, every_s=_POLL_EVERY_S)
    while True:
        observed = run.client.observe(full_timeout_for=ALL_NODES)
        problems = not_healthy(observed)
        if not problems:
            return observed
        if not again():
            message = f"the cluster is not healthy after {human_seconds(timeout_s)}: {'; '.join(problems)}"
            raise CtlError("not_observed", message, hint=Advice("to see the problems and their fixes", Command("doctor")))
