"""Encodes values so that no program can tell the decoded ones from the originals: types, the order
of dicts, and objects that are in two places are all kept. Equal values give equal bytes.

The encoding is a stream of tokens in small frames (docs/formats.md). No step takes long, as an
encoder in C keeps the interpreter to itself and would delay heartbeats even from another thread.
Neither direction is recursive, so values may be nested at any depth. This is not `pickle`, which
runs code that the data names, and whose bytes differ for equal values.
"""

from __future__ import annotations

import dataclasses
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import length_hint
from types import FunctionType
from typing import Any, Final

import msgspec

from raft_engine.recipes.kinds import (
    BUILT_IN,
    BY_NAME,
    ENUM,
    KINDS,
    SCALARS,
    SLICE,
    STRUCT,
    Kind,
    Names,
    fields_of,
    has_identity,
    kind_of,
)

RUN, BEGIN, END, WHOLE, SAME, NAMED, SHAPE = range(7)
FRAME_WEIGHT: Final = 64 * 1024
"""A frame ends at this weight: the bytes of its strings, and `ITEM_WEIGHT` for each item."""
ITEM_WEIGHT: Final = 32
DEPTH_MAX: Final = 1_000_000
"""Only a frozen object that contains itself gets here."""
_BIG_INT, _ODD_TEXT = 1, 2
_encode: Final = msgspec.msgpack.Encoder().encode


class CannotKeep(TypeError):
    """A value of this type cannot be part of a replicated state."""


class Writer:
    """Encodes values, one after the other, into `frames`."""

    def __init__(self, names: Names) -> None:
        self.frames: list[bytes] = []
        self.repeated: set[int] = set()
        """The numbers of the objects that occur more than once."""
        self._names = names
        self._tokens: list[Any] = []
        self._weight = 0
        self._shapes: dict[tuple[Any, ...], int] = {}
        self._numbers: defaultdict[int, dict[int, int]] = defaultdict(dict)
        """By address, in many small dicts: one large dict takes too long to grow and to free."""
        self._count = 0

    def write(self, value: object) -> None:
        """Add a value. It must stay alive until `finish`. Raises: CannotKeep."""
        stack: list[Iterator[Any]] = [iter((value,))]
        while stack:
            for item in stack[-1]:
                if self._weight >= FRAME_WEIGHT:
                    self._flush()
                if type(item) in SCALARS:
                    self._tokens.append(item)
                    self._weight += ITEM_WEIGHT + length_hint(item)
                elif (parts := self._begin(item)) is not None:
                    stack.append(parts)
                    break
            else:
                stack.pop()
                if stack:
                    self._tokens.append((END,))
            if len(stack) > DEPTH_MAX:
                raise CannotKeep("a frozen object contains itself")

    def finish(self) -> list[bytes]:
        """Return all frames."""
        self._flush()
        while self._numbers:
            self._numbers.popitem()
        return self.frames

    def _begin(self, value: Any) -> Iterator[Any] | None:
        """Add the first token of a value. Return the parts that have to follow, if any."""
        cls: type = type(value)
        self._weight += ITEM_WEIGHT
        kind = KINDS.get(cls) or kind_of(cls)
        if kind is None or isinstance(value, type):
            if not isinstance(value, type | FunctionType):
                raise CannotKeep(f"a value of type {cls.__module__}.{cls.__qualname__} cannot be kept in a snapshot")
            self._tokens.append((NAMED, self._name(value)))
            return None
        if has_identity(cls):
            address = id(value)
            number = self._numbers[address >> 20].setdefault(address, self._count)
            if number != self._count:
                self.repeated.add(number)
                self._tokens.append((SAME, number))
                return None
            self._count += 1
        fields = {} if cls is dict or cls is list else fields_of(value)
        shape = self._shapes.get((cls, *fields))
        if shape is None:
            shape = self._shapes[cls, *fields] = len(self._shapes)
            self._tokens.append((SHAPE, kind.name, None if cls in KINDS else self._name(cls), [*fields], has_identity(cls)))
        parts = chain(fields.values(), kind.parts(value))
        first = [*islice(parts, SLICE)]
        if len(first) < SLICE and self._is_run(first):
            self._tokens.append((WHOLE, shape, first))
            return None
        self._tokens.append((BEGIN, shape))
        return iter(first) if len(first) < SLICE else self._outside_runs(first, parts)

    def _is_run(self, parts: list[Any]) -> bool:
        """Return whether the parts can be encoded at once; if so, count their weight."""
        if not SCALARS.issuperset(map(type, parts)):
            return False
        weight = sum(map(length_hint, parts))
        if weight > 16 * FRAME_WEIGHT:
            return False
        self._weight += weight + ITEM_WEIGHT * len(parts)
        return True

    def _outside_runs(self, part: list[Any], rest: Iterator[Any]) -> Iterator[Any]:
        """Add the slices that consist of scalars, and yield the items of the others."""
        while part:
            if self._is_run(part):
                self._tokens.append((RUN, part))
                self._flush()
            else:
                yield from part
            part = [*islice(rest, SLICE)]

    def _name(self, found: Any) -> str:
        name = self._names.name_of(found)
        if name is None:
            raise CannotKeep(
                f"{found.__qualname__} would not be found after a restart; define it in the module of the class"
            )
        return name

    def _flush(self) -> None:
        if not self._tokens:
            return
        try:
            data = _encode(self._tokens)
        except (OverflowError, UnicodeEncodeError):
            data = _encode(_with_extensions(self._tokens))
        self.frames.append(len(data).to_bytes(4, "big") + data)
        self._tokens.clear()
        self._weight = 0


def _with_extensions(token: Any) -> Any:
    """Replace the integers and strings that msgpack cannot hold."""
    if isinstance(token, list | tuple):
        return [*map(_with_extensions, token)]
    try:
        _encode(token)
    except OverflowError:
        return msgspec.msgpack.Ext(_BIG_INT, token.to_bytes(token.bit_length() // 8 + 1, "big", signed=True))
    except UnicodeEncodeError:
        return msgspec.msgpack.Ext(_ODD_TEXT, token.encode("utf-8", "surrogatepass"))
    return token


def _extension(code: int, data: memoryview) -> int | str:
    if code not in (_BIG_INT, _ODD_TEXT):
        raise ValueError(f"unknown extension {code}")
    return int.from_bytes(data, "big", signed=True) if code == _BIG_INT else str(data, "utf-8", "surrogatepass")


_decode: Final = msgspec.msgpack.Decoder(list[Any], ext_hook=_extension).decode


@dataclasses.dataclass(slots=True)
class _Shape:
    """`cls` is None if the program no longer has the class `name`."""

    kind: Kind
    name: str
    cls: Any
    fields: list[str]
    has_identity: bool


_UNFINISHED: Final = object()


class Reader:
    """Decodes what a `Writer` has encoded."""

    def __init__(self, names: Names, only_check: Writer | None = None) -> None:
        """
        Args:
            only_check: the writer of the data, if the values are not needed. Large containers are
                then left incomplete, which saves their memory.
        """
        self.unknown: set[str] = set()
        """Classes and functions that the program no longer has. They become None, and instances
        become dicts, tuples or values."""
        self._names = names
        self._wanted = None if only_check is None else only_check.repeated
        self._shapes: list[_Shape] = []
        self._objects: dict[int, Any] = {}
        self._count = 0

    def read(self, chunks: Iterable[bytes]) -> Iterator[Any]:
        """Yield the values. Raises: any exception, if the data is invalid."""
        stack: list[tuple[_Shape, Any, int | None, list[Any]]] = []
        parts: list[Any] = []
        for frame in _frames(chunks):
            for token in _decode(frame):
                if type(token) is not list:
                    parts.append(token)
                elif token[0] == WHOLE:
                    parts.append(self._complete(*self._empty(token[1]), token[2]))
                elif token[0] == BEGIN:
                    stack.append((*self._empty(token[1]), parts))
                    parts = []
                elif token[0] == END:
                    shape, value, number, outer = stack.pop()
                    outer.append(self._complete(shape, value, number, parts))
                    parts = outer
                else:
                    parts += self._other(token)
                if not stack and parts:
                    yield parts.pop()
            if self._wanted is not None and stack and len(parts) > 2 * SLICE and stack[-1][0].kind.fill is not None:
                del parts[SLICE : SLICE + (len(parts) - SLICE) // 2 * 2]
        if stack:
            raise ValueError("the data ends inside a value")

    def _other(self, token: list[Any]) -> list[Any]:
        """Return the values of one of the rarer tokens."""
        if token[0] == RUN:
            return list(token[1])
        if token[0] == SAME:
            if self._objects[token[1]] is _UNFINISHED:
                raise ValueError("a msgspec.Struct contains itself; use a dataclass")
            return [self._objects[token[1]]]
        if token[0] == NAMED:
            found = self._names.find(token[1])
            if found is None:
                self.unknown.add(token[1])
            return [found]
        if token[0] != SHAPE:
            raise ValueError(f"unknown token {token[0]!r}")
        _, kind_name, name, fields, identity = token
        kind, cls = BY_NAME[kind_name], BUILT_IN[kind_name] if name is None else self._names.find(name)
        self._shapes.append(
            _Shape(kind, name, cls if isinstance(cls, type) and kind_of(cls) is kind else None, fields, identity)
        )
        return []

    def _empty(self, shape_number: int) -> tuple[_Shape, Any, int | None]:
        """Begin a value. Return its shape, the empty object if there can be one, and its number."""
        shape = self._shapes[shape_number]
        value: Any = _UNFINISHED
        if shape.kind.fill is not None and shape.cls is not None:
            value = BUILT_IN.get(shape.kind.name, object).__new__(shape.cls)  # type: ignore[call-overload]
        if not shape.has_identity:
            return shape, value, None
        number = self._count
        self._count += 1
        if self._wanted is not None and number not in self._wanted:
            return shape, value, None
        self._objects[number] = value
        return shape, value, number

    def _complete(self, shape: _Shape, value: Any, number: int | None, parts: list[Any]) -> Any:
        fields = {}
        if shape.fields:
            fields, parts = dict(zip(shape.fields, parts, strict=False)), parts[len(shape.fields) :]
        if shape.cls is None:
            self.unknown.add(shape.name)
            value = parts[0] if shape.kind is ENUM else tuple(parts) if parts else fields
        elif shape.kind is STRUCT:
            value = _struct(shape.cls, fields)
        elif shape.kind.name == "tuple" and len(getattr(shape.cls, "_fields", ())) > len(parts):
            value = shape.cls(*parts)  # the named tuple has got fields with defaults
        else:
            if shape.kind.build is not None:
                value = shape.kind.build(shape.cls, parts)
            if fields or shape.name is not None:
                set_fields(value, fields)
            if shape.kind.fill is not None:
                shape.kind.fill(value, parts)
        if number is not None:
            self._objects[number] = value
        return value


def _struct(cls: Any, fields: dict[str, Any]) -> Any:
    known = {name: fields[name] for name in cls.__struct_fields__ if name in fields}
    value = cls(**known)
    if hasattr(cls, "__post_init__"):  # it has run twice now
        for name, item in known.items():
            msgspec.structs.force_setattr(value, name, item)
    return value


def set_fields(value: Any, fields: dict[str, Any]) -> None:
    """Set the attributes of an empty object. Fields that a dataclass has got since get their
    defaults, and those for which it has no slot any more are dropped.
    """
    for name, item in fields.items():
        if hasattr(value, "__dict__") or hasattr(type(value), name):
            object.__setattr__(value, name, item)
    declared = getattr(value, "__dataclass_fields__", None)
    if declared is None or declared.keys() <= fields.keys():
        return
    for field in dataclasses.fields(value):
        if field.name in fields:
            continue
        if field.default_factory is not dataclasses.MISSING:
            object.__setattr__(value, field.name, field.default_factory())
        elif field.init and field.default is dataclasses.MISSING:
            raise ValueError(f"the field {field.name} of {type(value).__name__} is new, so it needs a default")
        elif field.default is not dataclasses.MISSING and (field.init or not hasattr(value, field.name)):
            object.__setattr__(value, field.name, field.default)


def _frames(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the frames of a stream that is cut into chunks anywhere."""
    data = bytearray()
    for chunk in chunks:
        data += chunk
        while len(data) >= 4 and len(data) >= (end := 4 + int.from_bytes(data[:4], "big")):
            yield bytes(data[4:end])
            del data[:end]
    if data:
        raise ValueError("the data ends inside a frame")
