"""An import inside a function runs only when the function does, so a renamed module would be
noticed late.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
OURS = ("raft_engine", "raftctl", "tests", "scripts", "benchmarks")
INDENTED_IMPORT = re.compile(rf" from ({'|'.join(OURS)})\b")


def late_imports(path: Path) -> Iterator[tuple[int, str, str]]:
    """Give line, module and name of what functions import from this project."""
    text = path.read_text("utf-8")
    if not INDENTED_IMPORT.search(text):
        return
    for function in ast.walk(ast.parse(text)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for node in ast.walk(function):
                if isinstance(node, ast.ImportFrom) and node.module and node.module.partition(".")[0] in OURS:
                    yield from ((node.lineno, node.module, name.name) for name in node.names)


def exists(module: str, name: str) -> bool:
    try:
        return hasattr(importlib.import_module(module), name) or importlib.util.find_spec(f"{module}.{name}") is not None
    except ModuleNotFoundError as error:
        return (error.name or "").partition(".")[0] not in OURS  # a tool that only this part needs


@pytest.mark.parametrize("top", OURS)
def test_what_functions_import_exists(top: str):
    missing = [
        f"{path.relative_to(ROOT)}:{line}: {module}.{name}"
        for path in (ROOT / top).rglob("*.py")
        for line, module, name in late_imports(path)
        if not exists(module, name)
    ]
    assert [] == missing
