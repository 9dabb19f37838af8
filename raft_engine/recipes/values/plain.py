"""Encodes values as plain msgpack.

This form is used for values without an annotation, for plain entries and their results (calling/codec.py), and for
attributes whose annotation has changed.
"""

from __future__ import annotations

import gc
from collections import deque
from typing import Any, Final

import msgspec

from raft_engine.recipes.values.exact import NESTING_MAX
from raft_engine.recipes.values.kinds import SCALARS, in_order

_UNORDERED: Final = (set, frozenset)

_encode_sorted: Final = msgspec.msgpack.Encoder(order="deterministic").encode
_encode_unsorted: Final = msgspec.msgpack.Encoder().encode


def encode(value: object) -> bytes:
    """Encode a small value with its dicts and sets sorted."""
    try:
        return _encode_sorted(value)
    except TypeError:  # the encoder orders only dicts with string keys
        return _encode_unsorted(_with_sorted_dicts_and_sets(value))


def encode_in_order(value: object) -> bytes:
    """Encode a value with its sets sorted, and its dicts in their own order."""
    return _encode_unsorted(with_sorted_sets(value))


def with_sorted_sets(value: Any) -> Any:
    """Return a value in which sorted lists replace the sets."""
    if isinstance(value, dict):
        if type(value) is dict and SCALARS.issuperset(map(type, value.values())):
            return value
        return {key: item if type(item) in SCALARS else with_sorted_sets(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return value if SCALARS.issuperset(map(type, value)) else [*map(with_sorted_sets, value)]
    if isinstance(value, _UNORDERED):
        return [*map(with_sorted_sets, in_order(value))]
    if type(value) is deque:
        return [*map(with_sorted_sets, value)]
    return value


def is_too_deep(decoded: object) -> bool:
    """Return whether a decoded value has more than `NESTING_MAX` levels."""
    level = [decoded]
    for _ in range(NESTING_MAX + 1):
        level = gc.get_referents(*level)  # the items of the lists and dicts of this level
        if not level:
            return False
    return True


def _with_sorted_dicts_and_sets(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_sorted_dicts_and_sets(value[key]) for key in sorted(value, key=rank_by_type)}
    if isinstance(value, set | frozenset):
        return [_with_sorted_dicts_and_sets(item) for item in sorted(value, key=rank_by_type)]
    if isinstance(value, tuple):
        return tuple([_with_sorted_dicts_and_sets(item) for item in value])
    if isinstance(value, list):
        return [_with_sorted_dicts_and_sets(item) for item in value]
    if isinstance(value, msgspec.Struct):
        fields = {name: _with_sorted_dicts_and_sets(getattr(value, name)) for name in value.__struct_fields__}
        return msgspec.structs.replace(value, **fields)
    return value


def rank_by_type(key: Any) -> tuple[str, Any]:
    """Return a sort key that groups values by type, because values of different types may not be comparable."""
    return type(key).__name__, key
