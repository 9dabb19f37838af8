"""Routes that prove something about a cluster's data: the barrier, and digests of the state
machine.

If a node has dropped a digest before raftctl asks for it, raftctl repeats the comparison at a new entry.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raft_engine.common import replies
from raft_engine.common.system.pacer import is_reading
from raft_engine.common.system.threads import in_thread
from raft_engine.kv.digests import MARK_DATA, MARKS_MAX, Digest
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.store import KeyValueStore
from raft_engine.management.convert import barrier_reply
from raft_engine.management.endpoint import LEADER_ONLY, Call, Routes
from raft_engine.management.protocol import schema
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Reply, json_reply, parse_count
from raft_engine.management.routes.kv_replies import check_not_removed
from raft_engine.types.ids import LogIndex, NodeId
from raft_engine.types.outcomes import RefusalCode

_INDEX_MAX: Final = 2**63 - 1

routes: Final = Routes()


@routes.add(
    "POST /v1/barrier",
    Role.OPERATE,
    "Append an empty entry and wait until enough voters have stored it. Voters in `exclude` do not count. Leader only.",
    query=("wait", "forward"),
    replies={200: replies.BarrierReply},
    codes=(
        "no_quorum",
        "quorum_impossible",
        "node_not_found",
        "transfer_in_progress",
        "leadership_lost",
        "outcome_unknown",
        "timed_out",
        *LEADER_ONLY,
    ),
)
async def barrier(call: Call, body: schema.BarrierRequest) -> Reply:
    exclude = frozenset(NodeId(node_id) for node_id in body.exclude)
    marker = MARK_DATA if body.digest else b""
    outcome = await call.context.raft().barrier(exclude, marker=marker, wait_s=call.wait_s, expect=call.expect)
    return json_reply(barrier_reply(outcome))


@routes.add(
    "GET /v1/digest",
    Role.READ,
    "Return the digest of the current state. With `at`, use the state at that barrier instead.",
    query=("at", "resume", "wait"),
    replies={200: replies.DigestReply},
    codes=("digest_not_available", "recovering", "timed_out"),
)
async def digest(call: Call) -> Reply:
    context = call.context
    check_not_removed(context.node)
    store = context.node.store
    deadline = asyncio.get_running_loop().time() + call.wait_s
    is_of_current_state = "at" not in call.query
    if is_of_current_state:
        state_digest = await _digest_of_current_state(call, store)
    else:
        state_digest = await _digest_of_mark(call, store)
    state_digest.is_awaited = True
    # Another thread computes the value, and other requests share its future. With a plain `await`, a cancelled
    # request would cancel that future for all of them. `asyncio.wait` does not.
    value = asyncio.wrap_future(state_digest.value)
    await asyncio.wait((value,), timeout=max(0.0, deadline - asyncio.get_running_loop().time()))
    if not value.done():
        if is_of_current_state:
            _keep_for_resume(context.awaited_digests, state_digest)
        measured = {"index": state_digest.log_id.index, "reading": is_reading()}
        detail = "the digest is still being computed"
        raise ProblemError(RefusalCode.TIMED_OUT.value, detail, hint="repeat the request", measured=measured)
    if value.cancelled():
        why = "newer requests replaced this digest before it was computed, or the engine was stopped"
        raise _no_digest(state_digest.log_id.index, why)
    if not value.result():
        raise _no_digest(state_digest.log_id.index, "a rebuild began there, for which this node was not to read its data")
    if is_of_current_state:
        # The scrub, the periodic check of all data, compares the digests of the nodes at each mark. An idle cluster
        # gets no mark, so let this digest count as one.
        store.report_as_mark(state_digest)
    reply = replies.DigestReply(
        state_digest.log_id.index,
        value.result(),
        program=context.node.program,
        parts=state_digest.parts,
        by_file_hash=state_digest.is_by_file_hash,
    )
    return json_reply(reply)


async def _digest_of_current_state(call: Call, store: KeyValueStore) -> Digest:
    """Begin a digest, or return the one that `?resume=` names. Beside a writer, a plain repetition would start over."""
    if "resume" not in call.query:
        return await in_thread(store.digest_view) if store.views_in_thread else store.digest_view()
    index = parse_count(call.query["resume"], "resume", 0, _INDEX_MAX)
    awaited = call.context.awaited_digests.get(index)
    if awaited is None:
        raise _no_digest(index, "no recent request for it has timed out")
    return awaited


def _keep_for_resume(awaited: dict[int, Digest], unfinished: Digest) -> None:
    awaited[unfinished.log_id.index] = unfinished
    if len(awaited) > MARKS_MAX:
        del awaited[next(iter(awaited))]


async def _digest_of_mark(call: Call, store: KeyValueStore) -> Digest:
    """Wait until the mark in `?at=` is applied, and return its digest, whose value may not be computed yet."""
    index = LogIndex(parse_count(call.query["at"], "at", 1, _INDEX_MAX))
    # This first call only tells the store that the digest is wanted. The store computes wanted digests first, so
    # that of a newer mark does not get ahead of it.
    store.digest_at(index)
    if not await call.context.wait_until(lambda _: store.last_applied.index >= index, call.wait_s):
        detail = f"this node has applied the log up to entry {store.last_applied.index}, not yet {index}"
        raise ProblemError(RefusalCode.TIMED_OUT.value, detail, hint="repeat the request with a longer wait")
    marked = store.digest_at(index)
    if marked is None:
        why = "that entry requested no digest, a snapshot replaced the entry, or newer digests replaced this one"
        raise _no_digest(index, why)
    return marked


@routes.add(
    "POST /v1/digest/prepare",
    Role.OPERATE,
    "Announce that the next barrier with `digest` begins a rebuild. This is optional, and saves the node work.",
    replies={200: schema.PrepareDigestReply},
    codes=("precondition_failed", "raft_stopped"),
)
async def prepare_digest(call: Call, body: schema.PrepareDigestRequest) -> Reply:
    call.context.raft()  # raises if the engine is stopped: its next start replaces the store, and the announcement with it
    call.context.check_expectation(body.expect)
    store = call.context.node.store
    if not isinstance(store, DiskStore):
        return json_reply(schema.PrepareDigestReply(prepared=False))
    if body.side == "source" and body.keep_state:
        store.reserved_file.want_at_next_mark(for_early_copy=body.early_copy)
    store.source.prepare_next_mark(is_spared=body.side == "target" and body.spared)
    return json_reply(schema.PrepareDigestReply(prepared=True))


def _no_digest(index: int, why: str) -> ProblemError:
    hint = 'request a new digest: POST /v1/barrier {"digest": true}'
    return ProblemError("digest_not_available", f"no digest of index {index}: {why}", hint=hint)
