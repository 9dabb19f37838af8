"""The parts of an endpoint: its description, a decoded request, the reply to an action, and a check of addresses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, get_type_hints

import msgspec

from raft_engine.common import replies
from raft_engine.management.context import Context
from raft_engine.management.convert import action_reply, expectation_of, metrics_of
from raft_engine.management.events import EventLog
from raft_engine.management.prefix_rights import Reach
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import malformed
from raft_engine.management.protocol.request_response import DEFAULT_WAIT_S, JSON_BODY_BYTES_MAX, Fields, Reply, json_reply
from raft_engine.types.outcomes import Expectation, TriggerOutcome

ACTED: Final[dict[int, type[msgspec.Struct] | str]] = {200: replies.ActionReply, 202: replies.ActionReply}
"""The replies of an action, by status."""
LEADER_ONLY: Final = ("not_leader", "no_leader", "precondition_failed", "raft_stopped", "shutting_down")
"""The codes of the problems of an action that only the leader takes."""
ANY_NODE: Final = ("precondition_failed", "recovering", "blank", "raft_stopped", "shutting_down", "timed_out")
"""The codes of the problems of an action that any node takes."""


class Call(msgspec.Struct, frozen=True):
    """One decoded request. Its endpoint declares the type of the body.

    Attributes:
        path: The parameters in the path.
        fields: The HTTP headers.
        wait_s: How long to wait for the effect.
        credential: The name under which the client's load is counted.
    """

    context: Context
    events: EventLog
    body: Any
    query: dict[str, bytes]
    path: dict[str, Any]
    fields: Fields
    wait_s: float
    credential: str = ""

    @property
    def expect(self) -> Expectation:
        """What the body of a mutation expects of the cluster."""
        body: schema.Mutation = self.body
        return expectation_of(body.expect)


Handler = Callable[..., Awaitable[Reply]]
"""A function that takes a `Call`, and optionally its decoded `body`."""


class Description(msgspec.Struct, frozen=True, kw_only=True):
    """The description of one endpoint.

    Attributes:
        request: The type of the JSON body or a media type, or None if there is no body.
        headers: The request headers, besides those that any request may have.
        replies: For each status, the type of the JSON body or a media type.
        codes: The possible problems, besides those that any request may have.
        is_method_call: Whether this is a call of the application's class. Such calls are data: they are
            not in the audit log, and they use sessions instead of Idempotency-Key.
        takes_idempotency_key: False for a change that refuses that header.
    """

    method: str
    path: str
    role: Role
    summary: str
    request: type[msgspec.Struct] | str | None = None
    query: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    replies: dict[int, type[msgspec.Struct] | str]
    codes: tuple[str, ...] = ()
    is_method_call: bool = False
    takes_idempotency_key: bool = True

    @property
    def mutates(self) -> bool:
        return self.method != "GET"

    @property
    def parameters(self) -> tuple[str, ...]:
        """The allowed query parameters."""
        return self.query

    @property
    def admits_limited(self) -> bool:
        """Whether `role` may be limited to prefixes. That holds for all routes of `KeyValueRoutes`."""
        return True


class Endpoint(Description, frozen=True, kw_only=True):
    """An endpoint that the router serves. `KeyValueRoutes.answer` routes the requests for keys itself.

    Attributes:
        default_wait_s: The wait if the caller specifies none.
        has_tag: Whether replies have an ETag. The handler then checks If-Match and If-None-Match
            itself.
        is_logged: Returns whether a change with this body goes into the audit log.
        reach: If this is None, a credential that is limited to prefixes counts as a monitor here.
    """

    handle: Callable[[Call], Awaitable[Reply]]
    body_bytes_max: int = JSON_BODY_BYTES_MAX
    default_wait_s: float = DEFAULT_WAIT_S
    has_tag: bool = False
    is_logged: Callable[[Any], bool] = lambda _body: True
    reach: Reach | None = None

    @property
    def admits_limited(self) -> bool:
        return self.reach is not None

    @property
    def parameters(self) -> tuple[str, ...]:
        """The allowed query parameters: `query`, and `expect` for mutations."""
        return (*self.query, "expect") if self.mutates else self.query


class FastPathCall(msgspec.Struct, frozen=True):
    """A complete request for an endpoint with `is_method_call`, whose client the fast path has admitted."""

    endpoint: Endpoint
    fields: Fields
    wait_s: float
    body: bytes
    credential: str


class Routes:
    """Collects the endpoints of one topic, in the order in which their handlers are defined."""

    def __init__(self) -> None:
        self.endpoints: list[Endpoint] = []

    def add(self, route: str, role: Role, summary: str, **settings: Any) -> Callable[[Handler], Handler]:
        """Return a decorator for the handler of `route`, such as `GET /livez`. `settings` are fields of `Endpoint`.

        By default, a mutation takes the query parameter `forward`. Its request has the type of the
        handler's parameter `body`, or is a plain `Mutation` if there is no such parameter.
        """
        method, path = route.split()

        def register(handler: Handler) -> Handler:
            body_type = get_type_hints(handler).get("body")
            handle = handler if body_type is None else lambda call: handler(call, call.body)
            if method != "GET":
                settings.setdefault("request", body_type or schema.Mutation)
                settings.setdefault("query", ("forward",))
            self.endpoints.append(Endpoint(method=method, path=path, role=role, summary=summary, handle=handle, **settings))
            return handler

        return register

    def action(self, route: str, role: Role, summary: str, **settings: Any) -> Callable[[Handler], Handler]:
        """Return a decorator for a handler that waits for its effect, and replies with `acted`."""
        return self.add(route, role, summary, query=("wait", "forward"), replies=ACTED, **settings)


def acted(call: Call, action: str, requested: dict[str, object], outcome: TriggerOutcome) -> Reply:
    """Return 200 if the effect was observed, or 202 if the action was accepted but the wait ended
    before.
    """
    node = call.context.node
    return json_reply(action_reply(node, action, requested, outcome, metrics_of(node)), 200 if outcome.observed else 202)


def check_address(where: str, raft: str, management: str) -> None:
    """Check the form of a node's addresses.

    Raises:
        ProblemError: An address is malformed.
    """
    host, _, port = raft.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise malformed(f"{where}.raft is not host:port")
    is_one_ascii_word = management.isascii() and management.isprintable() and " " not in management
    has_scheme = management.startswith(("http://", "https://"))
    has_host = bool(management.partition("://")[2].strip("/"))
    if not (is_one_ascii_word and has_scheme and has_host):
        raise malformed(f"{where}.management is not an http(s) URL")
