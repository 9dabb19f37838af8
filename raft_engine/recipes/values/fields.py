"""Finds the declared fields of a class, with their types and defaults.

Dataclasses, msgspec structs, attrs classes and Pydantic models declare fields. Two versions of a
class are compared by their fields. An object that an earlier version stored lacks the *new* fields,
and `completed` adds them. Each node does that by itself, so a new field needs a constant default.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import logging
from collections.abc import Callable, Iterator
from datetime import date, time
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.recipes.values.annotations import TWIN, hints_of, model_fields
from raft_engine.recipes.values.kinds import SCALARS, fields_of, kind_of, rank

# An encoded object has a *field mark* for each attribute. These tell whether another version of its class would lose data.
NEEDED = "-"  # a field that holds data
DEFAULT = "d"  # a field at its default
EXTRA = "x"  # an attribute that is not a declared field

NO_DEFAULT: Final = object()
_PRIVATE: Final = "__pydantic_private__"
_RISK: Final = "or else its value may be missing or differ between the nodes"
_Declaration = tuple[str, Any, Any]
"""The name of a field, its default or `NO_DEFAULT`, and its factory or None."""


class Field(NamedTuple):
    """A declared field.

    | Its default                      | `default`    | `make`                |
    |----------------------------------|--------------|-----------------------|
    | is constant, like 3 or `list()`  | the constant | returns the constant  |
    | varies, like a new UUID          | `NO_DEFAULT` | returns a new default |
    | is missing, or its factory fails | `NO_DEFAULT` | None                  |

    Attributes:
        annotation: `...` if the type is unknown, or if the class validates its own fields, as
            Pydantic does.
    """

    annotation: Any
    default: Any
    make: Callable[[], Any] | None

    @property
    def has_varying_default(self) -> bool:
        return self.default is NO_DEFAULT and self.make is not None

    def is_default(self, value: object) -> bool:
        return type(value) is type(self.default) and bool(value == self.default)


@functools.lru_cache(maxsize=1024)
def declared_fields(cls: Any) -> dict[str, Field]:
    """Return the fields that each instance has, in the order of their declaration."""
    declarations = [*_declarations(cls)]
    hints = hints_of(cls, with_extras=True) if declarations and not model_fields(cls) else {}
    return {name: _field(hints.get(name, ...), default, factory) for name, default, factory in declarations}


def field_names(cls: type) -> list[str]:
    """Return the names of `declared_fields`, without calling any factory."""
    return [name for name, _, _ in _declarations(cls)]


def _declarations(cls: Any) -> Iterator[_Declaration]:
    """Yield the declaration of each field, whichever library the class is made with."""
    if dataclasses.is_dataclass(cls):
        yield from _dataclass_declarations(cls)
    elif issubclass(cls, msgspec.Struct):
        yield from _struct_declarations(cls)
    yield from _attrs_declarations(cls)
    yield from _pydantic_declarations(cls)


def _dataclass_declarations(cls: Any) -> Iterator[_Declaration]:
    """Yield the fields that the generated `__init__` sets. An instance may lack the others."""
    for field in dataclasses.fields(cls):
        default = NO_DEFAULT if field.default is dataclasses.MISSING else field.default
        factory = None if field.default_factory is dataclasses.MISSING else field.default_factory
        # Without slots, the default of a field with `init=False` is only an attribute of the class.
        has_default_in_slot = default is not NO_DEFAULT and "__slots__" in vars(cls)
        if field.init or factory or has_default_in_slot:
            yield field.name, default, factory


def _struct_declarations(cls: Any) -> Iterator[_Declaration]:
    # The defaults belong to the last fields.
    defaults = dict(zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False))
    for name in cls.__struct_fields__:
        value = defaults.get(name, msgspec.NODEFAULT)
        default = NO_DEFAULT if value is msgspec.NODEFAULT else value
        yield name, default, getattr(value, "factory", None)


def _attrs_declarations(cls: Any) -> Iterator[_Declaration]:
    for attribute in getattr(cls, "__attrs_attrs__", ()):
        has_default = type(attribute.default).__name__ != "_Nothing"  # the type of `attrs.NOTHING`
        if attribute.init or has_default:
            default = attribute.default if has_default else NO_DEFAULT
            yield attribute.name, default, getattr(attribute.default, "factory", None)


def _pydantic_declarations(cls: Any) -> Iterator[_Declaration]:
    for name, info in model_fields(cls).items():
        default = NO_DEFAULT if info.is_required() else info.default
        yield name, default, info.default_factory


def _field(annotation: Any, default: Any, factory: Any) -> Field:
    """Describe a field. A factory is tried out, to learn whether it returns the same default each time."""
    if factory is None and default is NO_DEFAULT:
        return Field(annotation, NO_DEFAULT, None)
    if factory is None:
        return Field(annotation, default, lambda: default)
    try:
        first = factory()
    except Exception:  # noqa: BLE001 (it needs arguments, or something that this process lacks)
        return Field(annotation, NO_DEFAULT, None)
    return Field(annotation, first if _is_constant(factory, first) else NO_DEFAULT, factory)


def _is_constant(factory: Any, first: object) -> bool:
    """Return whether a factory that has returned `first` can be trusted to return an equal value each time."""
    try:
        # Two equal numbers, strings or times prove nothing, because a clock may not have moved.
        may_vary = isinstance(first, int | float | str | date | time) and not isinstance(factory, type)
        # `rank` is a sort key, by which values of any type can be compared.
        return not may_vary and rank(first) == rank(factory())
    except Exception:  # noqa: BLE001 (the second call has failed, or the values cannot be compared)
        return False


def field_marks_of(cls: type, fields: dict[str, Any]) -> str:
    """Return one mark for each attribute of an object."""
    declared = declared_fields(cls)
    field_marks = ""
    for name, value in fields.items():
        field = declared.get(name)
        if field is None:
            field_marks += EXTRA
        elif type(value) is type(field.default) and value == field.default:
            field_marks += DEFAULT
        else:
            field_marks += NEEDED
    return field_marks


def completed(cls: type, fields: dict[str, Any], *, is_old: bool = False) -> dict[str, Any]:
    """Return `fields`, with copies of the defaults for the fields that were added to the class later.

    Args:
        is_old: Whether the data has a form of 0.3.0 or earlier, and must open as it did there.

    Raises:
        ValueError: A new field has no default that is the same on every node.
    """
    declared = declared_fields(cls)
    # Pydantic keeps all private attributes of a model in one dict, which may lack new ones too.
    if _PRIVATE in fields and (private_defaults := _private_defaults(cls)):
        stored = fields[_PRIVATE] or {}
        added = {name: copied(default) for name, default in private_defaults.items() if name not in stored}
        fields[_PRIVATE] = stored | added
    if declared.keys() <= fields.keys():
        return fields
    in_declared_order: dict[str, Any] = {}
    for name, field in declared.items():
        if name in fields:
            in_declared_order[name] = fields[name]
            continue
        _check_new_field(cls, name, field, is_old=is_old)
        if field.make is not None:
            in_declared_order[name] = copied(field.make())
    return in_declared_order | fields  # attributes that the class does not declare come last


@functools.lru_cache(maxsize=1024)
def _private_defaults(cls: Any) -> dict[str, Any]:
    """Return the constant defaults of the private attributes of a Pydantic model."""
    defaults: dict[str, Any] = {}
    for name, info in getattr(cls, "__private_attributes__", {}).items():
        field = _field(annotation=..., default=info.default, factory=info.default_factory)
        default_type: type = type(field.default)
        can_be_stored = default_type in SCALARS or kind_of(field.default.__class__) is not None
        if can_be_stored:  # false for `NO_DEFAULT` too
            defaults[name] = field.default
    return defaults


def _check_new_field(cls: type, name: str, field: Field, *, is_old: bool) -> None:
    """Refuse a new field that has no constant default. Old data gets only a warning, if its object can be built."""
    has_constant_default = field.default is not NO_DEFAULT
    if has_constant_default:
        _warn_if_default_may_vary_inside(cls, name)
        return
    if not is_old:
        raise ValueError(_needs_constant(cls, name))
    stays_missing = field.make is None
    if stays_missing and _needs_every_field(cls):
        raise ValueError(_needs_constant(cls, name))
    warn_once(cls, f"{_needs_constant(cls, name)}, {_RISK}")


def _needs_every_field(cls: type) -> bool:
    return dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct)


@functools.lru_cache(maxsize=1024)
def _warn_if_default_may_vary_inside(cls: type, name: str) -> None:
    """Warn once of a factory such as `lambda: [date.today()]`.

    Two calls of it return equal lists, so `_is_constant` accepts it. That test must not become stricter, because
    the marks in stored data and the programs of other members rely on its results.
    """
    factories = {field_name: factory for field_name, _, factory in _declarations(cls)}
    if factories[name] is not None and _may_vary_inside(declared_fields(cls)[name].default):
        warn_once(cls, f"{_needs_constant(cls, name)}, {_RISK}")


def _may_vary_inside(value: Any) -> bool:
    """Return whether a value holds, at any depth, a date, a time or an object with a default that varies."""
    cls: type = type(value)
    kind = kind_of(cls)
    if cls in SCALARS or kind is None:
        return False
    if isinstance(value, date | time):
        return True
    if any(field.has_varying_default for field in declared_fields(cls).values()):
        return True
    return any(map(_may_vary_inside, [*fields_of(value).values(), *kind.parts(value)]))


def _needs_constant(cls: type, name: str) -> str:
    return f"the field {name} of {cls.__name__} is new, so it needs a constant as its default, such as `= 3`"


def copied(default: Any) -> Any:
    """Return a copy of a default, so that no two objects share it. A lock or the like cannot be copied."""
    with contextlib.suppress(TypeError):
        return copy.deepcopy(default)
    return default


@functools.lru_cache(maxsize=1024)
def warn_once(_cls: type, problem: str, effect: str = "stored data is read although") -> None:
    """Log that data does not fit a class, once for all of its objects.

    Args:
        _cls: Serves only as a key of the cache, which suppresses the repetitions.
        effect: The first half of the logged sentence, which `problem` completes.
    """
    logging.getLogger("raft_engine.recipes").warning("%s %s", effect, problem)


def new_struct(cls: Any, fields: dict[str, Any]) -> Any:
    """Return a struct with these fields, without calling its `__post_init__`."""
    if not hasattr(cls, "__post_init__"):
        return cls(**fields)
    value = _twin(cls)(**fields)
    vars(object)["__class__"].__set__(value, cls)  # `value.__class__ = cls`, which a frozen struct would refuse
    return value


@functools.cache
def _twin(cls: Any) -> Any:
    """Return a subclass whose `__post_init__` does nothing.

    msgspec cannot create an empty struct, so some constructor has to run.
    """
    return type(cls)(cls.__name__, (cls,), {"__post_init__": lambda _: None, TWIN: True})
