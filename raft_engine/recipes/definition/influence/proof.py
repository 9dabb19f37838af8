"""Proves that an attribute is *harmless* in a command: that its value decides no result, no error and no other attribute.

    self.best = max(self.best, score)               The value only returns to the attribute.
    if len(self.recent) > 100: del self.recent[0]   The branch changes only the attribute, and cannot fail.
    self.paid, self.due = self.due, 0               Not harmless: the value reaches another attribute.
    self.used = self.checked(self.used + count)     Not proved: the value reaches code that may do anything.

Only a harmless attribute can go or return in one deploy (versions/removing.py, returning.py). A wrong proof could split
the data, so whatever no rule covers is not proved. No verdict is part of an id.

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
other data only if a command visibly stores it there. Reads by reflection or in a helper object count only while
a command visibly uses the attribute, and only if names or annotations lead to the helper (indirect.py).
A value that is annotated with a built-in class has the operators of that class, even if it belongs to a subclass.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
from collections.abc import Collection, Iterator
from types import FunctionType
from typing import Any, is_typeddict

from raft_engine.recipes.definition.calls import Method
from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.flow import examine
from raft_engine.recipes.definition.influence.frames import Value
from raft_engine.recipes.definition.influence.graph import graph_of
from raft_engine.recipes.definition.influence.indirect import may_read_indirectly, passes_on
from raft_engine.recipes.definition.influence.instructions import UnknownCodeError, attribute_names
from raft_engine.recipes.definition.influence.operators import Fields
from raft_engine.recipes.definition.influence.subject import Subject
from raft_engine.recipes.definition.uses import application_members, receivers_of, used_by_commands, used_in
from raft_engine.recipes.values.annotations import hints_of


@dataclasses.dataclass(frozen=True)
class _Reached:
    """A function that a command may run.

    Attributes:
        self_name: What it calls the replicated object.
        is_entry: Whether it is the command itself, and only the engine calls it.
    """

    function: Any
    self_name: str
    is_entry: bool


def affected_commands(subject: Subject, commands: Collection[str]) -> list[str]:
    """Return those of a class's commands in which the attribute is not proved harmless."""
    indirect = _indirect_readers(subject, commands)
    while True:  # what one command stores can spoil the proof for another
        before = subject.summary
        affected = [command for command in commands if not _is_harmless(subject, command) or command in indirect]
        if subject.summary == before:
            return affected


def _is_in_use(subject: Subject) -> bool:
    """Return whether a command visibly uses the attribute. Otherwise a mere suspicion would block a retirement."""
    uses = used_by_commands(subject.machine.__class__, deep=True)
    return subject.name in uses.loaded | uses.assigned


def _indirect_readers(subject: Subject, commands: Collection[str]) -> list[str]:
    cls = subject.machine.__class__
    if not _is_in_use(subject):
        return []
    followed = {command: {one.function: one.self_name for one in _reached(cls, command)} for command in commands}
    return [command for command in commands if may_read_indirectly(subject, followed[command])]


def _is_harmless(subject: Subject, command: str) -> bool:
    cls = subject.machine.__class__
    users = [one for one in _reached(cls, command) if subject.name in attribute_names(one.function.__code__)]
    is_sole_user = len(users) == 1 and users[0].is_entry
    findings = [examine(subject, one.function, _parameters(one), is_sole_user=is_sole_user) for one in users]
    if any(found.uses_attribute for found in findings):
        return not any(found.is_unproved for found in findings)
    is_suspected = any(found.is_unproved for found in findings) and _is_in_use(subject)
    if is_suspected and any(passes_on(one.function.__code__, one.self_name) for one in _reached(cls, command)):
        return False  # the object may have come back under another name
    # The name may belong to other objects alone. That must not block the second deploy of a retirement.
    all_uses = [used_by_commands(cls, command, deep=True), *(used_in(one.function.__code__, one.self_name) for one in users)]
    return not any(subject.name in uses.loaded | uses.assigned for uses in all_uses)


@functools.lru_cache(maxsize=1024)
def _reached(cls: type, command: str) -> list[_Reached]:
    """Return the functions that a command may run. Unlike the search for a class's id, this one includes all decorators."""
    members = application_members(cls)
    found: dict[tuple[FunctionType, str], None] = {}
    names = [command]
    for name in names:  # the list grows during the loop
        for method in _functions_in(members.get(name, [])):
            code = method.__code__
            for function, self_name in receivers_of(method, code.co_varnames[0] if code.co_argcount else "self"):
                for inner in _functions_in([function]):
                    found[inner, self_name] = None
                    names += sorted(attribute_names(inner.__code__).difference(names))
    entry = getattr(inspect.getattr_static(cls, command, None), "method", None)
    if command in used_by_commands(cls, command, deep=True).loaded:
        entry = None  # the command calls itself
    return [_Reached(function, self_name, function is entry) for function, self_name in found]


def _functions_in(members: list[Any]) -> Iterator[FunctionType]:
    """Yield the functions of methods and properties, and those that decorators wrap."""
    todo = [*members]
    seen = set()
    while todo:
        member = todo.pop()
        if isinstance(member, Method):
            todo.append(member.method)
        elif isinstance(member, property):
            todo += [member.fget, member.fset]
        elif isinstance(member, FunctionType) and member not in seen:
            seen.add(member)
            yield member
            todo.append(inspect.unwrap(member))
            for cell in member.__closure__ or ():
                with contextlib.suppress(ValueError):  # the cell is empty
                    todo.append(cell.cell_contents)


def _parameters(reached: _Reached) -> dict[str, Value]:
    hints = hints_of(reached.function)
    values = {}
    for name, parameter in inspect.signature(reached.function, follow_wrapped=False).parameters.items():
        is_plain = reached.is_entry and parameter.annotation is parameter.empty
        type_ = types.of(types.Plain) if is_plain else types.from_annotation(hints.get(name, Any))
        if parameter.kind is parameter.VAR_POSITIONAL:
            type_ = types.of(tuple, type_)
        elif parameter.kind is parameter.VAR_KEYWORD:
            type_ = types.of(dict, types.of(str), type_)
        elif parameter.default is not parameter.empty:
            type_ |= types.shared(types.from_object(parameter.default))
        is_private = reached.is_entry and _is_only_assigned(
            reached.function, name
        )  # the engine has decoded it for this call
        values[name] = Value(type_ if is_private else types.shared(type_))
        is_one_value = parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if is_typeddict(hints.get(name)) and is_one_value and parameter.default is parameter.empty:
            values[name] = values[name]._replace(constant=Fields(hints_of(hints[name])))
    if reached.self_name in values:
        values[reached.self_name] = Value(types.of(types.Machine))
    return values


def _is_only_assigned(function: FunctionType, name: str) -> bool:
    """Return whether a parameter's only use is its assignment to an attribute, as in `self.items = items`."""
    try:
        steps = graph_of(function.__code__).steps
    except UnknownCodeError:
        return False
    reads = [at for at, step in enumerate(steps) if step.action == "load" and step.argument == name]
    return len(reads) == 1 and [step.action for step in steps[reads[0] + 1 : reads[0] + 3]] == ["load", "set_attribute"]
