"""Routes for processes that use a replicated class without being members: `raft_engine.connect`.

Like the keys of the store, these calls are data, so the audit log has only their refusals.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import astuple

from raft_engine.errors import ForwardToLeader, RaftError, Rejected, SessionExpired
from raft_engine.management.control import Application
from raft_engine.management.convert import metrics_of
from raft_engine.management.endpoint import Call, Routes
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError, as_problem, problem_body
from raft_engine.management.protocol.request_response import Reply, json_reply
from raft_engine.management.protocol.schema import Mutation, Problem
from raft_engine.types import reply as outcome
from raft_engine.types.outcomes import RefusalCode

BODY_BYTES_MAX: Final = outcome.CALL_BYTES_MAX * 4 // 3 + 4096
"""The size limit of a body, which holds a call in base64 and the other fields."""
WATCH_MS_MAX: Final = 30_000
_Version = Annotated[int, Meta(ge=1, le=4)]
"""Clients of 0.9.0 send the version of a call's encoding, which the data itself shows."""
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
    """`data` is either an encoded command or a request to open a session. A command may carry a session and a
    sequence number. `version` is ignored.
    """

    data: bytes
    version: _Version = 3


class QueryRequest(Mutation, frozen=True, kw_only=True):
    """`data` is the encoded query. To wait for a change, pass the previous result as `unless`. The node then
    waits up to `watch_ms` for a different result. If the previous result exceeds 4 KiB, you can pass its
    SHA-256 instead. `version` is ignored.
    """

    data: bytes
    unless: bytes | None = None
    watch_ms: Annotated[int, Meta(ge=0, le=WATCH_MS_MAX)] = 0
    version: _Version = 3


class CallReply(outcome.Reply, frozen=True, omit_defaults=True):
    """`value` is the encoded result. If the method raised an exception, `error` is the name of its
    type, `origin` is `module:name` of that type, and `text` is its message.
    """


class CommandBatch(Mutation, frozen=True, kw_only=True):
    """`calls`: commands that do not depend on each other. They may be applied in any order, and each fails alone."""

    calls: Annotated[list[CommandRequest], Meta(min_length=1, max_length=outcome.BATCH_CALLS_MAX)]


class QueryBatch(Mutation, frozen=True, kw_only=True):
    """`calls`: queries. The reply is sent when all of them have been answered."""

    calls: Annotated[list[QueryRequest], Meta(min_length=1, max_length=outcome.BATCH_CALLS_MAX)]


class BatchItem(Struct, frozen=True, omit_defaults=True):
    """The reply that one call would have received alone: its HTTP `status`, and either `result` or `problem`."""

    status: int
    result: CallReply | None = None
    problem: Problem | None = None


class BatchReply(Struct, frozen=True):
    """`replies` has one reply per call, in request order."""

    replies: list[BatchItem]


routes: Final = Routes()
_route: Final = partial(routes.add, query=("wait",), is_method_call=True)


@_route(
    "POST /v1/queries",
    Role.READ,
    "Run a query of the node's replicated class, or wait until its result changes. Works on any member.",
    request=QueryRequest,
    body_bytes_max=BODY_BYTES_MAX,
    replies={200: CallReply},
    codes=(*_ANY_CALL, "still_running", "timed_out"),
)
@_route(
    "POST /v1/commands",
    Role.WRITE,
    "Carry out a command of the node's replicated class. Works on any member.",
    request=CommandRequest,
    body_bytes_max=BODY_BYTES_MAX,
    replies={200: CallReply},
    codes=(*_ANY_CALL, "session_expired", "outcome_unknown", "timed_out"),
)
async def one_call(call: Call) -> Reply:
    if isinstance(call.body, QueryRequest):
        call.context.loads[call.credential].reads += 1
    return json_reply(await _carry_out(_application(call), call, call.body))


@_route(
    "POST /v1/queries/batch",
    Role.READ,
    f"Send up to {outcome.BATCH_CALLS_MAX} independent queries in one request. Works on any member.",
    request=QueryBatch,
    replies={200: BatchReply},
    codes=("not_supported", "raft_stopped", "shutting_down"),
)
@_route(
    "POST /v1/commands/batch",
    Role.WRITE,
    f"Send up to {outcome.BATCH_CALLS_MAX} independent commands in one request. Works on any member.",
    request=CommandBatch,
    replies={200: BatchReply},
    codes=("not_supported", "raft_stopped", "shutting_down"),
)
async def batch(call: Call) -> Reply:
    """Start all calls in one turn of the event loop, so that they share an append or a confirmation of leadership."""
    application = _application(call)
    bodies = call.body.calls  # `call` is the HTTP request, and these are the application's calls in it
    if isinstance(call.body, QueryBatch):
        call.context.loads[call.credential].reads += len(bodies)

    async def answer_alone(body: CommandRequest | QueryRequest) -> BatchItem:
        try:
            call.context.check_expectation(body.expect)
            return BatchItem(200, await _carry_out(application, call, body))
        except Exception as error:  # noqa: BLE001 (each call fails alone)
            return _failed(call, error)

    can_share_one_read = isinstance(call.body, QueryBatch) and not any(body.watch_ms or body.expect for body in bodies)
    if can_share_one_read:
        # One read for all queries saves a task, a timer and a request to the engine for each of them.
        try:
            results = await application.short_queries([body.data for body in bodies], call.wait_s)
            if results:  # otherwise a query may take long or is invalid, and each is answered alone below
                items = [BatchItem(200, CallReply(*astuple(result))) for result in results]
                return json_reply(BatchReply(items))
        except RaftError as error:
            return json_reply(BatchReply([_failed(call, error)] * len(bodies)))

    # No shared read has answered the calls, so each gets its own task.
    return json_reply(BatchReply(await asyncio.gather(*map(answer_alone, bodies))))


def _without_redirection(error: ForwardToLeader) -> ProblemError:
    """Return the problem for a call that has waited for a leader in vain. Any member takes calls, so 421 would mislead."""
    if error.refusal.code is RefusalCode.NOT_LEADER:
        return ProblemError(RefusalCode.NO_LEADER.value, f"no leader confirmed the call in time: {error.refusal.detail}")
    return as_problem(error)


def _failed(call: Call, error: Exception) -> BatchItem:
    problem = _without_redirection(error) if isinstance(error, ForwardToLeader) else as_problem(error)
    node = call.context.node
    return BatchItem(problem.status, problem=problem_body(problem, metrics_of(node), node.tls))


async def _carry_out(application: Application, call: Call, body: CommandRequest | QueryRequest) -> CallReply:
    load = call.context.loads[call.credential]
    is_poll = isinstance(body, QueryRequest) and body.watch_ms > 0
    if is_poll:
        load.polls += 1
    try:
        if isinstance(body, CommandRequest):
            result = await application.command(body.data, call.wait_s)
            load.writes += 1
            load.written_bytes += len(body.data)
        else:
            result = await application.query(body.data, body.unless, body.watch_ms / 1000, call.wait_s)
    except Rejected as error:
        raise ProblemError("rejected", str(error)) from error
    except ForwardToLeader as error:
        raise _without_redirection(error) from error
    except SessionExpired as error:
        raise ProblemError("session_expired", str(error)) from error
    finally:
        if is_poll:
            load.polls -= 1
    return CallReply(*astuple(result))


def _application(call: Call) -> Application:
    """Return the node's replicated class, after checking the engine and the request's expectation."""
    call.context.raft()  # raises if the engine is stopped or has failed
    call.context.check_expectation(call.body.expect)
    application = call.context.node.application
    if application is None:
        hint = 'connect needs a cluster of its own, whose nodes have state_machine.class = "Shared" in node.toml'
        raise ProblemError("not_supported", "this node's state machine is not a Replicated class", hint=hint)
    return application
