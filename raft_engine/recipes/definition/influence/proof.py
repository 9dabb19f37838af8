"""Proves that an attribute is *harmless* in a command: that its value decides no result, no error and no other attribute.

    self.best = max(self.best, score)               The value only returns to the attribute.
    if len(self.recent) > 100: del self.recent[0]   The branch changes only the attribute, and cannot fail.
    self.paid, self.due = self.due, 0               Not harmless: the value reaches another attribute.
    self.used = self.checked(self.used + count)     Not proved: the value reaches code that may do anything.

Only a harmless attribute can go or return in one deploy (versions/removing.py, returning.py). A wrong proof could split
the data, so whatever no rule covers is not proved. No verdict is part of an id. **This package is frozen**: a fault in it is
mended by removing a rule, and never by adding one.

While a command visibly uses the attribute, nothing is proved unless all code that could read it is analysed (escapes.py).
An attribute that no command visibly uses counts as harmless in every class, so that its retirement can end.

**Method.** This is an analysis of information flow by abstract interpretation. It reads bytecode, because a deploy may
have replaced the source file. A value is *derived* if it may depend on the attribute. A step is *conditional* between a
branch on a derived value and the point where the paths meet. A step that is conditional or has a derived operand must
not fail, run the application's code, or change anything but the attribute and local variables.

    instructions.py, graph.py                 turn a function into steps that are the same on every Python
    flow.py, frames.py                        follow values through the stack, variables and branches
    operators.py, methods.py, functions.py    have the rules for single steps, which build on operation.py
    static_types.py, traits.py, subject.py    know the types, and results.py those that the standard library returns

**Assumptions.** A value of unknown origin fits its annotation, or else has the type that it has at present. Global names
keep their objects. Loops end, numbers do not overflow, and decimals are finite. The attribute shares a collection with
other data only if a command or `__init__` visibly stores it there. Code outside the class does not take the object from
a global variable, a stack frame or a bound method. An argument or a result that is annotated with a built-in class has the
operators of that class, even if it belongs to a subclass.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Collection
from types import FunctionType
from typing import Any, is_typeddict

from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.escapes import (
    escapes,
    find_accesses_to_self,
    find_reached,
    get_self_name,
    list_engine_hooks,
)
from raft_engine.recipes.definition.influence.flow import examine
from raft_engine.recipes.definition.influence.frames import Value
from raft_engine.recipes.definition.influence.graph import graph_of
from raft_engine.recipes.definition.influence.instructions import Access, UnknownCodeError, attribute_names
from raft_engine.recipes.definition.influence.operation import Findings
from raft_engine.recipes.definition.influence.operators import Fields
from raft_engine.recipes.definition.influence.subject import Subject
from raft_engine.recipes.definition.uses import application_members, used_by_commands
from raft_engine.recipes.values.annotations import hints_of


def affected_commands(subject: Subject, commands: Collection[str]) -> list[str]:
    """Return those of a class's commands in which the attribute is not proved harmless."""
    if not _is_visibly_used(subject, commands):
        return []
    if escapes(subject) or _is_shared_by_init(subject):
        return [*commands]
    while True:  # what one command stores can spoil the proof for another
        before = subject.summary
        affected = [command for command in commands if not _is_harmless(subject, command)]
        if subject.summary == before:
            return affected


def _is_visibly_used(subject: Subject, commands: Collection[str]) -> bool:
    """Return whether a command names the attribute on the object, or any method assigns it after `__init__`.

    The latter covers the handlers of a dispatcher, which no command names. The same name on another object does not count.
    """
    cls = subject.machine.__class__
    uses = used_by_commands(cls, deep=True)
    functions = [*filter(inspect.isfunction, find_reached(cls, commands))]
    if subject.name in uses.loaded | uses.assigned or any(_names(function, subject.name) for function in functions):
        return True
    in_init = find_reached(cls, ["__init__"])
    after_init = [function for function in find_reached(cls, application_members(cls)) if function not in in_init]
    if any(Access("change", subject.name) in find_accesses_to_self(function) for function in after_init):
        return True
    with_name = [function for function in functions if subject.name in attribute_names(function.__code__)]
    return any(_examine_apart(subject, function).uses_attribute for function in with_name)  # as after `me = self`


def _is_shared_by_init(subject: Subject) -> bool:
    """Return whether `__init__` may hand the attribute's value to other data, through which a command could read it."""
    functions = find_reached(type(subject.machine), ["__init__"])
    readers = [function for function in functions if Access("load", subject.name) in find_accesses_to_self(function)]
    return any(_examine_apart(subject, function).is_unproved for function in readers)


def _is_harmless(subject: Subject, command: str) -> bool:
    cls = type(subject.machine)
    functions = find_reached(cls, [command, *list_engine_hooks(cls)])
    calls_itself = any(_names(function, command) for function in functions)
    entry = None if calls_itself else getattr(inspect.getattr_static(cls, command, None), "method", None)
    users = [function for function in functions if _names(function, subject.name)]
    findings = [
        examine(subject, function, _parameters(function, is_entry=function is entry), is_sole_user=users == [entry])
        for function in users
    ]
    return not any(found.is_unproved for found in findings)


def _names(function: FunctionType, name: str) -> bool:
    return any(access.name == name for access in find_accesses_to_self(function))


def _examine_apart(subject: Subject, function: FunctionType) -> Findings:
    """Examine a function without recording what it stores in the attribute."""
    return examine(copy.copy(subject), function, _parameters(function, is_entry=False), is_sole_user=False)


def _parameters(function: FunctionType, *, is_entry: bool) -> dict[str, Value]:
    """Return what is known of the arguments. `is_entry` says that the function is a command, and only the engine calls it."""
    hints = hints_of(function)
    values = {}
    for name, parameter in inspect.signature(function, follow_wrapped=False).parameters.items():
        is_plain = is_entry and parameter.annotation is parameter.empty
        type_ = types.of(types.Plain) if is_plain else types.from_annotation(hints.get(name, Any))
        if parameter.kind is parameter.VAR_POSITIONAL:
            type_ = types.of(tuple, type_)
        elif parameter.kind is parameter.VAR_KEYWORD:
            type_ = types.of(dict, types.of(str), type_)
        elif parameter.default is not parameter.empty:
            type_ |= types.shared(types.from_object(parameter.default))
        is_private = is_entry and _is_only_assigned(function, name)  # the engine has decoded it for this call
        values[name] = Value(type_ if is_private else types.shared(type_))
        is_one_value = parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if is_typeddict(hints.get(name)) and is_one_value and parameter.default is parameter.empty:
            values[name] = values[name]._replace(constant=Fields(hints_of(hints[name])))
    if get_self_name(function) in values:
        values[get_self_name(function)] = Value(types.of(types.Machine))
    return values


def _is_only_assigned(function: FunctionType, name: str) -> bool:
    """Return whether a parameter's only use is its assignment to an attribute, as in `self.items = items`."""
    try:
        steps = graph_of(function.__code__).steps
    except UnknownCodeError:
        return False
    reads = [at for at, step in enumerate(steps) if step.action == "load" and step.argument == name]
    return len(reads) == 1 and [step.action for step in steps[reads[0] + 1 : reads[0] + 3]] == ["load", "set_attribute"]
