"""Asks all nodes for a report, and explains why some nodes sent no report."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from raftctl.cluster.command_record import CommandRecord, records_in
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.session import Session


class Reports[T]:
    """The reports of all nodes that sent one. Creating the object asks the nodes.

    Args:
        what: Names the report in messages.
        ask: Requests the reports of some nodes, and returns the reply or the error of each.

    Attributes:
        found: The reports by node id.
        missing: A sentence for every other node. Unreachable endpoints of former members are left out.
    """

    def __init__(self, observed: Observation, what: str, ask: Callable[[Sequence[int]], Mapping[int, T | CtlError]]) -> None:
        self.found: dict[int, T] = {}
        self.missing: list[str] = []
        silent = [polled for polled in observed.nodes if polled.status is None]
        for polled in silent:
            if polled.node_id:
                self.missing.append(f"no {what} from node {polled.node_id}, which {polled.silence}")
            elif not observed.knows_members:
                self.missing.append(f"no {what} from {polled.management}, which {polled.silence}")
        self._error: CtlError | None = None
        for node, reply in ask([status.node_id for status in observed.statuses]).items():
            if not isinstance(reply, CtlError):
                self.found[node] = reply
            else:
                self._error = reply
                self.missing.append(f"no {what} from node {node}: {reply.message}")

    def require_any(self, session: Session) -> None:
        """Check that some node has sent a report, and warn about the missing ones.

        Raises:
            CtlError: No node sent a report.
        """
        if not self.found:
            raise self._error or CtlError("unreachable", "; ".join(self.missing))
        for sentence in self.missing:
            session.output.warn(sentence)


def read_records(session: Session, nodes: Sequence[int]) -> list[CommandRecord]:
    """Return the records of commands, oldest first. Each node has a copy, so only the failure of all is a warning."""
    replies = session.client.records(nodes).values()
    pages = [one for one in replies if not isinstance(one, CtlError)]
    errors = [one for one in replies if isinstance(one, CtlError)]
    if errors and not pages:
        session.output.warn(f"no node has sent the records of commands: {errors[0].message}")
    return records_in(row for page in pages for row in page.rows)
