"""Collects what holds for one attribute in all commands: its type, and whether its keys ever change."""

from __future__ import annotations

import inspect
from collections.abc import Collection, Mapping
from typing import Any

from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.frames import Value, known
from raft_engine.recipes.definition.influence.static_types import MAPPINGS, MUTABLE, NEW, Case, Type
from raft_engine.recipes.definition.tracking import ABSENT
from raft_engine.recipes.values.kinds import SCALARS


class Subject:
    """The attribute that is judged.

    Attributes:
        type: Covers the annotation, the first and the present value, and all that the commands were seen to store.
        may_grow: Whether it may have keys or indexes that its first value lacks.
        may_shrink: Whether it may lack keys or indexes of its first value.
    """

    def __init__(
        self,
        machine: Any,
        annotations: Mapping[str, Any],
        state: Collection[str],
        name: str,
        first: Any,
        *,
        unstorable: Collection[str] = (),
    ) -> None:
        """Describe the attribute `name` of `machine`, of which the attributes in `state` may change."""
        self.machine = machine
        self.name = name
        self.first = first
        self._annotations = annotations
        self._state = state
        self._unstorable = unstorable
        self._declared = types.from_annotation(annotations.get(name, Any))

        present = vars(machine).get(name, first)
        seen = [types.from_object(value, if_empty=types.NOTHING) for value in (first, present) if value is not ABSENT]
        self.type = _adopted(types.union(seen), self._declared, 0, is_private=True)
        for case in types.without(self._declared, object):  # where the annotation is silent, the values tell
            # The values decide between the mappings, as in `counts: dict[str, int] = Counter()`.
            classes: list[type] = [one.cls for one in self.type if one.cls in MAPPINGS and case.cls is dict] or [case.cls]
            self.assign(types.union(types.of(cls, *case.parts) for cls in classes))
        self.may_shrink = not _has_first_keys(first, present)
        self.may_grow = self.may_shrink or len(present) != len(first)

    @property
    def summary(self) -> tuple[Type, bool, bool]:
        return self.type, self.may_grow, self.may_shrink

    @property
    def unstored(self) -> dict[str, Any]:
        """The object's attributes that no snapshot holds."""
        attributes = vars(self.machine).copy()
        return {name: value for name, value in attributes.items() if name not in self._state or name in self._unstorable}

    def other_attribute(self, name: str) -> Value | None:
        """Return another attribute of the object, or None if it is missing or is no data."""
        if name in ("now_ms", "index"):
            return Value(types.of(int))
        value = vars(self.machine).get(name, inspect.getattr_static(type(self.machine), name, ABSENT))
        if value is ABSENT or hasattr(value, "__get__"):
            return None
        if name in self._annotations:
            present = types.from_object(value, if_empty=types.NOTHING)  # it may be None, or belong to a subclass
            return Value(types.shared(types.from_annotation(self._annotations[name]) | present))
        if name not in self._state and name not in self.machine.raft_local:
            return known(value)
        if value is None:
            return Value()
        return Value(types.of(type(value)) if type(value) in SCALARS else known(value).type)

    def assign(self, type_: Type) -> None:
        """Note that a command assigns a value of this type."""
        self.type = types.union([self.type, _adopted(type_, self._declared, 0)])
        self.may_grow = self.may_shrink = True

    def insert(self, collection: Case, parts: tuple[Type, ...]) -> None:
        """Note that a command puts items of these types into one of the attribute's collections."""
        added = _replaced(self.type, collection, types.of(collection.cls, *parts))
        self.type = types.union([self.type, _adopted(added, self._declared, 0)])

    def share(self, type_: Type) -> None:
        """Note that a command stores a value in other data. The value may hold collections of the attribute."""
        for case in type_:
            if case.home >= 0:
                self.type = types.union([self.type, _replaced(self.type, case, types.shared(frozenset({case})))])
            for part in case.parts:
                self.share(part)


def _has_first_keys(first: Any, present: Any) -> bool:
    if type(first) is not type(present) or type(first) not in (list, *MAPPINGS) or not first:
        return False
    if type(first) in MAPPINGS:
        return bool(first.keys() <= present.keys())
    return len(first) <= len(present)


def _replaced(type_: Type, old: Case, new: Type) -> Type:
    """Return a type in which `new` stands for each collection with the class and the home of `old`."""
    return types.union(
        new if (cls, home) == (old.cls, old.home) else types.of(cls, *(_replaced(one, old, new) for one in parts), home=home)
        for cls, parts, home in type_
    )


def _adopted(type_: Type, declared: Type, depth: int, *, is_private: bool = False) -> Type:
    """Return the type of a value once the attribute holds it at this depth.

    An unknown value is taken to be as declared, and to be shared with other data unless it `is_private`.
    """
    cases = []
    for cls, parts, home in type_:
        if cls is object and declared != types.UNKNOWN:
            cases.append(_adopted(declared, types.UNKNOWN, depth) if is_private else types.shared(declared))
            continue
        alike = [case.parts for case in declared if len(case.parts) == len(parts)]
        declared_parts = [types.union(row[at] for row in alike) or types.UNKNOWN for at in range(len(parts))]
        inner = [
            _adopted(part, wanted, depth + 1, is_private=is_private)
            for part, wanted in zip(parts, declared_parts, strict=True)
        ]
        case = types.of(cls, *inner, home=depth if cls in MUTABLE else NEW)
        cases.append(case if home in (NEW, depth) else types.shared(case))
    return types.union(cases)
