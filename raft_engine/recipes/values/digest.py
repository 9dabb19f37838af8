"""The digests by which nodes compare the attributes of a replicated class.

**Problem.** All nodes read their states at the same entry, and apply no entry meanwhile. Equal
values must have equal digests, because a node that differs leaves service.

**Why the simple answer fails.** The encoding of a snapshot takes seconds, during which no node would
answer. It also records which places hold the same object, and a restore separates the state from the
constants of a module.

**Design.** `Frozen` only notes what each object refers to, which is many times faster. Another thread
then hashes these notes, while commands change the objects again. The hash of an object covers the name
of its class, its *fields* (attributes) and its *parts* (such as the items of a list; see kinds.py). So a
shared object is hashed once, and equals its copies. The order of a dict counts, because commands can
observe it. The order of fields and sets does not.

**Cycles.** If `a` and `b` refer to each other, neither can be hashed first. They are *cyclic*, and so is
every object that leads to them. Cyclic objects are hashed in `CYCLE_DEPTH` rounds. Round 1 hashes `a`
with None in place of `b`, round 2 hashes `a` with the hash that `b` got in round 1, and so on. The root's
hash thus reaches only a few objects deep, so the digest also covers the final hash of every cyclic object.

If these digests ever change, `program_of` in service/program.py must return a new ending, so that
nodes of different releases do not compare them.
Source: Merkle trees; colour refinement (Weisfeiler and Leman).
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import chain, islice
from operator import length_hint
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from xxhash import xxh3_128

from raft_engine.common.system.pacer import ReadPacer
from raft_engine.recipes.values.exact import frame_of
from raft_engine.recipes.values.kinds import (
    KINDS,
    OBJECT,
    SCALARS,
    SLICE,
    STRUCT,
    Kind,
    SortedSet,
    fields_of,
    in_order,
    kind_of,
    layout_of,
    sorted_in_slices,
)

CYCLE_DEPTH: Final = 3
LONG: Final = 4096
"""A string of at least this length is hashed alone, so that the batches of `Frozen._hash_all` stay small."""
_LEAVES: Final = SCALARS | {Decimal, UUID, date, time, datetime, timedelta, timezone, ZoneInfo}
"""Immutable types whose parts are leaves too."""
_GIVEN_FIELDS: Final = "__pydantic_fields_set__"
"""Pydantic's note of the fields that were passed to the constructor, which depends on the version that created a model."""
_Fields = dict[str, Any]
_Parts = tuple[Any, ...]
Contents = _Fields | _Parts
"""A shallow copy of an object: the fields of an ordinary object or a struct, or the parts of anything else.

    Point(x=1, y=2)    {"x": 1, "y": 2}
    [1, 2]             (1, 2)
    {"x": 1, "y": 2}   ("x", 1, "y", 2)
"""


class Frozen:
    """A value as it was when this object was created."""

    def __init__(self, value: object) -> None:
        self._root = [value]
        """A list around the value, so that the root is never a leaf."""
        self._contents = _copy_reachable(self._root)
        """The contents of each object, by its address. They keep all objects alive."""
        self._hashes: dict[int, bytes] = {}
        self._pacer = ReadPacer()

    def digest(self) -> str:
        """Return the digest in hexadecimal, with pauses for clients. Call this once, in any thread."""
        cyclic = self._hash_acyclic()
        for _ in range(CYCLE_DEPTH):
            # Each round reads only the hashes of the round before, so the order of `cyclic` has no effect.
            hashes_of_round = {id(item): self._hash(item) for item in cyclic}
            self._hashes |= hashes_of_round
        root_token = self._token(self._root)
        cyclic_hashes = {self._hashes[id(item)] for item in cyclic}
        return self._hash_all(chain([root_token], in_order(cyclic_hashes))).hex()

    def _hash_acyclic(self) -> list[Any]:
        """Hash the objects from which no cycle can be reached, and return the others."""
        # Children come first. So a child without a hash is an ancestor of the item, or leads to a cycle itself.
        cyclic = []
        for item in self._inside_out():
            if all(id(child) in self._hashes for child in self._children(item)):
                self._hashes[id(item)] = self._hash(item)
            else:
                cyclic.append(item)
        return cyclic

    def _inside_out(self) -> Iterator[Any]:
        """Yield each object once, after its children unless they lead back to it."""
        stack = [(self._root, self._children(self._root))]
        seen = set[int]()
        while stack:
            parent, children_left = stack[-1]
            child = next(children_left, None)  # None is a leaf, so it is never among the children
            if child is None:
                stack.pop()
                yield parent
            elif id(child) not in seen:
                seen.add(id(child))
                stack.append((child, self._children(child)))

    def _children(self, item: object) -> Iterator[Any]:
        """Return the objects that `item` refers to, without the leaves."""
        contents = self._contents[id(item)]
        values = contents.values() if type(contents) is dict else contents
        return (child for child in values if type(child) not in _LEAVES)

    def _hash(self, item: object) -> bytes:
        """Return the hash of an object's class name and contents. Each value in them is replaced by its `_token`."""
        contents = self._contents[id(item)]
        tokens: Iterator[Any]
        if type(contents) is dict:  # fields, whose order does not count; the parts of a real dict are a tuple
            names_and_values = chain.from_iterable(sorted(contents.items()))
            tokens = map(self._token, names_and_values)
        elif isinstance(item, set | frozenset):
            # Tokens of different types cannot be sorted, but their encodings are bytes, which need no sort key.
            encodings = (frame_of([self._token(part)]) for part in contents)
            tokens = sorted_in_slices(encodings, key_for=lambda _types: None)
        else:
            tokens = map(self._token, contents)
        # A `SortedSet` equals a plain set with the same items, so it must have the same hash.
        class_name = "set" if type(item) is SortedSet else type(item).__qualname__
        return self._hash_all(chain([class_name], tokens))

    def _token(self, item: object) -> object:
        """Return what stands for a value in its parent's hash: the value itself if it is small, else its hash."""
        cls = type(item)
        if cls in SCALARS:
            length = length_hint(item)  # 0 for a number or None
            if length < LONG:
                return item
            return ["long", xxh3_128(frame_of([item])).digest()]
        if cls in _LEAVES:
            parts = KINDS[cls].parts(item)
            return [cls.__name__, *map(self._token, parts)]  # such as ["date", 2024, 12, 31]
        return [self._hashes.get(id(item))]  # [None] for a cyclic object in the first round

    def _hash_all(self, tokens: Iterator[Any]) -> bytes:
        hasher = xxh3_128()
        while batch := [*islice(tokens, SLICE)]:
            hasher.update(frame_of(batch))
            self._pacer.pause()
        return hasher.digest()


def _copy_reachable(root: object) -> dict[int, Contents]:
    """Return the contents of every object that can be reached from `root`, by address. Leaves need no copy."""
    by_address: dict[int, Contents] = {}
    todo: list[Any] = [root]
    for item in todo:  # the list grows during the loop
        cls: type = type(item)
        if cls in _LEAVES:
            continue
        address = id(item)
        if address in by_address:
            continue
        contents = _copier(cls)(item)
        by_address[address] = contents
        todo += contents.values() if type(contents) is dict else contents
    return by_address


@functools.lru_cache(maxsize=1024)
def _copier(cls: type) -> Callable[[Any], Contents]:
    """Return the quickest function that makes a shallow copy of the contents of an instance of `cls`."""
    kind = kind_of(cls)
    if kind is None:  # a class, a function, or an object that no snapshot can hold
        return _name_only
    if kind in (OBJECT, STRUCT):
        return _fields_copier(cls)
    return _parts_copier(cls, kind)


def _name_only(item: object) -> _Parts:
    """Return the name of a class or function as its only part. For an object without a name, that part is None."""
    return (getattr(item, "__qualname__", None),)


def _fields_copier(cls: type) -> Callable[[Any], _Fields]:
    """Return the copier for an ordinary object or a struct, whose contents are its fields."""
    slots, cached_properties = layout_of(cls) or ((), frozenset())
    has_dict = cls.__dictoffset__ != 0
    if has_dict and not slots and not cached_properties:  # the dict holds all fields, and nothing else
        return lambda item: item.__dict__.copy()
    return _fields


def _parts_copier(cls: type, kind: Kind) -> Callable[[Any], _Parts]:
    """Return the copier for a container, or for any other value that has parts."""
    if cls in (list, tuple, set, frozenset):
        return tuple
    # `kind.parts` would sort a set, which is slow. `Frozen._hash` sorts it later, in the other thread.
    is_set = kind in (KINDS[set], KINDS[frozenset], KINDS[SortedSet])
    parts_of = frozenset if is_set else kind.parts

    def copy_parts(item: Any) -> _Parts:
        return (*parts_of(item),)

    def copy_fields_and_parts(item: Any) -> _Parts:
        return (sorted(_fields(item).items()), *parts_of(item))

    may_have_fields = layout_of(cls) is not None  # such as a subclass of `list`
    return copy_fields_and_parts if may_have_fields else copy_parts


def _fields(item: object) -> _Fields:
    fields = fields_of(item)
    fields.pop(_GIVEN_FIELDS, None)
    return fields


def digest_lines(values: dict[str, Frozen], digests: dict[str, str]) -> Iterator[bytes]:
    """Yield a line with the name and the digest of each value, and also put each digest into `digests`."""
    for name, value in values.items():
        digests[name] = value.digest()
        yield f"{name} {digests[name]}\n".encode()
