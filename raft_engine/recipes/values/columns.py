"""The exact encoding by columns, for the results of queries.

`Writer` and `Reader` decide again for each object how to treat it. Here they decide once for all
values in the same place of many rows, and leave the loops to C. The caller gets the same result.

The terms are those of exact.py. The *fields* of an object are its named attributes, and its *parts* are
its contents, such as the items of a list. A *shape* describes a class and its field names, with a field mark
for each field that tells, for example, whether the field has its default. The encoding is a stream of
*tokens*. The *kind* of a class says how its instances are taken apart and put together.

This form adds one token, `[COLUMN, column]`, which stands for up to 1,000 (`kinds.SLICE`) parts of an
object. A column is a list of values, in one of these forms:

- `[VALUES, [value, …]]`: lists, dicts and scalars, as msgpack.
- `[PICKED, [position, …], [column, …]]`: the values at these positions of the joined columns.
- `[TABLE, [shape, …], [column, …]]`: objects of one class, with a column for each field and each part.
  Their shapes differ only in their marks.
- `[RAGGED, [shape, …], [column], [length, …]]`: objects without fields, whose parts follow each other in
  one column.

For example, if `Point` has shape 0, the column of `Point(1, 2)`, `Point(3, 4)` and `Point(5, 6)` is
`[TABLE, [0, 0, 0], [[VALUES, [1, 3, 5]], [VALUES, [2, 4, 6]]]]`.
If `tuple` has shape 1, that of `(7,)` and `(8, 9)` is `[RAGGED, [1, 1], [[VALUES, [7, 8, 9]]], [1, 2]]`.
That of a point, None and another point is `[PICKED, [0, 2, 1], [the table of both points, [VALUES, [None]]]]`.

`Writer` numbers the objects, so that a second occurrence can refer to the first. Objects in columns get
no number, so a result in which one of them occurs twice cannot have this form. The form never reaches a
log, a snapshot or a digest, and `Reader` refuses it.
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
_MALFORMED: Final = "a column has an unknown form or a wrong length"


class ColumnWriter(Writer):
    """Encodes a result. After any exception, `Writer` has to encode the result instead."""

    def __init__(self, names: Catalog) -> None:
        super().__init__(names, Purpose.CALL)
        self._claimed_addresses: set[int] = set()
        """The addresses of the objects in columns, as far as they have an identity (see `kinds.has_identity`)."""

    def finish(self) -> list[bytes]:
        if self._claimed_addresses:
            # An object in a column must not occur outside the columns either. `Writer._object_numbers` has the addresses
            # of the objects outside, spread over several dicts.
            self._claim_addresses([*chain.from_iterable(self._object_numbers.values())])
        return super().finish()

    def _claim_addresses(self, addresses: Collection[int]) -> None:
        """Remember the addresses of objects that have an identity. Raise `ValueError` if one of them occurs twice."""
        expected = len(self._claimed_addresses) + len(addresses)
        self._claimed_addresses.update(addresses)
        if len(self._claimed_addresses) < expected:
            raise ValueError("an object occurs twice")

    def _try_add_slice(self, batch: list[Any]) -> bool:
        """Add some parts of an object as one token, if need be as a column. Return whether they were added."""
        if super()._try_add_slice(batch):
            return True
        type_count = len({*map(type, batch)})
        if len(batch) < ROWS_MIN * type_count:  # each type would get a column of its own
            return False
        self._tokens.append((COLUMN, self._column(batch, LEVELS_MAX)))
        return True

    def _column(self, values: list[Any], levels_left: int) -> tuple[Any, ...]:
        """Return a column of any values. It may nest `levels_left` further columns."""
        types = {*map(type, values)}
        if types <= kinds.SCALARS:
            return VALUES, values
        if list in types or dict in types:
            container_addresses = set[int]()  # filled by `are_plain`
            if are_plain(values, container_addresses, levels_left, LENGTH_MAX):
                self._claim_addresses(container_addresses)
                return VALUES, values
        if len(types) > 1:
            return self._grouped_column(values, [*map(type, values)], levels_left)
        return self._column_of_one_class(values, levels_left)

    def _grouped_column(self, values: list[Any], keys: list[Any], levels_left: int) -> tuple[Any, ...]:
        """Encode the values with equal keys as a column of their own."""
        groups = defaultdict(list)
        for key, value in zip(keys, values, strict=True):
            groups[key].append(value)
        # The reader joins the groups. A value's position there is the start of its group plus its place in it.
        positions_by_key = {}
        start = 0
        for key, group in groups.items():
            positions_by_key[key] = count(start)
            start += len(group)
        positions = [next(positions_by_key[key]) for key in keys]
        return PICKED, positions, [self._column(group, levels_left) for group in groups.values()]

    def _column_of_one_class(self, values: list[Any], levels_left: int) -> tuple[Any, ...]:
        """Encode objects that have the same class, but may differ in their fields."""
        cls: Any = set if type(values[0]) is kinds.SortedSet else type(values[0])  # the caller gets ordinary sets
        kind = kinds.kind_of(cls)
        is_nested_too_deeply = levels_left == 0
        # `Writer` has special rules for values that cannot be taken apart, for regexes, and for a `Foreign`.
        if kind is None or kind is kinds.PATTERN or cls is Foreign or is_nested_too_deeply:
            raise ValueError("a value has no form as a column")

        has_fields_in_dict = kinds.layout_of(cls) is not None and hasattr(values[0], "__dict__")
        dicts = [value.__dict__ for value in values] if has_fields_in_dict else []
        if _differ_in_names(dicts):
            names_of_each_object = [*map(tuple, dicts)]
            return self._grouped_column(values, names_of_each_object, levels_left)

        if kinds.has_identity(cls):
            self._claim_addresses([*map(id, values)])
        elif kind is kinds.ENUM or cls in (timezone, ZoneInfo):  # few distinct values, which many rows share
            return self._constant_column(cls, kind, values, levels_left - 1)
        return self._object_column(cls, kind, values, dicts, levels_left - 1)

    def _constant_column(self, cls: Any, kind: Kind, values: list[Any], levels_left: int) -> tuple[Any, ...]:
        """Encode a few constants that occur many times: each constant once, and each value as a position among them."""
        # Equal `timezone`s may be separate objects, so they are told apart by their offset and name.
        key_of: Any = methodcaller("__getinitargs__") if cls is timezone else id
        keys = [*map(key_of, values)]
        constant_by_key = dict(zip(keys, values, strict=True))
        position_by_key = dict(zip(constant_by_key, count()))
        constants = self._object_column(cls, kind, [*constant_by_key.values()], dicts=[], levels_left=levels_left)
        return PICKED, [*map(position_by_key.get, keys)], [constants]

    def _object_column(self, cls: Any, kind: Kind, values: list[Any], dicts: list[Any], levels_left: int) -> tuple[Any, ...]:
        """Encode objects that have the same class and the same fields.

        `dicts` has the `__dict__` of each object, or is empty if the class stores no fields there.
        """
        fields = _field_columns(cls, values, dicts)
        shapes = self._shape_numbers_of(cls, kind, values, fields)
        if cls is datetime and {type(value.tzinfo) for value in values} <= {NoneType, timezone, ZoneInfo}:
            components = [[*map(attrgetter(name), values)] for name in _DATETIME]
            return self._table(shapes, components, levels_left)
        if cls in (Decimal, UUID):
            texts = [*map(str, values)]
            return self._table(shapes, [texts], levels_left)
        if kind in (OBJECT, STRUCT):  # these kinds have no parts
            return self._table(shapes, [*fields.values()], levels_left)

        parts_by_object = _parts_by_object(cls, kind, values)
        lengths = [*map(len, parts_by_object)]
        if fields or _suit_a_table(kind, lengths):  # the ragged form has no place for fields
            part_columns = map(list, zip(*parts_by_object, strict=True))
            return self._table(shapes, [*fields.values(), *part_columns], levels_left)
        all_parts = [*chain.from_iterable(parts_by_object)]
        return RAGGED, shapes, [self._column(all_parts, levels_left)], lengths

    def _shape_numbers_of(self, cls: Any, kind: Kind, values: list[Any], fields: dict[str, list[Any]]) -> list[int]:
        """Return the shape of each object. It is looked up once for all objects with the same fields at their defaults."""
        flags_by_object = _default_flags(cls, fields)
        if not flags_by_object:  # no field has a default, so all objects have one shape
            return [self._shape_number(cls, kind, fields_of(values[0]))] * len(values)
        example_by_flags = dict(zip(flags_by_object, values, strict=False))
        shape_by_flags = {}
        for flags, example in example_by_flags.items():
            shape_by_flags[flags] = self._shape_number(cls, kind, fields_of(example))
        return [*map(shape_by_flags.__getitem__, flags_by_object)]

    def _table(self, shapes: list[int], columns: list[list[Any]], levels_left: int) -> tuple[Any, ...]:
        return TABLE, shapes, [self._column(column, levels_left) for column in columns]


def _differ_in_names(dicts: list[dict[str, Any]]) -> bool:
    """Return whether one of the dicts has other keys than the first, or has them in another order."""
    if not dicts:
        return False
    first_names = tuple(dicts[0])
    return countOf(map(tuple, dicts), first_names) < len(dicts)


def _field_columns(cls: Any, values: list[Any], dicts: list[Any]) -> dict[str, list[Any]]:
    """Return a column for each field of these objects, taken from their `dicts` or else from their slots."""
    slots = {name: [*map(attrgetter(name), values)] for name in slots_of(cls)}  # an empty slot raises an error
    columns = {}
    for name in fields_of(values[0]):
        is_in_dict = dicts and name in dicts[0]
        columns[name] = [row[name] for row in dicts] if is_in_dict else slots[name]
    return columns


def _default_flags(cls: Any, fields: dict[str, list[Any]]) -> list[tuple[bool, ...]]:
    """Return for each object which fields are at their defaults. The result is empty if no field has a default.

    If `x` and `y` default to 0, the points (0, 1) and (2, 3) give `[(True, False), (False, False)]`.
    """
    flags_by_field = []
    for name, (_annotation, default, _make) in declared_fields(cls).items():
        if default is not NO_DEFAULT and name in fields:
            are_at_default = [type(value) is type(default) and value == default for value in fields[name]]
            flags_by_field.append(are_at_default)
    return [*zip(*flags_by_field, strict=True)]


def _parts_by_object(cls: Any, kind: Kind, values: list[Any]) -> list[Any]:
    """Return the parts of each object as a sequence. Raise `ValueError` if they are too many for one column."""
    if isinstance(values[0], Sized) and sum(map(len, values)) > LENGTH_MAX:
        raise ValueError("a column is too long")
    if cls in (list, tuple):
        return values
    return [*map(tuple, map(kind.parts, values))]


def _suit_a_table(kind: Kind, lengths: list[int]) -> bool:
    """Return whether objects with these numbers of parts should get a column for each part.

    That suits only many immutable objects of the same short length, such as pairs.
    """
    is_immutable = kind.fill is None
    if not is_immutable or len({*lengths}) != 1:
        return False
    column_count = lengths[0]
    row_count = len(lengths)
    return column_count <= row_count


class ColumnReader(Reader):
    """Decodes a result, with or without columns."""

    has_columns = False

    def _read_rare_token(self, token: list[Any]) -> list[Any]:
        """Return the values of a `COLUMN` token."""
        if token[0] != COLUMN:
            return super()._read_rare_token(token)
        # The writer has not numbered the objects in a column, so the numbers that `_begin_value` uses up are taken back.
        number_before = self._next_object_number
        values = self._column(*token[1])
        self._next_object_number = number_before
        self.has_columns = True
        return values

    def _column(self, form: int, items: list[Any], inner: Iterable[Any] = (), lengths: Iterable[int] = ()) -> list[Any]:
        """Return the values of the column `[form, items, inner, lengths]`. The module's docstring lists the forms."""
        columns = [self._column(*column) for column in inner]
        if form == VALUES and type(items) is list:
            return items
        if form == PICKED:
            return self._from_picked(positions=items, columns=columns)
        if form == RAGGED:
            return self._from_ragged(shape_numbers=items, columns=columns, lengths=lengths)
        if form == TABLE:
            return self._from_table(shape_numbers=items, columns=columns)
        raise ValueError(_MALFORMED)

    @staticmethod
    def _from_picked(positions: list[int], columns: list[list[Any]]) -> list[Any]:
        joined = [*chain.from_iterable(columns)]
        return [*map(joined.__getitem__, positions)]

    def _from_ragged(self, shape_numbers: list[int], columns: list[list[Any]], lengths: Iterable[int]) -> list[Any]:
        """Return the objects whose parts follow each other in one column. `lengths` has each object's number of parts."""
        part_count = sum(lengths)
        if len(columns) != 1 or len(columns[0]) != part_count or min(lengths) < 0:
            raise ValueError(_MALFORMED)
        parts = columns[0]
        borders = accumulate(lengths, initial=0)  # the lengths 1 and 2 give 0, 1, 3
        rows = (parts[start:end] for start, end in pairwise(borders))
        return self._from_rows(shape_numbers, rows)

    def _from_table(self, shape_numbers: list[int], columns: list[list[Any]]) -> list[Any]:
        """Return the objects of a table. They are built all at once if possible."""
        if any(len(column) != len(shape_numbers) for column in columns):
            raise ValueError(_MALFORMED)
        drops_fields = any(self.shapes[number].dropped for number in {*shape_numbers})
        built = None if drops_fields else _build_all_at_once(self.shapes[shape_numbers[0]], columns)
        if built:
            return built
        # Zipping with the shapes gives each object a row, even if the table has no columns.
        rows = (row for _shape_number, *row in zip(shape_numbers, *columns, strict=True))
        return self._from_rows(shape_numbers, rows)

    def _from_rows(self, shape_numbers: list[int], rows: Iterable[list[Any]]) -> list[Any]:
        """Build objects one by one. A row has the fields of one object, followed by its parts."""
        objects = []
        for shape_number, row in zip(shape_numbers, rows, strict=True):
            shape, empty, object_number = self._begin_value(shape_number)
            objects.append(self._complete_value(shape, empty, object_number, row))
        return objects


def _build_all_at_once(shape: Shape, columns: list[list[Any]]) -> list[Any] | None:
    """Return the objects of a table, or None if they have to be built one by one, for example to get defaults.

    This is a shortcut for the classes whose instances a loop in C can build.
    """
    cls = shape.cls
    if cls is None or not columns:
        return None
    missing_fields = declared_fields(cls).keys() - shape.fields
    pydantic_private_attributes = vars(cls).get("__private_attributes__")
    if missing_fields or pydantic_private_attributes:  # both need defaults
        return None

    if shape.kind is OBJECT:
        return _ordinary_objects(cls, shape.fields, columns)
    if shape.kind.name == "tuple" and not shape.fields:
        return _tuples(cls, columns)
    if cls is datetime:
        return _datetimes(columns)
    if shape.kind is STRUCT:
        return _structs(cls, shape.fields, columns)
    if cls in (Decimal, UUID, date, timedelta):
        return [*map(cls, *columns, strict=False)]
    return None


def _ordinary_objects(cls: Any, field_names: list[str], columns: list[list[Any]]) -> list[Any]:
    """Create empty instances without their constructor, and then set one field at a time in all of them."""
    values: list[Any] = [*map(object.__new__, repeat(cls, len(columns[0])))]
    dicts = [value.__dict__ for value in values] if cls.__dictoffset__ else []
    for name, column in zip(field_names, columns, strict=True):
        if name in slots_of(cls):
            assignments = map(object.__setattr__, values, repeat(name), column)
        else:
            assignments = map(setitem, dicts, repeat(name), column)
        deque(assignments, maxlen=0)  # consumes the iterator, so the loop runs in C
    return values


def _tuples(cls: Any, columns: list[list[Any]]) -> list[Any] | None:
    """Return a tuple for each row, or None if `cls` is a named tuple of another length."""
    is_named_tuple = hasattr(cls, "_fields")
    if is_named_tuple and len(cls._fields) != len(columns):
        return None
    return [*map(tuple.__new__, repeat(cls), zip(*columns, strict=True))]


def _datetimes(columns: list[list[Any]]) -> list[Any] | None:
    """Return a datetime for each row, or None if one of them needs `fold`, which cannot be passed by position."""
    *arguments, folds = columns
    if any(folds):
        return None
    constructor: Any = datetime
    return [*map(constructor, *arguments, strict=False)]


def _structs(cls: Any, field_names: list[str], columns: list[list[Any]]) -> list[Any] | None:
    """Return a struct for each row, or None if the constructor cannot simply be called with the row."""
    has_keyword_only_fields = cls.__match_args__ != cls.__struct_fields__
    has_other_fields = cls.__struct_fields__ != (*field_names,)
    if has_keyword_only_fields or has_other_fields:
        return None
    if hasattr(cls, "__post_init__"):  # the constructor would run the application's code
        return None
    return [*map(cls, *columns, strict=False)]
