"""Converts plain data to an annotated type.

This is needed for snapshots of version 2, which hold plain msgpack (stored/old_snapshots.py), and for attributes
whose annotation has changed. Python does not enforce annotations, so a state may hold None or a scalar of another
type anywhere. Such values are kept as they are.
"""

from __future__ import annotations

import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping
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
        refusal_by_msgspec = msgspec.ValidationError(str(error))
    # msgspec has refused some part. Convert the parts one by one, and keep those that may stay as they are.
    # If that is not possible either, msgspec's refusal is the error, because it says what is wrong with the value.
    cls = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if value is None or cls in SCALARS:
        return value
    if cls in (Union, UnionType):
        for option in arguments:
            if option is NoneType:
                continue
            try:
                return convert(value, option)
            except msgspec.ValidationError:
                continue
        raise refusal_by_msgspec
    converter = _converter_for(value, cls) if isinstance(cls, type) else None
    if converter is None:
        raise refusal_by_msgspec
    return converter(value, cls, arguments)


def _converter_for(value: Any, cls: Any) -> Callable[[Any, Any, tuple[Any, ...]], Any] | None:
    """Return the function that builds a `cls` from the parts of `value`, or None if their structures differ."""
    if isinstance(value, dict):
        if is_typeddict(cls) or dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct):
            return _as_record
        if issubclass(cls, Mapping):
            return _as_mapping
    if isinstance(value, list | tuple):
        if hasattr(cls, "_fields"):
            return _as_named_tuple
        if _accepts_list(cls) or issubclass(cls, list | tuple | set | frozenset | deque):
            return _as_collection
    return None


def _accepts_list(cls: Any) -> bool:
    """Return whether a list is an instance of `cls`, as it is of `Sequence` or `Iterable`."""
    return issubclass(list, cls)


def _as_mapping(value: dict[Any, Any], cls: Any, arguments: tuple[Any, ...]) -> Any:
    key_type = arguments[0] if arguments else Any
    item_type = arguments[1] if len(arguments) > 1 else Any
    items = {convert(key, key_type): convert(item, item_type) for key, item in value.items()}
    if cls is defaultdict:
        # Plain data does not record the factory, so the class of the items serves as one if it is a common class.
        item_class = get_origin(item_type) or item_type
        factory = item_class if item_class in (int, float, str, list, set, dict, Counter, deque) else None
        return defaultdict(factory, items)
    return cls(items) if issubclass(cls, dict) else items


def _as_record(value: dict[Any, Any], cls: Any, _arguments: tuple[Any, ...]) -> Any:
    """Return a dict as a TypedDict, a Struct or a dataclass. Keys that the class does not annotate are dropped."""
    hints = hints_of(cls)
    fields = {name: convert(item, hints[name]) for name, item in value.items() if name in hints}
    if is_typeddict(cls):
        return fields
    if issubclass(cls, msgspec.Struct):
        return new_struct(cls, fields)
    record = object.__new__(cls)
    set_fields(record, fields, is_old=True)
    return record


def _as_named_tuple(value: Any, cls: Any, _arguments: tuple[Any, ...]) -> Any:
    hints = hints_of(cls)
    return cls(*(convert(item, hints.get(name, Any)) for name, item in zip(cls._fields, value, strict=False)))


def _as_collection(value: Any, cls: Any, arguments: tuple[Any, ...]) -> Any:
    has_type_for_each_item = cls is tuple and len(arguments) == len(value) and ... not in arguments
    if has_type_for_each_item:
        return tuple(map(convert, value, arguments, strict=False))
    item_type = arguments[0] if arguments else Any
    items = [convert(item, item_type) for item in value]
    return items if _accepts_list(cls) else cls(items)


def like(value: Any, first: Any) -> Any:
    """Convert a dict to the same kind of dict as `first`, which is the attribute's initial value."""
    if isinstance(value, dict) and type(first) is defaultdict and first.default_factory is not None:
        return defaultdict(first.default_factory, value)
    if type(value) is dict and type(first) in (Counter, OrderedDict):
        return type(first)(value)
    return value
