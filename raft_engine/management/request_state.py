"""What the endpoint learns about a request while it handles the request.

The router, the check of access, the audit log and the watch for revoked clients all receive the
request's ASGI scope. They share one `RequestState`, which the scope carries under a single key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.common.certificates import Certificate
from raft_engine.management.admission import Arriving, Presence
from raft_engine.management.authentication import Trust
from raft_engine.management.large_replies import LargeBody
from raft_engine.management.protocol.access import Role, Security
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Fields, Scope

STATE_KEY: Final = "raft_engine.request"
NOT_MATCHED: Final = "none"
"""The route under which unknown paths are counted."""


class Change(msgspec.Struct, frozen=True):
    """A change whose beginning is in the audit log. `begun` is a time on the event loop's clock."""

    id: str
    begun: float


class RequestState(msgspec.Struct):
    """The state of one request.

    Attributes:
        certificate: The client's certificate, if the connection has one.
        trust: The TLS settings under which the connection was accepted; None in a mounted endpoint.
        presence: Whether the client is still connected; None in a mounted endpoint.
        arriving: The request's body, while the request is being handled.
        fields: The headers; None if they could not be read. A route uses `headers`, which is never None.
        proxy: The address of the trusted proxy that the request came through.
        route: The route under which the metrics count the request.
        credential: The name of the admitted client's credential; empty if the node has no tokens.
        role: The highest role for which the request was admitted; None before it was admitted.
        reach: The keys and prefixes for which a limited credential was admitted; None for any other client.
        checked_under: The access rules under which the periodic check last found the request admissible.
        is_known: Whether the client sent a valid credential; None before that was checked.
        is_read: Whether the route changes nothing, whatever its method is.
        can_redirect: Whether `forward=redirect` works for this request, so that a hint may advise it.
        can_forward: The same for `forward=proxy`.
        wants_redirect: Whether a follower redirects the request to the leader.
        forwards: Whether a follower passes the request's write on to the leader.
        change: The line of the audit log that still needs its result.
        large_body: The body of the reply, if the route has put it into a budget instead of the reply.
        stream: The content type of the reply, once the reply has begun as a stream.
        revoked: The refusal to send, if the request is a read that was cancelled because its client lost access.
        refusal_task: The task that sends the refusal, if the request is a change whose client lost access. The
            change itself goes on, but its handler's reply is dropped.
    """

    certificate: Certificate | None = None
    trust: Trust | None = None
    presence: Presence | None = None
    arriving: Arriving | None = None
    fields: Fields | None = None
    proxy: str | None = None
    route: str = NOT_MATCHED
    credential: str = ""
    role: Role | None = None
    reach: Sequence[bytes] | None = None
    checked_under: Security | None = None
    is_known: bool | None = None
    is_read: bool = False
    can_redirect: bool = False
    can_forward: bool = False
    wants_redirect: bool = False
    forwards: bool = False
    change: Change | None = None
    large_body: LargeBody | None = None
    stream: bytes | None = None
    revoked: ProblemError | None = None
    refusal_task: asyncio.Task[None] | None = None

    @property
    def headers(self) -> Fields:
        """The headers of a request that has reached a route."""
        assert self.fields is not None, "a request with unreadable headers reaches no route"
        return self.fields


def state_of(scope: Scope) -> RequestState:
    """Return the state of a request that `ManagementApp` has begun to handle."""
    state: RequestState = scope[STATE_KEY]
    return state
