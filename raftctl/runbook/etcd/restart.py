"""rolling-restart on etcd: restarts the processes of the members one after the other, the leader
last and after handing over.

Before each member all others must answer and follow, so that a quorum remains while it is away. The
run stops with the first member that does not return. Source: etcd's upgrade guides (one member at a
time).
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import no_lock
from raftctl.checks.trigger_rules import check_member, has_leader
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.builtin.rolling_restart import NO_NODE, restart_command, restart_order, stopped_node_first
from raftctl.runbook.etcd.driver import POLLS_UNTIL_DOWN, MemberDriver, driver_facts
from raftctl.runbook.etcd.rejoin import LAG_MAX, client_of, initial_cluster
from raftctl.runbook.framework import Facts, Plan, Run, Runbook, Step
from raftctl.session import Session
from raftctl.text import human_seconds, listed, node_list

_POLL_EVERY_S: Final = 0.2


class EtcdRestartParams(msgspec.Struct, frozen=True, kw_only=True):
    """`only`: these members; empty: all. `drivers`: by number. `timeout_s`: for one member to
    return and follow.
    """

    only: list[int] = []
    drivers: dict[int, str]
    timeout_s: float


class EtcdRestart(Runbook):
    """The runbook for all members, or some."""

    name = "etcd-rolling-restart"

    def __init__(self, params: EtcdRestartParams) -> None:
        self.params: EtcdRestartParams = params
        self.command = restart_command(params.only, params.drivers)

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:
        left = stopped_node_first(observed, progress, self.params.only)
        if left is None:
            return None
        for node in left.facts["order"]:
            member, report = left.facts["members"].get(str(node)), observed.report(node)
            if member is None or report is None or report.name != member["name"]:
                return None  # the members or their numbers have changed
            left.facts |= driver_facts(session, node, self.params.drivers[node], member)
        return left

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (each step waits for it)
        return {"all-healthy"}

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        for node in self.params.only:
            check_member(observed, node)
        order = restart_order(observed, self.params.only)
        findings = _rules(observed, order, lock_holder)
        facts: Facts = {"cluster": observed.cluster, "order": order}
        if observed.leader is not None and observed.quorum.reached:
            client = cast("EtcdClient", session.client)
            facts["members"] = {str(node): client.place_of(node) for node in order}
            facts["initial_cluster"] = initial_cluster(client.members(), "")
            for node in order:
                facts |= driver_facts(session, node, self.params.drivers[node], facts["members"][str(node)])
        leader = observed.leader.node_id if observed.leader is not None else None
        steps = [
            f"{'hand over leadership, then ' if node == leader else ''}restart node {node} ({self.params.drivers[node]}), "
            "and wait until it follows again"
            for node in order
        ]
        return Plan(
            cluster=observed.cluster,
            what=f"restarting {node_list(order)} of cluster {observed.cluster}",
            findings=findings,
            steps=steps,
            notes=["a failure or Ctrl-C starts the stopped member, and leaves the others as they are"],
            tier=Tier.MODERATE,
            facts=facts,
        )

    def steps(self, run: Run) -> Sequence[Step]:
        order: list[int] = run.facts["order"]
        return [
            Step(
                name=f"restart-{node}",
                title=f"Restart node {node} ({self.params.drivers[node]})",
                precheck=functools.partial(self._wait_until_safe_to_stop, node=node),
                do=functools.partial(self._restart, node=node),
                undo=functools.partial(self._ensure_running, node=node),
                nodes=[node],
            )
            for node in order
        ]

    def _wait_until_safe_to_stop(self, run: Run, *, node: int) -> None:
        if f"stopping_{node}" not in run.facts:
            self._wait_until_all_follow(run)

    def _restart(self, run: Run, *, node: int) -> Facts:
        client, member = client_of(run), run.facts["members"][str(node)]
        if f"stopped_{node}" not in run.facts:
            client.observe(full_timeout_for=ALL_NODES)
            client.hand_over(node)
            run.record(**{f"stopping_{node}": True})
            request = f"stop the process of node {node} ({member['name']})"
            seen = functools.partial(client.is_silent, member["client_url"])
            self._driver(run, node).act("stop", _values(run, node), request, seen, polls=POLLS_UNTIL_DOWN)
            run.record(**{f"stopped_{node}": True})
        self._start(run, node)
        self._wait_until_all_follow(run)
        return {"summary": f"node {node} is back and follows", f"restarted_{node}": True}

    def _start(self, run: Run, node: int, *, as_before: bool = False) -> None:
        """Do nothing if it runs: a resumed run may have started it."""
        member = run.facts["members"][str(node)]
        seen = functools.partial(client_of(run).answers_as, member["client_url"], int(member["old_id"], 16))
        if not seen():
            request = f"start the process of node {node} ({member['name']}) again, with its data"
            self._driver(run, node, as_before=as_before).act("start", _values(run, node), request, seen)

    def _ensure_running(self, run: Run, *, node: int) -> None:
        if f"stopping_{node}" in run.facts:
            self._start(run, node, as_before=True)

    def _wait_until_all_follow(self, run: Run) -> None:
        """Raises: CtlError: not_observed, with what is missing."""
        again = run.poll(self.params.timeout_s, every_s=_POLL_EVERY_S)
        while lacking := _lacking(client_of(run).observe()):
            if not again():
                message = f"the cluster is not healthy after {human_seconds(self.params.timeout_s)}: {'; '.join(lacking)}"
                raise CtlError("not_observed", message, hint="no other member was restarted; see: raftctl doctor")

    def _driver(self, run: Run, node: int, *, as_before: bool = False) -> MemberDriver:
        url = run.facts["members"][str(node)]["client_url"]
        return MemberDriver(
            run, node, self.params.drivers[node], url, self.params.timeout_s, wipes=False, as_before=as_before
        )

    def attention_hint(self, run: Run, *, way_back: bool) -> str:
        return f"check that every member runs (raftctl status); then {run.how_to_continue(self, way_back=way_back)}"

    def receipt(self, run: Run) -> Facts:
        order: list[int] = run.facts["order"]
        return {"order": order, "restarted": [node for node in order if run.facts.get(f"restarted_{node}")]}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        return [f"Restarted {node_list(data['restarted'])} of cluster {data['cluster']}. All members follow."]


def _values(run: Run, node: int) -> dict[str, str]:
    """The placeholders of commands."""
    member = run.facts["members"][str(node)]
    return {
        "cluster": run.facts["cluster"],
        "name": member["name"],
        "member_id": member["old_id"],
        "initial_cluster": run.facts["initial_cluster"],
    }


def _rules(observed: Observation, order: Sequence[int], lock_holder: LockHolder | None) -> list[Finding]:
    lacking = _lacking(observed)
    alarms = [
        alarm.code if alarm.node is None else f"{alarm.code} of node {alarm.node}"
        for status in observed.statuses
        for alarm in status.alarms
        if alarm.code != "nospace"  # a larger quota needs a restart
    ]
    voters = observed.membership.voters
    findings = [
        has_leader(observed),
        finding(
            "all-healthy",
            not lacking,
            "; ".join(lacking) or "every member answers and follows",
            f"every member answers, at most {LAG_MAX} entries behind",
            hint="raftctl doctor",
        ),
        finding("no-alarm", not alarms, listed(alarms) or "none", "no alarm other than nospace", hint="raftctl doctor"),
        no_lock(observed, NO_NODE, lock_holder),
    ]
    if len(voters) < 3 and {*order} & {*voters}:
        measured = f"{len(voters)} voter{'s' if len(voters) != 1 else ''}: writes stop while a member is away"
        findings.append(finding("writes-go-on", False, measured, "at least 3 voters", overridable=True))
    return findings


def _lacking(observed: Observation) -> list[str]:
    """Return what is missing until a member may be away."""
    if observed.leader is None:
        return ["no member leads"]
    members = [*observed.membership.voters, *observed.membership.learners]
    silent = [node for node in members if observed.status(node) is None]
    behind = [f"node {node} is {lag} entries behind" for node in members if (lag := observed.lag(node) or 0) > LAG_MAX]
    return [f"node {node} does not answer" for node in silent] + behind
