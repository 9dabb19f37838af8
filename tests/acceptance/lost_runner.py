"""raftctl on a machine that is lost, with its journal, once a step has had its effect.

    python lost_runner.py STEP COMMAND...

Its lock counts as expired at once, so that no test waits for that.
"""

from __future__ import annotations

import os
import sys

from raftctl.cli.program import run
from raftctl.runbook import lock
from raftctl.runbook.journal import Journal

LOST = 137


def main(step: str, *words: str) -> int:
    write = Journal.write

    def write_or_die(journal: Journal, event: str, /, **facts: object) -> None:
        if event == "step_done" and facts["step"] == step:
            journal.path.unlink()
            os._exit(LOST)
        write(journal, event, **facts)

    Journal.write = write_or_die
    lock.TTL_S = -3600.0
    return run(list(words))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
