"""`raftctl explain` for runbooks: the effect of taking a node away for a while."""

from __future__ import annotations

import msgspec

from raftctl.actions.explain import Meaning, cases_without, explanation_of, full_transfer, show_explanations
from raftctl.advice import RUN, Advice, Command
from raftctl.cluster.observation import Observation
from raftctl.runbook.framework import Plan, Runbook
from raftctl.session import Session


def explain_runbook(session: Session, observed: Observation, runbook: Runbook, plan: Plan) -> None:
    """Explain a runbook. By default the effect is that `plan.node` is away for a while."""
    meaning = _rejoin(observed, plan.node) if runbook.rebuilds else _one_away(observed, plan.node)
    named = msgspec.structs.replace(plan, name=runbook.name)
    show_explanations(session, [explanation_of(observed, meaning, named, runbook.params)])


def _one_away(observed: Observation, node: int | None) -> Meaning:
    """Explain the absence of one node. If `node` is None, all nodes are away, one after the other."""
    if node is not None:
        return Meaning(cases=cases_without(observed, node, f"while node {node} is away"), without=[node])
    first = next((voter for voter in observed.membership.voters if observed.is_up(voter)), None)
    if first is None:
        return Meaning()
    effect = ["one node at a time is down, and the next waits until the previous one has caught up"]
    return Meaning(effect=effect, cases=cases_without(observed, first, "while one node is away"), without=[first])


def _rejoin(observed: Observation, node: int | None) -> Meaning:
    away = _one_away(observed, node)
    return msgspec.structs.replace(
        away,
        data_to_send=[] if node is None else [full_transfer(observed, node, "it comes back empty")],
        undo=Advice(
            "a failure or Ctrl-C rolls the run back; if it is too late for a rollback, finish the run",
            Command("runs resume", RUN),
        ),
    )
