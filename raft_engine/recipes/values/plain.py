"""Encodes values as plain msgpack.

This form is used for members and clients before version 4 of the recipes, for states of version 2,
and for values without an annotation.

A large state is encoded in slices. The encoder holds the GIL while it works, so one call for the
whole state would delay the heartbeats, even from another thread.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

import msgspec

from raft_engine.recipes.values.exact import NESTING_MAX
from raft_engine.recipes.values.kinds import SCALARS, in_order, sorted_in_slices

SLICE: Final = 1000
"""The number of items that are encoded in one call, in well under a millisecond."""
CHUNK_BYTES: Final = 64 * 1024
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)
_UNORDERED: Final = (set, frozenset)
_FIXMAP: Final = 0x80
_MAP_16: Final = 0xDE
_FIXARRAY: Final = 0x90
_ARRAY_16: Final = 0xDC
"""These four are msgpack's type bytes for maps and arrays, with counts of 4 bits and of 16 bits."""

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
        copied = {}
        # A comprehension takes a stack frame of its own in Python 3.11, and so would halve the possible depth.
        for key, item in value.items():
            copied[key] = item if type(item) in SCALARS else with_sorted_sets(item)
        return copied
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


def encode_in_slices(state: dict[str, Any]) -> Iterator[bytes]:
    """Yield the same bytes as `encode`, in chunks."""
    chunk = bytearray()
    for piece in _pieces(state):
        chunk += piece
        if len(chunk) >= CHUNK_BYTES:
            yield bytes(chunk)
            chunk.clear()
    if chunk:
        yield bytes(chunk)


def _pieces(value: Any) -> Iterator[bytes]:
    """Yield the encoding of a value in pieces: for a container, its head and then batches of its items."""
    if isinstance(value, dict):
        yield _head(len(value), _FIXMAP, _MAP_16)
        yield from _batches(((key, value[key]) for key in _sorted(value)), is_map=True)
    elif isinstance(value, list | tuple):
        yield _head(len(value), _FIXARRAY, _ARRAY_16)
        yield from _batches(((None, item) for item in value), is_map=False)
    elif isinstance(value, set | frozenset):
        yield _head(len(value), _FIXARRAY, _ARRAY_16)
        yield from _batches(((None, item) for item in _sorted(value)), is_map=False)
    else:
        yield encode(value)


def _batches(pairs: Iterator[tuple[Any, Any]], *, is_map: bool) -> Iterator[bytes]:
    """Encode the items of a container, many in one call. A large item is encoded by itself.

    Args:
        pairs: The keys and items. Only a map has keys, so for an array each key is None.
    """
    batch: list[tuple[Any, Any]] = []
    weight = 0
    for key, item in pairs:
        size = _size(item) if isinstance(item, _CONTAINERS) else 0
        if size > SLICE:
            yield _without_head(batch, is_map=is_map)
            batch = []
            weight = 0
            if is_map:
                yield encode(key)
            yield from _pieces(item)
            continue
        batch.append((key, item))
        weight += 1 + size
        if weight >= SLICE:
            yield _without_head(batch, is_map=is_map)
            batch = []
            weight = 0
    yield _without_head(batch, is_map=is_map)


def _size(container: Any) -> int:
    """Count the items at all levels. The count stops soon after it passes `SLICE`."""
    size = 0
    todo = [container]
    while todo:
        current = todo.pop()
        size += len(current)
        if size > SLICE:
            break
        items = current.values() if isinstance(current, dict) else current
        todo += [item for item in items if isinstance(item, _CONTAINERS)]
    return size


def _without_head(batch: list[tuple[Any, Any]], *, is_map: bool) -> bytes:
    """Encode a batch as a map or array, and cut off the head, so that the items continue the enclosing container."""
    head_bytes = len(_head(len(batch), _FIXARRAY, _ARRAY_16))  # the head of a map is equally long
    container = dict(batch) if is_map else [item for _, item in batch]
    return encode(container)[head_bytes:]


def _head(count: int, type_for_4_bits: int, type_for_16_bits: int) -> bytes:
    """Return the head of a msgpack map or array, with the type byte that suits the size of the count."""
    if count < 16:
        return bytes([type_for_4_bits | count])
    if count < 1 << 16:
        return bytes([type_for_16_bits]) + count.to_bytes(2, "big")
    type_for_32_bits = type_for_16_bits + 1
    return bytes([type_for_32_bits]) + count.to_bytes(4, "big")


def _sorted(keys: Any) -> Iterator[Any]:
    """Return the keys in order."""
    return sorted_in_slices(iter(keys), _sort_key_for)


def _sort_key_for(types: Collection[type]) -> Callable[[Any], Any] | None:
    """Return `_rank` for keys of mixed types, and None for keys of one type, which are compared directly."""
    return _rank if len(types) > 1 else None


def _with_sorted_dicts_and_sets(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_sorted_dicts_and_sets(value[key]) for key in sorted(value, key=_rank)}
    if isinstance(value, set | frozenset):
        return [_with_sorted_dicts_and_sets(item) for item in sorted(value, key=_rank)]
    if isinstance(value, tuple):
        return tuple([_with_sorted_dicts_and_sets(item) for item in value])
    if isinstance(value, list):
        return [_with_sorted_dicts_and_sets(item) for item in value]
    if isinstance(value, msgspec.Struct):
        fields = {name: _with_sorted_dicts_and_sets(getattr(value, name)) for name in value.__struct_fields__}
        return msgspec.structs.replace(value, **fields)
    return value


def _rank(key: Any) -> tuple[str, Any]:
    """Return a sort key that groups values by type, because values of different types may not be comparable."""
    return type(key).__name__, key
