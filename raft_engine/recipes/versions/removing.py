"""Refuses a version of a class that lacks an attribute with data, unless that loss is declared.

A renamed attribute, or another class on the same directory, would hide acknowledged data on every member. So a version
may lack an attribute that all members have only in two cases:

- **It is the prepared rollback.** The attribute is set aside, and keeps its value for the next deploy.
- **It names the attribute in `raft_retired`.** The attribute is not set aside, because a flag would then read as off.
  The members that still have it keep running it, and digests leave it out.

A node that has retired an attribute keeps the value until it applies a command with which another version would change
it. From then on, its snapshots hold the marker `DROPPED`, which no version with that attribute restores. So a retired
flag can be rolled back, and an outdated value never returns.
"""

from __future__ import annotations

from collections.abc import Collection, Sized
from typing import Final

from raft_engine.errors import Rejected
from raft_engine.recipes.definition.program import Program
from raft_engine.recipes.stored.state import DROPPED, State
from raft_engine.recipes.values.kinds import SCALARS
from raft_engine.recipes.versions.edits import edited_commands
from raft_engine.recipes.versions.set_aside import hidden_from_queries

UPGRADE_FIRST: Final = "upgrade raft_engine on all members with the class unchanged, and deploy this version afterwards"


def filled_attributes(state: State, members: Collection[int]) -> list[str]:
    """Return `Needs.filled`.

    An attribute that is set aside already is left out. The starting node may have caused that itself before a crash, and
    not have applied its announcement again yet.
    """
    tracker = state.tracker
    visible = tracker.used.difference(hidden_from_queries(state, members))
    return sorted(filter(tracker.is_hidden_by_setting_aside, visible))


def removed_attributes(state: State, members: Collection[int]) -> set[str]:
    """Return the attributes that every recorded program has, and that this node's class neither has nor retires.

    An attribute that this node's class lists in `raft_local` does not count as removed.
    """
    recorded_programs = state.programs.in_force(_announced_among(state, members)).values()
    if not recorded_programs:
        return set()
    lacking_here = [recorded.set_aside_for(state.full_program) for recorded in recorded_programs]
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
    recorded = state.programs.by_id.values()
    if undone := state.tracker.undone.difference(*(program.all_attributes for program in recorded)):
        return (
            f"entries of an earlier release change the attribute {min(undone)} in a helper function, and this version of "
            f"{state.owner} would lose those changes; start this node with its previous version, and take snapshots; "
            "if that version has the attribute without an annotation, annotate it before you upgrade raft_engine"
        )
    removed = removed_attributes(state, members)
    stored = {name: value for name, (_annotation, value) in state.foreign.items() if name in removed}
    if stored and not _adds_initial_data(state, members):
        stored = {name: value for name, value in stored.items() if _is_data(value)}
    lost = sorted(removed.intersection([*filled, *stored]))
    if not lost:
        return ""
    return (
        f"this version of {state.owner} lacks the attribute {lost[0]}, which has data; "
        f"start this node with its previous version, and {_keep_or_retire(state.full_program, lost)}; "
        "to roll back, call prepare_deploy first (docs/deploys.md#roll-back)"
    )


def _keep_or_retire(version: Program, lost: list[str]) -> str:
    return (
        f"keep the attribute under its name; to drop the data, add raft_retired = {(*version.retired, *lost)!r} to the class"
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


def change_that_needs_fingerprints(version: Program, running: Collection[Program]) -> str:
    """Name an edit or a retirement that a member of 0.9.0 would not notice, or return an empty string."""
    for program in running:
        if edited := edited_commands(program, version):
            return f"edits the command {edited[0]}"
        if retired := program.all_attributes.intersection(version.retired):
            return f"retires the attribute {min(retired)}"
    return ""


def check_prepared(state: State, members: Collection[int], version: Program, local: Collection[str]) -> None:
    """Check the argument of `prepare_deploy`, whose class has the attributes `local` in `raft_local`.

    Raises:
        Rejected: The version would hide data, needs data that is gone, or cannot run beside a member of 0.9.0.
    """
    subject = "the version given to prepare_deploy"
    running = state.programs.running(members)
    older = [node for node, program in running.items() if program.fingerprints is None]
    if older and (change := change_that_needs_fingerprints(version, running.values())):
        raise Rejected(f"{subject} {change}, which node {older[0]} of an earlier release would not notice; {UPGRADE_FIRST}")

    dropped = {name for name, (annotation, _value) in state.foreign.items() if annotation == DROPPED}
    if revived := dropped.intersection(version.declared or version.attributes):
        raise Rejected(f"{subject} has the attribute {min(revived)}, whose data was retired; give the attribute a new name")

    removed = set.intersection(*(program.set_aside_for(version) for program in (state.program, *running.values())))
    lost = sorted(filter(state.tracker.is_hidden_by_setting_aside, removed.difference(local)))
    if lost and not _is_rollback(state, version, lost):
        raise Rejected(
            f"{subject} has never run in this cluster, and lacks the attribute {lost[0]}, which has data; "
            + _keep_or_retire(version, lost)
        )


def _is_rollback(state: State, version: Program, lost: list[str]) -> bool:
    """Return whether a version has run before, or only leaves out the attributes `lost` with the commands that change them."""
    own = state.program
    has_source = version.fingerprints is not None and all(version.fingerprints.values())  # so that their readers pause
    adds_nothing = version.commands.keys() <= own.commands.keys() and not version.missing_in(own)
    keeps_a_writer = any((command, name) in state.programs.changes for command in version.commands for name in lost)
    return (has_source and adds_nothing and not keeps_a_writer) or any(
        program.declarations_id == version.declarations_id and not edited_commands(program, version)
        for program in state.programs.by_id.values()
    )
