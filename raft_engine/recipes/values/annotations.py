"""Reads annotations: which classes they mention, directly or through other classes."""

from __future__ import annotations

from collections.abc import Iterator
from types import NoneType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    Literal,
    NewType,
    NotRequired,
    Required,
    TypeAliasType,
    get_args,
    get_origin,
    get_type_hints,
)

from raft_engine.recipes.values.kinds import is_record

ANNOTATION_DEPTH: Final = 6
"""How deeply annotations are read. An alias may contain itself."""
TWIN: Final = "__raft_twin__"
"""The attribute that marks a subclass which `fields.new_struct` creates to skip a struct's `__post_init__`.

Such a subclass is not the application's, so `mentioned_by` leaves it out.
"""


def hints_of(owner: Any, *, with_extras: bool = False) -> dict[str, Any]:
    """Return the annotations of a class or function, or an empty dict if they cannot be resolved."""
    try:
        return get_type_hints(owner, include_extras=with_extras)
    except Exception:  # noqa: BLE001 (an annotation is any expression)
        return {}


def bare(annotation: Any) -> Any:
    """Return an annotation without `Annotated`, `Final`, `Required`, `NewType` or an alias around it."""
    while True:
        if get_origin(annotation) in (Annotated, Final, Required, NotRequired):
            annotation = get_args(annotation)[0]
        elif isinstance(annotation, NewType):
            annotation = annotation.__supertype__
        elif type(annotation).__name__ == "TypeAliasType":
            annotation = annotation.__value__
        else:
            return NoneType if annotation is None else annotation


def unaliased(annotation: Any) -> Any:
    """Return the value of a `type` statement, or any other annotation as it is. Type parameters are not filled in."""
    while isinstance(alias := get_origin(annotation) or annotation, TypeAliasType):
        annotation = alias.__value__
        if get_origin(annotation) is Annotated:
            annotation = get_args(annotation)[0]
    return annotation


def classes_in(annotation: Any, depth: int = ANNOTATION_DEPTH) -> Iterator[type]:
    """Yield the classes that an annotation mentions."""
    annotation = bare(annotation)
    origin = get_origin(annotation) or annotation
    if isinstance(origin, type):
        yield origin
    if not depth:
        return
    for argument in get_args(annotation):
        yield from classes_in(type(argument) if origin is Literal else argument, depth - 1)


def model_fields(cls: type) -> dict[str, Any]:
    """Return the fields of a Pydantic model, or an empty dict for any other class."""
    fields = getattr(cls, "model_fields", None) if hasattr(cls, "__pydantic_fields_set__") else None
    return fields if isinstance(fields, dict) else {}


def mentioned_by(cls: Any, *, with_constructor: bool = True) -> list[type]:
    """Return the classes of the values that an instance of `cls` may hold, and the subclasses of
    `cls`.

    Args:
        with_constructor: Whether the parameters of an ordinary class count.
    """
    annotations = [info.annotation for info in model_fields(cls).values()]
    if not annotations:
        annotations = [*hints_of(cls).values()]
        if with_constructor and not is_record(cls):
            annotations += hints_of(cls.__init__).values()
    held: list[type] = []
    for annotation in annotations:
        if get_origin(annotation) is not ClassVar:
            held += classes_in(annotation)
    return [*held, *_current_subclasses(cls)]


def _current_subclasses(cls: Any) -> list[type]:
    """Return the application's direct subclasses of `cls`. Of several with the same name, only the latest counts.

    `dataclass(slots=True)` replaces a class, and the original class stays until it is collected.
    """
    subclasses: list[type] = type.__subclasses__(cls)
    latest_by_name = {(sub.__module__, sub.__qualname__): sub for sub in subclasses if TWIN not in vars(sub)}
    return [*latest_by_name.values()]
