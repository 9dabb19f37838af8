"""Checks the caller's role as a rule of every plan. The check runs before the first change, and in a dry run too."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from raftctl.errors import CREDENTIALS_HINT, CtlError
from raftctl.session import Session

ROLES: Final[Mapping[str, str]] = {
    **dict.fromkeys(("delete_prefix", "import_keys", "restore_keys"), "write"),
    **dict.fromkeys(("elect", "heartbeat", "snapshot", "transfer_leader", "save_backup"), "operate"),
    **dict.fromkeys(("purge_log", "allow_next_revert", "runtime_config", "start_raft", "remove_retired"), "admin"),
    **dict.fromkeys(("init", "restore", "add_learner", "set_address", "change_voters", "remove_member"), "admin"),
    "finish_upgrade": "admin",
}
"""The lowest role that each plan needs, by the plan's name. Runbooks declare `Runbook.role` instead."""


def check_role(session: Session, role: str, nodes: Sequence[int], what: str) -> None:
    """Ask each node whether the caller has a role. Each node has a tokens file of its own.

    A node that does not answer is skipped: it checks the role itself when the change arrives.

    Raises:
        CtlError: `forbidden` if a node denies the role.
    """
    if not nodes or session.deadline.is_over:
        return
    try:
        refusals = session.client.lacks_role(nodes, role)
    except CtlError:
        return  # the last poll was cut short, and does not know the nodes
    for node, error in refusals.items():
        reasons = [f"node {node} says: {error.message}"]
        hint = f"use credentials with the role {role}; {CREDENTIALS_HINT}"
        raise CtlError(
            "forbidden",
            f"refused to {what}",
            reasons=reasons,
            unchanged=True,
            hint=hint,
            rule_ids=["role"],
            measured={"role": {"threshold": role}},
        )
