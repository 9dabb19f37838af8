"""Reads the docstrings of the names that docs/api*.md lists, and checks their form."""

from __future__ import annotations

import ast
import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from tests.repo.tree import ROOT

DIRECTIVES: Final = {
    path: options
    for page in sorted(ROOT.glob("docs/api*.md"))
    for path, options in re.findall(r"^::: (\S+)\n((?: .*\n)*)", page.read_text("utf-8"), re.MULTILINE)
}
"""The options for mkdocstrings of each listed name."""
NOT_CONSTRUCTED: Final = {
    path.rpartition(".")[2] for path, options in DIRECTIVES.items() if "merge_init_into_class: false" in options
}
"""Classes whose constructor is private."""

_SECTION: Final = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:    .*\n?)+)", re.MULTILINE)
_Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass
class Item:
    """A public class, function, method, property or constant."""

    name: str
    node: ast.stmt
    docstring: str
    members: list[Item] = field(default_factory=list)
    fields: list[Item] = field(default_factory=list)

    @property
    def text(self) -> str:
        """The docstring without its sections."""
        return re.sub(r"\n{3,}", "\n\n", _SECTION.sub("", self.docstring)).strip()

    @property
    def sections(self) -> dict[str, str]:
        """The body of each section."""
        return {title: textwrap.dedent(body) for title, body in _SECTION.findall(self.docstring)}

    def entries(self, section: str) -> list[tuple[str, str]]:
        """Return the names and descriptions in a section."""
        lines = re.sub(r"\n +", " ", self.sections.get(section, "")).splitlines()
        return [(name.lstrip("*"), text) for name, _, text in (line.partition(": ") for line in lines)]

    @property
    def function(self) -> _Function | None:
        """What callers call: the function itself, or the public constructor of a class."""
        if isinstance(self.node, _Function):
            return None if "property" in map(ast.unparse, self.node.decorator_list) else self.node
        if not isinstance(self.node, ast.ClassDef) or self.name in NOT_CONSTRUCTED:
            return None
        return next((node for node in self.node.body if isinstance(node, _Function) and node.name == "__init__"), None)


# -- reading the source ----------------------------------------------------------------------------


@cache
def _source(module: str) -> list[ast.stmt]:
    base = ROOT.joinpath(*module.split("."))
    paths = [path for path in (base / "__init__.py", base.with_suffix(".py")) if path.exists()]
    return ast.parse(paths[0].read_text("utf-8")).body if paths else []


def _definitions(body: list[ast.stmt]) -> dict[str, Item]:
    """Return what a module or class defines. A constant's docstring is the string after it."""
    found = {}
    for node, following in zip(body, [*body[1:], None], strict=False):
        if isinstance(node, ast.ClassDef | _Function):
            if not any(ast.unparse(each).endswith(".setter") for each in node.decorator_list):
                found[node.name] = Item(node.name, node, ast.get_docstring(node) or "")
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
            found[name] = Item(name, node, ast.get_docstring(ast.Module([following] if following else [], [])) or "")
    return found


def _imports(module: str) -> dict[str, tuple[str, str]]:
    nodes = [node for node in _source(module) if isinstance(node, ast.ImportFrom)]
    return {alias.asname or alias.name: (node.module or "", alias.name) for node in nodes for alias in node.names}


def _find(module: str, name: str, shown: frozenset[str]) -> Item | None:
    """Return the definition of a name. A class includes the methods of bases that are not `shown`."""
    item = _definitions(_source(module)).get(name)
    if item is None:
        return _find(*_imports(module)[name], shown) if name in _imports(module) else None
    if isinstance(item.node, ast.ClassDef):
        own = [each for each in _definitions(item.node.body).values() if not each.name.startswith("_")]
        item.fields = [each for each in own if not isinstance(each.node, _Function | ast.ClassDef)]
        methods = {each.name: each for each in own if isinstance(each.node, _Function)}
        for base in (ast.unparse(base).partition("[")[0] for base in item.node.bases):
            if base not in shown and (inherited := _find(module, base, shown)):
                methods |= {each.name: each for each in inherited.members if each.name not in methods}
        item.members = list(methods.values())
    return item


def exported(module: str) -> list[str]:
    declared = _definitions(_source(module)).get("__all__")
    names = ast.literal_eval(declared.node.value) if declared else _imports(module)
    return [name for name in names if name != "__version__"]


def interface() -> Iterator[Item]:
    """Yield each listed class, function and constant. A method that is listed alone comes with its class."""
    shown = frozenset(path.rpartition(".")[2] for path in DIRECTIVES)
    for path, options in DIRECTIVES.items():
        module, _, name = path.rpartition(".")
        if module not in DIRECTIVES:
            item = _find(module, name, shown)
            assert item is not None, f"there is no {path}"
            if only := re.search(r" members: \[(.*)]", options):
                item.members = [member for member in item.members if member.name in only[1].split(", ")]
            yield item


# -- the form of docstrings ------------------------------------------------------------------------


def _parameters(function: _Function) -> list[str]:
    given = function.args
    every = [*given.posonlyargs, *given.args, given.vararg, *given.kwonlyargs, given.kwarg]
    return [each.arg for each in every if each and each.arg not in {"self", "cls"}]


def faults(item: Item) -> Iterator[str]:
    """Yield what is wrong with the docstring of `item`, by the rules in CONTRIBUTING.md."""
    if not re.match(r"[A-Z][^\n]* ", item.docstring) or not item.text.partition("\n\n")[0].endswith((".", ":")):
        yield "it must begin with a sentence that says what it is"
    if re.search(r"\b(Args|Attributes|Returns|Yields|Raises):", item.text):
        yield "a section needs a line of its own, and an indented body"
    if any(not text for section in ("Args", "Attributes", "Raises") for _, text in item.entries(section)):
        yield "every line of a section has the form `name: Description.`"
    described = {name for name, _ in item.entries("Attributes")}
    if isinstance(item.node, ast.ClassDef):
        fields = [each.name for each in item.fields if isinstance(each.node, ast.AnnAssign) and not each.docstring]
        yield from (f"Attributes lacks {name}" for name in fields if name not in described)
    if function := item.function:
        yield from _call_faults(item, function)


def _call_faults(item: Item, function: _Function) -> Iterator[str]:
    parameters, described = _parameters(function), [name for name, _ in item.entries("Args")]
    is_named_in_text = len(parameters) == 1 and not described and f"`{parameters[0]}`" in item.text
    if described != parameters and not is_named_in_text:
        yield f"Args must list {', '.join(parameters) or 'nothing'}"
    if function.args.kwarg and not function.args.vararg:
        yield f"spell out **{function.args.kwarg.arg}"
    returns = function.returns is not None and ast.unparse(function.returns) not in {"None", "object"}
    if returns and not item.text.startswith(("Return", "Yield")) and not {"Returns", "Yields"} & set(item.sections):
        yield "it needs a Returns section"
    if any(isinstance(node, ast.Raise) and node.exc for node in ast.walk(function)) and "Raises" not in item.sections:
        yield "it needs a Raises section"
