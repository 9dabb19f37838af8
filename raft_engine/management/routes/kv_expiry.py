"""The parameters and replies about a ttl: PUT with `ttl`, PATCH, which renews, and a list with `expiry`."""

from __future__ import annotations

import math

from raft_engine.common.texts.quantities import seconds
from raft_engine.common.ttl_keys import TTL_MAX_S, TTL_MIN_S, TTL_RANGE
from raft_engine.kv.commands import Applied, ConditionFailed
from raft_engine.kv.expiry import AgeClock
from raft_engine.kv.operator_keys import is_operators
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.conditions import read_preconditions
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Fields, Receive, Reply, json_reply, printable, read_body
from raft_engine.management.routes.kv_replies import ExpiryScan, condition_failed, written_reply
from raft_engine.types.outcomes import WriteOutcome


def read_ttl_ms(query: dict[str, bytes], key: bytes) -> int:
    """Return the parameter `ttl` in milliseconds, rounded up.

    Raises:
        ProblemError: The parameter is missing or invalid, or the key cannot expire.
    """
    hint = f"write a time from {TTL_RANGE}, such as ttl=10s or ttl=1h30m"
    if "ttl" not in query:
        raise malformed("a renewal needs the parameter ttl", hint)
    text = query["ttl"].decode("latin-1")
    try:
        ttl_s = seconds(text)
    except ValueError as error:
        raise malformed(f"ttl={printable(text)} is not a duration", hint) from error
    if not TTL_MIN_S <= ttl_s <= TTL_MAX_S:
        raise malformed(f"ttl={printable(text)} is out of range", hint)
    if is_operators(key):
        raise malformed("the keys below raftctl/ cannot expire", "choose another key, or leave out ttl")
    return math.ceil(round(ttl_s * 1000, 6))  # `round` removes the error of a binary fraction


async def read_renewed_revision(receive: Receive, fields: Fields) -> int:
    """Return the revision that a renewal names.

    Raises:
        ProblemError: The request names no single revision, or has an Idempotency-Key or a body.
    """
    if fields.idempotency_key is not None:
        detail = "a renewal takes no Idempotency-Key, because a replayed reply would renew nothing"
        raise malformed(detail, "leave out the header; a renewal is safe to repeat")
    preconditions = read_preconditions(fields)
    condition = None if preconditions is None else preconditions.as_condition()
    if condition is None or condition.revision is None:
        detail = "a renewal needs If-Match with one revision, and no other condition"
        raise malformed(detail, 'send the revision from the reply to the PUT, as in If-Match: "12"')
    try:
        await read_body(receive, fields, 0)
    except ProblemError as error:
        if error.code != "too_large":
            raise
        raise malformed("a renewal has no body", "to change the value, use PUT with ttl") from error
    return condition.revision


def renewed_reply(outcome: WriteOutcome, revision: int) -> Reply:
    """Return the reply to a renewal, which has the key's unchanged revision.

    Raises:
        ProblemError: The key no longer has that revision.
    """
    result = outcome.result
    if isinstance(result, Applied):
        return json_reply(schema.WriteReply(schema.LogIdBody(result.term, result.node_id, result.revision), revision))
    if isinstance(result, ConditionFailed):
        problem = condition_failed(result)
        problem.hint = "the key has expired, or a client has changed it; stop relying on it, or write it again with PUT"
        raise problem
    return written_reply(outcome, None)


def read_expiry_scan(query: dict[str, bytes], clock: AgeClock) -> ExpiryScan | None:
    """Return how a list finds the ttls of its keys, or None if they are not wanted."""
    expiry = query.get("expiry", b"false")
    if expiry == b"false":
        return None
    if expiry not in {b"true", b"only"}:
        raise malformed("expiry must be true, false or only")
    if query.get("packed", b"rows") != b"rows":
        raise malformed(f"expiry={expiry.decode()} needs whole rows", "use packed=rows, or leave out packed")
    return ExpiryScan(clock, only_expiring=expiry == b"only")
