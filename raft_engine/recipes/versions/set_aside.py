"""Reports the attributes that admission.py sets aside and the commands that it pauses, from `prepare_deploy` on.

The report follows the programs in the log, so it includes members that are down. It is not an alarm,
because an alarm fails `raftctl health`, which would stall rolling deploys.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection

from raft_engine.common.texts.wording import listed, node_list
from raft_engine.recipes.calling.codec import ExactCall
from raft_engine.recipes.definition.program import EXPECTED, Program, Programs
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.versions.edits import runs_alike, with_set_aside
from raft_engine.types.deploys import SetAside


def hidden_from_queries(state: State, members: Collection[int]) -> Collection[str]:
    """Return this node's attributes that the next command would see with their initial values."""
    if not state.has_other_programs:  # the usual case
        return ()
    # A single node announces its version before its first command, so its recorded program does not count.
    in_force = state.programs.in_force(members if len(members) > 1 else ())
    return {name for program in in_force.values() for name in state.program.hidden_for(program, state.program.changes)}


def set_aside(state: State, members: Collection[int]) -> SetAside | None:
    """Return the attributes whose changes are discarded and the commands that pause, or None. Any thread may call this."""
    recorded = state.programs
    programs = recorded.in_force(members)
    owners = recorded.running(members).values()
    missing = {node: _lacked_by(program, owners) for node, program in programs.items()}
    pausing = _paused_by(programs, recorded)
    causes = [node for node in programs if missing[node] or pausing[node]]
    if not causes:
        return None
    attributes, paused = (sorted(set().union(*by_node.values())) for by_node in (missing, pausing))
    lacking = [node for node, names in missing.items() if names and node != EXPECTED]
    effects = [
        *([_discarded(attributes, lacking, is_prepared=bool(missing.get(EXPECTED)))] if attributes else []),
        *([f"calls of {listed(paused)} are refused until the deploy has ended"] if paused else []),
    ]
    return SetAside(attributes, paused, lacking, EXPECTED in causes, "; ".join(effects), _remedy(causes))


def _discarded(attributes: list[str], lacking: list[int], *, is_prepared: bool) -> str:
    """Describe attributes that some members lack, or the version given to `prepare_deploy`."""
    versions = []
    if lacking:
        versions.append(f"the class on {node_list(lacking)}")
    if is_prepared:
        versions.append("the class given to prepare_deploy")
    subject = f"the attribute {attributes[0]} is" if len(attributes) == 1 else f"the attributes {', '.join(attributes)} are"
    return (
        f"{subject} missing from {' and '.join(versions)}, "
        "so commands see the initial value and their changes to it are discarded"
    )


def _remedy(causes: list[int]) -> str:
    remedies = []
    if causes != [EXPECTED]:
        remedies.append("deploy one version on all members, and remove a member that is gone")
    if EXPECTED in causes:
        remedies.append("take snapshots and deploy the prepared class, or call prepare_deploy(app, None) to cancel")
    return "; ".join(remedies)


def _paused_by(programs: dict[int, Program], recorded: Programs) -> dict[int, set[str]]:
    """Return for each of the `programs` the members' commands that pause, because it lacks them or has other code for them."""
    versions = {program.id: program for program in programs.values()}
    paused = {version: set[str]() for version in versions}
    running = {program.id for node, program in programs.items() if node != EXPECTED}
    for own, other in itertools.permutations(versions.values(), 2):
        for command in own.commands if own.id in running else ():
            call = with_set_aside(ExactCall(command, [], b""), own, versions.values())
            if command not in other.commands or not runs_alike(call, own, other, recorded):
                paused[other.id].add(command)
    return {node: paused[program.id] for node, program in programs.items()}


def _lacked_by(program: Program, owners: Collection[Program]) -> set[str]:
    """Return the state of `owners` that `program` lacks. A program of 0.9.0 also holds caches, which may differ for good."""
    return {
        name for owner in owners for name in owner.set_aside_for(program) if name in (owner.declared or owner.attributes)
    }
