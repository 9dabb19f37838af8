"""The rule of `cluster apply` that a change which stops no working voter is allowed, and the step that relies on it.

A node is *idle* if it is known to take no part in the cluster. A wrong setting or package may be the cause, so its
restart cannot wait for a healthy cluster. Idle nodes are restarted before all others, one at a time.

The installer on the node's machine switches and restarts in one call, which goes on even if raftctl is killed. What
happens next depends on the machine:

- Usually the node keeps the change if it starts, because it did not work with its previous settings either.
- If the machine still has what the node had before an earlier change, the rollback of that change is unfinished. The
  run *inherits* it: unless the node follows the leader after its restart, the rollback is carried out.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from raft_engine.common.settings.deployment import SHIPPED
from raftctl.advice import NO_ADVICE, Advice, Command
from raftctl.checks.findings import Finding, finding
from raftctl.checks.member_rules import voters_up_without
from raftctl.cluster.models import Address
from raftctl.cluster.observation import Absence, Observation
from raftctl.cluster.sites import Site
from raftctl.cluster.states import Flow
from raftctl.errors import CtlError
from raftctl.runbook.apply.restart import Restart, takes_part
from raftctl.runbook.framework import Run, Step
from raftctl.text import node_list

_EXCLUDED: Final = frozenset({Absence.NOT_ADMITTED, Absence.EXCLUDED})
"""No restart ends these absences."""
_IDLE: Final = _EXCLUDED | {Absence.STOPPED, Absence.UNREACHED}


def stops_no_voter(observed: Observation, node: int, *, is_empty: bool = False) -> Finding:
    """Return the rule that a node is idle, and that a leader and a quorum work without it.

    Args:
        is_empty: Whether no machine has data. There is then no voter, unless a node reports a cluster.
    """
    wanted = f"a leader and a quorum work, and node {node} takes no part"
    if is_empty and not observed.membership.configs:
        return finding("stops-no-voter", True, "no cluster was formed", wanted)
    problem = _why_needed(observed, node)
    return finding("stops-no-voter", not problem, problem or voters_up_without(observed, node), wanted)


def _why_needed(observed: Observation, node: int) -> str:
    if observed.leader is None or observed.has_stalled_leader:
        return "no working leader answers"
    if not observed.without(node).quorum.reached:
        return voters_up_without(observed, node)
    return "" if _is_idle(observed, node) else f"node {node} may be working"


def _is_idle(observed: Observation, node: int) -> bool:
    """Return whether a node is known to take no part. One that raftctl cannot see may work, so the leader decides."""
    if observed.is_misplaced(node):  # what answers there may be a voter of another cluster
        return False
    if node not in observed.membership.members:
        return True
    absence = observed.absence(node)
    if absence is Absence.SILENT:
        return observed.flow(node) == Flow.UNREACHABLE
    return absence in _IDLE


def may_return(observed: Observation, node: int) -> bool:
    """Return whether an idle node can take part after a restart, without a change of members or a rebuild."""
    return node in observed.membership.members and observed.absence(node) not in _EXCLUDED


def how_to_force(observed: Observation, urls: Mapping[int, str], due: Collection[int], again: Command) -> Advice:
    """Return how a change reaches those of the `due` nodes that may need it to work, although no rule allows a restart."""
    stuck = [node for node in due if _may_be_stuck(observed, node)]
    if not stuck:
        return NO_ADVICE
    stops = [Site(SHIPPED, Address(management=urls[node])).service("stop") for node in stuck]
    return Advice(f"if {node_list(stuck)} cannot work without the change", *stops, "then", again)


def _may_be_stuck(observed: Observation, node: int) -> bool:
    """Return whether a node is not seen to work, and no write is seen to depend on it."""
    if observed.leader is None:
        return all(status.leader is None for status in observed.statuses)
    is_spare = observed.without(node).quorum.reached
    return is_spare and not takes_part(observed, node) and not observed.is_misplaced(node)


@dataclass(frozen=True)
class IdleRestart(Restart):
    """The change of an idle node.

    Attributes:
        inherits_rollback: Whether the run takes over the unfinished rollback of the node's machine.
        is_empty: As for `stops_no_voter`.
    """

    inherits_rollback: bool
    is_empty: bool

    @property
    def step(self) -> Step:
        plain = self.restart_step
        step = Step(name=plain.name, title=plain.title, nodes=plain.nodes, rules=self._rules, do=self._do)
        if not self.inherits_rollback:
            return step
        return msgspec.structs.replace(step, undo=self._undo, undo_rules=self._rollback_rules, why_gone=plain.why_gone)

    def _is_already_back(self, run: Run, observed: Observation) -> bool:
        """Return whether a killed process has begun the step, and the node works now."""
        return self.restart_step.name in run.inherited_steps and takes_part(observed, self._node)

    def _rules(self, run: Run, observed: Observation) -> list[Finding]:
        if self._is_already_back(run, observed):
            return []
        rule = stops_no_voter(observed, self._node, is_empty=self.is_empty)
        return [msgspec.structs.replace(rule, hint=Advice("to make a new plan", self.command))]

    def _do(self, run: Run) -> str:
        node = self._node
        if self._is_already_back(run, self._observe(run)):
            return f"node {node} follows the leader"
        run.guard()
        self._switch(run, replace(self.request, switches=True, starts=True, restarts=True))
        if self.inherits_rollback:
            try:
                self._wait_for_node(run, f"node {node} does not follow the leader")
            except CtlError as error:
                raise self._explained(run, error) from error
        return f"the process of node {node} was restarted"
