"""The list of equivalent mutants follows the source. The mutation campaign would notice only days after a change."""

from __future__ import annotations

import ast

import tomli

from tests.repo.tree import tracked


def functions_named(module, name):
    """Return the source of each such function, written as in the names of mutants."""
    trees = [ast.parse(path.read_text("utf-8")) for path in tracked(f"raft*/{module}.py")]
    functions = [
        node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    ]
    return [" ".join(ast.unparse(function).split()) for function in functions if function.name == name]


def test_each_equivalent_mutant_quotes_its_function():
    lists = tracked("tests/campaigns/equivalent_mutants/*.toml")
    mutants = [mutant for path in lists for mutant in tomli.loads(path.read_text("utf-8"))]
    assert mutants
    outdated = []
    for mutant in mutants:
        place, change = mutant.split(": ", 1)
        original, _mutated = change.split(" => ")
        if not any(original in source for source in functions_named(*place.split("."))):
            outdated.append(mutant)
    assert outdated == []
