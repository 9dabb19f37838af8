"""Approves a plan (rules, dry run, confirmation), and carries out actions with a check of the effect.

A request that was accepted has not necessarily taken effect. If a node answers before the effect, or its
reply is lost, the cluster is polled until the effect is observed or `--timeout` expires (exit 7).

A plan's *tier* decides how it is confirmed: a mild plan needs no answer, a moderate one needs a yes, and a severe one
needs the cluster's name. After `approve`, each `perform…` function calls `_carry_out`, which has four stages:

1. Carry out the snapshots that the actions need first.
2. Send the requests. If one fails, either skip its node (`perform_on_fit`) or stop sending.
3. Await the effects of the requests that were sent, even if a later one has failed.
4. Raise the error that stopped the sending.

`_carry_out` collects the results in an `_Outcome` of its caller, which prints them even after an error.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from typing import Final, NamedTuple, NoReturn

import msgspec

from raft_engine.common.texts.progress import ProgressBar
from raftctl.actions.action import Action, LeftOut, Plan
from raftctl.actions.confirmation import confirm_plans, gravest_of
from raftctl.actions.explain import explain_actions
from raftctl.actions.roles import ROLES, check_role
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import Finding, apply_relevant_overrides, enforce, refusal, with_overrides
from raftctl.cluster.models import ActionReply
from raftctl.cluster.observation import NO_NODE, Observation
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

_OF_THE_CLUSTER: Final = frozenset(
    {
        "elect",
        "transfer_leader",
        "allow_next_revert",
        "add_learner",
        "set_address",
        "change_voters",
        "remove_member",
        "finish_upgrade",
    }
)
"""The actions whose result is about the whole cluster, whichever node replied."""
_FAILURES_OF_ONE_NODE: Final = frozenset({ExitCode.UNREACHABLE, ExitCode.REFUSED, ExitCode.DEGRADED, ExitCode.MISMATCH})
"""The failures that say nothing about the other nodes."""


def approve(session: Session, *plans: Plan) -> bool:
    """Check the rules of plans of one kind, and have the operator confirm them.

    Returns:
        Whether to carry out the plans. A dry run shows the plans instead.

    Raises:
        CtlError: A rule refuses a plan, `--confirm` names another cluster, or as for `confirm_plans`.
    """
    session.check_name(plans[0].cluster)
    judged = _overridden(session, plans)
    if session.flags.dry_run:
        print_plans(session, judged)
        _check_roles(session, judged)
        for plan in judged:
            enforce(plan.findings, plan.what)
        return False
    _raise_first_refusal(session, judged)
    # Checking the caller's role in advance saves a needless question, and a change that only some nodes accept.
    # A single mild plan risks neither, so the node's own check is enough.
    is_single_mild_plan = len(judged) == 1 and judged[0].tier is Tier.MILD
    if not is_single_mild_plan:
        _check_roles(session, judged)
    _ask(session, judged)
    return True


def _raise_first_refusal(session: Session, plans: Sequence[Plan]) -> None:
    """Raise the error of the first plan that a rule refuses. With `--verbose`, print all rules of that plan first."""
    for plan in plans:
        error = refusal(plan.findings, plan.what)
        if error is not None:
            if session.flags.verbose:
                session.output.note(rules_table(plan.findings))
            raise error


def _check_roles(session: Session, plans: Sequence[Plan]) -> None:
    """Check the caller's role on the nodes that act. For a plan without a node, check the role on the leader."""
    role = ROLES.get(plans[0].name)
    last_poll = session.seen
    if role is None or last_poll is None:
        return
    # `view` is the status of the leader or, without a leader, of the node with the latest membership.
    default_node = last_poll.view.node_id if last_poll.view else NO_NODE
    acting = {plan.node or default_node for plan in plans}
    answering = [node for node in sorted(acting) if last_poll.status(node) is not None]
    check_role(session, role, answering, plans[0].what)


def _overridden[P: Plan](session: Session, plans: Sequence[P]) -> list[P]:
    """Return the plans with `--override` applied."""
    return [msgspec.structs.replace(plan, findings=with_overrides(plan.findings, session.flags.override)) for plan in plans]


def perform(session: Session, actions: Sequence[Action]) -> None:
    """Carry out all actions and print the results. All requests are sent before any effect is awaited.

    Raises:
        CtlError: As for `approve`; or the first action that has failed or was not observed.
    """
    if not _explain_or_approve(session, actions):
        return
    outcome = _Outcome()
    try:
        _carry_out(session, actions, outcome)
    finally:
        _show_results(session, actions, outcome.results, skipped=[])


def perform_on_fit(
    session: Session, actions: Sequence[Action], left_out: Sequence[LeftOut], later: Command, *, strict: bool
) -> None:
    """Carry out one action on each node that is fit for it, and skip the other nodes.

    A node is *skipped* if it is *left out* from the start, or if its request has *failed*. A skipped node gets a
    warning and a row in the results, and makes the exit code 10.

    Args:
        left_out: The nodes that are known to be unfit before any request is sent.
        later: The command to repeat for one node, without `--node`.
        strict: Whether to stop at the first node whose request fails.

    Raises:
        CtlError: As for `perform`; or the first node's error if no node was served.
    """
    for one in left_out:
        _warn_of_skipped(session, one)
    if not _explain_or_approve(session, actions):
        return
    outcome = _Outcome()
    try:
        _carry_out(session, actions, outcome, skippable=frozenset() if strict else _FAILURES_OF_ONE_NODE)
    finally:
        _show_results_and_skipped(session, actions, outcome, left_out, later)
    if outcome.failed and not outcome.results:
        first_error = next(iter(outcome.failed.values()))
        raise first_error
    if left_out or outcome.failed:
        session.exit_code = ExitCode.DEGRADED


def _show_results_and_skipped(
    session: Session, actions: Sequence[Action], outcome: _Outcome, left_out: Sequence[LeftOut], later: Command
) -> None:
    """Print the results, with a row for each node that was left out or has failed. Print nothing if no node was served."""
    if not outcome.results:
        return
    skipped_after_failure = [
        LeftOut(
            node,
            f"node {node} failed ({error.message})",
            later.with_options(node=node),
            instead=error.hint if error.code == "storage_failed" else "",
        )
        for node, error in outcome.failed.items()
    ]
    for one in skipped_after_failure:
        _warn_of_skipped(session, one)
    _show_results(session, actions, outcome.results, skipped=[*left_out, *skipped_after_failure])


def _explain_or_approve(session: Session, actions: Sequence[Action]) -> bool:
    """Explain the actions, or have them approved. Return whether to carry them out."""
    if session.explains:
        session.check_name(actions[0].cluster)
        explain_actions(session, _overridden(session, actions))
        return False
    return approve(session, *actions)


def _warn_of_skipped(session: Session, one: LeftOut) -> None:
    session.output.warn(f"{one.why}, and is skipped", one.instead or Advice("once it is ready", one.later))


def perform_in_turn(session: Session, whole: Action, steps: Sequence[Callable[[], Action]]) -> None:
    """Confirm `whole` once, then plan and carry out each step after the effect of the previous step was observed.

    Raises:
        CtlError: The first step that a rule refuses, that fails or that is not observed; the results of earlier steps are printed.
    """
    if not _explain_or_approve(session, [whole]):
        return
    outcome = _Outcome()
    try:
        for plan_step in steps:
            action = plan_step()
            enforce(apply_relevant_overrides(action.findings, session.flags.override), action.what)
            _carry_out(session, [action], outcome)
    finally:
        _show_results(session, [whole], outcome.results, skipped=[])


def _ask(session: Session, plans: Sequence[Plan]) -> None:
    """Ask for one confirmation that covers all plans. The plans are of the same kind."""
    gravest = gravest_of(plans)
    other_nodes = [plan.node or NO_NODE for plan in plans if plan is not gravest]
    question = gravest.what
    if other_nodes:
        question += f", and do the same on {node_list(other_nodes)}"

    asks = gravest.tier is not Tier.MILD and not session.flags.yes
    if asks:
        session.output.say(session.output.tone(f"Plan: {question}", Tone.STRONG))
        for plan in plans:
            for line in plan.lines:
                session.output.say(line)
    findings = [item for plan in plans for item in plan.findings]
    if asks or session.flags.verbose:
        show_rules(session, findings)
    session.warn_of(findings)
    confirm_plans(session, plans, question, session.seen)


def show_rules(session: Session, findings: Sequence[Finding]) -> None:
    """Print the rules of a plan on stderr: every rule with `--verbose`, otherwise a summary."""
    for part in rules_summary(findings, verbose=session.flags.verbose):
        session.output.note(part)


def default_node_with_warning(session: Session, observed: Observation, chosen: int) -> int:
    """Return `chosen`, the node on which a command without `--node` acts.

    If the only endpoint is another node, the operator may have meant that node, and gets a warning.
    """
    endpoints = session.settings.endpoints
    address = observed.membership.nodes.get(chosen)
    if len(endpoints) != 1 or address is None:
        return chosen
    if host_and_port(address.management) != host_and_port(endpoints[0]):
        session.output.warn(
            f"this command acts on node {chosen}: --endpoint only finds the cluster, and --node N selects a node"
        )
    return chosen


class _Sent(msgspec.Struct, frozen=True):
    """A request that was sent. If its reply was lost, `reply` is a stand-in that reports no observed effect."""

    action: Action
    reply: ActionReply
    is_reply_lost: bool


class _Outcome(msgspec.Struct):
    """What has become of some actions so far.

    Attributes:
        failed: The nodes that are skipped after an error.
        results: The effects that were observed.
    """

    failed: dict[int, CtlError] = {}
    results: list[ActionReply] = []


def _carry_out(session: Session, actions: Sequence[Action], outcome: _Outcome, skippable: Container[ExitCode] = ()) -> None:
    """Carry out the actions, and add to `outcome`. After a `skippable` error, the other nodes are still served.

    Raises:
        CtlError: The first action that has failed or was not observed.
    """
    # The only action that has a preparation is a purge, which may need a snapshot first.
    snapshots = [action.first for action in actions if action.first is not None]
    of_snapshots = _Outcome()
    if snapshots:
        _carry_out(session, snapshots, of_snapshots, skippable)
        outcome.failed.update(of_snapshots.failed)  # a node whose snapshot has failed gets no purge

    waiting: list[_Sent] = []
    stopped_by: CtlError | None = None
    for action in actions:
        if action.node in outcome.failed:
            continue
        try:
            sent = _send(session, action)
        except CtlError as error:
            if action.node is not None and error.exit_code in skippable:
                outcome.failed[action.node] = error
                continue
            stopped_by = error
            break
        if any(result.changed and result.node == action.node for result in of_snapshots.results):
            # The snapshot is a change, even if the purge then finds nothing to delete.
            sent = msgspec.structs.replace(sent, reply=msgspec.structs.replace(sent.reply, changed=True))
        if sent.reply.observed:
            outcome.results.append(sent.reply)
        else:
            waiting.append(sent)

    if waiting:
        _await_with_progress(session, waiting, outcome.results)
    if stopped_by is not None:
        _raise_request_error(stopped_by, has_results=bool(outcome.results), took_snapshots=bool(snapshots))


def _raise_request_error(error: CtlError, *, has_results: bool, took_snapshots: bool) -> NoReturn:
    """Raise the error of a request. Reword it if it says that nothing was changed, although earlier requests succeeded."""
    says_nothing_changed = error.code == "precondition_failed"
    if says_nothing_changed and (has_results or took_snapshots):
        done = "a part of the plan was carried out" if has_results else "the snapshot was taken"
        message = f"{done}, but the rest was refused, because the cluster has changed since the plan was made"
        raise CtlError(error.code, message, hint="repeat the command", status=error.status) from error
    raise error


def _send(session: Session, action: Action) -> _Sent:
    try:
        return _Sent(action, action.send(), is_reply_lost=False)
    except CtlError as error:
        if not error.outcome_unknown:
            raise
        session.output.note(f"{error.message}; checking whether it took effect")
        return _Sent(action, action.reply(action.node or NO_NODE, error.message, changed=True), is_reply_lost=True)


def _await_with_progress(session: Session, waiting: Sequence[_Sent], results: list[ActionReply]) -> None:
    """Await the effects, with a progress bar if a node has to catch up."""
    needs_bar = _node_catching_up(waiting) != NO_NODE
    with session.output.progress(hidden=not needs_bar) as bar:
        _await_effects(session, waiting, results, bar)


def _node_catching_up(waiting: Sequence[_Sent]) -> int:
    """Return the node whose progress the bar shows, or `NO_NODE`."""
    return waiting[0].action.catches_up or NO_NODE


def _await_effects(session: Session, sent: Sequence[_Sent], results: list[ActionReply], bar: ProgressBar) -> None:
    """Poll until all effects are observed, and add each to `results`.

    Raises:
        CtlError: `not_observed` for the first effect that is not observed in time.
    """
    last_state = ""  # describes the cluster in the error, if the time runs out
    waiting = list(sent)
    for _ in _rounds_until_deadline(session):
        acting = [request.action.node for request in waiting if request.action.node is not None]
        observed = session.client.observe(full_timeout_for=acting)
        waiting = _collect_effects(waiting, observed, results)
        if not waiting:
            bar.finish()
            session.changes.seen()  # after a later Ctrl-C, these requests are not reported as unconfirmed
            return

        show_catch_up(bar, observed, _node_catching_up(waiting))
        # Without an explicit --timeout, wait for as long as a node is still working on the request.
        if not session.has_timeout and any(request.action.works(observed) for request in waiting):
            session.deadline.restart()
        last_state = _state_to_report(session, observed, last_state)
    raise _not_observed(waiting[0], session.timeout_s, last_state)


def _rounds_until_deadline(session: Session) -> Iterator[None]:
    """Yield for as long as there is time, with a short pause between the rounds."""
    while not session.deadline.is_over:
        yield
        if not session.deadline.again():
            return


def _state_to_report(session: Session, observed: Observation, earlier_state: str) -> str:
    """Return how the error `not_observed` should describe the cluster: by this poll, or else by `earlier_state`.

    A poll is incomplete if the deadline may have cut it short, or if it leaves a node unknown. Such a poll is used
    only if there is no earlier one.
    """
    if not observed.statuses:
        return earlier_state
    is_poll_complete = not session.deadline.is_over and not any(node.is_unknown for node in observed.nodes)
    if is_poll_complete:
        return condition(observed)
    return earlier_state or condition(observed)


def _collect_effects(waiting: Sequence[_Sent], poll: Observation, results: list[ActionReply]) -> list[_Sent]:
    """Add the effects that a poll shows to `results`, and return the requests whose effect it does not show."""
    still_waiting = []
    for request in waiting:
        effect = request.action.seen(poll)
        if effect is None:
            still_waiting.append(request)
            continue
        result = msgspec.structs.replace(request.reply, observed=True, detail=effect)
        if poll.leader is not None:
            result = msgspec.structs.replace(result, leader=poll.leader.node_id, term=poll.leader.term)
        results.append(result)
    return still_waiting


def _not_observed(sent: _Sent, timeout_s: float, last_state: str) -> CtlError:
    detail = sent.reply.detail or "no details"
    if last_state:
        detail += f" (last state: {last_state})"
    how_far = "sent" if sent.is_reply_lost else "accepted"
    request = f"the request to {sent.action.what} was {how_far}"
    message = f"{request}, but its effect was not observed within {timeout_s:g} s: {detail}"
    return CtlError("not_observed", message, hint=Advice("the request may still take effect", see("status")))


# -- showing ---------------------------------------------------------------------------------------


class _Row(NamedTuple):
    """One result in both forms: `reply` for JSON, and `line` for people."""

    reply: ActionReply
    line: str


def _show_results(
    session: Session, actions: Sequence[Action], results: Sequence[ActionReply], *, skipped: Sequence[LeftOut]
) -> None:
    """Print the results, if there are any. `-o name` prints only the nodes at which the action succeeded.

    The rows and the names follow the order of `actions`. If any node was skipped, both are sorted by node id instead.
    """
    if not results:
        return
    served = sorted(results, key=lambda result: result.node) if skipped else _in_order_of(actions, results)
    rows = [_Row(result, _result_line(result)) for result in served]
    if skipped:
        rows += [_skipped_row(actions[0], one) for one in skipped]
        rows.sort(key=lambda row: row.reply.node)
    data = [msgspec.to_builtins(row.reply, str_keys=True) for row in rows]
    distinct_lines = list(dict.fromkeys(session.output.prose(row.line) for row in rows))
    session.output.show_one_or_more("action", data, distinct_lines, names=[result.node for result in served])


def _skipped_row(action: Action, skipped: LeftOut) -> _Row:
    detail = f"not done: {skipped.why}"
    return _Row(action.reply(skipped.node, detail), f"node {skipped.node}: {printable(detail)}")


def _in_order_of(actions: Sequence[Action], results: Sequence[ActionReply]) -> list[ActionReply]:
    """Return the results in the order in which the actions name their nodes."""
    position_of = {action.node: position for position, action in enumerate(actions)}
    return sorted(results, key=lambda result: (position_of.get(result.node, 0), result.node))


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
    effect = _effect_text(reply)
    if effect is not None:
        return _marked_if_unchanged(effect, reply)
    if not reply.detail:
        action_name = reply.action.replace("_", " ")
        return _marked_if_unchanged(f"{action_name} done", reply)
    if reply.action == "allow_next_revert":
        return _marked_if_unchanged(printable(reply.detail), reply)
    return printable(reply.detail)  # for all other actions, the node's own text says if there was nothing to change


def _marked_if_unchanged(text: str, reply: ActionReply) -> str:
    return text if reply.changed else f"{text} (nothing to change)"


def _effect_text(reply: ActionReply) -> str | None:
    """Describe a result by its structured fields. Return None for an action whose `detail` says it best."""
    effective = reply.effective
    requested = reply.requested
    acked = effective.get("acked_by")
    if reply.action == "heartbeat" and isinstance(acked, list):
        return _acknowledgements(acked, effective.get("not_acked_by"))
    if reply.action == "set_address" and {"id", "raft", "management"} <= requested.keys():
        return f"node {requested['id']} has the addresses {requested['raft']} and {requested['management']}"
    voters = effective.get("voters")
    learners = effective.get("learners")
    if isinstance(voters, list) and isinstance(learners, list):
        return are("voter", voters) + (f"; {are('learner', learners)}" if learners else "")
    if reply.action == "runtime_config" and effective:
        return ", ".join(f"{name} {'on' if value else 'off'}" for name, value in effective.items())
    return None


def _acknowledgements(acked: list[int], silent: object) -> str:
    text = f"acknowledged by {node_list(acked)}" if acked else "acknowledged by no other node"
    if isinstance(silent, list) and silent:
        text += f", not by {listed(silent)}"
    return text


def print_plans(session: Session, plans: Sequence[Plan], names: Sequence[object] = ()) -> None:
    """Print plans as the result of a dry run. `-o name` prints `names`, if given, in place of the plans' nodes."""
    data = [plan.data for plan in plans]
    view: list[Part] = []
    for plan in plans:
        view += [Cell(f"Plan: {plan.what}", Tone.STRONG), *plan.lines]
        if plan.findings:
            view += ["", rules_table(plan.findings)]
    view.append("Nothing was done: --dry-run.")
    names = names or [plan.node for plan in plans if plan.node is not None]
    session.output.show("plan", data[0] if len(data) == 1 else {"items": data}, view, items=data, names=names)
