"""The result of a rule that was checked before an action: its id, what was measured, and what is
required.

A refusal prints the numbers. Rules are overridden by name; no option overrides all rules.
Source: docs/rules.md.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from raftctl.advice import NO_ADVICE, Advice, Hint
from raftctl.errors import CtlError, usage

TRANSIENT_RULES: Final = frozenset({"one-leader", "config-settled", "others-healthy", "all-healthy"})
"""Rules that a healthy cluster violates for a moment, during an election or while a disk stalls."""


class Verdict(enum.StrEnum):
    """The result of a rule.

    `step` means that the rule is not met yet, and that the first step of the runbook takes care of it.
    `unknown` means that the rule could not be checked: the action is refused as with `fail`, but no
    fault is reported.
    """

    OK = "ok"
    WARN = "warn"
    STEP = "step"
    FAIL = "fail"
    UNKNOWN = "unknown"
    OVERRIDDEN = "overridden"

    @property
    def refuses(self) -> bool:
        """Whether the action must not be carried out."""
        return self in {Verdict.FAIL, Verdict.UNKNOWN}


class Finding(msgspec.Struct, frozen=True):
    """The result of one rule. `measured` says what was found, and `threshold` says what the rule requires."""

    rule: str
    verdict: Verdict
    measured: str
    threshold: str
    hint: Advice = NO_ADVICE
    overridable: bool = False

    def __str__(self) -> str:
        if self.verdict == Verdict.WARN:
            label = "recommended"
        elif self.verdict == Verdict.OVERRIDDEN:
            label = "overridden; required"
        else:
            label = "required"
        return f"{self.rule}: {self.measured} ({label}: {self.threshold})"

    def as_warning(self) -> Finding:
        """Return the finding with a warning in place of a refusal. Any other verdict stays."""
        return msgspec.structs.replace(self, verdict=Verdict.WARN) if self.verdict.refuses else self


class LockFinding(Finding, frozen=True):
    """A finding of `no-lock` whose cause is the unexpired lock of another run, so that waiting may help."""


class LockHolder(msgspec.Struct, frozen=True):
    """The run that holds the lock of the cluster, and what to do about it."""

    text: str
    hint: Hint


def finding(rule: str, holds: bool, measured: str, threshold: str, *, hint: Hint = "", overridable: bool = False) -> Finding:
    verdict = Verdict.OK if holds else Verdict.FAIL
    return Finding(rule, verdict, measured, threshold, Advice(hint), overridable)


def held_lock(found: Finding) -> LockFinding:
    """Return a finding of `no-lock`, marked as caused by the unexpired lock of another run."""
    return LockFinding(*msgspec.structs.astuple(found))


def unknown(rule: str, why: str, threshold: str, *, hint: Hint = "", overridable: bool = False) -> Finding:
    """Return the result of a rule that could not be checked."""
    return Finding(rule, Verdict.UNKNOWN, why, threshold, Advice(hint), overridable)


def warning(rule: str, measured: str, threshold: str, *, overridable: bool = False) -> Finding:
    """Return a finding that warns the operator, but refuses nothing."""
    return Finding(rule, Verdict.WARN, measured, threshold, overridable=overridable)


def with_overrides(findings: Sequence[Finding], overrides: Sequence[str]) -> list[Finding]:
    """Return the findings with the named rules overridden.

    Raises:
        CtlError: `usage` if the action has no such rule, or if the rule cannot be overridden.
    """
    by_rule = {item.rule: item for item in findings}
    for rule in overrides:
        if rule not in by_rule:
            raise usage(f"--override {rule}: this action has no such rule", f"its rules are: {', '.join(by_rule) or 'none'}")
        if not by_rule[rule].overridable:
            overridable = ", ".join(item.rule for item in findings if item.overridable) or "none"
            raise usage(f"--override {rule}: this rule cannot be overridden", f"rules that can be overridden: {overridable}")
    overridden = partial(msgspec.structs.replace, verdict=Verdict.OVERRIDDEN)
    return [overridden(item) if item.verdict.refuses and item.rule in overrides else item for item in findings]


def apply_relevant_overrides(findings: Sequence[Finding], overrides: Sequence[str]) -> list[Finding]:
    """Apply `--override` to a part of a command's rules. The option may name rules of the other parts."""
    return with_overrides(findings, [item.rule for item in findings if item.rule in overrides])


def refusal(findings: Sequence[Finding], what: str) -> CtlError | None:
    """Return the error that refuses `what`, an imperative phrase. Return None if every check passed.

    The error is `locked` if another run holds the lock, and otherwise `refused`. Other failed rules do not change
    that, because the steps of the other run may be their cause.
    """
    failed = [item for item in findings if item.verdict.refuses]
    if not failed:
        return None
    by_rule: dict[str, list[Finding]] = {}  # a rule may fail for several nodes
    for item in failed:
        by_rule.setdefault(item.rule, []).append(item)
    return CtlError(
        "locked" if any(isinstance(item, LockFinding) for item in failed) else "refused",
        f"refused to {what}",
        unchanged=True,
        reasons=[str(item) for item in failed],
        hint=_hints(failed),
        rule_ids=[*by_rule],
        measured={
            rule: {"measured": "; ".join(item.measured for item in items), "threshold": items[-1].threshold}
            for rule, items in by_rule.items()
        },
    )


def warnings_in(findings: Sequence[Finding]) -> list[Finding]:
    return [item for item in findings if item.verdict in {Verdict.WARN, Verdict.OVERRIDDEN}]


def enforce(findings: Sequence[Finding], what: str) -> None:
    """Raise the `refusal` of an action, if any finding refuses it."""
    if (error := refusal(findings, what)) is not None:
        raise error


def _hints(failed: Sequence[Finding]) -> Hint:
    """Return what to do about the failed rules."""
    not_overridable = [item for item in failed if not item.overridable]
    if not_overridable:  # only these get a hint, because an override of the others would not help
        return _joined_hints(not_overridable)
    advice = _joined_hints(failed)
    if advice.steps:
        return advice
    overrides = dict.fromkeys(f"--override {item.rule}" for item in failed)
    return f"to continue anyway, add {' '.join(overrides)}"


def _joined_hints(findings: Sequence[Finding]) -> Advice:
    """Return the steps of all hints, without repeating a step."""
    steps = [step for item in findings for step in Advice(item.hint).steps]
    return Advice(*dict.fromkeys(steps))
