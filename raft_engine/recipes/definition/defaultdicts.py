"""Undoes what a query inserts by reading a missing key of a `defaultdict`.

Only one node runs a query, so the inserted key would make that node's state differ. Python offers no hook for the
insertion. But a dict keeps new keys at its end, so it is enough to know each `defaultdict` and its length.

An attribute that is itself a `defaultdict` costs next to nothing. An attribute with *nested* ones is searched before
each query, which takes time in proportion to its containers.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, get_args

from raft_engine.recipes.definition.uses import used_beside
from raft_engine.recipes.values.annotations import bare, classes_in, mentioned_by
from raft_engine.recipes.values.kinds import SCALARS, fields_of, kind_of


def with_nested_defaultdicts(cls: type, annotations: Mapping[str, Any], first_values: Mapping[str, Any]) -> set[str]:
    """Return the attributes whose annotation or first value has a `defaultdict` below its top level.

    If a command makes a `defaultdict`, a nested `dict` in the annotation of an attribute that it changes counts too.
    """
    beside_defaultdict = used_beside(cls, "defaultdict")
    by_annotation = {
        name
        for name, annotation in annotations.items()
        if _leads_to(bare(annotation), Mapping if name in beside_defaultdict else defaultdict)
    }
    by_value = {name for name, value in first_values.items() if _defaultdicts_in(_parts_of(value))}
    return by_annotation | by_value


def defaultdicts_of(machine: object, names: Iterable[str], nested: Collection[str]) -> list[defaultdict[Any, Any]]:
    """Return each `defaultdict` in the attributes with these names."""
    found: list[defaultdict[Any, Any]] = []
    for name in names:
        value = getattr(machine, name, None)
        if name in nested:
            found += _defaultdicts_in([value])
        elif isinstance(value, defaultdict):
            first_item = next(iter(value.values()), None)  # the factory makes all items alike
            found += _defaultdicts_in([value]) if isinstance(first_item, defaultdict) else [value]
    return found


@contextlib.contextmanager
def insertions_undone(found: list[defaultdict[Any, Any]]) -> Iterator[None]:
    """Remove the keys that the block adds to these dicts."""
    lengths = [*map(len, found)]
    try:
        yield
    finally:
        for one, length in zip(found, lengths, strict=True):
            while len(one) > length:
                one.popitem()


def _leads_to(annotation: Any, wanted: type) -> bool:
    """Return whether the arguments of an annotation, or the fields of its classes, name a subclass of `wanted`."""
    in_arguments = {cls for argument in get_args(annotation) for cls in classes_in(argument)}
    in_fields: set[type] = set()
    todo = [*classes_in(annotation)]
    while todo:
        cls = todo.pop()
        if cls.__module__ not in ("builtins", "collections", "collections.abc", "typing", "types"):
            new = set(mentioned_by(cls)) - in_fields
            in_fields |= new
            todo += new
    return any(issubclass(cls, wanted) for cls in in_arguments | in_fields)


def _defaultdicts_in(values: Iterable[Any]) -> list[defaultdict[Any, Any]]:
    """Return each `defaultdict` among the values, and at any depth within them."""
    found: list[defaultdict[Any, Any]] = []
    seen: set[int] = set()
    while level := {id(value): value for value in values if type(value) not in SCALARS and id(value) not in seen}:
        seen.update(level)
        found += [value for value in level.values() if isinstance(value, defaultdict)]
        holders = [value for value in level.values() if not _holds_only_numbers(value)]
        values = chain.from_iterable(map(_parts_of, holders))
    return found


def _holds_only_numbers(value: object) -> bool:
    return type(value) is defaultdict and value.default_factory in (int, float)


def _parts_of(value: Any) -> Iterable[Any]:
    """Return the items and the fields of a value."""
    if kind_of(type(value)) is None:  # type: ignore[arg-type]
        return ()  # the value cannot be state
    fields = fields_of(value).values()
    if isinstance(value, dict):
        return chain(fields, dict.values(value))
    return chain(fields, value) if isinstance(value, list | tuple | deque) else fields
