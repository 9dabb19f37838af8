"""Finds the attributes that are the state of a `Replicated` class, and refuses those that could not
be the same on every node.
"""

from __future__ import annotations

import collections.abc
import copy
import dis
import inspect
import warnings
from collections.abc import Iterator
from types import CodeType, FunctionType, UnionType
from typing import Any, ClassVar, Final, get_args, get_origin, get_type_hints, is_typeddict

from raft_engine.recipes.calls import Command, Method
from raft_engine.recipes.kinds import KINDS, SCALARS, classes_in, kind_of
from raft_engine.storage.interface import takes_data

RESERVED: Final = frozenset(
    {"announce", "applied", "apply", "applying_thread", "check", "has_sessions", "may_take_long", "opened"}
    | {"restore", "snapshot", "watch_failure"}
)
ENGINES_NUMBERS: Final = {"index": "the index of the current entry", "now_ms": "the time of the current command"}
LOCAL_HINT: Final = "if it belongs to this process alone, name it in raft_local"


def check_definition(cls: type, base: type) -> None:
    """Raises: TypeError: the class takes a name that `base` needs."""
    annotations = inspect.get_annotations(cls)
    methods = {name for name, member in vars(cls).items() if isinstance(member, Method)}
    for name in (*annotations, *methods):
        if name in RESERVED or (name.startswith("raft_") and name != "raft_local" and hasattr(base, name)):
            raise TypeError(f"{cls.__name__}.{name}: Replicated needs this name; choose another one")
    for name, meaning in ENGINES_NUMBERS.items():
        if name in methods or annotations.get(name, int) not in (int, "int"):
            raise TypeError(f"{cls.__name__}.{name}: Replicated sets this to {meaning}; choose another name")
    if "index" in annotations:
        warnings.warn(f"{cls.__name__}.index is set to {ENGINES_NUMBERS['index']} before each command", stacklevel=3)
    own_check = vars(cls).get("check")
    if isinstance(own_check, FunctionType) and not takes_data(own_check.__get__(cls)):
        raise TypeError(f"{cls.__name__}.check: the engine calls this method with each write; choose another name")


def declared(cls: Any) -> dict[str, Any]:
    """Return the annotations of the public attributes. Raises: TypeError: one cannot be kept."""
    found = {}
    for name, annotation in get_type_hints(cls).items():
        if name[0] == "_" or name in cls.raft_local or ClassVar in (annotation, get_origin(annotation)):
            continue
        found[name] = (*get_args(annotation), Any)[0] if Final in (annotation, get_origin(annotation)) else annotation
        for mentioned in classes_in(found[name]):
            if not _may_be_kept(mentioned):
                raise TypeError(
                    f"{cls.__name__}.{name}: a {mentioned.__qualname__} cannot be kept in a snapshot; "
                    f"store plain data or a dataclass, or {LOCAL_HINT}"
                )
    return found


def _may_be_kept(cls: Any) -> bool:
    is_general = cls in (object, type, UnionType) or cls.__module__ in ("typing", "numbers", "collections.abc")
    if is_general:
        return not issubclass(cls, collections.abc.Iterator | collections.abc.Awaitable)
    return cls in SCALARS or is_typeddict(cls) or kind_of(cls) is not None or any(cls in kept.__mro__ for kept in KINDS)


def first_value(cls: type, name: str, annotation: Any) -> Any:
    """Return a copy of the class attribute, or else the empty value of the type, or else None."""
    if hasattr(cls, name) and not isinstance(getattr(cls, name), FunctionType | Method):
        try:
            return copy.deepcopy(getattr(cls, name))
        except TypeError as error:
            raise TypeError(f"{cls.__name__}.{name} cannot be copied: {error}; {LOCAL_HINT}") from None
    try:
        return None if annotation is object else (get_origin(annotation) or annotation)()
    except TypeError:
        return None


def used_by_commands(cls: type) -> tuple[set[str], set[str]]:
    """Return the attribute names that the application's commands read, and those that they assign,
    also through other methods. The names may belong to any object.
    """
    members: dict[str, list[Any]] = {}
    for base in cls.__mro__:
        if not base.__module__.startswith("raft_engine."):
            for name, member in vars(base).items():
                members.setdefault(name, []).append(member)
    todo = [name for name, found in members.items() if any(isinstance(member, Command) for member in found)]
    read: set[str] = set()
    assigned: set[str] = set()
    while todo:
        for member in members.pop(todo.pop(), ()):
            for step in _instructions(member):
                if step.opname in ("STORE_ATTR", "DELETE_ATTR"):
                    assigned.add(step.argval)
                elif step.opname in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR"):
                    read.add(step.argval)
                else:
                    continue
                todo.append(step.argval)
    return read, assigned


def _instructions(member: Any) -> Iterator[dis.Instruction]:
    if isinstance(member, Method):
        yield from _instructions(member.method)
    elif isinstance(member, property):
        yield from _instructions(member.fget)
        yield from _instructions(member.fset)
    elif isinstance(member, FunctionType):
        yield from _instructions(inspect.unwrap(member).__code__)
    elif isinstance(member, CodeType):
        yield from dis.get_instructions(member)
        for constant in member.co_consts:
            yield from _instructions(constant)


def describe(annotation: Any) -> str:
    """Return an annotation as a text that does not depend on modules or the version of Python."""
    arguments = ",".join(map(describe, get_args(annotation)))
    origin = get_origin(annotation) or annotation
    name = "Union" if origin is UnionType else getattr(origin, "__name__", type(origin).__name__)
    return f"{name}[{arguments}]" if arguments else name


def mentions_record(annotation: Any) -> bool:
    """Return whether an annotation mentions a class of the application."""
    return any(cls not in KINDS and kind_of(cls) is not None for cls in classes_in(annotation))
