"""The ASGI application. Starlette's router handles management paths; key-value paths go directly to
their handlers.

Every error of a request is handled here, as a problem in the reply or as a line in the log.

A `Call` is any decoded request. A *method call* is a request that runs a command or query of the application's
class, as `connect` sends it. A `FastPathCall` is a method call that the fast path has parsed and admitted.
The *standing* headers are the status headers that every reply has, such as the term and the leader.

Source: ASGI specification 3.0.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.routing import Match, Route, Router

from raft_engine.management.admission import Arriving
from raft_engine.management.audit import REFUSALS
from raft_engine.management.authentication import Caller
from raft_engine.management.context import Context
from raft_engine.management.control import NodeControl
from raft_engine.management.convert import metrics_of
from raft_engine.management.endpoint import Call, Endpoint, FastPathCall
from raft_engine.management.events import EventLog
from raft_engine.management.large_replies import LARGE_BODY, AsgiOutlet, LargeBody
from raft_engine.management.page import PAGE
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.conditions import check_untagged
from raft_engine.management.protocol.problems import ProblemError, as_problem, leader_body, left_unanswered, malformed
from raft_engine.management.protocol.proxies import client_address
from raft_engine.management.protocol.request_response import (
    AFTER_REDIRECT,
    BASE_HEADERS,
    EVENT_STREAM,
    JSON_BODY_BYTES_MAX,
    ClientGoneError,
    HeaderList,
    Message,
    Receive,
    Reply,
    Scope,
    Send,
    admit_addressee,
    admit_origin,
    decode_json,
    idempotency_key,
    parse_duration,
    problem_reply,
    read_body,
    read_expectation,
    read_fields,
    read_query,
    send_reply,
    send_stream,
    wants_redirect,
)
from raft_engine.management.request_state import NOT_MATCHED, STATE_KEY, RequestState, state_of
from raft_engine.management.revocation import OpenRequests
from raft_engine.management.routes.kv import KeyValueRoutes
from raft_engine.management.routes.openapi import DESCRIPTION
from raft_engine.management.routes.table import ENDPOINTS
from raft_engine.types.outcomes import RefusalCode

_WHOLE_SERVER: Final = (b"/", b"*")
"""The path of an OPTIONS request for the whole server, which HAProxy sends by default."""
_LARGE_LENGTH_DIGITS: Final = len(str(JSON_BODY_BYTES_MAX))
"""A Content-Length with at least this number of digits announces a body that is too large to be worth skipping.
Counting the digits needs no parsing, so it cannot fail.
"""


class ManagementApp:
    """The application. The caller that runs it closes it.

    A request enters through `__call__`, or through `answer_call` from the fast path. Its answer leaves through
    `reply` or `stream`.

    A client may lose access while its request is open, for example when its token is removed. `_open_requests`
    looks for that periodically, and ends such a request in one of two ways:

    - For a read or a stream, it puts the refusal into `RequestState.revoked` and cancels the task. `_reply_cancelled`
      gets the cancellation, and sends the refusal or ends the stream.
    - A request that changes something must not be interrupted. So a second task, `RequestState.refusal_task`,
      answers the client. The handler goes on, and its reply goes only to the audit log.

    So that no data leaks between two checks, a read also asks `why_revoked` before it replies, and a stream before
    each piece.
    """

    def __init__(self, node: NodeControl) -> None:
        self.context: Final = Context(node)
        self.events: Final = EventLog(self.context)
        self._key_values = KeyValueRoutes(self.context)
        self._open_requests = OpenRequests(self.context, self._reply_problem)
        apps = [_EndpointApp(self, endpoint) for endpoint in (PAGE, *ENDPOINTS, DESCRIPTION)]
        method_call_apps = [app for app in apps if app.endpoint.is_method_call]
        other_apps = [app for app in apps if not app.endpoint.is_method_call]
        self._decoders = {app.endpoint.path: app.decoder for app in method_call_apps}
        # The router tries the routes in order, so those of method calls come first.
        self._routes = [_route_to(app) for app in (*method_call_apps, *other_apps)]
        self._router = Router(self._routes, redirect_slashes=False)

    def standing(self) -> HeaderList:
        """Return the status headers of a reply to an unauthenticated client.

        If the node has tokens, they do not reveal the term or the leader.
        """
        return BASE_HEADERS if self.context.node.security.tokens else self.context.status_headers()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        assert scope["type"] == "http", scope["type"]
        state: RequestState = scope.setdefault(STATE_KEY, RequestState())  # our own server has added the connection's TLS
        arriving = Arriving(receive, self.context.bodies)  # stands in for `receive` from here on
        state.arriving = arriving
        self._open_requests.add(scope, send)
        try:
            fields = read_fields(scope["headers"])
            state.fields = fields
            if fields.x_forwarded_for is not None:
                self._use_forwarded_address(scope, fields.x_forwarded_for)
            admit_origin(self.context.node.security, self.context.node.tls, fields, is_1_0=scope["http_version"] == "1.0")
            admit_addressee(self.context.node.cluster_id, self.context.node.node_id, fields)
            if self._key_values.takes(scope["raw_path"]):
                reply = await self._key_values.answer(scope, arriving, fields)
                await self.reply(scope, send, reply, self.context.status_headers())
            else:
                # With this key, the router raises an exception for an unknown path instead of answering in plain text.
                scope["app"] = self
                await self._router(scope, arriving, send)
        except ClientGoneError:
            return
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 (the last resort: everything has an answer)
            await self._reply_error(scope, send, error)
        finally:
            self._open_requests.discard(scope)
            if state.large_body is not None:
                state.large_body.release()
            arriving.close()
            # Break the reference cycle with `arriving`, which the garbage collector would have to free.
            state.arriving = None

    async def answer_call(self, parsed: FastPathCall, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a method call that the fast path has parsed. It bypasses the router."""
        context = self.context
        endpoint = parsed.endpoint
        state = state_of(scope)
        state.fields = parsed.fields
        state.route = endpoint.path
        state.role = endpoint.role
        state.is_known = True  # the fast path has checked the credentials
        state.is_read = endpoint.role is Role.READ
        self._open_requests.add(scope, send)
        try:
            context.bodies.take(len(parsed.body))
            try:
                body = decode_json(parsed.body, parsed.fields, self._decoders[endpoint.path])
                # A method call needs no parameters of the query or the path, so both dictionaries are empty.
                call = Call(context, self.events, body, {}, {}, parsed.fields, parsed.wait_s, parsed.credential)
                reply = await endpoint.handle(call)
            finally:
                context.bodies.give_back(len(parsed.body))
            await self.reply_result(scope, receive, send, reply)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 (everything has an answer)
            await self._reply_error(scope, send, error)
        finally:
            self._open_requests.discard(scope)

    async def reply_result(self, scope: Scope, receive: Receive, send: Send, reply: Reply) -> None:
        """Send the reply of a handler.

        Raises:
            ProblemError: The request is a read, and its client has lost access meanwhile.
        """
        if state_of(scope).is_read and (problem := self.context.why_revoked(scope)) is not None:
            raise problem
        if reply.stream is not None and scope["method"] != "HEAD":
            await self.stream(scope, receive, send, reply)
        else:
            await self.reply(scope, send, reply, self.context.status_headers(fresh=True))

    async def _reply_error(self, scope: Scope, send: Send, error: Exception | asyncio.CancelledError) -> None:
        """Answer a request that has failed, or that this endpoint has cancelled."""
        if isinstance(error, HTTPException):  # from the router
            await self._reply_problem(scope, send, self._unrouted(scope, error))
        elif isinstance(error, Exception):
            await self._reply_problem(scope, send, as_problem(error))
        else:
            await self._reply_cancelled(scope, send, error)

    async def _reply_cancelled(self, scope: Scope, send: Send, cancellation: asyncio.CancelledError) -> None:
        """Answer a request whose client has lost access, or whose endpoint stops. Any other cancellation is raised."""
        revoked = state_of(scope).revoked
        if revoked is not None:
            await self._end_revoked(scope, send, revoked)
        elif self.context.stopping:  # the server waits no longer; the client gets a reply instead of a closed connection
            await self._reply_problem(scope, send, left_unanswered(scope["method"]))
        else:
            raise cancellation

    def _use_forwarded_address(self, scope: Scope, forwarded_for: bytes) -> None:
        """Replace the address of a trusted proxy with that of its client."""
        peer = scope.get("client")
        trusted = self.context.node.security.trusted_proxies
        if not (peer and trusted):
            return
        client = client_address(peer[0], forwarded_for, trusted)
        if client != peer[0]:
            state_of(scope).proxy = peer[0]
            scope["client"] = (client, 0)

    async def _end_revoked(self, scope: Scope, send: Send, problem: ProblemError) -> None:
        """Finish a request that was cancelled because its client has lost access."""
        task = asyncio.current_task()
        if task is not None:
            task.uncancel()  # the cancellation came from `_open_requests` and is handled here, so the task goes on
        if state_of(scope).stream is not None:
            await self._end_stream(scope, send, problem)
        else:
            await self._reply_problem(scope, send, problem)

    async def stream(self, scope: Scope, receive: Receive, send: Send, reply: Reply) -> None:
        """Send a reply in pieces, as long as its client has access."""
        state = state_of(scope)
        if state.refusal_task is not None:  # the client has lost access, so `reply` only completes the audit log
            await self.reply(scope, send, reply, BASE_HEADERS)
            return
        self.count(scope, reply)
        state.stream = reply.content_type

        async def send_if_admitted(message: Message) -> None:
            if message.get("body") and (problem := self.context.why_revoked(scope)) is not None:
                raise problem
            await send(message)

        try:
            await send_stream(receive, send_if_admitted, reply, self.context.status_headers(fresh=True))
        except ProblemError as problem:
            await self._end_stream(scope, send, problem)

    async def _end_stream(self, scope: Scope, send: Send, problem: ProblemError) -> None:
        """End a stream of events in the regular way. Any other stream is left incomplete, so that
        its client notices.
        """
        self._open_requests.discard(scope)
        self.context.node.audit.record_refusal(scope, problem)
        if state_of(scope).stream == EVENT_STREAM:
            await send({"type": "http.response.body", "body": b""})

    async def _end_change(self, scope: Scope, reply: Reply) -> None:
        """Write the result of the request's change to the audit log."""
        state = state_of(scope)
        change = state.change
        assert change is not None
        state.change = None
        await self.context.node.audit.end(change, reply)

    async def reply(self, scope: Scope, send: Send, reply: Reply, status_headers: HeaderList) -> None:
        """Send a complete reply, after the audit log has the end of the change.

        Only a client that the node knows gets `status_headers`.
        """
        self._open_requests.discard(scope)
        state = state_of(scope)
        if state.change is not None:
            await self._end_change(scope, reply)
        if state.refusal_task is not None:  # the client has lost access, and gets that task's reply instead
            await state.refusal_task
            return
        self.count(scope, reply)
        visible_headers = status_headers if self.context.may_see_status(scope) else BASE_HEADERS
        if _must_close_connection(scope):
            reply = reply._replace(headers=(*reply.headers, (b"connection", b"close")))
        if state.large_body is not None and reply.status == 200:
            await _send_large(scope, send, reply, state.large_body, visible_headers)
        else:
            await send_reply(send, reply, visible_headers)

    def count(self, scope: Scope, reply: Reply) -> None:
        self.context.requests[scope["method"], state_of(scope).route, reply.status] += 1

    def count_refused(self, status: int) -> None:
        """Count a reply that was sent without a valid request: too many connections, or not
        HTTP.
        """
        self.context.requests["-", NOT_MATCHED, status] += 1

    async def close(self) -> None:
        """Close polls, streams and a backup, and complete the audit log."""
        await self.context.watchers.close()
        await self.events.close()
        await self.context.backups.close()
        await self.context.node.audit.close()

    def _unrouted(self, scope: Scope, error: HTTPException) -> ProblemError:
        """Return the problem for a path or a method that does not exist."""
        if error.status_code == 405:
            # A partial match is a route with this path, but with other methods.
            routes_of_path = [route for route in self._routes if route.matches(scope)[0] is Match.PARTIAL]
            methods = {method for route in routes_of_path for method in route.methods or ()}
            allowed = sorted(methods | {"OPTIONS"})
            detail = f"{scope['method']} is not allowed for this path"
            return ProblemError("method_not_allowed", detail, headers=((b"allow", ", ".join(allowed).encode()),))
        return ProblemError("not_found", "there is no such path", hint="GET /openapi.json lists all paths")

    async def _reply_problem(self, scope: Scope, send: Send, problem: ProblemError) -> None:
        """Send a problem as the reply. Two problems are not sent as errors:

        - OPTIONS without a handler gets 204, with the problem's Allow header if it has one.
        - `not_leader` becomes a redirect if the client has asked for that, and the leader's address is known.
        """
        if scope["method"] == "OPTIONS" and _is_unhandled_options(problem, scope["raw_path"]):
            await self.reply(scope, send, Reply(204, headers=problem.headers), self.context.status_headers())
            return
        if problem.code in REFUSALS:
            self.context.node.audit.record_refusal(scope, problem)
        metrics = metrics_of(self.context.node)
        state = state_of(scope)
        problem.can_redirect = state.can_redirect and not state.wants_redirect
        problem.can_forward = state.can_forward
        if problem.code == RefusalCode.NOT_LEADER and state.wants_redirect:
            leader = leader_body(metrics, problem.leader or metrics.leader, self.context.node.tls)
            if leader is not None and leader.management is not None:
                self._make_redirect(problem, leader.management, scope)
        visible_metrics = metrics if self.context.may_see_status(scope) else None
        reply = problem_reply(problem, visible_metrics, self.context.node.tls)
        await self.reply(scope, send, reply, self.context.status_headers(fresh=True))

    def _make_redirect(self, problem: ProblemError, leader_url: str, scope: Scope) -> None:
        """Turn a problem into a redirect to the same path and query on the leader."""
        location = leader_url.rstrip("/").encode() + scope["raw_path"]
        if scope["query_string"]:
            location += b"?" + scope["query_string"]
        problem.status = 307
        problem.headers = ((b"location", location),)
        if self.context.node.security.tokens:
            problem.hint = AFTER_REDIRECT


class _EndpointApp:
    """The ASGI application of one endpoint."""

    def __init__(self, app: ManagementApp, endpoint: Endpoint) -> None:
        self.endpoint = endpoint
        # A probe also answers OPTIONS, which HAProxy's health checks use by default.
        is_probe = endpoint.role is Role.OPEN and endpoint is not PAGE
        self.methods: Final = [endpoint.method, "OPTIONS"] if is_probe else [endpoint.method]
        self._app = app
        self.decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(endpoint.request or msgspec.Struct)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        endpoint = self.endpoint
        state = state_of(scope)
        state.route = endpoint.path
        fields = state.headers  # `state.fields`, which is never None here
        if scope["method"] == "HEAD":
            fields.range = None  # Range only applies to GET (RFC 9110 14.2)
        app = self._app
        caller = app.context.admit(scope, endpoint.role, endpoint.reach)
        if endpoint.role is Role.READ and not endpoint.is_method_call:  # the route of a batch counts each of its calls
            app.context.loads[caller.name].reads += 1
        query = read_query(scope["query_string"], endpoint.parameters)
        state.can_redirect = "forward" in endpoint.parameters
        state.wants_redirect = wants_redirect(query)
        wait_s = parse_duration(query["wait"], "wait") if "wait" in query else endpoint.default_wait_s
        body_not_read_yet = None  # `_handle_mutation` fills it in
        call = Call(app.context, app.events, body_not_read_yet, query, scope["path_params"], fields, wait_s, caller.name)
        if not endpoint.has_tag:
            check_untagged(fields, scope["method"])
        # `mutates` is true for any method but GET. A query of the class is a POST, and only its role shows that it reads.
        state.is_read = not endpoint.mutates or endpoint.role is Role.READ
        if endpoint.mutates:
            body = await read_body(receive, fields, endpoint.body_bytes_max)
            reply = await self._handle_mutation(scope, body, call, caller)
        else:
            reply = await endpoint.handle(call)
        await app.reply_result(scope, receive, send, reply)

    async def _handle_mutation(self, scope: Scope, body: bytes, call: Call, caller: Caller) -> Reply:
        """Decode the body and call the handler, unless the Idempotency-Key shows that the request was answered before."""
        call = self._with_decoded_body(call, body)
        key = idempotency_key(call.fields)
        if self.endpoint.is_method_call:
            if key is not None:
                hint = "use a session to make the command safe to retry, as connect() does"
                raise malformed("this path takes no Idempotency-Key", hint)
            return await self.endpoint.handle(call)
        if key is None:
            return await self._audit_and_handle(scope, call, caller)
        replays = call.context.replays
        first_reply = replays.begin(key, self.endpoint.method.encode(), scope["raw_path"], scope["query_string"], body)
        if first_reply is not None:
            return first_reply
        reply: Reply | None = None  # stays None if the change fails
        try:
            reply = await self._audit_and_handle(scope, call, caller)
        finally:
            replays.end(key, reply)
        return reply

    def _with_decoded_body(self, call: Call, body: bytes) -> Call:
        """Return the call with its decoded body. An `expect` in the query is copied into that body."""
        decoded = decode_json(body, call.fields, self.decoder)
        expect = read_expectation(call.query)
        if expect is not None:
            if decoded.expect is not None:
                raise malformed("`expect` was given both in the query and in the body", "send it only once")
            decoded = msgspec.structs.replace(decoded, expect=expect)
        return msgspec.structs.replace(call, body=decoded)

    async def _audit_and_handle(self, scope: Scope, call: Call, caller: Caller) -> Reply:
        if self.endpoint.is_logged(call.body):
            state_of(scope).change = await call.context.node.audit.begin(scope, caller, call.body)
        return await self.endpoint.handle(call)


async def _send_large(scope: Scope, send: Send, reply: Reply, body: LargeBody, standing: HeaderList) -> None:
    """Send a reply whose body is in a budget.

    Raises:
        ClientGoneError: The reply stays incomplete, so the server closes the connection.
    """
    headers = [
        *standing,
        *reply.headers,
        (b"content-type", reply.content_type),
        (b"content-length", b"%d" % body.size_bytes),
    ]
    await send({"type": "http.response.start", "status": reply.status, "headers": headers})
    is_mounted = state_of(scope).presence is None
    if scope["method"] == "HEAD":
        await send({"type": "http.response.body", "body": b""})
    elif is_mounted:
        await body.send(AsgiOutlet(send))
        await send({"type": "http.response.body", "body": b""})
    else:
        await send({"type": "http.response.body", LARGE_BODY: body})


def _route_to(app: _EndpointApp) -> Route:
    """Return the route of an endpoint. The id of a member in its path matches only a number."""
    path = app.endpoint.path.replace("membership/{id}", "membership/{id:int}")
    return Route(path, app, methods=app.methods)


def _is_unhandled_options(problem: ProblemError, raw_path: bytes) -> bool:
    """Return whether a problem only means that no handler answers OPTIONS for an existing path, or for the server."""
    return problem.code == "method_not_allowed" or (problem.code == "not_found" and raw_path in _WHOLE_SERVER)


def _must_close_connection(scope: Scope) -> bool:
    """Return whether the connection must be closed, because the reply is sent before the body was read.

    Normally the server skips the rest of the body, and keeps the connection. There are two exceptions:

    - The client sent `Expect: 100-continue` and got no go-ahead. Its next bytes may be the body or another request.
    - The body is too large to be worth skipping.

    Source: RFC 9110 10.1.1, RFC 9112 9.3.
    """
    state = state_of(scope)
    fields = state.fields
    arriving = state.arriving
    if fields is None or arriving is None or arriving.is_complete:
        return False
    if not scope["http_version"].startswith("1"):  # later versions give each request a stream of its own
        return False
    waits_for_100_continue = fields.expect is not None and not arriving.has_begun
    if waits_for_100_continue:
        return True
    return len(fields.content_length or b"") >= _LARGE_LENGTH_DIGITS
