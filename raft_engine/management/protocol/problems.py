"""The replies to failed requests: a table from code to HTTP status, and the body with the
explanation.

Codes are stable, as scripts match on them. The detail gives the reason, the hint the next step. An
exception that is not in the table is a bug: the reply is 500 `internal` without details, which are
logged.
Source: RFC 9457.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from raft_engine.common import replies, status_reply
from raft_engine.common.net.problem_type import PROBLEM_TYPE_PREFIX
from raft_engine.errors import (
    ConfigError,
    Fatal,
    InitializeError,
    RaftError,
    Refused,
    Stopped,
    StorageError,
    StorageFailed,
    TransportError,
    WouldLose,
)
from raft_engine.management.protocol import schema
from raft_engine.runtime.fatal_error import FAILURE_HINT
from raft_engine.storage.recovery_hints import for_node
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.hints import Hint, HintStep, run, steps_of
from raft_engine.types.ids import NOBODY, NodeId
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import Refusal, RefusalCode

_log = logging.getLogger("raft_engine.management.problems")

PROBLEM_JSON: Final = b"application/problem+json"
_REVEALING: Final = frozenset({"not_ready", "other_cluster", "other_node"})
"""The codes whose detail says something about the node. An unauthenticated client gets the title instead."""

IF_IT_LASTS: Final = run("if it persists, see GET /v1/cluster, or find the cause with", "raftctl doctor")
"""The hint if other nodes do not answer."""


class Row(NamedTuple):
    """How one error code is reported.

    Attributes:
        retry_after_s: When to repeat the request, or None if waiting does not help.
        hint: The hint for an error that has no hint of its own.
    """

    status: int
    title: str
    retry_after_s: int | None = None
    hint: str = ""


PROBLEMS: Final[Mapping[str, Row]] = {
    # refusals of the engine: one row per RefusalCode
    RefusalCode.NOT_LEADER: Row(
        421, "This node is not the leader", hint="repeat the request: an election may be in progress"
    ),
    RefusalCode.NO_LEADER: Row(
        503, "No leader is known, or it cannot be reached", retry_after_s=1, hint=Hint("repeat the request", IF_IT_LASTS)
    ),
    RefusalCode.NO_QUORUM: Row(
        503, "The leader cannot reach a quorum", retry_after_s=1, hint=Hint("repeat the request", IF_IT_LASTS)
    ),
    RefusalCode.NOT_VOTER: Row(409, "The node is not a voter"),
    RefusalCode.IS_LEADER: Row(409, "The node is the leader"),
    RefusalCode.NODE_NOT_FOUND: Row(404, "No such node in the membership"),
    RefusalCode.TARGET_LAGGING: Row(409, "The target lags too far behind"),
    RefusalCode.TARGET_UNREACHABLE: Row(409, "The target cannot be reached"),
    RefusalCode.TARGET_REFUSED: Row(409, "The target refused"),
    RefusalCode.TRANSFER_IN_PROGRESS: Row(409, "A leadership transfer is in progress"),
    RefusalCode.TRANSFER_TIMED_OUT: Row(409, "The target did not take over in time"),
    RefusalCode.ELECTION_LOST: Row(409, "The election was not won"),
    RefusalCode.PRE_VOTE_REFUSED: Row(409, "The pre-vote was refused"),
    RefusalCode.RECOVERING: Row(409, "The node is recovering"),
    RefusalCode.BLANK: Row(409, "The node belongs to no cluster yet"),
    RefusalCode.NO_SNAPSHOT: Row(409, "There is no snapshot"),
    RefusalCode.BEYOND_SNAPSHOT: Row(422, "The snapshot does not cover these entries"),
    RefusalCode.SNAPSHOT_DEFERRED: Row(409, "The state machine deferred the snapshot"),
    RefusalCode.QUORUM_IMPOSSIBLE: Row(409, "Too few voters would remain"),
    RefusalCode.LEADERSHIP_LOST: Row(503, "The node lost its leadership during the request", retry_after_s=1),
    RefusalCode.LEARNER_NOT_FOUND: Row(409, "A voter must have been a learner first"),
    RefusalCode.EMPTY_MEMBERSHIP: Row(409, "A cluster needs a voter"),
    RefusalCode.CHANGE_IN_PROGRESS: Row(409, "A membership change is in progress"),
    RefusalCode.ALREADY_INITIALIZED: Row(409, "The cluster is already initialised"),
    RefusalCode.PRECONDITION_FAILED: Row(412, "An expectation does not hold; nothing was changed"),
    RefusalCode.OUTCOME_UNKNOWN: Row(
        504, "Accepted, but the outcome is not known", hint=Hint("read before you retry", IF_IT_LASTS)
    ),
    RefusalCode.OVERLOADED: Row(503, "Too many requests are waiting; nothing was accepted", retry_after_s=1),
    RefusalCode.TIMED_OUT: Row(
        504,
        "Not finished in time; the outcome is not known",
        hint=Hint("check the status, or repeat the request", IF_IT_LASTS),
    ),
    RefusalCode.SHUTTING_DOWN: Row(503, "The node is shutting down"),
    RefusalCode.NO_SPACE: Row(
        507,
        "The store is full; this attempt wrote nothing",
        hint=Hint(
            "delete keys or enlarge the disks, and writes resume automatically",
            run("see what takes the space", "raftctl doctor"),
        ),
    ),
    # refusals of `init`
    "not_in_members": Row(409, "This node is not among the members"),
    "prepared_for_another": Row(409, "A member is prepared for another cluster"),
    "other_cluster": Row(409, "The request is meant for another cluster"),
    "other_node": Row(409, "The request is meant for another node"),
    "incarnation_changed": Row(409, "The node lost its data"),
    "member_unreachable": Row(409, "A member cannot be reached"),
    # the state of this process does not allow the request
    "raft_stopped": Row(503, "The Raft engine of this node is stopped"),
    "raft_running": Row(409, "The Raft engine of this node is running"),
    "confirmation_mismatch": Row(409, "The confirmation names another node or cluster"),
    "busy": Row(409, "Another backup is being created or read", retry_after_s=5),
    "backup_not_found": Row(404, "No such backup"),
    "range_not_satisfiable": Row(416, "The range is empty"),
    "digest_not_available": Row(409, "No digest is kept for this index"),
    "changes_unavailable": Row(410, "This node does not have the changes after this revision"),
    "too_many_attempts": Row(
        429, "Too many wrong tokens came from this address", retry_after_s=2, hint="repeat the request in a few seconds"
    ),
    "not_ready": Row(503, "The node is not ready", retry_after_s=1),
    "start_failed": Row(500, "The Raft engine of this node could not start"),
    "fatal": Row(500, "The Raft engine of this node failed"),
    "storage_failed": Row(500, "The data directory cannot be used"),
    "would_lose": Row(409, "The request could lose acknowledged data; nothing was changed"),
    "internal": Row(500, "A bug in this program"),
    # calls of a replicated class
    "rejected": Row(422, "The node's class has no such call, or it takes other arguments"),
    "unknown_call": Row(422, "No member's replicated class accepts this call; nothing was changed"),
    "not_yet_supported": Row(409, "A member could not carry out this call exactly; nothing was changed"),
    "still_running": Row(503, "The query is still running", hint="send the same request to this node again"),
    "session_expired": Row(409, "The session is no longer known; nothing was changed", hint="open another session"),
    # invalid requests
    "malformed": Row(400, "The request cannot be understood"),
    "tls_required": Row(400, "This endpoint speaks TLS only", hint="use https://"),
    "unknown_parameter": Row(400, "Unknown query parameter"),
    "unauthorized": Row(401, "A token is needed"),
    "forbidden": Row(403, "The token's role does not allow this"),
    "host_refused": Row(403, "This endpoint does not answer for that host"),
    "origin_refused": Row(403, "Requests from web pages are refused"),
    "request_timeout": Row(408, "The request did not arrive in time"),
    "not_found": Row(404, "No such path"),
    "not_supported": Row(501, "This node does not support this request"),
    "not_available": Row(404, "Not part of this version"),
    "key_not_found": Row(404, "No such key"),
    "method_not_allowed": Row(405, "This method is not allowed for this path"),
    "idempotency_key_in_use": Row(409, "A request with this Idempotency-Key is in progress", retry_after_s=1),
    "too_large": Row(413, "The body is too large"),
    "unsupported_media_type": Row(415, "The body must be application/json"),
    "idempotency_key_reused": Row(422, "The Idempotency-Key was used for another request"),
    "headers_too_large": Row(431, "The request's headers are too large"),
    "unknown_transfer_coding": Row(501, "The body's transfer coding is not supported"),
    "too_many_connections": Row(503, "Too many connections", retry_after_s=1),
}


@dataclass(eq=False, repr=False)
class ProblemError(RaftError):
    """A refusal by the endpoint itself, or a refusal that needs a text of its own.

    Attributes:
        code: A key of `PROBLEMS`, which gives the HTTP status.
        leader: The leader to name in the reply. By default, it is the one that this node knows.
        headers: Further headers of the reply.
        measured: The numbers behind the refusal, for programs.
        key: The key whose condition has failed.
        revision: The current revision of that key, or None if the key is absent.
        duplicate: Whether this is the answer to an earlier write with the same Idempotency-Key. `revision` is then
            the revision at the time of that write.
        can_redirect: Whether the hint may advise `forward=redirect`, which not every request accepts.
        can_forward: The same for `forward=proxy`.
    """

    code: str
    detail: str
    _: KW_ONLY
    hint: str = ""
    leader: NodeId | None = None
    headers: tuple[tuple[bytes, bytes], ...] = ()
    measured: Mapping[str, object] | None = None
    key: str | UnsetType = UNSET
    revision: int | UnsetType | None = UNSET
    duplicate: bool = False
    can_redirect: bool = False
    can_forward: bool = False

    def __post_init__(self) -> None:
        super().__init__(self.detail)
        self.status = PROBLEMS[self.code].status


def malformed(detail: str, hint: str = "") -> ProblemError:
    return ProblemError("malformed", detail, hint=hint)


def refusal_problem(refusal: Refusal) -> ProblemError:
    """Return the problem for a refusal of the engine."""
    steps = refusal.hint_steps or [refusal.hint]
    hint = Hint(*steps)
    return ProblemError(refusal.code.value, refusal.detail, hint=hint, leader=refusal.leader, measured=refusal.extra or None)


def unreadable(refusal: Refusal) -> ProblemError:
    """Return the problem for a refused read. Missing data is a temporary state, so the status is
    503 instead of 409.
    """
    problem = refusal_problem(refusal)
    if refusal.code in {RefusalCode.RECOVERING, RefusalCode.BLANK}:
        problem.status = 503
    return problem


def left_unanswered(method: str) -> ProblemError:
    """Return the problem for an unfinished request when the endpoint stops."""
    detail = "the endpoint stopped before the request was finished"
    if method == "GET":
        return ProblemError(RefusalCode.SHUTTING_DOWN.value, detail)
    detail += "; it may still take effect"
    return ProblemError(RefusalCode.OUTCOME_UNKNOWN.value, detail, hint="read before you retry")


def as_problem(error: Exception) -> ProblemError:
    """Return the problem for an exception. An unexpected exception is logged and reported as
    `internal`.
    """
    match error:
        case ProblemError():
            return error
        case Refused():
            return refusal_problem(error.refusal)
        case InitializeError():
            code = error.code if error.code in PROBLEMS else RefusalCode.ALREADY_INITIALIZED.value
            return ProblemError(code, error.detail, hint=error.hint)
        case Stopped():
            return ProblemError(RefusalCode.SHUTTING_DOWN.value, str(error))
        case Fatal():
            return _fatal_problem(error)
        case WouldLose():
            return ProblemError("would_lose", error.message, hint=error.hint)
        case StorageError():
            hint = error.hint or "raft-engine inspect shows what is in a data directory"
            return ProblemError("storage_failed", error.detail, hint=hint)
        case TransportError():
            return ProblemError("start_failed", str(error))
        case ConfigError():
            return malformed(str(error))
        case _:
            _log.error("a request failed because of a bug", exc_info=error)
            return ProblemError("internal", "this is a bug; the node's log has the details")


def _fatal_problem(error: Fatal) -> ProblemError:
    """Return the problem for a failure of the engine. Only a failure of the disk may have a hint of its own."""
    if isinstance(error, StorageFailed):
        return ProblemError("fatal", error.message, hint=error.hint or FAILURE_HINT)
    return ProblemError("fatal", str(error), hint=FAILURE_HINT)


def leader_body(metrics: RaftMetrics, leader: NodeId | None, tls: NodeTls | None) -> replies.ProblemLeader | None:
    """Return the leader, with its management address if the membership has one."""
    if leader is None or leader == NOBODY:
        return None
    address = metrics.membership.membership.nodes.get(leader)
    if address is not None and tls is not None:
        address = tls.secured(address)
    return replies.ProblemLeader(leader, address.management if address else None)


def problem_body(problem: ProblemError, metrics: RaftMetrics | None, tls: NodeTls | None = None) -> schema.Problem:
    """Return the body of a problem. It names the leader from the refusal, or else the leader that
    this node knows.

    Args:
        metrics: None for an unauthenticated client, which learns nothing about the node.
        tls: The node's TLS settings, which decide the scheme of the leader's URL.
    """
    row = PROBLEMS[problem.code]
    if metrics is None:
        detail = row.title if problem.code in _REVEALING else problem.detail
        return _basic_body(problem, detail, problem.hint or row.hint)

    leader = leader_body(metrics, problem.leader or metrics.leader, tls)
    hint = problem.hint or _usual_hint(problem, leader)
    if isinstance(hint, Hint):  # a `str` that also has steps, whose commands can name this node
        hint = for_node(hint, metrics.me.node_id)
    return msgspec.structs.replace(
        _basic_body(problem, problem.detail, hint),
        leader=leader,
        term=metrics.term,
        measured=UNSET if problem.measured is None else dict(problem.measured),
        key=problem.key,
        revision=problem.revision,
        duplicate=problem.duplicate or UNSET,
    )


def _basic_body(problem: ProblemError, detail: str, hint: str) -> schema.Problem:
    """Return a body with the fields that every client gets."""
    return schema.Problem(
        type=PROBLEM_TYPE_PREFIX + problem.code,
        title=PROBLEMS[problem.code].title,
        status=problem.status,
        detail=detail,
        code=problem.code,
        hint=str(hint) or None,
        hint_steps=step_bodies(steps_of(hint)),
    )


def step_bodies(steps: Iterable[HintStep]) -> tuple[status_reply.HintStep, ...]:
    return tuple(status_reply.HintStep(step.text, step.command) for step in steps)


def _usual_hint(problem: ProblemError, leader: replies.ProblemLeader | None) -> str:
    """Return the hint for an error that has no hint of its own."""
    if problem.code != RefusalCode.NOT_LEADER or leader is None or not leader.management:
        return PROBLEMS[problem.code].hint
    hint = f"send it to node {leader.id}, {leader.management}"
    if problem.can_redirect:
        hint += "; with ?forward=redirect the request is redirected there"
    if problem.can_forward:
        hint += "; with ?forward=proxy this node passes the write on"
    return hint


def problem_headers(problem: ProblemError) -> list[tuple[bytes, bytes]]:
    """Return the additional headers of a reply with a problem."""
    retry_after_s = PROBLEMS[problem.code].retry_after_s
    if retry_after_s is None:
        return list(problem.headers)
    return [*problem.headers, (b"retry-after", b"%d" % retry_after_s)]
