"""A replicated class that breaks the rules: each node draws its own number."""

from __future__ import annotations

import itertools
import os

from raft_engine.recipes import Replicated, command

_TICKETS = itertools.count(os.getpid() << 16)
"""A source of difference that the check at the start of a node does not know."""


class Lottery(Replicated):
    ticket: float = 0.0

    @command
    def draw(self) -> None:
        self.ticket = float(next(_TICKETS))


def edited() -> Lottery:
    """Return the same class as if its source text had been edited."""
    lottery = Lottery()
    lottery.raft_state.code = "edited"
    return lottery
