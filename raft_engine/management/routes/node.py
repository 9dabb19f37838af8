"""Routes that stop, start, wipe or restore the engine of this node, retire its directory, list and remove its retired data,
check its log, measure its disk, or end its process.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common import replies
from raft_engine.common.texts.wording import KEPT_FOR_UNDO, KEPT_UNTIL_MEMBER
from raft_engine.management.context import Context
from raft_engine.management.convert import log_id_of, metrics_of
from raft_engine.management.endpoint import Call, Routes, acted
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Reply, json_reply
from raft_engine.types.outcomes import RefusalCode, TriggerOutcome

routes: Final = Routes()


@routes.action(
    "POST /v1/node/stop-raft",
    Role.ADMIN,
    "Hand over leadership and stop the Raft engine; the endpoint stays up.",
    codes=("precondition_failed",),
)
async def stop_raft(call: Call) -> Reply:
    context = call.context
    async with context.lifecycle_lock:
        context.check_expectation(call.body.expect)
        running = context.node.raft is not None
        await context.node.stop_raft()
    detail = "the engine is stopped" if running else "the engine was stopped already"
    outcome = TriggerOutcome(changed=running, observed=context.node.raft is None, detail=detail)
    return acted(call, "stop_raft", {}, outcome)


@routes.action(
    "POST /v1/node/start-raft",
    Role.ADMIN,
    "Start the Raft engine again.",
    codes=("precondition_failed", "storage_failed", "start_failed", "fatal"),
)
async def start_raft(call: Call) -> Reply:
    context = call.context
    async with context.lifecycle_lock:
        context.check_expectation(call.body.expect)
        stopped = context.node.raft is None
        await context.node.start_raft()
    detail = "the engine runs" if stopped else "the engine was running already"
    outcome = TriggerOutcome(changed=stopped, observed=context.node.raft is not None, detail=detail)
    return acted(call, "start_raft", {}, outcome)


@routes.add(
    "POST /v1/node/wipe",
    Role.ADMIN,
    "Move the log, snapshots and state machine aside, keeping the vote. The engine must be stopped.",
    replies={200: replies.WipeReply},
    codes=("raft_running", "confirmation_mismatch", "precondition_failed", "would_lose", "storage_failed"),
)
async def wipe(call: Call, body: schema.WipeRequest) -> Reply:
    context = call.context
    node = context.node
    async with context.lifecycle_lock:
        _check_confirmation(context, body.confirm_node, body.confirm_cluster)
        _check_stopped(context, "wiped")
        context.check_expectation(body.expect)
        if body.recover_until.index == 0:
            raise malformed("recover_until.index is 0", "give the log id that POST /v1/barrier returned")
        for expected in (body.expect_engine_run, body.expect_life):  # `expect_life` is the field's older name
            _check_run(context, expected)
        return json_reply(replies.WipeReply(await node.member.wipe(log_id_of(body.recover_until), body.reason)))


@routes.add(
    "POST /v1/node/restore",
    Role.ADMIN,
    "Undo a wipe, unless the node has since acknowledged entries. The engine must be stopped.",
    replies={200: replies.RestoreReply},
    codes=("raft_running", "confirmation_mismatch", "precondition_failed", "would_lose", "storage_failed"),
)
async def restore(call: Call, body: schema.RestoreRequest) -> Reply:
    context = call.context
    async with context.lifecycle_lock:
        _check_confirmation(context, body.confirm_node, body.confirm_cluster)
        _check_stopped(context, "restored")
        context.check_expectation(body.expect)
        return json_reply(replies.RestoreReply(await context.node.member.restore(body.retired)))


@routes.add(
    "POST /v1/node/retire",
    Role.ADMIN,
    "Move the node's outdated data and its vote aside. The node then starts empty, with a new incarnation.",
    replies={200: replies.ActionReply},
    codes=("is_leader", "confirmation_mismatch", "precondition_failed", "storage_failed"),
)
async def retire(call: Call, body: schema.RetireRequest) -> Reply:
    """Retire the data directory. A repeated request finds another incarnation, and changes nothing."""
    context = call.context
    node = context.node
    retired = ""
    async with context.lifecycle_lock:
        _check_confirmation(context, body.confirm_node, body.confirm_cluster)
        context.check_expectation(body.expect)
        if node.incarnation == body.incarnation:
            if node.raft is not None and metrics_of(node).leader == node.node_id:
                raise ProblemError("is_leader", f"node {node.node_id} is the leader, so its data is in use")
            retired = await node.member.retire()
    detail = f"the old data is kept in {retired}" if retired else "the node already has a different incarnation"
    outcome = TriggerOutcome(changed=bool(retired), observed=True, detail=detail)
    return acted(call, "retire", {"incarnation": body.incarnation}, outcome)


@routes.add(
    "GET /v1/check-log",
    Role.OPERATE,
    "Read the whole log from disk, and list what is damaged.",
    replies={200: replies.LogCheck},
)
async def check_log(call: Call) -> Reply:
    async with call.context.lifecycle_lock:  # one check at a time, and no wipe during it
        return json_reply(replies.LogCheck(await call.context.node.check_log()))


@routes.add(
    "GET /v1/node/space",
    Role.MONITOR,
    "What takes the space on the node's disk, also while its engine is stopped.",
    replies={200: replies.Space},
    codes=("storage_failed",),
)
async def measure_space(call: Call) -> Reply:
    usage = await call.context.node.disk_usage()
    return json_reply(replies.Space(**usage._asdict()))


@routes.add(
    "GET /v1/node/retired",
    Role.MONITOR,
    "The directories with retired data, oldest first.",
    replies={200: replies.RetiredList},
    codes=("storage_failed",),
)
async def list_retired(call: Call) -> Reply:
    return json_reply(replies.RetiredList(tuple(await _retired(call.context))))


@routes.add(
    "POST /v1/node/remove-retired",
    Role.ADMIN,
    "Delete retired data, unless it may hold the only copy of a write. Until the node has rejoined, you must pass `discard`.",
    replies={200: replies.ActionReply},
    codes=("confirmation_mismatch", "precondition_failed", "would_lose", "storage_failed"),
)
async def remove_retired(call: Call, body: schema.RemoveRetiredRequest) -> Reply:
    context = call.context
    async with context.lifecycle_lock:
        _check_confirmation(context, body.confirm_node, body.confirm_cluster)
        context.check_expectation(body.expect)
        found = next((one for one in await _retired(context, discard=body.discard) if one.name == body.retired), None)
        if found is not None:
            if found.kept is not None:
                raise ProblemError("would_lose", f"{found.name} is kept: {found.kept}")
            await context.node.remove_retired(found.name)
    detail = "there is no such retired data" if found is None else f"{found.name} is removed"
    outcome = TriggerOutcome(changed=found is not None, observed=True, detail=detail)
    return acted(call, "remove_retired", {"retired": body.retired}, outcome)


async def _retired(context: Context, *, discard: bool = False) -> list[replies.Retired]:
    """Return the retired directories, each with the reason why it must be kept, if there is one.

    Until the node is a working member again, all of them are kept. `discard` overrides only this reason.
    """
    found = await context.node.retired()
    why_all_needed = _why_all_retired_are_needed(context)
    if discard:
        return [replies.Retired(one.name, one.size_bytes, one.reason, one.kept) for one in found]
    return [replies.Retired(one.name, one.size_bytes, one.reason, one.kept or why_all_needed) for one in found]


def _why_all_retired_are_needed(context: Context) -> str | None:
    metrics = metrics_of(context.node)
    if metrics.recovery is not None:
        return KEPT_FOR_UNDO
    if metrics.leader is None or not metrics.committed_membership.membership.is_member(metrics.me):
        return KEPT_UNTIL_MEMBER
    return None


def _check_confirmation(context: Context, node_id: int, cluster_name: str) -> None:
    node = context.node
    if node_id != node.node_id or cluster_name != node.cluster:
        detail = f"this is node {node.node_id} of cluster {node.cluster!r}"
        raise ProblemError("confirmation_mismatch", detail, hint="check the address of the request")


def _check_stopped(context: Context, what: str) -> None:
    if context.node.raft is not None:
        raise ProblemError("raft_running", f"only a stopped engine can be {what}", hint="POST /v1/node/stop-raft first")


def _check_run(context: Context, expected: schema.EngineRunBody | None) -> None:
    """Check that the engine has not been started again since the caller stopped it.

    Before a wipe, the caller stops the engine and then commits a barrier, up to which the node must recover. An engine
    that ran again may have acknowledged entries after that barrier, and the recovery would not cover them.
    """
    node = context.node
    present = schema.EngineRunBody(node.incarnation, node.boot_count, node.member.engine_starts)
    if expected is not None and expected != present:
        detail = (
            f"expected boot {expected.boot_count}, engine start {expected.engine_starts} of incarnation "
            f"{expected.incarnation[:8]}; this is boot {present.boot_count}, engine start {present.engine_starts} of "
            f"{present.incarnation[:8]}: the engine has run since it was stopped"
        )
        hint = "stop it again, and wipe it after a new barrier"
        raise ProblemError(RefusalCode.PRECONDITION_FAILED.value, detail, hint=hint)


@routes.add(
    "POST /v1/shutdown",
    Role.ADMIN,
    "End the process.",
    query=("wait", "forward"),
    replies={202: replies.ActionReply},
    codes=("precondition_failed",),
)
async def shutdown(call: Call) -> Reply:
    call.context.check_expectation(call.body.expect)
    call.context.node.request_shutdown()
    outcome = TriggerOutcome(changed=True, observed=False, detail="the process exits once the replies are sent")
    return acted(call, "shutdown", {}, outcome)
