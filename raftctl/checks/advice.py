"""Checks advice against the rules that would refuse it. Every fix of `doctor` and the hint of every
refusal passes `workable`.

The table of commands names the rules of each command. Rules about the command's own node are left out,
because the advice may say to repair that node first. Rules that need more than a poll are left out too.
`checks/recovery_advice.py` has the advice for a lost node or quorum, and `checks/runs.py` withdraws advice that
conflicts with the steps of a run.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common.run_record import RunSummary
from raftctl.advice import Advice, Command, EngineCommand, Hint, Step
from raftctl.checks.etcd.rebuild import rebuild_rules
from raftctl.checks.etcd.space import defragment_rules
from raftctl.checks.findings import Finding, finding
from raftctl.checks.member_rules import config_settled
from raftctl.checks.recovery_advice import has_lost_vote
from raftctl.checks.rejoin_rules import blank_rules, rejoin_rules, voters_have_quorum
from raftctl.checks.trigger_rules import has_leader
from raftctl.cluster.observation import Observation
from raftctl.cluster.pods import with_recovery_in_pods
from raftctl.command_table import COMMANDS, Needs

NOT_YET: Final = "that command would be refused now"
_OF_THE_NODE: Final = frozenset({"identity", "blank-target", "space", "data-agrees"})
"""The rules about the command's own node, which are left out."""


def workable(observed: Observation, hint: Hint, run: RunSummary | None = None) -> Advice:
    """Return the advice with the `--override` that each command needs now, or with a step that says
    what blocks the command. `run` is the run that the cluster knows of.

    A command that needs an override, a blocked command, and all commands after a blocked one are marked
    `by_hand`, so that `doctor --fix` does not run them.
    """
    advice = with_recovery_in_pods(Advice(hint)) if observed.is_in_pods else Advice(hint)
    steps: list[Step] = []
    for position, (text, command) in enumerate(advice.steps):
        if command is None:
            steps.append(Step(text))
            continue
        # A step without a command, such as "start its process", is work for a person that changes what a poll shows.
        follows_manual_step = any(earlier.command is None for earlier in steps)
        refusing = _refusing(observed, command, run, follows_manual_step=follows_manual_step)
        blocking = [rule for rule in refusing if not _may_advise_override(rule)]
        if blocking:
            later_steps = Advice(*advice.steps[position + 1 :]).with_commands(Command.by_hand)
            return Advice(*steps, Step(text, command.by_hand()), f"{NOT_YET}: {blocking[0].measured}", later_steps)
        steps.append(Step(text, _with_overrides(command, refusing)))
    return Advice(*steps)


def _may_advise_override(refusing: Finding) -> bool:
    # `no-lock` can be overridden, but that is never advised, because a run may be in progress.
    return refusing.overridable and refusing.rule != "no-lock"


def _with_overrides(command: Command, refusing: list[Finding]) -> Command:
    if not refusing:
        return command
    advised = command.options.get("override")  # a node's hint may name a rule that only a run can check
    rules = [*(advised if isinstance(advised, list) else ()), *(one.rule for one in refusing)]
    return command.by_hand().with_options(override=[*dict.fromkeys(rules)])


def _refusing(
    observed: Observation, command: Command, run: RunSummary | None, *, follows_manual_step: bool
) -> list[Finding]:
    """Return the rules that would refuse a command.

    Args:
        follows_manual_step: A person acts on the command's node first, so what the node reports now is ignored.
    """
    row = COMMANDS.get(command.path)
    if row is None or isinstance(command, EngineCommand):  # not a command of raftctl
        return []
    if command.takes_over_run:
        return []  # it finishes a run, and the rules that the run itself broke do not refuse it
    if not observed.membership.configs:
        return []  # without a known membership, no rule can be checked
    if Needs.LOCK in row.needs and run is not None and run.running:
        return [finding("no-lock", False, run.text, "no other runbook is running")]
    findings: list[Finding] = []
    if Needs.LEADER in row.needs:
        findings.append(has_leader(observed))
    if Needs.SETTLED in row.needs and not observed.is_etcd:
        findings.append(config_settled(observed, None))
    if Needs.QUORUM in row.needs and not observed.is_etcd and not follows_manual_step:
        findings.append(voters_have_quorum(observed, observed.membership.voters))
    if Needs.DEFRAGMENT in row.needs:
        findings += defragment_rules(observed)
    if Needs.REJOIN in row.needs:
        findings += _rules_of_rejoin(observed, command, follows_manual_step=follows_manual_step)
    return [one for one in findings if one.verdict.refuses and one.rule not in _OF_THE_NODE]


def _rules_of_rejoin(observed: Observation, command: Command, *, follows_manual_step: bool) -> list[Finding]:
    """Return the rules of the procedure that the command would choose for its node.

    A member of etcd is removed and added again (`rebuild_rules`). A node of raft_engine is wiped but keeps its vote
    (`rejoin_rules`), or else returns blank, with a new incarnation (`blank_rules`).
    """
    node = next(iter(command.arguments), None)
    if not isinstance(node, int):  # the reader has to fill it in
        return []
    # What a follower reports now says nothing about its state after a person has worked on it.
    after_preparation = observed.without(node) if follows_manual_step and not observed.leads(node) else observed
    if observed.is_etcd:
        return rebuild_rules(after_preparation, node, digests={}, lock_holder=None)
    status = observed.status(node)
    keeps_vote = status is not None and not status.directory_gone and not has_lost_vote(observed, node)
    if keeps_vote and not command.options.get("blank"):
        return rejoin_rules(after_preparation, node, lock_holder=None)
    return blank_rules(after_preparation, node, lock_holder=None, starts=False)
