"""verify digest: compare the data of all nodes at one log entry."""

from __future__ import annotations

from typing import Annotated, Final

import typer

from raftctl.actions.digest_comparison import compare, comparison_data, view_of
from raftctl.deadline import timeout_means
from raftctl.session import Session

_TIMEOUT_S: Final = 300.0
"""A digest is computed while writes go on: 8 s for a million keys, minutes for ten million."""


@timeout_means(_TIMEOUT_S)
def digest(
    session: Session,
    at: Annotated[
        int | None,
        typer.Option("--at", min=1, metavar="INDEX", help="Compare at this earlier barrier entry; default: now."),
    ] = None,
) -> None:
    """Check that all nodes hold the same data.

    Exit code: 0 equal, 14 different or damaged, 10 a node did not answer or runs another version of
    the application. While writes go on, an empty log entry
    marks the point at which the nodes are compared.
    """
    verdict = compare(session, at)
    session.output.show(
        "digests",
        comparison_data(verdict),
        view_of(verdict),
        items=comparison_data(verdict)["nodes"],
        names=verdict.names,
    )
    session.exit_code = verdict.exit_code
