"""Finds the attributes that make up the state of a `Replicated` class, and refuses any attribute
that could differ between nodes.
"""

from __future__ import annotations

import ast
import collections.abc
import contextlib
import copy
import dis
import functools
import inspect
import textwrap
import warnings
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType, UnionType
from typing import Any, ClassVar, Final, NamedTuple, get_args, get_origin, get_type_hints, is_typeddict

from raft_engine.recipes.calls import Command, Method
from raft_engine.recipes.values.annotations import classes_in
from raft_engine.recipes.values.kinds import KINDS, PATTERN, SCALARS, URL, kind_of
from raft_engine.storage.interface import takes_data

RESERVED: Final = frozenset(
    {"announce", "applied", "apply", "applying_thread", "check", "has_sessions", "may_take_long", "opened"}
    | {"restore", "snapshot", "watch_failure"}
)
ENGINES_NUMBERS: Final = {"index": "the index of the current entry", "now_ms": "the time of the current command"}
LOCAL_HINT: Final = "if the attribute belongs to this process alone, name it in raft_local"


def check_definition(cls: type, base: type) -> None:
    """Check the names that a class defines.

    Raises:
        TypeError: The class uses a name that `base` reserves.
    """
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
    _check_recipes_names(cls, {*annotations, *vars(cls)})
    own_check = vars(cls).get("check")
    if isinstance(own_check, FunctionType) and not takes_data(own_check.__get__(cls)):
        raise TypeError(f"{cls.__name__}.check: the engine calls this method with each write; choose another name")


def _check_recipes_names(cls: type, names: set[str]) -> None:
    """Warn if the class reuses the name of an attribute or a command of `Shared`."""
    for base in cls.__mro__[1:]:
        if not base.__module__.startswith("raft_engine.recipes."):
            continue
        taken = names & (inspect.get_annotations(base).keys() - {"raft_local", *ENGINES_NUMBERS})
        for name in names & vars(base).keys():
            theirs, own = vars(base)[name], vars(cls).get(name)
            if isinstance(theirs, Method) and isinstance(own, Method) and not theirs.parameters <= own.parameters:
                taken.add(name)  # with the same parameters, the method would be a valid override
        if taken:
            problem = "Shared needs this name, so its recipe may fail or change your data; choose another one"
            warnings.warn(f"{cls.__name__}.{min(taken)}: {problem}", stacklevel=4)


def declared(cls: Any) -> dict[str, Any]:
    """Return the annotations of the public attributes.

    Raises:
        TypeError: The type of an attribute cannot be stored in a snapshot.
    """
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
    has_kind = kind_of(cls) not in (None, PATTERN, URL)
    return cls in SCALARS or is_typeddict(cls) or has_kind or any(cls in kept.__mro__ for kept in KINDS)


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


def may_be_state(cls: Any, name: str) -> bool:
    """Return whether a name belongs neither to the engine, nor to the process, nor to a method or property."""
    is_engines = name in RESERVED or name == "index" or name.lstrip("_").startswith("raft_")
    return not (is_engines or name in cls.raft_local or hasattr(getattr(cls, name, None), "__get__"))


class Uses(NamedTuple):
    """The names of the attributes that the application's commands use, directly or through methods.

    Attributes:
        own: The attributes of `self` that are assigned.
        own_read: The attributes of `self` that are read.
        opened: The part of `own_read` whose values may be changed in place, because the code does
            more than test or search those values.
    """

    own: set[str]
    own_read: set[str]
    opened: set[str]

    def changed(self, types: Mapping[str, Any]) -> set[str]:
        """Return those of the annotated attributes that are assigned, or may be changed in place."""
        return {name for name in types if name in self.own or (name in self.opened and types[name] not in SCALARS)}


@functools.lru_cache(maxsize=1024)
def used_by_commands(cls: type, only: str | None = None, *, deep: bool = False) -> Uses:
    """Find the uses of attributes in the bytecode of all commands, or of the command named `only`.

    The result is part of a `Program`, which members need before a command has run. It may miss uses,
    so it never keeps an attribute out of a snapshot.

    Args:
        deep: Also search the functions that get `self` as an argument. Otherwise the result
            must equal that of 0.4.0.
    """
    members: dict[str, list[Any]] = {}
    for base in cls.__mro__:
        if not base.__module__.startswith("raft_engine."):
            for name, member in vars(base).items():
                members.setdefault(name, []).append(member)
    todo = [name for name, found in members.items() if any(isinstance(member, Command) for member in found)]
    todo = [name for name in todo if only in (None, name)]
    uses = Uses(set(), set(), set())
    while todo:
        for member in members.pop(todo.pop(), ()):
            for function, own in _receivers(member) if deep else [(member, "self")]:
                todo += _note_uses([*_instructions(function)], own, uses)
    return uses


def _receivers(member: Any) -> list[tuple[Any, str]]:
    """Return a method and the global functions to which it passes `self`, at any depth, each with
    its name for that object. Calls are found only in functions that have source text.
    """
    found = [(member.method if isinstance(member, Method) else member, "self")]
    for function, own in found:
        with contextlib.suppress(Exception):  # the file may be missing, or a deploy may have replaced it
            source = textwrap.dedent(inspect.getsource(function)) if isinstance(function, FunctionType) else ""
            for call in (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)):
                callee: Any = inspect.getmodule(function)
                for part in ast.unparse(call.func).split("."):
                    callee = inspect.getattr_static(callee, part, None)
                parameters = inspect.signature(callee).parameters if type(callee) is FunctionType else ()
                passed = [*zip(parameters, call.args, strict=False), *((word.arg, word.value) for word in call.keywords)]
                names = [str(name) for name, value in passed if name in parameters and ast.unparse(value) == own]
                found += [(callee, name) for name in names if (callee, name) not in found]
    return found


def _note_uses(steps: list[dis.Instruction], own: str, uses: Uses) -> Iterator[str]:
    """Add the attributes of one function to `uses`, and yield their names. `own` is its name for `self`."""
    for at, step in enumerate(steps):
        if step.opname in ("STORE_ATTR", "DELETE_ATTR"):
            if _loads(steps[at - 1], own):
                uses.own.add(step.argval)
            yield step.argval
        elif step.opname in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR"):
            if steps[at - 1].opname == "COPY" and _loads(steps[at - 2], own):  # self.name += 1
                uses.own.add(step.argval)
            if _loads(steps[at - 1], own):
                uses.own_read.add(step.argval)
                uses.opened.update(() if _only_reads(steps[at + 1]) else (step.argval,))
            yield step.argval


def _only_reads(step: dis.Instruction) -> bool:
    """Return whether the instruction after the load of an attribute leaves its value unchanged."""
    is_lookup = step.opname in ("LOAD_ATTR", "LOAD_METHOD") and step.argval in ("get", "keys", "count", "index")
    return is_lookup or step.opname.startswith(("CONTAINS_OP", "COMPARE_OP", "POP_JUMP", "TO_BOOL", "UNARY_NOT"))


def _loads(step: dis.Instruction, variable: str) -> bool:
    last = step.argval[-1] if isinstance(step.argval, tuple) and step.argval else step.argval
    return ("LOAD_FAST" in step.opname or step.opname == "LOAD_DEREF") and last == variable


def _instructions(member: Any, depth: int = 4) -> Iterator[dis.Instruction]:
    if isinstance(member, Method):
        yield from _instructions(member.method)
    elif isinstance(member, property):
        yield from (*_instructions(member.fget), *_instructions(member.fset))
    elif isinstance(member, FunctionType):
        yield from _instructions(inspect.unwrap(member).__code__)
        for cell in member.__closure__ or () if depth else ():  # a decorator without functools.wraps
            with contextlib.suppress(ValueError):  # the cell is empty
                if isinstance(cell.cell_contents, FunctionType):
                    yield from _instructions(cell.cell_contents, depth - 1)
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
