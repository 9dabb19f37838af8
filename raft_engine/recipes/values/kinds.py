"""The kinds of values that a replicated state may hold: how each is taken apart and put together.

A value consists of *fields*, which are its attributes, and *parts*, which are its contents. The parts of
a list are its items, and those of a date are its year, month and day. The parts of a set are sorted, so that
they are the same in every process.

The table `KINDS`, at the end, lists the supported classes. It calls methods as in `list.extend(value, parts)`
where a subclass's own version of the method must not run.
"""

from __future__ import annotations

import dataclasses
import functools
import ipaddress
import re
import sys
from bisect import bisect
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from itertools import chain, islice
from pathlib import PosixPath, PurePosixPath
from random import Random
from types import FunctionType, MemberDescriptorType, NoneType, SimpleNamespace
from typing import Any, Final, Generic, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from raft_engine.service.state_machine import ServedMachine

SLICE: Final = 1000
"""The number of items for one call into C, which holds the GIL. The number must be even, because the
parts of a dictionary are its keys and values in turn.
"""
SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes})


class Kind(NamedTuple):
    """How the instances of a class are taken apart and put together.

    Attributes:
        parts: Returns the contents of a value.
        build: Returns a value of a class from its parts; None if the kind has `fill` instead.
        fill: Puts parts into an empty value. Such a value may contain itself.
    """

    name: str
    parts: Callable[[Any], Iterable[Any]]
    build: Callable[[Any, list[Any]], Any] | None = None
    fill: Callable[[Any, list[Any]], object] | None = None


@functools.lru_cache(maxsize=1024)
def kind_of(cls: type) -> Kind | None:
    """Return the kind of a class, or None if its instances cannot be kept."""
    if cls in KINDS:
        return KINDS[cls]
    if issubclass(cls, ServedMachine):  # a value that refers back to its state machine
        return None
    if cls is re.Pattern:
        return PATTERN
    if cls.__module__.startswith("pydantic_core") and cls.__name__ in ("Url", "MultiHostUrl"):
        return URL
    if issubclass(cls, Enum):
        return ENUM
    if issubclass(cls, msgspec.Struct):
        return STRUCT
    base = next((ancestor for ancestor in cls.__mro__ if ancestor in KINDS), None)
    if base is not None:
        return KINDS[base]
    return OBJECT if _holds_only_attributes(cls) else None


def _holds_only_attributes(cls: Any) -> bool:
    """Return whether an instance can be rebuilt from its attributes alone.

    That is not assumed of a class that is written in C or has its own `__new__`. Among the classes of the
    standard library, it is assumed only of dataclasses.
    """
    own_classes = [base for base in cls.__mro__ if base not in (object, Generic)]  # these are in C, but hold no data
    # A class written in Python declares `__slots__`, or its instances have a `__dict__` of its own or of a base class.
    is_written_in_python = all(
        "__dict__" in vars(base) or "__slots__" in vars(base) or base.__dictoffset__ for base in own_classes
    )
    is_standard = cls.__module__.partition(".")[0] in sys.stdlib_module_names and not dataclasses.is_dataclass(cls)
    has_default_new: bool = cls.__new__ is object.__new__
    return is_written_in_python and has_default_new and not is_standard


@functools.lru_cache(maxsize=1024)
def has_identity(cls: type) -> bool:
    """Return whether it matters that two places hold the same instance, as opposed to equal instances.

    It matters for a struct or dataclass, unless that is frozen and compared by value. For any other class,
    it matters if the instances are mutable, which their kind shows by having `fill`.
    """
    kind = kind_of(cls)
    if kind is STRUCT:
        config = getattr(cls, "__struct_config__", None)
    else:
        config = getattr(cls, "__dataclass_params__", None)
    if config is not None:
        return not (config.frozen and config.eq)
    return kind is not None and kind.fill is not None


def is_record(cls: type) -> bool:
    """Return whether a class is a dataclass, struct, enum or tuple, such as a named tuple."""
    return dataclasses.is_dataclass(cls) or issubclass(cls, Enum | msgspec.Struct | tuple)


# --- fields ---------------------------------------------------------------------------------------


def fields_of(value: Any) -> dict[str, Any]:
    """Return the attributes of an instance. Cached properties are left out, because a mere read sets them."""
    layout = layout_of(type(value))  # type: ignore[arg-type]
    if layout is None:
        return {}
    slots, cached = layout
    fields = {name: getattr(value, name) for name in slots if hasattr(value, name)}
    fields.update(getattr(value, "__dict__", ()))
    for name in cached:
        fields.pop(name, None)
    return fields


def slots_of(cls: type) -> tuple[str, ...]:
    """Return the fields of a class that are not stored in a `__dict__`."""
    layout = layout_of(cls)
    if layout is None:
        return ()
    slots, _cached = layout
    return slots


@functools.lru_cache(maxsize=1024)
def layout_of(cls: type) -> tuple[tuple[str, ...], frozenset[str]] | None:
    """Return the slots and the cached properties of a class, or None if the class has no fields to store."""
    if issubclass(cls, msgspec.Struct):
        return cls.__struct_fields__, frozenset()
    has_only_parts = cls in KINDS and cls is not SimpleNamespace
    if has_only_parts or issubclass(cls, Enum | re.Pattern):
        return None
    members: list[tuple[str, Any]] = []
    for base in reversed(cls.__mro__):
        if base not in KINDS:
            members.extend(vars(base).items())
    slots = tuple(name for name, member in members if isinstance(member, MemberDescriptorType))
    cached = frozenset(name for name, member in members if isinstance(member, functools.cached_property))
    if Generic in cls.__mro__:  # `Page[int](…)` notes its type arguments in the object, and `Page(…)` does not
        cached |= {"__orig_class__"}
    return slots, cached


# --- sets in a fixed order ------------------------------------------------------------------------


class SortedSet(set[Any]):
    """A set that iterates in sorted order, and so in the same order in every process."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return in_order(self)

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        first = min(set.__iter__(self), key=rank)
        self.remove(first)
        return first

    def __reduce__(self) -> tuple[Any, ...]:
        """Make a copy of this set an ordinary set."""
        return set, ([*set.__iter__(self)],)

    def __repr__(self) -> str:
        return "{" + ", ".join(map(repr, self)) + "}" if self else "set()"


def _returning_sorted_set(set_method: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method of `set`, which returns a plain set even for a subclass."""

    def operation(self: SortedSet, *others: Any) -> Any:
        result = set_method(self, *others)
        return result if result is NotImplemented else SortedSet(result)

    return operation


_SET_METHODS: Final = ("copy", "union", "intersection", "difference", "symmetric_difference")
_SET_OPERATORS: Final = ("__or__", "__and__", "__sub__", "__xor__", "__ror__", "__rand__", "__rsub__", "__rxor__")
for _name in (*_SET_METHODS, *_SET_OPERATORS):
    setattr(SortedSet, _name, _returning_sorted_set(getattr(set, _name)))


def in_order(items: set[Any] | frozenset[Any]) -> Iterator[Any]:
    """Yield the items of a set in an order that is the same in every process."""
    unsorted = set.__iter__(items) if isinstance(items, set) else frozenset.__iter__(items)
    return sorted_in_slices(unsorted, _sort_key_for)


def _sort_key_for(types: set[type]) -> Callable[[Any], Any] | None:
    """Return the key function for items of these types, or None if the items can be compared directly."""
    return None if types in ({str}, {int}, {bytes}) else rank


def sorted_in_slices(items: Iterator[Any], key_for: Callable[[set[type]], Callable[[Any], Any] | None]) -> Iterator[Any]:
    """Yield items in sorted order. Many items are first divided into ranges, so that no single sort
    holds the GIL for long.

    Args:
        key_for: Gets the types that occur among the items, and returns the `key` for `sorted`.
    """
    unsorted: list[Any] = []
    types: set[type] = set()
    while batch := [*islice(items, SLICE)]:
        unsorted += batch
        types.update(map(type, batch))
    key = key_for(types)
    if len(unsorted) <= SLICE:
        yield from sorted(unsorted, key=key)
        return
    ranges = deque(_move_into_ranges(unsorted, key))
    while ranges:
        yield from sorted(ranges.popleft(), key=key)


def _move_into_ranges(items: list[Any], key: Callable[[Any], Any] | None) -> list[list[Any]]:
    """Empty `items` into unsorted lists of about `SLICE` items. Each list has lower items than the next one."""
    sample = items[::SLICE]
    borders = sorted(item if key is None else key(item) for item in sample)
    ranges: list[list[Any]] = [[] for _ in range(len(borders) + 1)]
    while items:
        item = items.pop()
        sort_key = item if key is None else key(item)
        ranges[bisect(borders, sort_key)].append(item)
    return ranges


def rank(value: Any) -> tuple[str, Any]:
    """Return a key by which any two values can be sorted: first by the name of their type, then by their content."""
    cls: type = type(value)
    if cls in SCALARS:
        is_nan = value != value  # noqa: PLR0124
        if is_nan:
            return "nan", 0
        if value is None:
            return "NoneType", 0
        return cls.__name__, value
    if isinstance(value, type | FunctionType):
        return "type", value.__qualname__
    kind = kind_of(cls)
    if kind is None:
        return cls.__qualname__, []
    content = chain(fields_of(value).values(), kind.parts(value))
    return cls.__qualname__, [*map(rank, content)]


# --- taking values apart and putting them together ------------------------------------------------


def _pairs(value: Any) -> Iterable[Any]:
    """Return the keys and values of a dictionary in turn. An `items` method of a subclass is not called."""
    items: Iterable[Any] = OrderedDict.items(value) if isinstance(value, OrderedDict) else dict.items(value)
    return chain.from_iterable(items)


def _fill_dict(value: Any, parts: list[Any], first: int = 0) -> None:
    """Reverse `_pairs`: add the keys and values that alternate in `parts`, from the position `first` on."""
    for start in range(first, len(parts), SLICE):
        stop = start + SLICE
        keys = parts[start:stop:2]
        items = parts[start + 1 : stop : 2]
        pairs = zip(keys, items, strict=True)
        if isinstance(value, OrderedDict):
            for key, item in pairs:
                OrderedDict.__setitem__(value, key, item)
        else:
            dict.update(value, pairs)


def _defaultdict_parts(value: Any) -> Iterable[Any]:
    return chain((value.default_factory,), _pairs(value))


def _fill_defaultdict(value: Any, parts: list[Any]) -> None:
    value.default_factory = parts[0]
    _fill_dict(value, parts, first=1)


def _deque_parts(value: Any) -> Iterable[Any]:
    return chain((value.maxlen,), value)


def _fill_deque(value: Any, parts: list[Any]) -> None:
    maxlen = parts[0]
    items = parts[1:]
    deque.__init__(value, items, maxlen)


def _fill_set(value: Any, parts: list[Any]) -> None:
    for at in range(0, len(parts), SLICE):
        set.update(value, parts[at : at + SLICE])


def _zone(value: datetime | time) -> Any:
    """Return the time zone. A zone of a third-party library is replaced by its fixed offset."""
    if value.tzinfo is None or type(value.tzinfo) in (timezone, ZoneInfo):
        return value.tzinfo
    offset = value.utcoffset()
    return None if offset is None else timezone(offset)


def _clock(value: datetime | time) -> tuple[Any, ...]:
    return value.hour, value.minute, value.second, value.microsecond, _zone(value), value.fold


def _construct(cls: Any, parts: list[Any], **options: Any) -> Any:
    """Create a value of a class in `KINDS`, or of a subclass, with its parts as the arguments.

    A subclass may have a constructor with other parameters. So if the base class does all its work in
    `__new__`, only that method is called.
    """
    base: Any = cls if cls in KINDS else next(ancestor for ancestor in cls.__mro__ if ancestor in KINDS)
    does_all_work_in_new = base.__init__ is object.__init__
    if does_all_work_in_new:
        return base.__new__(cls, *parts, **options)
    return cls(*parts, **options)


def _construct_with_fold(cls: Any, parts: list[Any]) -> Any:
    """Create a time or datetime. Its last part is `fold`, which must be passed by name."""
    return _construct(cls, parts[:-1], fold=parts[-1])


def _as_text(name: str) -> Kind:
    return Kind(name, lambda value: (str(value),), build=_construct)


def _scalar_subclass(base: Any, parts_of: Callable[[Any], Iterable[Any]]) -> Kind:
    """Return the kind of a scalar's subclasses."""
    return Kind(base.__name__, parts_of, build=lambda cls, parts: base.__new__(cls, _only(base, parts)))


def _only(cls: type, parts: list[Any]) -> Any:
    """Return the only part, after checking its type. Without the check, `bytes` would take a number
    as a length.
    """
    if [*map(type, parts)] != [cls]:
        raise ValueError(f"expected one {cls.__name__}")
    return parts[0]


def _enum_parts(member: Any) -> tuple[Any, ...]:
    """Return `(value,)` for a member whose value is a scalar, and `(None, name)` for any other member."""
    if type(member.value) in SCALARS:
        return (member.value,)
    return None, member.name


def _enum_member(cls: Any, parts: list[Any]) -> Any:
    """Return the member that a result of `_enum_parts` stands for."""
    if len(parts) == 1:
        return cls(parts[0])
    return cls[parts[1]]


def _partial_parts(value: Any) -> tuple[Any, ...]:
    return value.func, value.args, tuple(value.keywords.items())


def _build_partial(cls: Any, parts: list[Any]) -> Any:
    function = parts[0]
    args = parts[1]
    return cls(function, *args, **dict(parts[2]))


# --- the table of kinds ---------------------------------------------------------------------------


OBJECT: Final[Kind] = Kind("object", lambda _: (), fill=lambda _value, _parts: None)
STRUCT: Final[Kind] = Kind("struct", lambda _: ())
"""Ordinary objects and structs have only fields. A struct has neither `build` nor `fill`: see `fields.new_struct`."""
ENUM: Final[Kind] = Kind("enum", _enum_parts, build=_enum_member)
_ADDRESSES: Final = [
    getattr(ipaddress, f"IPv{version}{what}") for version in (4, 6) for what in ("Address", "Network", "Interface")
]
KINDS: Final[dict[type, Kind]] = {
    list: Kind("list", list.__iter__, fill=list.extend),
    dict: Kind("dict", _pairs, fill=_fill_dict),
    OrderedDict: Kind("OrderedDict", _pairs, fill=_fill_dict),
    Counter: Kind("Counter", _pairs, fill=_fill_dict),
    defaultdict: Kind("defaultdict", _defaultdict_parts, fill=_fill_defaultdict),
    deque: Kind("deque", _deque_parts, fill=_fill_deque),
    set: Kind("set", in_order, fill=_fill_set),
    SortedSet: Kind("SortedSet", in_order, fill=_fill_set),
    bytearray: Kind("bytearray", lambda value: (bytes(value),), fill=lambda value, parts: value.extend(_only(bytes, parts))),
    Random: Kind("Random", Random.getstate, fill=lambda value, parts: value.setstate(tuple(parts))),
    SimpleNamespace: OBJECT._replace(name="SimpleNamespace"),
    tuple: Kind("tuple", tuple.__iter__, build=tuple.__new__),
    frozenset: Kind("frozenset", in_order, build=frozenset.__new__),
    str: _scalar_subclass(str, lambda value: (str.__str__(value),)),
    int: _scalar_subclass(int, lambda value: (int.__int__(value),)),
    float: _scalar_subclass(float, lambda value: (float.__float__(value),)),
    bytes: _scalar_subclass(bytes, lambda value: (bytes(value),)),
    complex: Kind("complex", lambda value: (value.real, value.imag), build=_construct),
    range: Kind("range", lambda value: (value.start, value.stop, value.step), build=_construct),
    Decimal: _as_text("Decimal"),
    Fraction: Kind("Fraction", lambda value: (value.numerator, value.denominator), build=_construct),
    UUID: _as_text("UUID"),
    PurePosixPath: _as_text("PurePosixPath"),
    PosixPath: _as_text("PosixPath"),
    **{cls: _as_text(cls.__name__) for cls in _ADDRESSES},
    date: Kind("date", lambda value: (value.year, value.month, value.day), build=_construct),
    time: Kind("time", _clock, build=_construct_with_fold),
    datetime: Kind(
        "datetime", lambda value: (value.year, value.month, value.day, *_clock(value)), build=_construct_with_fold
    ),
    timedelta: Kind("timedelta", lambda value: (value.days, value.seconds, value.microseconds), build=_construct),
    timezone: Kind("timezone", lambda value: value.__getinitargs__(), build=_construct),
    ZoneInfo: Kind("ZoneInfo", lambda value: (value.key,), build=_construct),
    msgspec.msgpack.Ext: Kind("Ext", lambda value: (value.code, bytes(value.data)), build=_construct),
    msgspec.Raw: Kind("Raw", lambda value: (bytes(value),), build=_construct),
    memoryview: Kind("memoryview", lambda value: (bytes(value),), build=_construct),
    msgspec.UnsetType: Kind("UNSET", lambda _: (), build=lambda _cls, _parts: msgspec.UNSET),
    functools.partial: Kind("partial", _partial_parts, build=_build_partial),
}
PATTERN: Final[Kind] = Kind(
    "Pattern", lambda value: (value.pattern, value.flags), build=lambda _cls, parts: re.compile(*parts)
)
URL: Final[Kind] = Kind("Url", lambda value: (str(value),), build=lambda cls, parts: cls(_only(str, parts)))
"""Patterns and URLs occur in the fields of Pydantic models. They are not in `KINDS`, because that would
change the ids of stored programs. Instead they get names like the application's classes, so a call that contains one is written
only if the programs of all members have that class.
"""
BUILT_IN: Final[dict[str, type]] = {kind.name: cls for cls, kind in KINDS.items()}
BY_NAME: Final = {kind.name: kind for kind in (*KINDS.values(), OBJECT, STRUCT, ENUM, PATTERN, URL)}
