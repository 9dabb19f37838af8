"""Finds the attributes that the commands of a class use, in their bytecode."""

from __future__ import annotations

import ast
import contextlib
import dis
import functools
import inspect
import textwrap
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from raft_engine.recipes.calls import Command, Method
from raft_engine.recipes.values.kinds import SCALARS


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
