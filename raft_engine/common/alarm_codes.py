"""What the code of an alarm means for the health of a cluster. Nodes, raftctl and the status page share these lists."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

ACCEPTED_ALARMS: Final = frozenset(
    {"insecure_plaintext", "insecure_anyone", "tls_not_required", "expired_accepted", "tokens_exposed", "settings_exposed"}
)
"""Alarms about a risk that the operator has accepted, in node.toml or by the modes of files. These
alarms do not degrade health.
"""
STEP_ALARMS: Final = frozenset({"node_reverted", "not_admitted", "not_added", "removed"})
"""Alarms that the steps of a runbook raise on the nodes that the run works on."""
_EXCLUDING_ALARMS: Final = frozenset({"older_copy", "copied_directory", "displaced", "superseded"})


def exclusion(alarm_codes: Iterable[str]) -> str | None:
    """Return the code of the alarm that excludes a node from every quorum, or None.

    A node reports the result in the field `excluded` of its status.
    """
    return next((code for code in alarm_codes if code in _EXCLUDING_ALARMS), None)
