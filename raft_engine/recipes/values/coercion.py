"""Converts an argument or a result to its annotated type, once, in the caller's process.

A value that already has the annotated type is passed on unchanged, with its subclass, time zone or
option of a union. Any other value is converted as msgspec converts plain data: "1.50" becomes a
`Decimal`, and a dict becomes a dataclass. A value without an annotation becomes plain data, because
nothing tells the other processes which classes to expect.

`KINDS` holds the standard types that the exact form knows, such as `list` and `Decimal`. An *object* is an
instance of another class, such as a dataclass. It is converted field by field. A *misfit* is a value, or a part of
one, that cannot be converted. Throughout, an annotation such as `dict[str, int]` is split into `cls`, here `dict`,
and `arguments`, here `(str, int)`. `bare` strips wrappers such as `Annotated` and `NewType` from an annotation.
"""

from __future__ import annotations

import copy
import enum
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain, repeat
from operator import attrgetter, is_
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin, is_typeddict

import msgspec

from raft_engine.recipes.values.annotations import bare, hints_of, model_fields
from raft_engine.recipes.values.exact import ROWS_MIN, is_plain
from raft_engine.recipes.values.fields import declared_fields
from raft_engine.recipes.values.kinds import KINDS, SCALARS, SLICE, in_order, kind_of
from raft_engine.recipes.values.plain import encode_in_order

SEQUENCES: Final = (list, tuple, set, frozenset, deque)
MAPPINGS: Final = (dict, OrderedDict, Counter, defaultdict)
_LEAVES: Final = SCALARS.union(KINDS).difference(SEQUENCES, MAPPINGS)
"""The types whose contents are never converted."""
_MISFIT_ERRORS: Final = (msgspec.ValidationError, TypeError, ValueError, OverflowError)
"""The errors which mean that a value cannot be converted."""


class Role(enum.Enum):
    """The role of a value, which decides what happens to the parts that do not fit the annotation."""

    ARGUMENT = enum.auto()
    """A part that cannot be converted is an error."""
    RESULT = enum.auto()
    """A part that cannot be converted stays as it is, so it does not affect the types of the other parts."""
    STORED = enum.auto()
    """The value of an attribute whose annotation has changed.

    None, objects, subclasses of the annotated container, and values that are annotated as `Any` stay as they are.
    """


def conformed(value: Any, annotation: Any, role: Role) -> Any:
    """Return `value` itself if it has the annotated type, else a converted copy.

    Raises:
        msgspec.ValidationError: The value cannot be converted.
        TypeError: The value has no annotation, and is not plain data.
        RecursionError: The value is nested too deeply.
    """
    if type(value) is annotation and annotation in SCALARS:
        return value
    return _Walk(role).visit(value, annotation)


def is_abstract_collection(cls: type) -> bool:
    """Return whether a class is `Sequence`, `Mapping` or the like."""
    return cls.__module__ == "collections.abc" and issubclass(cls, Iterable)


class _Walk:
    """One conversion of a value.

    A method that converts returns the very object that it was given if nothing in it has to change. Its caller
    tests that with `is`, and copies a container only if one of the items has changed.

    Each level of a value costs several frames of the stack. So a further method between two calls of `visit`
    would lower the depth to which values may be nested.
    """

    def __init__(self, role: Role) -> None:
        self._keeps_misfits = role is Role.RESULT
        """Whether a part that cannot be converted stays as it is."""
        self._keeps_stored_types = role is Role.STORED
        """Whether the values that `Role.STORED` lists are exempt from conversion."""
        self._builds_models = role is Role.ARGUMENT
        """Whether a dict that is annotated as a Pydantic model is validated into that model."""
        self._converted_by_id: dict[int, Any] = {}
        """The converted form of each object, because an object may occur twice or contain itself."""

    def visit(self, value: Any, annotation: Any) -> Any:
        """Return the value with the annotated type. A result that cannot be converted is returned as it is."""
        has_annotated_class = type(value) is annotation
        if has_annotated_class and annotation in SCALARS:
            return value
        if value is None and self._keeps_stored_types:
            return value
        try:
            is_annotated_object = has_annotated_class and annotation not in KINDS
            if is_annotated_object and not self._keeps_stored_types:
                return self._visit_fields(value)  # a shortcut for the most common case
            if get_origin(annotation) is Annotated and is_plain(value) and _has_constraints(annotation):
                _via_msgspec(value, annotation)  # only to raise if the value violates a constraint
            return self._by_kind_of_annotation(value, bare(annotation))
        except _MISFIT_ERRORS:
            if self._keeps_misfits:
                return value
            raise

    def _by_kind_of_annotation(self, value: Any, annotation: Any) -> Any:
        """Choose the conversion by the kind of the annotation, which has passed through `bare`."""
        cls = get_origin(annotation) or annotation
        arguments = get_args(annotation)
        if cls in (Any, object):
            return value if self._keeps_stored_types or is_plain(value) else _via_msgspec(value, Any)
        if cls in (Union, UnionType):
            return self._visit_union(value, annotation)
        if cls is Literal:
            return value if _is_instance(value, annotation) else _via_msgspec(value, annotation)
        if not isinstance(cls, type):  # a type variable, or an annotation that could not be resolved
            return value
        accepts_dict = cls in MAPPINGS or is_typeddict(cls) or is_abstract_collection(cls)
        if accepts_dict and isinstance(value, dict):
            return self._visit_mapping(value, cls, arguments)
        accepts_sequence = cls in SEQUENCES or is_abstract_collection(cls)
        if accepts_sequence and isinstance(value, SEQUENCES):
            return self._visit_sequence(value, cls, arguments)
        if _is_instance(value, cls):
            keeps_its_fields = cls in KINDS or self._keeps_stored_types
            return value if keeps_its_fields else self._visit_fields(value)
        if self._builds_models and isinstance(value, dict) and model_fields(cls):
            return _validated(value, cls)
        return _via_msgspec(value, annotation)

    def _visit_union(self, value: Any, union: Any) -> Any:
        """Return the value as one of the options of a union."""
        of_same_type, of_other_type = _split_options(get_args(union), value)

        # Best is an option that changes nothing: `[1]` stays `[1]` for `list[float] | list[int]`.
        conversions = list[Any]()
        for option in of_same_type:
            try:
                converted = self.visit(value, option)
            except _MISFIT_ERRORS:
                continue
            if converted is value:
                return value
            conversions.append(converted)

        # Next is one that changes only the contents: `[1]` becomes `[1.0]` for `set[int] | list[float]`.
        if conversions:
            return conversions[0]

        # Next is one of another type: `[1]` becomes `{1}` for `str | set[int]`. The trial of `str` must raise.
        strict = self._raising_on_misfits() if self._keeps_misfits else self
        for option in of_other_type:
            try:
                return strict.visit(value, option)
            except _MISFIT_ERRORS:
                continue

        # Last, msgspec chooses an option or raises the error. The contents of its result may still need converting.
        of_chosen_option = _via_msgspec(value, union)
        return self.visit(of_chosen_option, union)

    def _raising_on_misfits(self) -> _Walk:
        """Return a walk that shares the converted objects with this one, but raises an error for a misfit."""
        strict = copy.copy(self)
        strict._keeps_misfits = False  # noqa: SLF001 (the same class)
        return strict

    def _visit_items(self, items: Iterable[Any], annotation: Any) -> list[Any]:
        """Return the converted items of a collection, which all have the same annotation."""
        values = [*items]
        if annotation in (Any, *SCALARS):
            fitting_types = SCALARS if annotation is Any else {annotation}
            if {*map(type, values)} <= fitting_types:
                return values
        is_large_result = len(values) >= ROWS_MIN and self._keeps_misfits  # only `Role.RESULT` keeps misfits
        if is_large_result:
            # It usually fits, and `_ColumnCheck` finds that out much faster than a visit of each item.
            with suppress(AttributeError, *_MISFIT_ERRORS):  # the check gives up, so the items are visited
                if _ColumnCheck(self._converted_by_id).all_fit(values, annotation, outer=()):
                    return values
        return [*map(self.visit, values, repeat(annotation))]

    def _visit_sequence(self, value: Any, cls: Any, arguments: tuple[Any, ...]) -> Any:
        """Return one of the `SEQUENCES` as the collection `cls`, with converted items."""
        if issubclass(cls, Mapping):
            raise msgspec.ValidationError("Expected `object`, got `array`")
        old_items = [*in_order(value)] if isinstance(value, set | frozenset) else [*value]
        has_fixed_length = cls is tuple and arguments and ... not in arguments
        if has_fixed_length:
            if len(old_items) != len(arguments):
                raise msgspec.ValidationError(f"Expected `array` of length {len(arguments)}, got {len(old_items)}")
            new_items = [*map(self.visit, old_items, arguments, strict=False)]
        else:
            new_items = self._visit_items(old_items, arguments[0] if arguments else Any)

        target = cls if cls in SEQUENCES else _concrete_collection(cls, type(value))
        has_right_type = type(value) is target or (self._keeps_stored_types and isinstance(value, target))
        if has_right_type and all(map(is_, old_items, new_items, strict=False)):
            return value
        if target is deque:
            return deque(new_items, getattr(value, "maxlen", None))
        return target(new_items)

    def _visit_mapping(self, value: Any, cls: Any, arguments: tuple[Any, ...]) -> Any:
        """Return a dict as the mapping or TypedDict `cls`, with converted keys and items."""
        if is_typeddict(cls):
            hints = hints_of(cls)
            if missing := cls.__required_keys__ - value.keys():
                raise msgspec.ValidationError(f"Object missing required field `{min(missing)}`")
            new_keys = [*value]
            new_items = [self.visit(item, hints.get(key, Any)) for key, item in value.items()]
        else:
            key_type, item_type = (*arguments, Any, Any)[:2]  # a bare `dict` means `dict[Any, Any]`
            keeps_its_keys = key_type is Any and SCALARS.issuperset(map(type, value))
            new_keys = [*value] if keeps_its_keys else self._visit_keys(value, key_type)
            new_items = self._visit_items(value.values(), item_type)

        annotated_type: Any = cls if cls in MAPPINGS else dict
        has_right_type = type(value) is annotated_type or (self._keeps_stored_types and isinstance(value, annotated_type))
        is_unchanged = (
            has_right_type
            and all(map(is_, value, new_keys, strict=False))
            and all(map(is_, value.values(), new_items, strict=False))
        )
        if is_unchanged:
            return value

        # A stored `Counter` stays one, even if it is annotated as a dict.
        keeps_its_type = has_right_type and type(value) in MAPPINGS
        target: Any = type(value) if keeps_its_type else annotated_type
        pairs = dict(zip(new_keys, new_items, strict=True))
        if target is defaultdict:
            return defaultdict(getattr(value, "default_factory", None), pairs)
        return target(pairs)

    def _visit_keys(self, value: Any, annotation: Any) -> list[Any]:
        """Return the converted keys of a dict."""
        if annotation is Any and not self._keeps_stored_types:
            # In plain data, a sequence becomes a tuple as a key, but a list as a value. So each key is converted
            # as the only key of a dict, and then taken out again.
            return [next(iter(_via_msgspec({key: None}, Any))) for key in value]
        return self._visit_items(value, annotation)

    def _visit_fields(self, value: Any) -> Any:
        """Return an object whose fields have their annotated types. A copy is made without a constructor."""
        if id(value) in self._converted_by_id:
            return self._converted_by_id[id(value)]
        cls: Any = type(value)
        if isinstance(value, tuple) and hasattr(cls, "_fields"):  # a named tuple
            hints = hints_of(cls)
            field_types = (hints.get(name, Any) for name in cls._fields)
            items = [*map(self.visit, value, field_types, strict=False)]
            return value if all(map(is_, value, items, strict=False)) else tuple.__new__(cls, items)

        self._converted_by_id[id(value)] = value  # ends the recursion if the object contains itself
        changes = {}
        for name, field in declared_fields(cls).items():
            old = getattr(value, name)
            is_fitting_scalar = type(old) is field.annotation and field.annotation in SCALARS
            if is_fitting_scalar:
                continue
            is_at_default = old is field.default or field.is_default(old)
            if is_at_default:  # a default need not fit, as in `count: int = None`
                continue
            # If `__post_init__` turns `price: str` into a `Decimal`, the field is not converted back.
            seems_converted_by_class = (
                hasattr(cls, "__post_init__")
                and not is_plain(old)
                and type(old) in KINDS
                and not _is_instance(old, bare(field.annotation))
            )
            if seems_converted_by_class:
                continue
            new = self.visit(old, field.annotation)
            if new is not old:
                changes[name] = new
        if not changes:
            return value

        duplicate = copy.copy(value)
        self._converted_by_id[id(value)] = duplicate
        # Unlike `setattr`, both functions work on a frozen object.
        set_field = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
        for name, new in changes.items():
            set_field(duplicate, name, new)
        return duplicate


class _ColumnCheck:
    """A fast check that `_Walk` would change nothing in a large result.

    The values are checked by columns: all values of one type together, then each of their fields for all of
    them. So the annotation is examined once for each type, and not for each value.

    For 1,000 values annotated as `Point | None`, `all_fit` splits the points from the Nones, and picks the option
    `Point` for the former. `_all_contents_fit` then calls `all_fit` once with every `x`, and once with every `y`.

    The check is only a shortcut. If it returns False or gives up with an error, the walk visits each value.
    """

    def __init__(self, converted_by_id: dict[int, Any]) -> None:
        self._converted_by_id = converted_by_id
        """The walk's converted form of each object, by id. The check adds the objects that fit."""

    def all_fit(self, values: Sequence[Any], annotation: Any, outer: tuple[Any, ...]) -> bool:
        """Return True only if the walk would change none of these values, and False in case of doubt.

        Args:
            outer: The annotations around this one. If one recurs, the values may form a cycle, so the answer is False.

        Raises:
            ValueError: Some values cannot be arranged in columns, which ends the whole check.
            AttributeError: An object lacks one of its fields, which also ends the check.
        """
        if len(values) > SLICE:
            slices = (values[start : start + SLICE] for start in range(0, len(values), SLICE))
            return all(self.all_fit(one_slice, annotation, outer) for one_slice in slices)
        types = {*map(type, values)}
        annotation = bare(annotation)
        cls = get_origin(annotation) or annotation
        arguments = get_args(annotation)
        is_union = cls in (Union, UnionType)

        # Two cases can be decided for values of mixed types. Otherwise the values are split by their type.
        options = arguments if is_union else [cls]
        if types <= _LEAVES.intersection(options):  # each value has an annotated type, and no contents to check
            return True
        if cls in (Any, object):
            return is_plain([*values])
        if len(types) > 1:
            groups = ([value for value in values if type(value) is group_type] for group_type in types)
            return all(self.all_fit(group, annotation, outer) for group in groups)

        # From here on, all values have the same type, so the first value stands for all of them.
        if is_union:
            matching_options = (option for option in arguments if _is_instance(values[0], bare(option)))
            return any(self.all_fit(values, option, outer) for option in matching_options)
        if cls is Literal:
            return all(_is_instance(value, annotation) for value in {*values})
        if not isinstance(cls, type):  # `_Walk` leaves these values unchanged
            return True
        may_form_cycle = annotation in outer
        if may_form_cycle or not _is_instance(values[0], cls):
            return False
        return self._all_contents_fit(values, annotation, outer)

    def _all_contents_fit(self, values: Sequence[Any], annotation: Any, outer: tuple[Any, ...]) -> bool:
        """Continue `all_fit` with the fields or items of values that have one type, which fits the annotation.

        Like the walk, this method looks into a shared object only once.
        """
        values_by_id = dict(zip(map(id, values), values, strict=True))
        value_type: Any = type(values[0])
        are_objects = bool(declared_fields(value_type))
        visited_ids: Collection[int] = values_by_id.keys() & self._converted_by_id.keys() if are_objects else ()
        for key in visited_ids:
            was_converted = self._converted_by_id[key] is not values_by_id[key]
            if was_converted:
                return False
        if visited_ids:  # these objects fit, so only the others are left to check
            unvisited = [value for key, value in values_by_id.items() if key not in visited_ids]
            return self.all_fit(unvisited, annotation, outer)

        cls = get_origin(annotation) or annotation
        around_columns = (annotation, *outer)
        for column, column_annotation in _columns([*values_by_id.values()], cls, get_args(annotation)):
            if not self.all_fit(column, column_annotation, around_columns):
                return False
        if are_objects:
            self._converted_by_id.update(values_by_id)  # each is its own converted form
        return True


def _columns(values: Sequence[Any], cls: Any, arguments: tuple[Any, ...]) -> Iterable[tuple[Sequence[Any], Any]]:
    """Return what instances of `cls` hold, as columns with their annotations. All have the same type.

    annotation       values                 columns
    list[int]        [1, 2], [3]            [1, 2, 3] as int
    dict[str, int]   {"a": 1}, {"b": 2}     ["a", "b"] as str, and [1, 2] as int
    tuple[str, int]  ("a", 1), ("b", 2)     the same

    An object, a named tuple or a TypedDict has one column for each field.

    Raises:
        ValueError: The values have to be visited one by one.
    """
    value_type: Any = type(values[0])
    if is_typeddict(cls):
        if value_type is not dict:
            raise ValueError("the container itself may be converted")
        hints = hints_of(cls)
        all_keys_are_declared = hints.keys() >= {*chain.from_iterable(values)}
        if not all_keys_are_declared:
            raise ValueError("an undeclared key has no column")
        return [([row[key] for row in values if key in row], hint) for key, hint in hints.items()]
    if is_abstract_collection(cls) and value_type not in (list, dict):
        raise ValueError("the container itself may be converted")
    if value_type in MAPPINGS:
        key_type, item_type = (*arguments, Any, Any)[:2]
        keys = [*chain.from_iterable(values)]
        items = [*chain.from_iterable(map(dict.values, values))]
        return [(keys, key_type), (items, item_type)]
    has_fixed_length = cls is tuple and arguments and ... not in arguments
    if has_fixed_length:
        columns = zip(*values, strict=True)
        return zip(columns, arguments, strict=True)
    if value_type in SEQUENCES:
        item_type = arguments[0] if arguments else Any
        items = [*chain.from_iterable(values)]
        return [(items, item_type)]
    is_named_tuple = issubclass(value_type, tuple) and hasattr(value_type, "_fields")
    if is_named_tuple:
        columns = zip(*values, strict=True)
        hints = hints_of(value_type)
        field_types = [hints.get(name, Any) for name in value_type._fields]
        return zip(columns, field_types, strict=True)
    return [([*map(attrgetter(name), values)], field.annotation) for name, field in declared_fields(value_type).items()]


def _split_options(options: tuple[Any, ...], value: object) -> tuple[list[Any], list[Any]]:
    """Return the options of a union that have the value's outer type, and the others. Pydantic models come last in both."""
    of_same_type = []
    of_other_type = []
    for option in sorted(options, key=_is_model):
        if _is_instance(value, bare(option)):
            of_same_type.append(option)
        else:
            of_other_type.append(option)
    return of_same_type, of_other_type


def _is_model(annotation: Any) -> bool:
    return bool(model_fields(bare(annotation)))


def _concrete_collection(abstract: type, value_type: type) -> Any:
    """Return the class that stands for an abstract collection: the value's own if it fits, else `list` or `set`."""
    if value_type in SEQUENCES and issubclass(value_type, abstract):
        return value_type
    return list if issubclass(list, abstract) else set


def _is_instance(value: object, annotation: Any) -> bool:
    """Return whether a value has the outermost type of an annotation."""
    cls = get_origin(annotation) or annotation
    if cls is Literal:
        return any(type(value) is type(option) and value == option for option in get_args(annotation))
    if not isinstance(cls, type) or cls is Any:
        return False
    if is_typeddict(cls):
        return isinstance(value, dict)
    if cls in KINDS or cls in SCALARS:
        return type(value) is cls
    # A storable class must be a real base class. Any other, such as `Sequence`, may also be a registered one.
    return cls in type(value).__mro__ or (kind_of(cls) is None and isinstance(value, cls))


def _has_constraints(annotation: Any) -> bool:
    return any(isinstance(extra, msgspec.Meta) for extra in annotation.__metadata__)


def _validated(value: dict[Any, Any], model: Any) -> Any:
    try:
        return model.model_validate(value)
    except ValueError as error:
        raise msgspec.ValidationError(str(error)) from None


def _via_msgspec(value: object, annotation: Any) -> Any:
    """Reduce a value to plain data, and let msgspec convert that to the annotation."""
    if type(value) not in SCALARS and not isinstance(value, enum.Enum):
        # msgspec cannot encode a subclass of a scalar, so `Name("x")` of `class Name(str)` becomes "x".
        for scalar in (str, int, float):
            if isinstance(value, scalar):
                (value,) = KINDS[scalar].parts(value)
                break
    plain = msgspec.msgpack.decode(encode_in_order(value))
    try:
        return msgspec.convert(plain, annotation)
    except TypeError:  # msgspec does not know the annotation
        raise msgspec.ValidationError(f"Expected `{annotation}`, got `{type(value).__name__}`") from None
