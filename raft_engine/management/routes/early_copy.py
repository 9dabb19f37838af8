"""Routes with which a rebuild copies data before the wipe (`lifecycle/early_copy.py`), and has it read from the disk."""

from __future__ import annotations

from typing import Final

from raft_engine.common import replies, status_reply
from raft_engine.common.system.threads import in_thread
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.management.convert import early_copy_body
from raft_engine.management.endpoint import Call, Routes, acted
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.request_response import Reply, json_reply
from raft_engine.types.outcomes import TriggerOutcome

routes: Final = Routes()


@routes.add(
    "POST /v1/node/early-copy",
    Role.ADMIN,
    "Begin to copy the leader's database ahead of a wipe. The status shows the progress. The node deletes the copy unless "
    "you repeat the request every two minutes.",
    replies={200: status_reply.EarlyCopyStatus},
    codes=("precondition_failed", "raft_stopped"),
)
async def early_copy(call: Call, body: schema.EarlyCopyRequest) -> Reply:
    call.context.raft()  # raises if the engine is stopped
    call.context.check_expectation(body.expect)
    node = call.context.node
    return json_reply(early_copy_body(node.early_copy.request(body.index, node.store)))


@routes.add(
    "POST /v1/node/discard-early-copy",
    Role.ADMIN,
    "Stop copying the leader's database, and delete the copy.",
    replies={200: replies.ActionReply},
    codes=("precondition_failed",),
)
async def discard_early_copy(call: Call) -> Reply:
    call.context.check_expectation(call.body.expect)
    copy = call.context.node.early_copy
    had_copy = copy.progress is not None
    await copy.discard()
    detail = "the early copy is deleted" if had_copy else "there is no early copy"
    return acted(call, "discard_early_copy", {}, TriggerOutcome(changed=had_copy, observed=True, detail=detail))


@routes.add(
    "POST /v1/node/early-copy-source",
    Role.ADMIN,
    "Have the leader keep the file of an early copy, and the log entries after it, for another minute.",
    replies={200: replies.CopySource},
    codes=("precondition_failed", "raft_stopped"),
)
async def early_copy_source(call: Call, body: schema.EarlyCopyRequest) -> Reply:
    call.context.raft()  # raises if the engine is stopped
    call.context.check_expectation(body.expect)
    store = call.context.node.store
    file_hash = await in_thread(store.reserved_file.renew, body.index) if isinstance(store, DiskStore) else None
    return json_reply(replies.CopySource(kept=file_hash is not None, file_hash=file_hash or ""))


@routes.add(
    "POST /v1/node/drop-cache",
    Role.ADMIN,
    "Drop the node's database from the kernel's cache, so that the next digest reads the disk.",
    replies={200: replies.ActionReply},
    codes=("precondition_failed", "raft_stopped"),
)
async def drop_cache(call: Call) -> Reply:
    call.context.raft()  # raises if the engine is stopped
    call.context.check_expectation(call.body.expect)
    store = call.context.node.store
    if not isinstance(store, DiskStore):
        return acted(call, "drop_cache", {}, TriggerOutcome(changed=False, observed=True, detail="there is no database"))
    await in_thread(store.drop_cache)
    return acted(call, "drop_cache", {}, TriggerOutcome(changed=True, observed=True, detail="the cache is dropped"))
