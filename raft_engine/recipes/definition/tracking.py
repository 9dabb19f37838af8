"""Keeps the first values of an object's state, and sets attributes aside.

While some member's class lacks an attribute, commands and queries see the attribute's first value, and their changes
to it are undone. Otherwise its value would depend on the moment at which each node was upgraded.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Mapping
from types import FunctionType
from typing import Any, Final

from raft_engine.recipes.definition import attributes
from raft_engine.recipes.definition.defaultdicts import with_nested_defaultdicts
from raft_engine.recipes.values.exact import CannotKeep, Reader, Writer
from raft_engine.recipes.values.names import Names

ABSENT: Final[object] = object()
"""Stands for the value of an attribute that does not exist."""
_COLLECTIONS: Final = (dict, list, set, deque)
_NOTHING_TO_DO: Final = contextlib.nullcontext()


class Tracker:
    """The state attributes of one object whose `__init__` has run.

    Attributes:
        used: The names of the attributes that are state.
        first: The encoded first value of each of them. The encoding of `ABSENT` is empty.
        names: The registry through which classes and functions are encoded by name.
        factories: The factories of the first values and constants that are a `defaultdict`.
        nested: The attributes that may have a `defaultdict` below their top level.
        watched: The attributes of which `undone` takes note during the next command.
        undone: The watched attributes that a command has changed while they were set aside.
    """

    def __init__(self, machine: Any, declared: Mapping[str, Any], names: Names) -> None:
        """Record the first values.

        Raises:
            TypeError: A first value cannot be kept.
        """
        self._machine = machine
        self.names = names
        self.used = frozenset(declared)
        self.watched: Collection[str] = ()
        self.undone: set[str] = set()

        # Of two attributes with the same factory, the earlier one names it in snapshots. So this order must not change.
        public = [name for name in declared if not attributes.is_private(name)]
        self.factories: dict[str, FunctionType] = {}
        for name in (*public, *sorted(self.used.difference(public)), *attributes.constants(type(machine))):
            value = self._value(name)
            if issubclass(type(value), defaultdict) and isinstance(value.default_factory, FunctionType):
                names.add_function(name, value.default_factory)
                self.factories[name] = value.default_factory

        self.first: dict[str, list[bytes]] = {}
        for name in declared:
            try:
                self.first[name] = self._encoded(name)
            except CannotKeep as error:
                raise TypeError(f"{type(machine).__name__}.{name}: {error}; {attributes.LOCAL_HINT}") from None
        self.nested = with_nested_defaultdicts(type(machine), declared, {name: self._value(name) for name in declared})

    def _value(self, name: str) -> Any:
        return getattr(self._machine, name, ABSENT)

    def _encoded(self, name: str) -> list[bytes]:
        value = self._value(name)
        return [] if value is ABSENT else encoded(value, self.names)

    def _is_encoded_as(self, name: str, encoding: list[bytes]) -> bool:
        try:
            return self._encoded(name) == encoding
        except CannotKeep, RuntimeError:  # the latter includes a value that is nested too deeply
            return False

    def first_value(self, name: str) -> Any:
        """Return a new copy of the first value of an attribute, or `ABSENT` if it has none."""
        return next(Reader(self.names).read(self.first.get(name, [])), ABSENT)

    def is_untouched(self, name: str) -> bool:
        """Return whether the attribute has a first value, and still has that value."""
        return bool(self.first.get(name)) and self._is_encoded_as(name, self.first[name])

    def is_hidden_by_setting_aside(self, name: str) -> bool:
        """Return whether a command would see another value if the attribute were set aside."""
        if name not in self.used:
            return False
        first, value = self.first_value(name), self._value(name)
        if isinstance(first, _COLLECTIONS) and isinstance(value, _COLLECTIONS) and len(first) != len(value):
            return True  # without encoding a large value
        if isinstance(first, set) and isinstance(value, set):  # the value may have become a sorted set
            return first != value
        return not self._is_encoded_as(name, self.first[name])

    def assign(self, values: dict[str, Any]) -> None:
        """Give attributes these values. `ABSENT` removes an attribute."""
        self._put(values, setattr)

    def _put(self, values: dict[str, Any], set_attribute: Any) -> None:
        for name, value in values.items():
            if value is ABSENT:
                vars(self._machine).pop(name, None)
            else:
                set_attribute(self._machine, name, value)

    def command(self, aside: Collection[str]) -> contextlib.AbstractContextManager[None]:
        """Let a command see the first values of the attributes in `aside`, and undo its changes to them."""
        return self._set_aside(aside, setattr) if aside else _NOTHING_TO_DO

    def query(self, aside: Collection[str]) -> contextlib.AbstractContextManager[None]:
        """Do the same for a query. Only one node runs it, so it must leave no trace in the class's own `__setattr__`."""
        return self._set_aside(aside, object.__setattr__)

    @contextlib.contextmanager
    def _set_aside(self, aside: Collection[str], set_attribute: Any) -> Iterator[None]:
        real_values = {name: self._value(name) for name in self.used.intersection(aside)}
        before: dict[str, list[bytes]] = {}
        try:
            self._put({name: self.first_value(name) for name in real_values}, set_attribute)
            before = {name: self._encoded(name) for name in self.watched}
            yield
        finally:
            self.undone.update(name for name, encoding in before.items() if not self._is_encoded_as(name, encoding))
            self.watched = ()
            self._put(real_values, set_attribute)


def encoded(value: object, names: Names) -> list[bytes]:
    writer = Writer(names)
    writer.write(value)
    return writer.finish()
