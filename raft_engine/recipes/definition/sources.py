"""Keeps the source text of the application's modules as they were loaded, and finds what the names in it mean.

A deploy may replace the files while the old code runs, so the texts are read when a replicated class is defined. They are
parsed only when a node starts. Nothing here looks at a value, so all processes with the same files agree.

A *binding* is a node that gives a name its value or may change that value: a definition, a parameter, the alias of an import,
or the name in a statement such as `FEE = 1`, `RATES["a"] = 2` or `RATES.update(more)`. Parsing adds attributes to the nodes:

- `parent`, `source` and `scope`, which is the module, class, function or comprehension in which the node is evaluated.
- `bindings`, on a scope: the bindings of each of its names. Under the key `f()` are the module's own calls of `f`.
- `is_doubtful`, on a binding whose statement may never run, or may only read the value.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import importlib.util
import os
import re
import sys
import warnings
from collections.abc import Iterator
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path
from typing import Any, Final

Node = Any
"""A node of a syntax tree, with the attributes that parsing adds."""
FUNCTIONS: Final[tuple[type, ...]] = (ast.FunctionDef, ast.AsyncFunctionDef)
_COMPREHENSIONS: Final[tuple[type, ...]] = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_CHANGING_METHODS: Final = ("add", "append", "extend", "insert", "register", "setdefault", "update")
LIBRARIES: Final = (f"{Path(ast.__file__).parent}{os.sep}", f"{Path(__file__).parents[2]}{os.sep}")
"""The directories of the standard library and of this library."""
_INSTALLED: Final = re.compile(r"(?:site|dist)-packages[/\\](\w+)")
_latest: Final[dict[object, tuple[object, Source]]] = {}
"""The source of each module by its file and name, with an object that is replaced when the file is imported again."""


class Source:
    """The text of a module. It is empty if the file cannot be read."""

    def __init__(self, file: str, package: str, loader: object) -> None:
        self.file, self.package, self.text = file, package, b""
        with contextlib.suppress(OSError):  # the module's own loader can read from an archive
            self.text = getattr(loader, "get_data", SourceFileLoader("", file).get_data)(file)

    @functools.cached_property
    def tree(self) -> Node:
        """The module's node. Its attribute `classes` lists all classes in it."""
        nodes: list[Node] = [ast.Module([], [])]
        with contextlib.suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
            nodes = [ast.parse(self.text)]
        nodes[0].parent, nodes[0].scope, nodes[0].source, nodes[0].bindings = None, None, self, {}
        for node in nodes:  # the list grows during the loop
            for child in _children(node):
                is_body = hasattr(node, "bindings") and (
                    isinstance(child, ast.stmt) or child is getattr(node, "body", child)
                )
                child.parent, child.scope, child.source = node, node if is_body else node.scope, self
                if isinstance(child, (*FUNCTIONS, ast.Lambda, ast.ClassDef, *_COMPREHENSIONS)):
                    vars(child)["bindings"] = {}
                nodes.append(child)
            _bind_definition(node)
        for name in (node for node in nodes if isinstance(node, ast.Name)):
            _bind_change(name)
        nodes[0].classes = [node for node in nodes if isinstance(node, ast.ClassDef)]
        return nodes[0]


def source_of(file: str, namespace: dict[str, Any]) -> Source:
    """Return the source of a loaded module, as it was when this function first saw that module."""
    spec = namespace.get("__spec__")
    key, load = (file, namespace.get("__name__")), spec or namespace
    if key not in _latest or _latest[key][0] is not load:
        _latest[key] = load, Source(file, getattr(spec, "parent", ""), getattr(spec, "loader", None))
    return _latest[key][1]


def loaded_sources(home: str) -> dict[str, Source]:
    """Return the sources of the loaded modules by name. Of the installed packages, only the one with the file `home` is read."""
    own_package = _library_of(home)
    return {
        name: source_of(file, namespace)
        for name, module in sys.modules.copy().items()
        if issubclass(type(module), type(sys))
        # `vars` would make a lazy module load itself.
        and isinstance(file := (namespace := object.__getattribute__(module, "__dict__")).get("__file__"), str)
        and file.endswith(".py")
        and _library_of(file) in (None, own_package)
    }


@functools.cache
def _library_of(file: str) -> str | None:
    """Return the installed package or the one of `LIBRARIES` to which a file belongs, or None."""
    installed = _INSTALLED.search(file)
    return installed[1] if installed else next(filter(file.startswith, LIBRARIES), None)


def _children(node: Node) -> list[Node]:
    """Return the children of a node, without operators and contexts, whose objects all trees share."""
    return [child for child in ast.iter_child_nodes(node) if child._fields or isinstance(child, ast.stmt)]


def _bind_definition(node: Node) -> None:
    """Add a node to the bindings of its scope, if it defines a name there."""
    kind = type(node)
    if kind in (*FUNCTIONS, ast.ClassDef, ast.arg, ast.alias) or (kind is ast.Name and type(node.ctx) is ast.Store):
        name = next(filter(None, map(vars(node).get, ("id", "arg", "asname", "name")))).partition(".")[0]
        scope = node.parent.parent if kind is ast.arg else node.scope
        body = scope.body if type(scope) in FUNCTIONS else ()
        if not any(isinstance(one, ast.Global | ast.Nonlocal) and name in one.names for one in body):
            scope.bindings.setdefault(name, []).append(node)


def _bind_change(name: Node) -> None:
    """Add a name to the bindings if its statement may change the object, or if the module calls it."""
    scope, whole = scope_of(name), name
    while type(whole.parent) in (ast.Attribute, ast.Subscript, ast.Call) and whole is _children(whole.parent)[0]:
        whole = whole.parent
    is_decorator = whole in getattr(whole.parent, "decorator_list", ())
    is_in_module = name.scope.scope is None
    if is_in_module and (is_decorator or type(whole) is ast.Call):
        scope.bindings.setdefault(f"{name.id}()", []).extend([whole.parent] if is_decorator else _children(whole)[1:])
    known = scope.bindings.get(name.id, [None])
    attribute = getattr(name.parent, "attr", "")
    is_changed = type(getattr(whole, "ctx", None)) in (ast.Store, ast.Del) or attribute in _CHANGING_METHODS
    is_set_up = is_in_module and type(known[0]) is ast.Name and type(statement_of(name)) is ast.Expr  # as in `fill(RATES)`
    if (is_changed or is_set_up) and name not in known:
        name.is_doubtful = not is_changed or scope is not name.scope
        owner, key = (known[0], attribute) if type(known[0]) is ast.ClassDef and attribute else (scope, name.id)
        vars(owner)["bindings"].setdefault(key, []).append(name)


def ancestors(node: Node) -> Iterator[Node]:
    """Yield a node and all nodes around it, up to the module."""
    while node is not None:
        yield node
        node = node.parent


def statement_of(node: Node) -> Node:
    return next(one for one in ancestors(node) if isinstance(one, ast.stmt))


def scope_of(name: Node) -> Node:
    """Return the scope in which Python finds a name. That is the module if no scope has it."""
    scope = name.scope
    while scope.scope and (name.id not in scope.bindings or (type(scope) is ast.ClassDef and scope is not name.scope)):
        scope = scope.scope
    return scope


@functools.cache
def _records_in(directory: Path) -> dict[str, bytes]:
    """Return the list of files of each distribution that is installed in a directory."""
    return {record.parent.name: b"\n" + record.read_bytes() for record in directory.glob("*.dist-info/RECORD")}


@functools.cache
def distribution_of(file: str) -> str | None:
    """Return the installed distribution or the library that has a file, or None if there is none."""
    lines = {directory: f"\n{Path(file).relative_to(directory).as_posix()}," for directory in Path(file).parents}
    with contextlib.suppress(OSError, StopIteration):  # the packages of an operating system may have no record
        return next(
            name for at, line in lines.items() for name, files in _records_in(at).items() if os.fsencode(line) in files
        )
    return _library_of(file)


class Modules:
    """The application's own modules: all but the standard library, this library and other installed distributions.

    Attributes:
        read_later: The names of the modules that were not among `loaded`, by their source.
    """

    def __init__(self, loaded: dict[str, Source], homes: list[Source], own_distributions: set[str | None]) -> None:
        self._loaded, self._distributions = loaded, {None, *own_distributions}
        self._homes = {os.path.realpath(home.file): home for home in homes}  # a script's helper may import it by its name
        self.read_later: dict[Source, str] = {}
        self.named = functools.cache(self._named)

    def _named(self, name: str) -> Node:
        """Return the node of one of the application's modules. For anything else, return the name."""
        source = self._loaded.get(name)
        if not source and (spec := _spec_of(name)) and str(spec.origin).endswith(".py"):
            source = Source(spec.origin, name if spec.submodule_search_locations else name.rpartition(".")[0], spec.loader)
            self.read_later[source] = name
        is_own = source and distribution_of(source.file) in self._distributions
        return self._homes.get(os.path.realpath(source.file), source).tree if source and is_own else name

    def meanings(self, node: Node, seen: set[Node] | None = None) -> list[Node]:
        """Return the bindings, modules and dotted names of other code that a name such as `a` or `a.b.c` leads to."""
        seen = set() if seen is None else seen
        if isinstance(node, ast.Attribute):
            return [one for owner in self.meanings(node.value, seen) for one in self._attribute(owner, node.attr, seen)]
        return self.bound(scope_of(node), node.id, seen) if isinstance(node, ast.Name) else []

    def _attribute(self, owner: Node, name: str, seen: set[Node]) -> list[Node]:
        if isinstance(owner, str):  # a package without `__init__.py` may contain modules of the application
            return [self.named(f"{owner}.{name}")]
        is_package = type(owner) is ast.Module and vars(owner)["source"].file.endswith("__init__.py")
        submodule = self.named(f"{owner.source.package}.{name}") if is_package else ""
        found = self.bound(owner, name, seen) if type(owner) in (ast.Module, ast.ClassDef) else []
        return found if isinstance(submodule, str) else [*found, submodule]

    def bound(self, scope: Node, name: str, seen: set[Node]) -> list[Node]:
        """Return the bindings of a name in a scope, and what they lead to if they are imports or aliases."""
        found: list[Node] = []
        for binding in sorted(scope.bindings.get(name) or scope.bindings.get("*", ()), key=lambda one: one.lineno):
            if (binding, name) not in seen:
                seen.add((binding, name))
                found += [binding, *self._origins(binding, name, seen)]
        return found

    def everything_in(self, module: Node) -> list[Node]:
        """Return what `bound` gives for each name of a module."""
        return [one for name in module.bindings if "(" not in name for one in self.bound(module, name, set())]

    def _origins(self, binding: Node, name: str, seen: set[Node]) -> list[Node]:
        statement = binding.parent
        if isinstance(statement, ast.ImportFrom):
            package = binding.source.package.rsplit(".", statement.level - 1)[0] if statement.level else ""
            module = self.named(f"{package}.{statement.module or ''}".strip("."))
            return self._attribute(module, name if binding.name == "*" else binding.name, seen)
        if isinstance(statement, ast.Import):
            return [self.named(binding.name if binding.asname else name)]
        return self.meanings(statement.value, seen) if isinstance(statement, ast.Assign | ast.AnnAssign) else []


def _spec_of(name: str) -> Any:
    """Find a module without importing it or its packages."""
    package, _, last = name.rpartition(".")
    with contextlib.suppress(ImportError, ValueError, AttributeError, TypeError):  # the package is missing, or is none
        return (
            PathFinder.find_spec(last, [*_spec_of(package).submodule_search_locations])
            if package
            else importlib.util.find_spec(name)
        )
    return None
