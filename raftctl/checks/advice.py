"""Checks advice against the rules that would refuse it. Every fix of `doctor` and the hint of every
refusal passes `workable`.

The rules about the node that a command names are left out, as the advice may say what to do to that
node first; so are those that need more than a poll. What to advise for a lost node or quorum is in `recovery_advice`; `runs` takes back the
advice about a run's own steps.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from raft_engine.common.run_record import RunSummary
from raftctl.advice import Advice, Hint, Step
from raftctl.checks.etcd.rebuild import rebuild_rules
from raftctl.checks.etcd.space import defragment_rules
from raftctl.checks.findings import Finding
from raftctl.checks.member_rules import config_settled
from raftctl.checks.rejoin_rules import blank_rules, rejoin_rules
from raftctl.checks.trigger_rules import has_leader
from raftctl.cluster.observation import Observation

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
    for at, (text, command) in enumerate(advice.steps):
        if command is None or command.takes_over_run:
            continue
        line = str(command)
        if (judged := _workable_text(observed, line, run)) != line:
            reason = judged.partition(f"; {NOT_YET}: ")[2]
            overridden = command.with_options(override=re.findall(r"--override (\S+)", judged))
            steps = [Step(text, command), Step(f"{NOT_YET}: {reason}")] if reason else [Step(text, overridden)]
            return Advice(*advice.steps[:at], *steps, *advice.steps[at + 1 :])
    return advice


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
