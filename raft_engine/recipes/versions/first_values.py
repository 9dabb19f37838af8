"""Records a member's program, and settles the first values of its attributes.

Two versions of a class may disagree on the first value of an attribute. So the announcement of a program carries the
first values, and all nodes adopt those of the first announcement that names an attribute. The attribute is then
*settled*.
"""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

import msgspec

from raft_engine.recipes.definition.tracking import encoded
from raft_engine.recipes.stored.attribute_reading import read_values
from raft_engine.recipes.stored.state import CALLS, CLUSTER, RECORDED, TRACKED, State
from raft_engine.recipes.stored.state_writing import write_values
from raft_engine.recipes.values.exact import Purpose, Writer

FIRST_VALUES_BYTES_MAX: Final = 8 * 1024 * 1024

logger = logging.getLogger("raft_engine.recipes")


class _FirstValues(NamedTuple):
    """The attributes that an announcement settles, unless an earlier one has.

    Attributes:
        names: The attributes that were unsettled on the announcing node.
        values: The values of those that had not changed yet, encoded as in a snapshot. Empty if they are too large.
    """

    names: list[str]
    values: bytes


class Announcement(msgspec.Struct, frozen=True):
    """The arguments of the entry with which a member announces its program.

    Attributes:
        members: The members that the announcing node knows. The programs of other nodes are
            dropped.
        first_values: The two fields of `_FirstValues`, as a msgpack array.
    """

    node: int
    members: tuple[int, ...]
    program: bytes
    first_values: bytes


class Deployment(Announcement, frozen=True):
    """An announcement for version 5 of the state (`TRACKED`), which adds the hash of the code.

    Attributes:
        code: The hash of the member's source text.
    """

    code: str


def unsettled_values(state: State) -> bytes:
    """Return the content of `Announcement.first_values` for this node."""
    names = sorted(state.types.keys() - state.programs.attributes)
    values = _unchanged_values(state, names)
    if len(values) > FIRST_VALUES_BYTES_MAX:
        logger.warning(
            "the initial attribute values of %s are too large to be recorded, so no later version may change them",
            state.owner,
        )
        values = b""
    return msgspec.msgpack.encode(_FirstValues(names, values))


def _first_values_in(announcement: Announcement) -> _FirstValues:
    names, values = msgspec.msgpack.decode(announcement.first_values, type=tuple[list[str], bytes])
    return _FirstValues(names, values)


def _unchanged_values(state: State, names: list[str]) -> bytes:
    """Return the values of those of the named attributes that have not changed yet, encoded as in a snapshot."""
    writer = Writer(state.names, Purpose.SNAPSHOT)
    untouched = [*filter(state.tracker.is_untouched, names)]
    write_values(state, writer, {name: getattr(state.machine, name) for name in untouched})
    return b"".join(writer.finish())


def record(state: State, announcement: Announcement) -> None:
    """Apply an announcement.

    The first announcement that names an attribute settles the attribute's first value. So a
    later version with another first value does not change what earlier entries did.
    """
    moves_from_version_4_to_5 = state.version == RECORDED and isinstance(announcement, Deployment)
    if moves_from_version_4_to_5:
        _keep_exact_calls(state)
    first_values = _first_values_in(announcement)
    settled_before = {*state.programs.attributes}
    _record_program(state, announcement, first_values.names)
    _adopt_first_values(state, first_values.values, settled_before)
    state.after_command()


def _keep_exact_calls(state: State) -> None:
    """Keep the encoding of calls unchanged when the state moves from version 4 to version 5.

    The entry `versions[CALLS]` can ask for plain calls ("Plain calls" in state.py). A state of version 4 ignored that
    entry, whereas one of version 5 obeys it. If the entry stayed, a replay would give another state.
    """
    state.versions.pop(CALLS, None)


def _record_program(state: State, announcement: Announcement, unsettled: list[str]) -> None:
    """Record the member's program, settle the attributes that it names, and raise the state to its version."""
    if isinstance(announcement, Deployment):
        version = TRACKED
        code = announcement.code
    else:
        version = RECORDED
        code = ""
    state.programs = state.programs.with_member(
        announcement.node, announcement.program, code, announcement.members, unsettled
    )
    state.versions[CLUSTER] = max(state.version, version)


def _adopt_first_values(state: State, data: bytes, settled: set[str]) -> None:
    """Adopt the announced first values, except for attributes that were settled or changed before."""
    announced, foreign = read_values(state, [data], state.programs)

    # Foreign attributes are those that this node's class lacks.
    new_foreign = {name: stored for name, stored in foreign.items() if name not in settled}
    state.foreign = new_foreign | state.foreign  # a value that the node already stores wins

    adopted = {name: value for name, value in announced.items() if name not in settled and state.tracker.is_untouched(name)}
    # `tracker.first` has the encoded first values of this node's own class.
    differs_from_own = any(encoded(value, state.names) != state.tracker.first[name] for name, value in adopted.items())
    if differs_from_own:
        state.tracker.assign(adopted)  # the equal values too, because they may share objects with the others
