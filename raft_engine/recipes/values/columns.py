"""The exact encoding by columns, for the results of queries.

`Writer` and `Reader` decide again for each object how to treat it. Here they decide once for all
values in the same place of many rows, and leave the loops to C. The caller gets the same result.

This form has one more token than exact.py. `[8, column]` stands for up to `SLICE` parts of an
object. A column is a list of values, in one of these forms:

- `[0, [value, …]]`: lists, dicts and scalars, as msgpack.
- `[1, [position, …], [column, …]]`: the values at these positions of the joined columns.
- `[2, [shape, …], [column, …]]`: objects of one class, with a column for each field and each part.
  Their shapes differ only in their marks.
- `[3, [shape, …], [column], [length, …]]`: objects without fields, whose parts follow each other in
  one column.

The code calls these forms `VALUES`, `PICKED`, `TABLE` and `RAGGED`. As in exact.py, the *fields* of an
object are its named attributes, and its *parts* are its contents, such as the items of a list.

Objects in columns have no numbers, so a result in which one of them occurs twice cannot have this
form. The form never reaches a log, a snapshot or a digest, and `Reader` refuses it.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Sized
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from itertools import accumulate, chain, count, pairwise, repeat
from operator import attrgetter, countOf, methodcaller, setitem
from types import NoneType
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from raft_engine.recipes.values import kinds
from raft_engine.recipes.values.exact import ROWS_MIN, Catalog, Foreign, Purpose, Reader, Shape, Writer, are_plain
from raft_engine.recipes.values.fields import NO_DEFAULT, declared_fields
from raft_engine.recipes.values.kinds import OBJECT, STRUCT, Kind, fields_of, slots_of

COLUMN: Final = 8
VALUES, PICKED, TABLE, RAGGED = range(4)
LEVELS_MAX: Final = 24
"""The deepest nesting of columns. Unlike tokens, they are written and read by recursion."""
LENGTH_MAX: Final = 100 * kinds.SLICE
"""The most parts that the objects of one column may have, because a call into C holds the GIL."""
_DATETIME: Final = ("year", "month", "day", "hour", "minute", "second", "microsecond", "tzinfo", "fold")


class ColumnWriter(Writer):
    """Encodes a result. After any exception, `Writer` has to encode the result instead."""

    def __init__(self, names: Catalog) -> None:
        super().__init__(names, Purpose.CALL)
        self._in_columns: set[int] = set()

    def finish(self) -> list[bytes]:
        if self._in_columns:  # an object in a column must not occur outside the columns either
            self._require_unique([*chain.from_iterable(self._numbers.values())])
        return super().finish()

    def _require_unique(self, addresses: Collection[int]) -> None:
        """Remember the addresses of objects that have an identity. Raise `ValueError` if one of them occurs twice."""
        expected = len(self._in_columns) + len(addresses)
        self._in_columns.update(addresses)
        if len(self._in_columns) < expected:
            raise ValueError("an object occurs twice")

    def _add_slice(self, part: list[Any]) -> bool:
        if super()._add_slice(part):
            return True
        type_count = len({*map(type, part)})
        is_worth_a_column = len(part) >= ROWS_MIN * type_count
        if is_worth_a_column:
            self._tokens.append((COLUMN, self._column(part, LEVELS_MAX)))
        return is_worth_a_column

    def _column(self, values: list[Any], levels: int) -> tuple[Any, ...]:
        """Return a column of values in the form that suits them. It may nest `levels` further columns.

        Plain values stay as they are. Values that differ in their class, or in the names in their `__dict__`,
        are split into groups that do not. A constant, such as a member of an enum, is encoded only once.
        """
        types = {*map(type, values)}
        container_addresses = set[int]()  # filled by `are_plain`
        has_containers = list in types or dict in types
        if types <= kinds.SCALARS or (has_containers and are_plain(values, container_addresses, levels, LENGTH_MAX)):
            self._require_unique(container_addresses)
            return VALUES, values
        if len(types) > 1:
            return self._grouped(values, [*map(type, values)], levels)
        cls: Any = set if type(values[0]) is kinds.SortedSet else type(values[0])
        kind = kinds.kind_of(cls)
        if kind is None or kind is kinds.PATTERN or cls is Foreign or not levels:
            raise ValueError("a value has no form as a column")
        has_fields_in_dict = kinds.layout_of(cls) and hasattr(values[0], "__dict__")
        dicts = [value.__dict__ for value in values] if has_fields_in_dict else []
        # `tuple` of a dictionary gives its names, so this counts the objects that have the names of the first.
        differ_in_names = dicts and countOf(map(tuple, dicts), tuple(dicts[0])) < len(dicts)
        if differ_in_names:
            return self._grouped(values, [*map(tuple, dicts)], levels)
        if kinds.has_identity(cls):
            self._require_unique([*map(id, values)])
        elif kind is kinds.ENUM or cls in (timezone, ZoneInfo):  # a few constants, many times each
            # Equal `timezone`s may be separate objects, so they are told apart by their offset and name.
            key_of: Any = methodcaller("__getinitargs__") if cls is timezone else id
            keys = [*map(key_of, values)]
            distinct = dict(zip(keys, values, strict=True))
            positions = dict(zip(distinct, count()))
            constants = self._objects(cls, kind, [*distinct.values()], [], levels - 1)
            return PICKED, [*map(positions.get, keys)], [constants]
        return self._objects(cls, kind, values, dicts, levels - 1)

    def _grouped(self, values: list[Any], keys: list[Any], levels: int) -> tuple[Any, ...]:
        """Encode the values with equal keys as a column of their own."""
        groups = defaultdict(list)
        for key, value in zip(keys, values, strict=True):
            groups[key].append(value)
        # The reader joins the groups. A value's position there is the start of its group plus its place in it.
        starts = accumulate(map(len, groups.values()), initial=0)
        counters = dict(zip(groups, map(count, starts), strict=False))
        positions = [next(counters[key]) for key in keys]
        return PICKED, positions, [self._column(group, levels) for group in groups.values()]

    def _objects(self, cls: Any, kind: Kind, values: list[Any], dicts: list[Any], levels: int) -> tuple[Any, ...]:
        """Encode objects that have the same class and the same names in their `dicts`, if any.

        The usual result is a table with a column for each field, followed by a column for each part. Datetimes,
        decimals and UUIDs have columns of their own. Containers that do not suit a table are ragged.
        """
        slots = {name: [*map(attrgetter(name), values)] for name in slots_of(cls)}  # an empty slot raises an error
        fields = {}
        for name in fields_of(values[0]):
            is_in_dict = dicts and name in dicts[0]
            fields[name] = [row[name] for row in dicts] if is_in_dict else slots[name]
        shapes = self._shapes_of(cls, kind, values, fields)
        columns = [*fields.values()]
        if cls is datetime and {type(value.tzinfo) for value in values} <= {NoneType, timezone, ZoneInfo}:
            columns = [[*map(attrgetter(name), values)] for name in _DATETIME]
        elif cls in (Decimal, UUID):
            columns = [[*map(str, values)]]
        elif kind not in (OBJECT, STRUCT):
            if isinstance(values[0], Sized) and sum(map(len, values)) > LENGTH_MAX:
                raise ValueError("a column is too long")
            rows = values if cls in (list, tuple) else [*map(tuple, map(kind.parts, values))]
            lengths = [*map(len, rows)]
            # A column for each part suits only many immutable rows of the same short length, like tuples.
            is_mutable = kind.fill is not None
            if not fields and (is_mutable or len({*lengths}) > 1 or lengths[0] > len(rows)):
                return RAGGED, shapes, [self._column([*chain.from_iterable(rows)], levels)], lengths
            columns += map(list, zip(*rows, strict=True))
        return TABLE, shapes, [self._column(column, levels) for column in columns]

    def _shapes_of(self, cls: Any, kind: Kind, values: list[Any], fields: dict[str, list[Any]]) -> list[int]:
        """Return the shape of each object, which depends on the fields that have their defaults."""
        # For each field that has a default, this lists whether each object has that default.
        at_default = [
            [type(value) is type(default) and value == default for value in fields[name]]
            for name, (_, default, _) in declared_fields(cls).items()
            if default is not NO_DEFAULT and name in fields
        ]
        # Objects with the same fields at their defaults have the same shape, so one example of each is enough.
        keys = [*zip(*at_default, strict=True)] or [()]  # without defaults, all objects share the empty key
        examples = dict(zip(keys, values, strict=False))
        shapes = {key: self._shape(cls, kind, fields_of(value)) for key, value in examples.items()}
        return [*map(shapes.__getitem__, keys)] if at_default else [shapes[()]] * len(values)


class ColumnReader(Reader):
    """Decodes a result, with or without columns."""

    has_columns = False

    def _other(self, token: list[Any]) -> list[Any]:
        if token[0] != COLUMN:
            return super()._other(token)
        numbered = self._count
        values = self._column(*token[1])
        self._count = numbered  # objects in columns have no numbers
        self.has_columns = True
        return values

    def _column(self, form: int, items: list[Any], inner: Iterable[Any] = (), lengths: Iterable[int] = ()) -> list[Any]:
        """Return the values of a column. `items` are its values, positions or shapes, depending on its form."""
        columns = [self._column(*column) for column in inner]
        if form == VALUES and type(items) is list:
            return items
        if form == PICKED:
            joined = [*chain.from_iterable(columns)]
            return [*map(joined.__getitem__, items)]
        if form == RAGGED and [*map(len, columns)] == [sum(lengths)] and min(lengths) >= 0:
            rows = (columns[0][start:end] for start, end in pairwise(accumulate(lengths, initial=0)))
        elif form == TABLE and all(len(column) == len(items) for column in columns):
            drops_fields = any(self.shapes[shape].dropped for shape in {*items})
            if not drops_fields and (built := _built(self.shapes[items[0]], columns)):
                return built
            # Zipping with `items` gives each object a row, even if the table has no columns.
            rows = (row for _, *row in zip(items, *columns, strict=True))
        else:
            raise ValueError("a column has an unknown form or a wrong length")
        return [self._complete(*self._begin_value(shape), row) for shape, row in zip(items, rows, strict=True)]


def _built(shape: Shape, columns: list[list[Any]]) -> list[Any] | None:
    """Return the objects of a table, or None if they have to be built one by one, for example to get defaults.

    This is a shortcut for the classes whose instances a loop in C can build: ordinary objects, tuples, datetimes,
    structs, and a few classes whose constructor takes the columns as its arguments.
    """
    cls = shape.cls
    if cls is None or not columns:
        return None
    needs_defaults = declared_fields(cls).keys() - shape.fields or vars(cls).get("__private_attributes__")
    if needs_defaults:
        return None
    if shape.kind is OBJECT:
        values: list[Any] = [*map(object.__new__, repeat(cls, len(columns[0])))]
        dicts = [value.__dict__ for value in values] if cls.__dictoffset__ else []
        for name, column in zip(shape.fields, columns, strict=True):
            if name in slots_of(cls):
                assignments = map(object.__setattr__, values, repeat(name), column)
            else:
                assignments = map(setitem, dicts, repeat(name), column)
            deque(assignments, maxlen=0)  # consumes the iterator, so the loop runs in C
        return values
    if shape.kind.name == "tuple" and not shape.fields:
        # A named tuple needs one column for each of its `_fields`. Any other tuple takes any number.
        has_right_length = len(getattr(cls, "_fields", columns)) == len(columns)
        if has_right_length:
            return [*map(tuple.__new__, repeat(cls), zip(*columns, strict=True))]
    # The last column of a datetime is `fold`. It cannot be passed by position, so it must be 0, its default.
    if cls is datetime and not any(columns[-1]):
        return [*map(cls, *columns[:-1])]
    # `__match_args__` leaves out keyword-only fields, so this means that the columns can be passed by position.
    if shape.kind is STRUCT and cls.__match_args__ == cls.__struct_fields__ == (*shape.fields,):
        return None if hasattr(cls, "__post_init__") else [*map(cls, *columns)]
    return [*map(cls, *columns)] if cls in (Decimal, UUID, date, timedelta) else None
