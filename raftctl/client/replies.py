"""Decodes the HTTP replies of a management endpoint, and turns error replies into `CtlError`."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final, cast

import msgspec

from raft_engine.common.net.problem_type import PROBLEM_TYPE_PREFIX, is_verdict_of_node
from raftctl import signals
from raftctl.advice import Advice, Command, Hint, see
from raftctl.client.http_types import Reply
from raftctl.cluster import models
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.node_hints import advice_of
from raftctl.errors import CtlError
from raftctl.text import printable

_PACKED: Final = "application/vnd.msgpack"
_CHECK_ENDPOINTS: Final = Advice("check the endpoints", Command("context list"))
_HINTS_FOR_RAFTCTL: Final[Mapping[str, Hint]] = {
    "not_leader": "the leader has changed; repeat the command",
    "raft_stopped": Advice("for the fix", Command("doctor")),
    "raft_running": Advice("the engine was started meanwhile", see("status")),
}
"""For these error codes, the node's hint names an HTTP request. That would not help a user of raftctl."""

# The first use of a Struct by msgspec in two threads at once crashes the interpreter (0.22), so it
# happens here, before there is a second thread. A signal during a first use crashes it too, which is
# the reason for each `signals.deferred()` in this module.
with signals.deferred():
    msgspec.json.Decoder(tuple[NodeStatus, models.Problem, models.KeyPage, models.ChangeList, models.WriteReply])


def decoded[T](reply: Reply, kind: type[T], where: str) -> T:
    """Return the JSON of a successful reply as `kind`. If `kind` is `bytes`, return the body unchanged."""
    require_success(reply, where)
    if kind is bytes:
        return cast("T", reply.body)
    try:
        document: Any = msgspec.json.decode(reply.body)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise not_an_endpoint(where, str(error)) from error
    return converted(document, kind, where)


def key_page(body: bytes) -> models.KeyPage:
    """Return the page of keys in the body of a packed reply."""
    try:
        return msgspec.msgpack.decode(body, type=models.KeyPage)
    except msgspec.MsgspecError as error:
        raise not_an_endpoint("the node", str(error)) from error


def converted[T](raw: object, kind: type[T], where: str) -> T:
    try:
        with signals.deferred():
            return msgspec.convert(raw, kind, strict=False)
    except msgspec.ValidationError as error:
        raise not_an_endpoint(where, str(error)) from error


def not_an_endpoint(where: str, why: str) -> CtlError:
    message = f"{where} answers, but is not a management endpoint: {printable(why)}"
    return CtlError("not_an_endpoint", message, hint=_CHECK_ENDPOINTS)


def lacks_verdict(reply: Reply) -> bool:
    """Return whether a reply is an error that does not say what became of a change, because a gateway may have sent it."""
    if reply.status < HTTPStatus.MULTIPLE_CHOICES or reply.status == HTTPStatus.NOT_MODIFIED:
        return False
    problem = problem_of(reply)
    return problem is None or not is_verdict_of_node(problem.type, reply.status, names_node="x-raft-node" in reply.headers)


def require_explanation(reply: Reply, method: str, url: str) -> Reply:
    """Return the reply, unless a change failed without a node's verdict.

    Raises:
        CtlError: `unclear_answer` for such a failure, because a gateway may have passed the change on.
    """
    if method == "GET" or not lacks_verdict(reply):
        return reply
    message = f"{url} answered {method} with status {reply.status}, but not as a node; the change may have been carried out"
    raise CtlError("unclear_answer", message, hint=_hint_for_page(reply.status), status=reply.status)


def _hint_for_page(status: int) -> Hint:
    if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
        return "raise the proxy's limit for request bodies; in nginx that is client_max_body_size"
    if status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.TOO_MANY_REQUESTS}:
        return "check the rules and limits of the gateway in front of the nodes"
    return _CHECK_ENDPOINTS


def require_endpoint(reply: Reply, method: str, url: str, path: str) -> Reply:
    """Return a successful reply about a key only if it comes from a management endpoint.

    Raises:
        CtlError: `not_an_endpoint` for a read; `unclear_answer` for a change, because a proxy may have passed
            the change on.
    """
    if not 200 <= reply.status < 300 or "x-raft-node" in reply.headers or _has_form_of_node_reply(reply, method, path):
        return reply
    error = not_an_endpoint(url, "its reply lacks X-Raft-Node")
    if method == "GET":
        raise error
    raise CtlError(
        "unclear_answer", f"{method} was answered with status {reply.status}, but {error.message}", hint=error.hint
    )


def _has_form_of_node_reply(reply: Reply, method: str, path: str) -> bool:
    """Return whether the reply has the form of a node's reply, although a proxy removed the headers."""
    if reply.headers.get("content-type") == _PACKED:
        return True
    if method == "GET":
        if path.startswith("/v1/kv?"):  # a list is always packed
            return False
        # The body is the value, which may be anything. But a node sends the key's revision as the ETag.
        is_html = reply.headers.get("content-type", "").startswith("text/html")
        has_revision = reply.headers.get("etag", "").strip('"').isdecimal()
        return has_revision and not is_html
    try:
        msgspec.json.decode(reply.body, type=models.WriteReply)
    except msgspec.MsgspecError, UnicodeDecodeError:
        return False
    return True


def require_success(reply: Reply, where: str) -> None:
    if not 200 <= reply.status < 300:
        raise failure(reply, where)


def problem_of(reply: Reply) -> models.Problem | None:
    """Return the error document of a node, or None if the body is anything else."""
    try:
        raw = msgspec.json.decode(reply.body)
        fields = {name: value for name, value in raw.items() if value is not None}
        problem = msgspec.convert(fields, models.Problem, strict=False)
    except msgspec.MsgspecError, UnicodeDecodeError, AttributeError:
        return None
    return problem if problem.type.startswith(PROBLEM_TYPE_PREFIX) else None


def decode_status(reply: Reply) -> NodeStatus | None:
    """Return the status in a reply, if it has one. Thread-safe."""
    try:
        return msgspec.json.decode(reply.body, type=NodeStatus, strict=False) if reply.status == HTTPStatus.OK else None
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None


def code_of(reply: Reply) -> str:
    problem = problem_of(reply)
    return problem.code if problem is not None else ""


def failure(reply: Reply, where: str) -> CtlError:
    """Return the error for a failed reply. A reply without an error document is taken not to come from a node."""
    problem = problem_of(reply)
    if problem is None:
        hint = _hint_for_page(reply.status)
        if reply.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            hint = Advice(hint, see("status"))
        elif hint is _CHECK_ENDPOINTS:
            hint = Advice(hint, "for an etcd cluster: --engine etcd")
        message = f"{where} answered with status {reply.status} and no explanation"
        return CtlError("not_an_endpoint", message, hint=hint, status=reply.status)
    leader = (problem.leader.id, problem.leader.management) if problem.leader is not None else None
    advice = _HINTS_FOR_RAFTCTL.get(problem.code) or advice_of(problem)
    if problem.duplicate:  # the node advises a new Idempotency-Key, which each run of a command has anyway
        advice = "read the key again before you retry"
    if problem.code == "tls_required" and where.startswith("http://"):
        # Name the whole URL, because the user may have typed a bare host without the port.
        advice = f"use https://{where.removeprefix('http://')}"
    return CtlError(
        problem.code,
        printable(problem.detail or problem.title),
        hint=advice,
        rule_ids=problem.rule_ids,
        status=reply.status,
        leader=leader,
        measured=problem.measured,
    )
