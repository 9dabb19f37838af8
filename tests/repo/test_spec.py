"""Do the models of spec/ and the table of what is known of them fit together? TLC itself is run by
`make spec`.
"""

from __future__ import annotations

import re
import shutil
import tomllib
from pathlib import Path

import pytest

from scripts import tlc

SPEC = Path(__file__).resolve().parents[2] / "spec"
FAMILIES = tomllib.loads((SPEC / "models.toml").read_text("utf-8"))["family"]


@pytest.mark.parametrize("name", FAMILIES)
def test_a_family_names_a_module_and_constants_that_are_there(name: str):
    family = FAMILIES[name]
    text = (SPEC / f"{family['module']}.tla").read_text("utf-8")
    assert re.search(rf"MODULE {family['module']}\b", text)
    declared = set(
        re.findall(r"\w+", " ".join(re.findall(r"CONSTANTS?([^\n]*(?:\n[ \t]+\w[^\n]*)*)", tlc.source_of(family["module"]))))
    )
    assert set(family["bounds"]) <= declared


def test_every_guard_of_the_core_has_a_row():
    text = (SPEC / "Core.tla").read_text("utf-8") + (SPEC / "CoreModel.tla").read_text("utf-8")
    guards = set(re.findall(r'Is\("([^"]+)"\)', text))
    rows = [row for family in FAMILIES.values() if family["module"] == "CoreModel" for row in family["rows"]]
    taken_out = {row["bounds"]["Without"].strip('"') for row in rows}
    assert guards == taken_out - {"nothing"}


ON_CORE, ON_REPLICAS = "kept-members/barrier", "in-place-3/none"


@pytest.fixture
def checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Run the script on two rows of a copy of spec/, without TLC; return those that it checked."""
    shutil.copytree(SPEC, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns(tlc.RECORD.name))
    (tmp_path / "tlc.jar").touch()
    monkeypatch.setenv("TLA2TOOLS", str(tmp_path / "tlc.jar"))
    monkeypatch.setattr(tlc, "SPEC", tmp_path)
    monkeypatch.setattr(tlc, "RECORD", tmp_path / tlc.RECORD.name)
    monkeypatch.setattr(tlc, "java_command", list)

    def run(*options: str, failing: str = "") -> set[str]:
        titles = set()

        def check(row: tlc.Row, limit_s: float) -> tlc.Finding:
            titles.add(row.title)
            return tlc.Finding("failed" if row.title == failing else row.expect, 1, 0.0, "")

        monkeypatch.setattr(tlc, "check", check)
        assert bool(failing) == tlc.main([*options, ON_CORE, ON_REPLICAS])
        return titles

    assert {ON_CORE, ON_REPLICAS} == run("--changed")
    return run


def test_rows_that_passed_are_left_out_and_reported(checked, capsys: pytest.CaptureFixture[str]):
    assert set() == checked("--changed")
    assert "not run: 2 of 2 rows" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("file", "old", "new", "row"),
    [
        ("Core.tla", "Naturals", "Integers", ON_CORE),
        ("Replicas.tla", "Naturals", "Integers", ON_REPLICAS),
        ("models.toml", 'MaxTerm = "2"', 'MaxTerm = "3"', ON_REPLICAS),
        ("models.toml", 'expect = "violated"', 'expect = "clean"', ON_REPLICAS),
    ],
)
def test_an_edit_has_the_rows_checked_that_depend_on_it(checked, tmp_path: Path, file: str, old: str, new: str, row: str):
    (tmp_path / file).write_text((SPEC / file).read_text("utf-8").replace(old, new, 1), "utf-8")
    assert {row} == checked("--changed")


def test_another_tlc_checks_every_row(checked, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "newer.jar").write_bytes(b"newer")
    monkeypatch.setenv("TLA2TOOLS", str(tmp_path / "newer.jar"))
    assert {ON_CORE, ON_REPLICAS} == checked("--changed")


def test_a_row_that_failed_is_checked_again(checked):
    checked(failing=ON_CORE)
    assert {ON_CORE} == checked("--changed")
