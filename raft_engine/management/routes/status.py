"""Routes that report the state of a node or of the cluster: probes, metrics, status, events, history."""

from __future__ import annotations

from typing import Final

from raft_engine.common import replies, status_reply
from raft_engine.management.convert import metrics_of, status_body
from raft_engine.management.endpoint import Call, Routes
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.conditions import read_preconditions
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import EVENT_STREAM, Reply, json_reply, parse_count, parse_text
from raft_engine.management.routes.cluster_status import poll_members
from raft_engine.management.routes.prometheus import exposition
from raft_engine.types.ids import NodeId
from raft_engine.types.outcomes import RefusalCode

HISTORY_LINES_MAX: Final = 10_000
_OUTDATED: Final = ""
"""Stands for a status that the client has, but that is not the present one. It equals no tag."""

routes: Final = Routes()


@routes.add("GET /livez", Role.OPEN, "The process is alive.", replies={200: schema.ProbeReply})
async def livez(_call: Call) -> Reply:
    return json_reply(schema.ProbeReply("alive"))


@routes.add(
    "GET /readyz",
    Role.OPEN,
    "Return 200 if the node can serve requests and has caught up with the leader, otherwise 503 with the reason.",
    replies={200: schema.ProbeReply},
    codes=("not_ready",),
)
async def readyz(call: Call) -> Reply:
    reason = await call.context.readiness.why_not_ready()
    if reason is not None:
        raise ProblemError("not_ready", reason)
    return json_reply(schema.ProbeReply("ready"))


@routes.add(
    "GET /leaderz",
    Role.OPEN,
    "Return 200 if the node is ready, leads, and reaches a quorum, otherwise 503 with the reason.",
    replies={200: schema.ProbeReply},
    codes=("not_ready",),
)
async def leaderz(call: Call) -> Reply:
    reason = await call.context.readiness.why_not_leading()
    if reason is not None:
        raise ProblemError("not_ready", reason)
    return json_reply(schema.ProbeReply("leader"))


@routes.add("GET /metrics", Role.MONITOR, "Metrics for Prometheus.", replies={200: "text/plain"})
async def metrics_text(call: Call) -> Reply:
    node = call.context.node
    counts = await node.counts.read(node.store, node.cluster_id)
    return Reply(200, exposition(call.context, counts).encode(), b"text/plain; version=0.0.4; charset=utf-8")


@routes.add(
    "GET /v1/status",
    Role.MONITOR,
    "The status of this node. With `since` and `wait`, the node waits for a change, and replies 304 on timeout.",
    query=("since", "wait"),
    default_wait_s=0.0,
    replies={200: status_reply.Status, 304: ""},
    has_tag=True,
)
async def status(call: Call) -> Reply:
    context = call.context
    since = _known_etag(call)
    if since is not None:
        await context.wait_for_change(since, call.wait_s)
    elif "wait" in call.query:
        raise malformed("the query parameter `wait` also needs `since`", "add since=ETAG, with the ETag of your last reply")
    counts = await context.node.counts.read(context.node.store, context.node.cluster_id)
    etag = context.etag()
    headers = ((b"etag", b'"%s"' % etag.encode()),)
    if etag == since:
        return Reply(304, headers=headers)
    return json_reply(status_body(context.node, metrics_of(context.node), counts), headers=headers)


def _known_etag(call: Call) -> str | None:
    """Return the tag of the status that the client already has, from `since` or If-None-Match.

    The result is None if the client names no status, and `_OUTDATED` if If-None-Match names only outdated ones.

    Raises:
        ProblemError: If-Match does not name the present status.
    """
    since = call.query.get("since")
    if since is not None:
        return parse_text(since, "since").removeprefix("W/").strip('"')
    conditions = read_preconditions(call.fields)
    if conditions is None:
        return None
    present = call.context.etag()
    passes_if_match = conditions.match(present.encode())  # also true without that header
    if not passes_if_match:
        detail = f"the status is {present}"
        raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, detail, headers=((b"etag", b'"%b"' % present.encode()),))
    if conditions.if_none_match is None:
        return None
    are_all_tags_outdated = conditions.none_match(present.encode())
    return _OUTDATED if are_all_tags_outdated else present


@routes.add(
    "GET /v1/cluster",
    Role.MONITOR,
    "The state of the quorum, and every member's status, fetched over the Raft ports.",
    query=("skip",),
    replies={200: schema.Cluster},
)
async def cluster(call: Call) -> Reply:
    listed = call.query.get("skip", b"")
    skipped = {NodeId(parse_count(one, "skip", 1, 2**64 - 1)) for one in listed.split(b",")} if listed else set()
    return json_reply(await poll_members(call.context.node, skipped))


@routes.add(
    "GET /v1/events",
    Role.MONITOR,
    "Server-sent events: leader, term, membership, replication, snapshot, purge, revert, alarm. The first event is the status.",
    replies={200: "text/event-stream"},
)
async def events(call: Call) -> Reply:
    last = call.fields.last_event_id
    stream = call.events.listen(None if last is None else parse_text(last, "Last-Event-ID"))
    return Reply(200, content_type=EVENT_STREAM, headers=((b"cache-control", b"no-cache"),), stream=stream)


@routes.add(
    "GET /v1/history",
    Role.OPERATE,
    "The last lines of the audit log, at most 10,000: elections, changes of members and operators' actions.",
    query=("limit",),
    replies={200: replies.AuditLines},
    codes=("storage_failed",),
)
async def history(call: Call) -> Reply:
    limit = parse_count(call.query.get("limit", b"100"), "limit", 1, HISTORY_LINES_MAX)
    try:
        lines, is_complete = await call.context.node.audit.newest(limit)
        return json_reply(replies.AuditLines(tuple(lines), is_complete))
    except OSError as error:
        raise ProblemError("storage_failed", f"the audit log cannot be read: {error.strerror}") from error
