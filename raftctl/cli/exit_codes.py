"""What help and the command reference say about each exit code."""

from __future__ import annotations

from typing import Final

from raftctl.errors import ExitCode

EXIT_CODES: Final = {
    ExitCode.DONE: "done, and the effect was observed",
    ExitCode.BUG: "bug in raftctl, or the output cannot be written",
    ExitCode.USAGE: "wrong command line, or a confirmation is missing",
    ExitCode.CONFIG: "wrong configuration",
    ExitCode.UNREACHABLE: "no node answers",
    ExitCode.REFUSED: "refused because a rule failed; nothing was changed",
    ExitCode.CONFLICT: "conflict: the cluster changed meanwhile, or another run holds the lock; nothing was changed",
    ExitCode.NOT_OBSERVED: "the effect was not observed, usually because `--timeout` expired; the change may still happen",
    ExitCode.UNDONE: "a runbook failed and was rolled back",
    ExitCode.ATTENTION: "a runbook failed and needs attention, or `lock` lost its lock",
    ExitCode.DEGRADED: "the cluster is degraded, or the result is incomplete or not verified",
    ExitCode.NO_QUORUM: "no quorum, or no leader",
    ExitCode.AUTH: "not authorised",
    ExitCode.NOT_FOUND: "no such node, key or run",
    ExitCode.MISMATCH: "data is damaged, or differs where it must be equal",
    ExitCode.DECLINED: "you declined the confirmation",
    ExitCode.NOT_EXECUTABLE: "the command of `lock` cannot be executed",
    ExitCode.NO_COMMAND: "the command of `lock` was not found",
    ExitCode.INTERRUPTED: "interrupted; a runbook rolls back first, and any other command says whether its change may have happened",
}
