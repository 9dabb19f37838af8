"""Judges operators, attributes, items and literals by the types of their operands."""

from __future__ import annotations

import inspect
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from enum import Enum
from types import FunctionType, MethodDescriptorType, MethodType, ModuleType, NoneType
from typing import Any, Final, NamedTuple

from raft_engine.recipes.definition.influence import results, traits
from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.frames import OWN, OWN_ITERATOR, OWN_LENGTH, OWN_METHOD, Fact, Value, known
from raft_engine.recipes.definition.influence.operation import Operation
from raft_engine.recipes.definition.influence.static_types import (
    COLLECTIONS,
    INTEGERS,
    MAPPINGS,
    MUTABLE,
    REALS,
    SEQUENCES,
    SETS,
    Finite,
    Machine,
    Plain,
    Row,
    Type,
    is_among,
    may_be,
    of,
    union,
)
from raft_engine.recipes.definition.tracking import ABSENT

_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<=", "==": "==", "!=": "!="}


class BuiltInMethod(NamedTuple):
    """The `Value.constant` of a bound method of a built-in class. The one part of the value's type is the receiver's type."""

    name: str
    receiver_constant: Any


class TextMethod(NamedTuple):
    """The `Value.constant` of an unbound method such as `str.lower`."""

    name: str


class Parents(NamedTuple):
    """The `Value.constant` of `super()`, with the classes in which it searches."""

    classes: tuple[type, ...]


class Fields(NamedTuple):
    """The `Value.constant` of a parameter that is annotated with a `TypedDict`, with the annotation of each key."""

    hints: dict[str, Any]


class _SliceOfIntegers:
    """Stands for a slice without a step, whose bounds are integers or None."""


class _SliceWithStep:
    """Stands for a slice whose step is a constant other than zero."""


# -- attributes ------------------------------------------------------------------------------------


def _is_subject(op: Operation, owner: Value) -> bool:
    """Return whether a step names the attribute. Nothing is proved if that is uncertain."""
    if op.argument != op.subject.name:
        return False
    if may_be(owner.type, Machine, object, type(op.subject.machine)) and owner.type != of(Machine):
        op.findings.is_unproved = True
    op.findings.uses_attribute |= may_be(owner.type, Machine)
    return owner.type == of(Machine)


def _get_attribute(op: Operation, owner: Value) -> Value:
    name = op.argument
    subject = op.subject
    source = (*owner.source, name) if owner.source else ()
    if _is_subject(op, owner):
        op.findings.is_unproved |= subject.first is ABSENT
        return Value(subject.type, is_derived=True, source=OWN)
    if owner.type == of(Machine):
        other = subject.other_attribute(name)
        return other._replace(source=source) if other else _member(op, type(subject.machine), name)
    if isinstance(owner.constant, Parents):
        return _member(op, next((cls for cls in owner.constant.classes if name in vars(cls)), object), name)
    if isinstance(owner.constant, ModuleType | type):
        return _static_member(op, owner.constant, name)
    if all(_has_built_in_method(case.cls, name) for case in owner.type):
        return Value(
            of(MethodType, owner.type),
            constant=BuiltInMethod(name, owner.constant),
            source=OWN_METHOD if owner.source == OWN else (),
        )
    if is_among(owner.type, Plain):
        return op.unknown(owner.type)

    classes = [case.cls for case in owner.type - of(NoneType)]
    op.needs(not may_be(owner.type, NoneType))
    fields = [traits.field_type(cls, name) for cls in classes]
    if fields and all(fields):
        return Value(union(filter(None, fields)), source=source)
    return _member(op, classes[0], name) if len(classes) == 1 else op.unknown()


def _static_member(op: Operation, owner: ModuleType | type, name: str) -> Value:
    if isinstance(owner, type) and issubclass(owner, Enum) and name in owner.__members__:
        return known(owner[name])
    member = inspect.getattr_static(owner, name, ABSENT)
    if member is not ABSENT and (isinstance(owner, ModuleType) or not hasattr(member, "__get__")):
        return known(member)
    if owner is str and isinstance(member, MethodDescriptorType):
        return Value(of(MethodDescriptorType), constant=TextMethod(name))
    unknown = op.unknown()
    is_listed = results.of_function(member) and name in vars(owner)  # an inherited constructor would make the subclass
    is_written = isinstance(member, FunctionType | staticmethod | classmethod)
    return unknown._replace(constant=member) if is_listed or is_written else unknown


def _has_built_in_method(cls: type, name: str) -> bool:
    is_built_in = cls in COLLECTIONS or (issubclass(cls, tuple) and name == "_replace")
    return is_built_in and callable(getattr(cls, name, None))


def _member(op: Operation, cls: type, name: str) -> Value:
    """Read a method or a property of the application."""
    member = inspect.getattr_static(cls, name, None)
    if isinstance(member, property):
        return op.unknown(traits.returned_by(member))
    unknown = op.unknown()
    return unknown._replace(constant=member) if hasattr(member, "__get__") else unknown


def _set_attribute(op: Operation, value: Value, owner: Value) -> Value:
    if not _is_subject(op, owner):
        op.subject.share(value.type)
        return op.unknown()
    op.findings.changes_attribute = True
    op.subject.assign(value.type)
    op.frame.forget_attribute()
    if not may_be(value.type, NoneType, object, Plain):
        op.frame.learn(frozenset({Fact("not None", OWN)}))
    return Value()


# -- items -----------------------------------------------------------------------------------------


def _slice(_op: Operation, start: Value, stop: Value, step: Value | None = None) -> Value:
    if not is_among(start.type | stop.type, *INTEGERS, NoneType):
        return Value(of(slice))
    if step is None or step.constant is None:
        return Value(of(_SliceOfIntegers))
    return Value(of(_SliceWithStep if type(step.constant) is int and step.constant else slice))


def _get_item(op: Operation, collection: Value, key: Value) -> Value:
    type_ = collection.type
    if is_among(type_, *MAPPINGS):
        op.hashes(key)
        if not is_among(type_, defaultdict, Counter):
            op.looks_up(collection, key)
        if may_be(type_, defaultdict) and not op.has_member(collection, key):
            op.change(collection, key.type, types.NOTHING, grows=True)
        if not may_be(type_, Counter):
            op.note_item(collection, key)
        if isinstance(collection.constant, Fields) and isinstance(key.constant, str):
            return Value(types.shared(types.from_annotation(collection.constant.hints.get(key.constant, Any))))
        return Value(types.values_of(type_))
    if is_among(type_, list, tuple, Row, str, bytes) and is_among(key.type, slice, _SliceOfIntegers, _SliceWithStep):
        op.needs(not may_be(key.type, slice), decided_by=key)
        return Value(copy_of(type_))
    index = key.constant
    if type(index) is int and all(case.cls is Row and -len(case.parts) <= index < len(case.parts) for case in type_):
        return Value(union(case.parts[index] for case in type_))
    if is_among(type_, *SEQUENCES) and is_among(key.type, *INTEGERS, Plain):
        op.looks_up(collection, key)
        return Value(types.items_of(type_))
    return op.unknown(type_ if is_among(type_, Plain) else types.UNKNOWN)


def _set_item(op: Operation, value: Value, collection: Value, key: Value) -> Value:
    if is_among(collection.type, *MAPPINGS):
        op.hashes(key)
        op.change(collection, key.type, value.type, grows=not op.has_member(collection, key))
        op.note_item(collection, key)
    elif is_among(collection.type, list) and is_among(key.type, _SliceOfIntegers):
        op.change(collection, op.items(value, takes_all=True), grows=True, shrinks=True)
    elif is_among(collection.type, list, deque) and is_among(key.type, *INTEGERS, Plain):
        op.looks_up(collection, key)
        op.change(collection, value.type)
        op.frame.forget(lambda source: source == OWN_ITERATOR, items=True)
    else:
        op.unknown()
    return Value()


def _delete_item(op: Operation, collection: Value, key: Value) -> Value:
    if not is_among(collection.type, list, deque, *MAPPINGS):
        return op.unknown()
    if is_among(collection.type, *MAPPINGS):
        op.hashes(key)
    if not (is_among(collection.type, list) and is_among(key.type, _SliceOfIntegers, _SliceWithStep)):
        op.looks_up(collection, key)
    op.change(collection, shrinks=True)
    return Value()


def copy_of(type_: Type) -> Type:
    """Return the type of a new collection with some of the same items."""
    return union(of(tuple, union(case.parts)) if case.cls is Row else of(case.cls, *case.parts) for case in type_)


def iterate(op: Operation, iterable: Value, /) -> Value:
    is_safe = is_among(iterable.type, *COLLECTIONS, types.SafeIterator)
    home = max((case.home for case in iterable.type), default=types.NEW)
    op.findings.iterates_attribute |= home >= 0
    type_ = of(types.SafeIterator if is_safe else types.AnyIterator, op.items(iterable), home=home)
    return Value(type_, source=OWN_ITERATOR if iterable.source in (OWN, OWN_ITERATOR) else ())


# -- tests -----------------------------------------------------------------------------------------


def _not(op: Operation, value: Value) -> Value:
    op.needs(traits.can_test(value.type))
    return Value(of(bool), if_true=value.if_false, if_false=value.implied_by_truth())


def _is(_op: Operation, left: Value, right: Value) -> Value:
    return Value(of(bool), if_false=left.fact("not None") if right.constant is None else frozenset())


def _contains(op: Operation, item: Value, collection: Value) -> Value:
    if is_among(collection.type, *SETS, *MAPPINGS):
        op.hashes(item)
    elif may_be(collection.type, str, bytes):
        op.needs(is_among(item.type | collection.type, str))
        return Value(of(bool))
    else:
        op.needs(traits.can_equate(item.type | op.items(collection)))
        op.needs(traits.can_hash(item.type) or not may_be(collection.type, types.View, *SETS, *MAPPINGS))
    if collection.source != OWN:
        return Value(of(bool))
    return Value(of(bool), if_true=collection.fact("true") | op.membership(item))


def orders(op: Operation, *values: Value) -> Type:
    """Note that a step compares some values by their order, and return the type that they have if that succeeds."""
    type_ = union(value.type for value in values)
    if is_among(type_, *REALS, Plain) and any(is_among(value.type, *REALS) for value in values):
        return union(_as_number(op, value) for value in values)
    op.needs(traits.can_order(type_))
    return type_


def _as_number(op: Operation, value: Value) -> Type:
    """Return the type of a value that is combined with a number. Plain data is a number too, or fails with every number."""
    if not may_be(value.type, Plain):
        return value.type
    op.needs(condition=False, decided_by=value)
    op.frame.learn(value.fact("number"))
    return of(float)


def _compare(op: Operation, left: Value, right: Value) -> Value:
    sign = op.argument
    if not traits.can_equate(left.type | right.type):
        return op.unknown()
    if sign not in ("==", "!="):
        orders(op, left, right)
    if right.source in (OWN, OWN_LENGTH):
        left, right = right, left
        sign = _MIRRORED[sign]
    bound = right.constant
    if type(bound) is not int or not (left.source == OWN_LENGTH or (left.source == OWN and is_among(left.type, *INTEGERS))):
        return Value(of(bool))
    least_if_true = {">": bound + 1, ">=": bound, "==": bound, "!=": int(bound == 0)}.get(sign, 0)
    least_if_false = {"<=": bound + 1, "<": bound, "!=": bound, "==": int(bound == 0)}.get(sign, 0)
    return Value(of(bool), if_true=_at_least(least_if_true), if_false=_at_least(least_if_false))


def _at_least(size: int) -> frozenset[Fact]:
    return frozenset([Fact("true", OWN), Fact("several items", OWN)][: max(size, 0)])


# -- arithmetic ------------------------------------------------------------------------------------


def negate(op: Operation, value: Value, /) -> Value:
    if not is_among(value.type, *REALS, Decimal, timedelta):
        return op.unknown(value.type if is_among(value.type, Plain) else types.UNKNOWN)
    return Value(value.type | of(int) if may_be(value.type, bool) else value.type)


def _calculate(op: Operation, left: Value, right: Value) -> Value:
    sign = op.argument.removesuffix("=")
    left, right = (value._replace(type=traits.in_arithmetic(value.type)) for value in (left, right))
    both = left.type | right.type
    if (
        is_among(both, *REALS, Plain)
        and sign in ("+", "-")
        and (is_among(left.type, *REALS) or is_among(right.type, *REALS))
    ):
        return Value(number_type(_as_number(op, left) | _as_number(op, right)))
    if is_among(both, *REALS) or is_among(both, *INTEGERS, Decimal):
        return _arithmetic(op, sign, left, right)
    if (sign == "+" and both in (of(str), of(bytes))) or (sign in ("+", "-") and both == of(timedelta)):
        return Value(both)
    if sign == "+" and left.type == of(str) and is_among(right.type, str, Plain):
        op.needs(condition=False, decided_by=right)
        return Value(of(str))
    return _combine(op, sign, left, right)


def _combine(op: Operation, sign: str, left: Value, right: Value) -> Value:
    """Apply an operator to two collections."""
    both = left.type | right.type
    if op.argument == "+=" and is_among(left.type, list, deque):
        op.change(left, op.items(right, takes_all=True), grows=True, shrinks=may_be(left.type, deque))
        return Value(left.type)
    if not _combines_collections(sign, both):
        return op.unknown(
            of(Plain) if is_among(both, *REALS, str, Plain) else results.of_operator(left.type, sign, right.type)
        )
    if sign != op.argument and may_be(left.type, *MUTABLE):
        parts = op.pairs(right) if is_among(both, *MAPPINGS) else (op.items(right),)
        op.change(left, *parts, grows=True, shrinks=True)
        return Value(left.type)
    # The result has the class of one operand, and the items of both.
    parts = op.pairs(Value(both)) if is_among(both, *MAPPINGS) else (types.items_of(both),)
    return Value(union(of(case.cls, *parts) for case in copy_of(both)))


def _combines_collections(sign: str, both: Type) -> bool:
    if is_among(both, list) or is_among(both, tuple, Row):
        return sign == "+"
    if not traits.can_hash(types.without(types.items_of(both), object, Plain)):
        return False
    if is_among(both, Counter):
        return sign in ("+", "-", "|", "&") and is_among(types.values_of(both), *REALS)
    if is_among(both, *SETS):
        return sign in ("|", "&", "-", "^")
    return sign == "|" and is_among(both, *MAPPINGS) and not may_be(both, Counter)


def number_type(operands: Type) -> Type:
    """Return the type of a sum or a product of numbers."""
    return of(next((cls for cls in (Decimal, float, Finite) if may_be(operands, cls)), int))


def _arithmetic(op: Operation, sign: str, left: Value, right: Value) -> Value:
    both = left.type | right.type
    is_constant = isinstance(right.constant, int | float)
    if sign in ("/", "//", "%"):
        is_not_zero = (is_constant and right.constant != 0) or op.frame.knows("true", right)
        is_not_zero |= right.source == OWN_LENGTH and Fact("true", OWN) in op.frame.facts
        op.needs(is_not_zero, decided_by=None if may_be(both, Decimal) else right)  # the error of 0/0 is another one
        return Value(number_type(both | of(Finite) if sign == "/" else both))
    if sign in ("+", "-", "*") or (sign in ("&", "|", "^") and is_among(both, *INTEGERS)):
        return Value(number_type(both))
    if sign in ("<<", ">>") and is_among(both, *INTEGERS):
        op.needs(is_constant and right.constant >= 0, decided_by=right)
        return Value(of(int))
    if sign == "**" and type(right.constant) is int and right.constant > 0:
        return Value(number_type(both))
    return op.unknown(results.of_operator(left.type, sign, right.type))


# -- literals --------------------------------------------------------------------------------------


def to_text(op: Operation, value: Value, specification: Value | None = None) -> Value:
    op.needs(traits.can_print(value.type))
    if specification is not None:
        op.needs(all(_can_format(case.cls, specification.constant) for case in value.type))
    return Value(of(str))


def _can_format(cls: type, specification: Any) -> bool:
    if cls not in (*REALS, str, Decimal):
        return False
    try:
        format(cls(-1), specification)  # only the format "c" depends on the value, and it refuses this one
    except (TypeError, ValueError, OverflowError):
        return False
    return True


def _set(op: Operation, *items: Value) -> Value:
    for item in items:
        op.hashes(item)
    return Value(of(set, union(item.type for item in items)))


def _map(op: Operation, *keys_and_values: Value) -> Value:
    keys = _set(op, *keys_and_values[::2])
    return Value(of(dict, types.items_of(keys.type), union(value.type for value in keys_and_values[1::2])))


def _const_key_map(_op: Operation, *values_and_keys: Value) -> Value:
    *values, keys = values_and_keys
    return Value(of(dict, types.items_of(keys.type), union(value.type for value in values)))


RULES: Final[dict[str, Callable[..., Value]]] = {
    "get_attribute": _get_attribute,
    "set_attribute": _set_attribute,
    "slice": _slice,
    "get_item": _get_item,
    "set_item": _set_item,
    "delete_item": _delete_item,
    "iterate": iterate,
    "not": _not,
    "is": _is,
    "contains": _contains,
    "compare": _compare,
    "negate": negate,
    "invert": lambda op, value: Value(of(int)) if is_among(value.type, int) else op.unknown(),
    "calculate": _calculate,
    "format": to_text,
    "string": lambda *_: Value(of(str)),
    "list": lambda _, *items: Value(of(list, union(item.type for item in items))),
    "tuple": lambda _, *items: Value(of(Row, *(item.type for item in items))),
    "to_tuple": lambda op, items: Value(of(tuple, op.items(items))),
    "set": _set,
    "map": _map,
    "const_key_map": _const_key_map,
}
"""The rule for each step that has one result."""
