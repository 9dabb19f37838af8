"""Rules of `raftctl doctor` about what the removal of a member, or the reinstallation of its machine, leaves behind."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from raftctl.advice import NODE, Advice, Command
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.credentials.renewal import in_folder


def still_serving(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the removed nodes that run as services. This is a part of the rule `strangers`."""
    for node, url in facts.leftovers.nodes.items():
        evidence = f"was removed, but still answers at {url} with its old tokens"
        yield Diagnosis(Severity.WARN, evidence, _apply(facts), node=node)


def _timers(facts: DoctorInput) -> Iterator[Diagnosis]:
    """Report the timers that no member runs. The fix installs each on its earlier node, or on another member that is up."""
    lost = facts.leftovers.timers
    members = facts.now.membership.members
    up = [node for node in members if facts.now.is_up(node)]
    first_up = next(iter(up), NODE)
    fix = _apply(facts).with_options(**{f"{one.name}_on": one.node if one.node in up else first_up for one in lost})
    for timer in lost:
        if timer.node is None:
            yield Diagnosis(Severity.INFO, f"the timer for {timer.name} may have been on a removed node", _apply(facts))
            continue
        evidence = f"the cluster lost its timer for {timer.name} with node {timer.node}"
        if timer.node in members:
            evidence = f"scheduled {timer.name} have ended, because the machine of node {timer.node} has lost their timer"
        if _directory_may_be_old(facts):
            doubt = "unless a colleague has moved it"
            yield Diagnosis(Severity.WARN, f"{evidence}, {doubt}", Advice("with the latest copy of the directory", fix))
            continue
        if timer.has_token:
            evidence += ", and the timer's token is still valid"
        do_without = _apply(facts).with_options(**{f"{timer.name}_on": "none"})
        yield Diagnosis(Severity.WARN, evidence, Advice(fix, "or, to do without that timer", do_without))


def _directory_may_be_old(facts: DoctorInput) -> bool:
    """Return whether every node that could be checked uses other tokens than this copy of the certificate directory."""
    return bool(facts.uses_admins_tokens) and not any(facts.uses_admins_tokens.values())


def _apply(facts: DoctorInput) -> Command:
    return in_folder(Command("cluster apply"), facts.leftovers.folder)


RULES: Final[Mapping[str, Rule]] = {"lost-timers": _timers}
