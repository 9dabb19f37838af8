"""The form of docstrings, as CONTRIBUTING.md describes it."""

import ast
import re

import pytest

from tests.repo.public_interface import DIRECTIVES, Item, exported, faults, interface
from tests.repo.tree import ROOT


@pytest.mark.parametrize("module", ["raft_engine", "raft_engine.sync"])
def test_every_exported_name_is_in_the_reference(module):
    assert [name for name in exported(module) if f"{module}.{name}" not in DIRECTIVES] == [], "add it to docs/api*.md"


def test_every_name_of_the_client_for_keys_is_in_the_reference():
    homes = ("raftctl.keys", "raft_engine", "raft_engine.errors")
    assert [name for name in exported("raftctl.keys") if not any(f"{home}.{name}" in DIRECTIVES for home in homes)] == []


def test_public_docstrings():
    items = list(interface())
    named = [(item.name, item) for item in items]
    named += [(f"{item.name}.{member.name}", member) for item in items for member in item.members]
    assert "Raft.client_write" in dict(named)
    assert [f"{name}: {fault}" for name, item in named for fault in faults(item)] == []


@pytest.mark.parametrize("package", ["api", "core", "kv", "runtime", "storage", "transport", "types"])
def test_no_notation_in_internal_docstrings(package):
    notation = re.compile(r"\A`|\AArgs:|\b(Raises|Returns): |\S (Raises|Returns):")
    found = [
        f"{path.relative_to(ROOT)}: {node.name}"
        for path in (ROOT / "raft_engine" / package).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
        and notation.search(ast.get_docstring(node) or "")
    ]
    assert found == []


@pytest.mark.parametrize(
    ("source", "fault"),
    [
        ("def f(): pass", "it must begin with a sentence"),
        ('def f(): "`timeout_s`: for the catch-up."', "it must begin with a sentence"),
        ('def f(): "Do it. Raises: Fatal."', "a section needs a line of its own"),
        (r'def f(): "Do it.\n\nRaises:\n    Fatal"', "every line of a section"),
        (r'def f(a, b): "Do it.\n\nArgs:\n    a: One."', "Args must list a, b"),
        ('def f(**options): "Pass on `options`."', "spell out **options"),
        ('def f() -> int: "Do it."', "it needs a Returns section"),
        ('def f(): "Do it."; raise Fatal', "it needs a Raises section"),
    ],
)
def test_faulty_docstring(source, fault):
    (node,) = ast.parse(source).body
    (found,) = faults(Item("f", node, ast.get_docstring(node) or ""))
    assert found.startswith(fault)
