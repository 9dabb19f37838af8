"""Routes for processes that use a replicated class without being members: `raft_engine.connect`.

Like the keys of the store, these are data, so the audit log has only their refusals.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

from raft_engine.errors import Rejected, SessionExpired
from raft_engine.management.access import Role
from raft_engine.management.control import Application
from raft_engine.management.endpoint import Call, Endpoint
from raft_engine.management.problems import ProblemError
from raft_engine.management.request_response import Reply, json_reply
from raft_engine.management.schema import Mutation
from raft_engine.types import reply as outcome

BODY_BYTES_MAX: Final = outcome.CALL_BYTES_MAX * 4 // 3 + 4096
"""A call in base64, and the other fields."""
WATCH_MS_MAX: Final = 30_000
_Version = Annotated[int, Meta(ge=1, le=4)]
"""A member refuses a version that it cannot read as `malformed`, and the client sends an earlier one."""
_ANY_CALL: Final = (
    "rejected",
    "unknown_call",
    "not_yet_supported",
    "not_supported",
    "no_leader",
    "no_quorum",
    "overloaded",
    "raft_stopped",
    "shutting_down",
)


class CommandRequest(Mutation, frozen=True, kw_only=True):
    """`data`: the data of the entry: a command, the same with a session and a number, or the
    request for a session. `version`: that of the command's encoding, if it is not plain.
    """

    data: bytes
    version: _Version = 3


class QueryRequest(Mutation, frozen=True, kw_only=True):
    """`data`: the encoded query. While its encoded result is `unless`, the reply is held back for
    up to `watch_ms`. `version`: as for a command.
    """

    data: bytes
    unless: bytes | None = None
    watch_ms: Annotated[int, Meta(ge=0, le=WATCH_MS_MAX)] = 0
    version: _Version = 3


class CallReply(Struct, frozen=True, omit_defaults=True):
    """`value`: the encoded result. If the method raised an exception, `error` is the name of its
    type, `origin` is `module:name` of that type, and `text` is its message.
    """

    value: bytes = b""
    error: str = ""
    text: str = ""
    origin: str = ""


async def command(call: Call) -> Reply:
    body: CommandRequest = call.body
    try:
        return _reply(await _application(call).command(body.data, call.wait_s))
    except Rejected as error:
        raise ProblemError("rejected", str(error)) from error
    except SessionExpired as error:
        raise ProblemError("session_expired", str(error)) from error


async def query(call: Call) -> Reply:
    body: QueryRequest = call.body
    try:
        return _reply(await _application(call).query(body.data, body.unless, body.watch_ms / 1000, call.wait_s))
    except Rejected as error:
        raise ProblemError("rejected", str(error)) from error


def _application(call: Call) -> Application:
    call.context.raft()
    call.context.check_expectation(call.body.expect)
    application = call.context.node.application
    if application is None:
        hint = "a cluster for connect runs raft-engine serve --config FILE --state-machine Shared"
        raise ProblemError("not_supported", "this node's state machine is not a Replicated class", hint=hint)
    return application


def _reply(result: outcome.Reply) -> Reply:
    return json_reply(CallReply(result.value, result.error, result.text, result.origin))


CALL_ENDPOINTS: Final = (
    Endpoint(
        method="POST",
        path="/v1/commands",
        role=Role.WRITE,
        summary="Carry out a command of the node's replicated class. Works on any member.",
        handle=command,
        request=CommandRequest,
        body_bytes_max=BODY_BYTES_MAX,
        query=("wait",),
        replies={200: CallReply},
        codes=(*_ANY_CALL, "session_expired", "outcome_unknown", "timed_out"),
        is_call=True,
    ),
    Endpoint(
        method="POST",
        path="/v1/queries",
        role=Role.READ,
        summary="Run a query of the node's replicated class, or wait until its result changes. Works on any member.",
        handle=query,
        request=QueryRequest,
        body_bytes_max=BODY_BYTES_MAX,
        query=("wait",),
        replies={200: CallReply},
        codes=(*_ANY_CALL, "timed_out"),
        is_call=True,
    ),
)
