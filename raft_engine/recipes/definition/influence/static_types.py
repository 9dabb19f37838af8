"""Describes the types of values, as far as annotations and known objects tell them."""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable
from decimal import Decimal
from types import FunctionType, UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin, is_typeddict

from raft_engine.recipes.definition.influence.instructions import UnknownCodeError, translate
from raft_engine.recipes.values.annotations import ANNOTATION_DEPTH, bare
from raft_engine.recipes.values.coercion import is_abstract_collection
from raft_engine.recipes.values.kinds import SCALARS, SortedSet


class Machine:
    """Stands for the replicated object."""


class Plain:
    """Stands for plain data of any type, which an unannotated parameter of a command receives."""


class Finite(float):
    """Stands for a float that is neither infinite nor NaN."""


class Row(tuple[Any, ...]):
    """Stands for a tuple of a known length."""

    __slots__ = ()


class View:
    """Stands for the keys, values or items of a mapping, or for a range."""


class SafeIterator:
    """Stands for an iterator that cannot fail, and that no other code uses."""


class AnyIterator:
    """Stands for an iterator whose use may have any effect."""


class WithFactory:
    """Stands for a defaultdict whose factory may run any code."""


class Mistyped:
    """Stands for a record whose fields may not fit their annotations."""


class Unbound:
    """Stands for the value of a variable that has none."""


MAPPINGS: Final = (dict, OrderedDict, defaultdict, Counter)
SETS: Final = (set, frozenset)
MUTABLE: Final = (list, deque, set, *MAPPINGS)
SEQUENCES: Final = (list, deque, tuple, Row, str, bytes)
COLLECTIONS: Final = (*SEQUENCES, *SETS, *MAPPINGS, View)
INTEGERS: Final = (bool, int)
REALS: Final = (*INTEGERS, Finite, float)

NEW: Final = -1
SHARED: Final = -2
_INSPECTED_ITEMS_MAX: Final = 32


class Case(NamedTuple):
    """One class that a value may have. `object` stands for any class.

    Attributes:
        parts: The type of the items, those of the keys and values of a mapping, or that of each item of a `Row`.
        home: Who else can reach a mutable collection. It is `NEW`, `SHARED` with other data, or belongs to the attribute
            alone: 0 is the attribute's value, 1 an item of it, and so on. An iterator has the home of its collection.
    """

    cls: type
    parts: tuple[frozenset[Case], ...] = ()
    home: int = NEW


Type = frozenset[Case]


def of(cls: type, *parts: Type, home: int = NEW) -> Type:
    return frozenset({Case(cls, parts, home)})


UNKNOWN: Final = of(object)
NOTHING: Final[Type] = frozenset()
"""The type of the items of an empty collection."""


def is_among(type_: Type, *classes: type) -> bool:
    return all(case.cls in classes for case in type_)


def may_be(type_: Type, *classes: type) -> bool:
    return any(case.cls in classes for case in type_)


def union(types: Iterable[Type], depth: int = ANNOTATION_DEPTH) -> Type:
    """Return the type that covers all these. Parts below `depth` become unknown, so that no type grows for ever."""
    return _merged(NOTHING.union(*types), depth) if depth else UNKNOWN


@functools.lru_cache(maxsize=1024)
def _merged(cases: Type, depth: int) -> Type:
    similar: dict[tuple[type, int, int], list[tuple[Type, ...]]] = {}
    for case in cases:
        similar.setdefault((case.cls, case.home, len(case.parts)), []).append(case.parts)
    return frozenset(
        Case(cls, tuple(union(column, depth - 1) for column in zip(*rows, strict=True)), home)
        for (cls, home, _), rows in similar.items()
    )


def items_of(type_: Type) -> Type:
    """Return the type that a loop over a value yields."""
    without_parts = {str: of(str), bytes: of(int), Plain: of(Plain)}
    items: list[Type] = []
    for case in type_:
        items += case.parts if case.cls is Row else case.parts[:1] or [without_parts.get(case.cls, UNKNOWN)]
    return union(items)


def values_of(type_: Type) -> Type:
    """Return the type that the lookup of a key or an index gives."""
    return union(case.parts[1] if case.cls in MAPPINGS else items_of(frozenset({case})) for case in type_)


@functools.lru_cache(maxsize=1024)
def shared(type_: Type) -> Type:
    """Return the type of a value that other data can reach too."""
    return union(of(case.cls, *map(shared, case.parts), home=SHARED if case.cls in MUTABLE else NEW) for case in type_)


def without(type_: Type, *classes: type) -> Type:
    """Return a type without the cases of these classes, at any depth."""
    kept = (case for case in type_ if case.cls not in classes)
    return union(of(cls, *(without(part, *classes) for part in parts), home=home) for cls, parts, home in kept)


def from_annotation(annotation: Any, depth: int = ANNOTATION_DEPTH) -> Type:
    annotation = bare(annotation)
    cls = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if cls is Literal:
        return union(map(from_object, arguments))
    if not depth or cls is Any:
        return UNKNOWN
    parts = [from_annotation(argument, depth - 1) for argument in arguments]
    if cls in (Union, UnionType):
        return union(parts)
    if cls is tuple and arguments and arguments[-1] is not ...:
        return of(Row, *parts)
    first, second, *_ = *parts, UNKNOWN, UNKNOWN
    if cls is Counter:
        return of(Counter, first, of(int))
    if cls in MAPPINGS or is_typeddict(cls):
        return of(cls if cls is OrderedDict else dict, first, second)  # an annotation gives a defaultdict no factory
    if cls in (list, deque, tuple, *SETS):
        return of(cls, first)
    return of(cls) if isinstance(cls, type) and not is_abstract_collection(cls) else UNKNOWN


def from_object(value: Any, depth: int = ANNOTATION_DEPTH, *, if_empty: Type = UNKNOWN) -> Type:
    """Return the type of an object. The first items of a collection stand for all, and `if_empty` for those of an empty one."""
    cls = set if type(value) is SortedSet else type(value)
    if cls is float and math.isfinite(value):
        return of(Finite)
    if cls not in (*MUTABLE, tuple, frozenset):
        return of(cls)

    def type_of_all(items: Iterable[Any]) -> Type:
        if not depth:
            return UNKNOWN
        unsorted = set.__iter__(items) if isinstance(items, set) else items
        inspected = list(itertools.islice(unsorted, _INSPECTED_ITEMS_MAX))
        return union(from_object(item, depth - 1, if_empty=if_empty) for item in inspected) or if_empty

    if cls is tuple and len(value) <= _INSPECTED_ITEMS_MAX:
        return of(Row, *(type_of_all([item]) for item in value))
    if cls not in MAPPINGS:
        return of(cls, type_of_all(value))
    if cls is Counter:
        return of(Counter, type_of_all(value), of(int))
    if cls is not defaultdict or value.default_factory is None:
        return of(cls if cls is OrderedDict else dict, type_of_all(value), type_of_all(value.values()))
    made = made_by(value.default_factory)
    return (
        of(defaultdict, type_of_all(value), made | type_of_all(value.values()) if value else made)
        if made
        else of(WithFactory)
    )


def made_by(factory: Any) -> Type:
    """Return the type that a factory such as `list` or `lambda: 0` makes, or nothing if it may run other code."""
    if factory in (*SCALARS, *MUTABLE, tuple, frozenset, Decimal):
        return from_annotation(factory)
    if isinstance(factory, FunctionType) and not factory.__code__.co_argcount:
        with contextlib.suppress(UnknownCodeError):
            steps = [step for step, _ in translate(factory.__code__)]
            if [step.action for step in steps] == ["constant", "return"]:
                return from_object(steps[0].argument)
    return NOTHING
