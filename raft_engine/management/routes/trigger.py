"""Routes that trigger an action of the Raft engine, form the cluster, or switch the engine's
timers.
"""

from __future__ import annotations

from typing import Final

import msgspec

from raft_engine.common.texts.wording import node_list
from raft_engine.errors import Fatal
from raft_engine.lifecycle.full_disk_purge import purge_and_start
from raft_engine.management.convert import address_of, metrics_of, runtime_config_body
from raft_engine.management.endpoint import ANY_NODE, LEADER_ONLY, Call, Routes, acted, check_address
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import Reply
from raft_engine.types.ids import LogIndex, NodeId
from raft_engine.types.metrics import RuntimeFlags
from raft_engine.types.outcomes import TriggerOutcome

routes: Final = Routes()


@routes.action(
    "POST /v1/trigger/elect",
    Role.OPERATE,
    "Campaign now.",
    codes=("not_voter", "election_lost", "pre_vote_refused", "transfer_in_progress", *ANY_NODE),
)
async def elect(call: Call, body: schema.ElectRequest) -> Reply:
    outcome = await call.context.raft().trigger.elect(body.pre_vote, wait_s=call.wait_s, expect=call.expect)
    return acted(call, "elect", {"pre_vote": body.pre_vote}, outcome)


@routes.action(
    "POST /v1/trigger/heartbeat",
    Role.OPERATE,
    "Send a heartbeat to every member now; effective.acked_by lists the nodes that answered. Leader only.",
    codes=("no_quorum", "leadership_lost", "timed_out", *LEADER_ONLY),
)
async def heartbeat(call: Call) -> Reply:
    outcome = await call.context.raft().trigger.heartbeat(wait_s=call.wait_s, expect=call.expect)
    return acted(call, "heartbeat", {}, outcome)


@routes.action(
    "POST /v1/trigger/snapshot",
    Role.OPERATE,
    "Take a snapshot that covers everything applied now.",
    codes=("snapshot_deferred", *ANY_NODE),
)
async def snapshot(call: Call, body: schema.SnapshotRequest) -> Reply:
    outcome = await call.context.raft().trigger.snapshot(keep_log=body.keep_log, wait_s=call.wait_s, expect=call.expect)
    return acted(call, "snapshot", {"keep_log": True} if body.keep_log else {}, outcome)


@routes.action(
    "POST /v1/trigger/purge-log",
    Role.ADMIN,
    "Purge the log up to and including index `upto`. Entries newer than the snapshot are kept. "
    "If a full disk has stopped the engine, the node purges without it, and then starts it.",
    codes=("no_snapshot", "beyond_snapshot", "storage_failed", *ANY_NODE),
)
async def purge_log(call: Call, body: schema.PurgeLogRequest) -> Reply:
    call.context.node.member.retries.pauses.reset()  # an engine that fails during the purge finds its space at the next start
    try:
        trigger = call.context.raft().trigger
        outcome = await trigger.purge_log(LogIndex(body.upto), body.strict, wait_s=call.wait_s, expect=call.expect)
    except ProblemError, Fatal:
        if call.context.node.member.full_disk is None:
            raise
        outcome = await _purge_full_disk(call, body)
    requested: dict[str, object] = {"upto": body.upto, "strict": True} if body.strict else {"upto": body.upto}
    return acted(call, "purge_log", requested, outcome)


async def _purge_full_disk(call: Call, body: schema.PurgeLogRequest) -> TriggerOutcome:
    node = call.context.node
    call.context.check_expectation(body.expect)
    covered = metrics_of(node).snapshot.index
    if body.strict and body.upto > covered:
        detail = f"cannot purge up to {body.upto}: the snapshot ends at {covered}"
        raise ProblemError("beyond_snapshot", detail, hint="leave out strict, because a stopped engine takes no snapshot")
    return await purge_and_start(node.member, min(body.upto, covered), call.wait_s)


@routes.action(
    "POST /v1/trigger/transfer-leader",
    Role.OPERATE,
    "Transfer leadership to another voter. If the target does not take over, the leader continues. Leader only.",
    codes=(
        "is_leader",
        "not_voter",
        "node_not_found",
        "target_lagging",
        "target_unreachable",
        "target_refused",
        "transfer_in_progress",
        "transfer_timed_out",
        "election_lost",
        *LEADER_ONLY,
    ),
)
async def transfer_leader(call: Call, body: schema.TransferLeaderRequest) -> Reply:
    outcome = await call.context.raft().trigger.transfer_leader(NodeId(body.to), wait_s=call.wait_s, expect=call.expect)
    return acted(call, "transfer_leader", {"to": body.to}, outcome)


@routes.action(
    "POST /v1/trigger/allow-next-revert",
    Role.ADMIN,
    "Allow a member to rejoin once with less data than it acknowledged, or withdraw the permission. Leader only. "
    "If emptying the member would end the quorum, the reply has `effective.warning`.",
    codes=("node_not_found", "is_leader", *LEADER_ONLY),
)
async def allow_next_revert(call: Call, body: schema.AllowNextRevertRequest) -> Reply:
    trigger = call.context.raft().trigger
    outcome = await trigger.allow_next_revert(NodeId(body.to), body.allow, body.ttl_ms / 1000, expect=call.expect)
    requested: dict[str, object] = {"to": body.to, "allow": body.allow, "ttl_ms": body.ttl_ms}
    return acted(call, "allow_next_revert", requested, outcome)


@routes.action(
    "POST /v1/init",
    Role.ADMIN,
    "Form the cluster with its initial members. With `abort`, cancel an init that never completed.",
    codes=(
        "already_initialized",
        "not_in_members",
        "prepared_for_another",
        "member_unreachable",
        "precondition_failed",
        "shutting_down",
    ),
)
async def init(call: Call, body: schema.InitRequest) -> Reply:
    context = call.context
    has_exactly_one = body.abort != bool(body.members)
    if not has_exactly_one:
        raise malformed("give either members, or abort: true")
    members = {NodeId(node_id): address_of(address) for node_id, address in body.members.items()}
    for node_id, address in members.items():
        check_address(f"members.{node_id}", address.raft, address.management)
    async with context.lifecycle_lock:
        context.check_expectation(body.expect)
        if body.abort:
            silent = await context.node.member.forming.abort_init()
            aborted = TriggerOutcome(changed=True, observed=True, detail=_abort_detail(silent))
            return acted(call, "init", {"abort": True}, aborted)
        await context.node.member.forming.init(members)
    has_leader = await context.wait_until(lambda metrics: metrics.leader is not None, call.wait_s)
    detail = "the cluster has a leader" if has_leader else "the cluster is initialised; no leader is known yet"
    requested: dict[str, object] = {"members": sorted(members)}
    initialised = TriggerOutcome(changed=True, observed=has_leader, detail=detail, effective=dict(requested))
    return acted(call, "init", requested, initialised)


def _abort_detail(silent: list[NodeId]) -> str:
    if not silent:
        return "the preparation was discarded"
    return f"the preparation was discarded; {node_list(silent)} did not answer, so repeat the abort there"


@routes.action(
    "PATCH /v1/runtime-config",
    Role.ADMIN,
    "Switch automatic elections, heartbeats or pre-vote on and off.",
    codes=("precondition_failed", "raft_stopped", "shutting_down"),
)
async def runtime_config(call: Call, body: schema.RuntimeConfigRequest) -> Reply:
    context = call.context
    raft = context.raft()
    context.check_expectation(body.expect)
    before = raft.metrics().runtime_flags
    requested: dict[str, object] = {
        name: value for name in RuntimeFlags.__struct_fields__ if (value := getattr(body, name)) is not None
    }
    if not requested:
        raise malformed("nothing to change", f"give at least one of {', '.join(RuntimeFlags.__struct_fields__)}")
    wanted: RuntimeFlags = msgspec.structs.replace(before, **requested)
    if wanted != before:
        raft.set_runtime_flags(wanted)
    is_observed = await context.wait_until(lambda metrics: metrics.runtime_flags == wanted, call.wait_s)
    effective: dict[str, object] = msgspec.structs.asdict(runtime_config_body(raft.metrics().runtime_flags))
    return acted(call, "runtime_config", requested, TriggerOutcome(wanted != before, is_observed, "", effective))
