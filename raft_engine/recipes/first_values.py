"""Records a member's program, and settles the first values of its attributes.

The *first value* of an attribute is its value in a new object. Two versions of a class may disagree on
it. So the announcement of a program carries the first values, and all nodes adopt those of the first
announcement that names an attribute. The attribute is then *settled*.
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from raft_engine.recipes.state import CALLS, CLUSTER, RECORDED, TRACKED, State
from raft_engine.recipes.state_reading import read_values
from raft_engine.recipes.state_writing import write_values
from raft_engine.recipes.tracking import encoded
from raft_engine.recipes.uses import used_by_commands
from raft_engine.recipes.values.exact import Purpose, Writer

FIRST_VALUES_BYTES_MAX: Final = 8 * 1024 * 1024

logger = logging.getLogger("raft_engine.recipes")


class Announcement(msgspec.Struct, frozen=True):
    """The arguments of the entry with which a member announces its program.

    Attributes:
        members: The members that the announcing node knows. The programs of other nodes are
            dropped.
        first_values: The first values that the cluster has not settled yet, encoded as in a
            snapshot.
    """

    node: int
    members: tuple[int, ...]
    program: bytes
    first_values: bytes


class Deployment(Announcement, frozen=True):
    """The announcement of version 5.

    Attributes:
        code: The hash of the member's source text.
    """

    code: str


def unsettled_values(state: State) -> bytes:
    """Return `Announcement.first_values`: the names of the unsettled attributes, and their encoded values.

    For an attribute that has already changed, only the name is included.
    """
    assigned = used_by_commands(state.machine.__class__).own & state.tracker.first.keys()
    unsettled = sorted({*state.types, *assigned} - {*state.programs.attributes})
    writer = Writer(state.names, Purpose.SNAPSHOT)
    untouched = [*filter(state.tracker.is_untouched, unsettled)]
    write_values(state, writer, {name: getattr(state.machine, name) for name in untouched}, with_types=True)
    data = b"".join(writer.finish())
    if len(data) > FIRST_VALUES_BYTES_MAX:
        logger.warning(
            "the initial attribute values of %s are too large to be recorded, so no later version may change them",
            state.owner,
        )
        data = b""
    return msgspec.msgpack.encode((unsettled, data))


def record(state: State, announcement: Announcement) -> None:
    """Apply an announcement.

    The first announcement that names an attribute settles the attribute's first value. So a
    later version with another first value does not change what earlier entries did.
    """
    if state.version == RECORDED and isinstance(announcement, Deployment):
        # This announcement moves the cluster from version 4 to 5. Version 4 has only exact calls, so an upgraded
        # member's report that the cluster keeps plain calls does not apply ("Plain calls" in state.py).
        state.versions.pop(CALLS, None)
    unsettled, data = msgspec.msgpack.decode(announcement.first_values, type=tuple[list[str], bytes])
    settled_before = {*state.programs.attributes}
    _record_program(state, announcement, unsettled)
    _adopt_first_values(state, data, settled_before)
    state.after_command()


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
    announced, foreign = read_values(state, [data], state.programs, renames=None)

    # Foreign attributes are those that this node's class lacks. A value that is kept for one already stays.
    new_foreign = {name: kept for name, kept in foreign.items() if name not in settled}
    state.foreign = new_foreign | state.foreign

    adopted = {name: value for name, value in announced.items() if name not in settled and state.tracker.is_untouched(name)}
    differs_from_own = any(encoded(value, state.names) != state.tracker.first[name] for name, value in adopted.items())
    if differs_from_own:
        state.tracker.assign(adopted)  # the equal values too, because they may share objects with the others
