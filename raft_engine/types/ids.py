"""One type for each kind of identifier.

Source: dissertation 3.1; openraft `docs/data/`.
"""

from __future__ import annotations

from typing import Final, NamedTuple, NewType

NodeId = NewType("NodeId", int)
"""The id of a node: a positive number, chosen by the operator and unique in the cluster."""

Incarnation = NewType("Incarnation", str)
"""32 hex digits (128 random bits), generated once when a data directory is created."""

Term = NewType("Term", int)
"""The number of an election period, which has at most one leader."""
LogIndex = NewType("LogIndex", int)
"""A position in the log, from 1. The index 0 means "before the log"."""

Ticket = NewType("Ticket", int)
"""The number of a waiting caller. The core answers tickets, and the runtime maps them to callers."""

IoId = NewType("IoId", int)
"""The number of a write to the log. Completions arrive in the order of these numbers."""

Millis = float
"""Milliseconds on the node's monotonic clock."""

NOBODY = NodeId(0)
UNKNOWN_INCARNATION = Incarnation("0" * 32)


class Boot(NamedTuple):
    """One start of a node on a data directory: a sequence number, and a random name.

    A directory that was restored from an older copy repeats the numbers, but with other names.
    """

    number: int
    name: str


NEVER_STARTED: Final = Boot(0, "")
"""The boot from which every other boot descends."""

Lineage = tuple[Boot, ...]
"""The latest boots of a node, newest first. It is empty for a transport without a data directory."""


def why_not_descended(lineage: Lineage, known: Boot, node_id: NodeId) -> str:
    """Return why the newest boot of `lineage` does not descend from the `known` boot of the same
    node, or "" if it does.
    """
    if lineage[0].number < known.number:
        return f"it was started {lineage[0].number} times, but its peers know start {known.number} of node {node_id}"
    if dict(lineage).get(known.number, known.name) != known.name:
        # A boot that is too old to be in `lineage` cannot be compared, and passes.
        return f"its start {known.number} is not the one that is known: it runs on an older copy of its data directory"
    return ""


class PeerId(NamedTuple):
    """One incarnation of a node. A wiped node returns as another peer with the same id.

    Attributes:
        node_id: The id of the node.
        incarnation: A random id of 32 hexadecimal digits, generated with the node's data directory.
    """

    node_id: NodeId
    incarnation: Incarnation

    def __str__(self) -> str:
        return f"n{self.node_id}.{self.incarnation[:6]}"
