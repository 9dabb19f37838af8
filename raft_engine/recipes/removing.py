"""Refuses a version of a class that lacks an attribute which the other members' commands still read.

**Problem.** Once a member lacks an attribute, commands on the other members see its initial value.
Take a feature flag that was switched on. If the member runs a version from before the feature, all
nodes then agree that the feature is off. But if its version has dropped the flag and kept the feature,
the feature is on there and off on the others, and the nodes store different data.

**Why the log cannot decide.** The log records only the `Program` of each version. The version from before
the feature and the version that dropped the flag may have the same program, so the log cannot tell them
apart. Nor can the rule for applying entries change, because members of 0.5.0 follow it.

**Design.** Before a node serves or announces such a version, it asks the other members what they need.
Only a member that still runs with the attribute can object. So a single node, or a cluster that is
restarted as a whole, is never refused. With `prepare_deploy`, the application declares a rollback.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from typing import Final

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.errors import ConfigError, Fatal, RaftError, Rejected
from raft_engine.recipes.program import Program
from raft_engine.recipes.state import State
from raft_engine.recipes.uses import used_by_commands
from raft_engine.service.handle import ServiceRaft
from raft_engine.types.deploys import ASK_NEEDS, Needs
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.unreadable import UNREADABLE

_RETIRE: Final = "to remove the attribute, first deploy a version that does not use it (docs/classes.md#retire-a-flag)"
_ROLL_BACK: Final = "to roll back, call prepare_deploy and take snapshots first (docs/classes.md#roll-back)"


def readers(state: State, among: Collection[str] | None = None) -> dict[str, list[str]]:
    """Return the commands that read each attribute (`Needs.readers`), for all attributes or those `among` some names.

    An attribute that still has its first value is left out, because setting it aside changes nothing.
    """
    by_attribute: dict[str, list[str]] = {}
    for command in sorted(state.interface.changes):
        for name in used_by_commands(state.machine.__class__, command, deep=True).consulted:
            if among is None or name in among:
                by_attribute.setdefault(name, []).append(command)
    return {name: commands for name, commands in by_attribute.items() if state.tracker.is_hidden_by_setting_aside(name)}


def removed_attributes(state: State, members: Collection[int]) -> set[str]:
    """Return the attributes that every recorded program has and this node's class lacks."""
    programs = state.programs.in_force(members).values()
    missing = [program.missing_in(state.program) for program in programs]
    return set.intersection(*missing).difference(state.machine.raft_local) if missing else set()


def objection(state: State, removed: Collection[str], node: int, needs: Needs) -> str:
    """Return why this node cannot run beside the member `node`, or an empty string."""
    if needs.readers is not None:
        use = _first_read(needs.readers, removed, state.program)
    else:
        use = _first_changed(state, removed, node, needs)
    if not use:
        return ""
    return (
        f"this version of {state.owner} lacks the attribute {use} on node {node}, so the nodes could store different data; "
        f"start this node with the version that node {node} runs; {_RETIRE}; {_ROLL_BACK}"
    )


def _first_read(by_attribute: dict[str, list[str]], removed: Collection[str], version: Program) -> str:
    """Return a phrase that names a removed attribute and a command that reads it, or "" if there is none.

    Only the commands of `version` count, because a command that it lacks cannot be called anyway.
    """
    for name in sorted(removed):
        for command in by_attribute.get(name, ()):
            if command in version.commands:
                return f"{name}, which the command {command} still reads"
    return ""


def _first_changed(state: State, removed: Collection[str], node: int, needs: Needs) -> str:
    """Return a phrase that names a removed attribute which the commands of `node` change, or "" if there is none.

    A member before 0.6.0 does not say what its commands read, so its program in the log is used instead.
    That program counts only if it describes the class that the member runs. An attribute counts only if
    this node holds a value for it (`State.foreign`).
    """
    program = state.programs.in_force([node]).get(node)
    running_interface_id = needs.program.partition("/")[0]
    if program is None or program.interface_id != running_interface_id:
        return ""
    changed = sorted(program.changed_attributes.intersection(removed, state.foreign))
    return f"{changed[0]}, which commands still use" if changed else ""


def check_prepared(state: State, version: Program) -> None:
    """Check the argument of `prepare_deploy`.

    Raises:
        Rejected: The version is no rollback, and lacks an attribute that commands read.
    """
    is_rollback = any(earlier.declarations_id == version.declarations_id for earlier in state.programs.by_id.values())
    if is_rollback:
        return
    removed = state.program.missing_in(version)
    if use := _first_read(readers(state, removed), removed, version):
        raise Rejected(
            f"the version given to prepare_deploy has never run in this cluster, and lacks the attribute {use}; "
            f"{_RETIRE}; to drop the feature too, first set the attribute back to its initial value"
        )


async def check_removal(state: State, raft: ServiceRaft) -> Collection[int]:
    """Stop this node's engine if a member objects to its version. Return the members that gave no answer.

    Raises:
        ConfigError: The engine was stopped.
    """
    members = outline_of(raft).membership.membership.nodes
    removed = removed_attributes(state, members)
    if not removed:
        return ()
    silent = []
    questions = [asyncio.create_task(_ask(raft, node, address)) for node, address in members.items() if node != raft.node_id]
    try:
        for question in asyncio.as_completed(questions):
            node, needs = await question
            if needs is None:
                silent.append(node)
            elif reason := objection(state, removed, node, needs):
                raft.fail(Fatal(reason))  # a failed engine takes no snapshot of what this version has applied
                raise ConfigError(reason)
    finally:
        for task in questions:
            task.cancel()
    return silent


async def _ask(raft: ServiceRaft, node: NodeId, address: NodeAddress) -> tuple[int, Needs | None]:
    try:
        return node, msgspec.json.decode(await raft.ask_member(node, address, ASK_NEEDS), type=Needs)
    except (RaftError, *UNREADABLE):
        return node, None
