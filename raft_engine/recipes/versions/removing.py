"""Refuses a version of a class that lacks an attribute with data, or one which the other members' commands still read.

**Data.** A renamed attribute, or another class on the same directory, would hide acknowledged data on every member.
So a version may lack an attribute with data only if it declares that, in `raft_retired` or through `prepare_deploy`.
The node judges this from its own state, so a single node and a cluster that restarts as a whole are refused too.
The rest of this text is about attributes whose removal is declared.

**Problem.** While any member's class lacks an attribute, the other members *set it aside*: their commands
see its initial value. Suppose that `use_new_prices` began as False and has been set to True, and that node 3
restarts without this attribute. Nodes 1 and 2 then use the old prices.

- If node 3 was rolled back to code that has only the old prices, all nodes agree.
- If node 3 runs newer code that always uses the new prices, the nodes store different data.

**Why the log cannot decide.** The log records only the `Program` of each version. Those two versions of node 3
may have the same program, so the log cannot tell them apart.

**Design.** Before a node serves or announces such a version, it asks the other members what they need (starting.py).
Only a member that still runs with the attribute can object. So a single node, or a cluster that is
restarted as a whole, is never refused for this reason. To allow a rollback, the application announces the earlier version
with `prepare_deploy` first.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sized
from typing import Final, NamedTuple

from raft_engine.errors import Rejected
from raft_engine.recipes.definition.influence.proof import affected_commands
from raft_engine.recipes.definition.influence.subject import Subject
from raft_engine.recipes.definition.program import Program
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.values.kinds import SCALARS
from raft_engine.recipes.versions.set_aside import hidden_from_queries
from raft_engine.types.deploys import Needs

_RETIRE: Final = (
    "the attribute is not proved harmless, so first deploy a version that does not use it, "
    "and remove it in a second deploy (docs/deploys.md#retire-a-flag)"
)
_ROLL_BACK: Final = "to roll back, call prepare_deploy and take snapshots first (docs/deploys.md#roll-back)"

logger = logging.getLogger("raft_engine.recipes")


class _Conflict(NamedTuple):
    """An attribute that a version lacks, although commands need it. `reader` is such a command."""

    attribute: str
    reader: str

    @property
    def use(self) -> str:
        """The words that follow "the attribute X, which" in a message."""
        return f"the command {self.reader} may still read"


def readers(state: State, among: Collection[str] | None = None) -> dict[str, list[str]]:
    """Return the commands that read each attribute (`Needs.readers`), for all attributes or those `among` some names.

    An attribute that still has its first value is left out, because setting it aside changes nothing.
    """
    tracker = state.tracker
    by_attribute = commands_reading(state, tracker.used if among is None else tracker.used.intersection(among))
    return {name: commands for name, commands in by_attribute.items() if tracker.is_hidden_by_setting_aside(name)}


def needed_from_others(state: State, members: Collection[int]) -> dict[str, list[str]]:
    """Return the `readers` that this member reports to a starting node.

    An attribute that is set aside already is left out. The starting node may have caused that itself before a crash, and
    not have applied its announcement again yet.
    """
    return readers(state, state.tracker.used.difference(hidden_from_queries(state, members)))


def filled_attributes(state: State, members: Collection[int]) -> list[str]:
    """Return `Needs.filled`. An attribute that is set aside already is left out, as in `needed_from_others`."""
    tracker = state.tracker
    visible = tracker.used.difference(hidden_from_queries(state, members))
    return sorted(filter(tracker.is_hidden_by_setting_aside, visible))


def commands_reading(state: State, names: Collection[str]) -> dict[str, list[str]]:
    """Return the commands in which each of these attributes is not proved harmless, if there are any."""
    return {name: commands for name in sorted(names) if (commands := _affected_by(state, name))}


def _affected_by(state: State, name: str) -> list[str]:
    commands = sorted(state.interface.changes)  # a mapping whose keys are the names of the commands
    tracker = state.tracker
    try:
        subject = Subject(
            state.machine, state.types, tracker.used, name, tracker.first_value(name), unstorable=tracker.unstorable
        )
        key = name, subject.summary, len(tracker.used)
        if key not in state.affected_commands:
            state.affected_commands[key] = affected_commands(subject, commands)
        return state.affected_commands[key]
    except Exception:  # the inspection of the application's objects may raise anything, which must not stop the node
        logger.warning("the use of %s cannot be analysed", name, exc_info=True)
        uses = used_by_commands(state.machine.__class__, deep=True)
        return commands if name in uses.loaded | uses.assigned else []


def removed_attributes(state: State, members: Collection[int]) -> set[str]:
    """Return the attributes that every recorded program has and this node's class lacks.

    An attribute that this node's class lists in `raft_local` does not count as removed.
    """
    recorded_programs = state.programs.in_force(_announced_among(state, members)).values()
    if not recorded_programs:
        return set()
    own_program = state.program
    lacking_here = [recorded.missing_in(own_program) for recorded in recorded_programs]
    return set.intersection(*lacking_here).difference(state.machine.raft_local)


def _announced_among(state: State, members: Collection[int]) -> Collection[int]:
    """Return the members whose programs describe the data. After a restore under other ids, these are the former members."""
    return state.programs.running(members).keys() or state.programs.of_members.keys()


def why_data_is_lost(state: State, members: Collection[int], filled: Collection[str] = ()) -> str:
    """Return why this node's version would hide data without declaring that, or an empty string.

    Only a node that has caught up can rely on the answer. Before that, it may not know of an earlier removal.

    Args:
        filled: The attributes that a member has reported as changed. This node does not know the initial value of an
            attribute that it lacks, so by itself it takes a stored 0 or False for no data, unless a new attribute may
            have taken its place with another value.
    """
    if not state.programs.of_members:
        return ""
    undeclared = removed_attributes(state, members).difference(state.machine.raft_retired)
    stored = {name: value for name, (_annotation, value) in state.foreign.items() if name in undeclared}
    if stored and not _adds_initial_data(state, members):
        stored = {name: value for name, value in stored.items() if _is_data(value)}
    lost = sorted(undeclared.intersection([*filled, *stored]))
    if not lost:
        return ""
    return (
        f"this version of {state.owner} lacks the attribute {lost[0]}, which has data; "
        "start this node with its previous version, and keep the attribute under its name; "
        f"to drop the data, add raft_retired = {(*state.machine.raft_retired, *lost)!r} to the class; {_ROLL_BACK}"
    )


def _adds_initial_data(state: State, members: Collection[int]) -> bool:
    """Return whether this version has a new attribute that does not begin empty, such as a renamed `stock = 100`."""
    tracker = state.tracker
    recorded = state.programs.running(_announced_among(state, members)).values()
    added = tracker.used.intersection(tracker.first, *map(state.program.missing_in, recorded))
    return any(_is_data(tracker.first_value(name)) for name in added)


def _is_data(value: object) -> bool:
    is_plain = type(value) in SCALARS or isinstance(value, Sized)
    return bool(value) if is_plain else True


def objection(state: State, removed: Collection[str], node: int, needs: Needs) -> str:
    """Return why this node cannot run beside the member `node`, or an empty string."""
    conflict = _first_read(needs.readers, removed, state.program)
    if conflict is None:
        return ""
    return (
        f"this version of {state.owner} lacks the attribute {conflict.attribute}, which {conflict.use} on node {node}, "
        "so the nodes could store different data; "
        f"start this node with the version that node {node} runs; {_RETIRE}; {_ROLL_BACK}"
    )


def _first_read(by_attribute: dict[str, list[str]], removed: Collection[str], program: Program) -> _Conflict | None:
    """Return the first removed attribute that a command reads, or None if there is none.

    Only the commands of `program` count, because a command that it lacks cannot be called anyway.
    """
    for name in sorted(removed):
        for command in by_attribute.get(name, ()):
            if command in program.commands:
                return _Conflict(name, reader=command)
    return None


def check_prepared(state: State, version: Program) -> None:
    """Check the argument of `prepare_deploy`, and warn of a flag that a rollback leaves set.

    Raises:
        Rejected: The version is no rollback, and lacks an attribute that commands read.
    """
    removed = state.program.missing_in(version)
    by_attribute = readers(state, removed)
    conflicts = [conflict for name in sorted(removed) if (conflict := _first_read(by_attribute, [name], version))]
    if conflicts and not state.programs.has_run(version):
        conflict = conflicts[0]
        raise Rejected(
            "the version given to prepare_deploy has never run in this cluster, "
            f"and lacks the attribute {conflict.attribute}, which {conflict.use}; "
            f"{_RETIRE}; to drop the feature too, first set the attribute back to its initial value"
        )
    for conflict in conflicts:
        logger.warning(
            "the attribute %s, which %s, keeps its value during the rollback, and takes effect again with the next deploy (hint: %s)",
            conflict.attribute,
            conflict.use,
            "if it is a flag, call prepare_deploy(app, None), clear the flag, and prepare again (docs/deploys.md#roll-back)",
        )
