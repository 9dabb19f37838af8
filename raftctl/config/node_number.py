"""Reads the id of a node as a person types it."""

from __future__ import annotations

from raft_engine.common.quantities import whole_number
from raftctl.errors import usage


def node_number(typed: str) -> int:
    """Return the id of a node. Raises: CtlError: usage."""
    try:
        number = whole_number(typed)
    except ValueError as error:
        text = str(error)
    else:
        if number >= 1:
            return number
        text = f"{typed} is out of range: at least 1"
    raise usage(f"a node is named by its id: {text}", "see: raftctl nodes; only members of etcd have names")
