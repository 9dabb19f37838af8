"""Every alarm and rule of the source is explained on its page, and the pages explain nothing that is gone."""

import ast
import re

import pytest

from scripts.generate_alarms_and_rules import SOMETIMES, alarm_codes, doctor_rules, plan_rules, texts
from scripts.source_names import ROOT, Call, names_of


def page(name):
    return (ROOT / "docs" / name).read_text("utf-8")


def test_every_alarm_is_on_its_page():
    shown = re.findall(r"^### (\w+)$", page("alarms.md"), re.MULTILINE)
    assert set(shown) == alarm_codes(), "edit scripts/alarms.toml, then run make fix"


def test_every_rule_of_a_plan_is_on_its_page():
    shown = re.findall(r'<a id="([\w-]+)">', page("rules.md"))
    assert set(shown) == set(plan_rules()), "edit scripts/rules.toml, then run make fix"


def test_every_rule_of_doctor_is_on_its_page():
    shown = re.findall(r"^\| `([\w-]+)`", page("rules.md").partition("## Rules of doctor")[2], re.MULTILINE)
    assert set(shown) == set(doctor_rules()) == set(texts("rules")["doctor"]), "edit scripts/rules.toml, then run make fix"


def test_the_page_says_when_override_passes_a_rule():
    rules = plan_rules()
    assert (rules["not-all-keys"], rules["identity"], rules["target-reachable"]) == ("yes", "no", SOMETIMES)
    assert {rule for rule, answer in rules.items() if answer == SOMETIMES} <= set(texts("rules")["override"])


def test_a_computed_name_is_not_overlooked():
    module = ast.parse('Alarm(f"disk_{kind}", detail)')
    with pytest.raises(ValueError, match="literal or a constant"):
        names_of(Call(module.body[0].value, None, module, "raft_engine"), "code")


def test_the_reference_of_commands_has_no_notation_of_the_parser():
    assert re.findall(r"<[a-z][\w\[\] |]*>|x[<>]=|<=x", page("cli.md")) == []
