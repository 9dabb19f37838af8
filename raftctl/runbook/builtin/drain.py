"""drain: prepares a node for maintenance. A drained node neither leads nor campaigns, but still votes and follows.

The node's elections are switched off first, so that the node does not regain leadership. The switch is in the
memory of the node, so a restart or `raftctl drain NODE --undo` reverses the switch.
The step `mute` turns this switch off, and the step `campaign` turns it on.
Source: openraft `runtime_config().elect`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from raftctl.advice import Command, Labelled
from raftctl.checks.findings import Finding, LockHolder
from raftctl.checks.member_rules import no_lock
from raftctl.checks.rejoin_rules import quorum_stays
from raftctl.checks.trigger_rules import check_member
from raftctl.cluster.observation import Observation
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.runbook.framework import Plan, Run, Runbook, Step
from raftctl.runbook.state import Facts, State
from raftctl.runbook.steps.goal import reach
from raftctl.runbook.steps.leadership import HandOver, hand_over
from raftctl.runbook.steps.node_outage import away_rules, preflight, target_member, why_gone
from raftctl.session import Session

_WAIT_S = 10.0


class DrainParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a drain. With `undo`, the node may campaign again."""

    node: int
    undo: bool = False


class DrainState(State, kw_only=True):
    """What a drain remembers.

    Attributes:
        campaigned: Whether the node's elections were switched on before the run.
        handed_to: The node that took over leadership.
    """

    campaigned: bool = True
    handed_to: int | None = None


class Drain(Runbook):
    """The runbook that drains one node, or ends the node's drain."""

    name = "drain"
    state: DrainState

    def __init__(self, params: DrainParams) -> None:
        self.params: DrainParams = params
        self.node: int = params.node
        self.command = Command("drain", params.node, undo=params.undo)

    def plan(self, _session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self.node
        check_member(observed, node)
        status = observed.status(node)
        # A node that does not answer may have its elections switched on, so it counts as not drained.
        campaigned = status is None or status.runtime_config.enable_elect
        if self.params.undo:
            what = f"undo the drain of node {node} of cluster {observed.cluster}"
            findings = [target_member(observed, node), no_lock(observed, node, lock_holder)]
            steps = [f"allow node {node} to become leader again"]
            has_work = status is None or not campaigned
        else:
            what = f"drain node {node} of cluster {observed.cluster}"
            findings = away_rules(observed, node, lock_holder)
            steps = self._sentences(leads=observed.leads(node), has_priorities=observed.has_priorities)
            has_work = campaigned or observed.leads(node)
        state = DrainState(cluster=observed.cluster, campaigned=campaigned)
        return Plan(what=what, findings=findings, steps=steps, tier=Tier.MODERATE, state=state, has_work=has_work)

    def _sentences(self, *, leads: bool, has_priorities: bool) -> list[str]:
        """Return the steps of a drain as the plan lists them."""
        node = self.node
        if leads:
            best = "the highest priority" if has_priorities else "the smallest lag"
            transfer = f"transfer leadership from node {node}, preferably to the undrained voter with {best}"
        else:
            transfer = f"node {node} is not the leader, so no transfer is needed"
        return [
            f"keep node {node} from starting elections (enable_elect), until a restart or drain --undo",
            transfer,
            f"node {node} still votes and replicates, and can be stopped while the others have a quorum",
        ]

    def steps(self) -> Sequence[Step]:
        node = self.node
        if self.params.undo:
            return [Step(name="campaign", title=f"Allow node {node} to become leader", do=partial(undrain, node=node))]
        return [
            preflight(lambda _run, observed: away_rules(observed, node, None)),
            Step(
                name="mute",
                title=f"Keep node {node} from starting elections",
                rules=self._may_go,
                do=self._disable_elections,
                undo=self._enable_elections_again,
                why_gone=partial(why_gone, node),
            ),
            Step(
                name="hand-over", title=f"Transfer leadership away from node {node}", rules=self._may_go, do=self._hand_over
            ),
        ]

    def _may_go(self, _run: Run, observed: Observation) -> list[Finding]:
        """Return the rule that a quorum remains without the node, because the operator stops a drained node next."""
        return [quorum_stays(observed, self.node)]

    def _disable_elections(self, run: Run) -> str:
        set_campaigns(run, self.node, campaigns=False)
        return f"node {self.node} starts no elections"

    def _enable_elections_again(self, run: Run) -> None:
        if self.state.campaigned:
            undrain(run, self.node)

    def _hand_over(self, run: Run) -> str:
        self.state.handed_to, summary = drain(run, self.node)
        return summary

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        should_campaign = self.params.undo
        had_other_setting = self.state.campaigned != should_campaign
        changed = had_other_setting or self.state.handed_to is not None
        return {"undo": self.params.undo, "handed_to": self.state.handed_to, "changed": changed}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        node = data["node"]
        if data["undo"]:
            return [f"Node {node} of cluster {data['cluster']} can become leader again."]
        leader = f" Node {data['handed_to']} is the leader." if data["handed_to"] else ""
        state = "drained" if data["changed"] else "already drained"
        return [
            f"Node {node} of cluster {data['cluster']} is {state}, and will not become leader until it restarts.{leader}",
            Labelled("  undo:      ", Command("drain", node, undo=True)),
        ]


def drain(run: Run, node: int) -> HandOver:
    """Return when a node neither leads nor campaigns.

    Elections are switched off twice, because a restart during the transfer would switch them on again.
    """
    set_campaigns(run, node, campaigns=False)
    result = hand_over(run, node)
    set_campaigns(run, node, campaigns=False)
    return result


def undrain(run: Run, node: int) -> str:
    """Return when a node campaigns again."""
    set_campaigns(run, node, campaigns=True)
    return f"node {node} can become leader again"


def set_campaigns(run: Run, node: int, *, campaigns: bool) -> None:
    """Return when the elections of a running node are switched on or off."""

    def is_set(observed: Observation) -> bool:
        status = observed.status(node)
        return status is not None and not status.stopped and status.runtime_config.enable_elect is campaigns

    def switch(_observed: Observation) -> None:
        run.session.engine.set_runtime_config(node, {"enable_elect": campaigns}, wait_s=_WAIT_S)

    reach(run, is_set, switch, f"node {node} still does not have enable_elect = {str(campaigns).lower()}", told_by=(node,))
