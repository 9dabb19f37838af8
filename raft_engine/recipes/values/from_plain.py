"""Converts plain data to an annotated type.

This is needed for states of version 2, and for attributes whose annotation has changed. Python does
not enforce annotations, so a state may hold None or a scalar of another type anywhere. Such values
are kept as they are.
"""

from __future__ import annotations

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, is_typeddict

import msgspec

from raft_engine.recipes.values.annotations import hints_of
from raft_engine.recipes.values.exact import set_fields
from raft_engine.recipes.values.fields import new_struct
from raft_engine.recipes.values.kinds import SCALARS


def convert(value: Any, annotation: Any) -> Any:
    """Return `value` as the annotated type.

    Raises:
        msgspec.ValidationError: The value has a different structure.
    """
    try:
        return msgspec.convert(value, annotation)
    except Exception as error:  # noqa: BLE001 (a validator of the application may raise anything)
        problem = msgspec.ValidationError(str(error))
    # msgspec has refused some part. Convert the parts one by one, and keep those that may stay as they are.
    cls = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if value is None or cls in SCALARS:
        return value
    if cls in (Union, UnionType):
        for option in arguments:
            try:
                if option is not NoneType:
                    return convert(value, option)
            except msgspec.ValidationError:
                continue
    elif isinstance(cls, type) and isinstance(value, dict):
        return _from_dict(value, cls, arguments, problem)
    elif isinstance(cls, type) and isinstance(value, list | tuple):
        return _from_list(value, cls, arguments, problem)
    raise problem


def _from_dict(value: dict[Any, Any], cls: Any, arguments: tuple[Any, ...], problem: Exception) -> Any:
    if is_typeddict(cls) or dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct):
        hints = hints_of(cls)
        fields = {name: convert(item, hints[name]) for name, item in value.items() if name in hints}
        if is_typeddict(cls):
            return fields
        if issubclass(cls, msgspec.Struct):
            return new_struct(cls, fields)
        record = object.__new__(cls)
        set_fields(record, fields, is_old=True)
        return record
    if not issubclass(cls, Mapping):
        raise problem
    key_type, item_type = (*arguments, Any, Any)[:2]
    items = {convert(key, key_type): convert(item, item_type) for key, item in value.items()}
    if cls is defaultdict:
        factory = get_origin(item_type) or item_type
        return defaultdict(factory if factory in (int, float, str, list, set, dict, Counter, deque) else None, items)
    return cls(items) if issubclass(cls, dict) else items


def _from_list(value: Any, cls: Any, arguments: tuple[Any, ...], problem: Exception) -> Any:
    if hasattr(cls, "_fields"):
        hints = hints_of(cls)
        return cls(*(convert(item, hints.get(name, Any)) for name, item in zip(cls._fields, value, strict=False)))
    if cls is tuple and len(arguments) == len(value) and ... not in arguments:
        return tuple(map(convert, value, arguments))
    if not issubclass(cls, list | tuple | set | frozenset | deque) and not issubclass(list, cls):
        raise problem
    items = [convert(item, arguments[0] if arguments else Any) for item in value]
    return items if issubclass(list, cls) else cls(items)


def like(value: Any, first: Any) -> Any:
    """Convert a dict to the kind of dict that the attribute's first value has."""
    if isinstance(value, dict) and type(first) is defaultdict and first.default_factory is not None:
        return defaultdict(first.default_factory, value)
    if type(value) is dict and type(first) in (Counter, OrderedDict):
        return type(first)(value)
    return value
