"""The exact encoding of snapshots, arguments and results.

**Problem.** A node that restores a snapshot must behave exactly like a node that applied every
entry. Commands are ordinary Python, so they can observe the types of values, the order of dicts,
and whether two places hold the same object. Nodes also compare digests, so equal values must give
equal bytes.

**Why the simple answers fail.** msgpack and JSON lose types and shared objects. `pickle` keeps
both, but it runs code that the data names, and its bytes differ for equal values. An encoder in C
also holds the GIL, so one call for a large state would delay heartbeats even from another thread.

**Design.** `Writer` turns values into a stream of tokens in small frames, so that no step takes
long. A `Shape` token describes a class and its field names once, and an object that occurs again is
written as its number. `Reader` rebuilds the objects without calling any constructor of the
application. An object whose class is missing becomes a `Foreign`, which can be written again
unchanged. Neither direction is recursive, so values may be nested to any depth.

An object consists of *fields*, which are its attributes, and *parts*, which are its contents, such as
the elements of a list. Its *items* are what is written for it: the values of its fields, then its parts.
It has an *identity* if it matters that two places hold the same object, as opposed to equal ones.
Versions 3 and 4 are versions of the recipes (see `Purpose`). The tokens are:

- a scalar: itself. Extension 1 is a signed big-endian integer, extension 2 UTF-8 with surrogates.
- `[0, [scalar, …]]`: these scalars, which are called a *run*.
- `[1, shape]` … `[2]`: an object, with its items between these two tokens.
- `[3, shape, [scalar, …]]`: the same in one token.
- `[4, number]`: a reference to an earlier object. Objects with an identity are numbered from 0 as they
  begin.
- `[5, name]`: a class, or a function if the name ends with `()`.
- `[6, kind, class name or nil, [field, …], has identity]`: defines the next shape. Shapes are numbered
  from 0. kinds.py lists the kinds and their parts. In version 4, a shape with fields has a sixth item,
  with one letter for each field: `d` if the field has its default, `x` if the class does not declare
  the field, else `-`.
- `[7, value]`: in calls and results only: lists, dicts and scalars, as msgpack.

For example, with `inner = [1, 2]`, a snapshot has these tokens for `[inner, "a", inner]`:

    [SHAPE, "list", nil, [], true]   defines shape 0
    [BEGIN, 0]                       the outer list, which is object 0
    [WHOLE, 0, [1, 2]]               `inner`, which is object 1
    "a"
    [SAME, 1]                        `inner` again
    [END]

A *kind* says how an object is put together. A mutable kind has `fill`: the object is created empty, so that its
own items can refer to it. An immutable kind has `build`, which needs all parts first.
"""

from __future__ import annotations

import dataclasses
import enum
import gc
import math
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import chain, islice
from operator import length_hint
from types import FunctionType
from typing import Any, Final, Protocol

import msgspec

from raft_engine.recipes.values.fields import (
    DEFAULT,
    EXTRA,
    completed,
    copied,
    declared_fields,
    field_marks_of,
    new_struct,
    warn_once,
)
from raft_engine.recipes.values.kinds import (
    BUILT_IN,
    BY_NAME,
    ENUM,
    KINDS,
    OBJECT,
    PATTERN,
    SCALARS,
    SLICE,
    STRUCT,
    Kind,
    SortedSet,
    fields_of,
    has_identity,
    kind_of,
    slots_of,
)

RUN, BEGIN, END, WHOLE, SAME, NAMED, SHAPE, PLAIN = range(8)
FRAME_WEIGHT: Final = 64 * 1024
"""A frame ends when it reaches this weight. The weight is the number of bytes in the frame's
strings, plus `ITEM_WEIGHT` for each item.
"""
ITEM_WEIGHT: Final = 32
DEPTH_MAX: Final = 1_000_000
"""A frozen object has no identity, so a cycle through it would be written for ever. Nothing else reaches this depth."""
NESTING_MAX: Final = 400
"""The deepest nesting of an argument. Python compares and copies values by recursion."""
ROWS_MIN: Final = 12
"""Fewer values than this are handled faster one by one than together, as a *column* (columns.py)."""
_PLAIN_TYPES: Final = SCALARS | {list, dict}
_PATTERN_NAME: Final = "re:Pattern"
"""The name of `re.Pattern`. A catalog has it only if a Pydantic model holds a pattern (names.py)."""
_BIG_INT = 1
_ODD_TEXT = 2
_encode: Final = msgspec.msgpack.Encoder().encode


class CannotKeep(TypeError):
    """A value of this type cannot be part of a replicated state."""

    value: object = None
    """The value that was refused, which may be a part of a larger value."""


class Catalog(Protocol):
    """The classes and functions that an encoding may name."""

    def name_of(self, found: Any) -> str | None: ...

    def find(self, name: str) -> Any: ...


class Purpose(enum.Enum):
    """What an encoding is for."""

    COMPARISON = enum.auto()
    """The bytes only tell whether a value has changed, so fields are not marked."""
    SNAPSHOT = enum.auto()
    """Fields are marked, so that another version of their class can tell which fields hold data."""
    CALL = enum.auto()
    """Arguments and results. Fields are marked, and plain data is encoded in one step."""


@dataclasses.dataclass(slots=True, eq=False)
class Shape:
    """The class and the attribute names that some objects have in common.

    Attributes:
        name: The name of the class, or None for a built-in class.
        field_marks: One mark for each field (recipes/values/fields.py). Empty in version 3.
        cls: The class of this program that is used for these objects, or None.
        problem: The reason why `cls` is None. A reader of version 3 also sets it if it accepts a loss of data.
        dropped: The stored fields that are not set on the object, because the class lacks them.
        is_simple: Whether an object is complete once the fields are put into its `__dict__`.
    """

    kind: Kind
    name: str | None
    fields: list[str]
    has_identity: bool
    field_marks: str = ""
    cls: Any = None
    problem: str = ""
    dropped: tuple[str, ...] = ()
    is_simple: bool = False


@dataclasses.dataclass(slots=True, eq=False)
class Foreign:
    """An object of a class that this program lacks. It is written again as it was read.

    Attributes:
        shape: The object's shape, or only a name if the object is a function or a class.
        parts: All items of the object. So here, unlike elsewhere, the values of the fields are included.
    """

    shape: Shape | str
    parts: list[Any]

    def __call__(self) -> None:
        """Raise an error. This method lets a `defaultdict` take the object as its factory."""
        raise LookupError(f"this version of the application no longer defines {self.shape}")


def is_plain(value: object) -> bool:
    """Return whether msgpack preserves a value: only lists, dicts and scalars, with no shared container."""
    return type(value) in _PLAIN_TYPES and are_plain([value], set(), NESTING_MAX, math.inf)


def are_plain(level: list[Any], seen: set[int], depth_max: int, width_max: float) -> bool:
    """Like `is_plain`, for several values, which are searched one level of nesting at a time.

    The addresses of their containers are added to `seen`. Values with more than `depth_max` levels, or
    more than `width_max` items on one level, do not count as plain.
    """
    for _ in range(depth_max + 1):
        types = {*map(type, level)}
        if types <= SCALARS:
            return True
        if not types <= _PLAIN_TYPES:
            return False
        containers = [item for item in level if type(item) not in SCALARS]
        expected = len(seen) + len(containers)
        seen.update(map(id, containers))
        if len(seen) < expected:  # a container occurs twice
            return False
        level = gc.get_referents(*containers)  # their items, collected in C
        if len(level) > width_max:
            return False
    return False


class Writer:
    """Encodes values, one after the other, into `frames`."""

    def __init__(self, names: Catalog, purpose: Purpose = Purpose.COMPARISON) -> None:
        self._purpose = purpose
        self.frames: list[bytes] = []
        self.repeated: set[int] = set()
        """The numbers of the objects that occur more than once."""
        self.names = names
        self._tokens: list[Any] = []
        self._frame_weight = 0
        self._shape_numbers: dict[tuple[Any, ...], int] = {}
        self._object_numbers: defaultdict[int, dict[int, int]] = defaultdict(dict)
        """The number of each object by its address. One large dict would take too long to grow and
        to free, so there are many small dicts.
        """
        self._next_object_number = 0

    def write(self, value: object) -> None:
        """Add a value. The caller must keep the value alive until `finish`.

        Raises:
            CannotKeep: The value contains something that cannot be encoded.
        """
        if self._purpose is Purpose.CALL and (type(value) in SCALARS or is_plain(value)):
            self._tokens.append(value if type(value) in SCALARS else (PLAIN, value))
            return

        # This is a depth-first walk. Each iterator has the remaining items of one open object, the innermost last.
        stack: list[Iterator[Any]] = [iter((value,))]
        while stack:
            for item in stack[-1]:
                if self._frame_weight >= FRAME_WEIGHT:
                    self._end_frame()
                if type(item) in SCALARS:
                    self._tokens.append(item)
                    self._frame_weight += ITEM_WEIGHT + length_hint(item)
                elif (inner_items := self._begin(item)) is not None:
                    stack.append(inner_items)
                    break  # descend; the present iterator keeps its position until `item` is complete
            else:  # no item is left, so the innermost object is complete
                stack.pop()
                if stack:  # the bottom iterator only wraps `value`, and has no `BEGIN` to match
                    self._tokens.append((END,))
            if len(stack) > DEPTH_MAX:
                raise CannotKeep("a frozen object contains itself")

    def finish(self) -> list[bytes]:
        """Return all frames."""
        self._end_frame()
        while self._object_numbers:  # free the dicts one by one, so that other threads can run in between
            self._object_numbers.popitem()
        return self.frames

    def _begin(self, value: Any) -> Iterator[Any] | None:
        """Add the first token of a value, and return the items that have to follow.

        Return None if that token is the whole value: a name, a reference to an earlier object, or a small
        object of scalars.
        """
        cls: type = type(value)
        self._frame_weight += ITEM_WEIGHT
        if cls is Foreign:
            return self._begin_foreign(value)
        if cls is SortedSet and self._purpose is Purpose.CALL:
            cls = set  # only the state needs sets that iterate in order
        kind = KINDS.get(cls) or kind_of(cls)
        is_unnamed_pattern = kind is PATTERN and not self.names.find(_PATTERN_NAME)
        if kind is None or isinstance(value, type) or is_unnamed_pattern:
            self._add_name_or_refuse(value)
            return None
        if has_identity(cls) and (earlier_number := self._record_occurrence(value)) is not None:
            self._tokens.append((SAME, earlier_number))
            return None
        fields = {} if cls is dict or cls is list else fields_of(value)
        return self._begin_object(self._shape_number(cls, kind, fields), chain(fields.values(), kind.parts(value)))

    def _begin_foreign(self, value: Foreign) -> Iterator[Any] | None:
        if isinstance(value.shape, str):
            self._tokens.append((NAMED, value.shape))
            return None
        if value.shape.has_identity and (earlier_number := self._record_occurrence(value)) is not None:
            self._tokens.append((SAME, earlier_number))
            return None
        key = (value.shape,)
        shape_number = self._shape_numbers.get(key)
        if shape_number is None:
            shape_number = self._define_shape(key, value.shape)
        return self._begin_object(shape_number, iter(value.parts))

    def _add_name_or_refuse(self, value: object) -> None:
        """Add a value that cannot be taken apart. A class or function is written as its name.

        Raises:
            CannotKeep: The value is anything else, or has no name.
        """
        if not isinstance(value, type | FunctionType):
            cls = type(value)
            error = CannotKeep(f"a value of type {cls.__module__}.{cls.__qualname__} cannot be kept in a snapshot")
            error.value = value
            raise error
        self._tokens.append((NAMED, self._name(value)))

    def _record_occurrence(self, value: object) -> int | None:
        """Return the number of an object that has occurred before. Give a new object the next number, and return None."""
        address = id(value)
        numbers_nearby = self._object_numbers[address >> 20]  # one dict for each MiB of addresses
        if address not in numbers_nearby:
            numbers_nearby[address] = self._next_object_number
            self._next_object_number += 1
            return None
        number = numbers_nearby[address]
        self.repeated.add(number)
        return number

    def _shape_number(self, cls: type, kind: Kind, fields: dict[str, Any]) -> int:
        """Return the number of an object's shape, which is defined at its first use."""
        field_marks = field_marks_of(cls, fields) if fields and self._purpose is not Purpose.COMPARISON else ""
        key = (cls, field_marks, *fields)
        shape_number = self._shape_numbers.get(key)
        if shape_number is None:
            name = None if cls in KINDS else self._name(cls)
            shape_number = self._define_shape(key, Shape(kind, name, [*fields], has_identity(cls), field_marks))
        return shape_number

    def _define_shape(self, key: tuple[Any, ...], shape: Shape) -> int:
        """Add the token that defines a shape, and return the number of the shape."""
        field_marks = [shape.field_marks] if shape.field_marks else []
        self._tokens.append((SHAPE, shape.kind.name, shape.name, shape.fields, shape.has_identity, *field_marks))
        shape_number = len(self._shape_numbers)
        self._shape_numbers[key] = shape_number
        return shape_number

    def _begin_object(self, shape_number: int, items: Iterator[Any]) -> Iterator[Any] | None:
        """Add the token that begins an object, and return the items that are left to write.

        A small object of scalars fits into one token, and None is returned. The items of a large
        object are added in slices where possible.
        """
        first_slice = [*islice(items, SLICE)]
        has_all_items = len(first_slice) < SLICE
        if has_all_items and (weight := _weight_as_run(first_slice)) is not None:
            self._frame_weight += weight
            self._tokens.append((WHOLE, shape_number, first_slice))
            return None
        self._tokens.append((BEGIN, shape_number))
        if has_all_items and len(first_slice) < ROWS_MIN:  # not a run, and too few for a column
            return iter(first_slice)
        return self._add_slices_and_yield_others(first_slice, items)

    def _add_slices_and_yield_others(self, batch: list[Any], rest: Iterator[Any]) -> Iterator[Any]:
        """Go through an object's items in slices, of which `batch` is the first.

        A slice that fits into one token is added here, and the items of any other slice are yielded for `write` to add.
        For example, a long list of numbers with one dict becomes runs, and only the slice with the dict is yielded.
        """
        while batch:
            if self._try_add_slice(batch):
                self._end_frame()
            else:
                yield from batch
            batch = [*islice(rest, SLICE)]

    def _try_add_slice(self, batch: list[Any]) -> bool:
        """Add some items of an object as one token, and return True. Return False if that is not possible.

        Here that token is a run. `ColumnWriter` overrides this method, and can also add objects, as a column.
        """
        weight = _weight_as_run(batch)
        if weight is None:
            return False
        self._frame_weight += weight
        self._tokens.append((RUN, batch))
        return True

    def _name(self, definition: Any) -> str:
        name = self.names.name_of(definition)
        if name is None:
            raise CannotKeep(
                f"{definition.__qualname__} would not be found after a restart; define it in the module of the class"
            )
        return name

    def _end_frame(self) -> None:
        if not self._tokens:
            return
        self.frames.append(frame_of(self._tokens))
        self._tokens.clear()
        self._frame_weight = 0


def _weight_as_run(items: list[Any]) -> int | None:
    """Return what the items add to a frame as one token, or None if they are too large or are not all scalars."""
    if not SCALARS.issuperset(map(type, items)):
        return None
    string_bytes = sum(map(length_hint, items))
    if string_bytes > 16 * FRAME_WEIGHT:
        return None
    return string_bytes + ITEM_WEIGHT * len(items)


def frame_of(tokens: list[Any]) -> bytes:
    """Return a frame with these tokens. A scalar is its own token, so this function also encodes
    scalars without a `Writer`.
    """
    try:
        data = _encode(tokens)
    except OverflowError, UnicodeEncodeError:
        data = _encode(_with_extensions(tokens))
    return len(data).to_bytes(4, "big") + data


def scalars_in(data: bytes) -> list[Any] | None:
    """Decode a small frame of scalars without a `Reader`. Return None for any other data."""
    # In a frame of few tokens, bytes 0 to 3 are the length, byte 4 begins their array, and byte 5 the first token.
    # A token other than a scalar is a short array (0x90 to 0x9f in msgpack), so most other frames need no decoding.
    begins_with_array = b"\x90" <= data[5:6] <= b"\x9f"
    if len(data) > FRAME_WEIGHT or begins_with_array:
        return None
    if int.from_bytes(data[:4], "big") != len(data) - 4:  # not exactly one frame
        return None
    tokens = _decode(data[4:])
    return tokens if SCALARS.issuperset(map(type, tokens)) else None


def _with_extensions(token: Any) -> Any:
    """Replace the integers and strings that msgpack cannot hold."""
    if isinstance(token, list | tuple):
        return [*map(_with_extensions, token)]
    if isinstance(token, dict):
        return {_with_extensions(key): _with_extensions(item) for key, item in token.items()}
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


_UNFINISHED: Final = object()
"""Stands for an object that can be built only once all its items are read, such as a tuple."""


class Reader:
    """Decodes what a `Writer` has encoded, also for another version of the program.

    An object is read in three steps. `_assign_class` finds the class, once for each shape. `_begin_value` creates
    and numbers the empty object, and `_complete_value` puts the items in.

    If the data does not fit this program, the outcome depends on the options:

                                         by default   `is_old`            `is_lenient`
        the class is missing             `Foreign`    `Foreign`           plain data
        a field with data has no place   `Foreign`    dropped, warning    dropped
        building the object fails        `Foreign`    `Foreign`           plain data
    """

    def __init__(
        self,
        names: Catalog,
        checked_writer: Writer | None = None,
        *,
        renamed: Callable[[Shape], Any] = lambda _: None,
        depth_max: int = DEPTH_MAX,
        is_lenient: bool = False,
        is_old: bool = False,
    ) -> None:
        """Prepare to read.

        Args:
            checked_writer: The writer of the data, if the data is only verified. Large containers are
                then left incomplete, which saves memory.
            renamed: Returns the class that has replaced a class which `names` lacks, or None.
            is_lenient: True for results, which are never stored. An unknown field is then dropped,
                and a dict, tuple or enum value stands in for a `Foreign`.
            is_old: True for a snapshot of version 3. Fields that 0.3.0 accepted as new or removed
                then cause only a warning.
        """
        self.foreign: list[tuple[Foreign, str]] = []
        """Each `Foreign` that was read, with the reason why no class could hold its data."""
        self.shapes: list[Shape] = []
        self._names = names
        self._renamed = renamed
        self._depth_max = depth_max
        self._has_depth_limit = depth_max < DEPTH_MAX
        self._is_lenient = is_lenient
        self._is_old = is_old
        self._is_only_checking = checked_writer is not None
        self._repeated_numbers: Container[int] = () if checked_writer is None else checked_writer.repeated
        """If the data is only checked, the numbers of the objects that occur again. No others are kept."""
        self._object_by_number: dict[int, Any] = {}
        """The objects that a `SAME` token may refer to, by number."""
        self._next_object_number = 0
        """The number of the next object with an identity. The data omits it, as both sides count in the same order."""

    def read(self, chunks: Iterable[bytes]) -> Iterator[Any]:  # noqa: C901 (one branch a token, in one loop for speed)
        """Yield the values. Invalid data may raise any exception."""
        # For each open object: its shape, the empty object, its number, and the items of the object around it.
        stack: list[tuple[Shape, Any, int | None, list[Any]]] = []
        items: list[Any] = []  # those of the innermost open object
        for frame in _frames(chunks):
            for token in _decode(frame):
                if type(token) is not list:
                    items.append(token)
                elif token[0] == WHOLE:  # [WHOLE, shape number, items]
                    shape, empty, number = self._begin_value(token[1])
                    items.append(self._complete_value(shape, empty, number, token[2]))
                elif token[0] == BEGIN:  # [BEGIN, shape number]
                    shape, empty, number = self._begin_value(token[1])
                    stack.append((shape, empty, number, items))
                    items = []
                    if len(stack) >= self._depth_max:
                        raise RecursionError
                elif token[0] == END:
                    shape, empty, number, outer_items = stack.pop()
                    outer_items.append(self._complete_value(shape, empty, number, items))
                    items = outer_items
                else:
                    items += self._read_rare_token(token)
                if not stack and items:  # an outermost value is complete
                    yield items.pop()
            if self._is_only_checking and stack:
                innermost_shape = stack[-1][0]
                _thin_out(innermost_shape, items)
        if stack:
            raise ValueError("the data is truncated in the middle of a value")

    def _read_rare_token(self, token: list[Any]) -> list[Any]:
        """Return the values of one of the rarer tokens."""
        tag = token[0]
        if tag == RUN:
            scalars = token[1]
            return list(scalars)

        if tag == PLAIN:
            plain = token[1]
            if self._has_depth_limit and not is_plain(plain):  # decoded msgpack is plain unless it is nested too deeply
                raise RecursionError
            return [plain]

        if tag == SAME:
            number = token[1]
            value = self._object_by_number[number]
            if value is _UNFINISHED:
                raise ValueError("a msgspec.Struct contains itself; use a dataclass")
            if type(value) is Foreign and isinstance(value.shape, Shape):
                # List it again, because a caller may clear `foreign` between two values that share the object.
                self.foreign.append((value, value.shape.problem))
            return [value]

        if tag == NAMED:
            name = token[1]
            definition = self._names.find(name)
            if definition is not None or self._is_lenient:
                return [definition]
            missing = Foreign(name, [])
            self.foreign.append((missing, f"the application no longer defines {name}"))
            return [missing]

        if tag == SHAPE:  # [SHAPE, kind, class name, fields, has identity, marks if any], in the order of `Shape`
            shape = Shape(BY_NAME[token[1]], *token[2:6])
            self._assign_class(shape)
            self.shapes.append(shape)
            return []

        raise ValueError(f"unknown token {tag!r}")

    def _assign_class(self, shape: Shape) -> None:
        """Set the class to use for the objects of a shape. If there is none, set the shape's `problem` instead."""
        cls: Any = self._names.find(shape.name or shape.kind.name)
        if not cls and shape.name:
            cls = self._renamed(shape)
        kind = kind_of(cls) if isinstance(cls, type) else None
        # A dataclass may replace a struct, and a struct a dataclass.
        has_suitable_kind = kind is shape.kind or {kind, shape.kind} == {OBJECT, STRUCT}
        if not has_suitable_kind:
            shape.problem = f"the application no longer has the class {shape.name or shape.kind.name}"
            return
        assert kind is not None, "it equals a kind"

        if shape.name is not None:  # a class of the application, whose fields may have changed
            shape.dropped, shape.is_simple = _match_fields(cls, kind, shape)

        # A dropped field may hold data. Only a lenient reader gives up that data silently.
        if shape.dropped and not self._is_lenient:
            shape.problem = _why_data_is_lost(cls, shape)
        if shape.problem and not self._is_old:
            return  # without a class, the objects become `Foreign`, and so keep their data
        if shape.problem:  # a snapshot of version 3 is read despite the loss
            warn_once(cls, f"{shape.problem}; the next snapshot drops that data")
        shape.cls = cls
        shape.kind = kind

    def _begin_value(self, shape_number: int) -> tuple[Shape, Any, int | None]:
        """Begin a value, so that its own items can refer to it.

        Returns:
            The shape, the empty object, and the object's number. The empty object is an instance of the class,
            a stand-in if there is no class (see `_stand_in`), or `_UNFINISHED` if an instance cannot exist
            without its items. The number is None if no later token can refer to the object.
        """
        shape = self.shapes[shape_number]
        empty: Any
        if shape.cls is None:
            empty = {} if self._is_lenient else Foreign(shape, [])
        elif shape.kind.fill is not None:  # the built-in base creates the object, so no code of the application runs
            empty = BUILT_IN.get(shape.kind.name, object).__new__(shape.cls)  # type: ignore[call-overload]
        else:
            empty = _UNFINISHED

        if not shape.has_identity:
            return shape, empty, None
        number = self._next_object_number
        self._next_object_number += 1
        if self._is_only_checking and number not in self._repeated_numbers:
            return shape, empty, None
        self._object_by_number[number] = empty
        return shape, empty, number

    def _complete_value(self, shape: Shape, empty: Any, number: int | None, items: list[Any]) -> Any:
        """Return the finished object: either `empty` from `_begin_value` with the items put in, or a new object."""
        value: Any
        if shape.is_simple:
            vars(empty).update(zip(shape.fields, items, strict=False))
            value = empty
        elif shape.cls is None:  # no class can hold the object
            value = self._stand_in(shape, empty, items, shape.problem)
        elif shape.name is None and not shape.fields:  # a built-in class, whose items are only its parts
            value = _built_in_object(shape, empty, items)
        else:
            try:
                value = _application_object(shape, empty, items, is_old=self._is_old)
            except (ValueError, KeyError) as error:  # the class cannot hold this object's data
                empty_stand_in: dict[str, Any] | Foreign = {} if self._is_lenient else Foreign(shape, [])
                value = self._stand_in(shape, empty_stand_in, items, str(error))
        if number is not None:
            self._object_by_number[number] = value
        return value

    def _stand_in(self, shape: Shape, empty: Any, items: list[Any], problem: str) -> Any:
        """Return a substitute for an object that no class can hold.

        Args:
            empty: The substitute to fill: a dict for a lenient reader, else a `Foreign`.
        """
        if self._is_lenient:
            return _plain_stand_in(shape, empty, items)
        empty.parts = items
        self.foreign.append((empty, problem))
        return empty


def _match_fields(cls: Any, kind: Kind, shape: Shape) -> tuple[tuple[str, ...], bool]:
    """Return `Shape.dropped` and `Shape.is_simple` for reading the objects of a shape into this class.

    A stored field that the class does not declare is dropped if it has its default, or if the class has
    no `__dict__` to keep it in.
    """
    declared = declared_fields(cls)
    slots = slots_of(cls)
    # Version 3 stores no marks, so none of its fields is known to have its default.
    letters = shape.field_marks or EXTRA * len(shape.fields)
    field_marks = dict(zip(shape.fields, letters, strict=True))

    unknown = [name for name in shape.fields if name not in declared and name not in slots]
    has_dict = kind is not STRUCT and cls.__dictoffset__ != 0
    dropped = tuple(name for name in unknown if field_marks[name] == DEFAULT or not has_dict)

    has_only_dict = kind is OBJECT and has_dict and not slots
    stores_all_declared = declared.keys() <= field_marks.keys()
    is_simple = has_only_dict and not dropped and stores_all_declared
    return dropped, is_simple


def _why_data_is_lost(cls: Any, shape: Shape) -> str:
    """Return a sentence about the first dropped field that holds data, or "" if all are marked as having their default."""
    field_marks = dict(zip(shape.fields, shape.field_marks, strict=False))
    for name in shape.dropped:
        if field_marks.get(name) != DEFAULT:
            return f"{cls.__name__} no longer has the field {name}, which holds data"
    return ""


def _thin_out(shape: Shape, items: list[Any]) -> None:
    """Drop items from the middle of a large mutable container, because a mere check does not need them all."""
    is_mutable = shape.kind.fill is not None
    if is_mutable and len(items) > 2 * SLICE:
        # An even number is dropped, so that the keys and values of a dict stay in step.
        dropped = (len(items) - SLICE) // 2 * 2
        del items[SLICE : SLICE + dropped]


def _plain_stand_in(shape: Shape, fields: dict[str, Any], items: list[Any]) -> Any:
    """Return an object as plain data: a scalar, a tuple of its parts, or a dict of its fields.

    Args:
        fields: An empty dict, which receives the fields. The object's own items may already refer to it.
    """
    fields.update(zip(shape.fields, items, strict=False))
    parts = items[len(shape.fields) :]
    if shape.kind is ENUM or shape.kind.name in ("str", "int"):
        return parts[-1]  # the scalar, or the name of an enum's member
    return tuple(parts) if parts else fields


def _built_in_object(shape: Shape, empty: Any, parts: list[Any]) -> Any:
    """Return an object of a built-in class. Its kind either builds it from the parts, or fills `empty`."""
    if shape.kind.build is not None:
        return shape.kind.build(shape.cls, parts)
    assert shape.kind.fill is not None, "a kind has one of the two"
    shape.kind.fill(empty, parts)
    return empty


def _application_object(shape: Shape, empty: Any, items: list[Any], *, is_old: bool) -> Any:
    """Return an instance of a class of the application.

    Raises:
        ValueError, KeyError: This version of the class cannot hold the data.
    """
    cls = shape.cls
    fields = dict(zip(shape.fields, items, strict=False))
    parts = items[len(shape.fields) :]
    for name in shape.dropped:
        del fields[name]
    if shape.kind is STRUCT:
        return new_struct(cls, completed(cls, fields, is_old=is_old))
    is_named_tuple = shape.kind.name == "tuple" and hasattr(cls, "_fields")
    if is_named_tuple and len(parts) != len(cls._fields):
        parts = _resized_for_named_tuple(cls, parts, is_old=is_old)
    value = empty if shape.kind.build is None else shape.kind.build(cls, parts)
    set_fields(value, fields, is_old=is_old)
    if shape.kind.fill is not None:
        shape.kind.fill(value, parts)
    return value


def _resized_for_named_tuple(cls: Any, items: list[Any], *, is_old: bool) -> list[Any]:
    """Return one item for each field of a named tuple that has gained or lost fields.

    Raises:
        KeyError: A new field has no default.
        ValueError: There are too many items. If `is_old`, the surplus is dropped with a warning instead.
    """
    if len(items) <= len(cls._fields):
        new_fields = cls._fields[len(items) :]
        return items + [copied(cls._field_defaults[name]) for name in new_fields]
    problem = f"{cls.__name__} has only {len(cls._fields)} fields here, and the data has {len(items)}"
    if not is_old:
        raise ValueError(problem)
    warn_once(cls, f"{problem}; the next snapshot drops the rest")
    return items[: len(cls._fields)]


def set_fields(value: Any, fields: dict[str, Any], *, is_old: bool = False) -> None:
    """Set the attributes of an empty object, without calling its code. New fields get their defaults.

    Raises:
        ValueError: A new field has no default.
    """
    cls: type = type(value)
    slots = slots_of(cls)
    for name, item in completed(cls, fields, is_old=is_old).items():
        if name in slots:
            object.__setattr__(value, name, item)
        else:
            vars(value)[name] = item


def _frames(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the frames of a stream that is cut into chunks anywhere."""
    data = bytearray()
    for chunk in chunks:
        data += chunk
        while len(data) >= 4:  # a frame begins with its length, in four bytes
            end = 4 + int.from_bytes(data[:4], "big")
            if len(data) < end:
                break
            yield bytes(data[4:end])
            del data[:end]
    if data:
        raise ValueError("the data is truncated in the middle of a frame")
