"""Keeps the first values of an object's attributes, and observes which attributes its commands use.

An attribute with an annotation is *declared*, and is always part of the state. An undeclared attribute becomes state, or
*used*, when one of these holds:

- A command has assigned it or changed its value, directly or through any function.
- The bytecode of the class's commands assigns it, or reads it and its value is mutable (uses.py).
- Its value is mutable and too large to compare, and a command has read it.

So a cache that only queries fill stays out of snapshots, and so does a scalar that commands only read:

    in `__init__`      in a command         used
    self.count = 0     self.count += 1      yes
    self.limit = 9     if n > self.limit    no
    self.log = []      self.log.append(n)   yes
    self.cache = {}    (not named)          no, but its reads are watched

A command can change an unused attribute in three ways, and each is detected differently:

    self.x = 1            `Replicated.__setattr__` calls `note_assignment`.
    vars(self)["x"] = 1   `command` compares the objects in `vars(self)` before and after the command.
    self.x.append(1)      The read of `self.x` calls `note_read`, which encodes the value. Afterwards,
                          `command` encodes it again and compares.

If commands use an attribute that cannot be stored, a snapshot fails unless leaving the attribute out
loses no data. A *local* attribute, which the class lists in `raft_local`, is never state.

An attribute that some member's class lacks is set aside for a command (see `Tracker.command`), and for a query.
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Mapping
from threading import get_ident
from types import FunctionType
from typing import Any, Final

from raft_engine.recipes.definition import attributes
from raft_engine.recipes.definition.defaultdicts import with_nested_defaultdicts
from raft_engine.recipes.definition.unstorable import changes_with_use, copy_of, differs_in_data, is_stateless
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.values.exact import CannotKeep, Reader, Writer
from raft_engine.recipes.values.kinds import SCALARS
from raft_engine.recipes.values.names import Names

ABSENT: Final = object()
"""Stands for the value of an attribute that does not exist."""
COMPARED_BYTES_MAX: Final = 1024
"""The size up to which a value is compared before and after each command that reads it."""
_COLLECTIONS: Final = (dict, list, set, deque)

_ENCODED_ABSENT: Final[list[bytes]] = []
"""The encoding of `ABSENT`."""
_Encoding = list[bytes] | Exception
"""The encoded value of an attribute, or the exception that says why the value cannot be stored."""

logger = logging.getLogger("raft_engine.recipes")


class Tracker:
    """The attributes of one object whose `__init__` has run.

    Attributes:
        first: The encoded first value of each attribute that can be stored, which may be `_ENCODED_ABSENT`.
        names: The registry through which classes and functions are encoded by name.
        used: The attributes that are state: the declared ones, and those that commands use.
        unstorable: Why the other first values cannot be stored.
        factories: The factories of the first values that are a `defaultdict`.
        nested: The attributes that may have a `defaultdict` below their top level.
    """

    def __init__(self, machine: Any, declared: Mapping[str, Any], names: Names) -> None:
        """Record the first values.

        Raises:
            TypeError: A first value cannot be kept.
        """
        self._machine = machine
        self._declared = declared
        self.names = names
        self._vars = vars(machine)
        self._warned: set[str] = set()

        # Which attributes are state. So far, only the annotations and the bytecode can tell.
        uses = used_by_commands(machine.__class__)
        all_names = {*dir(machine), *uses.assigned, *uses.loaded}
        undeclared = {name for name in all_names if self.may_be_state(name)}
        self._mutable = {name for name in undeclared if type(getattr(machine, name, None)) not in SCALARS}
        """The undeclared attributes whose first values are not scalars, and so may change in place."""
        self._assigned = undeclared & uses.assigned
        """The undeclared attributes that commands assign."""

        mutable_and_read = self._mutable & uses.loaded
        self.used = {*declared, *self._assigned, *mutable_and_read}
        self._used_from_start = frozenset(self.used)
        """Only a problem with one of these keeps the node from starting, because a node with the others may have stored data."""
        self._ignored_vars = self._vars.keys() - undeclared
        """The names in `vars(self)` that are not compared: declared, never state, or assigned outside a command."""

        # Evidence that a snapshot may lack data.
        self._has_run_a_command = False
        self._left_out: set[str] = set()
        """The used attributes that the latest snapshot could not store."""
        self._filled: set[str] = set()
        """The undeclared and local collections that a command has made larger."""
        self._not_yet_filled = {*self._mutable, *machine.raft_local}

        # The running command. These are empty between two commands.
        self._set_aside: Collection[str] = ()
        self._real_values: dict[str, Any] = {}
        """The values that the attributes in `_set_aside` get back after the command."""
        self._encodings_at_read: dict[str, _Encoding] = {}
        """The unused attributes that the command has read, each encoded as it was at the first read."""

        # The first values.
        self.first: dict[str, list[bytes]] = {}
        self.factories: dict[str, FunctionType] = {}
        self.unstorable: dict[str, Exception] = {}
        self._first_copies: dict[str, Any] = {}
        """Copies of the first values in `unstorable`, as far as they can be copied."""
        self._record_first_values(undeclared)
        self.nested = with_nested_defaultdicts(type(machine), declared, {name: self._value(name) for name in self.first})

        self._watch_unused_mutables()

    def may_be_state(self, name: str) -> bool:
        """Return whether this name is undeclared, and commands may keep data under it."""
        machine = self._machine
        if name in self._declared or name.startswith("__") or not attributes.may_be_state(type(machine), name):
            return False
        if name == "_abc_impl":  # Python's own record in an abstract base class
            return False
        return self._value(name) is not machine.raft_versions  # an alias such as `versions` belongs to the engine

    def _watch_unused_mutables(self) -> None:
        """Have reads of unused mutable values reported. Only the read gives away that a command may change one in place."""
        if mutable_and_unused := self._mutable - self.used:
            watched_names = _watch_reads(self._machine.__class__)
            watched_names.update(mutable_and_unused)

    # -- first values ------------------------------------------------------------------------------

    def _record_first_values(self, undeclared: set[str]) -> None:
        """Record the first values in a fixed order: the declared attributes, the other state, and then the rest."""
        undeclared_state = sorted(undeclared & self.used)
        unused = sorted(undeclared - self.used)
        for name in (*self._declared, *undeclared_state, *unused):
            self._record_first(name)

    def _record_first(self, name: str) -> None:
        """Record the first value of an attribute in `first`, or in `unstorable` if it cannot be encoded."""
        value = self._value(name)
        if issubclass(type(value), defaultdict) and isinstance(value.default_factory, FunctionType):
            self.names.add_function(name, value.default_factory)
            self.factories[name] = value.default_factory
        encoding = self._encoded(name)
        if isinstance(encoding, Exception):
            self._record_unstorable(name, value, error=encoding)
        else:
            self.first[name] = encoding

    def _record_unstorable(self, name: str, value: Any, error: Exception) -> None:
        """Record an attribute whose first value cannot be stored, with a copy for later comparisons.

        Raises:
            TypeError: The attribute is declared, so it must be stored.
            CannotKeep: Commands are known to use the attribute, and its value changes with use.
        """
        if name in self._declared:
            raise TypeError(f"{type(self._machine).__name__}.{name}: {error}; {attributes.LOCAL_HINT}")
        self.unstorable[name] = error
        if (copy := copy_of(value)) is not None:
            self._first_copies[name] = copy
        if name not in self._used_from_start:
            return
        if isinstance(error, CannotKeep) and changes_with_use(error.value):
            raise self._cannot_keep(name, error)
        self._warn(name, f"cannot be stored in snapshots: {error}")

    def _value(self, name: str) -> Any:
        """Return the value of an attribute, without counting that as a use."""
        try:
            return object.__getattribute__(self._machine, name)
        except AttributeError:
            return ABSENT

    def _encoded(self, name: str) -> _Encoding:
        """Encode the present value of an attribute. If it cannot be stored, return the error."""
        value = self._value(name)
        try:
            return _ENCODED_ABSENT if value is ABSENT else encoded(value, self.names)
        except (CannotKeep, RuntimeError) as error:  # another thread that changes the value causes a `RuntimeError`
            return error
        except Exception as error:
            if name in self._used_from_start:
                raise
            return error  # an object that only the process uses, such as a proxy, may raise anything

    def _encoded_for_snapshot(self, name: str) -> _Encoding:
        """Return the same as `_encoded`, except that an attribute in `unstorable` keeps its error, whatever it holds."""
        return self.unstorable.get(name) or self._encoded(name)

    def first_value(self, name: str) -> Any:
        """Return a new copy of the first value of an attribute, or `ABSENT` if none is recorded."""
        if name in self._first_copies:
            return copy_of(self._first_copies[name])
        encoding = self.first.get(name, _ENCODED_ABSENT)
        if encoding == _ENCODED_ABSENT:
            return ABSENT
        return next(Reader(self.names).read(encoding), ABSENT)

    def is_untouched(self, name: str) -> bool:
        """Return whether the attribute has a first value that can be stored, and still has that value."""
        first = self.first.get(name, _ENCODED_ABSENT)
        return first != _ENCODED_ABSENT and self._encoded(name) == first

    def is_hidden_by_setting_aside(self, name: str) -> bool:
        """Return whether a command would see another value if the attribute were set aside."""
        if name not in self.used or name in self.unstorable:
            return False
        first = self.first_value(name)
        if issubclass(type(first), _COLLECTIONS) and len(first) < self._size(name):
            return True  # without encoding a large value
        return self._encoded(name) != self.first.get(name, _ENCODED_ABSENT)

    def assign(self, values: dict[str, Any]) -> None:
        """Give attributes these values, and count them as used. `ABSENT` removes an attribute."""
        self.used.update(values)
        for name, value in values.items():
            if value is ABSENT:
                self._vars.pop(name, None)
            else:
                setattr(self._machine, name, value)

    # -- commands ----------------------------------------------------------------------------------

    @contextlib.contextmanager
    def command(self, aside: Collection[str]) -> Iterator[None]:
        """Observe one command, and afterwards add the attributes that it has changed to `used`.

        Args:
            aside: The attributes that some member lacks. The command sees their first values, and
                its changes to them are undone. Otherwise their values would depend on the moment
                at which each node was upgraded.
        """
        self._has_run_a_command = True
        self._set_aside = aside
        # Swap in the first values. An unused attribute is swapped only once the command assigns or reads it.
        for name in self.used.intersection(aside):
            self._swap_in_first_value(name)
        values_before = {name: self._vars.get(name) for name in self._vars.keys() - self._ignored_vars}
        sizes_before = {name: self._size(name) for name in self._not_yet_filled}
        try:
            yield
        finally:
            # Note the collections that have grown, which `doubt` and `_holds_data` ask about.
            for name, size in sizes_before.items():
                if self._size(name) > size:
                    self._filled.add(name)
                    self._not_yet_filled.remove(name)

            for name in self._changed_but_unused(values_before):
                if self.may_be_state(name):
                    self._mark_used_after_change(name)

            if self._real_values:  # undo the changes to the attributes that were set aside
                self.assign(self._real_values)
            self._set_aside = ()
            self._real_values = {}
            self._encodings_at_read = {}

    def _changed_but_unused(self, values_before: dict[str, Any]) -> set[str]:
        """Return the attributes that the command has changed, and that are not in `used` yet."""
        changed: set[str] = set()

        # Find changes like `vars(self)["x"] = 1`.
        for name in self._vars.keys() - self._ignored_vars - self.used:
            is_replaced = self._vars.get(name) is not values_before.get(name, ABSENT)
            by_another_thread = name in self._ignored_vars  # `note_assignment` may add it during this loop
            if is_replaced and not by_another_thread:
                changed.add(name)

        # Find changes like `self.x.append(1)`.
        for name, at_read in self._encodings_at_read.items():
            if not isinstance(at_read, Exception) and at_read != self._encoded(name):
                changed.add(name)
        return changed - self.used

    def note_assignment(self, name: str) -> None:
        """Note that any thread is about to assign an attribute that is not in `used`."""
        if self._machine.applying_thread != get_ident():  # the assignment is not part of a command
            self._ignored_vars.add(name)  # so that a command that runs meanwhile is not blamed
        elif self.may_be_state(name):
            self._assigned.add(name)
            self._mark_used_before_change(name)

    def note_read(self, name: str) -> None:
        """Note that a command is about to read an attribute, and so may change its value in place.

        An unused mutable value is encoded for a comparison after the command. It counts as used at once if it
        is set aside, or cannot be compared. A read of `__dict__` exposes all such values to the comparison.
        """
        if name == "__dict__":
            not_yet_read = self._mutable - self.used - self._encodings_at_read.keys()
            self._encodings_at_read |= {other: self._encoded(other) for other in not_yet_read}
            return
        if name not in self._mutable or name in self.used:
            return
        encoding = self._encodings_at_read.get(name)
        if encoding is None or encoding == _ENCODED_ABSENT:  # the command has not read a value of this attribute yet
            encoding = self._encoded(name)
            self._encodings_at_read[name] = encoding
        can_be_compared = not isinstance(encoding, Exception) and sum(map(len, encoding)) <= COMPARED_BYTES_MAX
        if name in self._set_aside or not can_be_compared:
            self._mark_used_before_change(name)

    def _size(self, name: str) -> int:
        value = self._vars.get(name)
        return len(value) if issubclass(type(value), _COLLECTIONS) else 0

    def _mark_used_before_change(self, name: str) -> None:
        """Count an attribute as state, because the running command may be about to change it."""
        self.used.add(name)
        if name in self._set_aside:
            self._swap_in_first_value(name)

    def _mark_used_after_change(self, name: str) -> None:
        """Count an attribute as state, because the running command turns out to have changed it."""
        self.used.add(name)
        if name in self._set_aside:
            # It is too late to save the real value. But no earlier command has changed it, so it is the first value.
            self._real_values[name] = self.first_value(name)

    def _swap_in_first_value(self, name: str) -> None:
        """Save the real value of an attribute that is set aside, and let the running command see the first value."""
        if name in self.unstorable:
            return
        if name not in self._used_from_start:
            self._warn(name, "is missing on another member, so commands see its first value and cannot change it")
        self._real_values[name] = self._value(name)
        self.assign({name: self.first_value(name)})

    # -- queries -----------------------------------------------------------------------------------

    @contextlib.contextmanager
    def query(self, aside: Collection[str]) -> Iterator[None]:
        """Let a query see the first values of the attributes that are set aside, as a command would.

        Only one node runs a query, so this must leave no trace. It therefore bypasses the class's `__setattr__`.
        """
        names = self.used.intersection(aside).difference(self.unstorable)
        first_values = {name: self.first_value(name) for name in names}
        real_values = {name: self._value(name) for name in names}
        try:
            self._put(first_values)
            yield
        finally:
            self._put(real_values)

    def _put(self, values: dict[str, Any]) -> None:
        for name, value in values.items():
            if value is ABSENT:
                self._vars.pop(name, None)
            else:
                object.__setattr__(self._machine, name, value)

    # -- snapshots ---------------------------------------------------------------------------------

    def collect_undeclared(self, settled: Collection[str]) -> dict[str, Any]:
        """Return the values of the undeclared attributes that belong in a snapshot.

        These are the used attributes that have changed, or that are settled. One that cannot be stored is left out with
        a warning, and is remembered until the next snapshot, so that the method `doubt` can name it.

        Args:
            settled: The attributes on whose first value the cluster has agreed (see `first_values.py`).

        Raises:
            CannotKeep: One of them holds data and cannot be stored.
        """
        values = {}
        self._left_out = set()
        for name in sorted(self.used.difference(self._declared)):
            encoding = self._encoded_for_snapshot(name)
            if isinstance(encoding, Exception):
                self._leave_out(name, encoding)
                continue
            if encoding == _ENCODED_ABSENT:
                continue
            if encoding != self.first.get(name) or name in settled:
                values[name] = self._value(name)
        return values

    def _leave_out(self, name: str, error: Exception) -> None:
        """Note that the snapshot lacks a used attribute, because encoding it raised `error`.

        Raises:
            CannotKeep: The attribute holds data, which would be lost.
        """
        if self._holds_data(name):
            raise self._cannot_keep(name, error)
        self._left_out.add(name)
        self._warn(name, f"cannot be stored in snapshots: {error}")

    def _holds_data(self, name: str) -> bool:
        """Return whether a used attribute that cannot be stored may hold data that a new object lacks.

        A lock or a logger holds none. For any other value, the question is whether it has changed since the first
        value. There are no encodings to compare, so other evidence is used, and a doubt counts as a change.
        """
        value = self._value(name)
        if is_stateless(value):
            return False
        if self._lacks_first_value(name):
            return self._has_run_a_command  # no comparison is possible, so any command may have changed the value
        if name in self._filled:
            return True
        first = self.first_value(name)
        # A function in an attribute is normally a callback that the process installs, and is not data. But if a command
        # has assigned it, the choice of the function is data. A copy of a function is the same object, so `is` works.
        is_replaced = name in self._assigned and value is not first
        if is_replaced and (callable(value) or callable(first)):
            return True
        return differs_in_data(first, value)

    def _lacks_first_value(self, name: str) -> bool:
        """Return whether the first value could be neither stored nor copied, so that nothing can be compared with it."""
        return name in self.unstorable and name not in self._first_copies

    def _cannot_keep(self, name: str, error: Exception) -> CannotKeep:
        owner = type(self._machine).__name__
        return CannotKeep(f"{owner}.{name}: {error}; keep only plain data in the attribute, or {attributes.LOCAL_HINT}")

    def doubt(self) -> str:
        """Return why a replay might restore more than the latest snapshot does, or an empty string."""
        for name in sorted(self._left_out):
            if not is_stateless(self._value(name)):
                return f"commands use the attribute {name}, which a snapshot cannot hold; {attributes.LOCAL_HINT}"
        for name in self._machine.raft_local:
            if name in self._filled and self._size(name):
                return (
                    f"commands fill the attribute {name}, which no snapshot holds; if it is state, remove it from raft_local"
                )
        return ""

    def irreversible(self) -> list[str]:
        """Return the attributes that may hold data of commands, and that no restore can reset."""
        return [name for name in sorted(self.used) if self._lacks_first_value(name) and self._holds_data(name)]

    def _warn(self, name: str, problem: str) -> None:
        text = f"{type(self._machine).__name__}.{name} {problem}"
        if text not in self._warned:
            self._warned.add(text)
            logger.warning("%s; %s", text, attributes.LOCAL_HINT)

    def with_missing_reset(self, values: dict[str, Any]) -> dict[str, Any]:
        """Return the `values` of a snapshot, together with first values that reset the used attributes that it lacks."""
        first_values = {}
        for name in self.used - values.keys():
            if self._lacks_first_value(name):
                continue  # there is no value to reset it to
            if name in self._declared or self._needs_reset(name):
                first_values[name] = self.first_value(name)
        return values | first_values

    def _needs_reset(self, name: str) -> bool:
        """Return whether a restore must reset an attribute: it differs from its first value, or it cannot be encoded and
        may hold data.
        """
        encoding = self._encoded_for_snapshot(name)
        if isinstance(encoding, Exception):
            return self._holds_data(name)
        return encoding != self.first.get(name)


@functools.cache
def _watch_reads(cls: Any) -> set[str]:
    """Make a class report reads of some attributes to its tracker. Return the set of their names, to add to.

    The hook is installed once for each class. It slows down every read of an attribute, so only a class
    with undeclared mutable values gets it.
    """
    watched_names = {"__dict__"}
    get_unwatched = cls.__getattribute__

    def watching(machine: Any, name: str) -> Any:
        if name in watched_names:
            tracker = get_unwatched(machine, "_raft_tracker")
            if tracker and machine.applying_thread == get_ident():  # a command reads the attribute
                tracker.note_read(name)
        return get_unwatched(machine, name)

    cls._raft_replaced = {"__getattribute__": vars(cls).get("__getattribute__")}
    cls.__getattribute__ = watching
    return watched_names


def encoded(value: object, names: Names) -> list[bytes]:
    writer = Writer(names)
    writer.write(value)
    return writer.finish()
