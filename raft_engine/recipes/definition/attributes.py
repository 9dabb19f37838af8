"""Finds the attributes that make up the state of a `Replicated` class, and refuses any attribute
that could differ between nodes.
"""

from __future__ import annotations

import collections.abc
import copy
import functools
import inspect
import warnings
from annotationlib import Format
from collections.abc import Collection
from types import FunctionType, MemberDescriptorType, UnionType
from typing import Any, ClassVar, Final, get_args, get_origin, get_type_hints, is_typeddict

from raft_engine.recipes.definition.calls import Method
from raft_engine.recipes.values.annotations import classes_in, unaliased
from raft_engine.recipes.values.kinds import KINDS, PATTERN, SCALARS, URL, kind_of
from raft_engine.storage.interface import takes_data

RESERVED: Final = frozenset(
    {"announce", "applied", "apply", "applying_thread", "check", "may_take_long", "opened"}
    | {"restore", "snapshot", "watch_failure"}
)
ENGINES_NUMBERS: Final = {"index": "the index of the current entry", "now_ms": "the time of the current command"}
"""The attributes that the engine sets before each command, and what each holds."""
DECLARATIONS: Final = frozenset({"raft_local", "raft_retired", "raft_equivalent"})
_OPTIONS: Final = frozenset({"backup_kind", "snapshot_in_thread"})
"""The class attributes that the engine reads."""
_RECORDS_OF_PYTHON: Final = frozenset({"_abc_impl", "_is_protocol", "_is_runtime_protocol"})
LOCAL_HINT: Final = "if the attribute belongs to this process alone, name it in raft_local"


def check_definition(cls: type, base: type) -> None:
    """Check the names that a class defines.

    Raises:
        TypeError: The class uses a name that `base` reserves.
    """
    annotations = inspect.get_annotations(cls, format=Format.FORWARDREF)
    methods = {name for name, member in vars(cls).items() if isinstance(member, Method)}
    _check_reserved_names(cls, base, (*annotations, *methods))
    _check_engines_numbers(cls, annotations, methods)
    if "index" in annotations:
        warnings.warn(f"{cls.__name__}.index is set to {ENGINES_NUMBERS['index']} before each command", stacklevel=3)
    _check_overrides(cls)
    _check_retired(cls)

    # A class may define `check`, but only as the hook that the engine calls with the data of a write.
    own_check = vars(cls).get("check")
    # `__get__` binds the function, so that `takes_data` sees its parameters without `self`.
    if isinstance(own_check, FunctionType) and not takes_data(own_check.__get__(cls)):
        raise TypeError(f"{cls.__name__}.check: the engine calls this method with each write; choose another name")


def _check_reserved_names(cls: type, base: type, names: tuple[str, ...]) -> None:
    """Refuse the names in `RESERVED`, and those of `base` that begin with `raft_`. Only the `DECLARATIONS` may be set."""
    for name in names:
        hides_member_of_base = name.startswith("raft_") and name not in DECLARATIONS and hasattr(base, name)
        if name in RESERVED or hides_member_of_base:
            raise TypeError(f"{cls.__name__}.{name}: Replicated needs this name; choose another one")


def _check_engines_numbers(cls: type, annotations: dict[str, Any], methods: set[str]) -> None:
    """Refuse a command, a query or an annotation other than `int` for a name in `ENGINES_NUMBERS`."""
    for name, meaning in ENGINES_NUMBERS.items():
        has_other_type = name in annotations and annotations[name] not in (int, "int")
        if name in methods or has_other_type:
            raise TypeError(f"{cls.__name__}.{name}: Replicated sets this to {meaning}; choose another name")


def _check_retired(cls: Any) -> None:
    if isinstance(cls.raft_retired, str):
        raise TypeError(
            f"{cls.__name__}.raft_retired must be a tuple of names; write raft_retired = {(cls.raft_retired,)!r}"
        )


def _check_overrides(cls: type) -> None:
    """Warn if the class replaces a command or query of `Shared` by one with fewer parameters, which its recipe cannot call."""
    for recipe in filter(_is_recipe, cls.__mro__[1:]):
        for name, inherited in vars(recipe).items():
            if _is_invalid_override(vars(cls).get(name), inherited):
                warnings.warn(f"{cls.__name__}.{name}: Shared needs this name, so its recipe may fail", stacklevel=4)


def taken_from_recipes(cls: type) -> set[str]:
    """Return the attributes of `Shared` that a subclass has defined again."""
    of_recipes: set[str] = set()
    of_application: set[str] = set()
    for base in cls.__mro__:
        if _is_recipe(base):
            of_recipes.update(inspect.get_annotations(base, format=Format.FORWARDREF))
        else:
            of_application.update(inspect.get_annotations(base, format=Format.FORWARDREF), vars(base))
    return {name for name in of_recipes & of_application if name not in ENGINES_NUMBERS and "raft_" not in name}


def _is_recipe(cls: type) -> bool:
    return cls.__module__.startswith("raft_engine.recipes.")


def _is_invalid_override(own: object, inherited: object) -> bool:
    """Return whether a command or query replaces an inherited one, but lacks some of its parameters."""
    if not (isinstance(inherited, Method) and isinstance(own, Method)):
        return False
    return not inherited.parameters <= own.parameters


def declared(cls: Any) -> dict[str, Any]:
    """Return the annotations of the attributes that are state.

    Raises:
        TypeError: The type of an attribute cannot be stored in a snapshot.
    """
    annotations = {}
    for name, annotation in get_type_hints(cls).items():
        if name in cls.raft_local or name in DECLARATIONS or _is_marked(annotation, ClassVar):
            continue
        if is_private(name) and not may_be_state(cls, name):
            continue
        annotations[name] = _without_final(annotation)
        for mentioned in classes_in(annotations[name]):
            if not _may_be_kept(mentioned):
                raise TypeError(
                    f"{cls.__name__}.{name}: a {mentioned.__qualname__} cannot be kept in a snapshot; "
                    f"store plain data or a dataclass, or {LOCAL_HINT}"
                )
    return annotations


def is_private(name: str) -> bool:
    """Return whether a name has a leading underscore. Up to 0.9.0, the annotation of such a name had no effect."""
    return name[0] == "_"


def constants(cls: Any) -> list[str]:
    """Return the names of the class attributes that are annotated with `ClassVar`."""
    marked = [name for name, annotation in get_type_hints(cls).items() if _is_marked(annotation, ClassVar)]
    return sorted(name for name in marked if may_be_state(cls, name) and hasattr(cls, name))


def data_of_class(cls: type, declared: Collection[str]) -> set[str]:
    """Return the names in a class and its bases that hold data as opposed to code, apart from the `declared` ones."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    return {name for name in members.keys() - _OPTIONS - {*declared} if not _is_code(members[name])}


def _is_code(member: object) -> bool:
    if isinstance(member, functools.cached_property | MemberDescriptorType):  # these keep a value for each object
        return False
    is_type_alias = get_origin(member) is not None or type(member).__module__ == "typing"
    return is_type_alias or isinstance(member, type) or inspect.isroutine(member) or hasattr(type(member), "__get__")


def _is_marked(annotation: Any, qualifier: object) -> bool:
    """Return whether an annotation is a qualifier such as `Final`, either alone or with a type, as in `Final[int]`."""
    return qualifier in (annotation, get_origin(annotation))


def _without_final(annotation: Any) -> Any:
    if not _is_marked(annotation, Final):
        return annotation
    arguments = get_args(annotation)
    return arguments[0] if arguments else Any


def _may_be_kept(cls: Any) -> bool:
    """Return whether a snapshot may be able to store the values of an attribute that is annotated with this class."""
    is_general = cls in (object, type, UnionType) or cls.__module__ in ("typing", "numbers", "collections.abc")
    if is_general:  # such as `Any` or `Sequence`, where the value decides, unless it is an iterator or an awaitable
        return not issubclass(cls, collections.abc.Iterator | collections.abc.Awaitable)
    # A kind says how a snapshot stores the instances of a class.
    # Patterns and URLs have kinds for the sake of the fields of Pydantic models, and do not count here.
    has_kind = kind_of(cls) not in (None, PATTERN, URL)
    if has_kind or cls in SCALARS or is_typeddict(cls):
        return True
    # A base of a storable class is accepted too, such as `PurePath`.
    return any(cls in storable.__mro__ for storable in KINDS)


def first_value(cls: type, name: str, annotation: Any) -> Any:
    """Return a copy of the class attribute, or else the empty value of the type, or else None."""
    if hasattr(cls, name) and not isinstance(getattr(cls, name), FunctionType | Method):
        try:
            return copy.deepcopy(getattr(cls, name))
        except TypeError as error:
            raise TypeError(f"{cls.__name__}.{name} cannot be copied: {error}; {LOCAL_HINT}") from None
    annotation = unaliased(annotation)
    if annotation is object:
        return None
    try:
        constructor = get_origin(annotation) or annotation  # `list` for `list[int]`
        return constructor()
    except TypeError, ValueError:  # the type needs arguments, or cannot be called
        return None


def is_engines(name: str) -> bool:
    """Return whether a name belongs to the engine, or to Python."""
    is_pythons = name.startswith("__") or name in _RECORDS_OF_PYTHON
    return is_pythons or name in RESERVED or name == "index" or name.lstrip("_").startswith("raft_")


def may_be_state(cls: Any, name: str) -> bool:
    """Return whether a name belongs neither to the engine, nor to the process, nor to a method or property."""
    if is_engines(name) or name in cls.raft_local:
        return False
    is_descriptor = hasattr(getattr(cls, name, None), "__get__")
    return not is_descriptor


def describe(annotation: Any) -> str:
    """Return an annotation as a text that does not depend on modules or the version of Python."""
    arguments = ",".join(map(describe, get_args(annotation)))
    origin = get_origin(annotation) or annotation
    name = "Union" if origin is UnionType else getattr(origin, "__name__", type(origin).__name__)
    return f"{name}[{arguments}]" if arguments else name
