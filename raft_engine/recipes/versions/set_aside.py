"""Reports the attributes that admission.py sets aside during a deploy or after `prepare_deploy`.

The report follows the programs in the log, so it includes members that are down. It is not an alarm,
because an alarm fails `raftctl health`, which would stall rolling deploys.
"""

from __future__ import annotations

from collections.abc import Collection

from raft_engine.common.texts.wording import node_list
from raft_engine.recipes.definition.program import EXPECTED, Program
from raft_engine.recipes.stored.state import State
from raft_engine.types.deploys import SetAside


def hidden_from_queries(state: State, members: Collection[int]) -> Collection[str]:
    """Return this node's attributes that the next command would see with their initial values."""
    if not state.has_other_programs:  # the usual case
        return ()
    # A single node announces its version before its first command, so its recorded program does not count.
    in_force = state.programs.in_force(members if len(members) > 1 else ())
    return {name for program in in_force.values() for name in state.program.hidden_for(program, state.program.changes)}


def set_aside(state: State, members: Collection[int]) -> SetAside | None:
    """Return the attributes whose changes are discarded at present, or None. Any thread may call this."""
    programs = state.programs.in_force(members)
    owners = [program for node, program in programs.items() if node != EXPECTED]
    missing_by_node = {node: _lacked_by(program, owners) for node, program in programs.items()}
    attributes = sorted(set().union(*missing_by_node.values()))
    if not attributes:
        return None
    is_prepared = bool(missing_by_node.pop(EXPECTED, None))
    lacking = [node for node, names in missing_by_node.items() if names]
    detail, hint = _described(attributes, lacking, is_prepared=is_prepared)
    return SetAside(attributes, lacking, is_prepared, detail, hint)


def _described(attributes: list[str], lacking: list[int], *, is_prepared: bool) -> tuple[str, str]:
    """Return the detail and the hint for attributes that some members lack, or the version given to `prepare_deploy`."""
    versions = []
    remedies = []
    if lacking:
        versions.append(f"the class on {node_list(lacking)}")
        remedies.append("deploy one version on all members, and remove a member that is gone")
    if is_prepared:
        versions.append("the class given to prepare_deploy")
        remedies.append("call prepare_deploy(app, None) to cancel the rollback, or take snapshots and roll back")
    subject = f"the attribute {attributes[0]} is" if len(attributes) == 1 else f"the attributes {', '.join(attributes)} are"
    detail = (
        f"{subject} missing from {' and '.join(versions)}, "
        "so commands see the initial value and their changes to it are discarded"
    )
    return detail, "; ".join(remedies)


def _lacked_by(program: Program, owners: Collection[Program]) -> set[str]:
    """Return the state of `owners` that `program` lacks. A program of 0.9.0 also holds caches, which may differ for good."""
    return {
        name for owner in owners for name in owner.set_aside_for(program) if name in (owner.declared or owner.attributes)
    }
