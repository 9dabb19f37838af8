"""Holds what is known at one step of a function: its stack, its variables, and the facts that tests have established."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from types import CodeType, ModuleType, NoneType
from typing import Any, Final, Literal, NamedTuple

from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.instructions import NULL, UnknownCodeError
from raft_engine.recipes.definition.influence.static_types import AnyIterator, SafeIterator, Type, View
from raft_engine.recipes.values.kinds import SCALARS

Source = tuple[str, ...]
"""An expression that would give a value again, such as `("order", "name")` for `order.name`. It is empty if none is known."""
OWN: Final[Source] = ("<attribute>",)
OWN_LENGTH: Final = (*OWN, "<len>")
OWN_METHOD: Final = (*OWN, "<method>")
OWN_ITERATOR: Final = (*OWN, "<iter>")
VARIES: Final = object()
"""The `Value.constant` of a value that is not a known object."""


class Fact(NamedTuple):
    """Something that holds for the value of an expression. "member" says that the attribute contains the value."""

    claim: Literal["true", "not None", "number", "hashable", "member", "several items"]
    source: Source


class Value(NamedTuple):
    """What is known of a value.

    Attributes:
        is_derived: Whether it may depend on the attribute.
        is_member: Whether it came from a loop over the attribute, which still contains it.
        is_index: Whether it is a position that the attribute still has.
        if_true: The facts that hold if it is true.
        if_false: The facts that hold if it is false.
    """

    type: Type = types.UNKNOWN
    is_derived: bool = False
    constant: Any = VARIES
    source: Source = ()
    is_member: bool = False
    is_index: bool = False
    if_true: frozenset[Fact] = frozenset()
    if_false: frozenset[Fact] = frozenset()

    def fact(self, claim: Any) -> frozenset[Fact]:
        """Return a claim about this value, or nothing if no expression names the value."""
        return frozenset({Fact(claim, self.source)} if self.source else ())

    def implied_by_truth(self) -> frozenset[Fact]:
        return self.if_true | self.fact("true") | self.fact("not None")

    def joined(self, other: Value) -> Value:
        if self == other:
            return self
        is_same = type(self.constant) is type(other.constant) and self.constant == other.constant
        return Value(
            types.union([self.type, other.type]),
            self.is_derived or other.is_derived,
            self.constant if is_same else VARIES,
            self.source if self.source == other.source else (),
            self.is_member and other.is_member,
            self.is_index and other.is_index,
            self.if_true & other.if_true,
            self.if_false & other.if_false,
        )

    @property
    def iterates_attribute(self) -> bool:
        return any(case.cls in (SafeIterator, AnyIterator, View) and case.home >= 0 for case in self.type)


UNBOUND: Final = Value(types.of(types.Unbound))


def known(constant: Any) -> Value:
    """Return the value of a literal, or of a name that has been resolved to an object."""
    type_ = types.shared(types.from_object(constant))
    if type(constant) in SCALARS:
        return Value(type_, constant=constant, source=(f"={constant!r}",))
    is_code = callable(constant) or isinstance(constant, ModuleType | CodeType) or constant is NULL
    return Value(type_, constant=constant if is_code else VARIES)


@dataclasses.dataclass
class Frame:
    """What holds on every path to a step.

    Attributes:
        conditions: The positions of the branches on derived values whose paths have not met again.
    """

    variables: dict[str, Value]
    stack: list[Value] = dataclasses.field(default_factory=list)
    facts: frozenset[Fact] = frozenset()
    conditions: frozenset[int] = frozenset()

    def copy(self) -> Frame:
        return Frame({**self.variables}, [*self.stack], self.facts, self.conditions)

    def joined(self, other: Frame) -> Frame:
        if len(self.stack) != len(other.stack):
            raise UnknownCodeError("two paths leave stacks of different heights")
        names = self.variables.keys() | other.variables.keys()
        return Frame(
            {name: self.variables.get(name, UNBOUND).joined(other.variables.get(name, UNBOUND)) for name in names},
            [*map(Value.joined, self.stack, other.stack)],
            self.facts & other.facts,
            self.conditions | other.conditions,
        )

    def pop(self, count: int) -> list[Value]:
        if count > len(self.stack):
            raise UnknownCodeError("a step lacks operands")
        return [self.stack.pop() for _ in range(count)][::-1]

    def knows(self, claim: Any, value: Value) -> bool:
        return Fact(claim, value.source) in self.facts

    def learn(self, facts: frozenset[Fact]) -> None:
        self.facts |= facts
        self.stack = [self.narrowed(value, value.source) for value in self.stack]
        self.variables = {name: self.narrowed(value, value.source or (name,)) for name, value in self.variables.items()}

    def narrowed(self, value: Value, source: Source) -> Value:
        """Return a value without the cases that earlier steps have excluded."""
        if Fact("number", source) in self.facts and types.may_be(value.type, types.Plain):
            return value._replace(type=value.type - types.of(types.Plain) | types.of(float))
        if Fact("not None", source) not in self.facts:
            return value
        return value._replace(type=value.type - types.of(NoneType) or value.type)

    def forget(self, is_outdated: Callable[[Source], bool], *, items: bool = False) -> None:
        """Forget the expressions that may have another value now. With `items`, also forget what the attribute contains."""

        def is_valid(fact: Fact) -> bool:
            concerns_items = fact.claim == "member" or (fact.source == OWN and fact.claim != "not None")
            return not is_outdated(fact.source) and not (items and concerns_items)

        def updated(value: Value) -> Value:
            if not (value.source or value.is_member or value.is_index or value.if_true or value.if_false):
                return value
            return value._replace(
                source=() if is_outdated(value.source) else value.source,
                is_member=value.is_member and not items,
                is_index=value.is_index and not items,
                if_true=frozenset(filter(is_valid, value.if_true)),
                if_false=frozenset(filter(is_valid, value.if_false)),
            )

        self.facts = frozenset(filter(is_valid, self.facts))
        self.stack = [*map(updated, self.stack)]
        self.variables = {name: updated(value) for name, value in self.variables.items()}

    def forget_attribute(self) -> None:
        self.forget(lambda source: source[:1] == OWN, items=True)

    @property
    def iterators(self) -> list[Value]:
        """The iterators that would fail if the attribute changed now."""
        return [value for value in (*self.stack, *self.variables.values()) if value.iterates_attribute]
