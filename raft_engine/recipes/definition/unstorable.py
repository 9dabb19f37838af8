"""Tells whether a value that no snapshot can store holds data.

Such a value is not restored with the state, which is harmless only if it holds no data.

Only the *tools* that this module lists, such as locks and callbacks, are known to hold none. Any
other object that cannot be taken apart is *opaque*, and counts as data.
"""

from __future__ import annotations

import array
import asyncio
import contextvars
import copy
import functools
import inspect
import io
import logging
import operator
import re
import socket
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import Executor
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any, Final

from raft_engine.recipes.values.kinds import SCALARS, fields_of, kind_of
from raft_engine.service.state_machine import ServedMachine

_LOCKS: Final = (type(threading.Lock()), type(threading.RLock()), threading.Condition, asyncio.Lock, asyncio.Condition)
_LOGGERS: Final = (logging.Logger, logging.LoggerAdapter)
_LOGGING_PACKAGES: Final = ("loguru", "structlog")
_CONSTANTS: Final = (re.Pattern, struct.Struct, operator.attrgetter, operator.itemgetter)
_CODE: Final = (type, ModuleType, functools.partial)
_SIGNALS: Final = (threading.Event, threading.Semaphore, asyncio.Event, asyncio.Semaphore, asyncio.Future)
_RESOURCES: Final = (io.IOBase, socket.socket, threading.Thread, Executor, asyncio.AbstractEventLoop, contextvars.ContextVar)


def is_stateless(value: object) -> bool:
    """Return whether a value certainly keeps nothing from one command to the next."""
    cls = type(value)
    return issubclass(cls, (*_LOCKS, *_LOGGERS, *_CONSTANTS)) or cls.__module__.partition(".")[0] in _LOGGING_PACKAGES


def changes_with_use(value: object) -> bool:
    """Return whether a value, or the object of a bound method, changes as it is used, like `itertools.count()`."""
    owner = getattr(value, "__self__", value)
    if isinstance(owner, io.IOBase):
        return isinstance(owner, io.StringIO | io.BytesIO)
    return isinstance(owner, Iterator | array.array) or hasattr(type(owner), "hexdigest")  # the last is a hash object


def _is_tool(value: object) -> bool:
    if is_stateless(value) or type(value) is object:  # a bare `object()` is a sentinel
        return True
    is_listed = inspect.isroutine(value) or isinstance(value, (*_CODE, *_SIGNALS, *_RESOURCES, ServedMachine))
    return is_listed and not changes_with_use(value)


@dataclass
class Contents:
    """What a value contains, at any depth. Equal contents mean an unchanged value.

    Attributes:
        outline: The scalars, the addresses of the tools, and the shapes of the objects around them. A shape
            is the class, the names of the fields and the number of parts. So the outline of `[7, lock]` is
            `[(list, [], 2), ("tool", id(lock)), (int, 7)]`. Outlines are only compared.
        tools: The tools, by address.
        has_data: Whether there is a scalar other than None and the keys of dicts. So a table of
            callbacks has no data.
    """

    outline: list[object] = field(default_factory=list)
    tools: dict[int, object] = field(default_factory=dict, compare=False)
    has_data: bool = False


def contents_of(value: object) -> Contents | None:
    """Return the contents of a value, or None if a part is opaque."""
    try:
        return _taken_apart(value)
    except Exception:  # noqa: BLE001 (a proxy may raise anything, and another thread may change the value)
        return None


def _taken_apart(value: object) -> Contents | None:
    """Walk through a value, and return its contents, or None at the first opaque part."""
    contents = Contents()
    # The serial number and the object at each address. Holding the object keeps its address from being reused.
    visited: dict[int, tuple[int, object]] = {}
    # Each part comes with whether it is the key of a dict or inside one, because keys do not count as data.
    todo: list[tuple[Any, bool]] = [(value, False)]
    while todo:
        part, is_key = todo.pop()
        cls: type = type(part)
        if cls in SCALARS:
            contents.outline.append((cls, part))
            contents.has_data |= part is not None and not is_key
        elif id(part) in visited:  # a second reference to an object, or a cycle
            serial, _ = visited[id(part)]
            contents.outline.append(("same", serial))
        elif _is_tool(part):
            contents.outline.append(("tool", id(part)))
            contents.tools[id(part)] = part
        elif (kind := kind_of(cls)) is None:
            return None
        elif hasattr(cls, "__del__"):
            return None  # the finaliser of a copy would release the original's resource
        else:
            serial = len(visited)
            visited[id(part)] = serial, part
            fields = fields_of(part)
            inner = [(item, is_key) for item in fields.values()]
            if isinstance(part, dict):
                inner += _parts_of_dict(part)
            else:
                inner += [(item, is_key) for item in kind.parts(part)]
            contents.outline.append((cls, [*fields], len(inner)))
            todo += inner
    return contents


def _parts_of_dict(mapping: dict[Any, Any]) -> list[tuple[Any, bool]]:
    """Return the keys, the values and the default factory of a dict, each with whether it is a key."""
    keys = [(key, True) for key in mapping]
    others = [(item, False) for item in (*mapping.values(), getattr(mapping, "default_factory", None))]
    return keys + others


def differs_in_data(initial: object, current: object) -> bool:
    """Return whether data may be lost if `initial` takes the place of `current`."""
    in_initial = contents_of(initial)
    in_current = contents_of(current)
    if in_initial is None or in_current is None:
        return True
    return (in_initial.has_data or in_current.has_data) and in_initial != in_current


def copy_of(value: object) -> Any:
    """Return a copy that shares only its tools with the value, or None if there can be no such copy."""
    contents = contents_of(value)
    if contents is None:
        return None
    try:
        already_copied = dict(contents.tools)  # in the memo of `deepcopy`, each tool passes for its own copy
        return copy.deepcopy(value, already_copied)
    except Exception:  # noqa: BLE001 (the application's own hooks for copies may raise anything)
        return None
