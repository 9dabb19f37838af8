"""Draws random values from annotations, for the checks of replicated classes."""

from __future__ import annotations

import inspect
import random
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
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


class CannotDraw(TypeError):
    """No values are known for an annotation."""


def draw(annotation: Any, chance: random.Random, examples: Mapping[str, Sequence[Any]], depth: int = 3) -> Any:
    """Return a value of a type. An instance may be of a subclass.

    Args:
        examples: The values to draw for fields of these names.
        depth: The remaining levels of nesting. From 0 on, collections are empty and optional values are
            None, so that recursive types end. Ten levels later, the type counts as one that cannot be drawn.

    Raises:
        CannotDraw: The type is unknown.
        Exception: A constructor of the application has refused its arguments.
    """

    def inner(of: Any) -> Any:
        return draw(of, chance, examples, depth - 1)

    def draw_field(name: str, of: Any) -> Any:
        return chance.choice(examples[name]) if name in examples else inner(of)

    annotation = bare(annotation)
    cls: Any = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    count = chance.randrange(4) if depth > 0 else 0
    if cls in _SAMPLES:
        return chance.choice(_SAMPLES[cls])
    if cls is Literal:
        return chance.choice(arguments)
    if cls in (Union, UnionType):
        return None if depth <= 0 and NoneType in arguments else inner(chance.choice(arguments))
    if not isinstance(cls, type) or depth < -10:
        raise CannotDraw
    if issubclass(cls, Enum):
        return chance.choice([*cls])
    if cls in MAPPINGS or cls in SEQUENCES or is_abstract_collection(cls):
        return _collection(cls, arguments, count, inner)
    return _instance(cls, chance, draw_field)


def _collection(cls: Any, arguments: tuple[Any, ...], count: int, draw_part: Callable[[Any], Any]) -> Any:
    """Return a collection of `count` drawn items, or a tuple of the length that its annotation gives."""
    key_or_item_type = arguments[0] if arguments else str
    if issubclass(cls, Mapping):
        default_value_type = int if arguments else Any  # `Counter[str]` names only its keys
        value_type = arguments[1] if len(arguments) > 1 else default_value_type
        pairs = {draw_part(key_or_item_type): draw_part(value_type) for _ in range(count)}
        return defaultdict(None, pairs) if cls is defaultdict else pairs
    if cls is tuple and arguments and ... not in arguments:
        return tuple(map(draw_part, arguments))
    items = [draw_part(key_or_item_type) for _ in range(count)]
    return cls(items) if cls in SEQUENCES else items


def _instance(cls: Any, chance: random.Random, draw_field: Callable[[str, Any], Any]) -> Any:
    """Return an instance of `cls`, or of one of its known subclasses. `draw_field` gets the name and the
    annotation of each argument.
    """
    if is_typeddict(cls):
        return {name: draw_field(name, annotation) for name, annotation in hints_of(cls).items()}
    if kind_of(cls) is None or cls.__module__ == "builtins":
        raise CannotDraw
    subclasses = [other for other in mentioned_by(cls) if cls in other.__mro__]
    chosen: Any = chance.choice([cls, *subclasses])
    return chosen(**_constructor_arguments(chosen, chance, draw_field))


def _constructor_arguments(cls: Any, chance: random.Random, draw_field: Callable[[str, Any], Any]) -> dict[str, Any]:
    """Draw the keyword arguments for a call of `cls`. An argument with a default is passed half the time."""
    try:
        parameters = inspect.signature(cls).parameters.values()
    except ValueError:
        raise CannotDraw from None
    hints = hints_of(cls.__init__) | hints_of(cls)
    wanted = [one for one in parameters if one.default is one.empty or chance.random() < 0.5]
    is_variadic = any(one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD) for one in wanted)
    if is_variadic and not hints:  # nothing says what `*args` or `**kwargs` must hold
        raise CannotDraw
    named = [one for one in wanted if one.kind in (one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY)]
    fields = {}
    for one in named:
        declared = Any if one.annotation is one.empty else one.annotation
        fields[one.name] = draw_field(one.name, hints.get(one.name, declared))
    return fields
