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
    # `EXPECTED` is not a node id. It is the key of the version that was given to `prepare_deploy`, if any.
    program_by_node = {node: program for node, program in programs.items() if node != EXPECTED}
    prepared_program = programs.get(EXPECTED)

    member_programs = [*program_by_node.values()]
    missing_by_node = {
        node: _used_attributes_lacked_by(state, program, member_programs) for node, program in program_by_node.items()
    }
    missing_in_prepared: set[str] = set()
    if prepared_program is not None:
        missing_in_prepared = _used_attributes_lacked_by(state, prepared_program, member_programs)
    attributes = sorted(missing_in_prepared.union(*missing_by_node.values()))
    if not attributes:
        return None
    is_prepared = bool(missing_in_prepared)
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


def _used_attributes_lacked_by(state: State, program: Program, member_programs: list[Program]) -> set[str]:
    """Return the attributes that the members' commands use, and that `program` lacks."""
    missing: set[str] = set()
    for owner in member_programs:
        missing.update(name for name in owner.set_aside_for(program) if _is_used_by_commands(state, owner, name))
    return missing


def _is_used_by_commands(state: State, owner: Program, name: str) -> bool:
    """Return whether commands use the attribute `name` of the program `owner`.

    Only such an attribute is worth reporting. Others, such as a cache, may differ between the members permanently.
    """
    if name in owner.unstorable:  # no snapshot can hold it, so it is not replicated
        return False
    if name in owner.attributes or name in owner.changed_attributes:
        return True
    # The program does not show every use. This node also tracks the attributes that its own commands
    # use, and keeps in `foreign` the replicated attributes that only other versions have.
    return name in state.tracker.used or name in state.foreign
