"""The names by which snapshots and results refer to classes and functions.

Decoding imports nothing, and finds only what `Names` offers. A name omits the module where
possible, because the module is `__main__` in some processes, and because a class may move.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from types import CodeType, FunctionType
from typing import Any, Final

from raft_engine.recipes.values.annotations import classes_in, hints_of, mentioned_by, model_fields
from raft_engine.recipes.values.kinds import BUILT_IN, KINDS, PATTERN, URL, is_record, kind_of

_ENGINES_IN_VERSION_3: Final = frozenset(
    {"Call", "Claim", "Claimed", "Client", "Command", "Entry", "Failure", "LockState", "LogId", "Method", "Query"}
    | {"Reply", "Report", "Turn", "Waiter", "Watch"}
)
"""The engine's classes that have no prefix in version 3, even if the application has a class of the
same name.
"""


def _is_engines(definition: Any) -> bool:
    return str(definition.__module__).startswith("raft_engine.")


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
            is_version_3: Use the names of version 3, in which some classes of the engine have no
                prefix.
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
        methods = [(name, getattr(member, "method", member)) for name, member in members]
        self.modules = [*dict.fromkeys(base.__module__ for base in bases if is_version_3 or not _is_engines(base))]
        # The first class or function to claim a name keeps it. So the order of these steps must not change.
        self._add_annotations(owner)
        for (_, method), (_, member) in zip(methods, members, strict=True):
            is_command_or_query = method is not member
            if isinstance(method, FunctionType) and (is_version_3 or is_command_or_query or not _is_engines(method)):
                self._add_annotations(method)
        for module in self.modules:
            self._add_module(module, members)
        for name, method in methods:
            if isinstance(method, FunctionType):
                self.add_function(name, inspect.unwrap(method))

    def _add_module(self, module: str, members: list[tuple[str, Any]]) -> None:
        items = [*getattr(sys.modules.get(module), "__dict__", {}).items(), *members]
        if not self._is_version_3:  # a class of this module takes precedence over a subclass of an imported class
            items.sort(key=lambda item: isinstance(item[1], type) and item[1].__module__ != module)
        for name, value in items:
            if isinstance(value, type):
                self._add_class(value)
                if name != value.__name__ and self.given_name(value) and not _is_engines(value):
                    self.aliases[name] = value
            elif isinstance(value, FunctionType) and value.__module__ == module:
                self.add_function(name, value)

    def _add_annotations(self, annotated: Any) -> None:
        for annotation in hints_of(annotated).values():
            for cls in classes_in(annotation):
                self._add_class(cls, with_constructors=not self._is_version_3)

    def _add_class(self, cls: type, *, with_constructors: bool = False, in_model: bool = False) -> None:
        """Give a name to a class, and to the classes that its instances may hold.

        Args:
            with_constructors: Whether to follow the annotations of an ordinary class's `__init__` too.
            in_model: Whether a Pydantic model holds the class. Only then do patterns and URLs get a name.
        """
        is_for_models = kind_of(cls) in (PATTERN, URL)
        if cls in self._seen or kind_of(cls) is None or (is_for_models and not in_model):
            return
        self._seen.add(cls)
        name = cls.__name__
        long = f"{cls.__module__}:{cls.__qualname__}"
        if _is_engines(cls) and not (self._is_version_3 and name in _ENGINES_IN_VERSION_3):
            name = f"raft.{name}"
        self._add(long if is_for_models or name in self._by_name else name, cls, cls)
        self._long.setdefault(long, cls)
        if dataclasses.is_dataclass(cls):
            for field in dataclasses.fields(cls):
                if isinstance(field.default_factory, FunctionType):
                    self.add_function(f"{name}.{field.name}", field.default_factory)
        is_model = not self._is_version_3 and (bool(model_fields(cls)) or cls.__module__.startswith("pydantic."))
        for other in mentioned_by(cls, with_constructor=with_constructors):
            self._add_class(other, with_constructors=with_constructors, in_model=is_model)

    def classes(self) -> dict[str, type]:
        """Return the classes that have a name here, without the built-in ones."""
        return {name: cls for name, cls in self._by_name.items() if isinstance(cls, type) and cls not in (*KINDS, bool)}

    def add_function(self, name: str, function: FunctionType) -> None:
        """Add a function and the lambdas in it, which may be the factory of a `defaultdict`."""
        self._add(f"{name}()", function.__code__, function)
        inner = [code for code in function.__code__.co_consts if isinstance(code, CodeType) and code.co_name == "<lambda>"]
        for number, code in enumerate(inner):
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
            return name if name is not None and self._by_name[name].__closure__ == found.__closure__ else None
        name = self._names.get(found) or f"{found.__module__}:{found.__qualname__}"
        return name if self.find(name) is found else None

    def find(self, name: str) -> Any:
        """Return the class or function with this name, or None."""
        if name in self._by_name:
            return self._by_name[name]
        if name in self.aliases or name in self._long:
            return self.aliases.get(name) or self._long[name]
        module, _, path = name.partition(":")
        found: Any = sys.modules.get(module)
        for part in path.split("."):
            found = getattr(found, "__dict__", {}).get(part)
        return found if isinstance(found, type) and is_record(found) else None
