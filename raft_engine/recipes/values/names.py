"""The names by which snapshots and results refer to classes and functions.

Decoding imports nothing, and finds only what `Names` offers. A name omits the module where
possible, because the module is `__main__` in some processes, and because a class may move.

*Version 3* is that version of the recipes' snapshots (stored/old_snapshots.py). Its names must
stay readable, so `Names` can also follow its rules. `_Rules` lists the differences.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import sys
from types import CodeType, FunctionType, LazyImportType
from typing import Any, Final, NamedTuple

from raft_engine.recipes.values.annotations import classes_in, hints_of, mentioned_by, model_fields
from raft_engine.recipes.values.kinds import BUILT_IN, KINDS, PATTERN, URL, is_record, kind_of

_UNPREFIXED_IN_VERSION_3: Final = frozenset(
    {"Call", "Claim", "Claimed", "Client", "Command", "Entry", "Failure", "LockState", "LogId", "Method", "Query"}
    | {"Reply", "Report", "Turn", "Waiter", "Watch"}
)
"""The engine's classes that have no prefix in version 3, even if the application has a class of the
same name.
"""


class _Rules(NamedTuple):
    """The rules for names in which version 3 differs from the later versions.

    Attributes:
        searches_engine_bases: Whether the engine's base classes count like the application's, so that all their
            modules and methods are searched.
        unprefixed: The classes of the engine that have no prefix.
        puts_own_classes_first: Whether a module's own classes claim their names before those that it imports.
            Otherwise the module's order decides.
        follows_constructors: Whether the annotations of an ordinary class's `__init__` are followed.
        names_patterns: Whether patterns and URLs get a name if a Pydantic model holds them.
    """

    searches_engine_bases: bool
    unprefixed: frozenset[str]
    puts_own_classes_first: bool
    follows_constructors: bool
    names_patterns: bool


_CURRENT_RULES: Final = _Rules(
    searches_engine_bases=False,
    unprefixed=frozenset(),
    puts_own_classes_first=True,
    follows_constructors=True,
    names_patterns=True,
)
_RULES_OF_VERSION_3: Final = _Rules(
    searches_engine_bases=True,
    unprefixed=_UNPREFIXED_IN_VERSION_3,
    puts_own_classes_first=False,
    follows_constructors=False,
    names_patterns=False,
)


def _belongs_to_engine(definition: Any) -> bool:
    return str(definition.__module__).startswith("raft_engine.")


class _Method(NamedTuple):
    """A function in the body of a class, by the name that it has there."""

    name: str
    function: FunctionType
    is_command_or_query: bool


def _methods_among(members: list[tuple[str, Any]]) -> list[_Method]:
    """Return the ordinary methods, commands and queries among the members of a class."""
    methods = []
    for name, member in members:
        function = getattr(member, "method", member)  # a command or query is an object that wraps its function
        if isinstance(function, FunctionType):
            methods.append(_Method(name, function, is_command_or_query=function is not member))
    return methods


def _long_name(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def _is_model(cls: type) -> bool:
    """Return whether a class is a Pydantic model, or one of Pydantic's own classes."""
    return bool(model_fields(cls)) or cls.__module__.startswith("pydantic.")


def _is_pattern_or_url(cls: type) -> bool:
    return kind_of(cls) in (PATTERN, URL)


def _is_imported_class(value: Any, module: str) -> bool:
    return isinstance(value, type) and value.__module__ != module


def resolved(variable: Any) -> Any:
    """Carry out a `lazy import`, so that the result does not depend on which code has run in this process."""
    with contextlib.suppress(Exception):  # the code that uses the name will raise that error
        return variable.resolve() if type(variable) is LazyImportType else variable
    return None


def _imported_record(long_name: str) -> type | None:
    """Return the dataclass, struct, enum or named tuple called `module:name`, if its module is already imported."""
    module, _, qualified_name = long_name.partition(":")
    definition: Any = sys.modules.get(module)
    for attribute in qualified_name.split("."):
        definition = getattr(definition, "__dict__", {}).get(attribute)
    return definition if isinstance(definition, type) and is_record(definition) else None


class Names:
    """The classes and functions that the state of one replicated class may refer to, by name.

    Classes that appear in the annotations or modules of the replicated class go by their own names.
    The names of the engine's classes begin with `raft.`. Any other dataclass, struct, enum or named
    tuple is called `module:name`, and is found only if that module is imported.

    Attributes:
        modules: The modules of the class and of its base classes.
        aliases: Further names of classes, from assignments such as `Booking = Reservation`.
    """

    def __init__(self, owner: type, *, is_version_3: bool = False) -> None:
        """Collect the names for the replicated class `owner`.

        Args:
            is_version_3: Follow the rules of version 3.
        """
        self._rules = _RULES_OF_VERSION_3 if is_version_3 else _CURRENT_RULES
        self._definition_by_name: dict[str, Any] = {**BUILT_IN, "bool": bool}
        """Each class and function, under the one name with which it is written."""
        self._name_by_definition: dict[object, str] = {cls: name for name, cls in self._definition_by_name.items()}
        """The reverse table. The key of a function is its code, so that all copies of a lambda have one name."""
        self._class_by_long_name: dict[str, type] = {}
        """Lets `find` accept `module:name` even for a class that is written with its short name."""
        self._seen: set[type] = {*KINDS, bool}
        """The classes that need no further visit."""
        self.aliases: dict[str, type] = {}

        bases = [base for base in owner.__mro__ if base is not object]
        members = [(name, member) for base in bases for name, member in vars(base).items()]
        methods = _methods_among(members)
        searched_bases = [base for base in bases if self._rules.searches_engine_bases or not _belongs_to_engine(base)]
        self.modules = [*dict.fromkeys(base.__module__ for base in searched_bases)]

        # The first class or function to claim a name keeps it. So the order of these steps must not change.
        self._add_annotations(owner)
        for method in methods:
            if self._follows_annotations_of(method):
                self._add_annotations(method.function)
        for module in self.modules:
            module_globals = getattr(sys.modules.get(module), "__dict__", {})
            variables = [(name, resolved(value)) for name, value in module_globals.copy().items()]
            # A class may also be defined, or get an alias, in the body of `owner`.
            self._add_variables(module, [*variables, *members])
        for method in methods:
            self.add_function(method.name, inspect.unwrap(method.function))

    def _follows_annotations_of(self, method: _Method) -> bool:
        """Return whether the classes in a method's annotations get names. The engine's ordinary methods are skipped."""
        if self._rules.searches_engine_bases:
            return True
        return method.is_command_or_query or not _belongs_to_engine(method.function)

    def _add_annotations(self, annotated: Any) -> None:
        for annotation in hints_of(annotated).values():
            for cls in classes_in(annotation):
                self._add_reachable_classes(cls, with_constructors=self._rules.follows_constructors)

    def _add_variables(self, module: str, variables: list[tuple[str, Any]]) -> None:
        """Add all classes among the variables, and the functions that `module` defines."""
        if self._rules.puts_own_classes_first:
            own = [(name, value) for name, value in variables if not _is_imported_class(value, module)]
            imported = [(name, value) for name, value in variables if _is_imported_class(value, module)]
            variables = own + imported

        for name, value in variables:
            # `Generic` as a base brings in the module `typing`, in which this class warns if it is compared.
            if isinstance(value, type) and name != "_UnionGenericAlias":
                self._add_reachable_classes(value, with_constructors=False)
                self._add_alias(name, value)
            elif isinstance(value, FunctionType) and value.__module__ == module:
                self.add_function(name, value)

    def _add_alias(self, variable: str, cls: type) -> None:
        """Record a variable as an alias, if it is a second name for a registered class of the application."""
        if variable != cls.__name__ and self.given_name(cls) and not _belongs_to_engine(cls):
            self.aliases[variable] = cls

    def _add_reachable_classes(self, root: type, *, with_constructors: bool) -> None:
        """Add a class and, depth first, its subclasses and the classes that its instances may hold.

        Patterns and URLs are added only where a Pydantic model holds them.

        Args:
            with_constructors: Whether to follow the annotations of an ordinary class's `__init__` too.
        """
        if _is_pattern_or_url(root):
            return
        stack = [root]
        while stack:
            cls = stack.pop()
            can_be_stored = kind_of(cls) is not None
            if cls in self._seen or not can_be_stored:
                continue
            self._seen.add(cls)
            self._add_class(cls)

            mentioned = mentioned_by(cls, with_constructor=with_constructors)
            may_hold_patterns = self._rules.names_patterns and _is_model(cls)
            to_visit = [other for other in mentioned if may_hold_patterns or not _is_pattern_or_url(other)]
            stack.extend(reversed(to_visit))

    def _add_class(self, cls: type) -> None:
        """Give a name to one class, and to its default factories."""
        short_name = self._short_name(cls)
        long_name = _long_name(cls)
        is_short_name_taken = short_name in self._definition_by_name
        if is_short_name_taken or _is_pattern_or_url(cls):
            self._add(long_name, cls)
        else:
            self._add(short_name, cls)
        self._class_by_long_name.setdefault(long_name, cls)
        self._add_default_factories(cls, short_name)

    def _short_name(self, cls: type) -> str:
        """Return the name of a class without its module. Another class may already have that name."""
        if not _belongs_to_engine(cls):
            return cls.__name__
        if cls.__name__ in self._rules.unprefixed:
            return cls.__name__
        return f"raft.{cls.__name__}"

    def _add_default_factories(self, cls: type, short_name: str) -> None:
        """Add the functions that make the defaults of a dataclass's fields. Other classes have none to add."""
        if dataclasses.is_dataclass(cls):
            for field in dataclasses.fields(cls):
                if isinstance(field.default_factory, FunctionType):
                    self.add_function(f"{short_name}.{field.name}", field.default_factory)

    def classes(self) -> dict[str, type]:
        """Return the classes that have a name here, without the built-in ones."""
        return {
            name: cls
            for name, cls in self._definition_by_name.items()
            if isinstance(cls, type) and cls not in (*KINDS, bool)
        }

    def add_function(self, name: str, function: FunctionType) -> None:
        """Add a function and the lambdas in it, which may be the factory of a `defaultdict`."""
        self._add(f"{name}()", function)
        constants = function.__code__.co_consts
        lambdas = [code for code in constants if isinstance(code, CodeType) and code.co_name == "<lambda>"]
        for number, code in enumerate(lambdas):
            # A factory takes no arguments. A lambda that captures variables cannot be rebuilt from its code alone.
            if not code.co_freevars and not code.co_argcount:
                self.add_function(f"{name}.{number}", FunctionType(code, function.__globals__))

    def _add(self, name: str, definition: type | FunctionType) -> None:
        """Register a name, unless it is taken or the definition has one."""
        key = definition.__code__ if isinstance(definition, FunctionType) else definition
        if key not in self._name_by_definition and name not in self._definition_by_name:
            self._name_by_definition[key] = name
            self._definition_by_name[name] = definition

    def given_name(self, cls: type) -> str | None:
        """Return the name under which a class is registered, or None if it is built in or not registered.

        Unlike `name_of`, this never falls back to `module:name` for a class that is not registered.
        """
        return None if cls in KINDS else self._name_by_definition.get(cls)

    def name_of(self, found: Any) -> str | None:
        """Return the name of a class or function, or None if `find` could not resolve that name."""
        if isinstance(found, FunctionType):
            name = self._name_by_definition.get(found.__code__)
            if name is None:
                return None
            # Functions with the same code may have captured different values, and `find` returns only one of them.
            has_same_closure = self._definition_by_name[name].__closure__ == found.__closure__
            return name if has_same_closure else None
        name = self._name_by_definition.get(found) or f"{found.__module__}:{found.__qualname__}"
        return name if self.find(name) is found else None

    def find(self, name: str) -> Any:
        """Return the class or function with this name, or None."""
        if name in self._definition_by_name:
            return self._definition_by_name[name]
        if name in self.aliases:
            return self.aliases[name]
        if name in self._class_by_long_name:
            return self._class_by_long_name[name]
        return _imported_record(name)
