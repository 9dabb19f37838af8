"""Tells type checkers whether a call returns its result or a coroutine.

One class serves programs with and without asyncio, and Python's types cannot derive one set of
methods from the other. So a type checker sees each method as a descriptor whose type depends on the
object: its calls are coroutines if the object is `Awaited`, and return their results otherwise. The
second case also holds inside a command, where other commands are ordinary calls.
"""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Protocol, Self, cast, overload


class Awaited:
    """An additional base class, which tells type checkers that the calls of a replicated class are
    awaited.

    Write `class AsyncShop(Shop, Awaited): ...`, and pass that class to `connect` or `open_raft`. It
    changes nothing at run time, so other processes may use `Shop` itself.
    """

    @property
    def backup_kind(self) -> str:
        """The name of the state in backups. A class that only adds `Awaited` uses the name of its
        base class, unless that is `Replicated` itself.
        """
        # This keeps the promise that `Awaited` changes nothing: both classes give their backups the same name.
        cls = type(self)
        # Python adds the names that begin with `__` to every class, and `Replicated` adds those with `_raft_`.
        own_names = [name for name in vars(cls) if not name.startswith(("__", "_raft_"))]
        has_own_members = inspect.get_annotations(cls, format=Format.FORWARDREF) or own_names
        adds_only_awaited = cls.__bases__[1:] == (Awaited,) and not has_own_members
        if adds_only_awaited and cls.__bases__[0].__name__ != "Replicated":
            cls = cls.__bases__[0]
        return f"{cls.__module__}.{cls.__qualname__}"


class Recipe[Owner = Any]:
    """A counter, lock or the like, whose calls have the style of the object that returned it. `Owner` is that object's type."""


class Styled[**P, R](Protocol):
    """The type of a method whose calls are awaited or block."""

    # In turn: the method is read from its class, from an object with awaited calls, and from any other object.

    @overload
    def __get__(self, owner: None, cls: type | None = None, /) -> Self: ...
    @overload
    def __get__(
        self, owner: Awaited | Recipe[Awaited], cls: type | None = None, /
    ) -> Callable[P, Coroutine[Any, Any, R]]: ...
    @overload
    def __get__(self, owner: object, cls: type | None = None, /) -> Callable[P, R]: ...


def styled[**P, R](method: Callable[Concatenate[Any, P], R]) -> Styled[P, R]:
    """Mark a method that is annotated as if it blocked, and returns a coroutine with asyncio."""
    return cast("Styled[P, R]", method)
