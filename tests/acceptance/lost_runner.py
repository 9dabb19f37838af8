"""raftctl on a machine that is lost, with its journal, once a step has had its effect."""

from __future__ import annotations

import os

from raftctl.runbook import lock
from raftctl.runbook.journal import Journal

LOST = 137


def lose_after(step: str) -> None:
    """Make this process end after `step`. Its lock counts as expired at once, so that no test waits for that."""
    write = Journal.write

    def write_or_die(journal: Journal, event: str, /, **facts: object) -> None:
        if event == "step_done" and facts["step"] == step:
            journal.path.unlink()
            os._exit(LOST)
        write(journal, event, **facts)

    Journal.write = write_or_die
    lock.TTL_S = -3600.0
