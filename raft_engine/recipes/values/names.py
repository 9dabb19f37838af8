"""The names by which snapshots and results refer to classes and functions.

Decoding imports nothing, and finds only what `Names` offers. A name omits the module where
possible, because the module is `__main__` in some processes, and because a class may move.

*Version 3* is that version of the recipes' snapshots (`announcing.RECIPES_VERSION`). Its names must
stay readable, so `Names` can also follow its rules. They differ from the present rules as follows:

- The engine's base classes count like the application's: all their modules and methods are searched.
- Some classes of the engine have no prefix.
- The classes of a module claim their names in the module's order, whether or not they are imported.
- The annotations of an ordinary class's `__init__` are not followed.
- Patterns and URLs get no name, even in a Pydantic model.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from types import CodeType, FunctionType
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
            is_version_3: Follow the rules of version 3, which the module's docstring lists.
        """
        self._is_version_3 = is_version_3
        self._by_name: dict[str, Any] = {**BUILT_IN, "bool": bool}
        self._names: dict[object, str] = {cls: name for name, cls in self._by_name.items()}
        self._long: dict[str, type] = {}
        """The classes by their long names, `module:name`."""
        self._seen: set[type] = {*KINDS, bool}
        self.aliases: dict[str, type] = {}
        bases = [base for base in owner.__mro__ if base is not object]
        members = [(name, member) for base in bases for name, member in vars(base).items()]
        methods = _methods_among(members)
        searched_bases = bases if is_version_3 else [base for base in bases if not _belongs_to_engine(base)]
        self.modules = [*dict.fromkeys(base.__module__ for base in searched_bases)]
        # The first class or function to claim a name keeps it. So the order of these steps must not change.
        self._add_annotations(owner)
        for method in methods:
            if self._follows_annotations_of(method):
                self._add_annotations(method.function)
        for module in self.modules:
            self._add_module(module, members)
        for method in methods:
            self.add_function(method.name, inspect.unwrap(method.function))

    def _follows_annotations_of(self, method: _Method) -> bool:
        """Return whether the classes in a method's annotations get names. The engine's ordinary methods are skipped."""
        if self._is_version_3:
            return True
        return method.is_command_or_query or not _belongs_to_engine(method.function)

    def _add_module(self, module: str, members: list[tuple[str, Any]]) -> None:
        """Add the classes and functions among a module's globals and among the `members` of the replicated class."""

        def is_imported_class(item: tuple[str, Any]) -> bool:
            _, value = item
            return isinstance(value, type) and value.__module__ != module

        items = [*getattr(sys.modules.get(module), "__dict__", {}).items(), *members]
        if not self._is_version_3:
            # Imported classes come last, so that they cannot take a name from one of the module's own classes.
            items.sort(key=is_imported_class)
        for name, value in items:
            if isinstance(value, type):
                self._add_class(value)
                if name != value.__name__ and self.given_name(value) and not _belongs_to_engine(value):
                    self.aliases[name] = value
            elif isinstance(value, FunctionType) and value.__module__ == module:
                self.add_function(name, value)

    def _add_annotations(self, annotated: Any) -> None:
        for annotation in hints_of(annotated).values():
            for cls in classes_in(annotation):
                self._add_class(cls, with_constructors=not self._is_version_3)

    def _add_class(self, cls: type, *, with_constructors: bool = False, is_held_by_model: bool = False) -> None:
        """Give a name to a class, and to the classes that its instances may hold.

        Args:
            with_constructors: Whether to follow the annotations of an ordinary class's `__init__` too.
            is_held_by_model: Whether a Pydantic model holds the class. Only then do patterns and URLs get a name.
        """
        is_pattern_or_url = kind_of(cls) in (PATTERN, URL)
        if cls in self._seen or kind_of(cls) is None:
            return
        if is_pattern_or_url and not is_held_by_model:
            return
        self._seen.add(cls)

        short_name = self._short_name(cls)
        long_name = _long_name(cls)
        if is_pattern_or_url or short_name in self._by_name:
            self._add(long_name, cls, cls)
        else:
            self._add(short_name, cls, cls)
        self._long.setdefault(long_name, cls)
        self._add_default_factories(cls, short_name)

        is_model = self._counts_as_model(cls)
        for held in mentioned_by(cls, with_constructor=with_constructors):
            self._add_class(held, with_constructors=with_constructors, is_held_by_model=is_model)

    def _short_name(self, cls: type) -> str:
        """Return the name of a class without its module. Another class may already have that name."""
        if not _belongs_to_engine(cls):
            return cls.__name__
        if self._is_version_3 and cls.__name__ in _UNPREFIXED_IN_VERSION_3:
            return cls.__name__
        return f"raft.{cls.__name__}"

    def _add_default_factories(self, cls: type, short_name: str) -> None:
        """Add the functions that make the defaults of a dataclass's fields. Other classes have none to add."""
        if dataclasses.is_dataclass(cls):
            for field in dataclasses.fields(cls):
                if isinstance(field.default_factory, FunctionType):
                    self.add_function(f"{short_name}.{field.name}", field.default_factory)

    def _counts_as_model(self, cls: type) -> bool:
        """Return whether a class is a Pydantic model, or one of Pydantic's own classes."""
        if self._is_version_3:
            return False
        return bool(model_fields(cls)) or cls.__module__.startswith("pydantic.")

    def classes(self) -> dict[str, type]:
        """Return the classes that have a name here, without the built-in ones."""
        return {name: cls for name, cls in self._by_name.items() if isinstance(cls, type) and cls not in (*KINDS, bool)}

    def add_function(self, name: str, function: FunctionType) -> None:
        """Add a function and the lambdas in it, which may be the factory of a `defaultdict`."""
        self._add(f"{name}()", function.__code__, function)
        constants = function.__code__.co_consts
        lambdas = [code for code in constants if isinstance(code, CodeType) and code.co_name == "<lambda>"]
        for number, code in enumerate(lambdas):
            # A factory takes no arguments. A lambda that captures variables cannot be rebuilt from its code alone.
            if not code.co_freevars and not code.co_argcount:
                self.add_function(f"{name}.{number}", FunctionType(code, function.__globals__))

    def _add(self, name: str, key: object, definition: object) -> None:
        """Register a name, unless it is taken or the object has one. `key` is the class, or the code of the function."""
        if key not in self._names and name not in self._by_name:
            self._names[key] = name
            self._by_name[name] = definition

    def given_name(self, cls: type) -> str | None:
        """Return the name of one of `classes`, else None."""
        return None if cls in KINDS else self._names.get(cls)

    def name_of(self, found: Any) -> str | None:
        """Return the name of a class or function, or None if `find` could not resolve that name."""
        if isinstance(found, FunctionType):
            name = self._names.get(found.__code__)
            if name is None:
                return None
            # Functions with the same code may have captured different values, and `find` returns only one of them.
            has_same_closure = self._by_name[name].__closure__ == found.__closure__
            return name if has_same_closure else None
        name = self._names.get(found) or f"{found.__module__}:{found.__qualname__}"
        return name if self.find(name) is found else None

    def find(self, name: str) -> Any:
        """Return the class or function with this name, or None."""
        if name in self._by_name:
            return self._by_name[name]
        if name in self.aliases or name in self._long:
            return self.aliases.get(name) or self._long[name]
        return _imported_record(name)
