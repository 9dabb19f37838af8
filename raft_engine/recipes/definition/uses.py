"""Finds the attributes that the commands of a class use, in their bytecode.

Members compare their versions of a class by a description of it (`Program`) and by its id. The uses are part
of both, so they must not depend on the version of Python.
tests/recipes/test_uses.py has the statements that the compilers treat differently.

The search has two parts. `_reachable_code` finds the functions that commands may run. `_note_uses` finds each
`self.name` in their bytecode, and tells from the neighbouring instructions what happens to the attribute.

In this file, `steps` are the instructions of one method, and `at` and `jump` are positions in that list.
"""

from __future__ import annotations

import ast
import contextlib
import dis
import functools
import inspect
import textwrap
from annotationlib import Format
from collections.abc import Iterator, Mapping
from types import CodeType, FunctionType
from typing import Any, Final, Generic, NamedTuple

from raft_engine.recipes.definition.calls import Command, Method
from raft_engine.recipes.values.kinds import SCALARS
from raft_engine.recipes.values.names import resolved

_ATTRIBUTE_STORES: Final = ("STORE_ATTR", "DELETE_ATTR")
_TESTS: Final = ("POP_JUMP", "TO_BOOL", "UNARY_NOT")
_PADDING: Final = ("EXTENDED_ARG", "NOP", "NOT_TAKEN")
_SEARCHING_METHODS: Final = ("get", "keys", "count", "index")


class Uses(NamedTuple):
    """The names of the attributes that the application's commands use, directly or through methods.

    Attributes:
        assigned: The attributes of `self` that are assigned or deleted.
        loaded: The attributes of `self` that are read.
        maybe_mutated: The loaded attributes whose values may be changed in place, because the code does
            more than test or search those values.
    """

    assigned: set[str]
    loaded: set[str]
    maybe_mutated: set[str]

    def changed(self, types: Mapping[str, Any]) -> set[str]:
        """Return those of the annotated attributes that are assigned, or may be changed in place."""
        return {
            name for name in types if name in self.assigned or (name in self.maybe_mutated and types[name] not in SCALARS)
        }


@functools.lru_cache(maxsize=1024)
def used_by_commands(cls: type, only: str | None = None, *, deep: bool = False) -> Uses:
    """Find the uses of attributes in the bytecode of all commands, or of the command named `only`.

    Members compare their versions of a class before any command has run, so the uses are found statically.
    The search may miss some. Callers must therefore not use it to leave an attribute out of a snapshot.

    Args:
        deep: Also search the functions that get `self` as an argument. A class's id leaves them
            out, because stored ids must not change.
    """
    uses = Uses(assigned=set(), loaded=set(), maybe_mutated=set())
    for steps, self_name in _reachable_code(cls, only, deep=deep):
        _note_uses(steps, self_name, uses)
    return uses


def assigned_by_methods(cls: type) -> set[str]:
    """Return the attributes that the application's methods and queries assign. A new object shows what `__init__` does."""
    uses = Uses(assigned=set(), loaded=set(), maybe_mutated=set())
    for name, (member, *_overridden) in application_members(cls).items():
        if name != "__init__":
            _note_uses([*_instructions(member)], "self", uses)
    return uses.assigned


def used_beside(cls: type, name: str) -> set[str]:
    """Return the attributes that are used by those commands, or their helpers, whose code mentions `name`."""
    uses = Uses(assigned=set(), loaded=set(), maybe_mutated=set())
    for steps, self_name in _reachable_code(cls, None, deep=True):
        if any(step.argval == name for step in steps if step.opname in ("LOAD_GLOBAL", "LOAD_ATTR")):
            _note_uses(steps, self_name, uses)
    return uses.assigned | uses.maybe_mutated


def _reachable_code(cls: type, only: str | None, *, deep: bool) -> Iterator[tuple[list[dis.Instruction], str]]:
    """Yield the instructions of the commands and of each function that they may call, with its name for `self`."""
    members = application_members(cls)
    commands = [name for name, definitions in members.items() if any(isinstance(one, Command) for one in definitions)]
    todo = [name for name in commands if only is None or name == only]
    searched: set[str] = set()
    while todo:
        name = todo.pop()
        if name in searched or name not in members:
            continue
        searched.add(name)
        for member in members[name]:
            functions = _receivers_of(member) if deep else [(member, "self")]
            for function, self_name in functions:
                steps = [*_instructions(function)]
                yield steps, self_name
                todo += _accessed_names(steps)  # any of these may be a method


def application_members(cls: type) -> dict[str, list[Any]]:
    """Return all definitions of each name in the application's class and its bases."""
    members: dict[str, list[Any]] = {}
    for base in cls.__mro__:
        if base not in (object, Generic) and not base.__module__.startswith("raft_engine."):
            for name, member in vars(base).items():
                members.setdefault(name, []).append(member)
    return members


def _accessed_names(steps: list[dis.Instruction]) -> list[str]:
    """Return the name of every attribute that the instructions access, on any object."""
    return [step.argval for step in steps if step.opname in (*_ATTRIBUTE_STORES, "LOAD_ATTR", "LOAD_SUPER_ATTR")]


def _receivers_of(member: Any, variable: str = "self") -> list[tuple[Any, str]]:
    """Return a method and the global functions to which it passes `self`, at any depth, each with
    its name for that object. Calls are found only in functions that have source text.
    """
    method = member.method if isinstance(member, Method) else member
    receivers = [(method, variable)]
    for function, self_name in receivers:  # the list grows during the loop
        with contextlib.suppress(Exception):  # the file may be missing, or a deploy may have replaced it
            for receiver in _direct_receivers(function, self_name):
                if receiver not in receivers:
                    receivers.append(receiver)
    return receivers


@functools.lru_cache(maxsize=4096)
def _direct_receivers(function: Any, variable: str) -> list[tuple[FunctionType, str]]:
    """Return each global function to which `function` passes this variable, with the parameter that gets it.

    The cache keeps the answer from the node's start, before a deploy can replace the source file.
    """
    if not isinstance(function, FunctionType):
        return []
    tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    calls = [node for node in ast.walk(tree) if isinstance(node, ast.Call)]
    receivers = []
    for call in calls:
        callee = _called_function(call, inspect.getmodule(function))
        if callee is not None:
            receivers += [(callee, parameter) for parameter in _parameters_given(variable, call, callee)]
    return receivers


def _called_function(call: ast.Call, module: object) -> FunctionType | None:
    """Return the function that a call such as `helpers.count(…)` names in a module, or None."""
    callee = module
    for part in ast.unparse(call.func).split("."):
        callee = resolved(inspect.getattr_static(callee, part, None))
    return callee if type(callee) is FunctionType else None


def _parameters_given(variable: str, call: ast.Call, callee: FunctionType) -> list[str]:
    """Return the parameters of `callee` to which a call passes this variable."""
    parameters = inspect.signature(callee, annotation_format=Format.FORWARDREF).parameters
    by_position = zip(parameters, call.args, strict=False)
    by_name = ((keyword.arg, keyword.value) for keyword in call.keywords)
    return [str(name) for name, value in (*by_position, *by_name) if name in parameters and ast.unparse(value) == variable]


def _note_uses(steps: list[dis.Instruction], self_name: str, uses: Uses) -> None:
    """Add one function's uses of the attributes of `self` to `uses`. The function calls that object `self_name`."""
    for at, step in enumerate(steps):
        name = step.argval
        is_assignment_or_del = step.opname in _ATTRIBUTE_STORES and _pushes_variable(steps[at - 1], self_name)
        if is_assignment_or_del or _begins_augmented_assignment(steps, at, self_name):
            uses.assigned.add(name)
        elif step.opname == "LOAD_ATTR" and _pushes_variable(steps[at - 1], self_name):  # `self.name` in an expression
            uses.loaded.add(name)
            if not _only_reads(steps, at + 1):
                uses.maybe_mutated.add(name)


def _begins_augmented_assignment(steps: list[dis.Instruction], at: int, self_name: str) -> bool:
    """Return whether the instruction at `at` loads the attribute in a statement such as `self.name += 1`.

    Such a statement loads `self`, copies it for the later store, and then loads the attribute.
    """
    return steps[at].opname == "LOAD_ATTR" and steps[at - 1].opname == "COPY" and _pushes_variable(steps[at - 2], self_name)


def _only_reads(steps: list[dis.Instruction], at: int) -> bool:
    """Return whether the instructions from `at` on leave the value that was just loaded unchanged.

    That is known only if the value is at once tested, compared or searched, as in `if self.items`,
    `key in self.items` or `self.items.get(key)`. Any other use may pass the value to code that changes it.
    """
    step = steps[at]
    if step.opname == "JUMP_FORWARD":  # as after `a` in `a if test else b`: the value is used where the jump lands
        return _only_reads(steps, _target(steps, at))
    if (jump := _short_circuit(steps, at)) is not None:
        # The left value of `and` or `or` may become the result, which later code could change. It is safe if dropped.
        return _is_dropped_after(steps, jump)
    is_lookup = step.opname == "LOAD_ATTR" and step.argval in _SEARCHING_METHODS
    return is_lookup or step.opname.startswith(("CONTAINS_OP", "COMPARE_OP", *_TESTS))


def _short_circuit(steps: list[dis.Instruction], at: int) -> int | None:
    """Return the position of the jump, if an `and` or `or` that keeps its left value begins at `at`.

    In `x = a or b`, the load of `a` is followed by COPY 1, TO_BOOL and POP_JUMP_IF_TRUE.
    """
    if (steps[at].opname, steps[at].arg) != ("COPY", 1):
        return None
    jump = at + 2 if steps[at + 1].opname == "TO_BOOL" else at + 1
    return jump if steps[jump].opname in ("POP_JUMP_IF_TRUE", "POP_JUMP_IF_FALSE") else None


def _is_dropped_after(steps: list[dis.Instruction], jump: int) -> bool:
    """Return whether the left value of an `and` or `or` cannot become the value of the whole expression.

    `jump` is the position of the operator's jump. If the operator does not jump, it drops the left value. If it
    jumps, it takes the value along, so the instruction at the target decides:

    - A test or a pop drops the value.
    - The same operator jumps again, as for `a` in `a or b or c`, so its own target decides.
    - The other operator does not jump, as for `a` in `a and b or c`, and so drops the value.
    - Anything else uses the value, as in `(a or b).append(x)`.
    """
    target = _target(steps, jump)
    next_jump = _short_circuit(steps, target)
    if next_jump is None:
        return steps[target].opname.startswith(("POP_TOP", *_TESTS))
    if _jumps_if_true(steps[jump]) == _jumps_if_true(steps[next_jump]):
        return _is_dropped_after(steps, next_jump)
    return True


def _jumps_if_true(jump: dis.Instruction) -> bool:
    """Return True for the jump of an `or`, and False for that of an `and`."""
    return "TRUE" in jump.opname


def _target(steps: list[dis.Instruction], jump: int) -> int:
    """Return the position in `steps` at which the forward jump at position `jump` lands."""
    return next(at for at in range(jump + 1, len(steps)) if steps[at].offset >= steps[jump].argval)


def _pushes_variable(step: dis.Instruction, variable: str) -> bool:
    """Return whether an instruction leaves this variable on top of the stack."""
    loads_variable = "LOAD_FAST" in step.opname or step.opname == "LOAD_DEREF"
    if not loads_variable:
        return False
    names_two_variables = isinstance(step.argval, tuple)  # such as `LOAD_FAST_LOAD_FAST`
    on_top: str = step.argval[-1] if names_two_variables else step.argval
    return on_top == variable


def _instructions(member: Any, depth: int = 4) -> Iterator[dis.Instruction]:
    """Yield the instructions of a method or property, with those of its nested functions and of the functions that it wraps.

    Args:
        depth: Through how many closures a wrapped function is searched. A closure may contain its own function.
    """
    if isinstance(member, Method):
        yield from _instructions(member.method)
    elif isinstance(member, property):
        yield from (*_instructions(member.fget), *_instructions(member.fset))
    elif isinstance(member, FunctionType):
        yield from _instructions(inspect.unwrap(member).__code__)
        if not depth:
            return
        for cell in member.__closure__ or ():  # a decorator without functools.wraps
            with contextlib.suppress(ValueError):  # the cell is empty
                if isinstance(cell.cell_contents, FunctionType):
                    yield from _instructions(cell.cell_contents, depth - 1)
    elif isinstance(member, CodeType):
        yield from (step for step in dis.get_instructions(member) if step.opname not in _PADDING)
        for constant in member.co_consts:
            yield from _instructions(constant)
