"""The problems of a cluster, and the command that fixes each: a list of rules.

The module does no I/O, because the caller gathers the input. `health` gives a one-word answer, whereas
`doctor` says what to do.
Source: docs/observing.md.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from raftctl.advice import Advice
from raftctl.checks import (
    doctor_cluster_rules,
    doctor_machine_rules,
    doctor_node_rules,
    doctor_settings_rules,
    doctor_space_rules,
    doctor_speed_rules,
    doctor_tls_rules,
)
from raftctl.checks.advice import workable
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.etcd import doctor as etcd_rules
from raftctl.checks.health import takes_no_writes
from raftctl.checks.member_rules import to_save_last_copy
from raftctl.checks.runs import with_run
from raftctl.cluster.releases import TO_UPGRADE, why_too_old
from raftctl.errors import ExitCode

TITLES: Mapping[str, str] = {"life": "incarnation", "strangers": "non-members", "armed": "revert-permission"}
"""The titles that people read in place of these rule ids. JSON has both."""


def title_of(rule: str) -> str:
    return TITLES.get(rule, rule)


class Report(msgspec.Struct, frozen=True):
    """The result of a diagnosis. `rules` has the names of all rules that were checked."""

    rules: Sequence[str]
    found: Sequence[Diagnosis]

    @property
    def worst(self) -> Severity | None:
        order = list(Severity)
        return max((one.severity for one in self.found), key=order.index, default=None)


def examine(facts: DoctorInput) -> Report:
    """Check every rule, and return the findings, the worst first."""
    if too_old := why_too_old(facts.now.statuses):  # the other rules would advise commands that refuse such nodes
        return Report(["versions"], [Diagnosis(Severity.BAD, too_old, TO_UPGRADE, rule="versions")])
    rules = etcd_rules.RULES if facts.now.is_etcd else _engine_rules()
    diagnoses = [
        msgspec.structs.replace(diagnosis, rule=name, fix=_fix_of(facts, diagnosis))
        for name, rule in rules.items()
        for diagnosis in rule(facts)
    ]
    diagnoses = with_run(facts, diagnoses)
    diagnoses = _without_harmful_advice(facts, diagnoses)
    order = list(Severity)
    worst_first = sorted(diagnoses, key=lambda diagnosis: -order.index(diagnosis.severity))
    return Report(list(rules), worst_first)


def _fix_of(facts: DoctorInput, diagnosis: Diagnosis) -> Advice:
    """Return the fix that works now. Whatever a rule advises for the node with the last intact data, that data comes first."""
    return workable(facts.now, to_save_last_copy(facts.now, diagnosis.node) or diagnosis.fix, facts.run)


def _without_harmful_advice(facts: DoctorInput, diagnoses: list[Diagnosis]) -> list[Diagnosis]:
    """Return the findings, without the usual advice if the cluster is superseded or only half restored."""
    if _is_superseded(facts):
        return [diagnosis for diagnosis in diagnoses if diagnosis.rule == "alarms"]
    restore_run = facts.half_restored
    if restore_run is not None and not facts.now.statuses:
        without_fix = [
            msgspec.structs.replace(diagnosis, fix="") for diagnosis in diagnoses if diagnosis.about != restore_run
        ]
        return [_half_restored(facts, restore_run), *without_fix]
    return diagnoses


def _engine_rules() -> Mapping[str, Rule]:
    return {
        **doctor_cluster_rules.RULES,
        **doctor_tls_rules.RULES,
        **doctor_settings_rules.RULES,
        **doctor_node_rules.RULES,
        **doctor_space_rules.RULES,
        **doctor_speed_rules.RULES,
        **doctor_machine_rules.RULES,
    }


def _half_restored(facts: DoctorInput, run: str) -> Diagnosis:
    """Return the only advice for a cluster in which a restore has replaced the data of only some members.

    If the members are started by hand, they form either the old or the new cluster, whichever has a majority.
    """
    evidence = f"run {run} has restored only some members, so do not start any member by hand"
    return Diagnosis(Severity.BAD, evidence, facts.unfinished_runs[run], rule="unfinished-runs", about=run)


def _is_superseded(facts: DoctorInput) -> bool:
    """Return whether only nodes of a superseded cluster answer.

    Advice about the remaining nodes would then harm the cluster that has replaced the superseded cluster.
    """
    statuses = facts.now.statuses
    return bool(statuses) and all(status.is_superseded for status in statuses)


def exit_code(facts: DoctorInput, report: Report) -> ExitCode:
    """Return the exit code of `doctor`.

    The code is `AUTH` if the caller is not authorised, `CONFIG` if grpcio cannot use the certificates, `UNREACHABLE`
    if no node answers, `NO_QUORUM` without a quorum, and `DEGRADED` for other problems. It is `DONE` if there are no
    findings, or only remarks.
    """
    if facts.now.is_hidden_by_login:  # etcd's login needs a leader
        return ExitCode.NO_QUORUM
    if not facts.now.statuses and facts.now.unusable:
        return ExitCode.CONFIG
    if not facts.now.statuses:
        codes = {node.error.code for node in facts.now.nodes if node.error is not None}
        return ExitCode.AUTH if codes & {"unauthorized", "forbidden"} else ExitCode.UNREACHABLE
    if takes_no_writes(facts.now):
        return ExitCode.NO_QUORUM
    return ExitCode.DEGRADED if report.worst in {Severity.WARN, Severity.BAD} else ExitCode.DONE
