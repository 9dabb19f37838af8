"""What a node knows to be wrong with its state machine, and how fit it is to lead."""

from __future__ import annotations

import enum

import msgspec


class Fitness(enum.IntEnum):
    """How well a node could serve as the leader. A lower value is better. The values are sent to peers."""

    FIT = 0
    DRAINED = 1
    """An operator has switched off the node's elections, or its disk was stalled a short while ago."""
    DAMAGED = 2
    """Some of the node's data cannot be read. All data whose checksums match is correct."""
    HALTED = 3
    """The node's state machine cannot apply the next entry."""
    UNTRUSTED = 4
    """The node's data may be wrong although its checksums match."""
    STALLED = 5
    """The node's disk does not answer. This is not damage."""


class Damage(msgspec.Struct, frozen=True):
    """Damage to the state machine of a node. The node's log and vote are intact.

    Attributes:
        fitness: `DAMAGED`, `HALTED` or `UNTRUSTED`.
        why: The finding, for operators.
    """

    fitness: Fitness
    why: str
