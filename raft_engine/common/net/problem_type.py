"""How a client tells a node's error from the page of a gateway, which may answer after it has passed a request on.

A status, a media type or a field such as `code` proves nothing, because a gateway may use the same.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

PROBLEM_TYPE_PREFIX: Final = "urn:raft-engine:problem:"
"""The `type` of a node's error is this prefix and the error's code, also in a reply to an unknown client."""


def is_verdict_of_node(problem_type: str, status: int, *, names_node: bool) -> bool:
    """Return whether an error says what became of a change. `names_node` is whether the reply has X-Raft-Node.

    A gateway's page for an outage may imitate a node's. So such a status also needs the header, unless the node has
    refused the connection, and so knew no client to which it could name itself.
    """
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR and not names_node:
        return problem_type == f"{PROBLEM_TYPE_PREFIX}too_many_connections"
    return problem_type.startswith(PROBLEM_TYPE_PREFIX)
