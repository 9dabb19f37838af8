"""The engine's state names in plain words. JSON keeps the engine's own names."""

from __future__ import annotations

from typing import Final

_REPLICATION: Final = {
    "probe": "being compared with the leader's log",
    "replicate": "receiving entries",
    "snapshot": "waiting for a snapshot",
    "unreachable": "not reachable from the leader",
    "reverted": "fenced, as it lost data",
}
STORE_IS_FULL: Final = "too few voters have disk space, so writes that add data are refused; reads and deletions are not"


def replication_state(state: str) -> str:
    """Return the leader's view of a node, as the text that follows `is`."""
    return _REPLICATION.get(state, state)
