"""Checks advice against the rules that would refuse it. Every fix of `doctor` and the hint of every
refusal passes `workable`.

The row of a command in the table of commands names its rules. Rules about the node that the command
names are left out, because the advice may say what to do to that node first. So are rules that need
more than a poll. `recovery_advice` has the advice for a lost node or quorum, and `runs` takes back
advice about the steps of a run.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from raft_engine.common.run_record import RunSummary
from raftctl.advice import Advice, Command, EngineCommand, Hint, Step
from raftctl.checks.etcd.rebuild import rebuild_rules
from raftctl.checks.etcd.space import defragment_rules
from raftctl.checks.findings import Finding, finding
from raftctl.checks.member_rules import config_settled
from raftctl.checks.rejoin_rules import blank_rules, rejoin_rules
from raftctl.checks.trigger_rules import has_leader
from raftctl.cluster.observation import Observation
from raftctl.command_table import COMMANDS, Needs

NOT_YET: Final = "that is refused at present"
TO_FINISH: Final = "finish it:"
"""Before the command that takes over a run. The rules that the run itself has broken do not refuse it."""
_OF_THE_NODE: Final = frozenset({"identity", "blank-target", "space", "data-agrees"})
_RUNBOOKS: Final = re.compile(r"raftctl (rejoin-node|replace-node|rolling-restart|drain) ")
_RULES: Final[Mapping[str, Callable[[Observation, int], list[Finding]]]] = {
    r"rejoin-node (\d+) --blank": lambda observed, node: blank_rules(observed, node, None, starts=False),
    r"rejoin-node (\d+)\b(?! --blank)": lambda observed, node: rejoin_rules(observed, node, None),
    r"member (?:add|set-address|promote|demote|remove) '?(\d+)": lambda observed, _node: [
        has_leader(observed),
        config_settled(observed, None),
    ],
    r"(?:allow-next-revert --to|transfer-leader --to|drain) (\d+)": lambda observed, _node: [has_leader(observed)],
}
"""By the words after `raftctl`, with the node that they name."""
_ETCD_RULES: Final[Mapping[str, Callable[[Observation, int], list[Finding]]]] = {
    r"rejoin-node (\d+)": lambda observed, node: rebuild_rules(observed, node, {}, None),
    r"defragment(?: --node (\d+))?": lambda observed, _node: defragment_rules(observed),
    r"(?:member (?:promote|remove) (\d+)|alarm clear)": lambda observed, _node: [has_leader(observed)],
}


def workable(observed: Observation, hint: Hint, run: RunSummary | None = None) -> Advice:
    """Return the advice with the `--override` that each command needs now, or with a step that says
    what stands in its way. `run`: the one that the cluster knows of.
    """
    advice = Advice(hint)
    if not advice.commands:
        return Advice(*(_workable_text(observed, step.text, run) for step in advice.steps))
    steps: list[Step] = []
    for at, (text, command) in enumerate(advice.steps):
        is_prepared = any(earlier.command is None for earlier in steps)
        failed = _refusing(observed, command, run, is_prepared=is_prepared) if command is not None else []
        if command is None or not failed:
            steps.append(Step(text, command))
        elif blocking := [one for one in failed if not one.overridable or one.rule == "no-lock"]:  # that may be a run
            rest = Advice(*advice.steps[at + 1 :]).with_commands(Command.by_hand)
            return Advice(*steps, Step(text, command.by_hand()), f"{NOT_YET}: {blocking[0].measured}", rest)
        else:
            steps.append(Step(text, command.by_hand().with_options(override=[one.rule for one in failed])))
    return Advice(*steps)


def _refusing(observed: Observation, command: Command, run: RunSummary | None, *, is_prepared: bool) -> list[Finding]:
    """Return the rules that would refuse a command.

    Args:
        is_prepared: A person acts on the command's node first, so what the node reports now is ignored.
    """
    row = COMMANDS.get(command.path)
    if row is None or command.takes_over_run or isinstance(command, EngineCommand) or not observed.membership.configs:
        return []
    if Needs.LOCK in row.needs and run is not None and run.running:
        return [finding("no-lock", False, run.text, "no other runbook is running")]
    found = [has_leader(observed)] if Needs.LEADER in row.needs else []
    if Needs.SETTLED in row.needs and not observed.is_etcd:
        found.append(config_settled(observed, None))
    if Needs.DEFRAGMENT in row.needs:
        found += defragment_rules(observed)
    if Needs.REJOIN in row.needs and command.arguments and isinstance(node := command.arguments[0], int):
        later = observed.without(node) if is_prepared and not observed.leads(node) else observed
        if observed.is_etcd:
            found += rebuild_rules(later, node, {}, None)
        elif command.options.get("blank"):
            found += blank_rules(later, node, None, starts=False)
        else:
            found += rejoin_rules(later, node, None)
    return [one for one in found if one.verdict.refuses and one.rule not in _OF_THE_NODE]


def _workable_text(observed: Observation, advice: str, run: RunSummary | None = None) -> str:
    """Return the advice with the `--override` that its command needs now, or with what stands in
    the way of that command. `run`: the one that the cluster knows of.
    """
    if TO_FINISH in advice:
        return advice
    if run is not None and run.running and _RUNBOOKS.search(advice):
        return f"{advice}; {NOT_YET}: {run.text}"
    for words, rules in (_ETCD_RULES if observed.is_etcd else _RULES).items() if observed.membership.configs else ():
        found = re.search(f"raftctl {words}", advice)
        if found is None:
            continue
        failed = [one for one in rules(observed, int(found[1] or 0)) if one.verdict.refuses and one.rule not in _OF_THE_NODE]
        if blocking := [one for one in failed if not one.overridable or one.rule == "no-lock"]:  # that may be a run
            return f"{advice}; {NOT_YET}: {blocking[0].measured}"
        overrides = "".join(f" --override {one.rule}" for one in failed)
        return advice[: found.end()] + overrides + advice[found.end() :]
    return advice
