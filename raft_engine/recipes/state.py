"""The state of a `Replicated` object: its attributes, the members' versions and the sessions, and
their snapshots (docs/formats.md).

Version 3 of a snapshot is exact. Version 2 sorts dicts and takes all types from the annotations.
As long as a member may need version 2, a snapshot has both, and digests are those of version 2.
"""

from __future__ import annotations

import contextlib
import copy
import gc
import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain
from types import FunctionType, UnionType
from typing import Any, Final, Union, get_args, get_origin

import msgspec

from raft_engine.api.exactly_once import SessionTable
from raft_engine.errors import NewerFormat
from raft_engine.recipes import attributes
from raft_engine.recipes.conversion import convert, like
from raft_engine.recipes.encoding import encode_in_order, encode_in_slices
from raft_engine.recipes.exact import CannotKeep, Reader, Writer
from raft_engine.recipes.kinds import SCALARS, Names, SortedSet

SESSIONS_MAX: Final = 1000
"""Each process has one. Beyond this, the one unused for longest is dropped."""
CLUSTER: Final = 0
"""The key in `versions` for the state itself. Its value is `SORTED`, `EXACT`, or absent."""
SORTED: Final = 2
"""Some member has a snapshot of version 2, so the order of dicts may differ between the members."""
EXACT: Final = 3
"""All members know version 3, and their states are exactly the same."""
MARK: Final = b"\xc1"
"""Begins a snapshot of version 3 or later, before the version. No msgpack begins with it."""
_SESSIONS: Final = "-sessions"
_VERSIONS: Final = "-versions"
_EXACT: Final = "-exact"
_ABSENT: Final = object()
_NOT_VERSION_2: Final = (TypeError, ValueError, OverflowError, RecursionError, AttributeError, msgspec.MsgspecError)
_CHANGED_HINT: Final = "if its type was changed, change it back and give the new attribute another name"

logger = logging.getLogger("raft_engine.recipes")


@contextlib.contextmanager
def _without_collections() -> Iterator[None]:
    """Pause the collector of cycles. The many short-lived objects of an encoding would make it
    visit the whole state, and no other thread runs meanwhile.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class State:
    """Reads and replaces the state of one object."""

    def __init__(self, machine: Any) -> None:
        """Give the attributes their first values. Raises: TypeError: one cannot be kept."""
        self.versions: dict[int, int] = {}
        self.sessions = SessionTable(SESSIONS_MAX)
        self._machine = machine
        self._types = attributes.declared(type(machine))
        if self._types.get("versions", dict[int, int]) == dict[int, int]:
            self._types.pop("versions", None)
            machine.versions = self.versions
        for name, annotation in self._types.items():
            setattr(machine, name, attributes.first_value(type(machine), name, annotation))
        self._sets = [name for name, annotation in self._types.items() if _may_be_set(annotation)]
        self._names: Names | None = None
        self._first: dict[str, list[bytes] | None] = {}
        """The encoded first value of each attribute, also of undeclared ones. None: it had none."""
        self._warned: set[str] = set()

    @property
    def is_exact(self) -> bool:
        return self.versions.get(CLUSTER, 0) >= EXACT

    def prepare(self) -> Names:
        """Record the first values, now that `__init__` has run. Raises: TypeError."""
        if self._names is not None:
            return self._names
        machine, cls = self._machine, type(self._machine)
        for name, meaning in attributes.ENGINES_NUMBERS.items():
            if not isinstance(getattr(machine, name), int):
                raise TypeError(f"{cls.__name__}.{name}: Replicated sets this to {meaning}; choose another name")
        read, assigned = attributes.used_by_commands(cls)
        undeclared = sorted(name for name in read | assigned if self._may_be_state(name, is_assigned=name in assigned))
        names = Names(cls)
        for name in (*self._types, *undeclared):
            value = getattr(machine, name, _ABSENT)
            if isinstance(value, defaultdict) and isinstance(value.default_factory, FunctionType):
                names.add_function(name, value.default_factory)
            try:
                self._first[name] = None if value is _ABSENT else _encoded(value, names)
            except CannotKeep as error:
                if name in self._types:
                    raise TypeError(f"{cls.__name__}.{name}: {error}; {attributes.LOCAL_HINT}") from None
        self._names = names
        return names

    def _may_be_state(self, name: str, *, is_assigned: bool) -> bool:
        """Return whether commands may change this undeclared attribute."""
        machine, cls = self._machine, type(self._machine)
        is_engines = name in attributes.RESERVED or name == "index" or name.lstrip("_").startswith("raft_")
        if is_engines or name in self._types or name in cls.raft_local or hasattr(getattr(cls, name, None), "__get__"):
            return False
        value = getattr(machine, name, None)
        return value is not self.versions and (is_assigned or type(value) not in SCALARS)

    def after_command(self) -> None:
        """Make the attributes that are sets iterate in sorted order."""
        for name in self._sets:
            value = getattr(self._machine, name, None)
            if type(value) is set:
                setattr(self._machine, name, SortedSet(value))

    def become_exact(self) -> None:
        """Begin version 3. If some member has restored version 2, do here what that did to it."""
        if self.versions.get(CLUSTER) == SORTED:
            for name in self._types:
                try:
                    data = b"".join(encode_in_slices({name: getattr(self._machine, name)}))
                    value = self._converted(name, msgspec.msgpack.decode(data)[name])
                except _NOT_VERSION_2:
                    continue  # version 2 cannot hold it, so it was in no snapshot
                setattr(self._machine, name, value)
        self.versions[CLUSTER] = EXACT
        self.after_command()

    # -- writing -----------------------------------------------------------------------------------

    @_without_collections()
    def snapshot(self) -> Iterator[bytes]:
        """Encode the state now. The iterator reads it back first, and raises if that fails."""
        writer = self._written(self.values(), with_types=True)
        chunks = [MARK + bytes([EXACT]), *writer.finish()]
        if not self.is_exact:
            with contextlib.suppress(*_NOT_VERSION_2):  # then no member of version 2 can run with this state
                chunks = [*encode_in_slices({**self._version_2(), _EXACT: chunks})]
        return self._read_back(writer, chunks)

    def _read_back(self, writer: Writer, chunks: list[bytes]) -> Iterator[bytes]:
        with _without_collections():
            for _ in Reader(self.prepare(), only_check=writer).read(writer.frames):
                pass
        yield from chunks

    @_without_collections()
    def content(self) -> Iterator[bytes]:
        """Return the bytes that members compare."""
        if self.is_exact:
            return self._exact_content()
        try:
            return iter([*encode_in_slices(self._version_2())])
        except _NOT_VERSION_2:
            return self._exact_content()

    def _exact_content(self) -> Iterator[bytes]:
        return iter(self._written(self._declared(), with_types=False).finish())

    def values(self) -> dict[str, Any]:
        """Return the attributes that a snapshot has."""
        return {**self._declared(), **self._undeclared()}

    def _declared(self) -> dict[str, Any]:
        return {name: getattr(self._machine, name) for name in sorted(self._types) if hasattr(self._machine, name)}

    def _undeclared(self) -> dict[str, Any]:
        """Return the attributes without an annotation that commands use, if they have changed."""
        names, changed = self.prepare(), {}
        for name, first in self._first.items():
            value = _ABSENT if name in self._types else getattr(self._machine, name, _ABSENT)
            try:
                if value is not _ABSENT and _encoded(value, names) != first:
                    changed[name] = value
            except (CannotKeep, RuntimeError) as error:  # callbacks, or what another thread changes
                if name not in self._warned:
                    self._warned.add(name)
                    owner = type(self._machine).__name__
                    logger.warning("%s.%s is left out of snapshots: %s; %s", owner, name, error, attributes.LOCAL_HINT)
        return changed

    def _written(self, values: dict[str, Any], *, with_types: bool) -> Writer:
        writer = Writer(self.prepare())
        values = {_VERSIONS: tuple(sorted(self.versions.items())), _SESSIONS: self.sessions.to_bytes(), **values}
        for name, value in values.items():
            writer.write(name)
            writer.write(attributes.describe(self._types[name]) if with_types and name in self._types else "")
            try:
                writer.write(value)
            except CannotKeep as error:
                raise CannotKeep(f"{type(self._machine).__name__}.{name}: {error}") from None
        return writer

    def _version_2(self) -> dict[str, Any]:
        state = self._declared()
        own = state.get("versions")
        state["versions"] = {**own, **self.versions} if isinstance(own, dict) else self.versions
        if len(self.sessions):
            state[_SESSIONS] = self.sessions.to_bytes()
        return state

    # -- reading -----------------------------------------------------------------------------------

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state. If the data is invalid, raise an exception and change nothing."""
        self.prepare()
        rest, head = iter(chunks), b""
        while len(head) < 2 and (chunk := next(rest, None)) is not None:
            head += chunk
        if head.startswith(MARK):
            values = self._read_exact(head, rest)
        else:
            state = msgspec.msgpack.decode(b"".join((head, *rest)), type=dict[str, Any])
            values = (
                self._read_exact(state[_EXACT][0], state[_EXACT][1:]) if _EXACT in state else self._read_version_2(state)
            )
        sessions = SessionTable(SESSIONS_MAX)
        if _SESSIONS in values:
            sessions.replace(values[_SESSIONS])
        versions = msgspec.convert(dict(values[_VERSIONS]), dict[int, int])
        for name in (self._types.keys() | self._undeclared().keys()) - values.keys():
            values[name] = self._first_value(name)
        self.sessions = sessions
        self.versions.clear()
        self.versions.update(versions)
        for name in self._first:
            if values.get(name) is _ABSENT:
                vars(self._machine).pop(name, None)
            elif name in values:
                setattr(self._machine, name, values[name])
        if self.is_exact:
            self.after_command()

    def _read_exact(self, head: bytes, rest: Iterable[bytes]) -> dict[str, Any]:
        if head[1] != EXACT:
            raise NewerFormat(f"the state has version {head[1]}; this program reads up to {EXACT}", path="snapshot")
        reader = Reader(self.prepare())
        items, values = reader.read(chain((head[2:],), rest)), {}
        for name, described, value in zip(items, items, items, strict=True):
            has_changed = name in self._types and described not in ("", attributes.describe(self._types[name]))
            values[name] = value
            if has_changed or (reader.unknown and name in self._types):
                values[name] = self._of_changed_type(name, value, reader.unknown)
            reader.unknown.clear()
        return values

    def _of_changed_type(self, name: str, value: Any, unknown: set[str]) -> Any:
        classes = [found for found in unknown if not found.endswith("()")]  # a factory is replaced by the present one
        if classes and not attributes.mentions_record(self._types[name]):
            raise ValueError(f"{name}: the program no longer has the class {min(classes)}")
        try:
            plain = msgspec.msgpack.decode(encode_in_order(value))
        except (TypeError, OverflowError):
            plain = value
        return self._converted(name, plain)

    def _read_version_2(self, state: dict[str, Any]) -> dict[str, Any]:
        # An attribute of the application with this name got the members' reports mixed in.
        mixed = state.pop("versions", {})
        versions = {key: item for key, item in mixed.items() if type(key) is int and type(item) is int}
        state["versions"] = {key: item for key, item in mixed.items() if key not in versions}
        values = {name: self._converted(name, value) for name, value in state.items() if name in self._types}
        return {**values, _VERSIONS: versions, **({_SESSIONS: state[_SESSIONS]} if _SESSIONS in state else {})}

    def _converted(self, name: str, plain: Any) -> Any:
        try:
            return like(convert(plain, self._types[name]), self._first_value(name))
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(f"{name}: {error}; {_CHANGED_HINT}") from None

    def _first_value(self, name: str) -> Any:
        return next(Reader(self.prepare()).read(self._first[name] or ()), _ABSENT)


def _encoded(value: object, names: Names) -> list[bytes]:
    writer = Writer(names)
    writer.write(value)
    return writer.finish()


def _may_be_set(annotation: Any) -> bool:
    options = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    return any((get_origin(option) or option) is set for option in options)


def detached(value: Any, machine: object) -> Any:
    """Return a copy of a result that shares nothing with the state, if it can be copied."""
    if type(value) in SCALARS or type(value) is object:
        return value
    try:
        if hasattr(value, "mapping") and type(value).__name__ in ("dict_keys", "dict_values", "dict_items"):
            return getattr(copy.deepcopy(dict(value.mapping)), type(value).__name__.removeprefix("dict_"))()
        return copy.deepcopy(value, {id(machine): machine})
    except Exception:  # noqa: BLE001 (it is nested too deeply, or no data)
        try:
            names = Names(type(machine))
            return next(Reader(names).read(_encoded(value, names)))
        except Exception:  # noqa: BLE001 (it is no data)
            return value
