"""Restores the state of a `Replicated` object from a snapshot, whose format state_writing.py specifies.

attribute_reading.py adapts the attributes to the class, and old_snapshots.py decodes the encodings 1 to 3.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from itertools import chain
from typing import Final

import msgspec

from raft_engine.api.exactly_once import SessionTable
from raft_engine.errors import NewerFormat
from raft_engine.recipes.definition.program import Programs
from raft_engine.recipes.definition.tracking import ABSENT
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.stored import old_snapshots
from raft_engine.recipes.stored.attribute_reading import Decoded, read_values
from raft_engine.recipes.stored.leases import Recorded
from raft_engine.recipes.stored.state import EXACT, MAGIC, RECORDED, SESSIONS_MAX, TRACKED, State
from raft_engine.recipes.stored.state_writing import LEASES, PROGRAMS, SESSIONS, VERSIONS

_LEFT_OUT_HINT: Final = (
    "snapshots before 0.5.0 left it out; if it had changed, set it again (docs/upgrade.md#older-releases)"
)
_INHERITED_HINT: Final = "annotate it without ClassVar, or name it in raft_retired to drop the data"

logger = logging.getLogger("raft_engine.recipes")


def restore(state: State, chunks: Iterable[bytes]) -> None:
    """Replace the state. If the data is invalid, raise an exception and change nothing."""
    values, foreign = _read_any_version(state, chunks)
    leases = msgspec.msgpack.decode(values[LEASES], type=Recorded) if LEASES in values else Recorded()
    sessions = SessionTable(SESSIONS_MAX)
    if SESSIONS in values:
        sessions.replace(values[SESSIONS])
    versions = msgspec.convert(dict(values[VERSIONS]), dict[int, int])
    stored_attributes = {name: value for name, value in values.items() if not name.startswith("-")}
    first_values = {name: state.tracker.first_value(name) for name in state.types if name not in stored_attributes}
    undeclared = state.undeclared
    dropped = dict.fromkeys([*undeclared.made_later(), *undeclared.inherited], ABSENT)

    # All data is decoded, so the state can be replaced now.
    state.programs = values.get(PROGRAMS, Programs())
    state.sessions = sessions
    state.foreign = foreign
    state.leases.replace(leases)
    state.versions.clear()
    state.versions.update(versions)
    undeclared.inherited = stored_attributes.keys() - state.types.keys()
    state.tracker.assign(dropped | stored_attributes | first_values)
    for name in sorted(undeclared.inherited):
        logger.warning("%s.%s has stored data, but is not declared as state; %s", state.owner, name, _INHERITED_HINT)
    if EXACT <= state.version < TRACKED:
        _warn_of_left_out_attributes(state, first_values)
    if state.is_exact:
        state.after_command()


def _warn_of_left_out_attributes(state: State, not_restored: Iterable[str]) -> None:
    """Warn of each attribute that only a helper function assigns. Without an annotation, 0.3.0 and 0.4.0 did not store it."""
    cls: type = type(state.machine)
    only_in_helpers = used_by_commands(cls, deep=True).assigned - used_by_commands(cls).assigned
    for name in sorted(only_in_helpers.intersection(not_restored)):
        logger.warning("%s.%s begins again with its first value: %s", state.owner, name, _LEFT_OUT_HINT)


def _read_any_version(state: State, chunks: Iterable[bytes]) -> Decoded:
    """Decode a snapshot, whose first two bytes tell its encoding."""
    rest = iter(chunks)
    head = b""
    while len(head) < 2 and (chunk := next(rest, None)) is not None:
        head += chunk
    if not head.startswith(MAGIC):
        return old_snapshots.read_version_2(state, b"".join((head, *rest)))
    version = head[1]
    frames = chain((head[2:],), rest)
    if version == EXACT:
        return old_snapshots.read_version_3(state, [*frames])
    if version not in (RECORDED, TRACKED):
        raise NewerFormat(f"the state has version {version}; this program reads up to {TRACKED}", path="snapshot")
    return read_values(state, frames, Programs())
