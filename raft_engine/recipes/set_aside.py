"""Reports the attributes that admission.py sets aside during a deploy or after `prepare_deploy`.

An attribute is *set aside* while some member's version of the class lacks it. Commands then see its
initial value, and their changes to it are discarded.

The report follows the programs in the log, so it includes members that are down. It is not an alarm.
A released raftctl fails `health` for any alarm that it does not know, and rolling deploys wait for `health`.
"""

from __future__ import annotations

from collections.abc import Collection

from raft_engine.common.wording import node_list
from raft_engine.recipes.program import EXPECTED, Program
from raft_engine.recipes.state import State
from raft_engine.types.deploys import SetAside


def set_aside(state: State, members: Collection[int]) -> SetAside | None:
    """Return the attributes whose changes are discarded at present, or None. Any thread may call this."""
    programs = state.programs.in_force(members)
    of_members = [program for node, program in programs.items() if node != EXPECTED]
    missing = {node: _state_missing_in(state, program, of_members) for node, program in programs.items()}
    attributes = sorted(set[str]().union(*missing.values()))
    if not attributes:
        return None
    is_prepared = bool(missing.pop(EXPECTED, None))
    lacking = [node for node, names in missing.items() if names]
    detail, hint = _described(attributes, lacking, is_prepared=is_prepared)
    return SetAside(attributes, lacking, is_prepared, detail, hint)


def _described(attributes: list[str], lacking: list[int], *, is_prepared: bool) -> tuple[str, str]:
    """Return the detail and the hint for attributes that some members lack, or the version given to `prepare_deploy`."""
    versions = []
    remedies = []
    if lacking:
        versions.append(f"on {node_list(lacking)}")
        remedies.append("deploy one version on all members, and remove a member that is gone")
    if is_prepared:
        versions.append("given to prepare_deploy")
        remedies.append("call prepare_deploy(app, None) to cancel the rollback, or take snapshots and roll back")
    subject = f"the attribute {attributes[0]} is" if len(attributes) == 1 else f"the attributes {', '.join(attributes)} are"
    detail = (
        f"{subject} missing from the class {' and the class '.join(versions)}, "
        "so commands see the initial value and their changes to it are discarded"
    )
    return detail, "; ".join(remedies)


def _state_missing_in(state: State, program: Program, others: list[Program]) -> set[str]:
    """Return the attributes that commands of the other programs use, and that `program` lacks."""
    return {name for other in others for name in other.missing_in(program) if _is_state(state, other, name)}


def _is_state(state: State, program: Program, name: str) -> bool:
    """Return whether commands use an attribute. A cache or a lock may be missing on some members for good."""
    is_named = name in program.attributes or name in program.changed_attributes
    return name not in program.unstorable and (is_named or name in state.tracker.used or name in state.foreign)
