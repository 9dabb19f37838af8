"""verify digest: compare the data of all nodes at one log entry."""

from __future__ import annotations

from typing import Annotated, Final

from raftctl.actions.reports.digest_comparison import compare, comparison_data, view_of
from raftctl.commands.options import option
from raftctl.deadline import timeout_means
from raftctl.session import Session

_TIMEOUT_S: Final = 300.0
"""The default of `--timeout`. A digest is computed while writes continue. It takes 8 s for a million
keys, and minutes for ten million.
"""


@timeout_means(_TIMEOUT_S, is_extended=True)
def digest(
    session: Session,
    at: Annotated[
        int | None,
        option(
            "--at INDEX",
            "Log index of an earlier comparison; default: compare the current data.",
            min=1,
        ),
    ] = None,
) -> None:
    """Check that all nodes hold the same data.

    If clients are writing, raftctl appends an empty log entry, and compares the nodes' data as of that
    entry.

    Exit codes: 0 equal, 10 a node is unreachable or runs a different version of the application, 14
    different or damaged.
    """
    verdict = compare(session, at)
    data = comparison_data(verdict)
    session.output.show("digests", data, view_of(verdict), items=data["nodes"], names=verdict.names)
    session.exit_code = verdict.exit_code
