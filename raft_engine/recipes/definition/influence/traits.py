"""Tells what the values of a type can do without failing, and without running the application's code."""

from __future__ import annotations

import dataclasses
import inspect
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from types import FunctionType, MemberDescriptorType, NoneType
from typing import Any, Final
from uuid import UUID

import msgspec

from raft_engine.recipes.definition.calls import Method
from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.static_types import COLLECTIONS, INTEGERS, REALS, Plain, Row, Type, is_among
from raft_engine.recipes.values.annotations import hints_of

ATOMS: Final = (NoneType, *REALS, str, bytes, Decimal, UUID, date, datetime, timedelta)
_ORDERED: Final = (REALS, (*INTEGERS, Decimal), (str,), (bytes,), (UUID,), (date,), (timedelta,))
"""The classes that can be compared with each other. Two datetimes cannot, if only one has a time zone."""
_INTEGER_FIELDS: Final[dict[type, tuple[str, ...]]] = {
    date: ("year", "month", "day"),
    datetime: ("year", "month", "day", "hour", "minute", "second", "microsecond"),
    timedelta: ("days", "seconds", "microseconds"),
}
_OPERATORS: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "lshift", "rshift", "and", "or", "xor")
_ARITHMETIC: Final = ("__bool__", *(f"__{form}{name}__" for name in _OPERATORS for form in ("", "r", "i")))


def in_arithmetic(type_: Type) -> Type:
    """Return a type with `int` in place of each `IntEnum` that has no operators of its own."""
    return frozenset(types.Case(int) if _calculates_as_int(case.cls) else case for case in type_)


def _calculates_as_int(cls: type) -> bool:
    return issubclass(cls, IntEnum) and all(
        getattr(one, name, None) is getattr(int, name, None) for one in _family(cls) for name in _ARITHMETIC
    )


def can_test(type_: Type) -> bool:
    return all(case.cls in (*ATOMS, *COLLECTIONS, Plain) or _inherits(case.cls, "__bool__", "__len__") for case in type_)


def can_equate(type_: Type) -> bool:
    return _supports(type_, (*COLLECTIONS, Plain), ("__eq__", "__ne__"))


def can_hash(type_: Type) -> bool:
    return _supports(type_, (tuple, Row, frozenset), ("__eq__", "__hash__"))


def can_print(type_: Type) -> bool:
    return _supports(type_, (*COLLECTIONS, Plain), ("__str__", "__repr__", "__format__"))


def can_order(type_: Type) -> bool:
    """Return whether any two values of a type can be compared with `<`."""
    if any(is_among(type_, *group) for group in _ORDERED):
        return True
    [case, *others] = types.union([type_])
    return not others and case.cls in (Row, tuple, list) and all(map(can_order, case.parts))


def _supports(type_: Type, containers: tuple[type, ...], methods: tuple[str, ...], seen: tuple[type, ...] = ()) -> bool:
    """Return whether some special methods are built in or generated, for a value and for all that it contains."""
    for cls, parts, _ in type_:
        if cls in ATOMS or cls in seen:
            continue
        if cls in containers:
            holds = all(_supports(part, containers, methods, seen) for part in parts)
        else:
            fields = (types.from_annotation(hint) for one in _family(cls) for hint in hints_of(one).values())
            holds = _inherits(cls, *methods) and all(_supports(field, containers, methods, (*seen, cls)) for field in fields)
        if not holds:
            return False
    return True


def _is_named_tuple(cls: type) -> bool:
    return issubclass(cls, tuple) and hasattr(cls, "_fields")


def _is_record(cls: type) -> bool:
    has_fields = dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct) or _is_named_tuple(cls)
    return has_fields and bool(hints_of(cls))


def _family(cls: type) -> list[type]:
    children: list[type] = type.__subclasses__(cls)
    return [cls, *(one for child in children for one in _family(child))]


def _inherits(cls: type, *methods: str) -> bool:
    """Return whether a class is a record or an enum, and neither it nor a subclass has written or disabled these methods."""
    if not (_is_record(cls) or issubclass(cls, Enum)):
        return False
    found = (getattr(one, name) for one in _family(cls) for name in (*methods, "__getattribute__") if hasattr(one, name))
    return all(map(_is_provided, found))


def _is_provided(method: Any) -> bool:
    """Return whether a method is built in, or comes from the standard library's `dataclass`, `NamedTuple` or `Enum`."""
    method = getattr(method, "__func__", method)
    if not isinstance(method, FunctionType):
        return inspect.isbuiltin(method) or isinstance(method, type(object.__init__) | type(object.__format__))
    module = method.__globals__.get("__name__", "")
    if module in ("dataclasses", "reprlib"):  # the guard against recursion around a `__repr__`
        return hasattr(method, "__wrapped__") and _is_provided(method.__wrapped__)
    is_generated = method.__code__.co_qualname.startswith("__create_fn__.") or "_tuple_new" in method.__globals__
    return is_generated or module in ("enum", "collections")


def field_type(cls: type, name: str) -> Type | None:
    """Return the type of a field that can be read without running code, or None if there is no such field."""
    if issubclass(cls, Enum) and name in ("name", "value") and inspect.getattr_static(cls, name) is vars(Enum)[name]:
        return types.shared(types.union(types.from_object(getattr(member, name)) for member in cls)) or None
    if name in _INTEGER_FIELDS.get(cls, ()):
        return types.of(int)
    hints = hints_of(cls)
    if name not in hints:
        return None
    for one in _family(cls):
        member = inspect.getattr_static(one, name, None)
        is_slot = isinstance(member, MemberDescriptorType | type(vars(types.Case)["cls"]))  # the latter is a named tuple's
        if not _is_provided(one.__getattribute__) or (hasattr(member, "__get__") and not is_slot):
            return None
    return types.shared(types.from_annotation(hints[name]))


def can_construct(cls: type, positional: int, keywords: list[str], *, is_copy: bool = False) -> bool:
    """Return whether a call of a class only stores its arguments. A copy takes the other fields from its original."""
    methods = ("__new__", "__init__", "__post_init__", "__setattr__", "__del__", "_replace", "_make")
    if type(cls) not in (type, type(msgspec.Struct)) or not _inherits(cls, *methods):
        return False
    if not all(field_type(cls, name) for name in hints_of(cls)):
        return False
    fields: tuple[Any, ...] = ()
    if dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
    elif issubclass(cls, msgspec.Struct):
        fields = msgspec.structs.fields(cls)
    if any(callable(field.default_factory) and not types.made_by(field.default_factory) for field in fields):
        return False
    if is_copy and len(fields) not in (0, len(inspect.signature(cls).parameters)):  # a copy lacks each `InitVar`
        return False
    try:
        signature = inspect.signature(cls)
        bind = signature.bind_partial if is_copy else signature.bind
        bind(*range(positional), **dict.fromkeys(keywords))
    except (TypeError, ValueError):
        return False
    return True


def constructed(cls: type, fields: dict[str, Type]) -> Type:
    """Return the type of a record that gets these fields. Python does not check them against their annotations."""
    is_typed = all(_fits(type_, field_type(cls, name) or types.UNKNOWN) for name, type_ in fields.items())
    return types.of(cls if is_typed else types.Mistyped)


def _fits(type_: Type, declared: Type) -> bool:
    return all(any(_case_fits(case, wanted) for wanted in declared) for case in type_)


def _case_fits(case: types.Case, wanted: types.Case) -> bool:
    if object in (case.cls, wanted.cls) or (wanted.cls is float and case.cls in REALS):
        return True
    parts = (types.union(case.parts),) if wanted.cls is tuple else case.parts
    return wanted.cls in case.cls.__mro__ and len(parts) == len(wanted.parts) and all(map(_fits, parts, wanted.parts))


def returned_by(function: Any) -> Type:
    """Return the type that the annotations of a function, a command or a property promise."""
    if isinstance(function, Method):
        function = function.method
    elif isinstance(function, property):
        function = function.fget
    elif isinstance(function, staticmethod | classmethod):
        function = function.__func__
    annotation = function if isinstance(function, type) else hints_of(function).get("return", Any)
    return types.shared(types.from_annotation(annotation))
