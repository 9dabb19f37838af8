"""Reads the snapshots of versions 1 to 3 of the recipes, which 0.2.0 and 0.3.0 have written. Nothing writes them any longer.

They cannot be converted once when a directory is opened. Reading them needs the application's class, and they may also
come from a leader or a backup. Both readers allow the losses that 0.3.0 allowed when a class had changed, and that of
version 3 warns of them.

**Versions 1 and 2**

The state is a msgpack map of the class's attributes and `versions`. Once there are sessions, the map also has
`-sessions`. All dicts and sets are sorted, and a reader takes the types from the annotations. The releases from 0.3.0
to 0.9.0 added the key `-exact`, which holds a whole snapshot of version 3 as an array of pieces.

**Version 3**

A snapshot is the bytes `c1 03`, followed by frames as in state_writing.py. It has neither `-programs` nor `-leases`, its
fields have no marks, and its classes are named by other rules (values/names.py).

**The order of dicts**

From version 3 on, all nodes must hold the items of a dict in the same order. But a node that has restored a snapshot
of version 2 holds them sorted, while the others may not. So a state of 0.2.0 waits for all members (announcing.py):

1. A node that has a snapshot warns the others, by setting `CLUSTER` to `SORTED`.
2. Each node reports the version that it knows, with a list of the members.
3. Once all the listed members know version 3, `CLUSTER` becomes `EXACT`. If there was a warning, every node sorts
   its dicts and sets at that entry, as a snapshot of version 2 did.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import filterfalse
from typing import Any, Final

import msgspec

from raft_engine.recipes.definition.attributes import is_private
from raft_engine.recipes.definition.program import Programs
from raft_engine.recipes.definition.tracking import encoded
from raft_engine.recipes.stored.attribute_reading import (
    CONVERSION_ERRORS,
    PLAIN_DATA,
    Attribute,
    AttributeReader,
    Decoded,
    Unbuilt,
    adapted,
    converted,
    converted_through_plain_data,
    fitted_to_annotation,
    is_function,
)
from raft_engine.recipes.stored.state import CLUSTER, EXACT, MAGIC, SORTED, State
from raft_engine.recipes.stored.state_writing import SESSIONS, VERSIONS
from raft_engine.recipes.values.annotations import classes_in
from raft_engine.recipes.values.exact import Reader, Shape
from raft_engine.recipes.values.fields import warn_once
from raft_engine.recipes.values.kinds import KINDS, kind_of
from raft_engine.recipes.values.names import Names
from raft_engine.recipes.values.plain import encode, rank_by_type

_EXACT_FORM: Final = "-exact"
_BATCH_ITEMS: Final = 1000
"""Version 2 encoded a large container in batches of about this many items."""
_CONTAINERS: Final = (dict, list, tuple, set, frozenset)


def read_version_2(state: State, data: bytes) -> Decoded:
    """Decode a snapshot of version 1 or 2, which is one dict of plain data.

    Its key "versions" holds both the versions that the members have reported, and the application's own attribute
    of that name. In `{1: 2, "readme": 7}`, the item that maps an int to an int is a report.
    """
    plain = msgspec.msgpack.decode(data, type=dict[str, Any])
    if _EXACT_FORM in plain:
        first, *rest = plain[_EXACT_FORM]
        return read_version_3(state, [first.removeprefix(MAGIC + bytes([EXACT])), *rest])

    merged = plain.pop("versions", {})
    reports = {key: item for key, item in merged.items() if type(key) is int and type(item) is int}
    plain["versions"] = {key: item for key, item in merged.items() if key not in reports}

    values = {name: converted(state, name, value) for name, value in plain.items() if name in state.types}
    values[VERSIONS] = reports
    if SESSIONS in plain:
        values[SESSIONS] = plain[SESSIONS]

    known_names = {*state.tracker.used, *state.machine.raft_local, "versions", SESSIONS}
    foreign = {name: (PLAIN_DATA, value) for name, value in plain.items() if name not in known_names}
    return Decoded(values, foreign)


def read_version_3(state: State, chunks: list[bytes]) -> Decoded:
    """Decode the frames of version 3, and start over whenever an attribute reveals a renamed class.

    Such data records no program, so only annotations reveal a rename. Suppose that `Booking` has become `Reservation`:

        history: list               The reader meets `Booking`, finds no class for it, and does not look again.
        open: list[Reservation]     These objects are unbuilt too, but the annotation leads to their new class.

    The second pass knows the rename from the start, and builds the objects in both attributes.
    """
    names = Names(type(state.machine), is_version_3=True)
    for name, factory in state.tracker.factories.items():
        names.add_function(name, factory)

    renames: dict[str, Any] = {}
    source = _ReaderOfVersion3(state, chunks, names, renames)
    values: dict[str, Any] = {}
    while (attribute := source.next_own_attribute()) is not None:
        if new_renames := source.new_renames(attribute.unbuilt):  # start over
            renames |= new_renames
            source = _ReaderOfVersion3(state, chunks, names, renames)
            values = {}
        else:
            values[attribute.name] = _adapted_from_version_3(state, attribute, names)
    return source.result(values)


class _ReaderOfVersion3(AttributeReader):
    """One pass over the attributes, which knows the `renames` that earlier passes have found."""

    def __init__(self, state: State, chunks: Iterable[bytes], names: Names, renames: dict[str, Any]) -> None:
        super().__init__(state, chunks, Programs(), names, is_old=True)
        self._renames = renames

    def new_renames(self, unbuilt: Unbuilt) -> dict[str, Any]:
        """Return the newly found successors of the classes in `unbuilt`, by their old names."""
        shapes = {stand_in.shape for stand_in, _ in unbuilt if isinstance(stand_in.shape, Shape)}
        successors = {}
        for shape in shapes:
            if shape.name not in self._renames and (cls := self._successor_of(shape)):
                successors[str(shape.name)] = cls
        return successors

    def _successor_of(self, shape: Shape) -> Any:
        if shape.name is not None and shape.name in self._renames:
            return self._renames[shape.name]
        return super()._successor_of(shape)


def _adapted_from_version_3(state: State, attribute: Attribute, names: Names) -> Any:
    """Like `adapted`, except that the objects of removed classes may be converted to other classes."""
    name, described, value, unbuilt = attribute
    if name in state.types and not _names_application_class(state.types[name]):
        return adapted(state, attribute)  # an annotation such as `list` names no class to convert to
    if not _is_due_to_removed_classes(unbuilt):
        return adapted(state, attribute)
    value = _without_removed_classes(state, name, value, unbuilt, names)
    return fitted_to_annotation(state, name, described, value)


def _names_application_class(annotation: Any) -> bool:
    """Return whether an annotation names a storable class besides the standard types, as `list[Reservation]` does."""
    nonstandard_classes = (cls for cls in classes_in(annotation) if cls not in KINDS)
    return any(kind_of(cls) is not None for cls in nonstandard_classes)


def _is_due_to_removed_classes(unbuilt: Unbuilt) -> bool:
    """Return whether some objects are unbuilt, and this version has a class for none of them."""
    shapes = [stand_in.shape for stand_in, _ in unbuilt if not is_function(stand_in)]
    if not shapes:
        return False
    some_class_remains = any(isinstance(shape, Shape) and shape.cls is not None for shape in shapes)
    return not some_class_remains


def _without_removed_classes(state: State, name: str, value: Any, unbuilt: Unbuilt, names: Names) -> Any:
    """Read the objects of removed classes in a snapshot of version 3 as 0.3.0 did: as plain
    data, which is converted to the classes that the annotation names.
    """
    _, first_problem = unbuilt[0]
    warn_once(state.machine.__class__, f"{first_problem}; {name} keeps only the data that fits its annotation")
    # The value is encoded and read again, because a lenient reader makes plain data of what it cannot build.
    value = next(Reader(names, is_lenient=True, is_old=True).read(encoded(value, names)))
    return converted_through_plain_data(state, name, value) if name in state.types else value


# -- leaving version 2 -----------------------------------------------------------------------------


def become_exact(state: State) -> None:
    """Begin version 3.

    Restoring a snapshot of version 2 sorts dicts and converts types. If some member has such a
    snapshot, apply the same changes here, so that all states are equal.
    """
    if state.version == SORTED:
        for name in filterfalse(is_private, state.types):  # version 2 stored no others
            try:
                value = converted(state, name, _as_stored({name: getattr(state.machine, name)})[name])
            except CONVERSION_ERRORS:
                continue  # version 2 cannot hold this value, so no snapshot contained it
            setattr(state.machine, name, value)
    state.versions[CLUSTER] = EXACT
    state.after_command()


def _as_stored(container: Any) -> Any:
    """Return the plain data that a snapshot of version 2 had for a container.

    The batches must stay as they were. `encode` sorts the dicts inside a dataclass only if all keys in the batch are strings.
    """
    if isinstance(container, dict):
        return dict(_stored_pairs([(key, container[key]) for key in sorted(container, key=rank_by_type)], is_map=True))
    items = container if isinstance(container, list | tuple) else sorted(container, key=rank_by_type)
    return [item for _, item in _stored_pairs(enumerate(items), is_map=False)]


def _stored_pairs(pairs: Iterable[tuple[Any, Any]], *, is_map: bool) -> Iterator[tuple[Any, Any]]:
    """Yield the keys and items of a container as plain data. A large item ends a batch, and is divided itself."""

    def stored(batch: dict[Any, Any]) -> Any:
        if is_map:
            return msgspec.msgpack.decode(encode(batch)).items()
        return enumerate(msgspec.msgpack.decode(encode([*batch.values()])))

    batch: dict[Any, Any] = {}
    weight = 0
    for key, item in pairs:
        size = _size(item)
        is_large = size > _BATCH_ITEMS
        if not is_large:
            batch[key] = item
        weight += 1 + size
        if weight >= _BATCH_ITEMS:
            yield from stored(batch)
            batch = {}
            weight = 0
        if is_large:
            ((stored_key, _),) = stored({key: None})
            yield stored_key, _as_stored(item)
    yield from stored(batch)


def _size(value: Any) -> int:
    """Count the items in a value at all levels. The count stops soon after it passes `_BATCH_ITEMS`."""
    size = 0
    todo = [value]
    while todo and size <= _BATCH_ITEMS:
        current = todo.pop()
        if isinstance(current, _CONTAINERS):
            size += len(current)
            todo += current.values() if isinstance(current, dict) else current
    return size
