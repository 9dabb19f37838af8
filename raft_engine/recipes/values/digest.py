"""The digests by which nodes compare the attributes of a replicated class.

**Problem.** All nodes read their states at the same entry, and apply no entry meanwhile. Equal
values must have equal digests, because a node that differs leaves service.

**Why the simple answer fails.** The encoding of a snapshot takes seconds, during which no node would
answer. It also records which places hold the same object, and a restore separates the state from the
constants of a module.

**Design.** `Frozen` only notes what each object refers to, which is many times faster. Another thread
then hashes these notes, while commands change the objects again. The hash of an object covers the name
of its class, and the hashes of its fields and parts (kinds.py). So a shared object is hashed once, and
equals its copies. The order of a dict counts, because commands can observe it. The order of fields and
sets does not.

An object from which a cycle can be reached has no such hash, because its children are not all hashed
before it. These objects are hashed in `CYCLE_DEPTH` rounds, each of which uses the hashes of the round
before. So each round lets a hash see one step further. An object that lies further from the root still
counts, because the digest also covers the set of all their final hashes.

If these digests ever change, `program_of` in service/program.py must return a new ending, so that
nodes of different releases do not compare them.
Source: Merkle trees; colour refinement (Weisfeiler and Leman).
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from hashlib import sha256
from itertools import chain, islice
from operator import length_hint
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from raft_engine.common.pacer import Pacer
from raft_engine.recipes.values.exact import frame_of
from raft_engine.recipes.values.kinds import (
    KINDS,
    OBJECT,
    SCALARS,
    SLICE,
    STRUCT,
    SortedSet,
    fields_of,
    in_order,
    kind_of,
    layout_of,
    sorted_in_slices,
)

CYCLE_DEPTH: Final = 3
LONG: Final = 4096
"""A string of this length is hashed alone, so that no slice of tokens is large."""
_LEAVES: Final = SCALARS | {Decimal, UUID, date, time, datetime, timedelta, timezone, ZoneInfo}
"""Immutable types whose parts are leaves too."""
_GIVEN_FIELDS: Final = "__pydantic_fields_set__"
"""Pydantic's note of the fields that were passed to the constructor, which depends on the version that created a model."""
Contents = dict[str, Any] | tuple[Any, ...]
"""A dict with the fields of an ordinary object or a struct, or a tuple with the parts of any other object.

The application's own dicts are among the other objects. So `type(copy) is dict` always means fields.
"""


class Frozen:
    """A value as it was when this object was created."""

    def __init__(self, value: object) -> None:
        self._root = [value]
        """A list around the value, so that the root is never a leaf."""
        self._contents: dict[int, Contents] = {}
        """The contents of each object, by its address. They keep all objects alive."""
        self._hashes: dict[int, bytes] = {}
        self._pacer = Pacer()
        contents = self._contents
        todo = list[Any]([self._root])
        for item in todo:  # the list grows during the loop
            cls: type = type(item)
            if cls not in _LEAVES and (address := id(item)) not in contents:
                copy = _copier(cls)(item)
                contents[address] = copy
                todo += copy.values() if type(copy) is dict else copy

    def digest(self) -> str:
        """Return the SHA-256 in hexadecimal, with pauses for clients. Call this once, in any thread."""
        cyclic = self._hash_acyclic()
        for _ in range(CYCLE_DEPTH):  # a round stores its hashes only at its end, so the order of `cyclic` has no effect
            self._hashes |= {id(item): self._hash(item) for item in cyclic}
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

    def _children(self, item: object) -> Iterator[Any]:
        """Return the objects that `item` refers to, without the leaves."""
        copy = self._contents[id(item)]
        values = copy.values() if type(copy) is dict else copy
        return (child for child in values if type(child) not in _LEAVES)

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

    def _hash(self, item: object) -> bytes:
        copy = self._contents[id(item)]
        # Fields are hashed in the order of their names, each name followed by its value.
        values = chain(*sorted(copy.items())) if type(copy) is dict else copy
        tokens: Iterator[Any] = map(self._token, values)
        if isinstance(item, set | frozenset):
            # Tokens of different types cannot be compared, but their encodings can.
            encoded = (frame_of([token]) for token in tokens)
            tokens = sorted_in_slices(encoded, key_for=lambda _types: None)
        name = "set" if type(item) is SortedSet else type(item).__qualname__
        return self._hash_all(chain([name], tokens))

    def _token(self, item: object) -> object:
        """Return what stands for a value in its parent's hash: the value itself if it is small, else its hash."""
        cls = type(item)
        if cls in SCALARS:
            return item if length_hint(item) < LONG else ["long", sha256(frame_of([item])).digest()]
        if cls in _LEAVES:
            return [cls.__name__, *map(self._token, KINDS[cls].parts(item))]
        return [self._hashes.get(id(item))]  # a cyclic object has no hash before the first round

    def _hash_all(self, tokens: Iterator[Any]) -> bytes:
        hasher = sha256()
        while batch := [*islice(tokens, SLICE)]:
            hasher.update(frame_of(batch))
            self._pacer.pause()
        return hasher.digest()


@functools.lru_cache(maxsize=1024)
def _copier(cls: type) -> Callable[[Any], Contents]:
    """Return the quickest function that makes a shallow copy of the contents of an instance of `cls`.

    The contents of a class or function are its name. Any other object that no snapshot can hold counts as empty.
    """
    kind = kind_of(cls)
    if kind is None:
        return lambda item: (getattr(item, "__qualname__", None),)
    if cls in (list, tuple, set, frozenset):
        return tuple
    if kind in (OBJECT, STRUCT):
        return _fields_copier(cls)
    # The parts of a set come sorted, which is slow. So a set is merely copied here, and `Frozen._hash` sorts it.
    is_set = kind.parts is in_order  # only the kinds of sets sort their parts
    parts_of = frozenset if is_set else kind.parts
    may_have_fields = layout_of(cls) is not None
    if may_have_fields:  # such as a subclass of `list`; its fields count as one more part
        return lambda item: (sorted(_fields(item).items()), *parts_of(item))
    return lambda item: (*parts_of(item),)


def _fields_copier(cls: type) -> Callable[[Any], Contents]:
    """Return the copier for an ordinary object or a struct, whose contents are its fields."""
    slots, cached_properties = layout_of(cls) or ((), frozenset())
    has_dict = cls.__dictoffset__ != 0
    if has_dict and not slots and not cached_properties:  # the dict holds all fields, and nothing else
        return lambda item: item.__dict__.copy()
    return _fields


def _fields(item: object) -> dict[str, Any]:
    fields = fields_of(item)
    fields.pop(_GIVEN_FIELDS, None)
    return fields


def digest_lines(values: dict[str, Frozen], digests: dict[str, str]) -> Iterator[bytes]:
    """Yield a line with the name and the digest of each value, and also put each digest into `digests`."""
    for name, value in values.items():
        digests[name] = value.digest()
        yield f"{name} {digests[name]}\n".encode()
