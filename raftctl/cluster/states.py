"""The roles and states of nodes, with the words that nodes send and JSON shows.

Replies keep them as strings, because a newer node may report a state that is not listed here.
"""

from __future__ import annotations

import enum


class Role(enum.StrEnum):
    """The role that the membership gives to a node."""

    VOTER = "voter"
    LEARNER = "learner"
    NONE = "-"


class State(enum.StrEnum):
    """The state of a node's engine."""

    LEADER = "leader"
    FOLLOWER = "follower"
    LEARNER = "learner"
    SHUTDOWN = "shutdown"


class Flow(enum.StrEnum):
    """How the leader replicates to a node."""

    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"
    UNREACHABLE = "unreachable"
    FENCED = "reverted"
