"""The mutants of one source file, and how they replace its functions in a running process."""

from __future__ import annotations

import ast
import gc
import importlib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

import libcst
from libcst.matchers import MatchIfTrue, findall
from libcst.metadata import MetadataWrapper, PositionProvider
from mutmut.mutation.mutators import mutation_operators

KINDS = {"operator", "operator.unary", "keyword", "name", "number", "if_expression", "assignment.augmented"}
"""mutmut's mutations of logic and arithmetic. The others change wording, or put None where mypy would refuse it."""
OPERATIONS = (ast.BoolOp, ast.Compare, ast.UnaryOp, ast.BinOp, ast.IfExp)
EFFECTS = (ast.Await, ast.Yield, ast.YieldFrom, ast.NamedExpr)

Step = tuple[str, int | None]
"""A field of a node of the syntax tree, and an index if the field is a list."""


@dataclass
class Mutant:
    """One change. `name` has the function and the changed text, but no line number, so it outlasts edits elsewhere."""

    name: str
    line: int
    source: Source
    text: str
    old: ast.AST
    new: ast.AST

    def install(self) -> None:
        self.source.install(ast.parse(self.text))


def _children(node: ast.AST) -> Iterator[tuple[Step, Any]]:
    for field, value in ast.iter_fields(node):
        if isinstance(value, list):
            yield from (((field, index), item) for index, item in enumerate(value))
        else:
            yield (field, None), value


def _differs(old: Any, new: Any) -> bool:
    if isinstance(old, list) and isinstance(new, list):
        return len(old) != len(new) or any(map(_differs, old, new, strict=False))
    if isinstance(old, ast.AST) and type(old) is type(new):
        return any(_differs(getattr(old, field), getattr(new, field)) for field in old._fields)
    return old != new


def _way_to_change(old: ast.AST, new: ast.AST) -> list[tuple[ast.AST, ast.AST]]:
    """Return the pairs of nodes down to the smallest expression or statement that contains the change."""
    olds, news = dict(_children(old)), dict(_children(new))
    if type(old) is type(new) and olds.keys() == news.keys():
        changed = [(olds[step], news[step]) for step in olds if _differs(olds[step], news[step])]
        if len(changed) == 1 and all(isinstance(one, ast.stmt) or getattr(one, "_fields", ()) for one in changed[0]):
            return [(old, new), *_way_to_change(*changed[0])]
    return [(old, new)]


def _place(function: ast.stmt, text: str, added_lines: int) -> tuple[ast.AST, ast.AST]:
    """Return the old and the new form of a change in `function`, with the operations that directly surround the change."""
    first = min(node.lineno for node in [function, *function.decorator_list])
    from_there = text.splitlines(keepends=True)[first - 1 : function.end_lineno + added_lines]
    indented = function.col_offset > 0
    new = ast.parse("if 1:\n" * indented + "".join(from_there)).body[0]
    way = _way_to_change(function, new.body[0] if indented else new)
    while isinstance(way[-2][0], OPERATIONS):
        way.pop()
    return way[-1]


def _short(node: ast.AST) -> str:
    return " ".join(ast.unparse(node).split())


def _functions(code: CodeType) -> Iterator[CodeType]:
    """Yield the code of the functions and methods of a module. A nested function is part of its parent's code."""
    for inner in code.co_consts:
        if isinstance(inner, CodeType) and inner.co_name.startswith("<generic parameters"):
            yield from _functions(inner)
        elif isinstance(inner, CodeType) and "<" not in inner.co_qualname:
            yield inner
            yield from _functions(inner)


class Source:
    """A source file, with those mutants of its function bodies whose names are `wanted`."""

    def __init__(self, root: Path, path: str, wanted: Callable[[str], bool]) -> None:
        self._path = root / path
        self._module_name = path.removesuffix(".py").replace("/", ".")
        self._text = self._path.read_text("utf-8")
        self._tree = ast.parse(self._text)
        self._live: dict[int, list[FunctionType]] = defaultdict(list)
        self.mutants = [mutant for mutant in self._mutants() if wanted(mutant.name)]

    def _mutants(self) -> Iterator[Mutant]:
        wrapper = MetadataWrapper(libcst.parse_module(self._text))
        lines = self._text.splitlines(keepends=True)
        functions = [node for node in ast.walk(self._tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        # The line of a stub, such as an overload, has only its default values to mutate.
        functions = [one for one in functions if one.body[0].lineno > one.lineno]
        owners = {line: one for one in reversed(functions) for line in range(one.body[0].lineno, one.end_lineno + 1)}
        annotations = {
            inner
            for node in wrapper.resolve(PositionProvider)
            if isinstance(node, libcst.Annotation)
            for inner in findall(node, MatchIfTrue(bool))
        }
        seen: Counter[str] = Counter()
        for node, span in sorted(
            wrapper.resolve(PositionProvider).items(), key=lambda pair: (pair[1].start.line, pair[1].start.column)
        ):
            line = span.start.line
            function = None if node in annotations else owners.get(line)
            operators = [make for kind, name, make in mutation_operators if name in KINDS and isinstance(node, kind)]
            for changed in (changed for make in operators for changed in make(node)) if function else ():
                start = sum(map(len, lines[: line - 1])) + span.start.column
                end = sum(map(len, lines[: span.end.line - 1])) + span.end.column
                code = wrapper.module.code_for_node(changed).strip()
                code = f"({code})" if isinstance(node, libcst.BaseExpression) else code
                text = f"{self._text[:start]}{code}{self._text[end:]}"
                old, new = _place(function, text, text.count("\n") - len(lines))
                name = f"{self._path.stem}.{function.name}: {_short(old)} => {_short(new)}"
                seen[name] += 1
                yield Mutant(name if seen[name] == 1 else f"{name} ({seen[name]})", line, self, text, old, new)

    def find_functions(self) -> None:
        """Find the function objects of the file, also those that a decorator hides."""
        importlib.import_module(self._module_name)
        originals = [*_functions(compile(self._tree, self._path, "exec"))]
        numbers = {(code.co_qualname, code.co_firstlineno): number for number, code in enumerate(originals)}
        for one in gc.get_objects():
            if type(one) is FunctionType and one.__code__.co_filename == str(self._path):
                number = numbers.get((one.__code__.co_qualname, one.__code__.co_firstlineno))
                if number is not None:
                    self._live[number].append(one)
        assert self._live, f"the tests do not use {self._path}"

    def install(self, tree: ast.Module) -> None:
        for number, code in enumerate(_functions(compile(tree, self._path, "exec"))):
            for function in self._live[number]:
                function.__code__ = code

    def install_probes(self, reached: set[str], *, is_pure: bool) -> None:
        """Make the unchanged functions add to `reached` the name of each mutant that would change a value."""

        def probe(value: Any, name: str, mutated: Callable[[], Any] | None) -> Any:
            if name not in reached:
                try:
                    is_same = mutated is not None and type(other := mutated()) is type(value) and bool(other == value)
                except Exception:
                    is_same = False
                if not is_same:
                    reached.add(name)
            return value

        changes = defaultdict(list)
        for mutant in self.mutants:
            old, new = mutant.old, mutant.new
            may_repeat = not any(isinstance(one, EFFECTS if is_pure else (*EFFECTS, ast.Call)) for one in ast.walk(old))
            changes[old].append((mutant.name, ast.unparse(new) if may_repeat and isinstance(old, ast.expr) else None))

        class Probing(ast.NodeTransformer):
            def visit(self, node: ast.AST) -> Any:
                probed: Any = self.generic_visit(node)
                if isinstance(node, ast.stmt):
                    return [*(ast.parse(f"_probe_(0, {name!r}, None)").body[0] for name, _ in changes[node]), node]
                for name, new in changes[node]:
                    call = ast.parse(f"_probe_(0, {name!r}, {new and f'lambda: ({new})'})", mode="eval").body
                    call.args[0], probed = probed, call
                return probed

        importlib.import_module(self._module_name)._probe_ = probe
        self.install(Probing().visit(self._tree))
