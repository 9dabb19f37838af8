"""Reads the id of a node as a person types it."""

from __future__ import annotations

import re

from raft_engine.common.quantities import whole_number
from raftctl.advice import see
from raftctl.errors import usage


def is_host(typed: str) -> bool:
    """Return whether a node is named by an address or a name, and not by something like a number."""
    return re.search(r"[^\W\d_]|:|(\d+\.){3}\d", typed) is not None


def node_number(typed: str) -> int:
    """Return the id of a node.

    Raises:
        CtlError: `usage` if the text is not a positive whole number.
    """
    try:
        number = whole_number(typed)
    except ValueError as error:
        text = str(error)
    else:
        if number >= 1:
            return number
        text = f"{typed} is out of range: at least 1"
    raise usage(f"a node is named by its id or its host: {text}", see("member list"))
