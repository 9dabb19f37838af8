"""Walks from a command through the source text that it names. fingerprints.py says what the walk covers.

A *piece* is a statement, or an expression in the head of an `if`, a loop or a class. The walk errs towards covering a
piece, but marks it as one that *runs* only with good reason, because such a piece can get the class refused.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final

from raft_engine.recipes.definition.calls import Command
from raft_engine.recipes.definition.sources import (
    FUNCTIONS,
    Modules,
    Node,
    ancestors,
    distribution_of,
    loaded_sources,
    scope_of,
    source_of,
    statement_of,
)

_HEAD: Final = ("test", "target", "iter", "items", "subject", "pattern", "guard")
_CONSTRUCTORS: Final = ("__init__", "__new__", "__post_init__", "__init_subclass__", "model_post_init")
_PLAIN_DECORATORS: Final = ("property", "cached_property", "setter", "staticmethod", "classmethod", "abstractmethod")


def note_definition(cls: Any) -> None:
    """Keep the place of the `class` statement that is running, and the application's source texts. This parses nothing."""
    frame: Any = sys._getframe(1)  # noqa: SLF001
    while frame.f_code.co_name in ("__init_subclass__", "__new__"):
        frame = frame.f_back
    if not cls.__module__.startswith("raft_engine."):
        source = source_of(frame.f_code.co_filename, frame.f_globals)
        cls._raft_origin = source, frame.f_lineno, loaded_sources(cls.__module__)


class Application:
    """The source of a replicated class.

    Attributes:
        bases: The application's classes in the method resolution order, each with its node, or None if it has no source.
    """

    def __init__(self, cls: Any) -> None:
        origins = {base: vars(base)["_raft_origin"] for base in cls.__mro__ if "_raft_origin" in vars(base)}
        loaded = {name: source for *_, sources in origins.values() for name, source in sources.items()}
        owners = [base for base in cls.__mro__ if base in origins or _has_commands(base)]
        files = {base.__module__: getattr(sys.modules.get(base.__module__), "__file__", None) for base in owners}
        self.modules = Modules(loaded, {distribution_of(module, file) for module, file in files.items() if file})
        self.local = cls.raft_local
        self.bases: dict[type, Node] = {}
        for base in cls.__mro__:
            if base in origins:
                source, line, _ = origins[base]
                self.bases[base] = next((node for node in source.tree.classes if node.lineno == line), None)
            elif not isinstance(module := self.modules.named(base.__module__), str) or base in owners:  # a mixin
                self.bases[base] = _class_of_mixin(base, getattr(module, "classes", []))
        self.nodes = [node for node in self.bases.values() if node]
        self.subclasses = functools.cache(self._subclasses)

    def classes_in(self, annotation: Node, seen: set[Node]) -> Iterator[Node]:
        """Yield the application's classes that an annotation names, also in quotes or through an alias of a type."""
        for node in ast.walk(annotation) if annotation else ():
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                with contextlib.suppress(SyntaxError, ValueError):
                    quoted = ast.parse(node.value.strip(), mode="eval")
                    for part in ast.walk(quoted):
                        vars(part)["scope"] = vars(node)["scope"]
                    yield from self.classes_in(quoted, seen) if not _is_literal(node) else ()
            for meaning in {*self.modules.meanings(node)} - seen:
                seen.add(meaning)
                if type(meaning) is ast.ClassDef:
                    yield meaning
                elif type(meaning) is ast.Name:
                    yield from self.classes_in(getattr(statement_of(meaning), "value", None), seen)

    def lineage(self, cls: Node) -> list[Node]:
        """Return a class and those of its ancestors that belong to the application."""
        lineage = [cls]
        for one in lineage:  # the list grows during the loop
            named = [base.value if isinstance(base, ast.Subscript) else base for base in one.bases]
            found = [meaning for base in named for meaning in self.modules.meanings(base)]
            lineage += [base for base in found if isinstance(base, ast.ClassDef) and base not in lineage]
        return lineage

    def _subclasses(self, cls: Node) -> list[Node]:
        """Return a class and its subclasses in its own module, in those of the commands, and in what these import."""
        homes = [cls, *(node for base, node in self.bases.items() if node and _has_commands(base))]
        near = modules = {home.source.tree for home in homes}
        for name, bindings in [item for module in modules for item in module.bindings.items()]:
            near = near.union(*(self.modules.followed(one, name, set()) for one in bindings if type(one) is ast.alias))
        classes = [one for thing in near for one in getattr(thing, "classes", [thing]) if isinstance(one, ast.ClassDef)]
        return [one for one in classes if cls in self.lineage(one)]


def _has_commands(cls: type) -> bool:
    return any(isinstance(member, Command) and not member.is_built_in for member in vars(cls).values())


def _is_literal(text: Node) -> bool:
    around = ancestors(text) if hasattr(text, "parent") else ()
    return any(isinstance(one, ast.Subscript) and _last_name(one.value) == "Literal" for one in around)


def _class_of_mixin(mixin: type, classes: list[Node]) -> Node:
    """Return the node with the name of a class. Among several, the lines of the methods decide, and else the last."""
    functions = [getattr(member, "method", member) for member in vars(mixin).values()]
    lines = [function.__code__.co_firstlineno for function in functions if inspect.isfunction(function)]
    named = [node for node in reversed(classes) if node.name == mixin.__name__]
    return max(named, key=lambda node: sum(node.lineno <= line <= node.end_lineno for line in lines), default=None)


class Reach:
    """All that one command names.

    Attributes:
        links: Each name that was followed, as the piece that has it (or None), the name, and the pieces that it leads
            to. A name that leads out of the application has its dotted name in their place.
        outside: The uses of such names in pieces that run, as the node and the dotted name.
        lacks_source: Whether the command, or a member of the class that it names, has no source.
    """

    def __init__(self, application: Application, command: str) -> None:
        self.links: set[tuple[Node, str, tuple[Node, ...]]] = set()
        self.outside: set[tuple[Node, str]] = set()
        self.lacks_source = False
        self._application = application
        self._pieces: set[tuple[Node, bool]] = set()
        self._attributes: set[tuple[str, bool]] = set()  # of any object
        self._classes: set[tuple[Node, bool]] = set()  # of objects that the command may meet
        self._passes_self = False
        for name in (command, *self._methods("__setattr__", "__getattr")):
            self._cover_member(name, runs=True)
        visited: set[tuple[Node, bool]] = set()
        while todo := self._pieces - visited:
            visited |= todo
            for piece, runs in todo:
                self._visit(piece, piece, runs)
            self._cover_by_name()

    def _methods(self, *prefixes: str) -> list[str]:
        """Return the names of the replicated class's methods that begin with one of these texts."""
        methods = [one.name for node in self._application.nodes for one in node.body if isinstance(one, FUNCTIONS)]
        return [name for name in methods if name.startswith(prefixes) and name not in _CONSTRUCTORS]

    def _link(self, user: Node, name: str, pieces: Iterable[Node], runs: bool) -> None:
        if found := tuple(pieces):
            self.links.add((user, name, found))
            self._pieces |= {(piece, runs) for piece in found if not isinstance(piece, str)}

    def _cover(self, user: Node, name: str, bindings: list[Node], runs: bool) -> None:
        """Cover the statements that define or change something, under the conditions on which they run."""
        ordered = sorted(bindings, key=lambda one: ([other.source for other in bindings].index(one.source), one.lineno))
        self._link(user, name, (piece for binding in ordered for piece in _pieces_of(binding)), runs=False)
        for binding in bindings:
            # Another function may change a global, or a statement may only use it. The command runs neither.
            is_name = isinstance(binding, ast.Name)
            is_elsewhere = is_name and isinstance(binding.scope, FUNCTIONS) and binding.scope is not scope_of(binding)
            if not (is_elsewhere or (is_name and isinstance(statement_of(binding), ast.Expr) and not _is_filled(binding))):
                self._pieces |= {(piece, runs) for piece in _pieces_of(binding)}
            if is_elsewhere or _is_parameter_of_factory(binding):  # the callers of the function supply the values
                self._link(user, name, _given_to(binding), runs)
            if type(binding) is ast.ClassDef:
                self._cover_class(binding, runs)

    def _cover_member(self, name: str, runs: bool, user: Node = None, start: int = 0) -> None:
        """Cover what `self.name` means. The search begins at the position `start` among the bases."""
        application = self._application
        bindings = [one for node in application.nodes for one in node.bindings.get(name, ())]
        annotations = [one.parent.annotation for one in bindings if isinstance(one.parent, ast.AnnAssign)]
        is_state = bool(annotations) and "ClassVar" not in ast.unparse(annotations[0])
        for annotation in annotations if name not in application.local else ():
            self._meet(annotation, runs)
        for base, node in [*application.bases.items()][start:] if name not in application.local else ():
            self.lacks_source |= node is None and name in vars(base)
            own = node.bindings.get(name, []) if node else []
            is_method = any(isinstance(one, FUNCTIONS) for one in own)
            self._cover(user, f".{name}", own if is_method or not is_state else [], runs)
            if own and name in vars(base):
                break

    def _meet(self, annotation: Node, runs: bool) -> None:
        """Note that the command may meet objects of the classes in an annotation, and of their subclasses."""
        for cls in self._application.classes_in(annotation, set()):
            for subclass in self._application.subclasses(cls):
                self._meet_class(subclass, runs)

    def _meet_class(self, cls: Node, runs: bool) -> None:
        for one in self._application.lineage(cls) if cls not in self._application.nodes else ():
            if (one, runs) not in self._classes:
                self._classes.add((one, runs))
                for part in ast.walk(one):  # the fields, also those that `__init__` annotates
                    is_field = isinstance(part, ast.AnnAssign) or (isinstance(part, ast.arg) and _is_of_constructor(part))
                    self._meet(vars(part)["annotation"] if is_field else None, runs)

    def _cover_class(self, cls: Node, runs: bool) -> None:
        """Cover the whole of a class that is named, because code outside the application may call any of its methods."""
        self._meet_class(cls, runs)
        if cls not in self._application.nodes:
            fields = [one for one in cls.body if not isinstance(one, (*FUNCTIONS, ast.ClassDef))]
            self._link(None, cls.name, [*cls.decorator_list, *cls.bases, *cls.keywords, *fields], runs=False)
            for name, bindings in cls.bindings.items():
                self._cover(None, f"{cls.name}.{name}", bindings, runs=False)

    def _construct(self, cls: Node, call: Node) -> None:
        """Mark the constructors of a class as running, and the defaults of the fields that `call` does not give."""
        given = {keyword.arg for keyword in call.keywords} if call else set()
        lineage = self._application.lineage(cls) if cls not in self._application.nodes else []
        fields = [one for base in reversed(lineage) for one in base.body if isinstance(one, ast.AnnAssign)]
        defaults = [one for one in fields[len(call.args) if call else 0 :] if not given & {None, _last_name(one.target)}]
        methods = [one for base in lineage for one in base.body if getattr(one, "name", "") in _CONSTRUCTORS]
        self._pieces |= {(piece, True) for piece in (*methods, *defaults)}

    def _cover_by_name(self) -> None:
        """Cover the members that an attribute's name may mean, where the object is not known."""
        for cls, is_met in [*self._classes]:
            for name, bindings in cls.bindings.items():
                is_code = any(isinstance(one, FUNCTIONS) for one in bindings)
                is_special = is_code and name[0] == name[-1] == "_" and name not in _CONSTRUCTORS
                is_used = is_special or (name, True) in self._attributes
                if is_used or (name, False) in self._attributes or name in _CONSTRUCTORS or any(map(_is_hook, bindings)):
                    is_field = isinstance(bindings[0].parent, ast.AnnAssign) and "ClassVar" not in ast.unparse(
                        bindings[0].parent.annotation
                    )
                    runs = is_met and is_used and not is_field and name not in _CONSTRUCTORS
                    self._cover(None, f"{cls.name}.{name}", bindings, runs)
        if self._passes_self:
            for name, runs in [*self._attributes, *((name, False) for name in self._methods("__"))]:
                self._cover_member(name, runs and (f"{name} of a variable", True) in self._attributes)

    def _visit(self, node: Node, piece: Node, runs: bool) -> None:
        if isinstance(node, ast.Name | ast.Attribute):
            self._follow(node, piece, runs)
        for field, value in ast.iter_fields(node):
            for child in value if isinstance(value, list) else [value]:
                if field == "annotation" and not is_field_of_class(node, self._application):
                    self._meet(child, runs)
                elif isinstance(child, ast.AST) and field not in ("returns", "type_params"):
                    self._visit(child, piece, runs and field != "annotation")

    def _follow(self, node: Node, piece: Node, runs: bool) -> None:
        """Cover what a name or an attribute means."""
        application, parent = self._application, node.parent
        meanings = application.modules.meanings(node)
        is_whole = not isinstance(parent, ast.Attribute)
        outside = sorted({one for one in meanings if isinstance(one, str)}) if is_whole else []
        bindings = [one for one in meanings if not isinstance(one, str | ast.Module) and one not in application.nodes]
        name = _last_name(node) if bindings or outside else ""
        self._link(piece, name, outside, runs)
        self.outside |= {(node, one) for one in outside if runs}
        self._cover(piece, name, bindings, runs)
        if runs and is_whole and _last_name(parent) not in ("isinstance", "issubclass") and _may_construct(node):
            for cls in [*bindings, _class_of_receiver(node) if _last_name(node) == "cls" else None]:
                if isinstance(cls, ast.ClassDef):
                    self._construct(cls, parent if getattr(parent, "func", None) is node else None)
        if type(node) is ast.Attribute:
            self._follow_attribute(node, piece, runs)
        elif self._is_self(node) and is_whole and _last_name(parent) not in ("type", "super"):
            self._passes_self = True
            if isinstance(parent, ast.Call) and _last_name(parent) == "getattr" and len(parent.args) > 1:
                texts = [one.value for one in ast.walk(parent.args[1]) if isinstance(one, ast.Constant)]
                prefix = str(texts[0]).partition("{")[0].partition("%")[0] if texts else ""
                for member in {one for cls in application.nodes for one in cls.bindings if one.startswith(prefix)}:
                    self._cover_member(member, runs and bool(prefix))
        is_decorator = any(one in getattr(piece, "decorator_list", ()) for one in (node, parent))
        if is_decorator and piece.scope in application.nodes and any(isinstance(one, FUNCTIONS) for one in bindings):
            self._passes_self = True  # to the decorator's wrapper

    def _follow_attribute(self, node: Node, piece: Node, runs: bool) -> None:
        order = [*self._application.bases.values()]
        owners = [one for one in self._application.modules.meanings(node.value) if not isinstance(one, ast.alias)]
        around = next((one for one in ancestors(node) if isinstance(one, ast.ClassDef)), None)
        if self._is_self(node.value):
            self._cover_member(node.attr, runs)
        elif isinstance(node.value, ast.Call) and _last_name(node.value) == "super" and around and around in order:
            self._cover_member(node.attr, runs, piece, start=order.index(around) + 1)
        elif bases := [one for one in owners if one in order]:
            self._cover_member(node.attr, runs, piece, start=order.index(bases[0]))
        elif not owners or not all(isinstance(one, str | ast.Module) for one in owners):
            self._attributes.add((node.attr, runs))
            if any(isinstance(one, ast.arg) for one in owners) and not _class_of_receiver(node.value):
                self._attributes.add((f"{node.attr} of a variable", runs))

    def _is_self(self, node: Node) -> bool:
        """Return whether an expression is the replicated object or its class."""
        match node:
            case ast.Call(func=ast.Name(id="type"), args=[inner]) | ast.Attribute(value=inner, attr="__class__"):
                return self._is_self(inner)
            case _:
                pass
        cls = _class_of_receiver(node)
        return cls in self._application.nodes if cls else getattr(node, "id", "") == "self"


def is_field_of_class(node: Node, application: Application) -> bool:
    """Return whether a node declares a field, whose annotation may act, as it does in a Pydantic model."""
    cls = getattr(node, "scope", None)
    return type(node) is ast.AnnAssign and isinstance(cls, ast.ClassDef) and cls not in application.nodes


def _last_name(node: Node) -> str:
    """Return `b` for `b`, `a.b` and `a.b(c)`, and an empty string for other expressions."""
    named = getattr(node, "func", node)
    return str(getattr(named, "attr", getattr(named, "id", "")))


def _may_construct(name: Node) -> bool:
    """Return whether a name is called, or passed to a call such as `map` or `field`."""
    return isinstance(name.parent, ast.Call | ast.keyword)


def _class_of_receiver(name: Node) -> Node:
    """Return the class of the method whose first parameter a name is, or None."""
    method = scope_of(name) if isinstance(name, ast.Name) else None
    if not isinstance(method, FUNCTIONS) or "staticmethod" in map(_last_name, method.decorator_list):
        return None
    first = [one.arg for one in (*method.args.posonlyargs, *method.args.args)][:1]
    cls = vars(method)["scope"]
    return cls if first == [name.id] and isinstance(cls, ast.ClassDef) else None


def _is_of_constructor(parameter: Node) -> bool:
    return getattr(parameter.parent.parent, "name", "") == "__init__"


def _is_hook(binding: Node) -> bool:
    """Return whether a method has a decorator that may register it, such as a validator."""
    return any(_last_name(one) not in _PLAIN_DECORATORS for one in getattr(binding, "decorator_list", ()))


def _is_filled(name: Node) -> bool:
    return _last_name(name.parent) in ("add", "append", "extend", "insert", "register", "setdefault", "update")


def _is_parameter_of_factory(binding: Node) -> bool:
    body = vars(binding)["parent"].parent.body if type(binding) is ast.arg else None
    return isinstance(body, list) and any(isinstance(one, ast.ClassDef) for one in body)


def _given_to(binding: Node) -> list[Node]:
    """Return what the module passes to the outermost function around a binding, or decorates with it."""
    *_, outermost, module = ancestors(binding)
    uses = module.bindings.get(f"{getattr(outermost, 'name', '')}()", [])
    return [piece for use in uses for piece in ([*use.args, *use.keywords] if isinstance(use, ast.Call) else [use])]


def _pieces_of(binding: Node) -> Iterator[Node]:
    """Yield the statement of a binding, and the heads of the statements around it in its scope."""
    if type(binding) is ast.arg:
        arguments = vars(binding)["parent"]
        yield from filter(None, (*arguments.defaults, *arguments.kw_defaults))
        return
    for node in ancestors(binding):
        if node is binding.scope:
            return
        if isinstance(node, FUNCTIONS) or (isinstance(node, ast.stmt) and not {"body", "cases"} & {*node._fields}):
            yield from () if isinstance(node, ast.Import | ast.ImportFrom) else [node]
        else:
            for head in filter(None, (getattr(node, field, None) for field in _HEAD)):
                yield from head if isinstance(head, list) else [head]
