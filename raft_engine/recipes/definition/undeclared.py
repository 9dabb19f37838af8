"""Refuses the attributes that are neither state, nor in `raft_local`, nor constants, and words the line to add.

A command is never refused halfway, so each case is caught at another moment:

    the attribute                                              what fails
    a new object or its class has it, or a method names it     the start
    a query or other code assigns it later                     that assignment
    a command makes it in a way that no bytecode shows         each snapshot, so that the log keeps the data
    it is a constant, but its value has changed                each snapshot

An undeclared attribute that a release before 0.10.0 has stored stays in the object and in its snapshots.
"""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Collection, Iterator
from types import MemberDescriptorType
from typing import Any, Final

from raft_engine.recipes.definition import attributes
from raft_engine.recipes.definition.tracking import ABSENT, encoded
from raft_engine.recipes.definition.uses import assigned_by_methods, used_by_commands
from raft_engine.recipes.values.exact import CannotKeep
from raft_engine.recipes.values.kinds import SCALARS, kind_of
from raft_engine.recipes.values.names import Names

_MANUAL: Final = "docs/classes.md#declare-every-attribute"
_IMMUTABLE: Final = (*SCALARS, tuple, frozenset)


class Undeclared:
    """Watches one object, whose `__init__` has run, for attributes without a declaration.

    Attributes:
        allowed: The names that need no further check when they are assigned.
        inherited: The undeclared attributes that an earlier release has stored.
    """

    def __init__(self, machine: Any, declared: Collection[str], names: Names) -> None:
        """Check the object and its class.

        Raises:
            TypeError: Some attributes lack a declaration.
        """
        self._machine = machine
        cls: type = type(machine)
        self._class = cls
        self._names = names
        self._uses = used_by_commands(cls, deep=True)
        shown_reports = [name for name, value in vars(machine).items() if value is machine.raft_versions]
        self.allowed = {*declared, *machine.raft_local, *shown_reports}
        self.inherited: set[str] = set()

        constants = attributes.constants(cls)
        read_constants = {name: getattr(cls, name) for name in constants if name in self._uses.loaded}
        found = {*vars(machine), *attributes.data_of_class(cls, [*self.allowed, *constants])}
        found.update(name for name, value in read_constants.items() if issubclass(type(value), Iterator))
        found.update(name for name in self._uses.assigned | assigned_by_methods(cls) if not self._has_setter(name))
        if not hasattr(cls, "__getattr__"):
            found.update(name for name in self._uses.loaded if not hasattr(cls, name))
        if lacking := self._lacking(found):
            raise TypeError(self._advice(lacking))

        self._first_constants: dict[str, list[bytes]] = {}
        for name, value in read_constants.items():
            with contextlib.suppress(Exception):  # a logger cannot be encoded, and a proxy may raise anything
                self._first_constants[name] = encoded(value, names)

    def _lacking(self, names: Collection[str]) -> list[str]:
        return sorted(name for name in {*names} - self.allowed - self.inherited if not attributes.is_engines(name))

    def _has_setter(self, name: str) -> bool:
        member = getattr(self._class, name, None)
        return hasattr(member, "__set__") and not isinstance(member, MemberDescriptorType)

    def check_assignment(self, name: str, value: object) -> None:
        """Check an assignment that is not part of a command.

        Raises:
            TypeError: The attribute lacks a declaration.
        """
        if self._has_setter(name) or name in self.inherited:
            return
        replaces_method = callable(getattr(self._class, name, None))  # as a mock does
        if not (replaces_method or attributes.is_engines(name)):
            raise TypeError(self._advice([name], value))
        self.allowed.add(name)

    def made_later(self) -> list[str]:
        """Return the undeclared attributes that the object has got since its start."""
        return self._lacking([*vars(self._machine)])

    def check_snapshot(self) -> None:
        """Check that a snapshot would have all that commands have changed.

        Raises:
            CannotKeep: The object has an undeclared attribute, or a constant has changed.
        """
        if lacking := self.made_later() or [*filter(self._has_changed, self._first_constants)]:
            raise CannotKeep(self._advice(lacking))

    def _has_changed(self, constant: str) -> bool:
        with contextlib.suppress(CannotKeep):
            return encoded(getattr(self._class, constant), self._names) != self._first_constants[constant]
        return True

    def _advice(self, names: list[str], value: object = ABSENT) -> str:
        """Return the error's text, which has one line for each attribute."""
        lines = [f"{self._class.__name__}.{name} {self._remedy(name, value)}" for name in names]
        local = self._machine.raft_local
        all_local = (*([local] if isinstance(local, str) else local), *names)
        last_line = f"for what belongs to this process alone, write `raft_local = {all_local!r}` instead ({_MANUAL})"
        return ";\n".join([*lines, last_line])

    def _remedy(self, name: str, value: object) -> str:
        """Return what is wrong with an attribute, and the annotation that mends it."""
        of_class = getattr(self._class, name, ABSENT)
        if isinstance(of_class, functools.cached_property):
            return "is a cached property, which no snapshot holds; if it is state, replace it with an annotated attribute"
        if value is ABSENT:
            value = vars(self._machine).get(name, of_class)
        if value is ABSENT:
            return (
                f"is not declared; if it is state, add `{name}: object = None` to the class, with the type and the initial "
                "value that the code assumes; if commands have assigned it, take snapshots with the previous version first"
            )
        kind = self._type_name(value)
        as_state = f"`{name}: {kind}`"
        is_storable = type(value) in SCALARS or kind_of(type(value)) is not None  # type: ignore[arg-type]
        is_assigned = name in vars(self._machine) or name in self._uses.assigned or of_class is ABSENT
        if name in attributes.constants(self._class):
            return f"is a ClassVar, but changes; if it is state, annotate it as {as_state}, and keep only plain data in it"
        if not is_assigned and (type(value) in _IMMUTABLE or name not in self._uses.maybe_mutated or not is_storable):
            return f"is not declared; if it never changes, add `{name}: ClassVar[{kind}]` to the class, and keep its value"
        if not is_assigned:
            return (
                f"is not declared; keep its value, and add {as_state} to the class if commands change it, "
                f"or `{name}: ClassVar[{kind}]` if it never changes"
            )
        if not is_storable:
            return (
                "is not declared, and cannot be stored; if it holds state, keep that as plain data in an annotated attribute"
            )
        return f"is not declared; if it is state, add {as_state} to the class, and keep its initial value"

    def _type_name(self, value: object) -> str:
        """Return the name of a value's type if the class's module knows that name, and otherwise `object`."""
        cls = type(value)
        in_module = getattr(sys.modules.get(self._class.__module__), cls.__name__, None) is cls
        is_built_in = cls.__module__ == "builtins" and hasattr(sys.modules["builtins"], cls.__name__)
        return cls.__name__ if in_module or is_built_in else "object"
