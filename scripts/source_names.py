"""Finds the alarms and rules that the source can report, by reading it.

Each alarm and rule is created where its cause is detected, so neither package has a list of them.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]


@dataclass(frozen=True)
class Call:
    """A call of a plain name, with the function and the module around it."""

    node: ast.Call
    function: ast.FunctionDef | ast.AsyncFunctionDef | None
    module: ast.Module
    package: str

    def argument(self, position: int | None, name: str) -> ast.expr | None:
        """Return an argument that may be passed by position or by name."""
        if position is not None and position < len(self.node.args):
            return self.node.args[position]
        return next((keyword.value for keyword in self.node.keywords if keyword.arg == name), None)

    def strings(self, value: ast.expr | None) -> set[str]:
        """Return the strings that an argument can be. Names are followed to their assignments, and parameters to the callers."""
        match value:
            case ast.Constant(value=str(text)):
                return {text}
            case ast.IfExp():
                return self.strings(value.body) | self.strings(value.orelse)
            case ast.Name(id=name):
                return self._of_parameter(name) | {text for each in self._assigned(name) for text in self.strings(each)}
        return set()

    def _of_parameter(self, name: str) -> set[str]:
        names = [each.arg for each in self.function.args.args] if self.function else []
        if self.function is None or name not in names:
            return set()
        callers = calls(self.package, {self.function.name})
        return {text for call in callers for text in call.strings(call.argument(names.index(name), name))}

    def _assigned(self, name: str) -> Iterator[ast.expr]:
        for node in [*self.module.body, *(ast.walk(self.function) if self.function else ())]:
            if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
                target = node.targets[0] if isinstance(node, ast.Assign) else node.target
                names = [ast.unparse(each) for each in getattr(target, "elts", [target])]
                if names == [name]:
                    yield node.value
                elif name in names:
                    tuples = self._assigned(node.value.id) if isinstance(node.value, ast.Name) else [node.value]
                    yield from (each.elts[names.index(name)] for each in tuples if isinstance(each, ast.Tuple))


@cache
def _calls(package: str) -> list[Call]:
    found = []
    for path in sorted((ROOT / package).rglob("*.py")):
        module = ast.parse(path.read_text("utf-8"))
        waiting: list[tuple[ast.AST, ast.FunctionDef | ast.AsyncFunctionDef | None]] = [(module, None)]
        while waiting:
            node, function = waiting.pop()
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
                found.append(Call(node, function, module, package))
            function = node if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
            waiting += [(child, function) for child in ast.iter_child_nodes(node)]
    return found


def calls(package: str, names: Collection[str]) -> list[Call]:
    """Return the calls of these functions or classes in a package."""
    return [call for call in _calls(package) if call.node.func.id in names]


def names_of(call: Call, parameter: str) -> set[str]:
    """Return the strings that the first argument of a call can be.

    Raises:
        ValueError: The argument is computed, so the reference would lack its values.
    """
    value = call.argument(0, parameter)
    found = call.strings(value)
    is_copied = isinstance(value, ast.Attribute) and value.attr == parameter
    if not found and not is_copied:
        raise ValueError(f"the {parameter} must be a literal or a constant in {ast.unparse(call.node)}")
    return found
