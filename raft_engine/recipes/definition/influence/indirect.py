"""Searches for reads of an attribute that flow.py cannot follow: by reflection, or in helpers that receive the object."""

from __future__ import annotations

import contextlib
import dis
import functools
import re
import sys
from collections.abc import Collection, Iterator
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, get_args

from raft_engine.recipes.definition.influence.instructions import (
    NULL,
    Step,
    UnknownCodeError,
    attribute_names,
    nested_code,
    translate,
)
from raft_engine.recipes.definition.influence.subject import Subject
from raft_engine.recipes.definition.uses import application_members
from raft_engine.recipes.values.annotations import hints_of

_REFLECTION: Final = frozenset({"getattr", "vars", "attrgetter", "__dict__", "__getattribute__"})


def may_read_indirectly(subject: Subject, followed: dict[FunctionType, str]) -> bool:
    """Return whether a command may read the attribute, given the functions that it runs and their names for the object."""
    if any(_reflects(function.__code__, self_name) for function, self_name in followed.items()):
        return True
    is_passed = any(passes_on(function.__code__, self_name) for function, self_name in followed.items())
    names = {name for function in followed for name in attribute_names(function.__code__)}
    todo = [
        member
        for name, members in application_members(type(subject.machine)).items()
        for member in members
        if (name in names or (is_passed and name.startswith("__") and name != "__init__" and callable(member)))
        and (is_passed or hasattr(member, "func"))  # such as a `partialmethod`, which gets the object unasked
    ]
    if is_passed:
        todo += [*followed, *(type(value) for name, value in vars(subject.machine).items() if name in names)]
    for function in _functions_from(todo, names, type(subject.machine).__mro__):
        code = function.__code__
        if function not in followed and subject.name in attribute_names(code):
            return True
        if any(_names_in_text(one, subject.name) for one in nested_code(code)):
            return True
    return False


def _names_in_text(code: CodeType, name: str) -> bool:
    """Return whether a constant may name an attribute for reflection, for `str.format` or in the pattern of a `case`."""
    texts = [one for one in code.co_consts if isinstance(one, str)]
    if name in texts and _REFLECTION.intersection(code.co_names):
        return True
    if any(re.search(rf"\{{\w*\.{re.escape(name)}\b", text) for text in texts):
        return True
    is_keyword = any(isinstance(one, tuple) and name in one for one in code.co_consts)
    return is_keyword and any(one.opname == "MATCH_CLASS" for one in dis.get_instructions(code))


@functools.lru_cache(maxsize=1024)
def _around_loads(code: CodeType, variable: str) -> list[tuple[Step, list[Step]]]:
    """Return the step before each load of a variable, and the steps after it."""
    found = []
    for inner in nested_code(code):
        with contextlib.suppress(UnknownCodeError):
            steps = [step for step, _ in translate(inner) if step.argument is not NULL]
            loads = [at for at, step in enumerate(steps) if (step.action, step.argument) == ("load", variable)]
            found += [(steps[at - 1], steps[at + 1 :]) for at in loads]
    return found


def _reflects(code: CodeType, self_name: str) -> bool:
    """Return whether a function can read any attribute, as `vars(self)` and `getattr(self, name)` can."""
    for before, after in _around_loads(code, self_name):
        actions = [step.action for step in after[:3]]
        if actions[0] == "get_attribute":
            if after[0].argument in ("__dict__", "__getattribute__"):
                return True
        elif before.action == "global" and before.argument in ("getattr", "vars"):
            is_literal = actions[0] == "constant" and "call" in actions
            if not is_literal:
                return True
    return False


def passes_on(code: CodeType, self_name: str) -> bool:
    """Return whether a function uses the object itself, other than for its attributes, a closure or `super()`."""
    for before, after in _around_loads(code, self_name):
        later = [step for step in after if step.action != "load"]
        is_closure = later[0].action == "tuple" and isinstance(later[1].argument, CodeType)
        is_owner = after[0].action in ("get_attribute", "set_attribute", "copy")
        if not (is_owner or is_closure or before.argument == "__class__"):
            return True
    return False


def _functions_from(todo: list[Any], names: set[str], skipped: Collection[type]) -> Iterator[FunctionType]:
    """Yield the application's functions to which some objects lead. Members count if they are special or are named."""
    seen: dict[int, Any] = {id(cls): cls for cls in skipped}
    namespaces: list[Any] = []
    while todo:
        one = todo.pop()
        if id(one) not in seen:
            seen[id(one)] = one
            if isinstance(one, FunctionType) and _is_application(one.__module__):
                yield one
                names |= attribute_names(one.__code__)
            elif isinstance(one, type):
                namespaces += [base for base in one.__mro__ if _is_application(base.__module__)]
            elif isinstance(one, ModuleType) and _is_application(one.__name__):
                namespaces.append(one)
            todo += _referents(one)
        if not todo:
            todo = [
                member
                for namespace in namespaces
                for name, member in vars(namespace).copy().items()
                if id(member) not in seen and (name in names or (name.startswith("__") and callable(member)))
            ]


def _is_application(module: str | None) -> bool:
    package = (module or "").partition(".")[0]
    return package != "raft_engine" and package not in sys.stdlib_module_names


def _referents(one: Any) -> list[Any]:
    if isinstance(one, FunctionType) and _is_application(one.__module__):
        found = [one.__globals__.get(name) for code in nested_code(one.__code__) for name in code.co_names]
        for cell in one.__closure__ or ():
            with contextlib.suppress(ValueError):  # the cell is empty
                found.append(cell.cell_contents)
        return [*found, *hints_of(one).values()]
    if isinstance(one, staticmethod | classmethod | MethodType):
        return [one.__func__]
    if isinstance(one, functools.partial | functools.partialmethod | functools.cached_property):
        return [one.func]
    if isinstance(one, property):
        return [one.fget, one.fset]
    if isinstance(one, dict | list | tuple):
        return [type(one), *(one.values() if isinstance(one, dict) else one)]
    return [type(one), *get_args(one)]
