"""Refuses a rollback past a retired flag, and warns of a flag that returns after a rollback.

An attribute *returns* if a node starts with a version in which it is not proved harmless, while every member's class lacks it,
and the state still holds a value other than its initial one. Until the last member has restarted, the attribute is set
aside, so the returning code runs with its flag off. There are two histories:

- The members were rolled back to code from before the flag. That code equals the returning code with its flag off, so
  all nodes agree. But the flag comes on again when the deploy ends, which causes a warning.
- The members have retired the flag, so their code always behaves as if it were on. The nodes would store different
  data, so the returning version is refused.

**Evidence.** The recorded programs are in the order in which they first ran, and either of two things in that order
shows a retirement (`_was_kept_unused` and `_has_outlived`). If the retiring versions have the same programs as the
versions before them, nothing shows it.

**If the evidence misleads.** As in removing.py, only a running member can object, and only to the first node that
brings the attribute back. So a node can always start with its previous version, and a cluster that is restarted as a
whole is never refused.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec

from raft_engine.errors import Rejected
from raft_engine.recipes.definition.program import Program, Programs
from raft_engine.recipes.definition.tracking import encoded
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.values.kinds import SCALARS
from raft_engine.recipes.versions.removing import commands_reading, readers
from raft_engine.types.deploys import Needs

_ONE_AT_A_TIME: Final = (
    "roll back one version at a time, first to the version that keeps the attribute without using it "
    "(docs/deploys.md#roll-back)"
)


class Flag(msgspec.Struct, frozen=True):
    """An attribute with a scalar initial value that affects commands. The caller of `prepare_deploy` sends these,
    because a `Program` does not say what commands read. They are not written to the log.

    Attributes:
        first: The encoded initial value.
        readers: The commands that it affects.
    """

    first: list[bytes]
    readers: list[str]


def flags_of(state: State) -> dict[str, Flag]:
    """Return the flags of a new object, by name."""
    tracker = state.tracker
    scalars = [name for name in tracker.first if type(tracker.first_value(name)) in SCALARS]
    return {name: Flag(tracker.first[name], commands) for name, commands in commands_reading(state, scalars).items()}


def added_attributes(state: State, members: Collection[int]) -> set[str]:
    """Return the attributes of this node's class that every member's recorded program lacks."""
    lacking = [state.program.missing_in(program) for program in state.programs.running(members).values()]
    return set.intersection(*lacking) if lacking else set()


def returning_readers(state: State, members: Collection[int]) -> dict[str, str]:
    """Return each returning attribute, with a command that reads it. Call this while no entry is applied.

    A command that some member lacks does not count, because it cannot be called during the deploy.
    """
    running = state.programs.running(members).values()
    return {
        name: command
        for name, commands in sorted(readers(state, added_attributes(state, members)).items())
        for command in commands
        if all(command in program.commands for program in running)
    }


def objection(state: State, returning: dict[str, str], node: int, needs: Needs) -> str:
    """Return why this node cannot run beside the member `node`, or an empty string."""
    program = state.programs.running([node]).get(node)
    if program is None or program.interface_id != needs.interface_id:
        return ""  # the member has changed its version, and this node has yet to learn of that
    for name, command in returning.items():
        if _has_retired(state, program, name):
            return (
                f"the command {command} of this version of {state.owner} may read the attribute {name}, "
                f"which node {node} has retired, so the nodes could store different data; "
                f"start this node with the version that node {node} runs; {_ONE_AT_A_TIME}; "
                "if there is no such version, stop the clients and restart all nodes together; "
                "if this is no rollback, give the attribute a new name"
            )
    return ""


def revived(state: State, returning: Collection[str], members: Collection[int]) -> list[str]:
    """Return those of the returning attributes that were rolled back, and not retired."""
    running = state.programs.running(members).values()
    return [name for name in returning if not any(_has_retired(state, program, name) for program in running)]


def check_rollback(state: State, members: Collection[int], version: Program, flags: dict[str, Flag]) -> None:
    """Check the argument of `prepare_deploy`. This refuses only what the first node's start would refuse without it.

    Raises:
        Rejected: The version reads a flag that the members have retired in two deploys, or is older than that flag.
    """
    _check_older_than_retired_flags(state, version)
    running = state.programs.running(members).values()
    if len(running) < 2:  # a single node has no other node to differ from
        return
    for name, flag in sorted(flags.items()):
        skips_a_version = name in version.changed_attributes and _was_kept_unused(state.programs, name)
        is_dropped = name in state.foreign and not any(name in program.all_attributes for program in running)
        if not (skips_a_version and is_dropped):
            continue
        _annotation, value = state.foreign[name]
        is_set = type(value) not in SCALARS or encoded(value, state.names) != flag.first
        callable_readers = [command for command in flag.readers if all(command in program.commands for program in running)]
        if is_set and callable_readers:
            raise Rejected(
                f"the command {callable_readers[0]} of the version given to prepare_deploy may read the attribute {name}, "
                f"which the members have retired, so the nodes could store different data; {_ONE_AT_A_TIME}"
            )


def _check_older_than_retired_flags(state: State, version: Program) -> None:
    """Refuse a version that lacks both a retired flag and the data behind it.

    The preparation would set that data aside. The members' commands would go on using it, because no flag stops them.
    """
    programs = state.programs
    needed = readers(state, state.program.missing_in(version))
    for flagged in programs.by_id.values():
        if not programs.came_after(flagged, version):
            continue
        added = flagged.missing_in(version)
        data = [name for name in sorted(added) if not version.commands.keys().isdisjoint(needed.get(name, ()))]
        flags = [name for name in sorted(added & flagged.changed_attributes) if _is_on_for_good(state, name)]
        if data and flags:
            raise Rejected(
                f"the version given to prepare_deploy lacks the attribute {data[0]}, which commands may still read, "
                f"and is older than the retired flag {flags[0]}, so no flag can turn those reads off; "
                "roll back one version at a time, until a command can clear the flag (docs/deploys.md#roll-back)"
            )


def _is_on_for_good(state: State, name: str) -> bool:
    """Return whether an attribute is true, and neither the newest program nor this node's can change it any longer."""
    value = state.foreign[name][1] if name in state.foreign else getattr(state.machine, name, None)
    return value is True and name not in state.program.changed_attributes and _was_kept_unused(state.programs, name)


def _has_retired(state: State, running: Program, name: str) -> bool:
    """Return whether the program of a member has retired one of this node's attributes."""
    if name in running.all_attributes:  # the member has announced another version since the attribute was found
        return False
    return _was_kept_unused(state.programs, name) or _has_outlived(state.programs, running, state.program, name)


def _was_kept_unused(programs: Programs, name: str) -> bool:
    """Return whether the newest program with an attribute has stopped changing it, as the first deploy of a retirement does."""
    is_changed = [
        name in program.changed_attributes for program in programs.by_id.values() if name in program.all_attributes
    ]
    return any(is_changed) and not is_changed[-1]


def _has_outlived(programs: Programs, running: Program, returning: Program, name: str) -> bool:
    """Return whether `running` came after `returning`, and has kept the commands that changed an attribute there.

    A fix on top of a rollback comes later too, but lacks the command that sets the flag.
    """
    setters = {command for command, changed in returning.changes.items() if name in changed}
    return programs.came_after(running, returning) and setters <= running.commands.keys()
