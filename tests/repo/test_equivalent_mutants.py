"""The lists of the mutation campaign follow the source. The campaign itself would notice only days after a change."""

from __future__ import annotations

import ast

import tomli

from tests.campaigns.mutation_parts import PARTS
from tests.repo.tree import ROOT, tracked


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


def test_each_part_names_files_that_exist():
    named = [name for part in PARTS.values() for name in (*part.sources, *part.tests)]
    assert [name for name in named if not (ROOT / name).is_file()] == []
