"""Approves a plan (rules, dry run, confirmation), and carries out actions with a check of the effect.

A request that was accepted has not necessarily taken effect. If a node answers before the effect, or its
reply is lost, the cluster is polled until the effect is observed or `--timeout` expires (exit 7).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Final, TypeVar

import msgspec

from raft_engine.common.progress import ProgressBar
from raftctl.actions.action import Action, LeftOut, Plan
from raftctl.actions.explain import explain_actions
from raftctl.actions.roles import ROLES, check_role
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import Finding, Verdict, enforce, refusal, with_overrides
from raftctl.cluster.models import ActionReply
from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.output.tables import Cell, Tone
from raftctl.session import Session
from raftctl.text import are, listed, node_list, printable
from raftctl.views.catch_up import show_catch_up
from raftctl.views.cluster import condition
from raftctl.views.findings import rules_summary, rules_table

P = TypeVar("P", bound=Plan)
_OF_THE_CLUSTER: Final = frozenset(
    {"elect", "transfer_leader", "allow_next_revert", "add_learner", "set_address", "change_voters", "remove_member"}
)
_OF_ONE_NODE: Final = frozenset({ExitCode.UNREACHABLE, ExitCode.REFUSED, ExitCode.DEGRADED, ExitCode.MISMATCH})


def approve(session: Session, *plans: Plan) -> bool:
    """Check the rules of plans of one kind, and have the operator confirm them.

    Returns:
        Whether to carry out the plans. A dry run shows the plans instead.

    Raises:
        CtlError: A rule refuses a plan, `--confirm` names another cluster, or the operator did not confirm.
    """
    judged = _judged(session, plans)
    if session.flags.dry_run:
        print_plans(session, judged)
        _check_roles(session, judged)
        for plan in judged:
            enforce(plan.findings, plan.what)
        return False
    for plan in judged:
        error = refusal(plan.findings, plan.what)
        if error is not None:
            if session.flags.verbose:
                session.output.note(rules_table(plan.findings))
            raise error
    # A single mild plan asks no question, so the node's own refusal is enough.
    if len(judged) > 1 or judged[0].tier is not Tier.MILD:
        _check_roles(session, judged)
    _ask(session, judged)
    return True


def _check_roles(session: Session, plans: Sequence[Plan]) -> None:
    """Check the caller's role on the nodes that act. For a plan without a node, check the role on the leader."""
    role = ROLES.get(plans[0].name)
    seen = session.seen
    if role is not None and seen is not None:
        nodes = {plan.node or (seen.view.node_id if seen.view else 0) for plan in plans}
        check_role(session, role, [node for node in sorted(nodes) if seen.status(node) is not None], plans[0].what)


def _judged(session: Session, plans: Sequence[P]) -> list[P]:
    """Return the plans with `--override` applied, after checking `--confirm`."""
    session.check_name(plans[0].cluster)
    return [msgspec.structs.replace(plan, findings=with_overrides(plan.findings, session.flags.override)) for plan in plans]


def perform(session: Session, actions: Sequence[Action]) -> None:
    """Carry out all actions and print the results. All requests are sent before any effect is awaited.

    Raises:
        CtlError: The first action that was refused or not observed; `--confirm` names another cluster.
    """
    if not _goes_ahead(session, actions):
        return
    outcome = _Outcome()
    try:
        _do(session, actions, outcome)
    finally:
        _show_results(session, actions, outcome.results, [])


def perform_on_fit(
    session: Session, actions: Sequence[Action], left_out: Sequence[LeftOut], later: Command, *, strict: bool
) -> None:
    """Carry out one action on each fit node. Any other node gets a warning and a row, and the exit code is then 10.

    Args:
        left_out: The nodes that are known to be unfit.
        later: The command to repeat for one node, without `--node`.
        strict: Whether to stop at a node that turns out to be unfit.

    Raises:
        CtlError: As for `perform`; or the first node's error if no node was served.
    """
    for one in left_out:
        _warn_of_skipped(session, one)
    if not _goes_ahead(session, actions):
        return
    outcome = _Outcome(skips=frozenset() if strict else _OF_ONE_NODE)
    try:
        _do(session, actions, outcome)
    finally:
        failed = [
            LeftOut(node, f"node {node} failed ({error.message})", later.with_options(node=node))
            for node, error in outcome.unfit.items()
        ]
        if outcome.results:
            for one in failed:
                _warn_of_skipped(session, one)
        _show_results(session, actions, outcome.results, [*left_out, *failed])
    if failed and not outcome.results:
        raise outcome.unfit[failed[0].node]
    if left_out or failed:
        session.exit_code = ExitCode.DEGRADED


def _goes_ahead(session: Session, actions: Sequence[Action]) -> bool:
    """Return whether to carry out the actions. `explain` and a dry run only show them."""
    if session.explains:
        explain_actions(session, _judged(session, actions))
        return False
    return approve(session, *actions)


def _warn_of_skipped(session: Session, one: LeftOut) -> None:
    session.output.warn(f"{one.why}, and is skipped", "once it is ready", one.later)


def perform_in_turn(session: Session, whole: Action, steps: Sequence[Callable[[], Action]]) -> None:
    """Confirm `whole` once, then plan and carry out each step after the effect of the previous step was observed.

    Raises:
        CtlError: The first step that was refused or not observed; the results of earlier steps are printed.
    """
    if not _goes_ahead(session, [whole]):
        return
    outcome = _Outcome()
    try:
        for plan_step in steps:
            action = plan_step()
            enforce(action.findings, action.what)
            _do(session, [action], outcome)
    finally:
        _show_results(session, [whole], outcome.results, [])


def _ask(session: Session, plans: Sequence[Plan]) -> None:
    """Ask for one confirmation that covers all plans. The plans are of the same kind."""
    first = max(plans, key=lambda plan: list(Tier).index(plan.tier))
    findings = [item for plan in plans for item in plan.findings]
    others = [plan.node or 0 for plan in plans if plan is not first]
    question = f"{first.what}, and do the same on {node_list(others)}" if others else first.what
    asks = first.tier is not Tier.MILD and not session.flags.yes
    if asks:
        session.output.say(session.output.tone(f"Plan: {question}", Tone.STRONG))
        for line in (line for plan in plans for line in plan.lines):
            session.output.say(line)
    if asks or session.flags.verbose:
        show_rules(session, findings)
    warn_of(session, findings)
    session.confirm(first.tier, question, first.cluster)


def show_rules(session: Session, findings: Sequence[Finding]) -> None:
    """Print the rules of a plan on stderr: every rule with `--verbose`, otherwise a summary."""
    for part in rules_summary(findings, verbose=session.flags.verbose):
        session.output.note(part)


def by_default(session: Session, observed: Observation, chosen: int) -> int:
    """Return the node for a command without `--node`. Warn if the only endpoint belongs to a different
    node.
    """
    endpoints = session.settings.endpoints
    address = observed.membership.nodes.get(chosen)
    if len(endpoints) == 1 and address is not None and host_and_port(address.management) != host_and_port(endpoints[0]):
        session.output.warn(
            f"this command acts on node {chosen}: --endpoint only finds the cluster, and --node N selects a node"
        )
    return chosen


def warn_of(session: Session, findings: Sequence[Finding]) -> None:
    for text in dict.fromkeys(str(item) for item in findings if item.verdict in {Verdict.WARN, Verdict.OVERRIDDEN}):
        session.output.warn(text)


class _Sent(msgspec.Struct, frozen=True):
    """A request whose effect the node did not observe. `how` is `accepted`, or `sent` if the reply was lost."""

    action: Action
    reply: ActionReply
    how: str


class _Outcome(msgspec.Struct):
    """What has become of some actions so far.

    Attributes:
        skips: The errors after which the other nodes are still served.
        unfit: The nodes that had such an error.
        results: The effects that were observed.
    """

    skips: frozenset[ExitCode] = frozenset()
    unfit: dict[int, CtlError] = {}
    results: list[ActionReply] = []


def _do(session: Session, actions: Sequence[Action], outcome: _Outcome) -> None:
    """Carry out the actions, and add to `outcome`.

    Raises:
        CtlError: The first action that was refused or not observed.
    """
    if first := [action.first for action in actions if action.first is not None]:
        _do(session, first, _Outcome(outcome.skips, outcome.unfit))  # their results are not shown
    results = outcome.results
    waiting: list[_Sent] = []
    refused: CtlError | None = None
    for action in actions:
        if action.node in outcome.unfit:
            continue
        try:
            sent = _sent(session, action)
        except CtlError as error:
            if action.node is not None and error.exit_code in outcome.skips:
                outcome.unfit[action.node] = error
                continue
            refused = error
            break
        if sent.reply.observed:
            results.append(sent.reply)
        else:
            waiting.append(sent)
    if waiting:
        with session.output.progress() if waiting[0].action.catches_up else nullcontext() as bar:
            _see(session, waiting, results, bar)
    # The node says that nothing was changed, because it does not know of the earlier requests.
    if refused is not None and (first or results) and refused.code == "precondition_failed":
        done = "a part of the plan was carried out" if results else "the snapshot was taken"
        message = f"{done}, but the rest was refused, because the cluster has changed since the plan was made"
        raise CtlError(refused.code, message, hint="repeat the command", status=refused.status) from refused
    if refused is not None:
        raise refused


def _sent(session: Session, action: Action) -> _Sent:
    try:
        return _Sent(action, action.send(), "accepted")
    except CtlError as error:
        if not error.outcome_unknown:
            raise
        session.output.note(f"{error.message}; checking whether it took effect")
        return _Sent(action, action.reply(action.node or 0, error.message, changed=True), "sent")


def _see(session: Session, waiting: Sequence[_Sent], results: list[ActionReply], bar: ProgressBar | None) -> None:
    """Poll until all effects are observed.

    Raises:
        CtlError: `not_observed` for the first effect that is not observed in time.
    """
    last = ""
    left = list(waiting)
    while left and not session.deadline.is_over:
        observed = session.client.observe(full_timeout_for=[one.action.node for one in left if one.action.node is not None])
        for one in tuple(left):
            if (detail := one.action.seen(observed)) is not None:
                now = {"leader": observed.leader.node_id, "term": observed.leader.term} if observed.leader else {}
                results.append(msgspec.structs.replace(one.reply, observed=True, detail=detail, **now))
                left.remove(one)
        if bar is not None and left:
            show_catch_up(bar, observed, left[0].action.catches_up or 0)
        elif bar is not None:
            bar.finish()
        if not session.has_timeout and any(one.action.works(observed) for one in left):
            session.deadline.restart()
        is_cut_short = session.deadline.is_over or any(node.is_unknown for node in observed.nodes)
        if observed.statuses and not (last and is_cut_short):
            last = condition(observed)
        if left and not session.deadline.again():
            break
    if left:
        raise CtlError(
            "not_observed",
            f"the request to {left[0].action.what} was {left[0].how}, but its effect was not observed within {session.timeout_s:g} s: "
            f"{left[0].reply.detail or 'no details'}{f' (last state: {last})' if last else ''}",
            hint=Advice("the request may still take effect", see("status")),
        )
    session.changes.seen()


# -- showing ---------------------------------------------------------------------------------------


def _show_results(
    session: Session, actions: Sequence[Action], results: Sequence[ActionReply], left_out: Sequence[LeftOut]
) -> None:
    """Print the results, if there are any. `-o name` prints only the nodes at which the action succeeded."""
    if not results:
        return
    not_done = [actions[0].reply(one.node, f"not done: {one.why}") for one in left_out]
    order = {action.node: at for at, action in enumerate(actions)} if not not_done else {}
    rows = sorted((*results, *not_done), key=lambda row: (order.get(row.node, 0), row.node))
    data = [msgspec.to_builtins(row, str_keys=True) for row in rows]
    prose = session.output.prose
    lines = [prose(f"node {row.node}: {printable(row.detail)}" if row in not_done else _result_line(row)) for row in rows]
    names = [row.node for row in rows if row not in not_done]
    session.output.show_one_or_more("action", data, list(dict.fromkeys(lines)), names=names)


def _result_line(reply: ActionReply) -> str:
    """Return a result as one line. The line begins with the node that replied, unless the reply is about the
    whole cluster.
    """
    if reply.action == "transfer_leader" and reply.changed:
        return f"leadership transferred: {sentence(reply)}"
    if reply.action in _OF_THE_CLUSTER or (reply.action == "init" and "members" in reply.requested):
        return sentence(reply)
    return f"node {reply.node}: {sentence(reply)}"


def sentence(reply: ActionReply) -> str:
    """Return the result as text, and say so if nothing was changed."""
    text = _effect_text(reply)
    if text is None and reply.detail and reply.action != "allow_next_revert":
        return printable(reply.detail)  # the node's own text already says if there was nothing to change
    text = text or printable(reply.detail) or reply.action.replace("_", " ") + " done"
    return text if reply.changed else f"{text} (nothing to change)"


def _effect_text(reply: ActionReply) -> str | None:
    """Return a sentence if `effective` says more than `detail`."""
    effective = reply.effective
    acked = effective.get("acked_by")
    if reply.action == "heartbeat" and isinstance(acked, list):
        text = f"acknowledged by {node_list(acked)}" if acked else "acknowledged by no other node"
        silent = effective.get("not_acked_by")
        return f"{text}, not by {listed(silent)}" if isinstance(silent, list) and silent else text
    voters = effective.get("voters")
    learners = effective.get("learners")
    if reply.action == "set_address" and {"id", "raft", "management"} <= reply.requested.keys():
        moved = reply.requested
        return f"node {moved['id']} has the addresses {moved['raft']} and {moved['management']}"
    if isinstance(voters, list) and isinstance(learners, list):
        return are("voter", voters) + (f"; {are('learner', learners)}" if learners else "")
    if reply.action == "runtime_config" and effective:
        return ", ".join(f"{name} {'on' if value else 'off'}" for name, value in effective.items())
    return None


def print_plans(session: Session, plans: Sequence[Plan], names: Sequence[object] = ()) -> None:
    """Print plans as the result of a dry run. `-o name` prints `names`, if given, in place of the plans' nodes."""
    data = [plan.data for plan in plans]
    view: list[Part] = []
    for plan in plans:
        view += [Cell(f"Plan: {plan.what}", Tone.STRONG), *plan.lines]
        view += ["", rules_table(plan.findings)] if plan.findings else []
    view.append("Nothing was done: --dry-run.")
    names = names or [plan.node for plan in plans if plan.node is not None]
    session.output.show("plan", data[0] if len(data) == 1 else {"items": data}, view, items=data, names=names)
