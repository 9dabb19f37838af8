"""Decides whether all code that could read an attribute is analysed.

The analysis covers the functions of the class, and the plain global functions that they call as `function(self, …)`. Other
code can read an attribute only if it gets the object. So this file does not look for such code, but for any way in which
the object escapes from an analysed function:

    rule.apply(self), vars(self), me = self     `self` is used other than as `self.name` or `super().name`.
    self.__dict__, self.look(read)              A member of Python or of the engine exposes all attributes.
    @singledispatchmethod, @logged              An unknown descriptor gets the object, or a decorator passes it on.
    self.steps = {"sale": self._sell}           Code such as `__init__` leaves a bound method or a closure behind.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Iterable
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType, MethodType
from typing import Any, Final

from raft_engine.recipes.definition.calls import Method
from raft_engine.recipes.definition.influence.instructions import (
    Access,
    attribute_names,
    find_accesses,
    find_global_names,
    nested_code,
)
from raft_engine.recipes.definition.influence.subject import Subject
from raft_engine.recipes.definition.unstorable import contents_of
from raft_engine.recipes.definition.uses import application_members

_INTERCEPTING: Final = ("__new__", "__getattribute__", "__getattr__", "__setattr__", "__delattr__")
_WITHOUT_OBJECT: Final = (staticmethod, classmethod, GetSetDescriptorType, MemberDescriptorType)
"""The descriptors that give the object to no function."""
_DEPENDING_ON_PYTHON: Final = (functools.partial, MethodType)
"""The classes that are descriptors only on some versions of Python."""
_ANNOTATIONS: Final = frozenset({"__annotate__", "__annotate_func__"})
"""The functions that Python 3.14 and later add to a class."""
_REFLECTING_FUNCTIONS: Final = frozenset({"locals", "vars", "eval", "exec"})
"""These read a function's variables, and so its `self`."""
_REFLECTING_ATTRIBUTES: Final = frozenset({"__self__", "__closure__", "f_locals"})
_COMPREHENSIONS: Final = ("<listcomp>", "<setcomp>", "<dictcomp>", "<genexpr>")


def escapes(subject: Subject) -> bool:
    """Return whether code that is not analysed may get the object."""
    cls = type(subject.machine)
    members = application_members(cls)
    if any(member is not None for name in _INTERCEPTING for member in members.get(name, ())):
        return True
    if inspect.isdatadescriptor(inspect.getattr_static(cls, subject.name, None)):
        return True
    if any(_exposes_object(callee, cls) for callee in find_reached(cls, members.keys() - _ANNOTATIONS)):
        return True

    # The closures and bound methods of a command are examined with it. Those of other code may reach any command.
    called = find_reached(cls, (name for name in members if any(isinstance(member, Method) for member in members[name])))
    uncalled = [name for name in members if any(callee not in called for callee in _find_callees(members, name))]
    if any(_binds_object(function, members) for function in find_reached(cls, ["__init__", *uncalled])):
        return True

    # Code outside the class may have given the object to a helper.
    used = {access.name for function in called for access in find_accesses_to_self(function)}
    return any(_holds(value, subject.machine) for name, value in subject.unstored.items() if name in used)


def find_reached(cls: type, names: Iterable[str]) -> list[Any]:
    """Return all that gets the object when these members are used, directly or in turn. Unless it `escapes`, all are functions."""
    members = application_members(cls)
    found = [callee for name in names for callee in _find_callees(members, name)]
    for caller in found:  # the list grows during the loop
        for access in find_accesses_to_self(caller):
            callees = (
                [caller.__globals__.get(access.receiver)] if access.kind == "pass" else _find_callees(members, access.name)
            )
            found += [callee for callee in callees if callee not in found]
    return found


def list_engine_hooks(cls: type) -> list[str]:
    """Return the names of the engine's members. The engine may run an override of one with any command."""
    bases = [base for base in cls.__mro__ if base.__module__.startswith("raft_engine.")]
    return [name for base in bases for name in vars(base) if name != "__init__"]


def find_accesses_to_self(callee: object) -> list[Access]:
    """Return what a callee does with the object. If it is no plain function, it may do anything."""
    if isinstance(callee, FunctionType) and get_self_name(callee):
        return find_accesses(callee.__code__, get_self_name(callee))
    return [Access("escape")]


def get_self_name(function: FunctionType) -> str:
    """Return the parameter that gets the object, or an empty string if it arrives in `*args`."""
    return function.__code__.co_varnames[0] if function.__code__.co_argcount else ""


def _find_callees(members: dict[str, list[Any]], name: str) -> list[Any]:
    """Return all that gets the object when a member is used, for each definition of its name."""
    return [callee for member in members.get(name, ()) for part in _split_member(member) for callee in _add_wrapped(part)]


def _split_member(member: Any) -> list[Any]:
    """Return the functions of a member. A descriptor of an unknown kind stands for itself."""
    kind = type(member)
    if isinstance(member, Method):
        return [member.method]
    if kind is property:
        return [part for part in (member.fget, member.fset, member.fdel) if part is not None]
    if kind is functools.cached_property:
        return [member.func]
    is_descriptor = kind in _DEPENDING_ON_PYTHON or any(hasattr(kind, name) for name in ("__get__", "__set__", "__delete__"))
    return [member] if is_descriptor and kind not in _WITHOUT_OBJECT else []


def _add_wrapped(callee: Any) -> list[Any]:
    return [callee, *_add_wrapped(callee.__wrapped__)] if hasattr(callee, "__wrapped__") else [callee]


def _exposes_object(callee: Any, cls: type) -> bool:
    """Return whether something that gets the object may let other code read its attributes."""
    if any(access.kind == "escape" or _exposes_attributes(access.name) for access in find_accesses_to_self(callee)):
        return True
    if attribute_names(callee.__code__) & _REFLECTING_ATTRIBUTES:
        return True
    names = find_global_names(callee.__code__)
    return any(name in _REFLECTING_FUNCTIONS or type(callee.__globals__.get(name)) is cls for name in names)


def _exposes_attributes(name: str) -> bool:
    """Return whether a member of Python or of the engine may lead to any attribute."""
    if name.startswith("__"):
        return name not in ("__class__", "__init__")
    return name in ("look", "snapshot") or name.lstrip("_").startswith("raft_")


def _binds_object(function: FunctionType, members: dict[str, list[Any]]) -> bool:
    """Return whether a function makes a closure over `self`, or takes a method without calling it at once."""
    inner = [code for code in nested_code(function.__code__) if code.co_name not in _COMPREHENSIONS]
    if any(get_self_name(function) in code.co_freevars for code in inner):
        return True
    taken = {access.name for access in find_accesses_to_self(function) if access.kind == "load"}
    taken.discard("__init__")  # `super().__init__(**options)` is compiled like a method that is taken
    return any(isinstance(member, FunctionType | Method) for name in taken for member in members.get(name, ()))


def _holds(value: object, machine: object) -> bool:
    """Return whether a value contains the object, one of its bound methods, or a closure over it."""
    contents = contents_of(value)
    held = []
    for tool in contents.tools.values() if contents else ():
        held += [tool, getattr(tool, "__self__", None)]
        if inspect.isfunction(tool):
            held += inspect.getclosurevars(tool).nonlocals.values()
    return any(one is machine for one in held)
