"""Restores the state of a `Replicated` object from a snapshot of any version (see state_writing.py).

Other code may have written the snapshot, so a restore has three steps:

1. Decode the snapshot's format. A version with a number always means a format:

       2               plain msgpack
       3  `EXACT`      encodes objects with their classes
       4  `RECORDED`   also records the members' programs
       5  `TRACKED`    also has the attributes that only helper functions assign

2. Set aside the *foreign* attributes, which this class lacks. They are written to later snapshots unchanged.
3. Adapt the other attributes to this class. If data would be lost, the restore fails. Versions 2 and 3 allow
   the losses that release 0.3.0 allows, and version 3 warns of them.

An object or function is *unbuilt* if its code is gone, or if its class cannot hold its data. The `Reader` puts a
stand-in in its place.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections import defaultdict
from collections.abc import Iterable
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.api.exactly_once import SessionTable
from raft_engine.errors import NewerFormat
from raft_engine.recipes.definition import attributes
from raft_engine.recipes.definition.program import Programs
from raft_engine.recipes.definition.tracking import encoded
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.stored.leases import Recorded
from raft_engine.recipes.stored.state import CLUSTER, EXACT, MAGIC, RECORDED, SESSIONS_MAX, SORTED, TRACKED, State
from raft_engine.recipes.stored.state_writing import EXACT_FORM, LEASES, NOT_VERSION_2, PROGRAMS, SESSIONS, VERSIONS
from raft_engine.recipes.values.annotations import classes_in
from raft_engine.recipes.values.coercion import Role, conformed
from raft_engine.recipes.values.exact import Foreign, Reader, Shape
from raft_engine.recipes.values.fields import warn_once
from raft_engine.recipes.values.from_plain import convert, like
from raft_engine.recipes.values.kinds import KINDS, kind_of
from raft_engine.recipes.values.plain import encode_in_order, encode_in_slices

_PLAIN: Final = "?"
"""A marker that is used in place of an annotation. It means that the value is plain data from a
state of version 2.
"""
_CONVERSION_ERRORS: Final = NOT_VERSION_2
"""A conversion to an annotation fails with the same errors as an encoding in version 2."""
_CHANGED_HINT: Final = "if its type was changed, change it back and give the new attribute another name"
_LEFT_OUT_HINT: Final = "snapshots before 0.5.0 left it out; if it had changed, stop the clients and see the upgrade notes"
_LOST_HINT: Final = "start this node with a version of the class that has this attribute"

_Unbuilt = list[tuple[Foreign, str]]
"""The stand-ins for the unbuilt objects and functions in one value, each with the reason why it is unbuilt."""

logger = logging.getLogger("raft_engine.recipes")


class _Decoded(NamedTuple):
    """The content of a snapshot or an announcement.

    Attributes:
        values: The values of this class's attributes and of the other parts of the state, by name.
        foreign: The annotation and the value of each foreign attribute, by name.
    """

    values: dict[str, Any]
    foreign: dict[str, tuple[str, Any]]


class _Attribute(NamedTuple):
    """An attribute as the snapshot has it.

    Attributes:
        name: Its name. The other parts of the state, such as the sessions, have names that begin with "-".
        described: The writer's annotation as text, or "" if there is none.
        unbuilt: What is unbuilt in `value`.
    """

    name: str
    described: str
    value: Any
    unbuilt: _Unbuilt


def restore(state: State, chunks: Iterable[bytes]) -> None:
    """Replace the state. If the data is invalid, raise an exception and change nothing."""
    values, foreign = _read_any_version(state, chunks)
    leases = msgspec.msgpack.decode(values[LEASES], type=Recorded) if LEASES in values else Recorded()
    sessions = SessionTable(SESSIONS_MAX)
    if SESSIONS in values:
        sessions.replace(values[SESSIONS])
    versions = msgspec.convert(dict(values[VERSIONS]), dict[int, int])
    stored_attributes = {name: value for name, value in values.items() if not name.startswith("-")}
    restored_attributes = state.tracker.with_missing_reset(stored_attributes)

    # All data is decoded, so the state can be replaced now.
    state.programs = values.get(PROGRAMS, Programs())
    state.sessions = sessions
    state.foreign = foreign
    state.leases.replace(leases)
    state.versions.clear()
    state.versions.update(versions)
    state.tracker.assign(restored_attributes)
    if EXACT <= state.version < TRACKED:
        _warn_of_left_out_attributes(state)
    if state.is_exact:
        state.after_command()


def _warn_of_left_out_attributes(state: State) -> None:
    """Warn of each undeclared attribute that only a helper function assigns. The snapshots of 0.3.0 and 0.4.0 lack those."""
    assigned = used_by_commands(state.machine.__class__, deep=True).assigned
    not_restored = assigned - state.tracker.used  # each restored attribute counts as used
    for name in sorted(filter(state.tracker.may_be_state, not_restored)):
        logger.warning("%s.%s begins again with its first value: %s", state.owner, name, _LEFT_OUT_HINT)


# -- formats ---------------------------------------------------------------------------------------


def _read_any_version(state: State, chunks: Iterable[bytes]) -> _Decoded:
    """Decode a snapshot, whose first two bytes tell its version."""
    rest = iter(chunks)
    head = b""
    while len(head) < 2 and (chunk := next(rest, None)) is not None:
        head += chunk
    if head.startswith(MAGIC):
        return _read_exact(state, head, rest)
    plain = msgspec.msgpack.decode(b"".join((head, *rest)), type=dict[str, Any])
    exact_chunks = plain.get(EXACT_FORM)  # a snapshot of version 2 may hold the exact form as well
    if exact_chunks is None:
        return _read_version_2(state, plain)
    return _read_exact(state, exact_chunks[0], exact_chunks[1:])


def _read_exact(state: State, head: bytes, rest: Iterable[bytes]) -> _Decoded:
    """Decode a snapshot of version 3 or later. `head` begins with `MAGIC` and one byte for the version."""
    version = head[1]
    if version not in (EXACT, RECORDED, TRACKED):
        raise NewerFormat(f"the state has version {version}; this program reads up to {TRACKED}", path="snapshot")
    chunks = chain((head[2:],), rest)
    if version == EXACT:
        return _read_version_3(state, [*chunks])
    return read_values(state, chunks, Programs())


def read_values(state: State, chunks: Iterable[bytes], programs: Programs) -> _Decoded:
    """Decode the frames of an announcement, or of a snapshot of version 4 or later.

    Args:
        programs: The programs that may have written the data, unless the data records them itself.
    """
    source = _AttributeReader(state, chunks, programs, renames={}, is_version_3=False)
    values: dict[str, Any] = {}
    while (attribute := source.next_own_attribute()) is not None:
        values[attribute.name] = _adapted(state, attribute)
    return source.result(values)


def _read_version_2(state: State, plain: dict[str, Any]) -> _Decoded:
    """Decode a snapshot of version 2, which is one dict of plain data.

    Its key "versions" holds both the versions that the members have reported, and the application's own attribute
    of that name. In `{1: 2, "readme": 7}`, the item that maps an int to an int is a report.
    """
    merged = plain.pop("versions", {})
    reports = {key: item for key, item in merged.items() if type(key) is int and type(item) is int}
    plain["versions"] = {key: item for key, item in merged.items() if key not in reports}

    values = {name: _converted(state, name, value) for name, value in plain.items() if name in state.types}
    values[VERSIONS] = reports
    if SESSIONS in plain:
        values[SESSIONS] = plain[SESSIONS]

    known_names = {*state.tracker.used, *state.machine.raft_local, "versions", SESSIONS}
    foreign = {name: (_PLAIN, value) for name, value in plain.items() if name not in known_names}
    return _Decoded(values, foreign)


def _read_version_3(state: State, chunks: list[bytes]) -> _Decoded:
    """Decode data of version 3, and start over whenever an attribute reveals a renamed class.

    Such data records no program, so only annotations reveal a rename. Suppose that `Booking` has become `Reservation`:

        history: list               The reader meets `Booking`, finds no class for it, and does not look again.
        open: list[Reservation]     These objects are unbuilt too, but the annotation leads to their new class.

    The second pass knows the rename from the start, and builds the objects in both attributes.
    """
    renames: dict[str, Any] = {}
    source = _AttributeReader(state, chunks, Programs(), renames, is_version_3=True)
    values: dict[str, Any] = {}
    while (attribute := source.next_own_attribute()) is not None:
        if new_renames := source.new_renames(attribute.unbuilt):  # start over
            renames |= new_renames
            source = _AttributeReader(state, chunks, source.programs, renames, is_version_3=True)
            values = {}
        else:
            values[attribute.name] = _adapted_from_version_3(state, attribute)
    return source.result(values)


# -- own and foreign attributes --------------------------------------------------------------------


class _AttributeReader:
    """One pass over the attributes in data of version 3 or later, which replaces renamed classes by their successors."""

    def __init__(
        self, state: State, chunks: Iterable[bytes], programs: Programs, renames: dict[str, Any], *, is_version_3: bool
    ) -> None:
        self._state = state
        self._renames = renames
        self._name = ""
        """The name of the attribute that is being read. `_described` is its annotation."""
        self._described = ""
        self.programs = programs
        """The programs that may have written the data."""
        self._has_read_programs = False
        self._foreign_attributes: dict[str, tuple[str, Any]] = {}
        names = state.names_of_version_3 if is_version_3 else state.tracker.names
        # The reader calls `_successor_of` in the middle of a value, whenever it meets a class that `names` lacks.
        self._reader: Reader = Reader(names, renamed=self._successor_of, is_old=is_version_3)
        self._items = self._reader.read(chunks)

    def next_own_attribute(self) -> _Attribute | None:
        """Return the next attribute that belongs to the class, or None at the end of the data.

        The programs and the foreign attributes on the way are kept for `result`. Local attributes are dropped.
        """
        while (attribute := self._next_attribute()) is not None:
            if attribute.name == PROGRAMS:  # they explain the classes in the attributes that follow
                self.programs = msgspec.msgpack.decode(attribute.value, type=Programs)
                self._has_read_programs = True
            elif _belongs_to_class(self._state, attribute, self.programs):
                return attribute
            elif attribute.name not in self._state.machine.raft_local:
                self._foreign_attributes[attribute.name] = attribute.described, attribute.value
        return None

    def result(self, own_values: dict[str, Any]) -> _Decoded:
        """Return the values of the class's own attributes, together with everything else that the pass has read."""
        if self._has_read_programs:
            return _Decoded({PROGRAMS: self.programs, **own_values}, self._foreign_attributes)
        return _Decoded(own_values, self._foreign_attributes)

    def _next_attribute(self) -> _Attribute | None:
        """Read the three items of the next attribute: name, annotation and value. Return None at the end of the data."""
        self._reader.foreign.clear()
        try:
            self._name = next(self._items)
        except StopIteration:
            return None
        self._described = next(self._items)
        value = next(self._items)
        return _Attribute(self._name, self._described, value, unbuilt=[*self._reader.foreign])

    def new_renames(self, unbuilt: _Unbuilt) -> dict[str, Any]:
        """Return the newly found successors of the classes in `unbuilt`, by their old names."""
        shapes = {stand_in.shape for stand_in, _ in unbuilt if isinstance(stand_in.shape, Shape)}
        successors = {}
        for shape in shapes:
            if shape.name not in self._renames and (cls := self._successor_of(shape)):
                successors[str(shape.name)] = cls
        return successors

    def _successor_of(self, shape: Shape) -> Any:
        """Return the class that replaces the class of `shape` in the attribute that is being read, if there is one."""
        if shape.name is not None and shape.name in self._renames:
            return self._renames[shape.name]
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


def _belongs_to_class(state: State, attribute: _Attribute, programs: Programs) -> bool:
    """Return whether an attribute belongs to this version of the class."""
    name = attribute.name
    if name.startswith("-"):  # such as the sessions, which every version has
        return True
    has_first_value = name in state.tracker.first
    if not has_first_value:
        return _may_come_from_helper(state, attribute, programs)
    is_declared_or_used_by_commands = name in state.tracker.used
    if is_declared_or_used_by_commands:
        return True
    # This class has the attribute, but not as state so far. If the writer declares it, it is that version's state.
    is_declared_by_writer = bool(attribute.described)
    return not is_declared_by_writer


def _may_come_from_helper(state: State, attribute: _Attribute, programs: Programs) -> bool:
    """Return whether a helper function of this class's commands may have created an attribute that a new object lacks.

    Such an attribute has no annotation, is in no program, and holds nothing that is unbuilt.
    """
    is_in_a_program = any(attribute.name in program.all_attributes for program in programs.by_id.values())
    if attribute.described or is_in_a_program or attribute.unbuilt:
        return False
    return state.tracker.may_be_state(attribute.name)


# -- adapting a value to this class ----------------------------------------------------------------


def _adapted(state: State, attribute: _Attribute) -> Any:
    """Return the value of an attribute that another version of the class may have written.

    Raises:
        ValueError: An object in the value is unbuilt. An unbuilt function alone is no error.
    """
    name, described, value, unbuilt = attribute
    _refuse_unbuilt_objects(name, unbuilt)
    # Only functions can be unbuilt from here on, typically the factories of `defaultdict`s.
    if _lacks_only_its_factory(value, unbuilt):
        value.default_factory = getattr(state.tracker.first_value(name), "default_factory", None)
        return _fitted_to_annotation(state, name, described, value)
    if unbuilt and name in state.types:
        return _converted_through_plain_data(state, name, value)  # plain data has no factories, so new ones are chosen
    return _fitted_to_annotation(state, name, described, value)


def _refuse_unbuilt_objects(name: str, unbuilt: _Unbuilt) -> None:
    for stand_in, problem in unbuilt:
        if not _is_function(stand_in):
            raise ValueError(f"{name}: {problem}; {_LOST_HINT}")


def _is_function(stand_in: Foreign) -> bool:
    return isinstance(stand_in.shape, str) and stand_in.shape.endswith("()")


def _lacks_only_its_factory(value: Any, unbuilt: _Unbuilt) -> bool:
    """Return whether a value is a `defaultdict` whose factory is the only thing that could not be built."""
    if len(unbuilt) != 1:
        return False
    stand_in, _ = unbuilt[0]
    return isinstance(value, defaultdict) and value.default_factory is stand_in


def _fitted_to_annotation(state: State, name: str, described: str, value: Any) -> Any:
    """Return the value of an attribute, converted if the writer's annotation differs from that of this version."""
    if name not in state.types:
        return value
    annotation = state.types[name]
    counts_as_unchanged = described in ("", attributes.describe(annotation))
    if counts_as_unchanged:
        return value
    is_plain_data = described == _PLAIN
    if not is_plain_data:
        with contextlib.suppress(*_CONVERSION_ERRORS):
            return conformed(value, annotation, Role.STORED)
    return _converted_through_plain_data(state, name, value)


def _converted_through_plain_data(state: State, name: str, value: Any) -> Any:
    """Reduce a value to plain data if that is possible, and convert it to the attribute's annotation."""
    with contextlib.suppress(TypeError, OverflowError):
        value = msgspec.msgpack.decode(encode_in_order(value))
    return _converted(state, name, value)


def _converted(state: State, name: str, plain: Any) -> Any:
    """Convert plain data to the attribute's annotation. A dict becomes the same kind of dict as the first value."""
    try:
        return like(convert(plain, state.types[name]), state.tracker.first_value(name))
    except msgspec.ValidationError as error:
        raise msgspec.ValidationError(f"{name}: {error}; {_CHANGED_HINT}") from None


# -- removed classes in version 3 ------------------------------------------------------------------


def _adapted_from_version_3(state: State, attribute: _Attribute) -> Any:
    """Like `_adapted`, except that the objects of removed classes may be converted to other classes."""
    name, described, value, unbuilt = attribute
    if name in state.types and not _names_application_class(state.types[name]):
        return _adapted(state, attribute)  # an annotation such as `list` names no class to convert to
    if not _is_due_to_removed_classes(unbuilt):
        return _adapted(state, attribute)
    converted = _without_removed_classes(state, name, value, unbuilt)
    return _fitted_to_annotation(state, name, described, converted)


def _names_application_class(annotation: Any) -> bool:
    """Return whether an annotation names a storable class besides the standard types, as `list[Reservation]` does."""
    nonstandard_classes = (cls for cls in classes_in(annotation) if cls not in KINDS)
    return any(kind_of(cls) is not None for cls in nonstandard_classes)


def _is_due_to_removed_classes(unbuilt: _Unbuilt) -> bool:
    """Return whether some objects are unbuilt, and this version has a class for none of them."""
    shapes = [stand_in.shape for stand_in, _ in unbuilt if not _is_function(stand_in)]
    if not shapes:
        return False
    some_class_remains = any(isinstance(shape, Shape) and shape.cls is not None for shape in shapes)
    return not some_class_remains


def _without_removed_classes(state: State, name: str, value: Any, unbuilt: _Unbuilt) -> Any:
    """Read the objects of removed classes in a snapshot of version 3 as 0.3.0 did: as plain
    data, which is converted to the classes that the annotation names.
    """
    _, first_problem = unbuilt[0]
    warn_once(state.machine.__class__, f"{first_problem}; {name} keeps only the data that fits its annotation")
    # The value is encoded and read again, because a lenient reader makes plain data of what it cannot build.
    names = state.names_of_version_3
    value = next(Reader(names, is_lenient=True, is_old=True).read(encoded(value, names)))
    return _converted_through_plain_data(state, name, value) if name in state.types else value


# -- leaving version 2 -----------------------------------------------------------------------------


def become_exact(state: State) -> None:
    """Begin version 3.

    Restoring a snapshot of version 2 sorts dicts and converts types. If some member has such a
    snapshot, apply the same changes here, so that all states are equal.
    """
    some_member_has_sorted_snapshot = state.versions.get(CLUSTER) == SORTED
    if some_member_has_sorted_snapshot:
        for name in state.types:
            try:
                data = b"".join(encode_in_slices({name: getattr(state.machine, name)}))
                value = _converted(state, name, msgspec.msgpack.decode(data)[name])
            except NOT_VERSION_2:
                continue  # version 2 cannot hold this value, so no snapshot contained it
            setattr(state.machine, name, value)
    state.versions[CLUSTER] = EXACT
    state.after_command()
