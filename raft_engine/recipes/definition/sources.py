"""Keeps the source text of the application's modules as they were loaded, and finds what the names in it mean.

A deploy may replace the files while the old code runs, so the texts are read when a replicated class is defined. They are
parsed only when a node starts. Nothing here imports a module or looks at a value, so all processes with the same files agree.

A *binding* is a node that gives a name its value or changes that value: a definition, a parameter, the alias of an import,
or the name in a statement such as `FEE = 1`, `RATES["a"] = 2` or `RATES.update(more)`. Parsing adds these attributes to the nodes:

- `parent`, `source` and `scope`, which is the module, class, function or comprehension in which the node is evaluated.
- `bindings`, on a scope: the bindings of each of its names. The key `f()` has the calls of `f` outside of functions.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import importlib.util
import sys
import warnings
from collections import defaultdict
from collections.abc import Iterator
from importlib.machinery import PathFinder, SourceFileLoader
from pathlib import Path
from typing import Any, Final

Node = Any
"""A node of a syntax tree, with the attributes that parsing adds."""
FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_CHANGING_METHODS: Final = ("add", "append", "extend", "insert", "register", "setdefault", "update")
_LIBRARIES: Final = sys.stdlib_module_names | {"raft_engine"}
_latest: Final[dict[str, tuple[object, Source]]] = {}
"""The source of each file, with an object that is replaced when the file is imported again."""


class Source:
    """The text of a module. It is empty if the file cannot be read."""

    def __init__(self, file: str, package: str | None, loader: object) -> None:
        self.file, self.package, self.text = file, package, b""
        with contextlib.suppress(OSError):  # the module's own loader can read from an archive
            self.text = getattr(loader, "get_data", SourceFileLoader("", file).get_data)(file)

    @functools.cached_property
    def tree(self) -> Node:
        """The module's node. Its attribute `classes` lists all classes in it."""
        tree: Node = ast.Module([], [])
        with contextlib.suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
            tree = ast.parse(self.text)
        tree.parent, tree.scope, tree.source, tree.bindings = None, None, self, defaultdict(list)
        nodes = [tree]
        for node in nodes:  # the list grows during the loop
            for child in _children(node):
                is_inside = isinstance(node, _COMPREHENSIONS) or (hasattr(node, "bindings") and _is_in_body(child, node))
                child.parent, child.scope, child.source = node, node if is_inside else node.scope, self
                if isinstance(child, (*FUNCTIONS, ast.Lambda, ast.ClassDef, *_COMPREHENSIONS)):
                    vars(child)["bindings"] = defaultdict(list)
                nodes.append(child)
            _bind(node)
        for node in nodes:
            if isinstance(node, ast.Name):
                _bind_change(node)
        tree.classes = [node for node in nodes if isinstance(node, ast.ClassDef)]
        return tree


def source_of(file: str, namespace: dict[str, Any]) -> Source:
    """Return the source of a loaded module, as it was when this function first saw that module."""
    load = namespace.get("__spec__") or namespace
    if file not in _latest or _latest[file][0] is not load:
        _latest[file] = load, Source(file, namespace.get("__package__"), namespace.get("__loader__"))
    return _latest[file][1]


def loaded_sources(module: str) -> dict[str, Source]:
    """Return the sources of the loaded modules by name. Of the installed packages, only that of `module` is read."""
    package = module.partition(".")[0]
    # `vars` would make a lazy module load itself.
    namespaces = {
        name: object.__getattribute__(loaded, "__dict__")
        for name, loaded in sys.modules.copy().items()
        if name.partition(".")[0] not in _LIBRARIES and issubclass(type(loaded), type(sys))
    }
    return {
        name: source_of(file, namespace)
        for name, namespace in namespaces.items()
        if (file := namespace.get("__file__") or "").endswith(".py")
        and ("-packages" not in file or name.partition(".")[0] == package)
    }


def _children(node: Node) -> list[Node]:
    """Return the children of a node, without operators and contexts, whose objects all trees share."""
    return [child for child in ast.iter_child_nodes(node) if child._fields or isinstance(child, ast.stmt)]


def _is_in_body(child: Node, scope: Node) -> bool:
    return isinstance(child, ast.stmt) or child is scope.body


def _bind(node: Node) -> None:
    """Add a node to the bindings of its scope, if it defines a name there."""
    is_stored = isinstance(getattr(node, "ctx", None), ast.Store) and type(node) is ast.Name
    if is_stored or type(node) in (*FUNCTIONS, ast.ClassDef, ast.arg, ast.alias):
        name = next(filter(None, (getattr(node, field, "") for field in ("id", "arg", "asname", "name")))).partition(".")[0]
        scope = vars(node)["parent"].parent if type(node) is ast.arg else node.scope
        body = scope.body if isinstance(scope, FUNCTIONS) else ()
        if not any(isinstance(one, ast.Global | ast.Nonlocal) and name in one.names for one in body):
            scope.bindings[name].append(node)


def _bind_change(name: Node) -> None:
    """Add a name to the bindings if its statement may change the object, or calls it outside of functions."""
    scope, whole = scope_of(name), name
    while isinstance(whole.parent, ast.Attribute | ast.Subscript | ast.Call) and whole is _children(whole.parent)[0]:
        whole = whole.parent
    known = scope.bindings.get(name.id, [])
    is_decorator = whole in getattr(whole.parent, "decorator_list", ())
    is_call = is_decorator or isinstance(whole, ast.Call)
    if is_call and name.scope.scope is None:
        scope.bindings[f"{name.id}()"].append(whole.parent if is_decorator else whole)
    is_changed = isinstance(getattr(whole, "ctx", None), ast.Store | ast.Del) or (
        is_call and getattr(name.parent, "attr", "") in _CHANGING_METHODS
    )
    # A statement such as `fill(RATES)` or `RATES.load()` is there only for its effect.
    is_set_up = name.scope.scope is None and isinstance(statement_of(name), ast.Expr)
    first: Node = known[0] if known else None
    if name not in known and (is_changed or (is_set_up and isinstance(first, ast.Name))):
        is_of_class = isinstance(first, ast.ClassDef) and isinstance(name.parent, ast.Attribute)
        (first.bindings[name.parent.attr] if is_of_class else scope.bindings[name.id]).append(name)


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
    while scope.scope and (name.id not in scope.bindings or (isinstance(scope, ast.ClassDef) and scope is not name.scope)):
        scope = scope.scope
    return scope


@functools.cache
def _records(directory: Path) -> list[str]:
    """Return the list of files of each distribution that is installed in a directory."""
    return ["\n" + record.read_text("utf-8", "replace") for record in directory.glob("*.dist-info/RECORD")]


def distribution_of(module: str, file: str) -> str | None:
    """Return a text that identifies the installed distribution with this module, or None if there is none."""
    path = Path(file)
    directory = path.parents[min(module.count(".") + (path.stem == "__init__"), len(path.parents) - 1)]
    line = f"\n{path.relative_to(directory).as_posix()},"
    unrecorded = module.partition(".")[0] if directory.name.endswith("-packages") else None
    return next((record for record in _records(directory) if line in record), unrecorded)


class Modules:
    """The application's own modules: all but the standard library, this library and other installed distributions."""

    def __init__(self, loaded: dict[str, Source], distributions: set[str | None]) -> None:
        self._loaded, self._distributions = loaded, {None, *distributions}
        self.named = functools.cache(self._named)

    def _named(self, name: str) -> Node:
        """Return the node of one of the application's modules. For any other module, return its name."""
        source = self._loaded.get(name)
        if source is None and name.partition(".")[0] not in _LIBRARIES and (spec := _spec_of(name)) and spec.has_location:
            package = name if spec.submodule_search_locations else name.rpartition(".")[0]
            source = Source(spec.origin, package, spec.loader) if spec.origin.endswith(".py") else None
        return source.tree if source and distribution_of(name, source.file) in self._distributions else name

    def meanings(self, node: Node, seen: set[Node] | None = None) -> list[Node]:
        """Return the bindings, modules and dotted names of other code that a name such as `a` or `a.b.c` leads to."""
        seen = set() if seen is None else seen
        if isinstance(node, ast.Attribute):
            return [one for owner in self.meanings(node.value, seen) for one in self._inside(owner, node.attr, seen)]
        return self._inside(scope_of(node), node.id, seen, is_attribute=False) if isinstance(node, ast.Name) else []

    def _inside(self, owner: Node, name: str, seen: set[Node], *, is_attribute: bool = True) -> list[Node]:
        if isinstance(owner, str):  # a package without `__init__.py` may contain modules of the application
            return [self.named(f"{owner}.{name}")]
        if is_attribute and not isinstance(owner, ast.Module | ast.ClassDef):
            return []
        bindings = owner.bindings.get(name) or owner.bindings.get("*", [])
        found = [one for binding in bindings for one in self.followed(binding, name, seen)]
        is_package = is_attribute and owner.scope is None and owner.source.file.endswith("__init__.py")
        submodules = [self.named(f"{owner.source.package}.{name}")] if is_package else []
        return found + [module for module in submodules if not isinstance(module, str) or name not in owner.bindings]

    def followed(self, binding: Node, name: str, seen: set[Node]) -> list[Node]:
        """Return a binding of `name`, and what it leads to if it is an import or another name for something."""
        if (binding, name) in seen:
            return []
        seen.add((binding, name))
        match binding.parent:
            case ast.Import():
                return [binding, self.named(binding.name if binding.asname else name)]
            case ast.ImportFrom(module=module, level=level):
                package = (binding.source.package or "").rsplit(".", level - 1)[0] if level else ""
                owner = self.named(f"{package}.{module or ''}".strip("."))
                return [binding, *self._inside(owner, name if binding.name == "*" else binding.name, seen)]
            case ast.Assign(value=value) | ast.AnnAssign(value=value):
                return [binding, *self.meanings(value, seen)]
            case _:
                return [binding]


def _spec_of(name: str) -> Any:
    """Find a module without importing it or its packages."""
    package = name.rpartition(".")[0]
    with contextlib.suppress(ImportError, ValueError, AttributeError, KeyError):
        if not package:
            return importlib.util.find_spec(name)
        return PathFinder.find_spec(name.rpartition(".")[2], list(_spec_of(package).submodule_search_locations or ()))
    return None
