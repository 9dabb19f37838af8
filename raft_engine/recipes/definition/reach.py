"""Walks from a command through the source text that it names. fingerprints.py says what the walk covers.

A *piece* is a statement, or an expression in the head of an `if` or a loop. For a fingerprint, the walk covers each piece
that may matter. A *strict* walk keeps to the pieces that the command is likely to run, because they can get the class refused.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import re
import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final

from raft_engine.recipes.definition.attributes import declared
from raft_engine.recipes.definition.calls import Command
from raft_engine.recipes.definition.sources import (
    FUNCTIONS,
    LIBRARIES,
    Modules,
    Node,
    Source,
    ancestors,
    distribution_of,
    loaded_sources,
    scope_of,
    source_of,
    statement_of,
)

_HEADS: Final = ("test", "target", "iter", "items", "subject", "pattern", "guard")
_CONSTRUCTORS: Final = ("__init__", "__new__", "__post_init__", "__init_subclass__", "model_post_init")
_PLAIN_DECORATORS: Final = ("command", "query", "property", "setter", "staticmethod", "classmethod", "abstractmethod")
_NAMING_BY_TEXT: Final = ("getattr", "hasattr", "setattr", "attrgetter", "methodcaller")
_VAGUE: Final = re.compile(r"\b(dict|list|set|tuple|deque|defaultdict|OrderedDict|object|Any)\b(?!\[)")
"""Matches an annotation that does not say which classes the attribute holds."""
_COMPARING: Final = re.compile(r"\b(order=True|compare=False)")
"""Matches a class whose comparisons depend on the order or the options of its fields."""


def note_definition(cls: Any) -> None:
    """Keep the place of the `class` statement that is running, and the application's source texts. This parses nothing."""
    frame: Any = sys._getframe(1)  # noqa: SLF001
    while frame.f_code.co_name in ("__init_subclass__", "__new__"):
        frame = frame.f_back
    if not cls.__module__.startswith("raft_engine."):
        source = source_of(frame.f_code.co_filename, frame.f_globals)
        cls._raft_origin = source, (cls.__name__, frame.f_lineno), loaded_sources(source.file)


class Application:
    """The source of a replicated class.

    Attributes:
        bases: The application's classes in the method resolution order, each with its node, or None if it has no source.
        uses: The expressions in these classes that name an attribute of any object, by that name.
    """

    def __init__(self, cls: Any) -> None:
        origins = {base: vars(base)["_raft_origin"] for base in cls.__mro__ if "_raft_origin" in vars(base)}
        loaded = {name: source for *_, sources in origins.values() for name, source in sources.items()}
        owners = [base for base in cls.__mro__ if base in origins or _has_commands(base)]
        files = [
            origins[base][0].file if base in origins else getattr(sys.modules.get(base.__module__), "__file__", None)
            for base in owners
        ]
        homes = [source for source, *_ in origins.values()]
        self.modules = Modules(loaded, homes, {distribution_of(file) for file in files if file} - {*LIBRARIES})
        self.local, self.retired, self.state = cls.raft_local, cls.raft_retired, declared(cls)
        self.bases: dict[type, Node] = {}
        for base in cls.__mro__:
            if base in origins:
                source, place, _ = origins[base]
                self.bases[base] = next((node for node in source.tree.classes if (node.name, node.lineno) == place), None)
            elif not isinstance(module := self.modules.named(base.__module__), str) or base in owners:
                self.bases[base] = _node_of_mixin(base, getattr(module, "classes", []))
        self.nodes = [node for node in self.bases.values() if node]
        self.uses: dict[str, list[Node]] = {}
        for use in (one for node in self.nodes for one in ast.walk(node) if type(one) is ast.Attribute):
            self.uses.setdefault(use.attr, []).append(use)
        self.lineage, self.family = functools.cache(self._lineage), functools.cache(self._family)

    def classes_in(self, annotation: Node, seen: set[Node]) -> Iterator[Node]:
        """Yield the application's classes that an annotation names, also in quotes or through an alias of a type."""
        for node in ast.walk(annotation) if annotation else ():
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                with contextlib.suppress(SyntaxError, ValueError):
                    for part in ast.walk(quoted := ast.parse(node.value.strip(), mode="eval")):
                        vars(part)["scope"] = vars(node)["scope"]
                    yield from self.classes_in(quoted, seen)
            seen |= (unseen := {*self.modules.meanings(node)} - seen)
            yield from (one for one in unseen if type(one) is ast.ClassDef)
            for alias in (one for one in unseen if type(one) is ast.Name):
                yield from self.classes_in(getattr(statement_of(alias), "value", None), seen)

    def _lineage(self, cls: Node) -> list[Node]:
        """Return a class and those of its ancestors that belong to the application. The replicated class has none."""
        lineage = [] if cls in self.nodes else [cls]
        for one in lineage:  # the list grows during the loop
            named = [base.value if isinstance(base, ast.Subscript) else base for base in one.bases]
            lineage += [
                base
                for name in named
                for base in self.modules.meanings(name)
                if type(base) is ast.ClassDef and base not in lineage
            ]
        return lineage

    def _family(self, cls: Node) -> set[Node]:
        """Return the lineages of a class, and of its subclasses in its module, in those of the commands and in their imports."""
        homes = {
            node.source.tree for node in (cls, *(node for base, node in self.bases.items() if node and _has_commands(base)))
        }
        named = [one for home in homes for one in self.modules.everything_in(home)]
        near = [one for thing in (*homes, *named) for one in getattr(thing, "classes", [thing]) if type(one) is ast.ClassDef]
        return {base for one in near if cls in self.lineage(one) for base in self.lineage(one)}

    def is_field(self, node: Node) -> bool:
        """Return whether a node declares a field, whose annotation may act, as it does in a Pydantic model."""
        return isinstance(node, ast.AnnAssign) and type(cls := vars(node)["scope"]) is ast.ClassDef and cls not in self.nodes


def _has_commands(cls: type) -> bool:
    return any(isinstance(member, Command) and not member.is_built_in for member in vars(cls).values())


def _node_of_mixin(mixin: type, classes: list[Node]) -> Node:
    """Return the node with the name of a class. Among several, the lines of the methods decide, and else the last."""
    functions = [member.method if isinstance(member, Command) else member for member in vars(mixin).values()]
    lines = [function.__code__.co_firstlineno for function in functions if hasattr(function, "__code__")]
    named = [node for node in reversed(classes) if node.name == mixin.__name__]
    return max(named, key=lambda node: sum(node.lineno <= line <= node.end_lineno for line in lines), default=None)


class Reach:
    """All that one command names.

    Attributes:
        links: Each name that was followed, as the piece that has it (or None), the name, and the pieces that it leads
            to. A name that leads out of the application has a text in their place.
        outside: The uses of such names, as the node and the dotted name.
        pieces: All pieces that the links lead to.
        named_sources: The modules that define what the pieces name, also if that is a class without any piece.
        lacks_source: Whether the command, or a member of the class that it names, has no source.
    """

    def __init__(self, application: Application, command: str, *, is_strict: bool) -> None:
        self._application, self._is_strict = application, is_strict
        self.links: set[tuple[Node, str, tuple[Node, ...]]] = set()
        self.outside: set[tuple[Node, str]] = set()
        self.pieces: set[Node] = set()
        self.named_sources: set[Source] = set()
        self.lacks_source = self._passes_self = False
        self._classes: set[Node] = set()  # of the objects that the command may meet
        self._attributes: set[str] = set()  # of any object
        self._if_passed = {*self._members("__")} if not is_strict else set()  # the members that a receiver of `self` may use
        for name in (command, *self._members("__setattr__", "__getattr")):
            self._cover_member(name)
        visited: set[Node] = set()
        while todo := self.pieces - visited:
            visited |= todo
            for piece in todo:
                self._visit(piece)
            self._cover_by_name()

    def _members(self, *prefixes: str) -> list[str]:
        """Return the names in the replicated class that begin with one of these texts."""
        names = [name for cls in self._application.nodes for name in cls.bindings]
        return [name for name in names if name.startswith(prefixes) and name not in _CONSTRUCTORS]

    def _cover(self, user: Node, name: str, bindings: Iterable[Node]) -> None:
        """Cover the statements that define or change something, with the conditions under which they run."""
        pieces: list[Node] = []
        for binding in bindings:
            self.named_sources.add(binding.source)
            if type(binding) is ast.ClassDef:
                self._meet((self._application.lineage if self._is_strict else self._application.family)(binding))
            if not (self._is_strict and (type(binding) is ast.ClassDef or getattr(binding, "is_doubtful", False))):
                pieces += _pieces_of(binding)
            pieces += _supplied_to(binding)
        self.links.add((user, name, tuple(pieces)))
        self.pieces.update(pieces)

    def _cover_heads(self, heads: list[Node]) -> None:
        self.links.add((None, "@", tuple(heads)))
        self.pieces.update(heads)

    def _cover_member(self, name: str, user: Node = None, start: int = 0) -> None:
        """Cover what `self.name` means. The search begins at the position `start` among the bases."""
        application = self._application
        if name in (*application.local, *application.retired):  # the command no longer sees the stored value
            self.links.add((user, f".{name}", ("no state",)))
        if name in application.local:
            return
        statements = [one.parent for cls in application.nodes for one in cls.bindings.get(name, ())]
        annotations = [one.annotation for one in statements if isinstance(one, ast.AnnAssign)]
        self._meet_annotated(annotations)
        if annotations and not self._is_strict:
            self._cover_contents(name, is_vague=bool(_VAGUE.search(ast.unparse(annotations[0]))))
        for base, cls in [*application.bases.items()][start:]:
            # `connect` makes a subclass in which a property of this library hides each attribute of the state.
            is_of_client = getattr(getattr(vars(base).get(name), "fget", None), "__module__", "").startswith("raft_engine.")
            self.lacks_source |= cls is None and name in vars(base) and not (name.startswith("__") or is_of_client)
            definitions = cls.bindings.get(name, ()) if cls else ()
            own = [one for one in definitions if self._counts(name, one)]
            self._cover(user, f".{name}", own)
            self._passes_self |= any(map(_is_decorated, own))
            if own and not self._is_strict:  # a decorator of the class may wrap its methods
                self._cover_heads(cls.decorator_list)
            if any(type(one) in FUNCTIONS or getattr(one.parent, "value", one) not in (None, one) for one in definitions):
                return  # this definition hides those of the later bases

    def _counts(self, name: str, binding: Node) -> bool:
        """Return whether to cover a definition in the replicated class.

        A snapshot fails if a command fills a `ClassVar` container, or makes an undeclared attribute. Only the log then has the
        data, so turning these into state must not change the fingerprint. Any other initial value may hold code.
        """
        value = getattr(binding.parent, "value", None)
        if value and ast.unparse(value) in ("{}", "[]"):
            return False
        is_state = name in self._application.state and type(binding) not in FUNCTIONS
        return not is_state or not (self._is_strict or isinstance(value, ast.Constant))

    def _cover_contents(self, name: str, *, is_vague: bool) -> None:
        """Cover what other methods put into an attribute: a factory, and objects that its annotation does not name."""
        for use in self._application.uses.get(name, ()):
            if type(use.ctx) is ast.Store and "defaultdict(" in ast.unparse(statement_of(use)):
                self._cover(None, f".{name}", [use])
            for node in ast.walk(use.scope) if is_vague else ():
                self._meet_annotated([getattr(node, "func", None), getattr(node, "annotation", None)])

    def _meet_annotated(self, annotations: Iterable[Node]) -> None:
        """Note that the command may meet objects of the classes in these annotations, and of their subclasses."""
        classes = [cls for annotation in annotations for cls in self._application.classes_in(annotation, set())]
        self._meet({member for cls in classes for member in self._application.family(cls)})

    def _meet(self, classes: Iterable[Node]) -> None:
        self._classes |= (new := {*classes} - self._classes)
        for cls in new:
            parameters = [
                part for method in cls.bindings.get("__init__", ()) for part in ast.walk(method) if type(part) is ast.arg
            ]
            declarations: list[Node] = [*parameters, *(one for one in ast.walk(cls) if type(one) is ast.AnnAssign)]
            type_arguments = [base.slice for base in cls.bases if type(base) is ast.Subscript]
            self._meet_annotated([*(one.annotation for one in declarations), *type_arguments])
            if not self._is_strict:  # these decide how the objects compare, and whether they can change
                self._cover_heads([cls] if _COMPARING.search(ast.unparse(cls)) else [*cls.decorator_list, *cls.keywords])

    def _cover_by_name(self) -> None:
        """Cover the members that the name of an attribute may mean, and the methods that Python or a framework calls."""
        for name in [*self._if_passed] if self._passes_self else ():
            self._cover_member(name)
        for cls in [*self._classes]:
            for name, bindings in [*cls.bindings.items()]:
                is_named = name in self._attributes or (name[0] == name[-1] == "_" and type(bindings[0]) in FUNCTIONS)
                is_field = self._application.is_field(field := bindings[0].parent) and "ClassVar" not in ast.unparse(
                    field.annotation
                )
                constructs = (
                    name in _CONSTRUCTORS or (is_named and is_field) or (not is_named and _is_decorated(bindings[0]))
                )
                if (not self._is_strict) if constructs else is_named:
                    self._cover(None, f"{cls.name}.{name}", bindings)

    def _visit(self, piece: Node) -> None:
        nodes = [piece]
        for node in nodes:  # the list grows during the loop
            if isinstance(node, ast.Name | ast.Attribute):
                self._follow(node, piece)
            self._attributes.update(_attributes_in_text(node))
            self._meet_annotated([getattr(node, "annotation", None)])
            acts = not self._is_strict and self._application.is_field(node)
            skipped = [getattr(node, "returns", None), None if acts else getattr(node, "annotation", None)]
            nodes += [
                child for child in ast.iter_child_nodes(node) if child not in (*skipped, *getattr(node, "type_params", ()))
            ]

    def _follow(self, node: Node, piece: Node) -> None:
        """Cover what a name or an attribute means."""
        application, parent, name = self._application, node.parent, _last_name(node)
        meanings = application.modules.meanings(node)
        is_whole = not isinstance(parent, ast.Attribute)
        outside = sorted({one for one in meanings if isinstance(one, str) and is_whole})
        # A library may move a name between its modules.
        self.links.add((piece, name, tuple(f"{one.partition('.')[0]} {one.rpartition('.')[2]}" for one in outside)))
        self.outside |= {(node, one) for one in outside}
        if is_whole and not self._is_strict:  # code that gets a module may use any name in it
            meanings += [
                one for module in meanings if type(module) is ast.Module for one in application.modules.everything_in(module)
            ]
        bindings = [one for one in meanings if not isinstance(one, str | ast.Module) and one not in application.nodes]
        self._cover(piece, name, (one for one in bindings if piece not in ancestors(one)))

        # A class is constructed if it is called, or is passed to a call such as `map` or `field`.
        callee = _last_name(parent) if isinstance(parent, ast.Call | ast.keyword) else None
        if self._is_strict and callee not in (None, "isinstance", "issubclass"):
            for cls in (*bindings, name == "cls" and _class_of_receiver(node)):
                self.pieces.update(_construction(application.lineage(cls), node) if type(cls) is ast.ClassDef else ())
        if isinstance(node, ast.Attribute):
            self._follow_attribute(node, piece)
        elif is_whole and callee not in ("type", "super") and self._is_self(node):
            self._passes_self = True
            texts = [one.value for one in ast.walk(parent) if isinstance(one, ast.Constant)] if callee == "getattr" else None
            if texts is not None and (texts or not self._is_strict):  # as in `getattr(self, f"on_{kind}")`
                self._if_passed.update(self._members(*[str(text).split("{")[0].split("%")[0] for text in texts or [""]]))

    def _follow_attribute(self, node: Node, piece: Node) -> None:
        order = [*self._application.bases.values()]
        owners = [one for one in self._application.modules.meanings(node.value) if not isinstance(one, ast.alias)]
        around = next((one for one in ancestors(node) if isinstance(one, ast.ClassDef)), node)
        if self._is_self(node.value):
            self._cover_member(node.attr)
        elif isinstance(node.value, ast.Call) and _last_name(node.value) == "super" and around in order:
            self._cover_member(node.attr, piece, start=order.index(around) + 1)
        elif bases := [one for one in owners if one in order]:
            self._cover_member(node.attr, piece, start=order.index(bases[0]))
        elif not owners or not all(isinstance(one, str | ast.Module) for one in owners):
            self._attributes.add(node.attr)
            is_parameter = any(isinstance(one, ast.arg) for one in owners) and not _class_of_receiver(node.value)
            if is_parameter or not (self._is_strict or self._is_self(getattr(node.value, "value", None))):
                self._if_passed.add(node.attr)

    def _is_self(self, node: Node) -> bool:
        """Return whether an expression is the replicated object or its class."""
        match node:
            case ast.Call(func=ast.Name(id="type"), args=[inner]) | ast.Attribute(value=inner, attr="__class__"):
                return self._is_self(inner)
            case _:
                return (
                    cls in self._application.nodes
                    if (cls := _class_of_receiver(node))
                    else getattr(node, "id", "") == "self"
                )


def _last_name(node: Node) -> str:
    """Return `b` for `b`, `a.b` and `a.b(c)`, and an empty string for other expressions."""
    named = getattr(node, "func", node)
    return str(getattr(named, "attr", getattr(named, "id", "")))


def _attributes_in_text(node: Node) -> list[str]:
    """Return the attributes that a node names without a dot, as `attrgetter("cost")` and `case Order(cost=0)` do."""
    arguments = node.args if type(node) is ast.Call and _last_name(node) in _NAMING_BY_TEXT else ()
    texts = [str(one.value) for one in arguments if type(one) is ast.Constant]
    return [*getattr(node, "kwd_attrs", ()), *(part for text in texts for part in text.split("."))]


def _class_of_receiver(name: Node) -> Node:
    """Return the class of the method whose first parameter a name is, or None."""
    method: Node = scope_of(name) if isinstance(name, ast.Name) else None
    if type(method) not in FUNCTIONS or "staticmethod" in map(_last_name, method.decorator_list):
        return None
    first = [one.arg for one in (*method.args.posonlyargs, *method.args.args)][:1]
    return method.scope if first == [name.id] and isinstance(method.scope, ast.ClassDef) else None


def _is_decorated(binding: Node) -> bool:
    """Return whether a method has a decorator that may wrap it, or register it as a validator."""
    return any(_last_name(one) not in _PLAIN_DECORATORS for one in getattr(binding, "decorator_list", ()))


def _construction(lineage: list[Node], name: Node) -> list[Node]:
    """Return the constructors of a class, and those of its fields to which the call of `name` gives no value."""
    call = name.parent if vars(name.parent).get("func") is name else ast.Call(name, [], [])
    given = {keyword.arg for keyword in call.keywords}  # None stands for `**values`
    members = [one for base in reversed(lineage) for one in base.body]
    fields = [one for one in members if isinstance(one, ast.AnnAssign)][len(call.args) :]
    defaults = [field for field in fields if given.isdisjoint({None, _last_name(field.target)})]
    return defaults + [one for one in members if getattr(one, "name", "") in _CONSTRUCTORS]


def _supplied_to(binding: Node) -> list[Node]:
    """Return what the module passes to a function that registers it in a global, or that makes a class from it."""
    *inner, module = ancestors(binding)
    is_of_factory = isinstance(binding, ast.arg) and any(type(one) is ast.ClassDef for one in ast.iter_child_nodes(inner[2]))
    registers = getattr(binding, "is_doubtful", False) and scope_of(binding) is module
    return [*module.bindings.get(f"{getattr(inner[-1], 'name', '')}()", ())] if is_of_factory or registers else []


def _pieces_of(binding: Node) -> Iterator[Node]:
    """Yield the statement of a binding, and the heads of the statements around it in its scope."""
    if isinstance(binding, ast.arg):
        yield vars(binding)["parent"]  # all parameters, with their defaults
        return
    path = [*ancestors(binding)]
    for node in path[: path.index(binding.scope)]:
        if hasattr(node, "bindings") or (isinstance(node, ast.stmt) and {"body", "cases"}.isdisjoint(node._fields)):
            yield node
        else:
            heads = [getattr(node, field, None) or [] for field in _HEADS]
            yield from (part for head in heads for part in (head if isinstance(head, list) else [head]))
