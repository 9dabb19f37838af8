"""Reads the attributes in a snapshot or an announcement, which another version of the class may have written.

The *foreign* attributes, which this class lacks, are set aside, and written to later snapshots unchanged. The other
attributes are adapted to this class. If data would be lost, the reading fails.

An object or function is *unbuilt* if its code is gone, or if its class cannot hold its data. The `Reader` puts a
stand-in in its place.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.errors import ConfigError
from raft_engine.recipes.definition import attributes
from raft_engine.recipes.definition.program import Programs
from raft_engine.recipes.stored.state import DROPPED, State
from raft_engine.recipes.stored.state_writing import PROGRAMS
from raft_engine.recipes.values.coercion import Role, conformed
from raft_engine.recipes.values.exact import Foreign, Reader, Shape
from raft_engine.recipes.values.from_plain import convert, like
from raft_engine.recipes.values.names import Names
from raft_engine.recipes.values.plain import encode_in_order

PLAIN_DATA: Final = "?"
"""A marker that is used in place of an annotation. It means that the value is plain data from a
state of version 2.
"""
CONVERSION_ERRORS: Final = (TypeError, ValueError, OverflowError, RecursionError, AttributeError, msgspec.MsgspecError)
"""The errors that mean that plain data, or an annotation, cannot hold a value."""
_CHANGED_HINT: Final = "if its type was changed, change it back and give the new attribute another name"
_LOST_HINT: Final = "start this node with a version of the class that has this attribute"

Unbuilt = list[tuple[Foreign, str]]
"""The stand-ins for the unbuilt objects and functions in one value, each with the reason why it is unbuilt."""


class Decoded(NamedTuple):
    """The content of a snapshot or an announcement.

    Attributes:
        values: The values of this class's attributes and of the other parts of the state, by name.
        foreign: The annotation and the value of each foreign attribute, by name.
    """

    values: dict[str, Any]
    foreign: dict[str, tuple[str, Any]]


class Attribute(NamedTuple):
    """An attribute as the snapshot has it.

    Attributes:
        name: Its name. The other parts of the state, such as the sessions, have names that begin with "-".
        described: The writer's annotation as text, or "" if there is none.
        unbuilt: What is unbuilt in `value`.
    """

    name: str
    described: str
    value: Any
    unbuilt: Unbuilt


def read_values(state: State, chunks: Iterable[bytes], programs: Programs) -> Decoded:
    """Decode the frames of an announcement, or of a snapshot of version 4 or later.

    Args:
        programs: The programs that may have written the data, unless the data records them itself.
    """
    source = AttributeReader(state, chunks, programs, state.tracker.names)
    values: dict[str, Any] = {}
    while (attribute := source.next_own_attribute()) is not None:
        values[attribute.name] = adapted(state, attribute)
    return source.result(values)


# -- own and foreign attributes --------------------------------------------------------------------


class AttributeReader:
    """One pass over the attributes in the frames, which replaces renamed classes by their successors."""

    def __init__(
        self, state: State, chunks: Iterable[bytes], programs: Programs, names: Names, *, is_old: bool = False
    ) -> None:
        self._state = state
        self._name = ""
        """The name of the attribute that is being read. `_described` is its annotation."""
        self._described = ""
        self.programs = programs
        """The programs that may have written the data."""
        self._foreign_attributes: dict[str, tuple[str, Any]] = {}
        # The reader calls `_successor_of` in the middle of a value, whenever it meets a class that `names` lacks.
        self._reader: Reader = Reader(names, renamed=self._successor_of, is_old=is_old)
        self._items = self._reader.read(chunks)

    def next_own_attribute(self) -> Attribute | None:
        """Return the next attribute that belongs to the class, or None at the end of the data.

        The programs and the foreign attributes on the way are kept for `result`. Local attributes are dropped.
        """
        while (attribute := self._next_attribute()) is not None:
            if attribute.name == PROGRAMS:  # they explain the classes in the attributes that follow
                self.programs = msgspec.msgpack.decode(attribute.value, type=Programs)
            elif _belongs_to_class(self._state, attribute, self.programs):
                return attribute
            elif attribute.name not in self._state.machine.raft_local:
                self._foreign_attributes[attribute.name] = attribute.described, attribute.value
        return None

    def result(self, own_values: dict[str, Any]) -> Decoded:
        """Return the values of the class's own attributes, together with everything else that the pass has read."""
        return Decoded({PROGRAMS: self.programs, **own_values}, self._foreign_attributes)

    def _next_attribute(self) -> Attribute | None:
        """Read the three items of the next attribute: name, annotation and value. Return None at the end of the data."""
        self._reader.foreign.clear()
        try:
            self._name = next(self._items)
        except StopIteration:
            return None
        self._described = next(self._items)
        value = next(self._items)
        return Attribute(self._name, self._described, value, unbuilt=[*self._reader.foreign])

    def _successor_of(self, shape: Shape) -> Any:
        """Return the class that replaces the class of `shape` in the attribute that is being read, if there is one."""
        state = self._state
        old_name = shape.name or ""
        if self.programs.knows(old_name):
            new_name = self.programs.name_in(state.program, old_name)
        else:
            new_name = state.program.successor_of_shape(
                shape, annotated_place=self._name, old_names=self._classes_of_writer()
            )
        return state.names.find(new_name or "")

    def _classes_of_writer(self) -> set[str]:
        """Return the class names that the data shows its writer to have had. A successor must have a new name."""
        in_annotation = re.findall(r"\w+", self._described)
        read_so_far = [shape.name or "" for shape in self._reader.shapes]
        return {*in_annotation, *read_so_far}


def _belongs_to_class(state: State, attribute: Attribute, programs: Programs) -> bool:
    """Return whether an attribute belongs to this version of the class."""
    name = attribute.name
    is_part_of_every_state = name.startswith("-")  # such as the sessions
    return is_part_of_every_state or name in state.types or _is_inherited(state, attribute, programs)


def _is_inherited(state: State, attribute: Attribute, programs: Programs) -> bool:
    """Return whether a release up to 0.9.0 has stored an undeclared attribute that this class's commands may still use.

    No version has declared such an attribute. It either hides a constant, or is in no program because a helper made it.
    """
    name, cls = attribute.name, type(state.machine)
    if attribute.described or attribute.unbuilt or name in cls.raft_retired or not attributes.may_be_state(cls, name):
        return False
    having = [program for program in programs.by_id.values() if name in program.all_attributes]
    return not having or (hasattr(cls, name) and not any(name in (program.declared or ()) for program in having))


# -- adapting a value to this class ----------------------------------------------------------------


def adapted(state: State, attribute: Attribute) -> Any:
    """Return the value of an attribute that another version of the class may have written.

    Raises:
        ConfigError: The value was dropped.
        ValueError: An object in the value is unbuilt. An unbuilt function alone is no error.
    """
    name, described, value, unbuilt = attribute
    if described == DROPPED:
        raise ConfigError(
            f"this version of {state.owner} has the attribute {name}, whose data a later version has retired; "
            "start this node with the version that retires it; to bring the attribute back, give it a new name"
        )
    _refuse_unbuilt_objects(name, unbuilt)
    # Only functions can be unbuilt from here on, typically the factories of `defaultdict`s.
    if _lacks_only_its_factory(value, unbuilt):
        value.default_factory = getattr(state.tracker.first_value(name), "default_factory", None)
        return fitted_to_annotation(state, name, described, value)
    if unbuilt and name in state.types:
        return converted_through_plain_data(state, name, value)  # plain data has no factories, so new ones are chosen
    return fitted_to_annotation(state, name, described, value)


def _refuse_unbuilt_objects(name: str, unbuilt: Unbuilt) -> None:
    for stand_in, problem in unbuilt:
        if not is_function(stand_in):
            raise ValueError(f"{name}: {problem}; {_LOST_HINT}")


def is_function(stand_in: Foreign) -> bool:
    return isinstance(stand_in.shape, str) and stand_in.shape.endswith("()")


def _lacks_only_its_factory(value: Any, unbuilt: Unbuilt) -> bool:
    """Return whether a value is a `defaultdict` whose factory is the only thing that could not be built."""
    if len(unbuilt) != 1:
        return False
    stand_in, _ = unbuilt[0]
    return isinstance(value, defaultdict) and value.default_factory is stand_in


def fitted_to_annotation(state: State, name: str, described: str, value: Any) -> Any:
    """Return the value of an attribute, converted if the writer's annotation differs from that of this version."""
    if name not in state.types:
        return value
    annotation = state.types[name]
    counts_as_unchanged = described in ("", attributes.describe(annotation))
    if counts_as_unchanged:
        return value
    is_plain_data = described == PLAIN_DATA
    if not is_plain_data:
        with contextlib.suppress(*CONVERSION_ERRORS):
            return conformed(value, annotation, Role.STORED)
    return converted_through_plain_data(state, name, value)


def converted_through_plain_data(state: State, name: str, value: Any) -> Any:
    """Reduce a value to plain data if that is possible, and convert it to the attribute's annotation."""
    with contextlib.suppress(TypeError, OverflowError):
        value = msgspec.msgpack.decode(encode_in_order(value))
    return converted(state, name, value)


def converted(state: State, name: str, plain: Any) -> Any:
    """Convert plain data to the attribute's annotation. A dict becomes the same kind of dict as the first value."""
    try:
        return like(convert(plain, state.types[name]), state.tracker.first_value(name))
    except msgspec.ValidationError as error:
        raise msgspec.ValidationError(f"{name}: {error}; {_CHANGED_HINT}") from None
