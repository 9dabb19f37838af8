"""Gets a plan confirmed, and makes sure that the plan still holds when the answer has come.

A person may take any time to answer. So after a question, raftctl polls again, and makes each plan again
(`Plan.again`). The new plan is only judged. What the command carries out is the plan that was confirmed.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from raftctl.actions.action import Plan
from raftctl.actions.settling import Settling, is_worth_waiting
from raftctl.checks.findings import apply_relevant_overrides, enforce, warnings_in
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.session import Session


def gravest_of(plans: Sequence[Plan]) -> Plan:
    """Return the first of the plans that need the most confirmation."""
    return max(plans, key=lambda plan: list(Tier).index(plan.tier))


def confirm_plans(session: Session, plans: Sequence[Plan], question: str, observed: Observation | None) -> None:
    """Return if the plans are confirmed and still hold.

    Args:
        plans: Plans with `--override` applied, which no rule refuses.
        observed: The poll that the plans rest on, or None if they have asked their nodes themselves.

    Raises:
        CtlError: As for `Session.confirm`; `refused` if a rule fails after the question; `precondition_failed` if
            the members have changed meanwhile, or a plan has grown.
    """
    gravest = gravest_of(plans)
    perishable = [plan for plan in plans if plan.tier is not Tier.MILD and not plan.has_lasting_rules]
    assert all(plan.again for plan in perishable), f"the plan to {question} needs a confirmation, so it must set `again`"
    was_asked = session.confirm(gravest.tier, question, gravest.cluster)
    if was_asked and perishable:
        with session.deadline.aside(session.timeout_s):
            _judge_again(session, perishable, observed or Observation(nodes=()))


def _judge_again(session: Session, confirmed: Sequence[Plan], before: Observation) -> None:
    now, plans = _plan_again(session, confirmed, before)
    for plan in plans:
        enforce(plan.findings, plan.what)
    for old, new in zip(confirmed, plans, strict=True):
        if changes := [*_changes_of_cluster(before, now), *_growth(old, new)]:
            raise outdated(old.what, *changes)


def outdated(what: str, *changes: str) -> CtlError:
    """Return the error for a confirmed plan that these changes have overtaken. `what` is as in `Plan`."""
    message = f"refused to {what}, because the cluster has changed since the plan was made"
    return CtlError("precondition_failed", message, reasons=list(changes), hint="repeat the command", unchanged=True)


def _plan_again(session: Session, confirmed: Sequence[Plan], before: Observation) -> tuple[Observation, list[Plan]]:
    """Return a new poll and its plans. A cluster that fails a rule only for a moment gets time to settle."""
    settling = Settling(session, before, session.timeout_s / 2)
    while True:
        now = _poll_again(session, before)
        plans = [plan.again(now) for plan in confirmed if plan.again]
        plans = [replace(plan, findings=apply_relevant_overrides(plan.findings, session.flags.override)) for plan in plans]
        if not any(is_worth_waiting(session, plan, now) for plan in plans) or not settling.again(now):
            return now, plans


def _poll_again(session: Session, before: Observation) -> Observation:
    """Poll the nodes, and wait for those that have answered before, and for a leader if there was one."""
    if not before.nodes:
        return before
    if not before.statuses:  # the plan needs no node that answers
        return session.client.observe()
    observe = session.observe if before.leader is None else session.observe_with_leader
    return observe(full_timeout_for=[status.node_id for status in before.statuses])


def _changes_of_cluster(before: Observation, now: Observation) -> list[str]:
    if not before.statuses or not now.statuses:
        return []
    if now.cluster_id != before.cluster_id:
        return ["another cluster answers"]
    return ["the members have changed"] if now.membership.differs_from(before.membership) else []


def _growth(confirmed: Plan, new: Plan) -> list[str]:
    """Return a phrase for each thing that the operator would now be told, and was not."""
    known_rules = {item.rule for item in warnings_in(confirmed.findings)}
    growth = [str(item) for item in warnings_in(new.findings) if item.rule not in known_rules]
    growth += [f"the plan now includes: {part}" for part in new.scope if part not in confirmed.scope]
    if gravest_of([confirmed, new]) is not confirmed:
        growth.append("the plan now needs the name of the cluster")
    return growth
