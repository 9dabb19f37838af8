"""Draws random values from annotations, for the checks of replicated classes."""

from __future__ import annotations

import copy
import random
from annotationlib import Format
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from inspect import Parameter, signature
from types import NoneType, UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, is_typeddict
from uuid import UUID

from raft_engine.recipes.values.annotations import bare, hints_of, mentioned_by
from raft_engine.recipes.values.coercion import MAPPINGS, SEQUENCES, is_abstract_collection
from raft_engine.recipes.values.kinds import kind_of

_WORDS: Final = ("pears", "apples", "melons", "figs", "dates", "limes")
_SAMPLES: Final[dict[Any, Sequence[Any]]] = {
    Any: (*_WORDS[:3], 0, 1, 2, None, [1, "a"], {"b": 1, "a": 2}),
    object: (*_WORDS[:3], 0, 1, 2, None),
    NoneType: (None,),
    bool: (False, True),
    int: (0, 1, 2, 3, 8, 100, -1),
    float: (0.0, 0.5, 1.0, -2.25),
    str: _WORDS,
    bytes: (b"", b"a", b"\xff"),
    bytearray: (bytearray(), bytearray(b"a")),
    Decimal: (Decimal("0.10"), Decimal("2.665"), Decimal(5)),
    Fraction: (Fraction(1, 3), Fraction(2)),
    UUID: (UUID(int=2), UUID(int=1), UUID(int=3)),
    datetime: (datetime(2030, 5, 1, 12, tzinfo=timezone(timedelta(hours=2))), datetime(2030, 1, 1, tzinfo=UTC)),
    date: (date(2030, 5, 1), date(2030, 1, 1)),
    time: (time(12), time(8, 30)),
    timedelta: (timedelta(days=1), timedelta(seconds=5)),
}
_LOWEST_DEPTH: Final = -10
"""A type that still nests below this depth is taken to be endless, and cannot be drawn."""


class CannotDraw(TypeError):
    """No values are known for an annotation."""


def draw(annotation: Any, chance: random.Random, examples: Mapping[str, Sequence[Any]], depth: int = 3) -> Any:
    """Return a value of a type. An instance may be of a subclass.

    Args:
        examples: The values to draw for fields of these names.
        depth: The remaining levels of nesting. At 0 and below, collections are empty and optional values
            are None, so that recursive types end. Required fields still nest, down to `_LOWEST_DEPTH`.

    Raises:
        CannotDraw: The type is unknown, or its nesting does not end.
        Exception: A constructor of the application has refused its arguments.
    """

    def draw_part(part_type: Any) -> Any:
        return draw(part_type, chance, examples, depth - 1)

    def draw_field(name: str, part_type: Any) -> Any:
        return chance.choice(examples[name]) if name in examples else draw_part(part_type)

    annotation = bare(annotation)
    cls: Any = get_origin(annotation) or annotation
    type_arguments = get_args(annotation)
    # Only collections use this number. Drawing it later would change the values that a seed gives.
    item_count = chance.randrange(4) if depth > 0 else 0
    if cls in _SAMPLES:
        return copy.copy(chance.choice(_SAMPLES[cls]))  # a constructor may change its argument
    if cls is Literal:
        return chance.choice(type_arguments)
    if cls in (Union, UnionType):
        if depth <= 0 and NoneType in type_arguments:
            return None
        return draw_part(chance.choice(type_arguments))
    if not isinstance(cls, type) or depth < _LOWEST_DEPTH:
        raise CannotDraw
    if issubclass(cls, Enum):
        return chance.choice([*cls])
    if cls in MAPPINGS or cls in SEQUENCES or is_abstract_collection(cls):
        return _collection(cls, type_arguments, item_count, draw_part)
    return _instance(cls, chance, draw_field)


def _collection(cls: Any, type_arguments: tuple[Any, ...], count: int, draw_part: Callable[[Any], Any]) -> Any:
    """Return a collection of `count` drawn items, or a tuple of the length that its annotation gives."""
    key_or_item_type = type_arguments[0] if type_arguments else str
    if issubclass(cls, Mapping):
        default_value_type = int if type_arguments else Any  # `Counter[str]` names only its keys
        value_type = type_arguments[1] if len(type_arguments) > 1 else default_value_type
        pairs = {draw_part(key_or_item_type): draw_part(value_type) for _ in range(count)}
        return defaultdict(None, pairs) if cls is defaultdict else pairs
    is_fixed_tuple = cls is tuple and bool(type_arguments) and ... not in type_arguments
    if is_fixed_tuple:
        return tuple(map(draw_part, type_arguments))
    items = [draw_part(key_or_item_type) for _ in range(count)]
    return cls(items) if cls in SEQUENCES else items


def _instance(cls: Any, chance: random.Random, draw_field: Callable[[str, Any], Any]) -> Any:
    """Return an instance of `cls`, or of one of its known subclasses. `draw_field` gets the name and the
    annotation of each argument.
    """
    if is_typeddict(cls):
        return {name: draw_field(name, annotation) for name, annotation in hints_of(cls).items()}
    is_encodable = kind_of(cls) is not None
    if not is_encodable or cls.__module__ == "builtins":
        raise CannotDraw
    subclasses = [other for other in mentioned_by(cls) if cls in other.__mro__]
    chosen: Any = chance.choice([cls, *subclasses])
    return chosen(**_constructor_arguments(chosen, chance, draw_field))


def _constructor_arguments(cls: Any, chance: random.Random, draw_field: Callable[[str, Any], Any]) -> dict[str, Any]:
    """Draw the keyword arguments for a call of `cls`. An argument with a default is passed half the time."""
    try:
        parameters = signature(cls, annotation_format=Format.FORWARDREF).parameters.values()
    except ValueError:
        raise CannotDraw from None
    hints = hints_of(cls.__init__) | hints_of(cls)
    passed = [parameter for parameter in parameters if parameter.default is Parameter.empty or chance.random() < 0.5]
    is_variadic = any(parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD) for parameter in passed)
    if is_variadic and not hints:  # nothing says what `*args` or `**kwargs` must hold
        raise CannotDraw
    arguments = {}
    for parameter in passed:
        if parameter.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
            declared = Any if parameter.annotation is Parameter.empty else parameter.annotation
            arguments[parameter.name] = draw_field(parameter.name, hints.get(parameter.name, declared))
    return arguments
