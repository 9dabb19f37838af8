"""Writes docs/alarms.md and docs/rules.md.

The names come from the source, and their explanations from `alarms.toml` and `rules.toml` in this
directory. tests/repo/test_references.py fails if the two disagree.
"""

from __future__ import annotations

import ast
import textwrap
import tomllib
from collections import defaultdict
from pathlib import Path
from typing import Any, Final

from raftctl.checks import (
    doctor_cluster_rules,
    doctor_machine_rules,
    doctor_node_rules,
    doctor_settings_rules,
    doctor_space_rules,
    doctor_speed_rules,
    doctor_tls_rules,
)
from raftctl.checks.doctor import title_of
from raftctl.checks.etcd import doctor as etcd_doctor
from scripts.generated_blocks import filled, table
from scripts.source_names import calls, names_of

ALARMS: Final = Path("docs/alarms.md")
RULES: Final = Path("docs/rules.md")
SOMETIMES: Final = "in some cases"
_OWN_DOCTORS: Final = (
    doctor_cluster_rules,
    doctor_tls_rules,
    doctor_settings_rules,
    doctor_node_rules,
    doctor_space_rules,
    doctor_speed_rules,
    doctor_machine_rules,
)
_CONSTRUCTORS: Final = ("finding", "unknown", "warning", "Finding")


def texts(name: str) -> dict[str, Any]:
    """Return the content of `alarms.toml` or `rules.toml`."""
    return tomllib.loads(Path(__file__).with_name(f"{name}.toml").read_text("utf-8"))


def alarm_codes() -> set[str]:
    """Return the code of every alarm that a node can raise."""
    return {code for call in calls("raft_engine", {"Alarm"}) for code in names_of(call, "code")}


def plan_rules() -> dict[str, str]:
    """Return every rule of a plan, and whether `--override` passes it."""
    answers: dict[str, set[str]] = defaultdict(set)
    for call in calls("raftctl", _CONSTRUCTORS):
        if call.function is not None and call.function.name in _CONSTRUCTORS:
            continue
        verdict, overridable = (
            ast.unparse(call.argument(position, name) or ast.Constant(value=False))
            for position, name in ((1, "verdict"), (None, "overridable"))
        )
        for rule in names_of(call, "rule"):
            can_refuse = ast.unparse(call.node.func) != "warning" and verdict not in {"True", "Verdict.WARN", "Verdict.STEP"}
            answers[rule] |= {{"True": "yes", "False": "no"}.get(overridable, SOMETIMES)} if can_refuse else set()
    return {rule: SOMETIMES if len(each) > 1 else next(iter(each), "it never refuses") for rule, each in answers.items()}


def doctor_rules() -> dict[str, str]:
    """Return every rule of `doctor`, and the engines on which it is checked."""
    own = [name for module in _OWN_DOCTORS for name in module.RULES]
    return {
        name: "etcd" if name not in own else "both" if name in etcd_doctor.RULES else "raft_engine"
        for name in [*own, *etcd_doctor.RULES]
    }


def pages() -> dict[Path, str]:
    """Return the text of both pages."""
    return {ALARMS: filled(ALARMS, {"alarms": _alarms()}), RULES: filled(RULES, {"plans": _plans(), "doctor": _doctor()})}


def _alarms() -> str:
    blocks = []
    for section, alarms in texts("alarms").items():
        blocks.append(f"## {section}")
        for code, alarm in alarms.items():
            paragraphs = (f"**Cause:** {alarm['cause']}", f"**Fix:** {alarm['fix']}")
            blocks += [f"### {code}", *("\n".join(_wrapped(each)) for each in paragraphs)]
    return "\n\n".join(blocks)


def _wrapped(text: str) -> list[str]:
    return textwrap.wrap(text, 110, break_long_words=False, break_on_hyphens=False)


def _plans() -> str:
    written, answers, blocks = texts("rules"), plan_rules(), []
    answers |= written["override"]
    for section, rules in written["plans"].items():
        items = [
            f'- <a id="{rule}"></a>`{rule}`: {text}{_override(answers.get(rule, "no"))}' for rule, text in rules.items()
        ]
        blocks += [f"### {section}", "\n".join(items)]
    return "\n\n".join(blocks)


def _override(answer: str) -> str:
    """Return the remark after a rule. Most rules cannot be overridden, and have none."""
    return {"no": "", "it never refuses": " **It never refuses.**"}.get(answer, f" **Override:** {answer}.")


def _doctor() -> str:
    written, blocks = texts("rules")["doctor"], []
    for engine, title in (("both", "On both engines"), ("raft_engine", "On raft_engine"), ("etcd", "On etcd")):
        rows = [
            (f"`{rule}`" + (f" (`{title_of(rule)}`)" if title_of(rule) != rule else ""), written[rule])
            for rule, its in doctor_rules().items()
            if its == engine and rule in written
        ]
        blocks += [f"### {title}", table(("rule", "reports that"), rows)]
    return "\n\n".join(blocks)
