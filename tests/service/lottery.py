"""A replicated class that breaks the rules: each node draws its own number."""

from __future__ import annotations

import random

from raft_engine.recipes import Replicated, command


class Lottery(Replicated):
    ticket: float = 0.0

    @command
    def draw(self) -> None:
        self.ticket = random.random()


def edited() -> Lottery:
    """Return the same class as if its source text had been edited."""
    lottery = Lottery()
    lottery.raft_state.code = "edited"
    return lottery
