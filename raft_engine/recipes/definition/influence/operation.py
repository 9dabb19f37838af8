"""Gives the rules in operators.py, methods.py and functions.py their means to judge one step."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence import traits
from raft_engine.recipes.definition.influence.frames import OWN, OWN_LENGTH, OWN_METHOD, Fact, Frame, Value
from raft_engine.recipes.definition.influence.static_types import (
    COLLECTIONS,
    MAPPINGS,
    Plain,
    Row,
    SafeIterator,
    Type,
    is_among,
)
from raft_engine.recipes.definition.influence.subject import Subject


@dataclasses.dataclass
class Findings:
    """What the steps of a function were found to do.

    Attributes:
        is_unproved: The attribute may affect something else.
        has_effects: A step may fail, or change something other than the attribute.
    """

    is_unproved: bool = False
    has_effects: bool = False
    runs_unknown_code: bool = False
    uses_attribute: bool = False
    changes_attribute: bool = False
    iterates_attribute: bool = False


@dataclasses.dataclass
class Operation:
    """One step with its operands. A rule states what the step `needs` in order to be safe, and returns its result.

    Attributes:
        argument: The step's argument, such as the name of an attribute or the sign of an operator.
        is_sole_user: Whether the code that this function calls leaves the attribute alone.
        call_key: Returns the type that a function such as the `key` of `sorted` gives for an item.
    """

    subject: Subject
    frame: Frame
    findings: Findings
    operands: list[Value]
    argument: Any
    is_sole_user: bool
    call_key: Callable[[Operation, Value, Value], Type]

    @property
    def is_affected(self) -> bool:
        """Whether the attribute may decide an operand, or whether the step runs at all."""
        return bool(self.frame.conditions) or any(value.is_derived for value in self.operands)

    def needs(self, condition: object, *, decided_by: Value | None = None) -> None:
        """Note that the step may fail or have any effect unless a condition holds.

        That does no harm if it happens for every value of the attribute alike.

        Args:
            decided_by: The one operand on which the failure depends, if the others do not matter.
        """
        if condition:
            return
        self.findings.has_effects = True
        if self.is_affected if decided_by is None else self.frame.conditions or decided_by.is_derived:
            self.findings.is_unproved = True

    def unknown(self, result: Type = types.UNKNOWN, *, decided_by: Value | None = None) -> Value:
        """Note that the step may run any code, and return its result."""
        self.needs(condition=False, decided_by=decided_by)
        self.findings.runs_unknown_code = True
        self.frame.forget(lambda source: len(source) > 1 and source != OWN_METHOD)
        if not self.is_sole_user or any(case.home == types.SHARED for case in self.subject.type):
            self.frame.forget_attribute()
            self.findings.is_unproved |= bool(self.frame.iterators)
        if any(case.home == 0 for value in self.operands for case in value.type):
            self.subject.may_grow = self.subject.may_shrink = True
        return Value(result)

    def change(self, collection: Value, *parts: Type, grows: bool = False, shrinks: bool = False) -> None:
        """Note that the step changes a collection in place, and may insert items of the types `parts`."""
        for case in collection.type:
            if case.home < 0:
                self.subject.share(types.union(parts))
                self.unknown()
                continue
            self.findings.changes_attribute = True
            self.needs(not self.frame.iterators and not any(value.iterates_attribute for value in self.operands))
            if parts:
                self.subject.insert(case, parts)
            if case.home == 0:
                self.subject.may_grow |= grows
                self.subject.may_shrink |= shrinks
                if shrinks:
                    self.frame.forget(lambda source: source[:1] == OWN and source != OWN, items=True)
                elif grows:
                    self.frame.forget(lambda source: source == OWN_LENGTH)

    def note_item(self, collection: Value, item: Value) -> None:
        """Note that a collection contains an item or a key after this step."""
        if collection.source == OWN:
            self.frame.learn(collection.fact("true") | self.membership(item))

    def membership(self, item: Value) -> frozenset[Fact]:
        """Return the fact that the attribute contains an item, unless a change of the item could outdate that fact."""
        is_stable = traits.can_hash(item.type) or is_among(self.subject.type, *MAPPINGS)
        return item.fact("member") if is_stable or self.frame.knows("hashable", item) else frozenset()

    def items(self, iterable: Value, *, takes_all: bool = False) -> Type:
        """Return the type of the items over which the step iterates. With `takes_all`, no other operand can stop it."""
        if not is_among(iterable.type, *COLLECTIONS, SafeIterator):
            self.unknown(decided_by=iterable if takes_all else None)
        return types.items_of(iterable.type)

    def pairs(self, iterable: Value) -> tuple[Type, Type]:
        """Return the types of the keys and values that `dict(iterable)` would have."""
        if is_among(iterable.type, *MAPPINGS):
            return types.items_of(iterable.type), types.values_of(iterable.type)
        rows = self.items(iterable, takes_all=True)
        if not all(case.cls is Row and len(case.parts) == 2 for case in rows):
            self.unknown(decided_by=iterable)
            return types.UNKNOWN, types.UNKNOWN
        return types.union(case.parts[0] for case in rows), types.union(case.parts[1] for case in rows)

    def hashes(self, key: Value) -> None:
        """Note that the step looks for a key in a set or a mapping. A key of an unknown type may fail to hash."""
        is_own_key = (
            key.is_member and is_among(self.subject.type, *MAPPINGS, *types.SETS) and types.may_be(key.type, object, Plain)
        )
        if is_own_key or self.frame.knows("hashable", key) or traits.can_hash(key.type):
            return
        is_only_unknown = traits.can_hash(types.without(key.type, object, Plain))
        self.needs(condition=False, decided_by=key if is_only_unknown else None)
        if is_among(key.type, Plain):
            self.frame.learn(key.fact("hashable"))

    def has_items(self, collection: Value) -> bool:
        if collection.source == OWN and self.frame.knows("true", collection):
            return True
        return all(case.cls is Row and case.parts for case in collection.type)

    def has_member(self, collection: Value, item: Value) -> bool:
        return collection.source == OWN and (item.is_member or self.frame.knows("member", item))

    def looks_up(self, collection: Value, key: Value) -> None:
        """Note that the step fails unless a mapping has this key, or a sequence has this index."""
        subject = self.subject
        keeps_first_keys = collection.source == OWN and not subject.may_shrink
        if is_among(collection.type, *MAPPINGS):
            is_first_key = keeps_first_keys and is_among(key.type, str, int) and key.constant in subject.first
            is_present = is_first_key or self.has_member(collection, key)
        else:
            length = len(subject.first) if keeps_first_keys else int(self.has_items(collection))
            if collection.source == OWN and self.frame.knows("several items", collection):
                length = max(length, 2)
            is_present = type(key.constant) is int and -length <= key.constant < length
            is_present |= key.is_index and collection.source == OWN
        self.needs(is_present, decided_by=key if keeps_first_keys and not subject.may_grow else None)
